//! `reference`: compares the members with a simple reference store. The reference store processes each committed
//! command once. It authorizes the command with the reference monitor, checks it against the alarms, and executes it on
//! the sequential model. Every member must have the same results, revisions, compacted revisions and alarms.
//!
//! This file also checks two other oracles:
//! - `compaction`: automatic compaction keeps the configured amount of history, and never lowers the compacted
//!   revision. Without a retention, it needs a limit that is near, and keeps the last minute (`reference/settings.rs`).
//! - `lease`: a lease expires if it is not renewed, but not early (`reference/lifetimes.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_core::auth::{AuthCommand, Author};
use quorate_core::command::{Command, Origin, Outcome};
use quorate_core::entry::{Entry, Payload};
use quorate_core::error::Error;
use quorate_core::format::codec;
use quorate_core::operation::OperationResult::{self, V3};
use quorate_core::operation::{Operation, Proposal};
use quorate_core::replica::AutoCompaction;
use quorate_core::request::{Alarm, AlarmKind, RequestOp, ResponseOp, TxnRequest, TxnResult};
use quorate_core::store::View;
use quorate_core::store::io::Applied;
use quorate_core::v2::Reply;
use quorate_core::{Blob, BootId, LeaseId, LogIndex, NodeId, Revision, Ttl};
use quorate_jepsen::auth::{Access, Monitor};
use quorate_jepsen::model::Model;

use super::sequence::Sequence;
use super::tenants;
use super::v2::{self, V2};
use super::{Oracle, Verdict, Violation};
use crate::devices::name::Name;
use crate::devices::time::Nanos;

mod etcd;
mod lifetimes;
mod quotas;
pub(crate) mod restores;
mod rows;
pub(crate) mod settings;

pub(crate) use lifetimes::Lifetimes;

/// The result of a command.
type Result<T = Outcome> = std::result::Result<T, Error>;

/// Password hashes by user; `None` for a user without a password.
type Passwords = BTreeMap<String, Option<String>>;

/// The state after an entry.
#[derive(Clone, Debug)]
struct State {
    revision: Revision,
    compacted: Revision,
    monitor: Arc<Monitor>,
    v2: Arc<v2::Model>,
    passwords: Arc<Passwords>,
    alarms: Arc<BTreeSet<Alarm>>,
    leases: Arc<BTreeSet<LeaseId>>,
    ttls: Arc<BTreeMap<LeaseId, Ttl>>,
    limits: Arc<quotas::Limits>,
}

/// A session of a user.
#[derive(Clone, Debug)]
pub(crate) struct Session {
    /// The user.
    pub user: String,
    /// The entry that opened it.
    pub opened: LogIndex,
    /// The entry that closed it.
    pub closed: Option<LogIndex>,
    /// The hash of the user's password when it was opened.
    hash: Option<String>,
}

/// An automatic compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AutomaticCompaction {
    /// The new compacted revision.
    pub at: Revision,
    /// The revision of the store at that time.
    pub revision: Revision,
}

