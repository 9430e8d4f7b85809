//! The memory budget when its lanes are full: how replies and watch events wait, and which connections are evicted.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Waker;

use quorate_core::rng::Rng;
use quorate_core::watch::{Response, Room};
use quorate_core::{Instant, StreamId};
use quorate_member::budget::{Backlogs, Budget, Builder, Charge, Client, Lane, Limits, Place, Progress, Usage};
use quorate_member::service::call::Attempt;

use super::charges::Woken;
use super::limits::response_to_puts;
use crate::components::standalone::Standalone;
use crate::components::{Checked, require, same, succeeds};
use crate::devices::time::SECOND;
use crate::plan::workload::caller::one_of;

const MIB: u64 = 1 << 20;
const LANE: Lane = Lane::LargeReplies;
/// The capacity of [`LANE`] in a budget of 64 MiB.
const CAPACITY: u64 = 56 * MIB;
const STREAM: StreamId = StreamId(1);

pub(super) fn exercise(mut member: Standalone, rng: &mut Rng) -> Checked {
    let budget = &Budget::new(Limits::new(64 * MIB));
    for _ in 0..6 {
        [check_stall, check_victims, check_blocker, check_pause, check_pause]
            .iter()
            .try_for_each(|it| it(budget, rng))?;
        (0..12).try_for_each(|_| check_reply(budget, rng))?;
    }
    drop(exposed(budget, &Client::new(0), 0));
    drop(budget.try_charge(&Client::new(1), LANE, 0));
    require(!format!("{budget:?}").contains("Client"), "an unused budget remembers a connection")?;
    check_backlog(&response_to_puts(&mut member, 1, 0)?, rng)
}

/// Returns the charge for a reply that `client` has yet to read.
fn exposed(budget: &Budget, client: &Client, bytes: u64) -> Charge {
    let mut charge = budget.try_charge(client, LANE, bytes).expect("the lane has room");
    charge.expose(bytes);
    charge
}

/// A connection that blocks a lane is evicted 3 s after it has last finished a reply or read 64 KiB.
fn check_stall(budget: &Budget, rng: &mut Rng) -> Checked {
    let holder = Client::new(0);
    let mut charges = Vec::from([1; 4].map(|bytes| exposed(budget, &holder, bytes)));
    let (_waiter, mut since, mut read) = (budget.queue(&Client::new(1), LANE, CAPACITY), 0, 0);
    for second in (0..20).take_while(|_| !holder.is_evicted()) {
        let (bytes, finishes) = (one_of(rng, &[0, 1, 65_535, 65_536]), charges.len() > 1 && rng.chance(1, 5));
        charges.pop_if(|_| finishes);
        holder.sent(bytes);
        read += bytes;
        if second == 0 || finishes || read >= 65_536 {
            (since, read) = (second, 0);
        }
        budget.tick(Instant(second * SECOND));
        same("whether a slow reader is evicted", holder.is_evicted(), second == since + 3)?;
    }
    Ok(())
}

/// Stalled connections are evicted from the largest down, and only until the waiting call fits.
fn check_victims(budget: &Budget, rng: &mut Rng) -> Checked {
    let (holders, missing) = ([1, 2, 3].map(Client::new), 1 + rng.below(6));
    let _charges = Vec::from_iter(holders.iter().zip(1..).map(|(holder, bytes)| exposed(budget, holder, bytes)));
    let _waiter = budget.queue(&Client::new(0), LANE, CAPACITY - 6 + missing);
    (0..=3).for_each(|second| budget.tick(Instant(second * SECOND)));
    same("the evicted connections", holders.map(|it| it.is_evicted()), [missing > 5, missing > 3, true])
}

/// A blocking call is refused after 10 s, although other calls come and go. Its connection then loses its turn.
fn check_blocker(budget: &Budget, rng: &mut Rng) -> Checked {
    let _held = budget.try_charge(&Client::new(0), LANE, 1);
    let queue = |id, bytes| succeeds("waiting", budget.queue(&Client::new(id), LANE, bytes));
    let mut tickets = [queue(1, CAPACITY)?, queue(1, CAPACITY)?, queue(2, 1)?];
    for second in 0..=10 {
        drop(rng.chance(1, 4).then(|| queue(3, 1)));
        budget.tick(Instant(second * SECOND));
        let granted = tickets.each_mut().map(|it| it.decision(None).map(|it| it.is_ok()));
        same(
            "the calls in a blocked lane",
            granted,
            if second < 10 { [None; 3] } else { [Some(false), None, Some(true)] },
        )?;
    }
    Ok(())
}

