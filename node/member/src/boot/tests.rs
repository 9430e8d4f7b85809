//! When a member may give up its log or its state. `node/storage/tests/boot.rs` tests damaged logs on real files.

use quorate_core::entry::{Configuration, Entry, Payload, RecoveryState};
use quorate_core::{BootId, ClusterId, Incarnation, Term};

use super::restorable::{can_discard, can_restore};
use super::*;
use crate::wal::tests::CrashDisk;

fn options(voters: u64, incarnation: u64) -> BootOptions {
    BootOptions {
        cluster: ClusterId(1),
        member: NodeId(1),
        voters: (1..=voters).map(NodeId).collect(),
        incarnation: Incarnation(incarnation),
        joins: false,
        active_configs: None,
    }
}

const OPTIONS: wal::Options = wal::Options { segment_bytes: 64 << 10 };

fn voters(ids: std::ops::RangeInclusive<u64>) -> Configuration {
    let voters = ids.map(|id| (NodeId(id), Incarnation(6))).collect();
    Configuration { voters, ..Configuration::default() }
}

/// Returns the contents of the new log of a cluster with this many voters.
fn new_log(voters: u64) -> Recovered {
    open_log(|| Ok(CrashDisk::default()), OPTIONS, &options(voters, 1)).unwrap().recovered
}

#[test]
fn a_learner_is_restored_by_one_other_voter_and_a_voter_by_two() {
    let of = |member: u64, voters: &[u64]| {
        let voters: Vec<NodeId> = voters.iter().copied().map(NodeId).collect();
        can_restore(voters.iter(), NodeId(member))
    };
    assert!(of(9, &[1]) && of(1, &[1, 2, 3]));
    assert!(!of(1, &[1, 2]) && !of(1, &[1]) && !of(9, &[]));
}

#[test]
fn a_member_counts_as_removed_once_that_entry_is_committed() {
    let mut recovered = new_log(2);
    let voters = |ids: &[u64]| ids.iter().map(|id| (NodeId(*id), Incarnation(1))).collect();
    let joint = Configuration { voters: voters(&[2]), outgoing: voters(&[1, 2]), ..Configuration::default() };
    let last = Configuration { voters: voters(&[2]), ..Configuration::default() };
    for (index, config) in [(1, joint), (2, last)] {
        let payload = Payload::Config(config);
        recovered.entries.push(Entry { term: Term(1), index: LogIndex(index), payload });
    }
    assert!(!is_removed(&recovered, LogIndex(1)), "the other one may need its vote");
    assert!(is_removed(&recovered, LogIndex(2)));
    recovered.entries.pop();
    assert!(!is_removed(&recovered, LogIndex(1)));
}

#[test]
fn the_log_of_a_cluster_of_one_is_kept_however_many_founded_it() {
    let boot = options(3, 1);
    let mut recovered = new_log(3);
    assert!(can_discard(&boot, &recovered));
    let voters = |ids: std::ops::RangeInclusive<u64>| ids.map(|id| (NodeId(id), Incarnation(1))).collect();
    for (index, (of, restorable)) in
        [(1..=2, false), (1..=1, false), (1..=5, true), (2..=2, true)].into_iter().enumerate()
    {
        let config = Configuration { voters: voters(of.clone()), ..Configuration::default() };
        let (index, payload) = (LogIndex(index as u64 + 1), Payload::Config(config));
        recovered.entries.push(Entry { term: Term(1), index, payload });
        recovered.hard_state.commit = index;
        assert_eq!(can_discard(&boot, &recovered), restorable, "{of:?}");
    }
    recovered.hard_state.commit = LogIndex(2);
    assert!(!can_discard(&boot, &recovered), "a configuration of one voter may be active");
    recovered.hard_state.commit = LogIndex(4);
    assert!(can_discard(&boot, &recovered));
    let asked = |voters: &[u64]| {
        let voters = voters.iter().copied().map(NodeId).collect();
        BootOptions { active_configs: Some(vec![voters]), ..boot.clone() }
    };
    assert!(can_discard(&asked(&[1, 2, 3]), &recovered));
    assert!(!can_discard(&asked(&[1, 2]), &recovered), "the member that was asked knows of two voters");
    assert!(!can_discard(&BootOptions { joins: true, ..boot.clone() }, &recovered), "somebody has to be asked");
}