/// The reference store, with the states and results that members are compared against.
#[derive(Debug)]
pub(crate) struct Reference {
    settings: settings::Settings,
    /// Records which keys are attached to which lease.
    tracks_leases: bool,
    model: Model,
    monitor: Monitor,
    passwords: Arc<Passwords>,
    /// The changes of users and roles, without passwords, each with its entry.
    auth_changes: Vec<(LogIndex, AuthCommand)>,
    /// By token.
    sessions: BTreeMap<String, Session>,
    /// All tokens, in the order of the log.
    tokens: Vec<String>,
    alarms: Arc<BTreeSet<Alarm>>,
    leases: Arc<BTreeSet<LeaseId>>,
    /// The granted TTL of each of the `leases`.
    ttls: Arc<BTreeMap<LeaseId, Ttl>>,
    limits: Arc<quotas::Limits>,
    pub(crate) restores: restores::Restores,
    /// The sizes of the changes, if the run has prefix quotas.
    usage: Option<tenants::Model>,
    is_downgrading: bool,
    /// Executes the v2 commands.
    pub(crate) v2: V2,
    /// How long the log lets each lease live.
    pub lifetimes: Lifetimes,
    /// The entries that raise a NOSPACE alarm, and the member that each names.
    no_space_alarms: Vec<(LogIndex, NodeId)>,
    /// The changes of the membership that authentication has denied.
    pub(crate) denied_changes: BTreeSet<LogIndex>,
    deduplication: Deduplication,
    /// The state before the first entry. Any member may start without a state.
    empty: State,
    /// The state after each entry.
    states: Sequence<State>,
    /// The results of commands.
    results: BTreeMap<Origin, (LogIndex, Result<OperationResult>)>,
    /// When each revision was committed.
    committed_at: Sequence<Nanos>,
    /// The keys of each lease, from an entry on.
    attached: BTreeMap<LeaseId, Vec<(LogIndex, Vec<Blob>)>>,
    /// The leases that have keys now.
    with_keys: BTreeSet<LeaseId>,
    /// The logical bytes after an entry, and the first member that published them.
    bytes: BTreeMap<LogIndex, (u64, usize)>,
    /// The number of results that were compared.
    pub compared: u64,
    /// The number of commands that were denied to users.
    pub denied: u64,
    /// The number of commands that alarms stopped.
    pub stopped: u64,
    /// The number of alarms that were raised.
    pub raised: u64,
    /// The number of alarms that were cleared.
    pub(crate) cleared: u64,
}

impl Reference {
    /// An empty store with this mode of automatic compaction.
    #[must_use]
    pub(crate) fn new(mode: Option<AutoCompaction>, tracks_leases: bool) -> Self {
        let empty = State {
            revision: Revision(1),
            compacted: Revision(-1),
            monitor: Arc::default(),
            v2: Arc::default(),
            passwords: Arc::default(),
            alarms: Arc::default(),
            leases: Arc::default(),
            ttls: Arc::default(),
            limits: Arc::default(),
        };
        Self {
            settings: settings::Settings::new(mode),
            tracks_leases,
            model: Model::default(),
            monitor: Monitor::default(),
            passwords: Arc::default(),
            auth_changes: Vec::new(),
            sessions: BTreeMap::new(),
            tokens: Vec::new(),
            alarms: Arc::default(),
            leases: Arc::default(),
            ttls: Arc::default(),
            limits: Arc::default(),
            restores: restores::Restores::default(),
            usage: None,
            is_downgrading: false,
            v2: V2::default(),
            lifetimes: Lifetimes::default(),
            no_space_alarms: Vec::new(),
            denied_changes: BTreeSet::new(),
            deduplication: Deduplication::default(),
            empty: empty.clone(),
            states: Sequence::of(0, empty),
            results: BTreeMap::new(),
            committed_at: Sequence::new(2),
            attached: BTreeMap::new(),
            with_keys: BTreeSet::new(),
            bytes: BTreeMap::new(),
            compared: 0,
            denied: 0,
            stopped: 0,
            raised: 0,
            cleared: 0,
        }
    }

    /// The last entry that any member knows to be committed.
    #[must_use]
    pub(crate) fn last_committed(&self) -> LogIndex {
        LogIndex(self.states.next() - 1)
    }

    /// The states from one entry through another that a member may have had. Of the pruned ones, only the empty state
    /// counts.
    pub(crate) fn states(&self, from: LogIndex, through: LogIndex) -> impl Iterator<Item = LogIndex> {
        let known = from.0.max(self.states.first())..=through.0;
        let empty = (from == LogIndex(0) && !known.contains(&0)).then_some(from);
        empty.into_iter().chain(known.map(LogIndex))
    }

    /// The store's revision after the entry, and its compacted revision.
    #[must_use]
    pub(crate) fn revisions(&self, at: LogIndex) -> (Revision, Revision) {
        (self.state(at).revision, self.state(at).compacted)
    }

    /// Users and roles after the entry.
    #[must_use]
    pub(crate) fn monitor(&self, at: LogIndex) -> &Monitor {
        &self.state(at).monitor
    }

