//! An operator of the cluster: changes users, roles, prefix quotas and settings, frees space, clears alarms, compares hashes
//! and defragments.

use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::time::Duration;

use quorate_core::auth::{Allows, AuthCommand, Permission};
use quorate_core::error::Error;
use quorate_core::overrides::{self, Change, Quota, Retention};
use quorate_core::request::{DeleteRangeRequest, KeyRange, PutRequest, RequestOp, TxnRequest};
use quorate_core::rng::Rng;
use quorate_core::{Blob, LeaseId, NodeId, Revision, Ttl, quota};
use quorate_jepsen::history::Op;

use super::background_task::BackgroundTask;
use super::caller::Caller;
use super::credentials::{Credentials, PASSWORDS, ROOT, ROOT_PASSWORD, USERS};
use crate::devices::reseed::reseeded;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::plan::call::CallError;
use crate::plan::draw::{below, one_of};
use crate::plan::swarm::policies::Policies;

/// Roles beside root.
const ROLES: [&str; 3] = ["r0", "r1", "r2"];

/// A request of an operator.
#[derive(Clone, Debug)]
pub(crate) enum Task {
    /// An operation of the history.
    Op(Op),
    /// A request that is not about keys.
    Background(BackgroundTask),
}

/// Leases that are granted one after the other, and expire together.
#[derive(Clone, Debug, Default)]
struct LeaseBurst {
    /// How many leases are still to be granted.
    missing: u64,
    ttl: Ttl,
    /// Leases that have no key yet.
    granted: Vec<LeaseId>,
    /// Keys that were attached in this burst.
    keys: u64,
}

/// Puts in one txn.
const PUTS_PER_TXN: usize = 100;

/// An operator.
#[derive(Clone, Debug)]
pub(crate) struct Operator {
    rng: Rng,
    policies: Policies,
    /// The stream for changes of the settings, if the operator makes any.
    settings_rng: Option<Rng>,
    keys: u64,
    /// The member that it talks to, and its request in flight.
    pub caller: Caller,
    /// The root user's session.
    pub credentials: Credentials,
    /// Commands that set up users and roles, in order. They come before everything else.
    setup_commands: VecDeque<AuthCommand>,
    /// Members with an active alarm, as far as the operator knows.
    pub alarms: Vec<NodeId>,
    /// The present burst of leases.
    burst: LeaseBurst,
    /// A comparison of all members' hashes: the revision, and the member to ask next.
    hash_round: Option<(Revision, usize)>,
}

impl Operator {
    /// An operator under these policies. Clients use `keys` keys.
    #[must_use]
    pub(crate) fn new(rng: Rng, policies: Policies, keys: u64) -> Self {
        let credentials = Credentials::of_root(rng.split(1));
        let setup_commands = if policies.auth { setup_commands(keys, policies) } else { VecDeque::new() };
        let mut settings_rng = rng.split(2);
        // Other runs have clients that tolerate neither a refusal nor an automatic compaction.
        let has_settings = policies.quota_bytes.is_some() || policies.auto_compaction.is_some();
        Self {
            settings_rng: (has_settings && settings_rng.chance(1, 2)).then_some(settings_rng),
            rng,
            policies,
            keys,
            caller: Caller::new(0),
            credentials,
            setup_commands,
            alarms: Vec::new(),
            burst: LeaseBurst::default(),
            hash_round: None,
        }
    }

    /// Replaces the random stream.
    pub(crate) fn reseed(&mut self, sample: u64) {
        self.rng = reseeded(&self.rng, sample);
        self.credentials.reseed(sample);
        self.settings_rng = self.settings_rng.as_ref().map(|rng| reseeded(rng, sample));
    }

