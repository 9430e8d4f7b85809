//! Builds a store's rows from the history of another store, such as an etcd snapshot file.
//!
//! The history is read three times: to build the key index, to compute the totals and the state hash, and to write the
//! records. Several passes are needed because the rows are written in key order, the first row contains totals over all
//! other rows, and only the key index is held in memory. A restore of a short history keeps the records of the
//! second pass, and skips the third.
//!
//! Compacted revisions are omitted, as if physical compaction had finished.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use bytes::{Buf as _, BufMut as _, Bytes};

use super::auth::{Auth, AuthRow, AuthState, NAME_BYTES_MAX, merged};
use super::damage::Damage;
use super::export::Change;
use super::hash::{Effect, StateHash, StateHasher, digest};
use super::index::Meta;
use super::quota::LogicalSize;
use super::records::RecordLoader;
use super::rows::{self, Bank, CompactionCursor, LeaseRow, Put, Record, Totals};
use super::{LeaseRecord, Members, Store};
use crate::auth::local_hash;
use crate::entry::FEATURE_LEVEL;
use crate::format::codec;
use crate::quota::{self, Rules};
use crate::request::Alarm;
use crate::{Blob, FeatureLevel, LogIndex, Revision, Term, v2};

/// The history to import. It is read several times and must yield the same changes each time.
pub trait History {
    /// The error for a history that is unreadable or invalid, or whose rows cannot be written.
    type Error: From<ImportError>;

    /// Calls `visit` with every change, including its value, in ascending order of (`kv.mod_revision`, `sub`).
    ///
    /// # Errors
    /// If the history cannot be read or `visit` fails.
    fn changes(&self, visit: &mut dyn FnMut(Change) -> Result<(), Self::Error>) -> Result<(), Self::Error>;

    /// Returns the main revision of the last change, if there is one. The default reads the whole history.
    ///
    /// # Errors
    /// If the history cannot be read.
    fn last_revision(&self) -> Result<Option<Revision>, Self::Error> {
        let mut last = None;
        self.changes(&mut |change| {
            last = Some(change.kv.mod_revision);
            Ok(())
        })?;
        Ok(last)
    }

    /// Returns the value of the put at this main and sub revision.
    ///
    /// # Errors
    /// If the value cannot be read.
    fn value(&self, revision: Revision, sub: u32) -> Result<Blob, Self::Error>;

    /// Returns the rules of the prefix quotas that were saved with the history.
    ///
    /// # Errors
    /// If the rules cannot be read.
    fn quotas(&self) -> Result<Rules, Self::Error> {
        Ok(Rules::default())
    }
}

/// The state to import in addition to the [`History`], and the revision and log position at which the new store
/// continues.
#[derive(Clone, Debug)]
pub struct Import {
    /// The leases.
    pub leases: Vec<LeaseRecord>,
    /// The active alarms.
    pub alarms: Vec<Alarm>,
    /// Users and roles.
    pub auth: AuthState,
    /// The compacted revision, or -1 if the store was never compacted.
    pub floor: Revision,
    /// If not 0, the import adds this number to the store's revision and compacts at the new revision. A client that
    /// saw a later state than the imported one then never sees a known revision reused for different changes. (etcdutl:
    /// --bump-revision)
    pub bump: u64,
    /// The applied index of the imported state. The log continues after it. Must not be 0.
    pub index: LogIndex,
    /// The term of the entry at `index`.
    pub term: Term,
}

impl Import {
    /// Returns the revision that an import of `history` has without a bump.
    ///
    /// # Errors
    /// If the history cannot be read.
    pub fn revision_before_bump<H: History>(&self, history: &H) -> Result<Revision, H::Error> {
        let lowest = self.floor.max(Revision(1));
        Ok(history.last_revision()?.map_or(lowest, |last| last.max(lowest)))
    }
}

/// A summary of a completed import.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Imported {
    /// The store's revision.
    pub revision: Revision,
    /// The compacted revision, or -1 if the store was never compacted.
    pub floor: Revision,
    /// The number of live keys.
    pub keys: u64,
    /// The initial state hash. It is the same for every import of the same state.
    pub hash: u64,
    /// A digest of the state, which does not depend on the members.
    pub digest: u64,
    /// The number of keys whose lease does not exist. They are imported without a lease.
    pub detached: usize,
}