#[test]
fn a_third_voter_counts_once_its_configuration_is_committed() {
    let boot = options(2, 1);
    let mut recovered = new_log(2);
    let voters = |ids: std::ops::RangeInclusive<u64>| ids.map(|id| (NodeId(id), Incarnation(1))).collect();
    let joint = Configuration { voters: voters(1..=3), outgoing: voters(1..=2), ..Configuration::default() };
    let last = Configuration { voters: voters(1..=3), ..Configuration::default() };
    for (index, config) in [(1, joint), (2, last)] {
        let payload = Payload::Config(config);
        recovered.entries.push(Entry { term: Term(1), index: LogIndex(index), payload });
    }
    for (commit, restorable) in [(0, false), (1, false), (2, true)] {
        recovered.hard_state.commit = LogIndex(commit);
        assert_eq!(can_discard(&boot, &recovered), restorable, "committed up to {commit}");
        let asked = |sizes: &[u64]| {
            let sets = sizes.iter().map(|size| (1..=*size).map(NodeId).collect());
            can_discard(&BootOptions { active_configs: Some(sets.collect()), ..boot.clone() }, &recovered)
        };
        assert!(asked(&[3]) && asked(&[5]), "another member knows that the third voter is committed");
        assert!(!asked(&[3, 2]));
        let earlier = Some(vec![vec![NodeId(1), NodeId(2), NodeId(9)]]);
        assert_eq!(can_discard(&BootOptions { active_configs: earlier, ..boot.clone() }, &recovered), restorable);
    }
}

#[test]
fn a_sound_log_without_its_state_is_kept_while_others_rely_on_it_and_can_restore_the_state() {
    let plan_of = |size: u64, recovery_state: RecoveryState, applied: u64| {
        let mut recovered = new_log(size);
        (recovered.identity.recovery_state, recovered.start_index) = (recovery_state, LogIndex(10));
        recovered.config = voters(1..=size);
        recovered.entries = vec![Entry { term: Term(1), index: LogIndex(11), payload: Payload::Empty }];
        plan(&options(size, 1), &recovered, LogIndex(applied))
    };
    let missing = |first, last| Damage::Missing { first: LogIndex(first), last: LogIndex(last) };
    for applied in [10, 11] {
        assert_eq!(plan_of(1, RecoveryState::Normal, applied), Ok(RecoveryPlan::Continue));
    }
    assert_eq!(plan_of(3, RecoveryState::Normal, 0), Ok(RecoveryPlan::KeepLog(missing(1, 10))));
    assert_eq!(
        plan_of(3, RecoveryState::Recovering, 0),
        Ok(RecoveryPlan::StartOver(missing(1, 10))),
        "nobody relies on it"
    );
    assert_eq!(
        plan_of(3, RecoveryState::Normal, 15),
        Ok(RecoveryPlan::StartOver(missing(12, 15))),
        "the log is not sound"
    );
    assert_eq!(plan_of(2, RecoveryState::Normal, 0), Err(missing(1, 10)), "nobody can restore it");
}

#[test]
fn entries_missing_between_log_and_state_are_noticed() {
    let mut recovered = new_log(1);
    recovered.start_index = LogIndex(10);
    recovered.entries = vec![Entry { term: Term(1), index: LogIndex(11), payload: Payload::Empty }];
    let plan = |applied| plan(&options(1, 1), &recovered, LogIndex(applied));
    assert_eq!(plan(10), Ok(RecoveryPlan::Continue));
    assert_eq!(plan(11), Ok(RecoveryPlan::Continue));
    let missing = |first, last| Err(Damage::Missing { first: LogIndex(first), last: LogIndex(last) });
    assert_eq!(plan(7), missing(8, 10));
    assert_eq!(plan(15), missing(12, 15));
}

#[test]
fn only_damage_may_be_restored_from_other_members() {
    use crate::applier::OpenError;
    use crate::backend::BackendError;
    use quorate_core::rows::{MemRows, RowWrite};

    let mut rows = MemRows::default();
    rows.write(&[RowWrite { key: "\x01".into(), value: Some("".into()) }]);
    let damaged = quorate_core::store::Store::load(NodeId(1), &rows).map(drop).unwrap_err();
    let damaged = BootError::from(OpenError::from(damaged));
    assert!(damaged.may_be_restored() && damaged.conflict().is_none());
    assert!(!BootError::from(BackendError::Failed("too many open files".into())).may_be_restored());
}

