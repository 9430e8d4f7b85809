//! v2 data that comes from etcd and expires by the wall clock, and the cost of a write.

use std::collections::BTreeMap;

use quorate_core::auth::Author;
use quorate_core::rng::Rng;
use quorate_core::v2::{self, Action, AuthRecord, Command, Expiry, Method, Path, Replayed, Tick, Watch, Write};
use quorate_member::v2::Request;
use serde_json::json;

use crate::components::standalone::{Standalone, http};
use crate::components::{Outcome, succeeds};
use crate::devices::time::SECOND;

pub(super) fn exercise(mut member: Standalone, rng: &mut Rng) -> Outcome {
    // The second at which each key expires.
    let mut keys: BTreeMap<String, u64> = BTreeMap::new();
    let (mut index, mut now) = (10 + rng.below(100), 0);
    for number in 0..20 {
        let (before, count) = (index, keys.len());
        let effect = if rng.chance(1, 2) {
            let (key, expires) = (format!("/{number}"), now + 1 + rng.below(4));
            let expiry = Some(Expiry { expiration: (expires * SECOND).cast_signed(), ttl: None });
            keys.insert(key.clone(), expires);
            Replayed::Write(Write { path: path(&key), expiry, ..Write::default() })
        } else {
            now += 1;
            keys.retain(|_, expires| *expires > now);
            Replayed::Sync((now * SECOND).cast_signed())
        };
        index += keys.len().abs_diff(count) as u64;
        succeeds("a replay", member.apply(Author::Member, Command::Replay { index: before, effect }))?;
        let view = member.store.view();
        same!("whether the v2 state is unused", view.v2().is_unused(), keys.is_empty());
        same!("whether the store needs v2", view.feature_level() == v2::LEVEL, !keys.is_empty());
        if !keys.is_empty() {
            same!("the v2 index", view.v2().index(), index);
            let watch = Watch::new(view.v2(), Path::default(), true, Some(1));
            same!("whether a watch from before the conversion is refused", watch.is_err(), true);
        }
        check_keys(&mut member, &keys, now)?;
    }
    let effect = Replayed::Auth(AuthRecord::Role("role".into(), Some(Default::default())));
    succeeds("a replay", member.apply(Author::Member, Command::Replay { index, effect }))?;
    check_conversion(&member, &keys, index)?;
    member.restore(rng)?;
    // The first tick starts the timers with the time that is left by the wall clock.
    let (expired, left) = (member.store.view().v2().statistics().of(Action::Expire).0, keys.len() as u64);
    for after in 0..5 {
        let tick = Tick { after, elapsed: SECOND, index, wall_clock: (now * SECOND).cast_signed() };
        succeeds("a tick", member.apply(Author::Member, Command::Tick(tick)))?;
        keys.retain(|_, expires| *expires > now + after);
        check_keys(&mut member, &keys, now + after)?;
    }
    same!("the number of expiries", member.store.view().v2().statistics().of(Action::Expire).0, expired + left);
    check_costs(rng)
}

fn path(text: &str) -> Path {
    Path::parse(text).expect("it is short")
}

/// Checks the keys and their remaining TTLs at second `now`.
fn check_keys(member: &mut Standalone, keys: &BTreeMap<String, u64>, now: u64) -> Outcome {
    member.store.check_deep(&member.rows);
    same!("whether a node has a TTL", member.store.view().v2().has_timers(), !keys.is_empty());
    let listing =
        member.call_v2(Request { wall_clock: (now * SECOND).cast_signed(), ..http("GET", "/v2/keys", "") }).json();
    let found = listing["node"]["nodes"].as_array().into_iter().flatten().map(|it| json!([it["key"], it["ttl"]]));
    same!(
        "the keys and TTLs",
        Vec::from_iter(found),
        keys.iter().map(|(key, at)| json!([key, at - now])).collect::<Vec<_>>()
    );
    Ok(())
}

/// Checks that converting etcd's v2 store at `index` gives the same state as replaying its log up to there.
fn check_conversion(member: &Standalone, keys: &BTreeMap<String, u64>, index: u64) -> Outcome {
    let view = member.store.view();
    let nodes = succeeds("reading a node", keys.keys().map(|key| view.v2().get(&path(key))).collect::<Result<_, _>>())?;
    let records = vec![AuthRecord::Role("role".into(), Some(Default::default()))];
    let converted = succeeds("the conversion", v2::State::from_etcd(index, nodes, records, (index, Vec::new())))?;
    same!("the converted state", (converted.digest(), converted.bytes()), (view.v2().digest(), view.v2().bytes()));
    Ok(())
}

/// A write adds no more than its cost to the quota, and stores its value only if that has changed.
fn check_costs(rng: &mut Rng) -> Outcome {
    let (mut state, key) = (v2::State::default(), path(&"/k".repeat(1 + rng.below(3) as usize)));
    let (first, value) = (state.index(), "v".repeat(1 + rng.below(1_000) as usize));
    for _ in 0..20 {
        let mut write =
            Write { path: key.clone(), value: value.as_str().into(), is_refresh: rng.chance(1, 3), ..Write::default() };
        if rng.chance(1, 3) {
            (write.method, write.path, write.is_recursive) = (Method::Delete, path("/k"), true);
        }
        let (is_free, before, mut writes) =
            (write.is_refresh || write.method == Method::Delete, state.bytes(), Vec::new());
        let command = Command::Write(write);
        state.apply(&command, &mut writes);
        let is_right = (command.cost() == 0) == is_free && state.bytes() <= before + command.cost();
        require!(is_right, "{command:?} costs {}", command.cost());
        let is_stored = writes.iter().any(|row| row.value.as_deref() == Some(value.as_bytes()));
        same!("whether a value is stored", is_stored, state.bytes() > before);
        same!("whether the v2 state is unused", state.is_unused(), state.index() == first);
    }
    Ok(())
}