    /// Returns the keys and leases after the last committed entry.
    pub(crate) fn model(&self) -> &Model {
        &self.model
    }

    /// Returns the v2 keys after the entry.
    pub(crate) fn v2_model(&self, at: LogIndex) -> Arc<v2::Model> {
        Arc::clone(&self.state(at).v2)
    }

    /// The hash of a user's password after the entry.
    #[must_use]
    pub(crate) fn password_hash(&self, user: &str, at: LogIndex) -> Option<&String> {
        self.state(at).passwords.get(user)?.as_ref()
    }

    /// Returns the entry and the logical bytes of each state that members have published, from one entry through another.
    pub(crate) fn sizes(&self, from: LogIndex, through: LogIndex) -> impl Iterator<Item = (LogIndex, u64)> {
        let shown = (from <= through).then(|| self.bytes.range(from..=through));
        shown.into_iter().flatten().map(|(at, (bytes, _))| (*at, *bytes))
    }

    /// Returns the part of each of the [`Reference::sizes`] that can make a v3 write exceed the quota. While
    /// authentication is enabled, that excludes the v2 data.
    pub(crate) fn v3_sizes(&self, from: LogIndex, through: LogIndex) -> impl Iterator<Item = (LogIndex, u64)> {
        let exempt = |at| if self.monitor(at).enabled { self.state(at).v2.bytes() } else { 0 };
        self.sizes(from, through).map(move |(at, bytes)| (at, bytes - exempt(at)))
    }

    /// Whether this alarm was on after the entry.
    #[must_use]
    pub(crate) fn has_alarm(&self, alarm: Alarm, at: LogIndex) -> bool {
        self.alarms_at(at).contains(&alarm)
    }

    /// The entries since the last call that raise a NOSPACE alarm, and the member that each names.
    pub(crate) fn take_no_space_alarms(&mut self) -> Vec<(LogIndex, NodeId)> {
        std::mem::take(&mut self.no_space_alarms)
    }

    /// Whether an alarm of this kind was on after the entry.
    #[must_use]
    pub(crate) fn is_alarmed(&self, kind: AlarmKind, at: LogIndex) -> bool {
        self.alarms_at(at).iter().any(|alarm| alarm.kind == kind)
    }

    /// Whether an entry after `from`, up to `through`, has made this change of users and roles. Passwords are not compared.
    #[must_use]
    pub(crate) fn has_auth_change(&self, command: &AuthCommand, from: LogIndex, through: LogIndex) -> bool {
        let command = without_password(command);
        let later = self.auth_changes.iter().rev().take_while(|(at, _)| *at > from);
        later.filter(|(at, _)| *at <= through).any(|(_, made)| *made == command)
    }

    /// The session of a token, open or closed.
    #[must_use]
    pub(crate) fn session(&self, token: &str) -> Option<&Session> {
        self.sessions.get(token)
    }

    /// The tokens of all sessions that were opened up to this entry, except the first `known` ones.
    pub(crate) fn tokens(&self, known: usize, through: LogIndex) -> impl Iterator<Item = &str> {
        let tokens = self.tokens[known..].iter().map(String::as_str);
        tokens.take_while(move |token| self.sessions[*token].opened <= through)
    }

    /// The keys of a lease after the entry.
    #[must_use]
    pub(crate) fn attached(&self, lease: LeaseId, at: LogIndex) -> &[Blob] {
        let Some(history) = self.attached.get(&lease) else { return &[] };
        let known = history.partition_point(|(since, _)| *since <= at);
        if known == 0 { &[] } else { &history[known - 1].1 }
    }

    /// The keys of all leases after the entry.
    #[must_use]
    pub(crate) fn all_attached(&self, at: LogIndex) -> Vec<Blob> {
        self.attached.keys().flat_map(|lease| self.attached(*lease, at)).cloned().collect()
    }

    /// The leases that existed after the entry.
    #[must_use]
    pub(crate) fn leases(&self, at: LogIndex) -> &BTreeSet<LeaseId> {
        &self.state(at).leases
    }