/// A connection keeps reading, but has paused the streams that hold the memory for which another stream waits.
fn check_pause(budget: &Budget, rng: &mut Rng) -> Checked {
    let drawn @ [is_own, finishes, is_delayed, is_watch] = [2, 3, 3, 2].map(|one_in| rng.chance(1, one_in));
    let (holder, moment, rate) = (Client::new(0).streams(), rng.below(4), MIB << rng.below(2));
    let (held, backlogs) = (one_of(rng, &[32 * MIB, 42 * MIB - 1, 42 * MIB]), Backlogs::new(budget.clone()));
    let _stream = backlogs.open(STREAM, &holder, 1);
    let in_backlog =
        (0..2).filter(|_| is_watch && !finishes && backlogs.reserve(STREAM, 2 * MIB)).count() as u64 * 2 * MIB;
    let mut message = finishes.then(|| exposed(budget, &holder, 1));
    let mut paused = exposed(budget, &holder, held - in_backlog);
    let _waiter = budget.queue(&if is_own { holder.clone() } else { Client::new(1).streams() }, LANE, CAPACITY);
    let evicted = (0..48).find(|&second| {
        let _delay = (is_delayed && second == moment).then(|| holder.delay());
        if second == moment {
            message.take();
            paused.expose(held);
        }
        holder.sent(rate);
        budget.tick(Instant(second * SECOND));
        holder.is_evicted()
    });
    // Another connection must also wait while the holder may still be reading one huge message.
    let wait = if is_own { 30 + u64::from(is_delayed) } else { (held / rate + 1).max(30) };
    let since = if finishes || is_delayed { moment } else { 0 };
    let expected = (is_own || held < CAPACITY / 4 * 3).then_some(since + wait);
    same(format_args!("the eviction of paused streams with {held} bytes ({drawn:?})"), evicted, expected)
}

/// Builds a reply at one of the size limits, while the lanes are full or have exactly enough room.
fn check_reply(budget: &Budget, rng: &mut Rng) -> Checked {
    let drawn @ [is_write, is_inline, is_full, has_free_bytes] = [(); 4].map(|()| rng.chance(1, 2));
    let (client, limits, copies) = (&Client::new(0), budget.limits(), 1 + rng.below(2));
    let (small, largest, lanes) = (limits.small_bytes, CAPACITY / copies, [Lane::Replies, LANE]);
    let bytes = one_of(rng, &[1 << 10, small, small, MIB / copies, largest / 10 * 7, largest]) + rng.below(2);
    let room = if is_full { 0 } else { bytes.max(small) * copies };
    let rival = lanes.map(|lane| budget.try_charge(&Client::new(1), lane, limits.capacity(lane).saturating_sub(room)));
    let _unread = (!has_free_bytes).then(|| budget.charge_free(client, limits.free_bytes));
    let place = if is_inline { Place::Inline } else { Place::Blocking };
    let progress = Builder { budget, client, copies }.build(place, None, (), |(), allowance| {
        allowance.take(bytes);
        Ok(allowance.shortfall().filter(|_| !is_write).map_or(Attempt::Built(()), |it| Attempt::Short(it, ())))
    });
    let (outcome, charged) = match () {
        () if bytes <= small && has_free_bytes || is_write && is_full && bytes <= 1 << 10 => ("built", 0),
        () if bytes <= small && !is_full => ("built", small),
        () if is_write => (if is_full { "unpaid" } else { "built" }, bytes.min(largest)),
        () if is_inline => ("moved", 0),
        () if bytes > largest => ("refused", 0),
        () if is_full => ("waiting", bytes + (bytes / 8).min((largest / 4 * 3).saturating_sub(bytes))),
        () => ("built", bytes),
    };
    let found = match &progress {
        Ok(Progress::Built(_)) => "built",
        Ok(Progress::Unpaid(_)) => "unpaid",
        Ok(Progress::WouldBlock(())) => "moved",
        Ok(Progress::Wait(..)) => "waiting",
        Err(_) => "refused",
    };
    drop(rival);
    let usage = if charged * copies <= MIB { [charged * copies, 0] } else { [0, charged * copies] };
    let found = (found, lanes.map(|lane| budget.usage(lane).bytes));
    same(format_args!("{copies} copies of a reply of {bytes} bytes ({drawn:?})"), found, (outcome, usage))
}