/// The reason why a history cannot be imported.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ImportError(pub String);

/// A callback that receives the key and value of one row.
type WriteRow<'a, E> = dyn FnMut(&[u8], &[u8]) -> Result<(), E> + 'a;

/// Builds the store that `history` and `import` describe, and passes each of its rows to `write` in ascending key
/// order.
///
/// The store also gets the data of the v2 API in `v2`. Pass `members` for a member that migrates from etcd and continues
/// the log of that cluster. Its state hash then starts at 0, because the members may start from different entries of
/// etcd's log, and their hashes must still agree. See [`Provenance::Converted`](crate::operation::Provenance::Converted).
///
/// # Errors
/// Any error from `history` or `write`, or [`ImportError`] if the input is inconsistent.
pub fn import<H: History>(
    history: &H,
    import: &Import,
    members: Option<&Members>,
    v2: &v2::State,
    write: &mut WriteRow<'_, H::Error>,
) -> Result<Imported, H::Error> {
    let indexed = IndexedHistory::new(history, import)?;
    let mut hashed = import.clone();
    if members.is_some() {
        hashed
            .auth
            .users
            .values_mut()
            .for_each(|user| user.password = user.password.as_deref().map(local_hash::unmark));
    }
    let mut builder = RecordBuilder::new(&indexed, &hashed);
    // A migrating member imports within the server, whose memory may be small.
    let mut kept = KeptRecords(members.is_none().then(Vec::new));
    let mut keep = |revision, sub, record: &Record| kept.push(revision, sub, record);
    history.changes(&mut |change| {
        builder.add(&change, &mut keep);
        Ok(())
    })?;
    let (logical_size, hash) = builder.finish(&mut keep);
    // A member that continues etcd's cluster must have the same state as those that have only followed its log.
    let quotas = Some(history.quotas()?).filter(|rules| members.is_none() && !rules.all().is_empty());
    let quotas = quotas.as_ref().map(codec::encode);
    let digest = hash ^ v2.digest() ^ quotas.as_deref().map_or(0, digest);
    let hash = if members.is_some() { StateHash::NotStarted.into() } else { digest };

    let IndexedHistory { store, floor, revision, detached, bump_mark, .. } = &indexed;
    let levels = [(!v2.is_unused()).then_some(v2::LEVEL), quotas.is_some().then_some(quota::LEVEL)];
    let totals = Totals {
        index: import.index,
        term: import.term,
        revision: *revision,
        floor: *floor,
        keys: store.view.index.len(),
        hash,
        feature_level: levels.into_iter().flatten().max().unwrap_or(FeatureLevel(0)),
        logical_size,
    };
    let mut state_rows = Vec::from([(rows::totals(), codec::encode(&totals))]);
    if floor.0 > 1 {
        state_rows.push((
            rows::compaction_cursor(),
            codec::encode(&CompactionCursor { floor: *floor, main: *floor, sub: 0 }),
        ));
    }
    for LeaseRecord { lease, remaining } in &import.leases {
        let row = LeaseRow { ttl: lease.ttl, remaining: *remaining };
        state_rows.push((rows::lease(lease.id), codec::encode(&row)));
    }
    for alarm in &import.alarms {
        state_rows.push((rows::alarm(*alarm), codec::encode(&())));
    }
    for member in members.into_iter().flat_map(Members::iter) {
        state_rows.push((rows::member(member.id), codec::encode(member)));
    }
    for id in members.into_iter().flat_map(Members::removed) {
        state_rows.push((rows::removed(id), codec::encode(&id)));
    }
    state_rows.extend(bump_mark.map(|revision| (rows::bump_mark(), codec::encode(&revision))));
    state_rows.extend(quotas.map(|rules| (rows::quotas(), rules)));
    users(&import.auth, &mut state_rows)?;
    state_rows.extend(v2.rows());
    state_rows.sort();
    state_rows.dedup_by(|a, b| a.0 == b.0);
    for (key, value) in state_rows {
        write(&key, &value)?;
    }
    kept.write(write).unwrap_or_else(|| records(history, RecordBuilder::new(&indexed, import), write))?;
    values(history, store, write)?;
    Ok(Imported { revision: *revision, floor: *floor, keys: totals.keys, hash, digest, detached: detached.len() })
}

