//! Tests the v2 state: its rows, expiry, watches, and its place in the store. The differential test compares the results
//! of single operations with etcd's.

use std::assert_matches;
use std::time::Duration;

use proptest::prelude::*;
use quorate_core::auth::Author;
use quorate_core::command;
use quorate_core::error::Error;
use quorate_core::format::codec;
use quorate_core::operation::{Operation, Provenance};
use quorate_core::request::{Alarm, AlarmKind};
use quorate_core::rows::MemRows;
use quorate_core::store::Store;
use quorate_core::v2::{
    AuthChange, Command, EVENTS_MAX, Expiry, Item, KeyError, LEVEL, Listing, Loader, Method, Path, Replayed, Reply,
    State, Tick, Ticker, Watch, Watchers, Write,
};
use quorate_core::{FeatureLevel, Instant, NodeId};

use crate::entries::{apply_next, own};

const SECOND: u64 = 1_000_000_000;

fn path(text: &str) -> Path {
    Path::parse(text).unwrap()
}

fn set(key: &str) -> Write {
    Write { path: path(key), value: "v".into(), ..Write::default() }
}

fn expiring(key: &str, ttl: u64) -> Write {
    Write { expiry: Some(Expiry { expiration: 0, ttl: Some(ttl) }), ..set(key) }
}

fn delete(key: &str) -> Write {
    Write { method: Method::Delete, is_recursive: true, ..set(key) }
}

fn write(state: &mut State, write: Write) {
    assert_matches!(state.apply(&Command::Write(write), &mut Vec::new()), Reply::Written(Ok(_), _));
}

fn tick(state: &mut State, tick: Tick) -> bool {
    state.apply(&Command::Tick(tick), &mut Vec::new()) == Reply::Ticked(true)
}

fn next_tick(state: &State, elapsed: u64) -> Tick {
    Tick { after: state.ticks(), elapsed, index: state.index(), wall_clock: 0 }
}

fn any_path() -> impl Strategy<Value = Path> {
    prop::collection::vec(prop::sample::select(&["a", "a-", "b", "_h"][..]), 0..4)
        .prop_map(|names| path(&names.join("/")))
}

fn any_write() -> impl Strategy<Value = Write> {
    let method = prop::sample::select(&[Method::Put, Method::Put, Method::Post, Method::Delete][..]);
    let flags = [(); 3].map(|()| prop::bool::weighted(0.3));
    let options = (prop::option::of(0..3_u64), prop::option::weighted(0.3, any::<bool>()));
    (method, any_path(), flags, options).prop_map(|(method, path, flags, (ttl, must_exist))| {
        let ([is_directory, is_recursive, is_refresh], expiry) =
            (flags, ttl.map(|ttl| Expiry { expiration: 0, ttl: Some(ttl) }));
        Write { method, path, expiry, is_directory, is_recursive, is_refresh, must_exist, ..Write::default() }
    })
}

proptest! {
    #[test]
    fn a_loaded_state_continues_like_the_original(steps in prop::collection::vec(prop::option::weighted(0.8, any_write()), 0..60)) {
        let (mut state, mut rows) = (State::default(), MemRows::default());
        for step in steps {
            let command = step.map_or(Command::Tick(next_tick(&state, SECOND)), Command::Write);
            let (mut loaded, mut writes) = (State::load(&rows).unwrap(), Vec::new());
            prop_assert_eq!(loaded.bytes(), state.bytes());
            prop_assert_eq!(loaded.apply(&command, &mut Vec::new()), state.apply(&command, &mut writes));
            prop_assert!(loaded.rows().eq(state.rows()));
            rows.write(&writes);
        }
    }

    #[test]
    fn a_waiting_watch_gets_the_event_that_polling_finds(
        watched in any_path(),
        is_recursive: bool,
        batches in prop::collection::vec(prop::collection::vec(any_write(), 0..4), 0..20),
    ) {
        let (mut state, mut watchers) = (State::default(), Watchers::default());
        let mut polled = Watch::new(&state, watched, is_recursive, None).unwrap();
        prop_assert!(watchers.wait(0, polled.clone(), ()).is_none());
        for batch in batches {
            batch.into_iter().for_each(|write| drop(state.apply(&Command::Write(write), &mut Vec::new())));
            let woken = watchers.advance(&state).pop().map(|(mut watch, ())| watch.poll(&state).unwrap());
            let expected = polled.poll(&state).unwrap();
            prop_assert_eq!(woken, expected.clone().map(Some));
            if expected.is_some() {
                break;
            }
        }
    }
}

