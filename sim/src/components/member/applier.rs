//! The applier's batches, flushes, counters and snapshot transfers.

use std::collections::{BTreeSet, VecDeque};
use std::ops::ControlFlow;

use quorate_core::auth::{Author, SessionChange};
use quorate_core::command::Command;
use quorate_core::entry::Payload;
use quorate_core::operation::Operation;
use quorate_core::replica::SnapshotId;
use quorate_core::replica::io::Input as Report;
use quorate_core::request::{DeleteRangeRequest, KeyRange, Lease, PutRequest, RequestOp, TxnRequest};
use quorate_core::rng::Rng;
use quorate_core::rows::Rows as _;
use quorate_core::{Blob, BootId, Generation, Instant, LeaseId, NodeId, Revision, StreamId, Ttl, watch};
use quorate_member::applier::{Applier, Config, Figures, Input, io};
use quorate_member::rpc::Rpc;
use quorate_member::service::waits_for_index;
use quorate_member::service::{self, ServerState};

use super::{OWN, SECOND, applier_config, proposal};
use crate::components::standalone::Standalone;
use crate::components::{Outcome, below};
use crate::devices::backend::{SimBackends, SimSnapshot};

type Effects = io::Effects<SimSnapshot>;

/// An applier whose flushes and jobs end only when the test ends them.
pub(super) struct Subject {
    pub(super) applier: Applier<SimBackends>,
    pub(super) disk: SimBackends,
    config: Config,
    flush_bytes: u64,
    now: Instant,
    keys: BTreeSet<u8>,
}

pub(super) fn put(key: &[u8], bytes: usize) -> Command {
    Command::Put(PutRequest::new(Blob::copy(key), vec![0; bytes]))
}

pub(super) fn snapshot(number: u64) -> SnapshotId {
    SnapshotId { member: OWN, boot_id: BootId(1), number }
}

pub(super) fn read(number: u64) -> Input {
    Input::ReadSnapshot { snapshot: snapshot(number), to: NodeId(2) }
}

impl Subject {
    pub(super) fn new(rng: &mut Rng) -> Outcome<Self> {
        let (disk, config, flush_bytes) = (SimBackends::new(rng.split(1), 1), applier_config(rng), 15 + rng.below(120));
        let mut applier = Applier::open(config.clone(), disk.clone(), Generation(1))?;
        applier.flush_after(flush_bytes);
        let mut subject = Self { applier, disk, config, flush_bytes, now: Instant(0), keys: BTreeSet::new() };
        subject.finish_compaction().map(|()| subject)
    }

    /// Processes `inputs`, and the results of the reads that they cause.
    pub(super) fn turn(&mut self, inputs: impl Into<VecDeque<Input>>) -> Outcome<Effects> {
        let mut effects = Effects::default();
        self.disk.stall(true);
        self.applier.run_inputs(self.now, &mut inputs.into(), &mut effects)?;
        while let Some(read) = effects.history.pop() {
            self.applier.run_inputs(self.now, &mut [read.run()].into(), &mut effects)?;
        }
        Ok(effects)
    }

    pub(super) fn apply(&mut self, operation: impl Into<Operation>) -> Outcome<Effects> {
        self.turn([Input::Apply(vec![proposal(self.applier.applied().0 + 1, Author::Member, operation)])])
    }

    fn rows(&self) -> BTreeSet<Vec<u8>> {
        let mut keys = BTreeSet::new();
        self.applier.published().rows.scan(&[], &[0xff], &mut |key, _| {
            keys.insert(key.to_vec());
            ControlFlow::Continue(())
        });
        keys
    }

    fn begin_compaction(&mut self) -> Outcome {
        self.apply(put(format!("A{}", self.applier.applied()).as_bytes(), 0))?;
        self.apply(Command::Compact { revision: self.applier.published().view.revision() }).map(drop)
    }

    fn finish_compaction(&mut self) -> Outcome {
        let (mut effects, before) = (Effects::default(), self.rows());
        (0..100).try_for_each(|_| self.applier.run_compaction(&mut effects))?;
        same!("the finished compaction", effects.compacted, Some(self.applier.published().view.compacted()));
        same!(
            "the count of compacted rows",
            effects.figures.compacted_rows,
            before.difference(&self.rows()).count() as u64
        );
        Ok(())
    }