/// The rows of all records, each after the lengths of its key and value. `None` if they are not kept.
struct KeptRecords(Option<Vec<u8>>);

impl KeptRecords {
    const BYTES_MAX: usize = 16 << 20;

    fn push(&mut self, revision: Revision, sub: u32, record: &Record) {
        let Some(bytes) = &mut self.0 else { return };
        let row = [rows::record(Bank::FIRST, revision, sub), record.encode()];
        row.iter().for_each(|part| bytes.put_u32(u32::try_from(part.len()).expect("a key is far smaller than 4 GiB")));
        row.iter().for_each(|part| bytes.put_slice(part));
        self.0.take_if(|bytes| bytes.len() > Self::BYTES_MAX);
    }

    /// Writes the rows, or returns `None` if they were not kept.
    fn write<E>(self, write: &mut WriteRow<'_, E>) -> Option<Result<(), E>> {
        let (mut rest, mut written) = (Bytes::from(self.0?), Ok(()));
        while !rest.is_empty() && written.is_ok() {
            let [key, value] = [rest.get_u32(), rest.get_u32()].map(|len| rest.split_to(len as usize));
            written = write(&key, &value);
        }
        Some(written)
    }
}

/// Reads the history again, and writes its records.
fn records<H: History>(
    history: &H,
    mut builder: RecordBuilder,
    write: &mut WriteRow<'_, H::Error>,
) -> Result<(), H::Error> {
    let mut written = Ok(());
    let mut record = |revision, sub, record: &Record| {
        if written.is_ok() {
            written = write(&rows::record(Bank::FIRST, revision, sub), &record.encode());
        }
    };
    history.changes(&mut |change| {
        builder.add(&change, &mut record);
        Ok(())
    })?;
    builder.finish(&mut record);
    written
}

/// Adds the rows of users and roles.
pub(super) fn users(auth: &AuthState, state_rows: &mut Vec<(Blob, Blob)>) -> Result<(), ImportError> {
    if let Some(name) = auth.users.keys().chain(auth.roles.keys()).find(|name| name.len() > NAME_BYTES_MAX) {
        return Err(ImportError(format!("a user's or a role's name of {} bytes", name.len())));
    }
    if *auth == AuthState::default() {
        return Ok(());
    }
    let mut check = Auth::default();
    let row = AuthRow { enabled: auth.enabled, revision: auth.revision };
    check.restore(row);
    auth.roles.iter().for_each(|(name, role)| check.restore_role(name.clone(), merged(role)));
    auth.users.iter().for_each(|(name, user)| check.restore_user(name.clone(), user.clone()));
    if let Some(reason) = check.contradiction().or_else(|| check.excess()) {
        return Err(ImportError(reason));
    }
    state_rows.push((rows::auth(), codec::encode(&row)));
    state_rows.extend(auth.roles.iter().map(|(name, role)| (rows::role(name), codec::encode(&merged(role)))));
    state_rows.extend(auth.users.iter().map(|(name, user)| (rows::user(name), codec::encode(user))));
    Ok(())
}

/// Writes the values of all retained puts in row key order.
fn values<H: History>(history: &H, store: &Store, write: &mut WriteRow<'_, H::Error>) -> Result<(), H::Error> {
    let (mut row, mut long) = (Vec::new(), BTreeSet::new());
    for (key, versions) in store.view.index.all() {
        let key = &key.to_blob();
        for rev in versions.iter().filter(|rev| !rev.is_tombstone()) {
            if rows::value_into(Bank::FIRST, key, rev.main(), rev.sub(), &mut row) {
                write(&row, &history.value(rev.main(), rev.sub())?)?;
            } else {
                long.insert((rev, core::mem::take(&mut row)));
            }
        }
    }
    for (rev, row) in long {
        write(&row, &history.value(rev.main(), rev.sub())?)?;
    }
    Ok(())
}

