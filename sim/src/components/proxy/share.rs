//! The share of the memory budget that a call takes while it passes through the proxy.

use quorate_core::rng::Rng;
use quorate_member::budget::{Budget, Builder, Client, Lane, Limits, Refused};
use quorate_member::proxy::share::Share;
use quorate_member::service::write_reply_too_large;

use crate::components::{Outcome, succeeds};

pub(super) fn run(rng: &mut Rng) -> Outcome {
    let mut limits = Limits::new(1 << 20);
    limits.request_bytes = 1 << 20;
    let budget = Budget::new(limits);
    (0..8).try_for_each(|_| check_share(&budget, rng))?;
    let leak = Lane::ALL.into_iter().find(|lane| budget.usage(*lane).bytes > 0);
    same!("a lane that is in use after all calls", leak, None);
    Ok(())
}

/// A large reply reaches the proxy. Without room, a read is abandoned and repeated, but a write keeps its reply.
fn check_share(budget: &Budget, rng: &mut Rng) -> Outcome {
    const REQUEST_BYTES: u64 = 1_000;
    let [is_read, is_full, is_in_memory] = [(); 3].map(|()| rng.chance(1, 2));
    let (client, copies, bytes) = (&Client::new(0), 1 + rng.below(2), 40_000 + rng.below(480_000));
    let other = is_full.then(|| budget.try_charge(&Client::new(1), Lane::LargeReplies, u64::MAX));
    let request = budget.try_charge(client, Lane::Requests, REQUEST_BYTES);
    let mut share = Share::new(Builder { budget, client, copies }, is_read, request);
    let is_abandoned = is_full && is_read && !is_in_memory;
    let is_received = if is_in_memory { share.cover(bytes).map(|()| true) } else { share.admit(bytes) };
    same!(
        "whether a reply is received or abandoned",
        (is_received, share.is_abandoned()),
        (Ok(!is_abandoned), is_abandoned)
    );
    let ticket = succeeds("waiting for a share", share.take_ticket())?;
    same!("whether a proxied call waits", ticket.is_some(), is_full);
    same!("the memory for requests", budget.usage(Lane::Requests).bytes, if is_full { 0 } else { REQUEST_BYTES });
    if let Some(mut ticket) = ticket {
        let parked = u64::from(is_read) * REQUEST_BYTES + u64::from(!is_abandoned) * bytes;
        same!("the memory of a waiting call", budget.usage(Lane::Parked).bytes, parked);
        if rng.chance(1, 4) {
            let refusal = if is_read { Refused.into() } else { write_reply_too_large() };
            same!("the status of a refused call", share.resume(Err(Refused)), Err(refusal));
            return Ok(());
        }
        drop(other);
        succeeds("resuming a call", share.resume(ticket.decision(None).ok_or("a call waits for an empty lane")?))?;
    }
    if is_abandoned {
        same!("whether a repeated read is admitted", share.admit(bytes), Ok(true));
    }
    let needed = (bytes * copies).min(budget.limits().capacity(Lane::LargeReplies));
    let charged = share.take_charge().map_or(0, |charge| charge.bytes());
    require!((needed..=needed + needed / 8).contains(&charged), "a reply of {needed} bytes is charged {charged}");
    Ok(())
}