    /// Executes committed entries on the reference store. Returns the automatic compactions among them.
    ///
    /// # Errors
    /// An automatic compaction removes too much history, or a member was denied its own command.
    pub(crate) fn check_commit(
        &mut self,
        now: Nanos,
        entries: &[Entry],
    ) -> std::result::Result<Vec<AutomaticCompaction>, Violation> {
        let mut compactions = Vec::new();
        for entry in entries {
            if entry.index <= self.last_committed() {
                continue;
            }
            if let Payload::Command(bytes) = &entry.payload {
                let Proposal { provenance, operation, author, .. } = codec::decode(bytes.0.clone())
                    .map_err(|error| Oracle::Reference.violation(format!("entry {}: {error}", entry.index)))?;
                let origin = Origin::from(provenance);
                if provenance.is_in_etcd() || self.deduplication.admit(origin, entry.index) {
                    #[deny(clippy::wildcard_enum_match_arm)]
                    let result = match operation {
                        Operation::V3(command) if provenance.is_in_etcd() => {
                            self.execute_as_etcd(now, &author, command, entry.index)?.map(V3)
                        }
                        Operation::V3(command) => {
                            let before = self.model.compacted();
                            let result = self.execute(&author, &command, entry.index);
                            if result.is_ok() {
                                self.lifetimes.check_command(now, &command)?;
                            }
                            if let (Author::Member, Command::Compact { revision: at }, Ok(_)) =
                                (&author, &command, &result)
                            {
                                self.check_compaction(now, *at, before)?;
                                compactions.push(AutomaticCompaction { at: *at, revision: self.model.revision() });
                            }
                            if is_of_members(&command)
                                && matches!(result, Err(Error::UserEmpty | Error::PermissionDenied))
                            {
                                let text =
                                    format!("entry {}: a member was denied its own command: {command:?}", entry.index);
                                return Err(Oracle::Reference.violation(text));
                            }
                            result.map(V3)
                        }
                        Operation::V2(_) | Operation::Quota(_) if let Some(refusal) = self.restores.refusal() => {
                            Err(refusal)
                        }
                        Operation::V2(command) => {
                            let is_on = |kind| self.alarms.iter().any(|alarm| alarm.kind == kind);
                            self.v2.execute(now, &command, (is_on(AlarmKind::Corrupt), is_on(AlarmKind::NoSpace)))?
                        }
                        // The archive's oracle checks the effects.
                        Operation::Archive(_) => Ok(V3(Outcome::Done)),
                        Operation::Quota(command) => self.authorize_root(&author).map(|()| {
                            OperationResult::Quota(quotas::execute(Arc::make_mut(&mut self.limits), *command))
                        }),
                        Operation::Restore(command) => match self.authorize_root(&author) {
                            Ok(()) => self.execute_restore(now, *command, entry.index)?,
                            Err(error) => Err(error),
                        },
                        Operation::Override(command) => self.authorize_root(&author).map(|()| {
                            self.execute_override(*command, entry.index);
                            V3(Outcome::Done)
                        }),
                        Operation::Bump(_) => {
                            return Err(Oracle::Reference
                                .violation("a cluster that has lost nothing bumps its revision".to_owned()));
                        }
                        other => {
                            return Err(Oracle::Reference.violation(format!("the model lacks {other:?}")));
                        }
                    };
                    self.results.insert(origin, (entry.index, result));
                }
            }
            self.record_state(now, entry.index);
        }
        Ok(compactions)
    }

