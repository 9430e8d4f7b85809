//! Applies entries to build a [`Batch`]. Each entry is decoded, deduplicated, authorized and executed, and its effects
//! are added to the state hash.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;

use super::allowance::Allowance;
use super::hash::{Effect, StateHasher, digest};
use super::io::{Applied, Batch};
use super::rows::{self, LeaseRow, Put, Record, Totals};
use super::tombstones::{Group, Tombstones};
use super::values::Values;
use super::{Event, LeaseChange, RevisionEvents, SessionChange, Store, TooNew, lease};
use crate::command::{Command, Outcome};
use crate::entry::{Entry, Payload};
use crate::error::Error;
use crate::format::codec;
use crate::operation::{Operation, OperationResult, Proposal, Provenance};
use crate::request::{Lease, Member, MemberChange};
use crate::rows::{RowWrite, Rows};
use crate::{Blob, FeatureLevel, LeaseId, LogIndex, Revision, Ttl};

/// The number of changes whose records share one buffer.
const CHANGES_PER_BUFFER: usize = 32;

/// Estimates the size of an event's record together with its row key.
fn record_bytes(event: &Event) -> usize {
    event.kv.key.len() + if event.deleted { 16 } else { 53 }
}

/// The result of a proposal.
type Answer = (Provenance, Result<OperationResult, Error>);

/// A batch under construction, together with the store that it changes.
pub(super) struct Builder<'a> {
    pub(super) store: &'a mut Store,
    pub(super) rows: &'a dyn Rows,
    /// Whether the batch has a single entry.
    pub(super) is_alone: bool,
    /// The revisions that this batch has completed.
    events: Vec<RevisionEvents>,
    /// The value of [`LogicalSize::removable`](super::quota::LogicalSize::removable) at each revision in `events`.
    removable: Vec<u64>,
    /// The changes that the revision in progress has made so far, except those in `tombstones`.
    pub(super) current: Vec<Event>,
    /// The number of all changes in the revision in progress.
    pub(super) changes: u32,
    /// The batch's deletes that have no events.
    pub(super) tombstones: Vec<Group>,
    /// The part of [`Store::limit_deletes`] that the batch has not used.
    pub(super) delete_bytes_left: u64,
    pub(super) hasher: StateHasher,
    pub(super) writes: Vec<RowWrite>,
    /// The final rows of the users and roles that this batch changed. They are written once per batch because every
    /// change rewrites a whole row, which may be large.
    pub(super) auth_rows: BTreeMap<Blob, Option<Blob>>,
    pub(super) leases: Vec<LeaseChange>,
    leases_expired: u64,
    pub(super) sessions: Vec<SessionChange>,
    pub(super) alarms_changed: bool,
    members_changed: bool,
    /// Whether a client may be waiting for the result of the current entry. If not, the entry's ranges and previous
    /// values are not read, because they have no effect on the state or its hash.
    pub(super) builds_reply: bool,
    /// The allowance for the reply of the current entry. It has no effect on the state or its hash.
    pub(super) allowance: Allowance,
    /// The bytes that the batch's earlier replies hold.
    reply_bytes: u64,
    /// The size of the current entry, of which the keys and values in its command are slices.
    pub(super) entry_bytes: usize,
    /// The number of keys in the backup, if this batch has restored one.
    pub(super) restored_keys: Option<u64>,
    /// See [`Batch::is_bumped`].
    pub(super) is_bumped: bool,
}

