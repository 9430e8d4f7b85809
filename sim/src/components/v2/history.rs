//! v2 data that comes from etcd and expires by the wall clock, and watches that fall behind the event history.

use std::collections::BTreeMap;

use quorate_core::auth::Author;
use quorate_core::format::codec;
use quorate_core::rng::Rng;
use quorate_core::v2::{
    self, Action, AuthRecord, Command, Event, Expiry, KeyError, Method, NodeInfo, Path, Replayed, Tick, Watch,
    Watchers, Write,
};
use quorate_member::v2::Request;
use serde_json::json;

use crate::components::standalone::{Standalone, http};
use crate::components::{Checked, require, same, succeeds};
use crate::devices::time::SECOND;

/// A member keeps this many events, and offers this many indexes to new watches.
const EVENTS: (u64, u64) = (10_000, 1_000);

pub(super) fn exercise(mut member: Standalone, rng: &mut Rng) -> Checked {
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
        same("whether the v2 state is unused", view.v2().is_unused(), keys.is_empty())?;
        same("whether the store needs v2", view.feature_level() == v2::LEVEL, !keys.is_empty())?;
        if !keys.is_empty() {
            same("the v2 index", view.v2().index(), index)?;
            let watch = Watch::new(view.v2(), Path::default(), true, Some(1));
            same("whether a watch from before the conversion is refused", watch.is_err(), true)?;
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
    same("the number of expiries", member.store.view().v2().statistics().of(Action::Expire).0, expired + left)?;
    check_contradictions(index)?;
    check_history_bytes()?;
    check_costs(rng)?;
    if rng.chance(1, 6) { check_overflow() } else { Ok(()) }
}

fn path(text: &str) -> Path {
    Path::parse(text).expect("it is short")
}

/// Checks the keys and their remaining TTLs at second `now`.
fn check_keys(member: &mut Standalone, keys: &BTreeMap<String, u64>, now: u64) -> Checked {
    member.store.check_deep(&member.rows);
    same("whether a node has a TTL", member.store.view().v2().has_timers(), !keys.is_empty())?;
    let listing =
        member.call_v2(Request { wall_clock: (now * SECOND).cast_signed(), ..http("GET", "/v2/keys", "") }).json();
    let found = listing["node"]["nodes"].as_array().into_iter().flatten().map(|it| json!([it["key"], it["ttl"]]));
    same("the keys and TTLs", Vec::from_iter(found), keys.iter().map(|(key, at)| json!([key, at - now])).collect())
}

/// Checks that converting etcd's v2 store at `index` gives the same state as replaying its log up to there.
fn check_conversion(member: &Standalone, keys: &BTreeMap<String, u64>, index: u64) -> Checked {
    let view = member.store.view();
    let nodes = succeeds("reading a node", keys.keys().map(|key| view.v2().get(&path(key))).collect::<Result<_, _>>())?;
    let records = vec![AuthRecord::Role("role".into(), Some(Default::default()))];
    let converted = succeeds("the conversion", v2::State::from_etcd(index, nodes, records, (index, Vec::new())))?;
    same("the converted state", (converted.digest(), converted.bytes()), (view.v2().digest(), view.v2().bytes()))
}

/// Writes one event more than the history keeps. A watch must fail only then, and a waiting one must be woken.
fn check_overflow() -> Checked {
    let (mut state, mut watchers) = (v2::State::default(), Watchers::default());
    let (first, write) = (state.index() + 1, Command::Write(Write { path: path("/k"), ..Write::default() }));
    let mut watch = succeeds("a watch", Watch::new(&state, path("/other"), false, None))?;
    same("whether a watch waits", watchers.wait(0, watch.clone(), ()).is_none(), true)?;
    (0..EVENTS.0).for_each(|_| drop(state.apply(&write, &mut Vec::new())));
    same("a watch at the oldest event", watch.clone().poll(&state), Ok(None))?;
    let mut writes = Vec::new();
    state.apply(&write, &mut writes);
    let deletes_event = writes.iter().any(|row| row.value.is_none() && row.key.ends_with(&first.to_be_bytes()));
    same("whether the row of the oldest event is deleted", deletes_event, true)?;
    // Each event has the path of its node and of the previous node.
    same("the size of the history", state.history_bytes(), EVENTS.0 * 2 * "/k".len() as u64)?;
    let oldest = state.index() - EVENTS.1 + 1;
    same("a watch behind the history", watch.poll(&state), Err(KeyError::HistoryCleared { oldest, wanted: first }))?;
    same("the number of woken watches", watchers.advance(&state).len(), 1)?;
    let accepted = [oldest - 1, oldest].map(|from| Watch::new(&state, Path::default(), true, Some(from)).is_ok());
    same("whether watches at the edge of the history are accepted", accepted, [false, true])
}

fn node(path: Path, modified: u64) -> NodeInfo {
    NodeInfo { path, value: Some("".into()), modified, created: modified, ..NodeInfo::default() }
}

fn event(index: u64) -> Event {
    Event { action: Action::Set, node: node(path("/k"), index), previous: None }
}

/// A conversion and a load must refuse nodes, events and indexes that do not fit together.
fn check_contradictions(index: u64) -> Checked {
    let unnormalized = succeeds("decoding a path", codec::decode_copying(&codec::encode(&"/..")))?;
    let converts = |index, second: NodeInfo, events: &[u64]| {
        let events = events.iter().copied().map(event).collect();
        v2::State::from_etcd(index, vec![node(path("/k"), 1), second], Vec::new(), (0, events)).is_ok()
    };
    for path in [path("/missing/k"), path("/k/k"), Path::default(), unnormalized] {
        require(!converts(index, node(path.clone(), index), &[]), format_args!("{path:?} is converted"))?;
    }
    for beyond in [0, 1] {
        let (valid, highest) = (|| node(path("/a"), index), i64::MAX.cast_unsigned() + beyond);
        let accepted = [
            converts(index, node(path("/a"), index + beyond), &[]),
            converts(index, valid(), &[index + beyond]),
            converts(index, valid(), &[index - 1 + beyond, index]),
            converts(highest, valid(), &[]),
            // The row of the totals begins with the index.
            v2::Loader::default().add(&[0x0d, 0], &codec::encode(&[highest, 0, 0, 0])).is_ok(),
        ];
        same(format_args!("whether indexes {beyond} beyond their limits are accepted"), accepted, [beyond == 0; 5])?;
    }
    Ok(())
}

/// Fills the history to its 64 MiB with events that share one value. Only a further byte drops the oldest event.
fn check_history_bytes() -> Checked {
    const EVENT_BYTES: u64 = 256 << 10;
    let value = "v".repeat(EVENT_BYTES as usize - "/k".len());
    let (shared, mut events) = (Some(value.as_str().into()), Vec::from_iter((1..256).map(event)));
    events.iter_mut().for_each(|event| event.node.value.clone_from(&shared));
    let state = succeeds("the conversion", v2::State::from_etcd(255, vec![event(255).node], Vec::new(), (0, events)))?;
    [("/a", 256 * EVENT_BYTES), ("/ab", 255 * EVENT_BYTES + 1)].into_iter().try_for_each(|(key, expected)| {
        let (mut state, write) =
            (state.clone(), Write { path: path(key), value: value.as_str().into(), ..Write::default() });
        state.apply(&Command::Write(write), &mut Vec::new());
        same("the size of a full history", state.history_bytes(), expected)
    })
}

/// A write adds no more than its cost to the quota, and stores its value only if that has changed.
fn check_costs(rng: &mut Rng) -> Checked {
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
        require(is_right, format_args!("{command:?} costs {}", command.cost()))?;
        let is_stored = writes.iter().any(|row| row.value.as_deref() == Some(value.as_bytes()));
        same("whether a value is stored", is_stored, state.bytes() > before)?;
        same("whether the v2 state is unused", state.is_unused(), state.index() == first)?;
    }
    Ok(())
}
