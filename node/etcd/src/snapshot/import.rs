//! Reads a store's history from a snapshot file of Quorate or etcd, or from the database in etcd's data directory.

use std::cell::{Cell, OnceCell};
use std::collections::BTreeSet;

use prost::Message as _;
use quorate_api::{authpb, etcdserverpb as pb, mvccpb};
use quorate_core::auth::{AuthRevision, local_hash};
use quorate_core::format::codec;
use quorate_core::quota::Rules;
use quorate_core::request::{Alarm, AlarmKind, KeyValue, Lease, Member};
use quorate_core::store::usage::Sizes;
use quorate_core::store::{AuthState, Change, History, Import, ImportError, LeaseRecord, Members, User};
use quorate_core::{Blob, LeaseId, LogIndex, NodeId, Revision, Term, Ttl, v2};
use quorate_member::wire::request;

use super::locations::{Location, Locations};
use super::{LeaseValue, names, parse_revision_key, revision_key};
use crate::bolt::{BoltError, Bucket, Reader, Source};
use crate::etcd_dir::{DatabaseInfo, parse_learners, parse_member};

/// Why a snapshot cannot be read or imported.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The bbolt file cannot be read.
    #[error(transparent)]
    Bolt(#[from] BoltError),
    /// The bbolt file lacks this bucket, so it is not an etcd database.
    #[error("not an etcd snapshot: it has no bucket {0:?}")]
    Foreign(String),
    /// A key or value is malformed.
    #[error("bucket {bucket:?}, key {key}: {reason}")]
    Malformed {
        /// The bucket.
        bucket: String,
        /// The key, escaped.
        key: String,
        /// What is wrong.
        reason: String,
    },
    /// The history is inconsistent.
    #[error("the history cannot be restored: {0}")]
    History(#[from] ImportError),
    /// The imported rows could not be stored.
    #[error("{0}")]
    Write(String),
}

pub(super) fn malformed(bucket: &[u8], key: &[u8], reason: impl Into<String>) -> SnapshotError {
    let text = |bytes: &[u8]| bytes.escape_ascii().to_string();
    SnapshotError::Malformed { bucket: text(bucket), key: text(key), reason: reason.into() }
}

/// An open file of etcd's backend.
#[derive(Debug)]
pub struct EtcdFile<S> {
    pub(super) reader: Reader<S>,
    pub(super) keys: Bucket,
    /// Whether an import has been planned, so that the next pass over the history should fill `puts`.
    is_importing: Cell<bool>,
    /// The positions of the puts in the file.
    puts: OnceCell<Locations>,
}

impl<S: Source> EtcdFile<S> {
    /// Opens the bbolt file in `source`, which must not include a trailing checksum.
    ///
    /// # Errors
    /// The source is not a bbolt file, or has no bucket of keys.
    pub fn open(source: S) -> Result<Self, SnapshotError> {
        let reader = Reader::open(source)?;
        let keys = reader.bucket(names::KEY)?.ok_or_else(|| SnapshotError::Foreign("key".to_owned()))?;
        Ok(Self { reader, keys, is_importing: Cell::new(false), puts: OnceCell::new() })
    }

    /// Returns everything that an import needs except the history, for a log that starts after entry `index` of `term`.
    ///
    /// # Errors
    /// Part of the file is malformed.
    pub fn import(&self, index: LogIndex, term: Term) -> Result<Import, SnapshotError> {
        self.is_importing.set(true);
        let (leases, alarms, auth) = (self.leases()?, self.alarms()?, self.auth()?);
        Ok(Import { leases, alarms, auth, floor: self.floor()?, bump: 0, index, term })
    }

    /// Returns the plan of [`EtcdFile::import`] for a member that continues etcd's cluster. The other members import their
    /// own databases, so the password hashes are marked as local.
    ///
    /// # Errors
    /// Part of the file is malformed.
    pub fn import_member(&self, index: LogIndex, term: Term) -> Result<Import, SnapshotError> {
        let mut plan = self.import(index, term)?;
        for user in plan.auth.users.values_mut() {
            // etcd 3.4 stores a new password even for a user who cannot log in with one. The store does not.
            user.password = user.password.as_deref().filter(|_| !user.no_password).map(local_hash::mark);
        }
        // A compaction at revision 0 removes nothing, but members that find it in the log set their floor to 0.
        plan.floor = self.newest_compaction()?;
        Ok(plan)
    }

    /// Returns the sizes that the file's contents would count against the quota after a restore.
    ///
    /// # Errors
    /// Part of the file is malformed.
    pub fn sizes(&self) -> Result<Sizes, SnapshotError> {
        let plan = self.import(LogIndex(1), Term(1))?;
        self.is_importing.set(false); // No value will be looked up.
        Sizes::of_import(self, &plan, self.v2()?)
    }

    /// Returns the v2 data in a backup that Quorate wrote. etcd's own files have none.
    ///
    /// etcd keeps the bucket with that data if it runs on the backup, but does not update it. It is therefore ignored in a
    /// file that has a cluster version, which only a running etcd writes.
    ///
    /// # Errors
    /// It is malformed.
    pub fn v2(&self) -> Result<v2::State, SnapshotError> {
        let mut loader = v2::Loader::default();
        let damaged = |key: &[u8], damage: v2::Damaged| malformed(names::V2, key, damage.to_string());
        if !self.has_run_in_etcd()? {
            self.each(names::V2, |key, value| loader.add(key, value).map_err(|damage| damaged(key, damage)))?;
        }
        loader.finish().map_err(|damage| damaged(b"", damage))
    }

    /// Whether the file has a cluster version, which only a running etcd writes.
    pub(super) fn has_run_in_etcd(&self) -> Result<bool, SnapshotError> {
        let mut has_version = false;
        self.each(b"cluster", |key, _| {
            has_version |= key == b"clusterVersion";
            Ok(())
        })?;
        Ok(has_version)
    }

    /// The learners of etcd's Raft configuration. etcd 3.4 does not store it here.
    ///
    /// # Errors
    /// It is malformed.
    pub fn learners(&self) -> Result<BTreeSet<NodeId>, SnapshotError> {
        let mut learners = BTreeSet::new();
        self.each(names::META, |key, value| {
            if *key == *names::CONF_STATE {
                learners = parse_learners(value).map_err(|error| malformed(names::META, key, error.to_string()))?;
            }
            Ok(())
        })?;
        Ok(learners)
    }

    /// The file's length in bytes.
    pub fn bytes(&self) -> u64 {
        self.source().bytes()
    }

    /// Returns the underlying source.
    pub fn source(&self) -> &S {
        self.reader.source()
    }

    /// Returns the log position and the members that the database in etcd's data directory records.
    ///
    /// # Errors
    /// Part of the file is malformed.
    pub fn info(&self) -> Result<DatabaseInfo, SnapshotError> {
        let (mut applied, mut term, mut storage_version) = (0, 0, String::new());
        self.each(names::META, |key, value| {
            let wrong = |_| malformed(names::META, key, "not a number");
            let number = || value.try_into().map(u64::from_be_bytes).map_err(wrong);
            match key {
                names::CONSISTENT_INDEX => applied = number()?,
                names::TERM => term = number()?,
                names::STORAGE_VERSION => storage_version = String::from_utf8_lossy(value).into_owned(),
                _ => {}
            }
            Ok(())
        })?;
        let term = (term > 0).then_some(Term(term));
        Ok(DatabaseInfo { applied: LogIndex(applied), term, storage_version, members: self.members()? })
    }

    fn members(&self) -> Result<Members, SnapshotError> {
        let id = |bucket: &[u8], key: &[u8]| {
            let id = std::str::from_utf8(key).ok().and_then(|text| u64::from_str_radix(text, 16).ok());
            id.map(NodeId).ok_or_else(|| malformed(bucket, key, "not a member's ID"))
        };
        let (mut members, mut removed) = (Vec::new(), Vec::new());
        self.each(names::MEMBERS, |key, value| {
            let member = parse_member(value).map_err(|reason| malformed(names::MEMBERS, key, reason))?;
            members.push(Member { id: id(names::MEMBERS, key)?, ..member });
            Ok(())
        })?;
        self.each(names::MEMBERS_REMOVED, |key, _| {
            removed.push(id(names::MEMBERS_REMOVED, key)?);
            Ok(())
        })?;
        Ok(Members::new(members, removed))
    }

    pub(super) fn leases(&self) -> Result<Vec<LeaseRecord>, SnapshotError> {
        let mut leases = Vec::new();
        self.each(names::LEASE, |key, value| {
            let lease = LeaseValue::decode(value).map_err(|error| malformed(names::LEASE, key, error.to_string()))?;
            if *key != lease.id.to_be_bytes() {
                return Err(malformed(names::LEASE, key, format!("it holds lease {:x}", lease.id)));
            }
            let remaining = (lease.remaining > 0).then_some(Ttl(lease.remaining));
            // A negative TTL has expired, like a TTL of 0.
            leases.push(LeaseRecord { lease: Lease { id: LeaseId(lease.id), ttl: Ttl(lease.ttl.max(0)) }, remaining });
            Ok(())
        })?;
        Ok(leases)
    }

    fn alarms(&self) -> Result<Vec<Alarm>, SnapshotError> {
        let mut alarms = Vec::new();
        self.each(names::ALARM, |key, _| {
            let wrong = |reason: String| malformed(names::ALARM, key, reason);
            let alarm = pb::AlarmMember::decode(key).map_err(|error| wrong(error.to_string()))?;
            let kind = match alarm.alarm() {
                pb::AlarmType::Nospace => AlarmKind::NoSpace,
                pb::AlarmType::Corrupt => AlarmKind::Corrupt,
                // etcd stores an alarm of any number that a client sends. These restrict nothing.
                pb::AlarmType::None => return Ok(()),
            };
            alarms.push(Alarm { kind, member: NodeId(alarm.member_id) });
            Ok(())
        })?;
        Ok(alarms)
    }

    pub(super) fn auth(&self) -> Result<AuthState, SnapshotError> {
        let mut auth = AuthState::default();
        self.each(names::AUTH, |key, value| {
            let wrong = || malformed(names::AUTH, key, format!("{value:?}"));
            if *key == *names::AUTH_ENABLED {
                auth.enabled = *value == [1];
            } else if *key == *names::AUTH_REVISION {
                // 0 before anything was ever changed.
                auth.revision = AuthRevision(u64::from_be_bytes(value.try_into().map_err(|_| wrong())?).max(1));
            }
            Ok(())
        })?;
        self.each(names::AUTH_ROLES, |key, value| {
            let wrong = |reason: String| malformed(names::AUTH_ROLES, key, reason);
            let role = authpb::Role::decode(value).map_err(|error| wrong(error.to_string()))?;
            let name = String::from_utf8(key.to_vec()).map_err(|error| wrong(error.to_string()))?;
            auth.roles.insert(name, role.key_permission.into_iter().map(request::permission).collect());
            Ok(())
        })?;
        self.each(names::AUTH_USERS, |key, value| {
            let wrong = |reason: String| malformed(names::AUTH_USERS, key, reason);
            let user = authpb::User::decode(value).map_err(|error| wrong(error.to_string()))?;
            let name = String::from_utf8(key.to_vec()).map_err(|error| wrong(error.to_string()))?;
            // A client can store any bytes as a hash. One that is not text matches no password, like an empty one.
            let password = String::from_utf8(user.password.into()).unwrap_or_default();
            let user = User {
                password: (!password.is_empty()).then_some(password),
                no_password: user.options.is_some_and(|options| options.no_password),
                roles: user.roles.into_iter().collect(),
            };
            auth.users.insert(name, user);
            Ok(())
        })?;
        Ok(auth)
    }

    /// The compacted revision; -1 if no compaction has removed anything.
    pub(super) fn floor(&self) -> Result<Revision, SnapshotError> {
        let floor = self.newest_compaction()?;
        Ok(if floor.0 > 0 { floor } else { Revision(-1) })
    }

    /// The newest compaction, done or begun: etcd finishes one when it starts.
    fn newest_compaction(&self) -> Result<Revision, SnapshotError> {
        let mut floor = Revision(-1);
        self.each(names::META, |key, value| {
            if *key == *names::SCHEDULED_COMPACTION || *key == *names::FINISHED_COMPACTION {
                let (main, ..) =
                    parse_revision_key(value).ok_or_else(|| malformed(names::META, key, "not a revision"))?;
                floor = floor.max(main);
            }
            Ok(())
        })?;
        Ok(floor)
    }

    /// Every key of a bucket, which may not exist.
    pub(super) fn each(
        &self,
        bucket: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), SnapshotError>,
    ) -> Result<(), SnapshotError> {
        let Some(bucket) = self.reader.bucket(bucket)? else { return Ok(()) };
        let mut cursor = self.reader.walk(&bucket);
        while let Some((key, value)) = cursor.next()? {
            visit(&key, &value)?;
        }
        Ok(())
    }
}

