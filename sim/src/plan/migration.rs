//! The plan of a migration from etcd: the settings of the etcd members, and the steps of the operator.

use std::time::Duration;

use quorate_core::raft::Role;
use quorate_core::request::{Member, MemberChange};
use quorate_core::rng::Rng;
use quorate_core::{NodeId, Ttl};
use quorate_etcd::peer::Version;

use super::addresses::peer_url;
use crate::devices::name::Name;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::plan::draw::one_of;

pub(crate) const HEARTBEAT: Duration = Duration::from_millis(100);
pub(crate) const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// The shortest TTL, which follows from the election timeout.
pub(crate) const TTL_MIN: Ttl = Ttl(2);
/// The time that etcd needs to hash a large store.
pub(crate) const HASH_TIME: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Program {
    Etcd,
    Quorate,
}

/// One step of the operator. A step waits until its effect is committed, unless it says otherwise.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    Wait(Nanos),
    Change(MemberChange),
    /// Proposes a change once, and does not wait for it.
    Propose(MemberChange),
    /// Waits until the member serves.
    AwaitServing(NodeId),
    /// Stops or kills an etcd, and starts Quorate on its directory.
    Replace {
        id: NodeId,
        is_graceful: bool,
    },
    /// Replaces the last etcd gracefully in a healthy cluster, and checks the pause in writes.
    TimedSwitch(NodeId),
    /// Lets one member of a healthy cluster fail, and checks the time until there is a leader.
    SingleFailure,
    /// Keeps the only etcd follower down for a while, and starts it when the leader fails. Checks that it is elected.
    Maintenance,
    /// Stalls the appliers of all etcd members, and checks that a client of this Quorate member has to wait for them.
    Flood(NodeId),
    /// Restarts this canary with `--force-new-cluster` while it is still a member, and later stops it.
    Force(NodeId),
    /// Stalls the appliers of all Quorate members.
    StallAppliers(Nanos),
    /// Drops everything that is sent to an etcd for a moment, so that nothing commits.
    DeafenEtcds,
    /// Stalls the disks of all etcd members for a moment, and writes an entry that only Quorate members store by then.
    OutrunEtcds,
    /// Makes the next Quorate member that takes this role unable to send for a while.
    MuteAtSwitch(Role),
    /// Kills all etcd members, and restarts them after this time.
    KillEtcds(Nanos),
    /// Makes the state of this Quorate member differ, waits until the member has noticed, and restarts it.
    Differ(NodeId),
    /// Writes an entry that cannot be translated, and waits until all Quorate members have halted.
    WriteUntranslatable,
}

/// The settings and the steps of one run.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) version: Version,
    pub(crate) learners_max: u32,
    pub(crate) forbids_unplanned_switch: bool,
    /// Whether the answer 410 never reaches an etcd, which must not matter for safety.
    pub(crate) loses_410: bool,
    /// Whether the store counts as so large that etcd needs [`HASH_TIME`] to hash it.
    pub(crate) is_large: bool,
    pub(crate) etcd_kept_entries: u64,
    /// The time until which random faults are injected. With 0, only the operator's steps disturb the cluster.
    pub(crate) faults_until: Nanos,
    /// The number of voters at the start. Their IDs count from 1.
    pub(crate) founders: u64,
    /// The program with which each member starts. Member `n` runs on machine `n - 1`.
    pub(crate) programs: Vec<Program>,
    pub(crate) steps: Vec<Step>,
    /// Whether the steps end with etcd alone, unless an unplanned switch intervenes.
    pub(crate) goes_back: bool,
    /// Whether a cluster that has switched goes through the whole final phase.
    pub(crate) has_whole_final_phase: bool,
}

/// Returns the record of member `id` once it has published its name.
pub(crate) fn record(id: NodeId) -> Member {
    let (peer_urls, client_urls) = (vec![peer_url(place(id), 2380)], vec![peer_url(place(id), 2379)]);
    Member { id, name: Name(place(id)).to_string(), peer_urls, client_urls, is_learner: false }
}

/// Returns the number of the machine of member `id`.
pub(crate) fn place(id: NodeId) -> usize {
    id.0 as usize - 1
}

/// Returns the change that adds member `id`.
pub(crate) fn addition(id: NodeId, is_learner: bool) -> MemberChange {
    let member = Member { name: String::new(), client_urls: Vec::new(), is_learner, ..record(id) };
    MemberChange::Add { member, learners_max: u32::MAX, strict: false }
}

pub(crate) fn removal(id: NodeId) -> MemberChange {
    MemberChange::Remove { id, strict: false }
}