/// The result of the first pass over a history.
pub(super) struct IndexedHistory {
    /// A store whose index contains exactly the revisions to import.
    pub(super) store: Store,
    pub(super) revision: Revision,
    pub(super) floor: Revision,
    /// The latest put of each key whose lease does not exist.
    pub(super) detached: BTreeSet<(Revision, u32)>,
    /// The revision of the last change, or 1.
    pub(super) newest: Revision,
    /// See [`View::bump_mark`](super::View::bump_mark).
    bump_mark: Option<Revision>,
}

impl IndexedHistory {
    pub(super) fn new<H: History>(history: &H, import: &Import) -> Result<Self, H::Error> {
        let mut store = Store::empty(None, FEATURE_LEVEL);
        for LeaseRecord { lease, remaining } in &import.leases {
            if lease.id.0 == 0 || lease.ttl.0 < 0 || lease.ttl > super::lease::TTL_MAX {
                return Err(ImportError(format!("a lease {} of {} s", lease.id, lease.ttl)).into());
            }
            store.view.leases.grant(*lease, *remaining);
        }
        let floor = match import.bump {
            0 => import.floor,
            bump => bumped(import.revision_before_bump(history)?, bump)?,
        };
        let mut records = RecordLoader::new(Revision(i64::MAX - 1), floor);
        let mut revision = Revision(floor.0.max(1));
        let (mut last, mut bump_mark) = (None, None);
        let damaged = |damage: Damage| ImportError(damage.to_string());
        history.changes(&mut |change| {
            let (main, sub) = (change.kv.mod_revision, change.sub);
            if last.is_some_and(|last| last >= (main, sub)) {
                return Err(ImportError(format!("revision {main}.{sub} is out of order")).into());
            }
            last = Some((main, sub));
            revision = revision.max(main);
            if change.kv.key.is_empty() {
                bump_mark = Some(main);
            }
            Ok(index_change(&mut store, &mut records, floor, &change).map_err(damaged)?)
        })?;
        records.flush(&mut store).map_err(damaged)?;
        let leases = &store.view.leases;
        let orphans = leases.attachments().filter(|(lease, _)| !leases.contains(*lease));
        let detached =
            orphans.filter_map(|(_, key)| store.view.index.live(&key).map(|(rev, _)| (rev.main(), rev.sub())));
        let newest = last.map_or(Revision(1), |(main, _)| main);
        Ok(Self { detached: detached.collect(), newest, store, revision, floor, bump_mark })
    }
}

/// Returns `newest` plus `bump`.
fn bumped(newest: Revision, bump: u64) -> Result<Revision, ImportError> {
    let bumped = i64::try_from(bump).ok().and_then(|bump| newest.0.checked_add(bump));
    let bumped = bumped.filter(|bumped| *bumped < i64::MAX - 1);
    Ok(Revision(bumped.ok_or_else(|| ImportError(format!("revision {newest} cannot be bumped by {bump}")))?))
}

/// Adds one change to the index.
fn index_change(store: &mut Store, records: &mut RecordLoader, floor: Revision, change: &Change) -> Result<(), Damage> {
    let Change { kv, sub, value_bytes, .. } = change;
    let main = kv.mod_revision;
    if kv.value.len() != *value_bytes as usize || kv.value.len() > codec::MESSAGE_BYTES_MAX {
        return Err(Damage::ValueSize { key: kv.key.clone(), main, sub: *sub, bytes: kv.value.len() });
    }
    if kv.key.is_empty() {
        // etcdutl leaves an empty key where it bumped the revision.
        let is_bump = main <= floor;
        return if is_bump { Ok(()) } else { Err(Damage::EmptyKey { main, sub: *sub }) };
    }
    records.add(store, main, *sub, &record(change, 0))
}

fn record(change: &Change, digest: u64) -> Record {
    let kv = &change.kv;
    let meta = Meta { create: kv.create_revision, version: kv.version, lease: kv.lease };
    let put = (!change.deleted).then_some(Put { meta, value_bytes: change.value_bytes, digest });
    Record { key: kv.key.clone(), put, removable: 0 }
}

