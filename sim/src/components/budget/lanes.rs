//! Connections that compete for a lane of the memory budget.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use quorate_core::Instant;
use quorate_core::rng::Rng;
use quorate_member::budget::{Budget, Charge, Client, Lane, Limits, Ticket, Usage};

use crate::components::{Outcome, succeeds};
use crate::devices::time::SECOND;

const LANES: [Lane; 3] = [Lane::Requests, Lane::Replies, Lane::LargeReplies];
const WAITERS_MAX: usize = 3;

/// Records whether a task was woken.
#[derive(Default)]
struct Woken(AtomicBool);

impl Woken {
    /// Returns whether the task was woken since the last call.
    fn take(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Three connections charge, wait, give up and release at random. Afterwards no memory is in use.
pub(super) fn compete(rng: &mut Rng) -> Outcome {
    let mut limits = Limits::new(1 << 20);
    (limits.request_bytes, limits.waiters_max) = (1 << 20, WAITERS_MAX);
    let budget = Budget::new(limits);
    for lane in LANES {
        check_lane(&budget, lane, rng)?;
        same!("the usage of {lane:?} after all calls", budget.usage(lane), Usage::default());
    }
    Ok(())
}

/// Three connections leave replies of 1, 2 and 3 bytes unread, and another one needs some of that memory.
pub(super) fn evict(rng: &mut Rng) -> Outcome {
    let (budget, lane, missing) = (Budget::new(Limits::new(64 << 20)), Lane::LargeReplies, 1 + rng.below(6));
    let [small, medium, large] = [1, 2, 3].map(Client::new);
    let mut unread = Vec::new();
    for (holder, bytes) in [(&small, 1), (&medium, 2), (&large, 3)] {
        let mut charge = budget.try_charge(holder, lane, bytes).ok_or("a lane with room refuses a reply")?;
        charge.expose(bytes);
        unread.push(charge);
    }
    // The memory of a reply that no longer waits for its client is no reason for an eviction.
    let innocent = Client::new(4);
    let mut concealed = budget.try_charge(&innocent, lane, 4).ok_or("a lane with room refuses a reply")?;
    concealed.expose(4);
    concealed.conceal();
    let woken = Arc::new(Woken::default());
    let waker = Waker::from(Arc::clone(&woken));
    let learns_of_eviction = || large.poll_evicted(&mut Context::from_waker(&waker)).is_ready();
    let free = budget.limits().capacity(lane) - budget.usage(lane).bytes;
    let _waiter = budget.queue(&Client::new(0), lane, free + missing);
    for second in 0..=budget.limits().stall_timeout.as_secs() {
        require!(!learns_of_eviction(), "a connection is evicted before second {second} of its stall");
        budget.tick(Instant(second * SECOND));
    }
    require!(woken.take() && learns_of_eviction(), "the task of an evicted connection is not woken");
    require!(!innocent.is_evicted(), "a connection without unread replies is evicted");
    let evicted = [large, medium, small].map(|holder| holder.is_evicted());
    same!("the evictions for {missing} bytes, largest first", evicted, [true, missing > 3, missing > 3 + 2]);
    Ok(())
}

/// A connection's charges, and its waiting calls with their sizes.
#[derive(Default)]
struct Account {
    charges: Vec<Charge>,
    waiting: VecDeque<(u64, Ticket, Option<Arc<Woken>>)>,
}

impl Account {
    fn held(&self) -> u64 {
        self.charges.iter().map(Charge::bytes).sum()
    }

    /// Collects the granted calls. They must be the oldest ones, and their tasks must have been woken.
    fn poll(&mut self) -> Outcome {
        for (bytes, mut ticket, earlier) in std::mem::take(&mut self.waiting) {
            let woken = Arc::new(Woken::default());
            match Pin::new(&mut ticket).poll(&mut Context::from_waker(&Waker::from(Arc::clone(&woken)))) {
                Poll::Pending => self.waiting.push_back((bytes, ticket, Some(woken))),
                Poll::Ready(charge) => {
                    require!(self.waiting.is_empty(), "a call overtakes an earlier one of its connection");
                    require!(earlier.is_none_or(|it| it.take()), "a granted call is not woken");
                    self.charges.push(succeeds("a waiting call", charge)?);
                }
            }
        }
        Ok(())
    }
}

fn check_lane(budget: &Budget, lane: Lane, rng: &mut Rng) -> Outcome {
    let mut accounts = <[Account; 3]>::default();
    let capacity = budget.limits().capacity(lane);
    // A connection is served only while it holds less than `factor` times the free memory.
    let (factor, waiters_max) = if lane == Lane::Requests { (7, 1) } else { (1, WAITERS_MAX) };
    for _ in 0..150 {
        accounts.iter_mut().try_for_each(Account::poll)?;
        let (bytes, waiting) =
            (accounts.iter().map(Account::held).sum(), accounts.iter().map(|it| it.waiting.len()).sum());
        same!("the usage of a lane", budget.usage(lane), Usage { bytes, waiting });
        let free = capacity.checked_sub(bytes).ok_or("a lane exceeds its capacity")?;
        let is_eligible = |account: &Account| account.held() < (factor * free).max(1);
        let blocker = accounts.iter().filter(|it| is_eligible(it)).filter_map(|it| Some(it.waiting.front()?.0)).max();
        require!(blocker.is_none_or(|bytes| bytes > free), "calls wait although each of them fits");
        let (number, bytes) = (rng.below(3), capacity / 8 * (1 + rng.below(4)));
        let (client, account) = (Client::new(number), &mut accounts[number as usize]);
        match rng.below(7) {
            0 => {
                let expected = blocker.is_none() && bytes <= free && account.waiting.is_empty() && is_eligible(account);
                let charge = budget.try_charge(&client, lane, bytes);
                same!("whether a call is charged at once", charge.is_some(), expected);
                account.charges.extend(charge);
            }
            1..4 => {
                let ticket = budget.queue(&client, lane, bytes).ok();
                same!("whether a call may wait", ticket.is_some(), account.waiting.len() < waiters_max);
                account.waiting.extend(ticket.filter(|_| rng.chance(5, 6)).map(|ticket| (bytes, ticket, None)));
            }
            4 => drop(account.waiting.pop_front()),
            _ => drop(account.charges.pop()),
        }
    }
    Ok(())
}
