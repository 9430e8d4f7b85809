//! The replies that the proxy's cache must not keep.

use quorate_api::{etcdserverpb as pb, mvccpb};
use quorate_core::Instant;
use quorate_core::knob::Knob;
use quorate_core::rng::Rng;
use quorate_member::proxy::cache::{Cache, Lookup, Read};

use crate::components::Outcome;

const CACHE_BYTES: usize = 16_000;
const NOW: Instant = Instant(0);

pub(super) fn run(rng: &mut Rng) -> Outcome {
    let mut cache = Cache::new(false, CACHE_BYTES);
    let (slow, fast) = (miss(&cache, 0, true)?, miss(&cache, 0, true)?);
    finish(&mut cache, fast, 8, 1)?;
    finish(&mut cache, slow, 7, 1)?;
    same!("the cached revision after an older reply", cached(&cache, 0), Some(8));

    let large = miss(&cache, 1, true)?;
    finish(&mut cache, large, 8, CACHE_BYTES / 2)?;
    same!("the cached revisions after a large reply", [0, 1].map(|key| cached(&cache, key)), [Some(8), None]);

    let (keys, value_bytes) = (2..40 + rng.below(40), CACHE_BYTES / 20);
    for key in keys.clone() {
        let read = miss(&cache, key, true)?;
        finish(&mut cache, read, 8, value_bytes)?;
    }
    let kept = keys.clone().filter(|key| cached(&cache, *key).is_some()).count();
    require!((1..=CACHE_BYTES / value_bytes).contains(&kept), "a full cache keeps {kept} replies");

    // Only a restore makes a linearizable read go back.
    let read = miss(&cache, 1, false)?;
    finish(&mut cache, read, 3, 1)?;
    same!("a reply from before a restore", keys.filter_map(|key| cached(&cache, key)).next(), None);

    cache.compacted(9);
    let read = miss(&cache, 0, true)?;
    finish(&mut cache, read, 8, 1)?;
    same!("a reply that no watch could continue", cached(&cache, 0), None);

    Knob::CachedReplies.set(4);
    for key in 0..10 {
        let read = miss(&cache, key, true)?;
        finish(&mut cache, read, 9, 1)?;
        require!((1..=4).contains(&cache.replies()), "a cache for 4 replies has {}", cache.replies());
    }
    check_order()
}

/// A proxy that orders its replies repeats a read whose member lags, as a linearizable one.
fn check_order() -> Outcome {
    let mut cache = Cache::new(true, CACHE_BYTES);
    let first = miss(&cache, 0, true)?;
    finish(&mut cache, first, 8, 1)?;
    let second = miss(&cache, 1, true)?;
    let repeated = cache.finish(second, &reply(7, 1));
    same!("whether the repeated read is serializable", repeated.map(|it| it.request().serializable), Some(false));
    Ok(())
}

fn lookup(cache: &Cache, key: u64, serializable: bool) -> Lookup {
    cache.lookup(NOW, None, pb::RangeRequest { key: key.to_string().into(), serializable, ..Default::default() })
}

fn miss(cache: &Cache, key: u64, serializable: bool) -> Outcome<Read> {
    let Lookup::Miss(read) = lookup(cache, key, serializable) else {
        return Err(format!("key {key} is cached").into());
    };
    Ok(read)
}

/// Returns the revision of the cached reply for `key`, if there is one.
fn cached(cache: &Cache, key: u64) -> Option<i64> {
    let Lookup::Hit(reply) = lookup(cache, key, true) else { return None };
    reply.header.map(|header| header.revision)
}

fn reply(revision: i64, value_bytes: usize) -> pb::RangeResponse {
    let header = Some(pb::ResponseHeader { revision, ..Default::default() });
    let kvs = vec![mvccpb::KeyValue { value: vec![0; value_bytes].into(), ..Default::default() }];
    pb::RangeResponse { header, kvs, ..Default::default() }
}

fn finish(cache: &mut Cache, read: Read, revision: i64, value_bytes: usize) -> Outcome {
    require!(cache.finish(read, &reply(revision, value_bytes)).is_none(), "a read is repeated without need");
    Ok(())
}