#[test]
fn a_log_of_a_newer_format_is_not_discarded() {
    let mut disk = open_log(|| Ok(CrashDisk::default()), OPTIONS, &options(3, 1)).unwrap().wal.into_disk();
    disk.write_at("0000000000000001.wal", 8, &[2]).unwrap();
    let error = open_log(|| Ok(disk.clone()), OPTIONS, &options(3, 2)).map(drop).unwrap_err();
    assert!(matches!(error, BootError::Damage(Damage::Newer { .. })) && !error.may_be_restored(), "{error}");
}

#[test]
fn a_log_from_etcd_replaces_an_unused_log_or_its_own_copy_but_not_later_writes() {
    let mut disk = open_log(|| Ok(CrashDisk::default()), OPTIONS, &options(3, 1)).unwrap().wal.into_disk();
    let mut log = Recovered { start_index: LogIndex(5), start_term: Term(1), ..new_log(3) };
    log.identity.recovery_state = RecoveryState::Normal;
    let entry = |payload| Entry { term: Term(1), index: LogIndex(6), payload };
    for later in [Payload::Empty, Payload::Command("a client's write".into())] {
        create_log_of(&mut disk, OPTIONS, &log).unwrap();
        assert_eq!(wal::read(&mut disk).unwrap(), log);
        let (mut wal, _) = wal::Wal::open(&mut disk, OPTIONS).unwrap();
        wal.append(&[quorate_core::entry::Record::Entry(entry(later))]).unwrap();
        wal.sync().unwrap();
    }
    assert!(create_log_of(&mut disk, OPTIONS, &log).is_err());
    assert_eq!(wal::read(&mut disk).unwrap().entries.len(), 1);

    // A log that is unreadable or damaged may contain such writes too.
    for reads in 0..10 {
        let mut failing = disk.clone();
        failing.reads_left = Some(reads);
        assert!(create_log_of(failing, OPTIONS, &log).is_err(), "after {reads} reads");
    }
    let oldest = disk.list().unwrap().into_iter().filter(|name| name.ends_with(".wal")).min().unwrap();
    disk.write_at(&oldest, 0, b"damage").unwrap();
    assert!(create_log_of(&mut disk, OPTIONS, &log).is_err());
}

/// Tests of [`start`] on a log and a state that the test has prepared.
mod prepared {
    use std::time::Duration;

    use quorate_core::auth::Author;
    use quorate_core::command::{Command, Origin};
    use quorate_core::entry::{FEATURE_LEVEL, Record};
    use quorate_core::format::codec;
    use quorate_core::operation::Proposal;
    use quorate_core::request::{Member, MemberChange};
    use quorate_core::rows::{MemRows, RowWrite, Rows};
    use quorate_core::store::Store;
    use quorate_core::{raft, replica, watch};

    use super::*;
    use crate::backend::{Backend, Defragmentation, Filling, Verification};

    /// An applied state that can only be opened and read.
    #[derive(Clone, Default)]
    struct State(MemRows);

    impl Backend for State {
        type Snapshot = MemRows;
        fn snapshot(&self) -> MemRows {
            self.0.clone()
        }
        fn durable(&self) -> LogIndex {
            quorate_core::store::applied_index(&self.0)
        }
        fn commit(&mut self, _: LogIndex, _: &[RowWrite]) -> Result<(), BackendError> {
            unreachable!()
        }
        fn flush(&mut self) -> Result<(), BackendError> {
            unreachable!()
        }
        fn disk_bytes(&self) -> u64 {
            0
        }
        fn defragment(&mut self) -> Result<Defragmentation, BackendError> {
            unreachable!()
        }
        fn verify(&self) -> Verification {
            unreachable!()
        }
    }

    impl Filling for State {
        fn row(&mut self, _: &[u8], _: &[u8]) -> Result<(), BackendError> {
            unreachable!()
        }
        fn finish(self) -> Result<(), BackendError> {
            unreachable!()
        }
    }

    impl Backends for State {
        type Backend = Self;
        type Filling = Self;
        fn open(&mut self, _: Generation, _: &dyn Fn(&dyn Rows) -> LogIndex) -> Result<Self, BackendError> {
            Ok(self.clone())
        }
        fn fill(&mut self, _: Generation) -> Result<Self, BackendError> {
            unreachable!()
        }
        fn retain(&mut self, _: Generation) -> Result<(), BackendError> {
            Ok(())
        }
    }

    const CLOCK: u64 = 5_000_000_000;

    struct Prepared {
        disk: CrashDisk,
        state: State,
        is_force_spent: bool,
    }

