//! The timeouts that end a wait for memory. Each one spares a client that makes progress.

use quorate_core::rng::Rng;
use quorate_core::watch::Room as _;
use quorate_core::{Instant, StreamId};
use quorate_member::budget::{Backlogs, Budget, Charge, Client, Lane, Limits};

use crate::components::{Outcome, succeeds};
use crate::devices::time::SECOND;

/// A connection that transfers this many bytes per second makes progress.
const PROGRESS_BYTES: u64 = 1 << 20;
const LANE: Lane = Lane::LargeReplies;

pub(super) fn run(rng: &mut Rng) -> Outcome {
    let parts = [blocking_call, starved_stream, paused_stream, slow_request, unread_replies, small_events, empty_reply];
    parts.iter().try_for_each(|part| part(&Budget::new(Limits::new(64 << 20)), rng))
}

fn charge(budget: &Budget, client: &Client, lane: Lane, bytes: u64) -> Outcome<Charge> {
    Ok(budget.try_charge(client, lane, bytes).ok_or("a lane with room refuses a charge")?)
}

/// Ticks once per second for two minutes. Returns the first second at which `has_ended` is true.
fn first_second(budget: &Budget, mut has_ended: impl FnMut(u64) -> bool) -> Option<u64> {
    (0..120).find(|second| {
        budget.tick(Instant(second * SECOND));
        has_ended(*second)
    })
}

/// A call that needs the whole lane is refused once it has delayed a small one for the timeout.
fn blocking_call(budget: &Budget, rng: &mut Rng) -> Outcome {
    let _held = charge(budget, &Client::new(1), LANE, 1 + rng.below(1_000))?;
    drop(charge(budget, &Client::new(4), LANE, 0)?);
    let mut large = succeeds("waiting", budget.queue(&Client::new(2), LANE, budget.limits().capacity(LANE)))?;
    let mut small = succeeds("waiting", budget.queue(&Client::new(3), LANE, 1))?;
    let refused = first_second(budget, |_| large.decision(None).is_some_and(|it| it.is_err()));
    same!("the refusal of a blocking call", refused, Some(budget.limits().block_timeout.as_secs()));
    require!(small.decision(None).is_some_and(|it| it.is_ok()), "a small call waits behind a refused one");
    Ok(())
}

/// A connection is closed if its paused streams keep another of its streams waiting. The member's own delays do not count.
fn starved_stream(budget: &Budget, rng: &mut Rng) -> Outcome {
    let (connection, delayed_seconds) = (Client::new(1), rng.below(40));
    let _paused = charge(budget, &connection.streams(), LANE, budget.limits().capacity(LANE) / 4 * 3)?;
    let _waiting = succeeds("waiting", budget.queue(&connection.streams(), LANE, 1))?;
    let mut delay = Some(connection.delay());
    let evicted = first_second(budget, |second| {
        delay.take_if(|_| second == delayed_seconds);
        connection.is_evicted()
    });
    let expected = delayed_seconds + 1 + budget.limits().starve_timeout.as_secs();
    same!("the eviction of a connection that starves its stream", evicted, Some(expected));
    Ok(())
}

/// A connection that reads all but one stream is closed for another stream, but not for a call, which has a deadline.
fn paused_stream(budget: &Budget, rng: &mut Rng) -> Outcome {
    let (reader, is_for_stream) = (Client::new(1), rng.chance(1, 2));
    let mut unread = charge(budget, &reader.streams(), LANE, 1_000)?;
    unread.expose(1_000);
    let other = if is_for_stream { Client::new(2).streams() } else { Client::new(2) };
    let _waiting = succeeds("waiting", budget.queue(&other, LANE, budget.limits().capacity(LANE)))?;
    let evicted = first_second(budget, |_| {
        reader.sent(PROGRESS_BYTES);
        reader.is_evicted()
    });
    same!("the eviction for a paused stream", evicted, is_for_stream.then(|| budget.limits().starve_timeout.as_secs()));
    Ok(())
}

/// A client keeps the memory of a large request for as long as it keeps sending.
fn slow_request(budget: &Budget, rng: &mut Rng) -> Outcome {
    let (sender, sending_seconds) = (Client::new(1), rng.below(20));
    let mut request = charge(budget, &sender, Lane::Requests, 1_000)?;
    request.expose(1_000);
    let _waiting = succeeds("waiting", budget.queue(&Client::new(2), Lane::Requests, u64::MAX))?;
    let evicted = first_second(budget, |second| {
        sender.received(if second < sending_seconds { PROGRESS_BYTES } else { 0 });
        sender.is_evicted()
    });
    same!("the eviction of a sender", evicted, Some(sending_seconds + budget.limits().stall_timeout.as_secs()));
    Ok(())
}

/// A reply that has shrunk to nothing frees its memory at once. Its end does not count against the next reply.
fn empty_reply(budget: &Budget, _: &mut Rng) -> Outcome {
    let client = Client::new(1);
    let mut empty = charge(budget, &client, LANE, 1_000)?;
    empty.expose(0);
    same!("the memory of an empty reply", budget.usage(LANE).bytes, 0);
    let mut unread = charge(budget, &client, LANE, 1_000)?;
    unread.expose(1_000);
    drop(empty);
    let _waiting = succeeds("waiting", budget.queue(&Client::new(2), LANE, budget.limits().capacity(LANE)))?;
    require!(first_second(budget, |_| client.is_evicted()).is_some(), "an empty reply hides an unread one");
    Ok(())
}

/// Small replies bypass the lanes, but a client cannot leave any number of them unread.
fn unread_replies(budget: &Budget, _: &mut Rng) -> Outcome {
    let (client, limits) = (Client::new(1), budget.limits());
    same!("the lane of a small reply", limits.reply_lane(limits.small_bytes), Lane::Replies);
    let _unread = budget.charge_free(&client, limits.free_bytes_max);
    require!(!client.is_evicted(), "a client is evicted within its limit");
    drop(budget.charge_free(&client, 1));
    require!(client.is_evicted(), "a client may leave any number of small replies unread");
    Ok(())
}

/// The small responses of a watch stream bypass the lanes too, until its client has left too many unread.
fn small_events(budget: &Budget, rng: &mut Rng) -> Outcome {
    let backlogs = Backlogs::new(budget.clone());
    let stream = StreamId(1);
    let limits = budget.limits();
    let _open = backlogs.open(stream, &Client::new(1), 1);
    let bytes = limits.small_bytes - rng.below(1_000);
    for unread in 0..2 * limits.free_bytes / bytes {
        require!(backlogs.reserve(stream, bytes), "an idle lane refuses a small response");
        let is_charged = budget.usage(Lane::Replies).bytes > 0;
        require!(!is_charged || unread * bytes > limits.free_bytes / 2, "response {unread} is charged to a lane");
    }
    require!(budget.usage(Lane::Replies).bytes > 0, "a stream may leave any number of small responses unread");
    Ok(())
}