    fn execute(&mut self, author: &Author, command: &Command, at: LogIndex) -> Result {
        let attached = |lease| self.model.kv().attached(lease).cloned().collect();
        self.monitor.check(author, command, &attached).inspect_err(|_| {
            self.denied += 1;
            self.denied_changes.extend(matches!(command, Command::Members(_)).then_some(at));
        })?;
        let changes_users = match command {
            Command::Auth(AuthCommand::OpenSession { .. }) => self.restores.is_awaited,
            command => matches!(command, Command::Auth(_)),
        };
        if let Some(refusal) = self.restores.refusal().filter(|_| is_stopped_by_corrupt(command) || changes_users) {
            return Err(refusal);
        }
        let alarms = &self.alarms;
        if is_stopped_by_corrupt(command) && alarms.iter().any(|alarm| alarm.kind == AlarmKind::Corrupt) {
            self.stopped += 1;
            return Err(Error::Corrupt);
        }
        if may_put(command) && alarms.iter().any(|alarm| alarm.kind == AlarmKind::NoSpace) {
            self.stopped += 1;
            return Err(Error::NoSpace);
        }
        match command {
            Command::Auth(command) => self.change_users(command, at),
            Command::RaiseAlarm(alarm) => {
                if alarm.kind == AlarmKind::NoSpace {
                    self.no_space_alarms.push((at, alarm.member));
                }
                if Arc::make_mut(&mut self.alarms).insert(*alarm) {
                    self.raised += 1;
                }
                Ok(Outcome::Alarms(vec![*alarm]))
            }
            Command::ClearAlarm(alarm) => {
                let is_on = Arc::make_mut(&mut self.alarms).remove(alarm);
                self.cleared += u64::from(is_on);
                Ok(Outcome::Alarms(if is_on { vec![*alarm] } else { Vec::new() }))
            }
            Command::LeaseGrant(_) | Command::LeaseRevoke(_) | Command::LeaseExpire(_) => {
                let outcome = self.model.apply(command)?;
                self.leases = Arc::new(self.model.leases().keys().copied().collect());
                self.ttls = Arc::new(self.model.leases().clone());
                Ok(outcome)
            }
            Command::Downgrade(Some(_)) if self.is_downgrading => Err(Error::DowngradeInProcess),
            Command::Downgrade(target) => {
                self.is_downgrading = target.is_some();
                Ok(Outcome::Done)
            }
            other => self.model.apply(other),
        }
    }

    fn authorize_root(&self, author: &Author) -> Result<()> {
        match author {
            Author::Member => Ok(()),
            Author::User { name, .. } => self.monitor.authorize(Some(name), Access::Root),
            Author::Nobody => self.monitor.authorize(None, Access::Root),
        }
    }

    fn change_users(&mut self, command: &AuthCommand, at: LogIndex) -> Result {
        self.monitor.change(command)?;
        self.auth_changes.push((at, without_password(command)));
        match command {
            AuthCommand::OpenSession { name, secret, .. } => {
                let hash = self.passwords.get(name).cloned().flatten();
                let session = Session { user: name.clone(), opened: at, closed: None, hash };
                self.tokens.push(format!("{secret}.{at}"));
                self.sessions.insert(format!("{secret}.{at}"), session);
                return Ok(Outcome::SessionOpened(at));
            }
            AuthCommand::UserAdd { name, password, no_password } => {
                Arc::make_mut(&mut self.passwords).insert(name.clone(), password.clone().filter(|_| !no_password));
            }
            AuthCommand::UserDelete(name) => {
                Arc::make_mut(&mut self.passwords).remove(name);
                self.close(at, |session| session.user == *name);
            }
            AuthCommand::UserChangePassword { name, password } => {
                if let Some(known @ Some(_)) = Arc::make_mut(&mut self.passwords).get_mut(name) {
                    known.clone_from(password);
                }
                self.close(at, |session| session.user == *name);
            }
            AuthCommand::Disable => self.close(at, |_| true),
            _ => {}
        }
        Ok(Outcome::Done)
    }

    fn close(&mut self, at: LogIndex, ends: impl Fn(&Session) -> bool) {
        for session in self.sessions.values_mut().filter(|session| session.closed.is_none() && ends(session)) {
            session.closed = Some(at);
        }
    }