/// Builds the records of the retained changes. Also computes a state hash, and the logical size that applying the
/// changes would have produced.
struct RecordBuilder<'a> {
    indexed: &'a IndexedHistory,
    logical_size: LogicalSize,
    hasher: StateHasher,
    hash: u64,
    main: Revision,
    /// The retained changes of revision `main` so far, which may be millions. Each consists of its sub revision, the
    /// length of its record, and the record.
    current: Vec<u8>,
}

impl<'a> RecordBuilder<'a> {
    fn new(indexed: &'a IndexedHistory, import: &Import) -> Self {
        let mut hasher = StateHasher::default();
        for LeaseRecord { lease, remaining } in &import.leases {
            hasher.effect(Effect::LeaseGranted).i64(lease.id.0).i64(lease.ttl.0).encoded(remaining);
        }
        for alarm in &import.alarms {
            hasher.effect(Effect::AlarmRaised).encoded(alarm);
        }
        let auth = &import.auth;
        hasher.effect(Effect::Auth).u64(auth.revision.0).u64(auth.enabled.into());
        auth.users.iter().for_each(|(name, user)| _ = hasher.bytes(name.as_bytes()).encoded(user));
        auth.roles.iter().for_each(|(name, role)| _ = hasher.bytes(name.as_bytes()).encoded(role));
        hasher.i64(indexed.revision.0).i64(indexed.floor.0);
        let hash = hasher.finish();
        Self { indexed, logical_size: LogicalSize::default(), hasher, hash, main: Revision(0), current: Vec::new() }
    }

    fn add(&mut self, change: &Change, record: &mut dyn FnMut(Revision, u32, &Record)) {
        let (main, sub) = (change.kv.mod_revision, change.sub);
        let IndexedHistory { store, floor, detached, .. } = self.indexed;
        let versions = || store.view.index.get(&change.kv.key);
        if main <= *floor && !versions().is_some_and(|versions| versions.is_kept(main, sub, *floor)) {
            return;
        }
        if main != self.main {
            self.end_revision(record);
            self.main = main;
        }
        let is_creation = !change.deleted && change.kv.version == 1;
        if !is_creation && let Some(previous) = versions().expect("it is kept").before(main, sub) {
            self.logical_size.supersede(change.kv.key.len(), previous.value_bytes());
        }
        let mut made = self::record(change, digest(&change.kv.value));
        if let Some(put) = &mut made.put {
            put.meta.lease = put.meta.lease.filter(|id| id.0 != 0 && !detached.contains(&(main, sub)));
            self.logical_size.put(change.kv.key.len(), change.value_bytes as usize);
        } else {
            self.logical_size.tombstone(change.kv.key.len());
        }
        let row = made.encode();
        self.current.put_u32(sub);
        self.current.put_u32(u32::try_from(row.len()).expect("a key is far smaller than 4 GiB"));
        self.current.put_slice(&row);
    }

    fn end_revision(&mut self, record: &mut dyn FnMut(Revision, u32, &Record)) {
        let removable = self.logical_size.removable();
        if self.main <= self.indexed.floor {
            self.logical_size.compact(removable);
        }
        let mut changes = Bytes::from(core::mem::take(&mut self.current));
        while !changes.is_empty() {
            let (sub, length) = (changes.get_u32(), changes.get_u32());
            let mut made = Record::decode(changes.split_to(length as usize).into()).expect("it was encoded");
            made.removable = if sub == 0 { removable } else { 0 };
            self.hasher.u64(sub.into()).bytes(&made.encode());
            record(self.main, sub, &made);
        }
        self.hasher.i64(self.main.0);
        self.hash = self.hasher.finish();
    }

    /// Returns the logical size and the state hash after all changes.
    fn finish(mut self, record: &mut dyn FnMut(Revision, u32, &Record)) -> (LogicalSize, u64) {
        self.end_revision(record);
        (self.logical_size, self.hash)
    }
}

const _: () = assert!(codec::MESSAGE_BYTES_MAX < 1 << 31, "a value's length has 31 bits");