    /// Draws the next request. `newest` is the highest revision that any client was told.
    pub(crate) fn step(&mut self, newest: Revision, members: usize) -> Task {
        if let Some(command) = self.setup_commands.front() {
            return Task::Background(BackgroundTask::Change(command.clone()));
        }
        if let Some(task) = self.next_burst_task() {
            return task;
        }
        if let Some((revision, member)) = self.hash_round.filter(|(_, member)| *member < members) {
            self.caller.member = member;
            self.hash_round = Some((revision, member + 1));
            return Task::Background(BackgroundTask::HashKv(Some(revision)));
        }
        self.hash_round = None;
        if let Some(command) = self.change_settings() {
            return Task::Background(BackgroundTask::Override(command));
        }
        if !self.alarms.is_empty() || (self.policies.quota_bytes.is_some() && self.rng.chance(1, 8)) {
            return self.free_space(newest);
        }
        if self.policies.prefix_quotas && self.rng.chance(1, 4) {
            return self.manage_quotas(newest);
        }
        match self.rng.below(100) {
            0..10 if self.policies.lease_bursts => {
                let missing = 50 + self.rng.below(250);
                self.burst =
                    LeaseBurst { missing, ttl: Ttl(one_of(&mut self.rng, &[3, 6, 8])), ..LeaseBurst::default() };
                Task::Background(BackgroundTask::Alarms)
            }
            0..60 if self.policies.auth => Task::Background(self.change_users()),
            60..80 => {
                self.hash_round = Some((newest, 0));
                Task::Background(BackgroundTask::HashKv(None))
            }
            80..84 => Task::Background(BackgroundTask::Defragment),
            84..90 => Task::Background(BackgroundTask::Leases),
            _ => Task::Background(BackgroundTask::Alarms),
        }
    }

    /// The next request of a burst: grants leases, then attaches keys to them.
    fn next_burst_task(&mut self) -> Option<Task> {
        let burst = &mut self.burst;
        if burst.missing > 0 {
            burst.missing -= 1;
            return Some(Task::Op(Op::LeaseGrant { id: None, ttl: burst.ttl }));
        }
        if burst.granted.is_empty() {
            return None;
        }
        let leases = burst.granted.split_off(burst.granted.len().saturating_sub(PUTS_PER_TXN));
        let puts = leases.into_iter().map(|lease| {
            burst.keys += 1;
            let key = format!("s{:03}", burst.keys).into_bytes();
            RequestOp::Put(PutRequest { lease: Some(lease), ..PutRequest::new(key, "storm") })
        });
        Some(Task::Op(Op::Txn(TxnRequest { success: puts.collect(), ..TxnRequest::default() })))
    }

    /// A lease was granted.
    pub(crate) fn granted(&mut self, lease: LeaseId) {
        self.burst.granted.push(lease);
    }

    fn free_space(&mut self, newest: Revision) -> Task {
        match self.rng.below(10) {
            0..3 => Task::Op(Op::Compact(newest)),
            3..5 => {
                let range = if self.rng.chance(1, 2) { everything() } else { KeyRange::Key(self.key()) };
                Task::Op(Op::DeleteRange(DeleteRangeRequest { range, prev_kv: false }))
            }
            5..8 if !self.alarms.is_empty() => {
                let at = usize::try_from(self.rng.below(self.alarms.len() as u64)).expect("few members");
                Task::Background(BackgroundTask::Disarm(self.alarms[at]))
            }
            _ => Task::Background(BackgroundTask::Alarms),
        }
    }

    /// Sometimes changes the settings. The quota never falls below the flag, because the final phase needs that room.
    fn change_settings(&mut self) -> Option<overrides::Command> {
        let rng = self.settings_rng.as_mut()?;
        if !rng.chance(1, 16) {
            return None;
        }
        let quota = match (self.policies.quota_bytes, rng.below(4)) {
            (None, _) | (_, 0) => Change::Keep,
            (_, 1) => Change::Unset,
            (Some(flag), _) => Change::Set(Quota::Bytes(NonZeroU64::new(flag + rng.below(2 * flag))?)),
        };
        let retention = match rng.below(6) {
            0..3 if quota != Change::Keep => Change::Keep,
            0 | 3 => Change::Unset,
            1 | 4 => Change::Set(Retention::WhileRoom),
            _ => Change::Set(Retention::of_period(Duration::from_millis(one_of(rng, &[300, 3_000, 3_600_000])))),
        };
        Some(overrides::Command { quota, retention })
    }