#[test]
fn the_stored_form_does_not_change() {
    let mut state = State::default();
    write(&mut state, expiring("/k", 5));
    let next = next_tick(&state, 7);
    tick(&mut state, next);
    let user = AuthChange::PutUser {
        name: "u".into(),
        password: Some("h".into()),
        roles: None,
        grant: vec![],
        revoke: vec![],
    };
    state.apply(&Command::Auth(user), &mut Vec::new());
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let rows: Vec<String> = state.rows().map(|(key, value)| format!("{} {}", hex(&key), hex(&value))).collect();
    let expected = [
        "0d00 0104070183",
        "0e00 01000100000000000000000000000000",
        "0d01012f6b 01022f6b0100010002fd07f2052a01000000040404",
        "0d05012f6b 76",
        "0d0375 0101017501016800",
        "0e010000000000000004 0100022f6b0101760001000105040400",
    ];
    assert_eq!(rows, expected);
    assert_eq!(hex(&codec::encode(&Command::Write(expiring("/k", 5)))), "010000022f6b017601000105000000000000");
    assert_eq!(hex(&codec::encode(&Command::Tick(next))), "010100070400");
}

#[test]
fn rows_that_contradict_each_other_are_refused() {
    let mut state = State::default();
    write(&mut state, set("/a/b"));
    let mut rows: Vec<_> = state.rows().collect();
    rows.sort();
    let load = |skipped: usize| {
        let (mut loader, mut rows) = (Loader::default(), rows.iter().enumerate().filter(|(at, _)| *at != skipped));
        rows.try_for_each(|(_, (key, value))| loader.add(key, value)).and_then(|()| loader.finish()).is_ok()
    };
    assert!(load(usize::MAX));
    // These are the rows of the totals, the parent, the key and its value.
    assert_eq!([0, 1, 2, 3].map(load), [false; 4]);
    assert!(Loader::default().add(b"\x0d\x03x", &rows[1].1).is_err());
}

#[test]
fn a_refresh_and_a_tick_do_not_write_the_value_again() {
    let (mut state, mut writes) = (State::default(), Vec::new());
    write(&mut state, Write { value: "x".repeat(100_000).into(), ..set("/k") });
    state.apply(&Command::Write(Write { is_refresh: true, ..expiring("/k", 5) }), &mut writes);
    state.apply(&Command::Tick(next_tick(&state, 0)), &mut writes);
    assert!(writes.iter().filter_map(|row| row.value.as_ref()).all(|value| value.len() < 100));
    assert_eq!(state.get(&path("/k")).unwrap().value.unwrap().len(), 100_000);
}