    impl Storage for Prepared {
        type Disk = CrashDisk;
        type Backends = State;
        fn log(&mut self) -> io::Result<CrashDisk> {
            Ok(self.disk.clone())
        }
        fn state(&mut self, _: NodeId, generation: Generation) -> Result<State, BackendError> {
            let is_first = generation == Generation::first(Incarnation(6));
            Ok(if is_first { self.state.clone() } else { State::default() })
        }
        fn put_state_aside(&mut self) -> Result<(), BackendError> {
            unreachable!()
        }
        fn is_force_spent(&mut self) -> io::Result<bool> {
            Ok(self.is_force_spent)
        }
        fn set_force_spent(&mut self, is_spent: bool) -> io::Result<()> {
            self.is_force_spent = is_spent;
            Ok(())
        }
    }

    fn member(id: u64) -> Member {
        let (name, peer_urls) = (format!("m{id}"), vec![format!("http://m{id}:2380")]);
        Member { id: NodeId(id), name, peer_urls, client_urls: vec![], is_learner: false }
    }

    fn change(sequence: u64, change: MemberChange) -> Payload {
        let origin = Origin { member: NodeId(2), boot_id: BootId(1), sequence };
        Payload::Command(codec::encode(&Proposal::new(origin.into(), Command::Members(change), Author::Member)))
    }

    fn bootstrap() -> Payload {
        change(1, MemberChange::Bootstrap((1..=3).map(member).collect()))
    }

    impl Prepared {
        /// Member 1 of three voters, which has logged the first `logged` payloads and applied the first `applied`.
        fn new(payloads: Vec<Payload>, logged: usize, applied: usize) -> Self {
            let entry = |(index, payload)| Entry { term: Term(1), index: LogIndex(index), payload };
            let entries: Vec<Entry> = (1..).zip(payloads).map(entry).collect();
            let mut wal = open_log(|| Ok(CrashDisk::default()), OPTIONS, &options(3, 6)).unwrap().wal;
            let hard_state = quorate_core::entry::HardState { term: Term(1), ..Default::default() };
            let records = entries[..logged].iter().cloned().map(Record::Entry);
            wal.append(&[Record::HardState(hard_state)].into_iter().chain(records).collect::<Vec<_>>()).unwrap();
            wal.sync().unwrap();
            let mut prepared = Self { disk: wal.into_disk(), state: State::default(), is_force_spent: false };
            prepared.apply(&entries[..applied]);
            prepared
        }

        fn apply(&mut self, entries: &[Entry]) {
            let rows = &mut self.state.0;
            let mut store = Store::load(NodeId(1), rows).unwrap();
            for entry in entries.chunks(1) {
                let writes = store.execute(entry, rows).writes;
                rows.write(&writes);
            }
        }

        /// Forces a start, and returns its bump.
        fn force(&mut self, bump: BumpOptions) -> Option<Bump> {
            let mut reported = None;
            let started = start(self, StartOptions { bump, ..start_options(true) }, &mut |event| {
                if let StartEvent::Bumping(bump) = event {
                    reported = Some(bump);
                }
            });
            self.disk = started.unwrap().wal.into_disk();
            reported
        }

        /// Starts the member, and returns what became of its log and the members that a forced start removed.
        fn start(&mut self, forces_new_cluster: bool) -> Result<(BootResult, Vec<NodeId>), BootError> {
            let mut removed = Vec::new();
            let started = start(self, start_options(forces_new_cluster), &mut |event| {
                if let StartEvent::Forced(others) = event {
                    removed = others;
                }
            })?;
            self.disk = started.wal.into_disk();
            Ok((started.result, removed))
        }
    }

    fn start_options(forces_new_cluster: bool) -> StartOptions {
        const SECOND: Duration = Duration::from_secs(1);
        const MIB: u64 = 1 << 20;
        StartOptions {
            boot: options(3, 1 << 40),
            is_excluded: false,
            begins_with_majority: false,
            forces_new_cluster,
            leaves_timeline: false,
            bump: BumpOptions { clock: CLOCK, ..BumpOptions::default() },
            log_memory_bytes: u64::MAX,
            wal: OPTIONS,
            applier: applier::Config {
                member: NodeId(1),
                watch: watch::Config {
                    progress_interval: 600 * SECOND,
                    stream_bytes_max: MIB,
                    ring_bytes_max: MIB,
                    history_bytes_max: MIB,
                    seed: 1,
                },
                flush_entries: 1000,
                session_ttl: 300 * SECOND,
                sessions_since: LogIndex(0),
                slices: applier::Slices::default(),
                feature_level_max: FEATURE_LEVEL,
            },
            replica: replica::Config {
                publish: Some(member(1)),
                ..replica::Config::new(raft::Config::new(1), BootId(2))
            },
            now: quorate_core::Instant(0),
        }
    }