/// How a response of a watch stream is charged.
#[derive(Clone, Copy, PartialEq)]
enum Paid {
    Free,
    Head,
    Backlog,
}

/// A watch stream competes for a lane. Only its head may wait there, and its task is woken whenever it can continue.
fn check_backlog(response: &Response, rng: &mut Rng) -> Checked {
    const SMALL: u64 = 4 << 10;
    let (mut limits, lane, expansion) = (Limits::new(MIB), Lane::Replies, 1 + rng.below(2));
    (limits.small_bytes, limits.free_bytes, limits.waiters_max) = (SMALL, SMALL, 1);
    let (budget, woken, client) = (Budget::new(limits), Arc::new(Woken::default()), Client::new(0));
    let (backlogs, waker) = (Backlogs::new(budget.clone()), Waker::from(Arc::clone(&woken)));
    let stream = backlogs.open(STREAM, &client, expansion);
    let (mut unread, mut rival, mut waits) = (VecDeque::<(Paid, Charge)>::new(), None, false);
    for _ in 0..200 {
        let sum = |paid| unread.iter().filter(|it| it.0 == paid).map(|it| it.1.bytes()).sum::<u64>();
        let [free, head, backlog] = [Paid::Free, Paid::Head, Paid::Backlog].map(sum);
        let (held, usage) = (head + backlog + rival.as_ref().map_or(0, Charge::bytes), budget.usage(lane));
        let (room, was_woken, retries) = (limits.capacity(lane) - held, woken.take(), stream.take_retry(Some(&waker)));
        same("whether a stream's wait has ended", retries, waits && head == 0 && usage.waiting == 0)?;
        require(was_woken || !retries, "a stream is not woken after its wait")?;
        require(waits || usage == Usage { bytes: held, waiting: 0 }, "a stream is not charged for its responses")?;
        match rng.below(if retries { 4 } else { 9 }) {
            0 => {
                backlogs.cancel(STREAM);
                waits = false;
            }
            1..4 if retries || !waits => {
                let bytes = one_of(rng, &[SMALL, SMALL + 2, 4 * SMALL]);
                let (paid, fits) = match () {
                    () if usage.bytes - held >= bytes => (Paid::Head, true),
                    () if bytes == SMALL && free == 0 => (Paid::Free, true),
                    () if head == 0 => (Paid::Head, bytes <= room),
                    () => (Paid::Backlog, bytes <= room && backlog < room),
                };
                waits = !backlogs.reserve(STREAM, bytes / expansion);
                let found = (waits, woken.take(), budget.usage(lane).waiting > 0);
                same("whether a response waits, wakes its task and queues", found, (!fits, !fits, !fits && head == 0))?;
                let charge = stream.take(response);
                let expected = fits.then_some(bytes + if paid == Paid::Free { 512 } else { 0 });
                same("the charge of a response", charge.as_ref().map(Charge::bytes), expected)?;
                unread.extend(charge.map(|charge| (paid, charge)));
            }
            4 | 5 => drop(unread.pop_front()),
            6 => rival = None,
            _ => rival = rival.or_else(|| budget.try_charge(&Client::new(1), lane, room)),
        }
    }
    backlogs.reserve(STREAM, 2 * SMALL);
    drop((stream, unread, rival));
    same("the usage of a closed stream", budget.usage(lane), Usage::default())?;
    let _held = exposed(&budget, &Client::new(1), MIB);
    let streams =
        [2, 3].map(StreamId).map(|id| (backlogs.open(id, &client, 1), backlogs.reserve(id, MIB), client.is_evicted()));
    same("the eviction for too many waiting streams", streams.map(|it| (it.1, it.2)), [(false, false), (false, true)])
}