    /// Draws a put or a delete, and adds its effect to `figures`.
    fn draw_write(&mut self, figures: &mut Figures, rng: &mut Rng) -> Command {
        let (key, bytes) = (b"abcd"[below(rng, 4)], below(rng, 8));
        if rng.chance(1, 4) {
            let deleted = self.keys.split_off(&key).len() as u64;
            figures.deletes += deleted;
            figures.txns += u64::from(deleted > 1);
            return Command::DeleteRange(DeleteRangeRequest {
                range: KeyRange::From(vec![key].into()),
                prev_kv: false,
            });
        }
        self.keys.insert(key);
        figures.puts += 1;
        figures.put_bytes += 1 + bytes as u64;
        put(&[key], bytes)
    }

    /// Writes to a durable state. Batches must be full, and a flush must begin exactly when a limit is reached.
    fn check_writes(&mut self, turns: usize, rng: &mut Rng) -> Outcome {
        let (mut entries, mut bytes, mut is_flushing) = (0, 0, false);
        for _ in 0..turns {
            let (mut figures, mut inputs, first) = (Figures::default(), Vec::new(), self.applier.applied().0 + 1);
            let indexes: Vec<_> = (first..=first + rng.below(5)).collect();
            for index in &indexes {
                let entry = proposal(*index, Author::Nobody, self.draw_write(&mut figures, rng));
                if let Payload::Command(command) = &entry.payload {
                    (entries, bytes) = (entries + 1, bytes + command.len() as u64);
                }
                inputs.push(Input::Apply(vec![entry]));
            }
            let effects = self.turn(inputs)?;
            same!("the counters", effects.figures, figures);
            same!("the batches", effects.driver.len(), indexes.len().div_ceil(self.config.slices.batch_entries));
            let is_due = !is_flushing && (entries >= self.config.flush_entries || bytes > self.flush_bytes);
            same!("whether {entries} entries of {bytes} bytes start a flush", self.disk.take_flush_request(), is_due);
            is_flushing |= is_due;
            if is_flushing && rng.chance(2, 3) {
                self.disk.finish_flush();
                (entries, bytes, is_flushing) = (0, 0, false);
            }
        }
        Ok(())
    }
}

fn size(rows: &[(Blob, Blob)]) -> usize {
    rows.iter().map(|(key, value)| key.len() + value.len()).sum()
}

/// Replaces the state of a busy applier by a snapshot. Only its watchers may outlast the old state.
pub(super) fn transfer(rng: &mut Rng) -> Outcome {
    let (mut source, mut target) = (Subject::new(rng)?, Subject::new(rng)?);
    target.check_writes(1, rng)?;
    source.check_writes(12, rng)?;
    (0..6).try_for_each(|_| source.apply(put(b"B", 0)).map(drop))?;
    source.apply(put(b"W", 0))?;
    let (start, id, no_put, no_delete, prev_kv, fragment) = Default::default();
    let range = Some(KeyRange::Key("W".into()));
    let create = watch::Create { range, start, id, progress_notify: true, no_put, no_delete, prev_kv, fragment };
    target.turn([watch::Input::Open(StreamId(1)), watch::Input::Create(StreamId(1), create)].map(Input::Watch))?;
    let _running = target.turn([Input::Defragment])?;

    let abandoned = Input::WriteSnapshot { snapshot: snapshot(0), sequence: 0, rows: Vec::new(), last: true };
    target.turn([abandoned, Input::AbandonSnapshot(snapshot(0))])?;
    same!("the generations after an abandoned snapshot", target.disk.inventory().generations, [Generation(1)]);
    for sequence in 0..1_000 {
        let Some(Report::SnapshotRead { rows, last, .. }) = source.turn([read(1)])?.driver.pop() else { break };
        let limit = source.config.slices.chunk_bytes;
        require!(size(&rows[..rows.len() - 1]) < limit && (last || size(&rows) >= limit), "{limit} bytes are {rows:?}");
        target.turn([Input::WriteSnapshot { snapshot: snapshot(1), sequence, rows, last }])?;
        if last {
            break;
        }
        target.turn([Input::AbandonSnapshot(snapshot(0))])?;
    }
    require!(
        source.turn([read(2), Input::DropSnapshot(snapshot(2))])?.driver.is_empty(),
        "a dropped transfer continues"
    );
    let login = SessionChange::Opened { index: target.applier.applied(), secret: "s".into(), user: "u".into() };
    target.applier.published().sessions.lock().expect("no holder panics").apply(target.now, &[login]);
    let restore = || Input::Restore { index: source.applier.applied(), generation: Generation(2) };
    if rng.chance(1, 2) {
        target.applier.unload_above(0);
        let (effects, old) = (target.turn([restore()])?, Standalone::new());
        let state = effects.published.ok_or("readers keep the former index")?;
        same!("the keys and reports before a restore", (state.view.keys(), effects.driver.len()), (0, 0));
        let admitted = service::admit(false, &ServerState::new(&old.settings, &old.status, &state));
        require!(admitted.is_err(), "a state without its index is served");
    }
    let effects = target.turn([read(3), restore()])?;
    require!(matches!(effects.driver[..], [Report::Restored { .. }]), "a restore reports {:?}", effects.driver);
    same!("the restored hash", target.applier.published().hash, source.applier.published().hash);
    let sessions = target.applier.published().sessions.lock().expect("no holder panics").len();
    same!("the sessions after a restore", sessions, 0);
    same!("the generations after a restore", target.disk.inventory().generations, [Generation(2)]);
    same!("the events from a snapshot", effects.watch.iter().map(|(_, it)| it.events.len()).sum::<usize>(), 1);
    let mut notifications = 0;
    for _ in 0..2 {
        require!(target.applier.deadline() > target.now + 10 * SECOND, "an idle applier wakes early");
        target.now = target.applier.deadline();
        notifications += target.turn([])?.watch.len();
    }
    require!(notifications > 0, "an idle watcher gets no progress notification");
    target.finish_compaction()?;
    target.keys = source.keys;
    target.check_writes(8, rng)?;
    require!(target.turn([Input::Verify])?.verify.is_some(), "no verification starts");
    target.begin_compaction()?;
    target.finish_compaction()
}

