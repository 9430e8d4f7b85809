//! Converts the write-ahead log and the membership in etcd's data directory to Quorate's log and member records.
//!
//! etcd keeps its state in a bbolt database, which [`crate::snapshot`] reads. The database lags behind the log by the
//! changes that etcd has not yet committed to disk. The state is therefore taken from the database, and the later
//! entries become entries of Quorate's log with the same indexes and terms. For Raft it is still the same log. The
//! members elect the one with the most complete log, commit the entries that a majority has, and catch each other up,
//! as etcd's members would have done. They need not agree on anything before they start.
//!
//! Each entry is decided by the rules of the etcd version that wrote it, and becomes a command with the same effect.
//! The decision depends only on the state at that entry, so all members translate it alike.
//!
//! This module only decodes bytes. `quorate_storage::conversion` reads the files.

mod access;
mod entry_error;
mod followed;
mod members;
mod received;
pub(crate) mod replicated;
mod request;
mod roster;
mod rules;
pub(crate) mod run;
mod txn;
mod v2_error;
mod v2_replay;
mod v2_store;
mod wal_reader;

pub use followed::{Rules, translate};
pub use members::{SnapshotContents, parse_member, snapshot_cluster, snapshot_contents, snapshot_learners};
pub(crate) use members::{parse_learners, parse_members};
pub use received::{ReceivedError, received_members};
pub use request::Hash;
pub(crate) use rules::Release;
pub use v2_replay::V2Store;
pub use wal_reader::{LogError, LogReader, WrittenLog, sequence};

pub use crate::raftpb::RawEntry;

use std::collections::BTreeSet;

use quorate_core::command::Command;
use quorate_core::entry::{Entry, Identity, Payload, Recovered, RecoveryState};
use quorate_core::format::codec;
use quorate_core::operation::{Operation, Proposal, Provenance};
use quorate_core::request::Alarm;
use quorate_core::store::{AuthState, Members};
use quorate_core::{ClusterId, Generation, Incarnation, LogIndex, NodeId, Term, Ttl, v2};
use sha2::{Digest as _, Sha256};

use self::access::Access;
use self::entry_error::EntryError;
use self::request::Decoded;
use self::roster::Roster;

/// Why etcd's data cannot be converted, although it can be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Unsupported(pub String);

impl Unsupported {
    /// Returns the error for a directory that has had v2 data, and lacks the snapshot file of entry `index`.
    #[must_use]
    pub fn missing_v2_snapshot(index: LogIndex) -> Self {
        Self(format!(
            "the snapshot file of entry {index}, which has the v2 data, is missing; put member/snap/*.snap back, or remove \
             the member from its cluster and add it again with an empty data directory"
        ))
    }
}

/// The metadata in etcd's database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseInfo {
    /// The last entry that the state contains. (etcd: consistent index)
    pub applied: LogIndex,
    /// The term of that entry. etcd stores it since 3.5.
    pub term: Option<Term>,
    /// The version that wrote it; empty before 3.6.
    pub storage_version: String,
    /// The members.
    pub members: Members,
}

/// The members and the log with which a Quorate member starts after a conversion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conversion {
    /// The members at the database's applied index.
    pub members: Members,
    /// The log that continues the state.
    pub log: Recovered,
}

/// The flags and the stored state on which the effect of etcd's entries depends. The default is etcd's default flags and
/// a database without users or alarms.
#[derive(Clone, Debug)]
pub struct Replay {
    /// The value of `--max-learners`.
    pub learners_max: u32,
    /// The shortest TTL, which follows from `--election-timeout`. etcd raises a shorter one when it applies the grant.
    pub ttl_min: Ttl,
    /// The users and roles in the database.
    pub auth: AuthState,
    /// The alarms in the database.
    pub alarms: Vec<Alarm>,
    /// The learners of the Raft configuration in the database.
    pub database_learners: BTreeSet<NodeId>,
    /// The learners of the Raft configuration in the snapshot file.
    pub snapshot_learners: BTreeSet<NodeId>,
}