    #[test]
    fn a_log_that_ends_before_the_state_is_discarded_unless_the_start_is_forced() {
        let prepared = || Prepared::new(vec![bootstrap(), Payload::Empty], 1, 2);
        assert!(matches!(prepared().start(false), Err(BootError::AskOthers(_))), "the others may be lost");
        assert!(matches!(prepared().start(true), Err(BootError::AskOthers(_))));
        let mut confirmed = start_options(false);
        confirmed.boot.active_configs = Some(vec![confirmed.boot.voters.clone()]);
        let started = start(&mut prepared(), confirmed, &mut |_| {}).unwrap();
        assert!(matches!(started.result, BootResult::Discarded { .. }));
    }

    #[test]
    fn a_member_without_its_clusters_data_cannot_be_forced() {
        let without_log = || Prepared { disk: CrashDisk::default(), state: State::default(), is_force_spent: false };
        let mut recovering = Prepared::new(vec![bootstrap()], 1, 0);
        let (mut wal, log) = wal::Wal::open(&mut recovering.disk, OPTIONS).unwrap();
        let identity = quorate_core::entry::Identity { recovery_state: RecoveryState::Recovering, ..log.identity };
        wal.append(&[Record::Identity(identity)]).unwrap();
        wal.sync().unwrap();
        for mut prepared in [without_log(), Prepared::new(vec![], 0, 0), recovering] {
            assert!(prepared.start(true).unwrap_err().to_string().contains("needs the cluster's data"));
        }
        let single = StartOptions { boot: options(1, 6), ..start_options(true) };
        assert_eq!(start(&mut without_log(), single, &mut |_| {}).unwrap().result, BootResult::Created);
    }

    #[test]
    fn a_member_without_its_state_keeps_its_log_but_cannot_be_forced_to_continue_alone() {
        let mut prepared = Prepared::new(vec![], 0, 0);
        let (mut wal, log) = wal::Wal::open(&mut prepared.disk, OPTIONS).unwrap();
        let identity = quorate_core::entry::Identity { recovery_state: RecoveryState::Normal, ..log.identity };
        let (index, term, config) = (LogIndex(10), Term(1), voters(1..=3));
        let snapshot = Record::Snapshot { index, term, config, generation: log.generation };
        wal.append(&[Record::Identity(identity), snapshot]).unwrap();
        wal.sync().unwrap();
        let error = prepared.start(true).unwrap_err();
        assert!(matches!(error.conflict(), Some(Conflict::StateOutdated { .. })), "{error}");
        assert_eq!(prepared.start(false).unwrap().0, BootResult::Opened);
    }

    #[test]
    fn a_start_with_little_memory_keeps_only_the_last_entry_and_those_about_members() {
        let add = change(2, MemberChange::Add { member: member(4), learners_max: 1, strict: false });
        let large = std::iter::repeat_n(Payload::Command(vec![0xff; 100_000].into()), 7);
        let payloads = [bootstrap(), Payload::Config(voters(1..=2)), add].into_iter().chain(large).collect();
        let mut prepared = Prepared::new(payloads, 10, 1);
        let (mut wal, mut log) = wal::Wal::open(&mut prepared.disk, OPTIONS).unwrap();
        log.hard_state.commit = LogIndex(10);
        wal.append(&[Record::HardState(log.hard_state)]).unwrap();

        let mut started =
            start(&mut prepared, StartOptions { log_memory_bytes: 1_000, ..start_options(false) }, &mut drop).unwrap();
        let raft = started.replica.raft();
        assert_eq!(Vec::from_iter(raft.entries_after(LogIndex(0)).map(|it| it.index.0)), [2, 3, 10]);
        assert_eq!((raft.term_at(LogIndex(5)), &raft.status().config), (Some(Term(1)), &voters(1..=2)));
        let mut entries = Vec::new();
        started.wal.read_entries(LogIndex(1), LogIndex(10), |entry| entries.push(entry)).unwrap();
        assert!(entries == log.entries);

        let mut events = Vec::new();
        start(&mut prepared, StartOptions { log_memory_bytes: 1_000, ..start_options(true) }, &mut |event| {
            events.push(event)
        })
        .unwrap();
        assert!(events.contains(&StartEvent::Forced([2, 3, 4].map(NodeId).into())), "{events:?}");
    }

