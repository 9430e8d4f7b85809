//! The proxy's streams to clients: progress requests, progress notifications, and the limit on unread replies.

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::watch_create_request::FilterType;
use quorate_api::etcdserverpb::watch_request::RequestUnion;
use quorate_core::rng::Rng;
use quorate_member::proxy::watch::{ClientId, Input};

use super::Outcome;
use super::bench::{Proxy, created, keys, notification, progress, put};
use crate::plan::workload::caller::one_of;

const PROGRESS: RequestUnion = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});

pub(super) fn run(rng: &mut Rng) -> Outcome {
    [queued_requests, held_events, filtered_events, fragments]
        .iter()
        .try_for_each(|part| part(&mut Proxy::new(), rng))?;
    slow_client(rng)
}

/// Up to 17 progress requests get an answer each. After a timeout of 3 s, the queued requests share one answer.
fn queued_requests(it: &mut Proxy, rng: &mut Rng) -> Outcome {
    it.watch(1, keys("a", 0));
    it.polls.clear();
    same!("the polls", &it.request(1, PROGRESS).wait(200).polls[..], &[0, 10, 30, 70, 150]);
    let (queued, is_late) = (one_of(rng, &[0, 1, 3, 17]), rng.chance(1, 2));
    for _ in 0..queued {
        same!("the last poll", it.request(1, PROGRESS).polls.pop(), Some(200));
    }
    it.answer(progress(4)).wait(if queued == 0 { 2_799 } else { 2_999 } + u64::from(is_late)).gives("")?;
    let answers = if is_late { queued.min(1) } else { 1 + queued.min(16) };
    (0..answers).try_for_each(|_| it.answer(progress(5)).gives("1/-1 progress 5"))?;
    it.answer(progress(5)).request(1, PROGRESS).step(Input::Close(ClientId(1))).wait(3_000).gives("close")
}

/// Later events wait until all watchers have reached the answer's revision, the watchers change, or 250 ms have passed.
fn held_events(it: &mut Proxy, rng: &mut Rng) -> Outcome {
    let (ahead, behind) = (it.watch(1, keys("a", 0)), it.watch(1, keys("b", 0)));
    it.request(1, PROGRESS).wait(1 + rng.below(500)).send(ahead, progress(7)).polls.clear();
    same!("the polls of a feed that is behind", it.send(behind, progress(6)).polls.len(), 1);
    it.send(ahead, notification(7)).send(ahead, put(8)).wait(249).gives("1/0 progress 7")?;
    let cancel = |watch_id| RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id });
    match rng.below(4) {
        0 => it.send(behind, put(7)).gives("1/1 k@7, 1/-1 progress 7, 1/0 k@8"),
        1 => it.request(1, PROGRESS).wait(1).gives("1/0 k@8"),
        2 => {
            it.request(1, cancel(1)).gives("1/0 k@8, 1/1 canceled, 1/-1 progress 8, close")?;
            it.create(1, keys("a", 0)).answer(created(8)).gives("1/2 created, probe, close")
        }
        _ => {
            it.create(1, keys("c", 0)).answer(created(8)).gives("1/0 k@8, 1/2 created, probe, close, feed 8")?;
            it.send(behind, progress(8)).gives("")?;
            it.answer(created(8)).answer(progress(8)).gives("1/-1 progress 8")
        }
    }
}

/// A watcher whose filter drops all events gets a notification 5 s after its last reply, if it wants notifications.
fn filtered_events(it: &mut Proxy, rng: &mut Rng) -> Outcome {
    let (filters, progress_notify) = (vec![FilterType::Noput.into()], rng.chance(3, 4));
    it.watch(1, pb::WatchCreateRequest { filters, progress_notify, ..keys("a", 0) });
    it.answer(notification(4)).gives("")?;
    let mut replied = 0;
    for revision in 6..20 {
        let (mut response, now) = (put(revision), it.wait(one_of(rng, &[2_499, 2_500, 2_500])).now);
        let mut expected = (progress_notify && now >= replied + 5_000).then(|| format!("1/0 progress {revision}"));
        if rng.chance(1, 5) {
            response.events[0].set_type(quorate_api::mvccpb::event::EventType::Delete);
            expected = Some(format!("1/0 k@{revision}"));
        }
        replied = if expected.is_some() { now } else { replied };
        it.answer(response).gives(&expected.unwrap_or_default())?;
    }
    Ok(())
}

/// A large response is split only for a watcher that accepts fragments. The proxy's own replies have the latest term.
fn fragments(it: &mut Proxy, rng: &mut Rng) -> Outcome {
    let fragment = rng.chance(1, 2);
    it.watch(1, pb::WatchCreateRequest { fragment, ..keys("a", 0) });
    it.answer(pb::WatchResponse { events: [put(6).events, put(7).events].concat(), ..put(7) });
    it.gives(if fragment { "1/0 k@6, 1/0 k@7" } else { "1/0 k@6" })?;
    let header = Some(pb::ResponseHeader { revision: 7, raft_term: 2, ..Default::default() });
    it.request(1, PROGRESS).answer(pb::WatchResponse { header, ..progress(7) }).gives("1/-1 progress 7 in term 2")
}

/// A client is paused exactly at its own limit or at the proxy's, and continues at half of its limit.
fn slow_client(rng: &mut Rng) -> Outcome {
    let (puts, is_short) = (1 + rng.below(8), rng.chance(1, 2));
    // A reply costs 128 bytes, and an event 32 more than its 7.
    let limit = 128 + puts * 167;
    let it = &mut if is_short { Proxy::within(2 * limit, limit) } else { Proxy::within(limit, u64::MAX) };
    it.watch(2, keys("a", 0));
    it.request(2, RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 0 }));
    it.step(Input::Taken(ClientId(2), rng.below(129))).step(Input::Close(ClientId(2))).watch(1, keys("a", 0));
    let last = 5 + i64::try_from(puts)?;
    (6..=last).try_for_each(|revision| it.answer(put(revision)).gives(&format!("1/0 k@{revision}")))?;
    it.answer(notification(last)).answer(put(last + 1)).request(1, PROGRESS).gives("close")?;
    it.step(Input::Taken(ClientId(1), limit - limit / if is_short { 16 } else { 2 } - 1)).gives("")?;
    same!("a paused client is read", it.reading.contains(&1), false);
    it.step(Input::Taken(ClientId(1), 1)).request(1, PROGRESS).gives(&format!("feed {last}"))
}