/// Deletes all keys of a full index in each possible way. The result must be that of an applier with ample memory.
pub(super) fn full_index(rng: &mut Rng) -> Outcome {
    let lease = Lease { id: LeaseId(1), ttl: Ttl(60) };
    let delete = |range| DeleteRangeRequest { range, prev_kv: false };
    let txn = |op| TxnRequest { compare: Vec::new(), success: vec![op], failure: Vec::new() };
    let bounded = RequestOp::DeleteRange(delete(KeyRange::Bounded { start: "k".into(), end: "l".into() }));
    for command in [
        Command::DeleteRange(delete(KeyRange::From("k".into()))),
        Command::Txn(txn(RequestOp::Txn(txn(bounded)))),
        Command::LeaseRevoke(lease.id),
        Command::LeaseExpire(vec![lease.id]),
    ] {
        let mut ample = Subject::new(rng)?;
        let mut full = Subject::new(rng)?;
        full.applier.limit_index(0);
        let mut commands = vec![Command::LeaseGrant(lease)];
        for number in 0..2 + rng.below(40) {
            let Command::Put(put) = put(format!("k{number}").as_bytes(), 1) else { unreachable!() };
            commands.push(Command::Put(PutRequest { lease: Some(lease.id), ..put }));
        }
        commands.push(Command::DeleteRange(delete(KeyRange::Key("k0".into()))));
        commands.extend([Command::Compact { revision: Revision(2) }, command]);
        let entries = Vec::from_iter(commands.into_iter().zip(1..).map(|(it, at)| proposal(at, Author::Member, it)));
        let last = entries.len() as u64;
        same!("the batches with ample memory", ample.turn([Input::Apply(entries.clone())])?.driver.len(), 1);

        let mut inputs = VecDeque::from([Input::Apply(entries)]);
        let mut effects = Effects::default();
        for index in 1..last {
            full.applier.run_inputs(full.now, &mut inputs, &mut effects)?;
            same!("the applied index after a turn", full.applier.applied().0, index);
        }
        let index_bytes = full.applier.published().view.index_bytes();
        full.applier.run_turn(full.now, &mut inputs, &mut effects)?;
        let state = effects.published.take().ok_or("nothing is published")?;
        require!(state.view.is_unloaded() && state.applied.0 < last, "readers keep the index during the delete");
        let waits = [Rpc::Range, Rpc::LeaseKeepAlive]
            .map(|rpc| waits_for_index(rpc.path(), &state.view, &|| Ok(Author::Nobody)));
        same!("whether a read and a renewal wait", waits, [true, false]);
        same!("the size of the withdrawn index", state.view.index_bytes(), index_bytes);
        full.applier.run_turn(full.now, &mut inputs, &mut effects)?;
        let state = effects.published.take().ok_or("the delete is not published")?;
        require!(!state.view.is_unloaded() && inputs.is_empty(), "the index does not return");
        same!("the keys and the hash", (state.view.keys(), state.hash), (0, ample.applier.published().hash));
    }
    Ok(())
}
