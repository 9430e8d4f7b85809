//! Tests the applier on real files: when it makes its state durable, and what remains of an abandoned snapshot.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_core::auth::Author;
use quorate_core::command::{Command, Origin};
use quorate_core::entry::{Entry, FEATURE_LEVEL, Payload};
use quorate_core::format::codec;
use quorate_core::operation::Proposal;
use quorate_core::replica::{self, SnapshotId};
use quorate_core::request::{
    Compare, CompareResult, CompareTarget, KeyRange, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use quorate_core::store::TooNew;
use quorate_core::{Blob, BootId, FeatureLevel, Generation, LogIndex, NodeId, Revision, StreamId, Term, watch};
use quorate_member::applier::io::Effects;
use quorate_member::applier::{Applier, Config, FLUSH_BYTES, HistoryRead, Input, OpenError, Slices};
use quorate_member::backend::Backend as _;
use quorate_storage::fjall::{FjallBackends, Options};

use crate::process::eventually;

fn config() -> Config {
    let watch = watch::Config {
        progress_interval: Duration::from_secs(600),
        stream_bytes_max: 1 << 20,
        ring_bytes_max: 1 << 20,
        history_bytes_max: 1 << 20,
        seed: 1,
    };
    Config {
        member: NodeId(1),
        watch,
        flush_entries: u64::MAX,
        session_ttl: Duration::from_secs(300),
        sessions_since: LogIndex(0),
        slices: Slices::default(),
        feature_level_max: FEATURE_LEVEL,
    }
}

/// A txn that would put a value of 1 MiB if a key existed that does not.
fn in_vain(index: LogIndex) -> Entry {
    let put = PutRequest::new("k", vec![0; 1 << 20]);
    let target = CompareTarget::Version(0);
    let exists = Compare { range: KeyRange::Key("none".into()), result: CompareResult::Greater, target };
    let txn = TxnRequest { compare: vec![exists], success: vec![RequestOp::Put(put)], failure: Vec::new() };
    let origin = Origin { member: NodeId(1), boot_id: BootId(1), sequence: index.0 };
    let proposal = Proposal::new(origin.into(), Command::Txn(txn), Author::Nobody);
    Entry { term: Term(1), index, payload: Payload::Command(codec::encode(&proposal)) }
}

/// The log, in memory and on disk, goes back to the last durable point: it must not grow without bound where nothing is
/// written.
#[test]
fn commands_that_write_no_rows_are_durable_after_a_bounded_number_of_bytes() {
    let folder = tempfile::tempdir().unwrap();
    let options = Options { memtable_bytes: 8 << 20, cache_bytes: 1 << 20 };
    let backends = FjallBackends::new(folder.path(), options).unwrap();
    let mut applier = Applier::open(config(), backends, Generation(1)).unwrap();
    let (mut index, mut inbox) = (LogIndex(0), VecDeque::new());
    for round in 1..=3 {
        let before = applier.backend().durable();
        let mut bytes = 0;
        while bytes <= FLUSH_BYTES {
            let durable = applier.backend().durable();
            assert!(durable == before || bytes > FLUSH_BYTES / 2, "flushed in round {round} after {bytes} bytes");
            index = index.next();
            let entry = in_vain(index);
            bytes += 1 << 20;
            inbox.push_back(Input::Apply(vec![entry]));
            applier.run_turn(quorate_core::Instant(index.0), &mut inbox, &mut Effects::default()).unwrap();
        }
        assert_eq!(applier.applied(), index);
        eventually(&format!("something is durable in round {round}"), || applier.backend().durable() != before);
        let behind = index.0 - applier.backend().durable().0;
        assert!(behind <= 3, "{behind} commands are left out");
    }
}

#[test]
fn nothing_is_left_of_an_abandoned_snapshot() {
    let folder = tempfile::tempdir().unwrap();
    let backends =
        FjallBackends::new(folder.path(), Options { memtable_bytes: 8 << 20, cache_bytes: 1 << 20 }).unwrap();
    let mut applier = Applier::open(config(), backends, Generation(1)).unwrap();
    let mut turn = |input| {
        let mut effects = Effects::default();
        applier.run_turn(quorate_core::Instant(1), &mut VecDeque::from([input]), &mut effects).unwrap();
        let written = |input: &replica::io::Input| matches!(input, replica::io::Input::SnapshotWritten { .. });
        effects.driver.iter().filter(|input| written(input)).count()
    };
    let folders = || {
        let names = std::fs::read_dir(folder.path()).unwrap().map(|entry| entry.unwrap().file_name());
        let mut names: Vec<String> = names.map(|name| name.into_string().unwrap()).collect();
        names.sort();
        names
    };
    let id = |number| SnapshotId { member: NodeId(2), boot_id: BootId(1), number };
    let chunk = |number, sequence: u64, last| Input::WriteSnapshot {
        snapshot: id(number),
        sequence,
        rows: vec![(Blob::copy(&[1, u8::try_from(sequence).unwrap()]), "row".into())],
        last,
    };
    // In the middle.
    assert_eq!(turn(chunk(1, 0, false)), 1);
    assert_eq!(folders(), ["1", "2.filling"]);
    turn(Input::AbandonSnapshot(id(1)));
    assert_eq!(folders(), ["1"]);
    // All of it was stored.
    assert_eq!(turn(chunk(2, 0, false)) + turn(chunk(2, 1, true)), 2);
    assert_eq!(folders(), ["1", "2"]);
    turn(Input::AbandonSnapshot(id(2)));
    assert_eq!(folders(), ["1"]);
    // Late, when the next one has begun: that goes on.
    assert_eq!(turn(chunk(3, 0, false)), 1);
    turn(Input::AbandonSnapshot(id(2)));
    assert_eq!(turn(chunk(3, 1, true)), 1);
    assert_eq!(folders(), ["1", "2"]);
}

/// Puts `bytes` bytes that differ from entry to entry.
fn put(index: LogIndex, bytes: usize) -> Entry {
    let key = format!("k{}", index.0 % 10).into_bytes();
    let put = PutRequest::new(key, vec![u8::try_from(index.0 % 251).unwrap(); bytes]);
    let origin = Origin { member: NodeId(1), boot_id: BootId(1), sequence: index.0 };
    let proposal = Proposal::new(origin.into(), Command::Put(put), Author::Nobody);
    Entry { term: Term(1), index, payload: Payload::Command(codec::encode(&proposal)) }
}

/// (etcd#20650: both at once, and the database was corrupt.)
#[test]
fn a_snapshot_can_replace_a_state_that_is_being_defragmented() {
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let open = |folder: &tempfile::TempDir, generation| {
        let options = Options { memtable_bytes: 1 << 20, cache_bytes: 1 << 20 };
        Applier::open(config(), FjallBackends::new(folder.path(), options).unwrap(), Generation(generation)).unwrap()
    };
    let turn = |applier: &mut Applier<FjallBackends>, input| {
        let mut effects = Effects::default();
        applier.run_turn(quorate_core::Instant(1), &mut VecDeque::from([input]), &mut effects).unwrap();
        effects
    };
    let entries = |last| (1..=last).map(|index| put(LogIndex(index), 10_000)).collect();
    let (mut lags, mut leads) = (open(&folders[0], 1), open(&folders[1], 1));
    turn(&mut lags, Input::Apply(entries(600)));
    turn(&mut leads, Input::Apply(entries(700)));
    let hash = leads.published().hash;

    let job = turn(&mut lags, Input::Defragment).defragment.unwrap();
    let snapshot = SnapshotId { member: NodeId(2), boot_id: BootId(1), number: 1 };
    std::thread::scope(|scope| {
        let job = scope.spawn(job);
        for sequence in 0.. {
            let read = turn(&mut leads, Input::ReadSnapshot { snapshot, to: NodeId(1) }).history.remove(0);
            let read = turn(&mut leads, read.run()).driver.remove(0);
            let replica::io::Input::SnapshotRead { rows, last, .. } = read else { panic!("{read:?}") };
            turn(&mut lags, Input::WriteSnapshot { snapshot, sequence, rows, last });
            if last {
                break;
            }
        }
        turn(&mut lags, Input::Restore { index: LogIndex(700), generation: Generation(2) });
        job.join().unwrap().unwrap();
    });
    let is_whole = |applier: &Applier<FjallBackends>| {
        let published = applier.published();
        let all = RangeRequest::new(KeyRange::From("k".into()));
        let found = published.view.range(&published.rows, &all).unwrap();
        assert_eq!((published.applied, published.hash, found.kvs.len()), (LogIndex(700), hash, 10));
        applier.backend().verify()().unwrap();
    };
    is_whole(&lags);
    // The state of before, and whoever still worked on it, left nothing behind.
    drop(lags);
    is_whole(&open(&folders[0], 2));
    let left: Vec<_> = std::fs::read_dir(folders[0].path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(left, ["2"]);
}

fn raise(index: LogIndex, level: u32) -> Entry {
    let origin = Origin { member: NodeId(1), boot_id: BootId(1), sequence: index.0 };
    let command = Command::RaiseFeatureLevel(FeatureLevel(level));
    let proposal = Proposal::new(origin.into(), command, Author::Member);
    Entry { term: Term(1), index, payload: Payload::Command(codec::encode(&proposal)) }
}

/// An entry, a snapshot and a state of a level beyond it: nothing of them is applied, shown or changed.
#[test]
fn a_build_that_is_too_old_stops_and_leaves_the_data_to_a_newer_one() {
    let folder = tempfile::tempdir().unwrap();
    let open = |generation, feature_level_max| {
        let options = Options { memtable_bytes: 8 << 20, cache_bytes: 1 << 20 };
        let backends = FjallBackends::new(folder.path(), options).unwrap();
        let config = Config { feature_level_max, flush_entries: 1, ..config() };
        Applier::open(config, backends, Generation(generation))
    };
    let is_too_new = |error: &OpenError| {
        matches!(error, OpenError::TooNew(TooNew { level: FeatureLevel(99), supported: FEATURE_LEVEL }))
    };
    let turn = |applier: &mut Applier<FjallBackends>, inputs: Vec<Input>| {
        let mut effects = Effects::default();
        applier.run_turn(quorate_core::Instant(1), &mut inputs.into(), &mut effects).map(|()| effects)
    };
    let (index, feature_level_max) = (LogIndex(1), FeatureLevel(99));
    let mut old = open(1, FEATURE_LEVEL).unwrap();
    assert!(is_too_new(&turn(&mut old, vec![Input::Apply(vec![raise(index, 99)])]).err().unwrap()));
    assert_eq!((old.published().applied, old.published().view.feature_level()), (LogIndex(0), FeatureLevel(0)));
    drop(old);

    let mut new = open(1, feature_level_max).unwrap();
    turn(&mut new, vec![Input::Apply(vec![raise(index, 99)])]).unwrap();
    eventually("the state is durable", || new.backend().durable() >= index);
    let snapshot = SnapshotId { member: NodeId(2), boot_id: BootId(1), number: 1 };
    let read = turn(&mut new, vec![Input::ReadSnapshot { snapshot, to: NodeId(1) }]).unwrap().history.remove(0);
    let read = turn(&mut new, vec![read.run()]).unwrap();
    let Some(replica::io::Input::SnapshotRead { rows, last: true, .. }) = read.driver.into_iter().next() else {
        panic!("one chunk holds everything");
    };
    drop(new);
    assert!(is_too_new(&open(1, FEATURE_LEVEL).err().unwrap()));
    assert_eq!(open(1, feature_level_max).unwrap().published().view.feature_level(), feature_level_max);

    std::fs::remove_dir_all(folder.path()).unwrap();
    let mut old = open(1, FEATURE_LEVEL).unwrap();
    turn(&mut old, vec![Input::WriteSnapshot { snapshot, sequence: 0, rows, last: true }]).unwrap();
    assert!(is_too_new(&turn(&mut old, vec![Input::Restore { index, generation: Generation(2) }]).err().unwrap()));
    drop(old);
    assert_eq!(open(2, feature_level_max).unwrap().applied(), index);
}

/// Runs turns and their history reads until `inputs` lead to no more reads. Returns the responses and the number of reads.
fn serve_watchers(applier: &mut Applier<FjallBackends>, mut inputs: VecDeque<Input>) -> (Vec<watch::Response>, usize) {
    let (mut responses, mut reads) = (Vec::new(), 0);
    while !inputs.is_empty() || applier.watchers().lagging > 0 {
        let mut effects = Effects::default();
        applier.run_turn(quorate_core::Instant(1), &mut inputs, &mut effects).unwrap();
        reads += effects.history.len();
        inputs.extend(effects.watch.iter().map(|(stream, it)| Input::Watch(watch::Input::Taken(*stream, it.bytes()))));
        inputs.extend(effects.history.into_iter().map(HistoryRead::run));
        responses.extend(effects.watch.into_iter().map(|(_, response)| response));
    }
    (responses, reads)
}

fn watch_from_start(range: KeyRange, prev_kv: bool) -> Input {
    let create = watch::Create {
        range: Some(range),
        start: Some(Revision(1)),
        id: None,
        progress_notify: false,
        no_put: false,
        no_delete: false,
        prev_kv,
        fragment: false,
    };
    Input::Watch(watch::Input::Create(StreamId(1), create))
}

/// Returns an applier with 300 puts of 10 kB, of which the ring has the last few, and with an open stream.
fn with_history(folder: &tempfile::TempDir, history_bytes_max: u64) -> Applier<FjallBackends> {
    let backends = FjallBackends::new(folder.path(), Options { memtable_bytes: 1 << 20, cache_bytes: 1 << 20 });
    let mut config = config();
    config.watch = watch::Config { ring_bytes_max: 200_000, history_bytes_max, ..config.watch };
    let mut applier = Applier::open(config, backends.unwrap(), Generation(1)).unwrap();
    let puts = Input::Apply((1..=300).map(|index| put(LogIndex(index), 10_000)).collect());
    serve_watchers(&mut applier, [puts, Input::Watch(watch::Input::Open(StreamId(1)))].into());
    applier
}

#[test]
fn watchers_that_resume_together_share_one_read() {
    let folder = tempfile::tempdir().unwrap();
    let creates = (0..100).map(|_| watch_from_start(KeyRange::Key("quiet".into()), false));
    let (responses, reads) = serve_watchers(&mut with_history(&folder, 1 << 20), creates.collect());
    assert_eq!((responses.len(), reads), (100, 1));
}

#[test]
fn a_replay_in_many_reads_has_each_value_and_previous_value() {
    let folder = tempfile::tempdir().unwrap();
    let create = watch_from_start(KeyRange::From("k".into()), true);
    let (responses, reads) = serve_watchers(&mut with_history(&folder, 30_000), [create].into());
    assert!(reads > 50, "{reads}");
    let events = responses.iter().flat_map(|response| &response.events);
    let found = events.map(|it| (it.event.kv.value.to_vec(), it.prev_kv.as_ref().map(|kv| kv.value.to_vec())));
    let value = |index: u64| vec![u8::try_from(index % 251).unwrap(); 10_000];
    assert!(found.eq((1..=300).map(|index| (value(index), (index > 10).then(|| value(index - 10))))));
}