impl Plan {
    pub(crate) fn draw(seed: u64) -> Self {
        let mut rng = Rng::new(seed).split(1);
        let trials = rng.split(1);
        let version = one_of(&mut rng, &[Version::new(3, 5, 37), Version::new(3, 6, 18), Version::new(3, 7, 5)]);
        let founders = one_of(&mut rng, &[3, 3, 5]);
        let plan = Self {
            version,
            learners_max: if version.minor == 5 { 1 } else { one_of(&mut rng, &[1, 2]) },
            forbids_unplanned_switch: rng.chance(1, 3),
            loses_410: rng.chance(1, 3),
            is_large: false,
            etcd_kept_entries: one_of(&mut rng, &[5, 30, 5000]),
            faults_until: if rng.chance(2, 5) { 0 } else { (15 + rng.below(30)) * SECOND },
            founders,
            programs: vec![Program::Etcd; founders as usize],
            steps: Vec::new(),
            goes_back: rng.chance(1, 3),
            has_whole_final_phase: rng.chance(1, 8),
        };
        let mut script =
            Script { plan, rng, etcds: (1..=founders).map(NodeId).collect(), quorates: Vec::new(), canary: None };
        script.write();
        script.plan.with_trials(trials)
    }

    /// Adds the situations in which a Quorate member could harm etcd.
    fn with_trials(mut self, mut rng: Rng) -> Self {
        // These steps wait for a second comparison, or leave a member that cannot run alone.
        let is_intact = !self.steps.iter().any(|step| matches!(step, Step::Differ(_) | Step::WriteUntranslatable));
        self.is_large = is_intact && rng.chance(1, 3);
        for step in std::mem::take(&mut self.steps) {
            match step {
                Step::AwaitServing(id) if self.is_calm() && is_intact => {
                    self.steps.push(step);
                    self.steps.extend(rng.chance(1, 4).then_some(Step::Flood(id)));
                    self.steps.extend(rng.chance(2, 3).then_some(Step::Maintenance));
                }
                Step::Change(MemberChange::Remove { id, .. }) if is_intact => {
                    self.steps.extend([Step::Force(id), step])
                }
                step => self.steps.push(step),
            }
        }
        self
    }

    /// Returns whether an etcd skips the top-level ranges of a txn unless its own client waits for the reply.
    pub(crate) fn drops_unawaited_ranges(&self) -> bool {
        self.version.minor < 7
    }

    /// Returns whether the run has no random faults.
    pub(crate) fn is_calm(&self) -> bool {
        self.faults_until == 0
    }
}

/// Writes the steps of a plan, and tracks the members that they lead to.
struct Script {
    plan: Plan,
    rng: Rng,
    /// The voters that run etcd.
    etcds: Vec<NodeId>,
    /// The voters that run Quorate.
    quorates: Vec<NodeId>,
    canary: Option<NodeId>,
}

impl Script {
    fn write(&mut self) {
        self.push(Step::AwaitServing(NodeId(1)));
        self.disturb();
        if self.rng.chance(2, 3) {
            self.canary = Some(self.add(Program::Quorate, true));
            self.disturb();
        }
        let left = if self.plan.goes_back {
            1 + self.rng.below(self.plan.founders)
        } else {
            one_of(&mut self.rng, &[1, 1, 1, 2])
        };
        while self.etcds.len() as u64 > left {
            self.replace();
            self.disturb();
        }
        if self.plan.goes_back { self.go_back() } else { self.switch() }
    }

    fn push(&mut self, step: Step) {
        self.plan.steps.push(step);
    }

    fn wait(&mut self) {
        let time = self.rng.below(3 * SECOND);
        self.push(Step::Wait(time));
    }

    fn new_member(&mut self, program: Program) -> NodeId {
        self.plan.programs.push(program);
        NodeId(self.plan.programs.len() as u64)
    }

    fn add(&mut self, program: Program, is_learner: bool) -> NodeId {
        let id = self.new_member(program);
        self.plan.steps.extend([Step::Change(addition(id, is_learner)), Step::AwaitServing(id)]);
        id
    }

    /// Adds a voter, directly or by promoting a learner.
    fn add_voter(&mut self, program: Program) {
        let is_learner = self.canary.is_none() && self.rng.chance(1, 2);
        let id = self.add(program, is_learner);
        if is_learner {
            self.push(Step::Change(MemberChange::Promote { id, strict: false }));
        }
        if program == Program::Etcd { self.etcds.push(id) } else { self.quorates.push(id) }
    }

    fn take_etcd(&mut self) -> NodeId {
        self.etcds.remove(self.rng.below(self.etcds.len() as u64) as usize)
    }