impl<S: Source> History for EtcdFile<S> {
    type Error = SnapshotError;

    fn changes(&self, visit: &mut dyn FnMut(Change) -> Result<(), SnapshotError>) -> Result<(), SnapshotError> {
        let (mut cursor, mut puts) = (self.reader.walk(&self.keys), Vec::new());
        let locates = self.is_importing.get() && self.puts.get().is_none();
        while let Some((key, value, offset)) = cursor.next_located()? {
            let bytes = u32::try_from(value.len()).expect("the reader limits values");
            let change = change(&key, value)?;
            if let Some(offset) = offset.filter(|_| locates && !change.deleted) {
                puts.push(Location { main: change.kv.mod_revision, sub: change.sub, bytes, offset });
            }
            visit(change)?;
        }
        if locates {
            self.puts.get_or_init(|| Locations::new(puts));
        }
        Ok(())
    }

    /// A file whose last key is not its newest one fails in [`History::changes`], which checks the order.
    fn last_revision(&self) -> Result<Option<Revision>, SnapshotError> {
        let Some(key) = self.reader.last_key(&self.keys)? else { return Ok(None) };
        let (main, ..) = parse_revision_key(&key).ok_or_else(|| malformed(names::KEY, &key, "not a revision"))?;
        Ok(Some(main))
    }

