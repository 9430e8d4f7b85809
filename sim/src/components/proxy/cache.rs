//! The replies that the proxy's cache must not keep.

use quorate_api::{etcdserverpb as pb, mvccpb};
use quorate_core::Instant;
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

fn finish(cache: &mut Cache, read: Read, revision: i64, value_bytes: usize) -> Outcome {
    let header = Some(pb::ResponseHeader { revision, ..Default::default() });
    let kvs = vec![mvccpb::KeyValue { value: vec![0; value_bytes].into(), ..Default::default() }];
    let repeated = cache.finish(read, &pb::RangeResponse { header, kvs, ..Default::default() });
    require!(repeated.is_none(), "a read is repeated although the proxy does not order its replies");
    Ok(())
}