    #[test]
    fn a_failed_read_is_never_taken_for_the_end_of_the_log() {
        let mut prepared = Prepared::new(vec![Payload::Command(vec![0xff; 100_000].into()); 2], 2, 0);
        let started = (0..1_000).find_map(|reads| {
            prepared.disk.reads_left = Some(reads);
            let result = start(&mut prepared, start_options(false), &mut drop);
            result.inspect_err(|error| assert!(matches!(error, BootError::Io(_)), "{error}")).ok()
        });
        assert_eq!(started.unwrap().wal.last_index(), LogIndex(2));
    }

    #[test]
    fn a_removed_member_does_not_start() {
        let removal = change(2, MemberChange::Remove { id: NodeId(1), strict: false });
        let mut prepared = Prepared::new(vec![bootstrap(), removal, Payload::Config(voters(2..=3))], 3, 3);
        assert!(matches!(prepared.start(false), Err(BootError::Removed)));
    }

    #[test]
    fn a_forced_start_bumps_once_and_only_if_it_may_lack_committed_entries() {
        let plain = start_options(true).bump;
        let with_amount = |amount| BumpOptions { forced_amount: Some(amount), ..plain };
        let shrinking = Configuration { outgoing: voters(1..=3).voters, ..voters(1..=2) };
        let with_learners = Configuration { learners: voters(2..=3).voters, ..voters(1..=1) };
        let to_clock = Some(Bump::ToClock(CLOCK));
        for (config, options, expected) in [
            (voters(1..=3), plain, to_clock),
            (voters(2..=3), plain, to_clock),
            (shrinking, plain, to_clock),
            (voters(1..=2), plain, None),
            (with_learners, plain, None),
            (voters(1..=2), BumpOptions { is_copy: true, ..plain }, to_clock),
            // A crash has left only the configuration of a forced start.
            (voters(1..=1), plain, to_clock),
            (voters(1..=3), with_amount(0), None),
            (voters(1..=3), with_amount(9), Some(Bump::By(9))),
            (voters(1..=2), with_amount(9), Some(Bump::By(9))),
        ] {
            let mut prepared = Prepared::new(vec![bootstrap(), Payload::Config(config.clone())], 2, 1);
            assert_eq!(prepared.force(options), expected, "{config} {options:?}");
            assert_eq!(prepared.force(BumpOptions { is_copy: false, ..options }), None, "{config} {options:?}");
        }
    }

    #[test]
    fn a_forced_start_also_removes_members_that_only_unapplied_entries_add() {
        let add = MemberChange::Add { member: member(4), learners_max: 1, strict: false };
        let promote = MemberChange::Promote { id: NodeId(4), strict: false };
        let payloads = vec![Payload::Config(voters(1..=2)), bootstrap(), change(2, add), change(3, promote)];
        let mut prepared = Prepared::new(payloads, 4, 0);
        assert_eq!(prepared.start(true).unwrap().1, [2, 3, 4].map(NodeId));

        // Once the changes are applied, forcing the start again appends nothing.
        let log = wal::read(&mut prepared.disk).unwrap();
        prepared.apply(&log.entries);
        assert_eq!(prepared.start(true).unwrap().1, []);
        assert_eq!(wal::read(&mut prepared.disk).unwrap().entries, log.entries);
    }
}

#[test]
fn a_log_that_is_older_than_the_stamp_is_discarded_if_the_others_can_restore_it() {
    let disk = open_log(|| Ok(CrashDisk::default()), OPTIONS, &options(3, 1)).unwrap().wal.into_disk();
    let own = Generation::first(Incarnation(1));
    let stamp = Stamp { incarnation: Incarnation(1), segment: 9, commit: LogIndex(5) };
    let inventory = Inventory { generations: vec![own], stamp: Some(stamp), has_leftovers: false };
    assert_eq!(inventory.own_generation(), Some(own));
    let asked = BootOptions { active_configs: Some(vec![(1..=3).map(NodeId).collect()]), ..options(3, 2) };
    let opened = open_checked_log(|| Ok(disk.clone()), OPTIONS, &asked, &inventory, u64::MAX).unwrap();
    let missing = Damage::Missing { first: LogIndex(1), last: LogIndex(5) };
    assert_eq!(opened.result, BootResult::Discarded { damage: missing, aside: 1 });
}