impl Default for Replay {
    fn default() -> Self {
        Self {
            learners_max: 1,
            ttl_min: Ttl(2),
            auth: AuthState::default(),
            alarms: Vec::new(),
            database_learners: BTreeSet::new(),
            snapshot_learners: BTreeSet::new(),
        }
    }
}

/// Combines the contents of etcd's files. `snapshot` is the snapshot file that the log refers to, if any, and `v2` is the
/// v2 store in that file. Also returns the v2 data at the entry after which the new log starts.
///
/// # Errors
/// The data uses a feature that Quorate does not support, or the files contradict each other.
pub fn convert(
    database: &DatabaseInfo,
    log: WrittenLog,
    (snapshot, mut v2): (SnapshotContents, V2Store),
    replay: Replay,
    hash: &Hash<'_>,
) -> Result<(Conversion, v2::State), Unsupported> {
    // etcd 3.6 has no v2 API, so its members need not agree on leftover v2 data.
    if !database.storage_version.is_empty() {
        if v2.state().has_keys() {
            return Err(members::not_kept("keys of API version 2"));
        }
        return Ok((build(database, log, (snapshot, None), replay, hash)?, v2::State::default()));
    }
    if snapshot.members.is_none() && log.snapshot.0 > LogIndex(0) && log.entries.iter().any(request::writes_v2_data) {
        return Err(Unsupported::missing_v2_snapshot(log.snapshot.0));
    }
    let conversion = build(database, log, (snapshot, Some(&mut v2)), replay, hash)?;
    Ok((conversion, v2.state().clone()))
}

/// Builds a conversion. Advances `v2_at_start` to the entry after which the new log starts.
fn build(
    database: &DatabaseInfo,
    log: WrittenLog,
    (snapshot, mut v2_at_start): (SnapshotContents, Option<&mut V2Store>),
    replay: Replay,
    hash: &Hash<'_>,
) -> Result<Conversion, Unsupported> {
    // etcd up to 3.4 notes the consistent index only when keys are written.
    let (start_index, start_term) = if database.applied >= log.snapshot.0 {
        let term = log.applied_term.or(database.term);
        let missing =
            || Unsupported(format!("neither the log nor the database has the term of entry {}", database.applied));
        (database.applied, term.ok_or_else(missing)?)
    } else {
        log.snapshot
    };

    // The database lists the members reliably since 3.6. Before, only snapshot files and the log do.
    let is_listed = !database.storage_version.is_empty();
    let is_listed = is_listed || (snapshot.members.is_none() && log.snapshot.0 > LogIndex(0));
    let (listed, learners) = match is_listed {
        true => (database.members.clone(), &replay.database_learners),
        false => (snapshot.members.unwrap_or_default(), &replay.snapshot_learners),
    };
    let started = log.entries.iter().filter_map(request::publisher).collect();
    let mut roster = Roster::new(listed, learners, replay.learners_max, started);
    // A log that begins with its first entry is applied to an empty state.
    let mut access = match start_index {
        LogIndex(0) => Access::new(AuthState::default(), Vec::new())?,
        _ => Access::new(replay.auth, replay.alarms)?,
    };
    let stored = Release::parse("database", &database.storage_version)?;
    // Until a new cluster has decided its version, the first version that it decides is the best evidence.
    let mut versions = log.entries.iter().filter_map(request::cluster_version);
    let first = versions.find_map(|version| Release::parse("cluster", &version).ok().flatten());
    let undecided = stored.or(first).unwrap_or(Release::V3_7);

    let (mut members, mut committed) = (roster.members().clone(), None);
    let (mut version, mut entries) = (snapshot.version, Vec::new());
    let mut v2_in_log = None;
    for raw in &log.entries {
        version = request::cluster_version(raw).unwrap_or(version);
        let index = LogIndex(raw.index);
        if index <= log.snapshot.0 {
            continue;
        }
        // A version that is too old is refused below, unless the cluster was upgraded later.
        let release = Release::parse("cluster", &version).unwrap_or(Some(Release::V3_4)).unwrap_or(undecided);
        let refused = |error: EntryError| error.in_conversion(raw.index);
        let Decoded { command, author, proposer } = match request::decode(raw, release, Some(hash)) {
            Err(EntryError::V2Key { .. }) if v2_at_start.is_some() => Decoded::nothing(),
            decoded => decoded.map_err(refused)?,
        };
        let v2 = match v2_at_start.as_deref_mut() {
            Some(at_start) if index > start_index => Some(v2_in_log.get_or_insert_with(|| at_start.clone())),
            at_start => at_start,
        };
        if index <= start_index && is_listed {
            roster.confirm(&command);
        }
        let (mut command, records) = match index <= start_index && is_listed {
            true => (request::nothing(), 0),
            false => roster.decide_and_count(command, release),
        };
        let v2_command = v2.map(|v2| v2.entry(raw, records, release)).transpose().map_err(refused)?.flatten();
        if index <= start_index {
            members.clone_from(roster.members());
            continue;
        }
        // The store counts the v2 records of a change of members itself.
        let proposal = if let Some(command) = v2_command.filter(|_| command == request::nothing()) {
            Proposal::new(proposer.unwrap_or(Provenance::Converted(index)), command, author)
        } else {
            if let Command::LeaseGrant(lease) = &mut command {
                lease.ttl = lease.ttl.max(replay.ttl_min);
            }
            // The proposer may receive this entry from a Quorate leader. It must find its result there, as in
            // `translate`. Otherwise it would propose the command again after the switch.
            let proposed = proposer.map(|provenance| Proposal::new(provenance, command.clone(), author.clone()));
            let (command, author) = access.decide(command, author, release);
            proposed.unwrap_or(Proposal::new(Provenance::Converted(index), command, author))
        };
        if let Operation::V3(command) = &proposal.operation
            && index <= log.hard_state.commit
        {
            committed.get_or_insert_with(|| members.clone()).apply(command);
        }
        entries.push(checked(entry(Term(raw.term), index, &proposal)).map_err(refused)?);
    }
    Release::parse("cluster", &version)?;
    // etcd's configuration follows the records when a change is applied, which it is once it is committed.
    let configured = committed.as_ref().unwrap_or(&members);
    let (cluster, member) = (log.cluster, log.member);
    if configured.get(member).is_none() && !configured.is_removed(member) {
        return Err(Unsupported(format!("the log belongs to member {member}, which is not in the member list")));
    }
    let incarnation = incarnation(cluster, member);
    let recovered = Recovered {
        identity: Identity { cluster, member, incarnation, recovery_state: RecoveryState::Normal },
        hard_state: log.hard_state,
        start_index,
        start_term,
        config: configured.configuration_in_etcd(cluster, self::incarnation),
        entries,
        generation: Generation::first(incarnation),
    };
    Ok(Conversion { members, log: recovered })
}