pub(super) fn apply(store: &mut Store, entries: &[Entry], rows: &dyn Rows) -> Batch {
    assert!(!store.view.is_unloaded(), "entries are applied to a store without its keys");
    let mut builder = Builder {
        is_alone: entries.len() == 1,
        delete_bytes_left: store.delete_bytes_max,
        store,
        rows,
        events: Vec::new(),
        removable: Vec::new(),
        current: Vec::new(),
        changes: 0,
        tombstones: Vec::new(),
        hasher: StateHasher::default(),
        writes: Vec::with_capacity(2 * entries.len() + 2),
        auth_rows: BTreeMap::new(),
        leases: Vec::new(),
        leases_expired: 0,
        sessions: Vec::new(),
        alarms_changed: false,
        members_changed: false,
        builds_reply: false,
        allowance: Allowance::unlimited(),
        reply_bytes: 0,
        entry_bytes: 0,
        restored_keys: None,
        is_bumped: false,
    };
    let (mut results, mut hashes) = (Vec::new(), Vec::with_capacity(entries.len()));
    let mut too_new = None;
    for entry in entries {
        match builder.entry(entry) {
            Ok(result) => results.extend(result),
            Err(reason) => {
                too_new = Some(reason);
                break;
            }
        }
        hashes.push((entry.index, builder.store.hash()));
    }
    if !hashes.is_empty() {
        builder.write_totals();
    }
    let (tombstones, is_restored) = (Tombstones::new(builder.tombstones), builder.restored_keys.is_some());
    let Builder { store, events, writes, leases, leases_expired, sessions, alarms_changed, members_changed, .. } =
        builder;
    store.check();
    let applied = Applied {
        index: store.applied.0,
        term: store.applied.1,
        revision: store.view.revision,
        compacted: store.view.floor,
        hashes,
        hash: store.view.state_hash,
        results,
        leases,
        leases_expired,
        alarms: alarms_changed.then(|| store.view.alarms().collect()),
        alarmed_bytes: store.alarmed_bytes(),
        footprint: store.view.footprint(),
        members: members_changed.then(|| store.members()),
        level: store.view.feature_level,
        restores: store.view.restore_summary(),
        is_restored,
    };
    Batch { applied, events, writes, tombstones, sessions, is_bumped: builder.is_bumped, too_new }
}

