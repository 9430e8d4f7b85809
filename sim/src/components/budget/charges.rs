//! The rules of the memory budget that need competing connections: fair lanes, evictions, the turns on worker threads,
//! and the share of a call that passes through the gRPC proxy.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use quorate_core::Instant;
use quorate_core::rng::Rng;
use quorate_member::budget::{
    Admission, Budget, Builder, Charge, Client, Cost, Lane, Limits, Refused, Ticket, Turns, Usage,
};
use quorate_member::proxy::share::Share;
use quorate_member::service::write_reply_too_large;

use crate::components::standalone::Standalone;
use crate::components::{Checked, require, same, succeeds};
use crate::devices::time::SECOND;
use crate::plan::workload::caller::one_of;

const LANES: [Lane; 3] = [Lane::Requests, Lane::Replies, Lane::LargeReplies];
const WAITERS_MAX: usize = 3;

/// Records whether a task was woken.
#[derive(Default)]
pub(super) struct Woken(AtomicBool);

impl Woken {
    /// Returns whether the task was woken since the last call.
    pub(super) fn take(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

pub(super) fn exercise(_: Standalone, rng: &mut Rng) -> Checked {
    let mut limits = Limits::new(1 << 20);
    (limits.request_bytes, limits.proposal_bytes, limits.waiters_max) = (1 << 20, 1 << 18, WAITERS_MAX);
    (limits.free_bytes, limits.free_bytes_max) = (2 << 10, 4 << 10);
    let budget = Budget::new(limits);
    check_lane(&budget, rng)?;
    for _ in 0..8 {
        check_timeouts(&budget, rng)?;
        check_share(&budget, rng)?;
        check_small_charges(&budget, rng)?;
    }
    same("the usage after all calls", Lane::ALL.map(|lane| budget.usage(lane)), Default::default())?;
    check_turns(rng)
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
    fn poll(&mut self) -> Checked {
        for (bytes, mut ticket, earlier) in std::mem::take(&mut self.waiting) {
            let woken = Arc::new(Woken::default());
            match Pin::new(&mut ticket).poll(&mut Context::from_waker(&Waker::from(Arc::clone(&woken)))) {
                Poll::Pending => self.waiting.push_back((bytes, ticket, Some(woken))),
                Poll::Ready(charge) => {
                    require(self.waiting.is_empty(), "a call overtakes an earlier one of its connection")?;
                    require(earlier.is_none_or(|it| it.take()), "a granted call is not woken")?;
                    self.charges.push(succeeds("a waiting call", charge)?);
                }
            }
        }
        Ok(())
    }
}

/// Three connections charge, wait, give up and release at random.
fn check_lane(budget: &Budget, rng: &mut Rng) -> Checked {
    let (lane, mut accounts) = (one_of(rng, &LANES), <[Account; 3]>::default());
    let capacity = budget.limits().capacity(lane);
    let (factor, waiters_max) = if lane == Lane::Requests { (7, 1) } else { (1, WAITERS_MAX) };
    for _ in 0..150 {
        accounts.iter_mut().try_for_each(Account::poll)?;
        let (bytes, waiting) =
            (accounts.iter().map(Account::held).sum(), accounts.iter().map(|it| it.waiting.len()).sum());
        same("the usage of a lane", budget.usage(lane), Usage { bytes, waiting })?;
        let free = capacity.checked_sub(bytes).ok_or("a lane exceeds its capacity")?;
        let is_eligible = |account: &Account| account.held() < (factor * free).max(1);
        let blocker = accounts.iter().filter(|it| is_eligible(it)).filter_map(|it| Some(it.waiting.front()?.0)).max();
        require(blocker.is_none_or(|bytes| bytes > free), "calls wait although each of them fits")?;
        let (number, bytes) = (rng.below(3), capacity / 8 * (1 + rng.below(4)));
        let (client, account) = (Client::new(number), &mut accounts[number as usize]);
        match rng.below(7) {
            0 => {
                let expected = blocker.is_none() && bytes <= free && account.waiting.is_empty() && is_eligible(account);
                let charge = budget.try_charge(&client, lane, bytes);
                same("whether a call is charged at once", charge.is_some(), expected)?;
                account.charges.extend(charge);
            }
            1..4 => {
                let ticket = budget.queue(&client, lane, bytes).ok();
                same("whether a call may wait", ticket.is_some(), account.waiting.len() < waiters_max)?;
                account.waiting.extend(ticket.filter(|_| rng.chance(5, 6)).map(|ticket| (bytes, ticket, None)));
            }
            4 => drop(account.waiting.pop_front()),
            _ => drop(account.charges.pop()),
        }
    }
    Ok(())
}

/// One connection holds most of a lane. It must be evicted exactly when it has kept others waiting for too long.
fn check_timeouts(budget: &Budget, rng: &mut Rng) -> Checked {
    let (lane, limits, waiters) = (one_of(rng, &LANES), budget.limits(), rng.below(3));
    let drawn @ [is_stream, others_stream, reads, sends, is_delayed] = [(); 5].map(|()| rng.chance(1, 2));
    let client = |id, is_stream| if is_stream { Client::new(id).streams() } else { Client::new(id) };
    let (holder, bytes, is_exposed) = (client(0, is_stream), limits.capacity(lane) / 8 * 5, rng.chance(3, 4));
    let mut charge = budget.try_charge(&holder, lane, bytes).ok_or("an empty lane refuses a call")?;
    charge.expose(bytes);
    if !is_exposed {
        charge.conceal();
    }
    let mut tickets =
        Vec::from_iter((1..=waiters).flat_map(|id| budget.queue(&client(id, others_stream), lane, bytes)));
    let own_call = (waiters == 0 && lane != Lane::Requests).then(|| budget.queue(&holder, lane, 1));
    // The time for which the member itself delays a connection does not count against it.
    let (mut delay, excused) = (is_delayed.then(|| holder.delay()), u64::from(is_delayed));
    let (blocks, progresses) = (is_exposed && waiters > 0, reads || (sends && lane == Lane::Requests));
    let expected = match () {
        () if blocks && !progresses => Some(excused + limits.stall_timeout.as_secs()),
        () if blocks && is_stream && others_stream && reads => Some(excused + limits.starve_timeout.as_secs()),
        () if is_stream && own_call.is_some() => Some(2 * excused + limits.starve_timeout.as_secs()),
        () => None,
    };
    let (woken, mut evicted, mut refused) = (Arc::new(Woken::default()), None, None);
    let waker = Waker::from(Arc::clone(&woken));
    for second in 0..limits.starve_timeout.as_secs() + 4 {
        let is_evicted = holder.poll_evicted(&mut Context::from_waker(&waker)).is_ready();
        same("whether a connection learns of its eviction", is_evicted, evicted.is_some())?;
        delay.take_if(|_| second > excused);
        holder.sent(u64::from(reads) << 16);
        holder.received(u64::from(sends) << 16);
        budget.tick(Instant(second * SECOND));
        evicted = evicted.or(woken.take().then_some(second));
        refused = refused.or_else(|| tickets.first_mut()?.decision(None).map(|result| (second, result.err())));
    }
    same(format_args!("the second of the eviction from {lane:?} ({waiters} waiters, {drawn:?})"), evicted, expected)?;
    same(
        "the refusal of a call that blocks another",
        refused,
        (waiters == 2).then_some((limits.block_timeout.as_secs(), Some(Refused))),
    )
}

/// A large reply reaches the proxy. Without room, a read is abandoned and repeated, but a write keeps its reply.
fn check_share(budget: &Budget, rng: &mut Rng) -> Checked {
    const REQUEST_BYTES: u64 = 1_000;
    let [is_read, is_full, is_in_memory] = [(); 3].map(|()| rng.chance(1, 2));
    let (client, copies, bytes) = (&Client::new(0), 1 + rng.below(2), 40_000 + rng.below(480_000));
    let other = is_full.then(|| budget.try_charge(&Client::new(1), Lane::LargeReplies, u64::MAX));
    let request = budget.try_charge(client, Lane::Requests, REQUEST_BYTES);
    let mut share = Share::new(Builder { budget, client, copies }, is_read, request);
    let is_abandoned = is_full && is_read && !is_in_memory;
    let is_received = if is_in_memory { share.cover(bytes).map(|()| true) } else { share.admit(bytes) };
    same(
        "whether a reply is received or abandoned",
        (is_received, share.is_abandoned()),
        (Ok(!is_abandoned), is_abandoned),
    )?;
    let ticket = succeeds("waiting for a share", share.take_ticket())?;
    same("whether a proxied call waits", ticket.is_some(), is_full)?;
    same("the memory for requests", budget.usage(Lane::Requests).bytes, if is_full { 0 } else { REQUEST_BYTES })?;
    if let Some(mut ticket) = ticket {
        let parked = u64::from(is_read) * REQUEST_BYTES + u64::from(!is_abandoned) * bytes;
        same("the memory of a waiting call", budget.usage(Lane::Parked).bytes, parked)?;
        if rng.chance(1, 4) {
            let refusal = if is_read { Refused.into() } else { write_reply_too_large() };
            return same("the status of a refused call", share.resume(Err(Refused)), Err(refusal));
        }
        drop(other);
        succeeds("resuming a call", share.resume(ticket.decision(None).ok_or("a call waits for an empty lane")?))?;
    }
    if is_abandoned {
        same("whether a repeated read is admitted", share.admit(bytes), Ok(true))?;
    }
    let needed = (bytes * copies).min(budget.limits().capacity(Lane::LargeReplies));
    let charged = share.take_charge().map_or(0, |charge| charge.bytes());
    require(
        (needed..=needed + needed / 8).contains(&charged),
        format_args!("a reply of {needed} bytes is charged {charged}"),
    )
}

/// Small proposals and replies bypass the lanes, but only up to their limits.
fn check_small_charges(budget: &Budget, rng: &mut Rng) -> Checked {
    let (client, limits, mut held) = (Client::new(0), budget.limits(), Vec::new());
    let bytes = one_of(rng, &[1, 32 << 10, 64 << 10, (64 << 10) + 1]);
    for count in 1..=6 {
        let admission = budget.admit_proposal(&client, bytes);
        let is_free = bytes <= 64 << 10 && count * bytes <= limits.proposal_bytes / 2;
        same("whether a proposal bypasses the lanes", matches!(admission, Ok(Admission::Immediate(_))), is_free)?;
        // With its overhead, each reply counts as 1 KiB.
        held.push((admission, budget.charge_free(&client, 512)));
        let expected = (count << 10 < limits.free_bytes, (count - 1) << 10 > limits.free_bytes_max);
        same(
            "whether a connection has free bytes or is evicted",
            (budget.has_free_bytes(&client), client.is_evicted()),
            expected,
        )?;
    }
    Ok(())
}

/// Jobs start in order for each connection, connections take turns, and none gets all threads of a kind.
fn check_turns(rng: &mut Rng) -> Checked {
    let (short, long) = (one_of(rng, &[2, 4]), one_of(rng, &[2, 3]));
    let mut turns = Turns::new(short, long);
    let (mut waiting, mut running) = (Vec::<(u64, Cost, u32)>::new(), Vec::<(u64, Cost)>::new());
    // The step since which each connection has waited for a turn of each kind.
    let mut since = [[0; 2]; 3];
    for step in 0..150 {
        match rng.below(3) {
            0 => {
                let (client, cost) = (rng.below(3), one_of(rng, &[Cost::Short, Cost::Long]));
                if !waiting.iter().any(|job| (job.0, job.1) == (client, cost)) {
                    since[client as usize][cost as usize] = step;
                }
                waiting.push((client, cost, step));
                turns.push(&Client::new(client), cost, step);
            }
            1 if !running.is_empty() => {
                let (client, cost) = running.swap_remove(rng.below(running.len() as u64) as usize);
                turns.finish(&Client::new(client), cost);
            }
            _ => {
                let may_start = |(client, cost, _): &(u64, Cost, u32)| {
                    let (threads, busy) = ([short, long][*cost as usize], running.iter().filter(|it| it.1 == *cost));
                    busy.clone().count() < threads && busy.filter(|it| it.0 == *client).count() + 1 < threads
                };
                let rank = |job: &(u64, Cost, u32)| (job.1 as usize, since[job.0 as usize][job.1 as usize]);
                let next = waiting.iter().copied().filter(may_start).min_by_key(rank);
                same("the next job", turns.start(), next.map(|(client, cost, job)| (Client::new(client), cost, job)))?;
                if let Some((client, cost, job)) = next {
                    waiting.retain(|other| other.2 != job);
                    running.push((client, cost));
                    since[client as usize][cost as usize] = step;
                }
            }
        }
        same("the number of waiting jobs", turns.waiting(), waiting.len())?;
    }
    running.iter().for_each(|(client, cost)| turns.finish(&Client::new(*client), *cost));
    while let Some((client, cost, _)) = turns.start() {
        turns.finish(&client, cost);
    }
    require(!format!("{turns:?}").contains("Client"), "an empty queue remembers a connection")
}