#[test]
fn a_listing_is_sorted_and_leaves_out_hidden_nodes() {
    let mut state = State::default();
    ["/b", "/a/x", "/a-", "/_h/x", "/_i", "/Z", "/e/_h"].into_iter().for_each(|key| write(&mut state, set(key)));
    let list = |is_recursive| {
        let (first, rest) = Listing::new(&state, state.get(&Path::default()).unwrap(), is_recursive);
        let show = |item| match item {
            Item::Leaf(node) => node.path.to_string(),
            Item::Begin(node) => format!("{}[", node.path),
            Item::End(_) => "]".to_owned(),
        };
        [first].into_iter().chain(rest).map(show).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(list(true), "[ /Z /a[ /a/x ] /a- /b /e ]");
    assert_eq!(list(false), "[ /Z /a /a- /b /e ]");
}

#[test]
fn a_timer_starts_only_at_a_tick_whose_proposer_has_seen_the_write() {
    let mut state = State::default();
    let delayed = next_tick(&state, 0);
    write(&mut state, expiring("/k", 2));
    assert!(tick(&mut state, delayed));
    assert!(!tick(&mut state, Tick { elapsed: 9 * SECOND, ..delayed }), "it names the wrong predecessor");
    for (elapsed, ttl) in [(9 * SECOND, Some(2)), (2 * SECOND - 1, Some(1)), (1, None)] {
        let next = next_tick(&state, elapsed);
        assert!(tick(&mut state, next));
        assert_eq!(state.get(&path("/k")).ok().map(|node| node.expiry.unwrap().ttl.unwrap()), ttl);
    }
    assert!(!state.has_timers());
}

#[test]
fn a_new_leader_counts_the_time_since_it_saw_the_last_tick() {
    let at = |millis| Instant(0) + Duration::from_millis(millis);
    let (mut state, mut leader, mut follower) = (State::default(), Ticker::default(), Ticker::default());
    assert_eq!((leader.poll(at(0), 0, true, &state), leader.deadline(true, &state)), (None, Instant::FAR));
    write(&mut state, expiring("/k", 3));
    let first = leader.poll(at(1000), 0, true, &state).unwrap();
    assert_eq!(leader.poll(at(1200), 0, true, &state), None, "one tick at a time");
    assert!(tick(&mut state, first));
    leader.answered(at(1300), true);
    assert_eq!(leader.poll(at(1500), 0, true, &state).unwrap().elapsed, SECOND / 2);
    assert_eq!(follower.poll(at(70_000), 0, false, &state), None);
    assert_eq!(follower.poll(at(72_000), 0, true, &state).unwrap().elapsed, 2 * SECOND);
}

#[test]
fn only_a_watch_that_has_fallen_behind_gets_an_error() {
    let (mut state, mut watchers) = (State::default(), Watchers::default());
    let mut slow = Watch::new(&state, path("/busy"), false, None).unwrap();
    watchers.wait(0, Watch::new(&state, path("/quiet"), false, None).unwrap(), ());
    for _ in 0..=EVENTS_MAX {
        write(&mut state, set("/busy"));
        assert!(watchers.advance(&state).is_empty());
    }
    let oldest = state.index() - 999;
    assert_eq!(slow.poll(&state), Err(KeyError::HistoryCleared { oldest, wanted: 4 }));
    assert!(Watch::new(&state, path("/busy"), false, Some(oldest)).is_ok());
    assert!(Watch::new(&state, path("/busy"), false, Some(oldest - 1)).is_err());
    write(&mut state, set("/quiet"));
    let (mut quiet, ()) = watchers.advance(&state).pop().unwrap();
    assert_eq!(quiet.poll(&state).unwrap().unwrap().index(), state.index());

    // A member that skips the events, for example with a snapshot, must not leave its watches waiting.
    watchers.wait(0, quiet, ());
    (0..=EVENTS_MAX).for_each(|_| write(&mut state, set("/busy")));
    assert!(watchers.advance(&state).pop().unwrap().0.poll(&state).is_err());
}

struct Member {
    store: Store,
    rows: MemRows,
}

impl Member {
    fn new() -> Self {
        Self { store: Store::load(NodeId(1), &MemRows::default()).unwrap(), rows: MemRows::default() }
    }

    /// Applies `command`, and returns its error. A replay gets the origin of an entry from etcd.
    fn apply(&mut self, command: impl Into<Operation>) -> Option<Error> {
        let command = command.into();
        let provenance = match &command {
            Operation::V2(it) if matches!(**it, Command::Replay { .. }) => Provenance::Converted,
            _ => own,
        };
        let mut batch = apply_next(&mut self.store, &mut self.rows, provenance, command, Author::Nobody);
        self.store.check_deep(&self.rows);
        batch.applied.results.pop()?.1.err()
    }

    fn write(&mut self, write: Write) -> Option<Error> {
        self.apply(Command::Write(write))
    }
}

#[test]
fn v2_data_is_hashed_and_counted_but_is_not_a_v3_key() {
    let (mut one, mut other) = (Member::new(), Member::new());
    one.write(set("/k"));
    other.write(Write { value: "w".into(), ..set("/k") });
    assert_ne!(one.store.hash(), other.store.hash());
    let view = Store::load(NodeId(1), &one.rows).unwrap().view();
    assert_eq!((view.keys(), view.revision().0, view.logical_bytes()), (0, 1, 131));
    one.write(delete("/k"));
    assert_eq!(one.store.view().logical_bytes(), 0);
    assert_eq!(Operation::from(Command::Write(set("/k"))).level(), LEVEL);
}

#[test]
fn nospace_blocks_only_writes_that_may_grow_and_corrupt_blocks_all() {
    let mut member = Member::new();
    member.write(set("/k"));
    member.apply(command::Command::RaiseAlarm(Alarm { kind: AlarmKind::NoSpace, member: NodeId(1) }));
    assert_eq!(member.write(set("/k")), Some(Error::NoSpace));
    let role = Command::Auth(AuthChange::CreateRole("r".into(), Default::default()));
    assert_eq!(member.apply(role), Some(Error::NoSpace));
    assert_eq!(member.write(Write { is_refresh: true, ..expiring("/k", 5) }), None);
    assert_eq!(member.write(delete("/k")), None);
    member.apply(command::Command::RaiseAlarm(Alarm { kind: AlarmKind::Corrupt, member: NodeId(1) }));
    assert_eq!(member.write(delete("/k")), Some(Error::Corrupt));
}

#[test]
fn etcds_entries_that_leave_no_data_leave_no_trace() {
    let mut member = Member::new();
    let mut replay = |index, effect| {
        member.apply(Command::Replay { index, effect });
        (member.store.view().v2().index(), member.store.feature_level(), State::load(&member.rows).unwrap().is_unused())
    };
    let from_etcd = Write { expiry: Some(Expiry { expiration: 50, ttl: None }), ..set("/k") };
    assert_eq!(replay(70, Replayed::Write(from_etcd)), (71, LEVEL, false));
    assert_eq!(replay(71, Replayed::Sync(49)), (71, LEVEL, false));
    assert_eq!(replay(71, Replayed::Sync(50)), (3, FeatureLevel(0), true));
    assert_eq!((member.store.hash(), member.rows.iter().count()), (0, 1));
}