    /// Replaces an etcd in place, or by a new member.
    fn replace(&mut self) {
        let id = self.take_etcd();
        if self.rng.chance(1, 5) {
            self.add_voter(Program::Quorate);
            return self.push(Step::Change(removal(id)));
        }
        let is_graceful = self.rng.chance(2, 3);
        self.plan.steps.extend([Step::Replace { id, is_graceful }, Step::AwaitServing(id)]);
        self.quorates.push(id);
    }

    /// Adds what may happen between two steps of a migration.
    fn disturb(&mut self) {
        self.wait();
        if self.rng.chance(1, 4) {
            // etcd refuses each of these changes when it applies the entry. The last one needs too many learners.
            let stranger = NodeId(100 + self.plan.steps.len() as u64);
            let change = match self.rng.below(3) {
                0 => removal(stranger),
                1 if self.canary.is_some() && self.plan.learners_max == 1 => addition(stranger, true),
                _ => MemberChange::Promote { id: self.etcds[0], strict: false },
            };
            self.push(Step::Propose(change));
        }
        if self.plan.is_calm() && self.rng.chance(1, 2) {
            self.push(Step::SingleFailure);
        }
    }

    fn go_back(&mut self) {
        let victim = self.canary.or(self.quorates.first().copied()).filter(|_| self.plan.is_calm());
        match (victim, self.rng.below(3)) {
            (Some(id), 0) => self.push(Step::Differ(id)),
            // etcd keeps its quorum only if it has a majority without the halted members.
            (Some(_), _) if self.etcds.len() > self.quorates.len() => self.push(Step::WriteUntranslatable),
            _ => {}
        }
        if let Some(canary) = self.canary.take() {
            self.push(Step::Change(removal(canary)));
        }
        for id in std::mem::take(&mut self.quorates) {
            self.push(Step::Change(removal(id)));
            self.add_voter(Program::Etcd);
        }
    }

    fn switch(&mut self) {
        match self.rng.below(6) {
            0 | 1 => self.switch_during_changes(),
            // Only a calm run can time the planned switch.
            choice if choice == 2 || (choice < 5 && !self.plan.is_calm()) => self.interrupt_switch(),
            _ => {
                if self.plan.is_calm() && self.rng.chance(1, 4) {
                    self.push(Step::Differ(self.quorates[0]));
                    if self.rng.chance(1, 2) {
                        return self.kill_etcds();
                    }
                }
                while self.etcds.len() > 1 {
                    self.replace();
                }
                let id = self.take_etcd();
                let is_timed = self.plan.is_calm();
                self.push(if is_timed { Step::TimedSwitch(id) } else { Step::Replace { id, is_graceful: true } });
                self.wait();
            }
        }
    }

    /// Kills all etcd members. In most runs, they return while the first attempt to switch is stuck.
    fn interrupt_switch(&mut self) {
        match self.rng.below(5) {
            0 => return self.kill_etcds(),
            1 | 2 => self.push(Step::MuteAtSwitch(Role::Leader)),
            _ => {
                self.plan.steps.extend([Step::MuteAtSwitch(Role::Candidate), Step::OutrunEtcds, Step::Wait(10 * MILLI)])
            }
        }
        self.plan.steps.extend([Step::KillEtcds(4 * SECOND), Step::Wait(10 * SECOND)]);
    }

    fn kill_etcds(&mut self) {
        let down = (2 + self.rng.below(6)) * SECOND;
        self.plan.steps.extend([Step::KillEtcds(down), Step::Wait(down + 3 * SECOND)]);
    }

    /// Ends etcd's leadership while Quorate members have not applied several changes of members, or while a change
    /// is not committed.
    fn switch_during_changes(&mut self) {
        if self.rng.chance(2, 3) {
            let time = (5 + self.rng.below(6)) * SECOND;
            self.push(Step::StallAppliers(time));
        }
        for _ in 0..one_of(&mut self.rng, &[0, 1, 2, 2]) {
            let id = self.new_member(Program::Quorate);
            self.push(Step::Change(addition(id, false)));
        }
        let voters = self.etcds.len() + self.quorates.len();
        let change = match (self.rng.below(4), self.canary) {
            (0, Some(id)) => MemberChange::Promote { id, strict: false },
            (1, _) if voters > 3 => removal(self.quorates[0]),
            (2, _) => addition(self.new_member(Program::Etcd), false),
            _ => addition(self.new_member(Program::Quorate), false),
        };
        if self.rng.chance(2, 3) {
            self.push(Step::DeafenEtcds);
        }
        let time = self.rng.below(4 * MILLI);
        self.plan.steps.extend([Step::Propose(change), Step::Wait(time)]);
        if self.rng.chance(2, 3) {
            return self.kill_etcds();
        }
        let id = self.take_etcd();
        self.plan.steps.extend([Step::Replace { id, is_graceful: true }, Step::Wait(3 * SECOND)]);
    }
}