    /// Forgets the states before this entry: no member can come back to them, and no response depends on them.
    pub(crate) fn prune(&mut self, before: LogIndex) {
        self.states.prune(before.0);
        let compacted = self.state(LogIndex(self.states.first())).compacted;
        self.usage.iter_mut().for_each(|usage| usage.prune(compacted.0));
        self.bytes = self.bytes.split_off(&before);
        self.results.retain(|_, (index, _)| *index >= before);
        self.attached.retain(|_, history| {
            let known = history.partition_point(|(since, _)| *since <= before);
            history.drain(..known.saturating_sub(1));
            history.len() > 1 || history.first().is_some_and(|(since, keys)| *since > before || !keys.is_empty())
        });
        self.committed_at.prune(self.model.compacted().0.max(0).unsigned_abs());
        self.model.discard_before(self.model.compacted());
        self.deduplication.prune();
    }

    /// Forgets the v2 writes that were sent before `lost`, and the v2 events that no remaining state has.
    pub(super) fn prune_v2(&mut self, lost: Nanos) {
        self.v2.prune(lost, &self.v2_model(LogIndex(self.states.first())));
    }

    /// Records the state after entry `at`.
    fn record_state(&mut self, now: Nanos, at: LogIndex) {
        while self.committed_at.next() <= self.model.revision().0.unsigned_abs() {
            self.committed_at.push(now);
        }
        let State { revision: before, monitor, .. } = self.states.last().expect("never empty");
        let monitor = if **monitor == self.monitor { Arc::clone(monitor) } else { Arc::new(self.monitor.clone()) };
        let before = *before;
        if self.model.revision() > before && self.tracks_leases {
            self.record_attached(at);
        }
        self.record_usage(before);
        self.states.push(State {
            revision: self.model.revision(),
            compacted: self.model.compacted(),
            monitor,
            v2: Arc::clone(&self.v2.model),
            passwords: Arc::clone(&self.passwords),
            alarms: Arc::clone(&self.alarms),
            leases: Arc::clone(&self.leases),
            ttls: Arc::clone(&self.ttls),
            limits: Arc::clone(&self.limits),
        });
    }

    fn record_attached(&mut self, at: LogIndex) {
        let kv = self.model.kv();
        let with_keys: BTreeSet<LeaseId> = kv.leases_with_keys().collect();
        for &lease in with_keys.union(&self.with_keys) {
            let history = self.attached.entry(lease).or_default();
            let last = history.last().map_or(&[][..], |(_, keys)| keys);
            if !kv.attached(lease).eq(last.iter()) {
                history.push((at, kv.attached(lease).cloned().collect()));
            }
        }
        self.with_keys = with_keys;
    }

    /// Checks the results of a batch that a member has applied.
    ///
    /// # Errors
    /// The results differ from the reference.
    pub(crate) fn check_applied(&mut self, member: usize, applied: &Applied) -> Verdict {
        let at = applied.index;
        let fail =
            |what: String| Err(Oracle::Reference.violation(format!("{member} at {at}: {what}", member = Name(member))));
        let &State { revision, compacted, .. } = self.state(at);
        let alarms = self.alarms_at(at);
        if (applied.revision, applied.compacted) != (revision, compacted) {
            let found = (applied.revision, applied.compacted);
            return fail(format!("revision and compacted revision are {found:?}, not {:?}", (revision, compacted)));
        }
        if let Some(found) = &applied.alarms
            && !found.iter().eq(alarms.iter())
        {
            return fail(format!("alarms are {found:?}, not {alarms:?}"));
        }
        for (provenance, result) in &applied.results {
            let origin = Origin::from(*provenance);
            let Some((index, expected)) = self.results.get(&origin) else {
                return fail(format!("the result of {origin:?} is {result:?}, but the log has no such command"));
            };
            self.compared += 1;
            if !is_same_result(result, expected) {
                return fail(format!("the result of entry {index} is {result:?}, not {expected:?}"));
            }
        }
        Ok(())
    }