    /// Limits some keys of the key clients. No rule covers the first key, because the final phase must be able to write it.
    fn manage_quotas(&mut self, newest: Revision) -> Task {
        let number = 1 + self.rng.below(self.keys - 1);
        let mut prefix = format!("k{number:03}").into_bytes();
        prefix.truncate(prefix.len() - below(&mut self.rng, 1 + number.ilog10() as usize));
        let scope = quota::Scope { prefix, each: self.rng.chance(1, 3) };
        let command = match self.rng.below(10) {
            0 => return Task::Op(Op::Compact(newest)),
            1 => return Task::Background(BackgroundTask::Quotas),
            2..4 => quota::Command::Remove(scope),
            _ => {
                let limit_bytes = one_of(&mut self.rng, &[60, 200, 800]) + self.rng.below(200);
                quota::Command::Set(quota::Rule { scope, limit_bytes })
            }
        };
        Task::Background(BackgroundTask::Quota(command))
    }

    fn change_users(&mut self) -> BackgroundTask {
        let user = if self.rng.chance(1, 12) { ROOT } else { one_of(&mut self.rng, &USERS) }.to_owned();
        let role = if self.rng.chance(1, 20) { ROOT } else { one_of(&mut self.rng, &ROLES) }.to_owned();
        let password = if user == ROOT { ROOT_PASSWORD } else { one_of(&mut self.rng, &PASSWORDS[..2]) };
        let password = Some(password.to_owned());
        let change = match self.rng.below(100) {
            0..20 => AuthCommand::RoleGrantPermission { role, permission: Some(self.permission()) },
            20..32 => {
                let Permission { key, range_end, .. } = self.permission();
                AuthCommand::RoleRevokePermission { role, key, range_end }
            }
            32..47 => AuthCommand::UserGrantRole { name: user, role },
            47..57 => AuthCommand::UserRevokeRole { name: user, role },
            57..61 => AuthCommand::UserDelete(user),
            61..69 => {
                let no_password = user != ROOT && self.rng.chance(1, 10);
                AuthCommand::UserAdd { name: user, password: password.filter(|_| !no_password), no_password }
            }
            69..75 => AuthCommand::UserChangePassword { name: user, password },
            75..78 => AuthCommand::RoleDelete(role),
            78..84 => AuthCommand::RoleAdd(role),
            84..86 => AuthCommand::Disable,
            86..91 => AuthCommand::Enable,
            91..94 => return BackgroundTask::AuthStatus,
            94..96 => return BackgroundTask::UserGet(user),
            96..98 => return BackgroundTask::RoleGet(role),
            98 => return BackgroundTask::UserList,
            _ => return BackgroundTask::RoleList,
        };
        BackgroundTask::Change(change)
    }

    /// There are few different permissions, so that a revocation often meets one that was granted.
    fn permission(&mut self) -> Permission {
        let allows = one_of(&mut self.rng, &[Allows::Read, Allows::Write, Allows::ReadWrite, Allows::ReadWrite]);
        let edges = self.keys.min(5);
        let edge = |at: u64| Blob::from(format!("k{:03}", at * self.keys / edges).into_bytes());
        let (from, to) = (self.rng.below(edges), 1 + self.rng.below(edges));
        let (key, range_end) = match self.rng.below(8) {
            0 | 1 => (edge(from), Blob::EMPTY),
            2..5 if from < to => (edge(from), edge(to)),
            5 => (edge(from), Blob::copy(&[0])),
            6 => (Blob::copy(&[0]), Blob::copy(&[0])),
            _ => (Blob::copy(b"k"), Blob::copy(b"l")),
        };
        Permission { allows, key, range_end }
    }