    /// Like the [v2 data](EtcdFile::v2), the rules no longer count once etcd has run on the file.
    fn quotas(&self) -> Result<Rules, SnapshotError> {
        let mut rules = Rules::default();
        if !self.has_run_in_etcd()? {
            self.each(names::META, |key, value| {
                if key == names::QUOTAS {
                    let decoded = codec::decode_copying(value).ok().filter(Rules::are_valid);
                    rules = decoded.ok_or_else(|| malformed(names::META, key, "not a valid list of quotas"))?;
                }
                Ok(())
            })?;
        }
        Ok(rules)
    }

    fn value(&self, revision: Revision, sub: u32) -> Result<Blob, SnapshotError> {
        let key = revision_key(revision, sub, false);
        let value = match self.puts.get().and_then(|puts| puts.get(revision, sub)) {
            Some(put) => Some(self.source().read(put.offset, put.bytes as usize).map_err(BoltError::Io)?),
            None => self.reader.get(&self.keys, &key)?,
        };
        let value = value.ok_or_else(|| malformed(names::KEY, &key, "a scan finds the key, but a lookup does not"))?;
        Ok(change(&key, value)?.kv.value)
    }
}

fn change(key: &[u8], value: bytes::Bytes) -> Result<Change, SnapshotError> {
    let wrong = |reason: String| malformed(names::KEY, key, reason);
    let (main, sub, deleted) = parse_revision_key(key).ok_or_else(|| wrong("not a revision".to_owned()))?;
    let kv = mvccpb::KeyValue::decode(value).map_err(|error| wrong(error.to_string()))?;
    // Where etcdutl bumped the revision it leaves an empty message.
    let is_mark = kv.key.is_empty();
    if !deleted && !is_mark && kv.mod_revision != main.0 {
        return Err(wrong(format!("it holds a change of revision {}", kv.mod_revision)));
    }
    let value_bytes = u32::try_from(kv.value.len()).map_err(|_| wrong("its value is too long".to_owned()))?;
    let kv = if deleted { mvccpb::KeyValue { key: kv.key, ..mvccpb::KeyValue::default() } } else { kv };
    let kv = KeyValue {
        key: Blob(kv.key),
        create_revision: Revision(kv.create_revision),
        mod_revision: main,
        version: kv.version,
        value: Blob(kv.value),
        lease: (kv.lease != 0).then_some(LeaseId(kv.lease)),
    };
    Ok(Change { kv, sub, deleted, value_bytes: if deleted { 0 } else { value_bytes } })
}
