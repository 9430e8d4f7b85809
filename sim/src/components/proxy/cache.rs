//! The replies that the proxy's cache must keep, and those that it must drop.

use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::rng::Rng;
use quorate_member::proxy::cache::{Cache, Change, Lookup, Read};

use super::{Outcome, at};
use crate::plan::workload::caller::one_of;

pub(super) fn run(rng: &mut Rng) -> Outcome {
    (0..4).try_for_each(|_| changes(rng).and_then(|()| old_replies(rng)))?;
    capacity(rng)
}

fn range(key: &str, serializable: bool) -> pb::RangeRequest {
    pb::RangeRequest { key: key.to_owned().into(), serializable, ..Default::default() }
}

fn reply(revision: i64) -> pb::RangeResponse {
    pb::RangeResponse { header: Some(pb::ResponseHeader { revision, ..Default::default() }), ..Default::default() }
}

fn miss(cache: &Cache, now: u64, request: pb::RangeRequest) -> Outcome<Read> {
    let Lookup::Miss(read) = cache.lookup(at(now), Some("t".into()), request) else { Err("an unexpected cache hit")? };
    Ok(read)
}

fn fill(cache: &mut Cache, now: u64, request: pb::RangeRequest, revision: i64) -> Outcome {
    same!("the read is repeated", cache.finish(miss(cache, now, request)?, &reply(revision)).is_some(), false);
    Ok(())
}

/// Returns the revision of the cached reply for `key`.
fn cached(cache: &Cache, now: u64, key: &str) -> Option<i64> {
    let Lookup::Hit(reply) = cache.lookup(at(now), Some("t".into()), range(key, true)) else { return None };
    Some(reply.header?.revision)
}

/// A change removes exactly its keys. Replies that must include the change are cached again, for 10 s.
fn changes(rng: &mut Rng) -> Outcome {
    let (cache, keys) = (&mut Cache::new(false), ["a", "b", "c", "d"]);
    keys.iter().try_for_each(|key| fill(cache, 0, range(key, true), 5))?;
    let (end, kept) = one_of(rng, &[("", "acd"), ("d", "ad"), ("\0", "a")]);
    let compare = vec![pb::Compare { key: "b".into(), range_end: end.into(), ..Default::default() }];
    let revision = rng.chance(1, 2).then_some(6);
    cache.changed(at(2_000), &Change::of_txn(&pb::TxnRequest { compare, ..Default::default() }), revision);
    same!("the newest revision", cache.newest(), revision.unwrap_or(5));
    for key in &keys {
        same!("{key} is cached", cached(cache, 2_000, key).is_some(), kept.contains(key));
    }
    let (serializable, is_settled) = (rng.chance(1, 2), rng.chance(1, 2));
    let now = if serializable { 3_000 } else { 2_000 } + u64::from(is_settled);
    fill(cache, now, range("b", serializable), 6)?;
    same!("the reply after a change", cached(cache, now + 9_999, "b"), revision.or(is_settled.then_some(6)));
    same!("an expired reply", cached(cache, now + 10_000, "b"), None);
    Ok(())
}

/// An old serializable reply replaces nothing. An old linearizable reply means that the cluster was restored.
fn old_replies(rng: &mut Rng) -> Outcome {
    let is_ordered = rng.chance(1, 2);
    let cache = &mut Cache::new(is_ordered);
    let slow = miss(cache, 0, range("a", true))?;
    (0..2).try_for_each(|now| fill(cache, now, range("a", false), 6))?;
    same!("an overtaken read is repeated", cache.finish(slow, &reply(5)).is_some(), false);
    same!("the newest reply", cached(cache, 10_000, "a"), Some(6));
    let again = cache.finish(miss(cache, 1, range("b", true))?, &reply(5));
    same!("the repeated read", again.map(|it| it.request().clone()), is_ordered.then(|| range("b", false)));
    fill(cache, 1, range("c", true), 7)?;
    same!("an older reply", cached(cache, 1, "a"), (!is_ordered).then_some(6));
    fill(cache, 1, range("d", false), 3)?;
    same!("the cache after a restore", (cache.replies(), cache.newest()), (1, 3));
    Ok(())
}

/// A full cache drops its older half. No reply may take more than a sixteenth of the cache.
fn capacity(rng: &mut Rng) -> Outcome {
    let request = |index: usize| range(&format!("{index:04}"), false);
    let (bytes, room) = (request(0).encoded_len() + reply(5).encoded_len() + 1, one_of(rng, &[15, 16, 17, 30, 3_000]));
    let (cache, fitting, mut expected) = (&mut Cache::new(false).within(room * bytes), room.min(2_048), 0);
    for index in 0..fitting + 20 {
        expected = usize::from(room >= 16) + if expected == fitting { (fitting - 1) / 2 } else { expected };
        for _ in 0..=u8::from(index % 8 == 7) {
            fill(cache, index as u64, request(index), 5)?;
            same!("the number of cached replies", cache.replies(), expected);
        }
    }
    Ok(())
}