    /// Checks a state that a member has published.
    ///
    /// # Errors
    /// It differs from the reference, or from the state that another member has published.
    pub(crate) fn check_published(&mut self, member: usize, at: LogIndex, view: &View) -> Verdict {
        let fail =
            |what: String| Err(Oracle::Reference.violation(format!("{member} at {at}: {what}", member = Name(member))));
        let &State { revision, compacted, .. } = self.state(at);
        let alarms = self.alarms_at(at);
        if (view.revision(), view.compacted()) != (revision, compacted) {
            let found = (view.revision(), view.compacted());
            return fail(format!(
                "publishes revision and compacted revision {found:?}, not {:?}",
                (revision, compacted)
            ));
        }
        if !view.alarms().eq(alarms.iter().copied()) {
            let found: Vec<Alarm> = view.alarms().collect();
            return fail(format!("publishes the alarms {found:?}, not {alarms:?}"));
        }
        let monitor = self.monitor(at);
        if (view.auth().is_enabled(), view.auth().revision()) != (monitor.enabled, monitor.revision()) {
            let found = (view.auth().is_enabled(), view.auth().revision());
            let expected = (monitor.enabled, monitor.revision());
            return fail(format!("authentication and its revision are {found:?}, not {expected:?}"));
        }
        if !view.quotas().all().iter().map(|rule| (&rule.scope, &rule.limit_bytes)).eq(self.limits(at)) {
            return fail(format!("publishes the prefix quotas {:?}, not {:?}", view.quotas(), self.limits(at)));
        }
        if view.overrides() != self.overrides(at) {
            return fail(format!("publishes the settings {:?}, not {:?}", view.overrides(), self.overrides(at)));
        }
        V2::check_published(member, view, &self.state(at).v2)?;
        let bytes = view.logical_bytes();
        self.observe_size(at, bytes);
        let (first, by) = *self.bytes.entry(at).or_insert((bytes, member));
        if bytes != first {
            return fail(format!("counts {bytes} logical bytes, {by} counted {first}", by = Name(by)));
        }
        Ok(())
    }

    /// Whether there are any leases.
    #[must_use]
    pub(crate) fn has_leases(&self) -> bool {
        !self.model.leases().is_empty()
    }

    /// Checks that all leases have expired. Call it only after no lease has been renewed for longer than the longest
    /// TTL.
    ///
    /// # Errors
    /// A lease still exists.
    pub(crate) fn check_leases_expired(&self) -> Verdict {
        let Some((lease, ttl)) = self.model.leases().first_key_value() else { return Ok(()) };
        let text = format!("lease {lease}, granted for {} s and no longer renewed, has not expired", ttl.0);
        Err(Oracle::Lease.suspicion(text))
    }

    fn state(&self, at: LogIndex) -> &State {
        if at == LogIndex(0) {
            return &self.empty;
        }
        self.states.get(at.0).unwrap_or_else(|| panic!("the state after {at} is not known yet, or pruned"))
    }

    /// The alarms that were on after the entry.
    #[must_use]
    pub(crate) fn alarms_at(&self, at: LogIndex) -> &BTreeSet<Alarm> {
        &self.state(at).alarms
    }
}

impl Session {
    /// Whether it was open after the entry.
    #[must_use]
    pub(crate) fn is_open(&self, at: LogIndex) -> bool {
        self.opened <= at && self.closed.is_none_or(|closed| at < closed)
    }

    /// Whether its user's password had this hash when it was opened.
    #[must_use]
    pub(crate) fn had_hash(&self, hash: &str) -> bool {
        self.hash.as_deref() == Some(hash)
    }
}

/// Returns `command` without the password or its hash.
fn without_password(command: &AuthCommand) -> AuthCommand {
    let mut command = command.clone();
    if let AuthCommand::UserAdd { password, .. } | AuthCommand::UserChangePassword { password, .. } = &mut command {
        *password = None;
    }
    command
}

/// Whether it is a command that only members propose, by themselves.
fn is_of_members(command: &Command) -> bool {
    matches!(
        command,
        Command::LeaseExpire(_) | Command::LeaseCheckpoint(_) | Command::Publish(_) | Command::RaiseFeatureLevel(_)
    )
}

/// Whether the CORRUPT alarm stops this command.
fn is_stopped_by_corrupt(command: &Command) -> bool {
    match command {
        Command::DeleteRange(_)
        | Command::Txn(_)
        | Command::Compact { .. }
        | Command::LeaseRevoke(_)
        | Command::LeaseExpire(_) => true,
        other => may_put(other),
    }
}