    fn key(&mut self) -> Blob {
        Blob::from(format!("k{:03}", self.rng.below(self.keys)).into_bytes())
    }

    /// A change of users or roles was answered.
    pub(crate) fn changed(&mut self, command: &AuthCommand, answer: Result<(), &CallError>) {
        let done = match answer {
            Ok(()) => true,
            Err(CallError::Status(status)) => {
                [Error::UserExists, Error::RoleExists].iter().any(|error| *status == error.clone().into())
            }
            Err(_) => false,
        };
        if done && self.setup_commands.front() == Some(command) {
            self.setup_commands.pop_front();
        }
    }

    /// Draws how long to wait for an answer.
    pub(crate) fn request_timeout(&mut self) -> Nanos {
        SECOND + self.rng.below(4 * SECOND)
    }

    /// Draws the pause before the next request.
    pub(crate) fn think_time(&mut self) -> Nanos {
        let is_busy = !self.setup_commands.is_empty() || self.burst.missing > 0;
        let mean = if is_busy { 2 * MILLI } else { 60 * MILLI };
        MILLI + self.rng.below(2 * mean)
    }

    /// Chooses one of `members` members; it may be the same one.
    pub(crate) fn switch_member(&mut self, members: usize) {
        self.caller.member = below(&mut self.rng, members);
    }

    /// Whether to talk to another member, at random.
    pub(crate) fn wants_to_switch(&mut self) -> bool {
        self.setup_commands.is_empty() && self.hash_round.is_none() && self.burst.missing == 0 && self.rng.chance(1, 10)
    }
}

/// Every key.
#[must_use]
pub(crate) fn everything() -> KeyRange {
    KeyRange::From(Blob::copy(&[0]))
}

/// Creates users and roles with which most clients can do most things, and turns authentication on.
fn setup_commands(keys: u64, policies: Policies) -> VecDeque<AuthCommand> {
    let mut commands = VecDeque::new();
    let add = |name: &str, password: &str| AuthCommand::UserAdd {
        name: name.into(),
        password: Some(password.into()),
        no_password: false,
    };
    commands.push_back(add(ROOT, ROOT_PASSWORD));
    commands.push_back(AuthCommand::UserGrantRole { name: ROOT.into(), role: ROOT.into() });
    commands.extend(ROLES.iter().map(|role| AuthCommand::RoleAdd((*role).into())));
    let middle = format!("k{:03}", keys / 2);
    let grants = [("r0", Allows::ReadWrite, "l"), ("r1", Allows::Read, "l"), ("r2", Allows::Write, middle.as_str())];
    // The keys of contenders, failover clients and quiet clients lie in this range.
    let shared = [("r0", Allows::ReadWrite, "a", "g"), ("r1", Allows::Read, "a", "g")];
    let shared = shared.into_iter().filter(|_| policies.shares_logins);
    let grants = grants.into_iter().map(|(role, allows, end)| (role, allows, "k", end)).chain(shared);
    commands.extend(grants.map(|(role, allows, start, end)| {
        let (key, range_end) = (Blob::copy(start.as_bytes()), Blob::copy(end.as_bytes()));
        let permission = Some(Permission { allows, key, range_end });
        AuthCommand::RoleGrantPermission { role: role.into(), permission }
    }));
    for (number, user) in USERS.iter().enumerate() {
        commands.push_back(add(user, PASSWORDS[0]));
        let roles: &[&str] = [&["r0"][..], &["r0", "r1"], &["r1", "r2"], &["r1"]][number];
        commands
            .extend(roles.iter().map(|role| AuthCommand::UserGrantRole { name: (*user).into(), role: (*role).into() }));
    }
    commands.push_back(AuthCommand::Enable);
    commands
}