/// The incarnation of a member's disk when it converts etcd's data. It follows from the IDs, so all members know each
/// other's from the start.
#[must_use]
pub fn incarnation(cluster: ClusterId, member: NodeId) -> Incarnation {
    let mut digest = Sha256::new();
    digest.update("quorate takes over etcd");
    digest.update(cluster.0.to_be_bytes());
    digest.update(member.0.to_be_bytes());
    let digest = digest.finalize();
    // 0 stands for an incarnation that nobody has.
    Incarnation(u64::from_be_bytes(digest[..8].try_into().expect("a SHA-256 digest has 32 bytes")).max(1))
}

/// Returns the entry of Quorate's log that takes the place of etcd's entry `index`.
fn entry(term: Term, index: LogIndex, proposal: &Proposal) -> Entry {
    Entry { term, index, payload: Payload::Command(codec::encode(proposal)) }
}

/// Refuses an entry that the store could not decode, such as a txn of tens of millions of operations.
fn checked(entry: Entry) -> Result<Entry, EntryError> {
    /// Decoding fails only for lack of memory, and the codec has enough for any value of up to 72 MiB.
    const UNCHECKED_BYTES_MAX: usize = 1 << 20;
    if let Payload::Command(bytes) = &entry.payload
        && bytes.len() > UNCHECKED_BYTES_MAX
        && let Err(error) = codec::decode::<Proposal>(bytes.0.clone())
    {
        return Err(EntryError::Request(error.into()));
    }
    Ok(entry)
}

#[cfg(test)]
mod replay_tests;
#[cfg(test)]
mod tests;