/// Whether a command may add data. The NOSPACE alarm stops it then.
fn may_put(command: &Command) -> bool {
    fn has_put(txn: &TxnRequest) -> bool {
        txn.success.iter().chain(&txn.failure).any(|op| match op {
            RequestOp::Put(_) => true,
            RequestOp::Txn(inner) => has_put(inner),
            RequestOp::Range(_) | RequestOp::DeleteRange(_) => false,
        })
    }
    match command {
        Command::Put(_) | Command::LeaseGrant(_) => true,
        Command::Txn(txn) => has_put(txn),
        _ => false,
    }
}

fn is_same_result(given: &Result<OperationResult>, expected: &Result<OperationResult>) -> bool {
    match (given, expected) {
        (Ok(V3(Outcome::Txn(given))), Ok(V3(Outcome::Txn(expected)))) => {
            without_nested_revisions(given.clone()) == without_nested_revisions(expected.clone())
        }
        // The oracle `membership` checks the results of membership changes.
        (_, Ok(V3(Outcome::Done))) if is_membership(given) => true,
        // The oracle `v2` checks the results of v2 writes.
        (Ok(OperationResult::V2(given)), Ok(V3(Outcome::Done))) => matches!(**given, Reply::Written(..)),
        (Ok(OperationResult::Restore(given)), Ok(OperationResult::Restore(expected))) => {
            restores::is_same_status(given, expected)
        }
        _ => given == expected,
    }
}

fn is_membership(given: &Result<OperationResult>) -> bool {
    match given {
        Ok(result) => matches!(result, V3(Outcome::Members(_))),
        Err(error) => matches!(
            error,
            Error::MemberExists
                | Error::PeerUrlExists
                | Error::MemberNotFound
                | Error::NotEnoughStarted
                | Error::MemberNotLearner
                | Error::LearnerNotReady
                | Error::TooManyLearners
                | Error::Unhealthy
                | Error::BadMemberUrls
        ),
    }
}

/// The revision of a nested txn is not sent to clients, so members need not agree on it.
fn without_nested_revisions(mut txn: TxnResult) -> TxnResult {
    for response in &mut txn.responses {
        if let ResponseOp::Txn(inner) = response {
            inner.revision = Revision(0);
            *inner = without_nested_revisions(inner.clone());
        }
    }
    txn
}

/// Admits each proposal once. The rule is part of the replicated state. The store remembers each member's eight most
/// recently seen boots, and the last 1024 sequence numbers of each boot. It rejects older proposals.
#[derive(Debug, Default)]
struct Deduplication {
    seen: BTreeSet<Origin>,
    /// By member and boot: the last entry, and the highest sequence number.
    boots: BTreeMap<NodeId, BTreeMap<BootId, (LogIndex, u64)>>,
    retired: BTreeSet<(NodeId, BootId)>,
}

impl Deduplication {
    /// Forgets the proposals that are refused by their sequence number alone.
    fn prune(&mut self) {
        let Self { seen, boots, .. } = self;
        seen.retain(|origin| {
            let boot = boots.get(&origin.member).and_then(|boots| boots.get(&origin.boot_id));
            boot.is_some_and(|(_, highest)| *highest - origin.sequence < 1024)
        });
    }

    fn admit(&mut self, origin: Origin, at: LogIndex) -> bool {
        if self.retired.contains(&(origin.member, origin.boot_id)) {
            return false;
        }
        let boots = self.boots.entry(origin.member).or_default();
        if !boots.contains_key(&origin.boot_id) && boots.len() == 8 {
            let oldest = *boots.iter().min_by_key(|(_, (last, _))| *last).expect("eight boots").0;
            boots.remove(&oldest);
            self.retired.insert((origin.member, oldest));
        }
        let (last, highest) = boots.entry(origin.boot_id).or_insert((at, origin.sequence));
        *highest = (*highest).max(origin.sequence);
        if *highest - origin.sequence >= 1024 || !self.seen.insert(origin) {
            return false;
        }
        *last = at;
        true
    }
}