impl Builder<'_> {
    /// Applies the next entry, and returns its result if this member proposed it. An entry that this build does not
    /// support changes nothing.
    fn entry(&mut self, entry: &Entry) -> Result<Option<Answer>, TooNew> {
        let (applied, term) = self.store.applied;
        assert_eq!(entry.index, applied.next(), "entry {} after {applied} was applied", entry.index);
        assert!(entry.term >= term, "entry {} of term {} after one of {term}", entry.index, entry.term);
        self.hasher.after(self.store.hash()).effect(Effect::Entry).u64(entry.index.0);
        let (mut result, mut is_hashed) = (None, true);
        if let Payload::Command(bytes) = &entry.payload {
            let Proposal { provenance, operation, author } = codec::decode(bytes.0.clone())
                .unwrap_or_else(|error| panic!("entry {} is not known to this build: {error}", entry.index));
            if let Operation::V3(Command::RaiseFeatureLevel(level)) = operation
                && level > self.store.supported
            {
                return Err(TooNew { level, supported: self.store.supported });
            }
            self.entry_bytes = bytes.len();
            is_hashed = !provenance.is_in_etcd();
            if self.is_first_delivery(provenance, entry.index) {
                self.builds_reply = self.store.answers(provenance);
                self.allowance = self.store.reply_limits.allowance(self.reply_bytes);
                let outcome = self.proposal(provenance, operation, &author, entry.index);
                self.finish_revision();
                if let Err(error) = &outcome {
                    self.hasher.refused(error);
                }
                result = self.builds_reply.then(|| (provenance, outcome.map(|outcome| self.reply(outcome))));
            } else {
                reach!(ProposalRepeated);
                self.hasher.effect(Effect::Duplicate);
            }
        }
        self.hasher.i64(self.store.view.revision.0).i64(self.store.view.floor.0);
        let hash = self.hasher.finish();
        if is_hashed {
            self.store.view.state_hash = hash.into();
        }
        self.store.applied = (entry.index, entry.term);
        self.store.view.term = entry.term;
        Ok(result)
    }

    /// Records that a proposal is applied at `index`. Returns false if it was applied before.
    fn is_first_delivery(&mut self, provenance: Provenance, index: LogIndex) -> bool {
        let Provenance::Quorate(origin) = provenance else { return true };
        self.store.dedup.admit(origin, index)
    }

    /// Returns the result of the current entry, unless its allowance has left it incomplete.
    fn reply(&mut self, result: OperationResult) -> OperationResult {
        if self.allowance.shortfall().is_some() {
            return OperationResult::TooLarge;
        }
        self.reply_bytes += self.allowance.used();
        result
    }

    pub(super) fn v3_command(&mut self, command: Command, index: LogIndex) -> Result<Outcome, Error> {
        match command {
            Command::Put(request) => {
                self.store.view.check_put(&request)?;
                Ok(Outcome::Put(self.put(&request)))
            }
            Command::DeleteRange(request) => Ok(Outcome::DeleteRange(self.delete_range(&request))),
            Command::Txn(request) => self.txn(&request).map(Outcome::Txn),
            Command::Compact { revision } => self.compact(revision).map(Outcome::Compact),
            Command::LeaseGrant(lease) => self.grant(lease),
            Command::LeaseRevoke(id) => {
                if !self.store.view.leases.contains(id) {
                    return Err(Error::LeaseNotFound);
                }
                self.revoke(id);
                Ok(Outcome::LeaseRevoke(self.store.view.revision))
            }
            Command::LeaseExpire(ids) => {
                for id in ids {
                    if self.store.view.leases.contains(id) {
                        self.revoke(id);
                        self.leases_expired += 1;
                    }
                }
                Ok(Outcome::Done)
            }
            Command::LeaseCheckpoint(marks) => {
                for (id, remaining) in marks {
                    self.checkpoint(id, remaining);
                }
                Ok(Outcome::Done)
            }
            Command::Publish(member) => {
                self.publish(member);
                Ok(Outcome::Done)
            }
            Command::RaiseFeatureLevel(level) => {
                self.raise_feature_level(level);
                Ok(Outcome::Done)
            }
            Command::RaiseAlarm(alarm) => Ok(Outcome::Alarms(self.raise_alarm(alarm))),
            Command::Downgrade(target) => self.downgrade(target).map(|()| Outcome::Done),
            Command::ClearAlarm(alarm) => Ok(Outcome::Alarms(self.clear_alarm(alarm))),
            Command::Auth(command) => self.auth(command, index),
            Command::Members(change) => self.change_members(change).map(Outcome::Members),
        }
    }

    /// Returns a reader for stored values that also sees this batch's changes.
    pub(super) fn values(&self) -> Values<'_> {
        Values {
            recent: &self.events,
            current: (self.next_revision(), &self.current),
            ..self.store.view.values(self.rows)
        }
    }

    /// The revision that the current entry creates if it changes a key.
    pub(super) fn next_revision(&self) -> Revision {
        self.store.view.revision.next()
    }

    /// The store's revision, including the changes that the current entry has made so far.
    pub(super) fn current_revision(&self) -> Revision {
        if self.changes == 0 { self.store.view.revision } else { self.next_revision() }
    }

    /// Turns the pending changes, if there are any, into the store's next revision.
    fn finish_revision(&mut self) {
        if self.changes == 0 {
            return;
        }
        let main = self.next_revision();
        let events = core::mem::take(&mut self.current);
        let removable = self.store.logical_size.removable();
        self.writes.reserve(events.len() + 2);
        // The hash covers the changes in the order of their sub revisions, whether they have events or not.
        let (mut rest, mut buffer) = (&events[..], Vec::new());
        for at in self.tombstones.partition_point(|group| group.main < main)..self.tombstones.len() {
            let earlier;
            (earlier, rest) = rest.split_at(rest.partition_point(|event| event.sub < self.tombstones[at].subs.start));
            earlier.chunks(CHANGES_PER_BUFFER).for_each(|events| self.write_changes(main, events, removable));
            let group = &mut self.tombstones[at];
            group.removable = if group.subs.start == 0 { removable } else { 0 };
            for key in group.keys() {
                key.copy_into(&mut buffer);
                self.hasher.effect(Effect::Delete).bytes(&buffer);
            }
        }
        rest.chunks(CHANGES_PER_BUFFER).for_each(|events| self.write_changes(main, events, removable));
        self.changes = 0;
        self.store.view.revision = main;
        self.events.push(RevisionEvents { revision: main, events });
        self.removable.push(removable);
    }

    /// Writes the rows of some changes. Their records share one buffer, because separate allocations would take several
    /// times the size of the records.
    fn write_changes(&mut self, main: Revision, events: &[Event], removable: u64) {
        let mut buffer = Vec::with_capacity(events.iter().map(record_bytes).sum());
        let mut ends = [(0, 0); CHANGES_PER_BUFFER];
        for (event, (key_end, end)) in events.iter().zip(&mut ends) {
            rows::record_into(self.store.view.bank(), main, event.sub, &mut buffer);
            *key_end = buffer.len();
            self.write_value(main, event, removable).encode_into(&mut buffer);
            *end = buffer.len();
        }
        let (buffer, mut start) = (Bytes::from(buffer), 0);
        for &(key_end, end) in &ends[..events.len()] {
            self.writes.push(rows::write(buffer.slice(start..key_end).into(), buffer.slice(key_end..end).into()));
            start = end;
        }
    }

    /// Adds a change to the hash, and writes its value if it has one. Returns its record.
    fn write_value(&mut self, main: Revision, event: &Event, removable: u64) -> Record {
        let Event { kv, deleted, sub, .. } = event;
        let removable = if *sub == 0 { removable } else { 0 };
        let mut put = None;
        if *deleted {
            self.hasher.effect(Effect::Delete).bytes(&kv.key);
        } else {
            let (digest, value_bytes) =
                (digest(&kv.value), u32::try_from(kv.value.len()).expect("checked by the index"));
            let meta = super::index::Meta { create: kv.create_revision, version: kv.version, lease: kv.lease };
            put = Some(Put { meta, value_bytes, digest });
            self.writes.push(rows::write(rows::value(self.store.view.bank(), &kv.key, main, *sub), kv.value.clone()));
            self.hasher.effect(Effect::Put).bytes(&kv.key).i64(meta.create.0).i64(meta.version);
            self.hasher.i64(meta.lease.map_or(0, |lease| lease.0)).u64(digest);
        }
        Record { key: kv.key.clone(), put, removable }
    }

    /// Raises the floor to `revision`. `store::compact` deletes the rows later. (etcd: Compact)
    fn compact(&mut self, revision: Revision) -> Result<Revision, Error> {
        let view = &self.store.view;
        if revision <= view.floor {
            return Err(Error::Compacted { oldest: view.floor });
        }
        if revision > view.revision {
            return Err(Error::FutureRevision);
        }
        let removable = self.removable(revision);
        self.store.logical_size.compact(removable);
        self.store.view.floor = revision;
        self.hasher.effect(Effect::Floor);
        Ok(self.store.view.revision)
    }

    /// Returns [`LogicalSize::removable`](super::quota::LogicalSize::removable) as of `revision`. The revision must be
    /// above the floor and not in the future, so that all its records exist.
    fn removable(&self, revision: Revision) -> u64 {
        if revision.0 < 2 {
            return 0; // The first write has revision 2.
        }
        let made = self.events.first().and_then(|first| revision.0.checked_sub(first.revision.0));
        if let Some(removable) = made.and_then(|at| self.removable.get(usize::try_from(at).ok()?)) {
            return *removable;
        }
        let record = self.values().record(revision, 0);
        record.unwrap_or_else(|| panic!("the record of revision {revision} is missing or damaged")).removable
    }

    fn grant(&mut self, lease: Lease) -> Result<Outcome, Error> {
        if lease.ttl > lease::TTL_MAX {
            return Err(Error::LeaseTtlTooLarge);
        }
        if self.store.view.leases.contains(lease.id) {
            return Err(Error::LeaseExists);
        }
        self.store.view.leases.grant(lease, None);
        self.write_lease(lease.id);
        self.hasher.effect(Effect::LeaseGranted).i64(lease.id.0).i64(lease.ttl.0);
        self.leases.push(LeaseChange::Granted(lease));
        Ok(Outcome::LeaseGrant(lease, self.store.view.revision))
    }

    /// Removes a lease and deletes its keys in key order. Each lease's deletes get their own revision.
    fn revoke(&mut self, id: LeaseId) {
        self.delete_all(self.store.view.leases.select(id));
        self.finish_revision();
        self.store.view.leases.remove(id);
        self.writes.push(rows::remove(rows::lease(id)));
        self.hasher.effect(Effect::LeaseRevoked).i64(id.0);
        self.leases.push(LeaseChange::Revoked(id));
    }

    fn checkpoint(&mut self, id: LeaseId, remaining: Option<Ttl>) {
        if self.store.view.leases.checkpoint(id, remaining) {
            self.write_lease(id);
            self.hasher.effect(Effect::LeaseCheckpointed).i64(id.0).encoded(&remaining);
            self.leases.push(LeaseChange::Checkpointed(id, remaining));
        }
    }

    fn write_lease(&mut self, id: LeaseId) {
        let record = self.store.view.leases.get(id).expect("it was just changed");
        let row = LeaseRow { ttl: record.lease.ttl, remaining: record.remaining };
        self.writes.push(rows::write(rows::lease(id), codec::encode(&row)));
    }

    fn publish(&mut self, Member { id, name, client_urls, .. }: Member) {
        if let Some(member) = Arc::make_mut(&mut self.store.view.members).publish(name, client_urls, id) {
            self.write_member(&member);
        }
    }

    fn change_members(&mut self, change: MemberChange) -> Result<Vec<Member>, Error> {
        let changed = Arc::make_mut(&mut self.store.view.members).change(change)?;
        for member in &changed.written {
            self.write_member(member);
        }
        if let Some(id) = changed.removed {
            self.writes.extend([rows::remove(rows::member(id)), rows::write(rows::removed(id), codec::encode(&id))]);
            self.hasher.effect(Effect::MemberRemoved).u64(id.0);
            self.members_changed = true;
        }
        Ok(self.store.view.members.iter().cloned().collect())
    }

    fn write_member(&mut self, member: &Member) {
        self.writes.push(rows::write(rows::member(member.id), codec::encode(member)));
        self.hasher.effect(Effect::Member).encoded(member);
        self.members_changed = true;
    }

    fn raise_feature_level(&mut self, level: FeatureLevel) {
        let current = &mut self.store.view.feature_level;
        *current = level.max(*current);
        self.hasher.effect(Effect::FeatureLevel).u64(u64::from(current.0));
    }

    /// Writes the rows that are written once per batch: users and roles, deduplication windows, and finally the
    /// [`Totals`].
    fn write_totals(&mut self) {
        let rows = core::mem::take(&mut self.auth_rows);
        self.writes.extend(rows.into_iter().map(|(key, value)| RowWrite { key, value }));
        let store = &mut *self.store;
        store.dedup.take_writes(&mut self.writes);
        store.update_logical_bytes();
        let totals = Totals {
            index: store.applied.0,
            term: store.applied.1,
            revision: store.view.revision,
            floor: store.view.floor,
            keys: self.restored_keys.unwrap_or(store.view.index.len()),
            hash: store.hash(),
            feature_level: store.view.feature_level,
            logical_size: store.logical_size,
        };
        self.writes.push(rows::write(rows::totals(), codec::encode(&totals)));
    }
}
