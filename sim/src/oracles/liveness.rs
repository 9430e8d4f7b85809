//! `liveness`: which members must make progress after healing, how long they may take, and what they must finish.

use quorate_core::NodeId;
use quorate_core::entry::RecoveryState;
use quorate_core::request::{Alarm, AlarmKind};
use quorate_member::lifecycle::Phase;

use super::evidence::Clue;
use super::restart::is_listed;
use super::{Oracle, Oracles, Verdict, Violation};
use crate::devices::name::Name;
use crate::devices::time::{MILLI, Nanos};
use crate::env::Env;
use crate::env::machine::Machine;
use crate::env::member::Process;
use crate::plan::addresses::initial_member_id;

impl Oracles {
    /// Returns the deadline for a task that a healed cluster began at this time. Each step of a catch-up moves it.
    pub(crate) fn deadline(&self, env: &Env, began: Nanos) -> Nanos {
        began.max(self.catch_ups.latest_step()) + env.stall_timeout
    }

    /// Checks that v2 nodes expire on time in a healed cluster.
    pub(crate) fn check_v2_expiry(&mut self, env: &Env, now: Nanos) -> Verdict {
        let term = env.leader().and_then(|leader| env.raft_of(leader)).map(|raft| raft.status().term);
        let caught_up = self.catch_ups.latest_step();
        self.v2().check_punctual(now, term, caught_up)
    }

    /// Whether the member records are unusable, because the membership never changes or because no leader has lasted
    /// long enough to record the initial members.
    fn has_no_member_records(&self, env: &Env) -> bool {
        env.setup.churn.is_none() || self.membership.latest().is_empty()
    }

    /// Returns the machines of the voters, which must answer at the end of the run.
    pub(crate) fn probe_targets(&self, env: &Env) -> Vec<usize> {
        if self.has_no_member_records(env) {
            return env.members();
        }
        let voters = self.membership.latest().values().filter(|member| !member.is_learner);
        voters.filter_map(|member| env.machine_of(member.id)).collect()
    }

    /// Returns the machines of all members in the records. This leaves out a member that was removed while it was down
    /// and knows no remaining member. It never learns of its removal, so a watcher would wait there forever.
    ///
    /// Exemption: a removed member that knows the URL of no remaining member never learns of its removal, and its
    /// watchers then hang.
    pub(crate) fn recorded_members(&self, env: &Env) -> Vec<usize> {
        if self.has_no_member_records(env) {
            return env.members();
        }
        self.membership.latest().keys().filter_map(|id| env.machine_of(*id)).collect()
    }

    /// Returns the machines that clients choose from.
    pub(crate) fn members_to_ask(&self, env: &Env) -> Vec<usize> {
        if env.stage.is_final() { self.recorded_members(env) } else { env.members() }
    }

    /// Returns the violation for a member that has not answered in time, or for a change that has not finished.
    pub(crate) fn no_progress(&self, env: &Env, target: Option<usize>, since: &str) -> Violation {
        let unfinished = self.unfinished_change(env).map_or(String::new(), |text| format!("\n  {text}"));
        let status = |machine: &Machine| {
            machine.process.as_ref().map_or("down".into(), |p| format!("{:?}", p.replica().raft().status()))
        };
        let line = |(member, machine)| format!("{}: {}", Name(member), status(machine));
        let members: Vec<String> = env.machines.iter().enumerate().map(line).collect();
        let place = target.map_or(String::new(), |member| format!(" on {}", Name(member)));
        let text = format!(
            "no progress{place} within {} ms after {since}:\n  {}{unfinished}",
            env.stall_timeout / MILLI,
            members.join("\n  ")
        );
        let since = Clue::WaitedSince(env.events.now().saturating_sub(env.stall_timeout));
        Oracle::Liveness.suspicion(text).involving(target.map(Clue::Member)).involving([since])
    }

    /// Describes a change of the membership, an exclusion, a feature level raise or a start that has not finished.
    pub(crate) fn unfinished_change(&self, env: &Env) -> Option<String> {
        self.unfinished_membership_change(env)
            .or_else(|| self.unfinished_exclusion(env))
            .or_else(|| unfinished_level_raise(env))
            .or_else(|| self.unfinished_start(env))
    }

    /// Describes how the Raft configuration or the running members still differ from the member records.
    pub(super) fn unfinished_membership_change(&self, env: &Env) -> Option<String> {
        env.setup.churn?;
        let leader = env.leader()?;
        let config = &env.machines[leader].process.as_ref()?.replica().raft().status().config;
        let records = self.membership.latest();
        let runs = |id: &NodeId| env.machine_of(*id).is_some();
        let voters = records.values().filter(|member| !member.is_learner && runs(&member.id)).map(|member| member.id);
        let is_reached = config.outgoing.is_empty()
            && voters.clone().all(|id| config.voters.contains_key(&id))
            && config.voters.keys().all(|id| records.get(id).is_some_and(|member| !member.is_learner));
        if !is_reached {
            return Some(format!("the leader has {config}, the records have {:?}", records.values()));
        }
        // Learners must have almost everything that was committed by now, and be admitted.
        let commit = env.machines[leader].process.as_ref()?.status().commit;
        let behind = records.values().filter_map(|member| env.machine_of(member.id)).find(|machine| {
            let process = env.machines[*machine].process.as_ref();
            let is_normal = |process: &Process| process.status().recovery_state == RecoveryState::Normal;
            process.is_none_or(|process| process.published().applied.0 + 100 < commit.0 || !is_normal(process))
        });
        if let Some(machine) = behind {
            return Some(format!(
                "{machine} is not admitted, or behind commit index {commit}",
                machine = Name(machine)
            ));
        }
        // A removed member must have learned of its removal, if it knows any remaining member.
        let unaware = env.members().into_iter().find(|machine| {
            let id = env.machines[*machine].id.expect("a member runs there");
            let process = env.machines[*machine].process.as_ref();
            let known =
                process.map(|process| process.replica().raft().status().config.voters.clone()).unwrap_or_default();
            // The log has only IDs. The member takes the URLs that it dials from its applied records.
            let has_url =
                |other: &NodeId| process.is_some_and(|it| it.published().view.members().get(*other).is_some());
            let is_configured = |other: &NodeId| {
                !env.machines[*machine].joins && (0..env.setup.members).any(|n| initial_member_id(n) == *other)
            };
            let can_ask = |other: &NodeId| records.contains_key(other) && (has_url(other) || is_configured(other));
            self.membership.is_removed(id) && known.keys().any(can_ask)
        });
        unaware.map(|machine| format!("{machine} was removed and still runs", machine = Name(machine)))
    }

    /// Describes a rebuild that has not finished, or a CORRUPT alarm. A majority was always correct, so each such alarm must be
    /// cleared eventually.
    pub(crate) fn unfinished_exclusion(&self, env: &Env) -> Option<String> {
        self.unfinished_rebuild(env).or_else(|| active_alarm(env, |alarm| alarm.kind == AlarmKind::Corrupt))
    }

    /// Describes a member whose state is still damaged, or an exclusion that has not finished. Removed members do not
    /// count, because they may never learn of their removal.
    pub(super) fn unfinished_rebuild(&self, env: &Env) -> Option<String> {
        let is_member = |member: &usize| env.machines[*member].id.is_some_and(|id| !self.membership.is_removed(id));
        if let Some(member) = (0..env.machines.len()).find(|member| env.is_diverged(*member) && is_member(member)) {
            return Some(format!("the state of {member} has diverged", member = Name(member)));
        }
        let is_rotten = |member: &usize| env.machines[*member].damage.has_bit_rot && is_member(member);
        if let Some(member) = (0..env.machines.len()).find(is_rotten) {
            return Some(format!("the stored state of {member} has bit rot", member = Name(member)));
        }
        let is_lost = |member: &usize| env.machines[*member].damage.lost_log_start.is_some() && is_member(member);
        if let Some(member) = (0..env.machines.len()).find(is_lost) {
            return Some(format!("{member} has lost its state", member = Name(member)));
        }
        active_alarm(env, |alarm| alarm.excluded().is_some())
    }

    /// Describes a member that is not ready, or that another member lists with an outdated name or client URL.
    fn unfinished_start(&self, env: &Env) -> Option<String> {
        let targets = self.probe_targets(env);
        let processes = || targets.iter().filter_map(|member| env.machines[*member].process.as_ref());
        processes().find_map(|process| {
            let own = process.own_record();
            if process.gate().phase() != Phase::Serving {
                return Some(format!("{:?} is {:?}", own.id, process.gate().phase()));
            }
            let mut records = processes().filter_map(|other| other.published().view.members().get(own.id));
            let outdated = records.find(|record| !is_listed(own, Some(record)))?;
            Some(format!("{own:?} is still listed as {outdated:?}"))
        })
    }
}

/// Describes an alarm in the leader's state that `is_meant`.
fn active_alarm(env: &Env, is_meant: impl Fn(&Alarm) -> bool) -> Option<String> {
    let alarm = env.machines[env.leader()?].process.as_ref()?.published().view.alarms().find(is_meant)?;
    Some(format!("the alarm {alarm:?} is still active"))
}

/// Describes the feature level if it is not the highest that all members support.
pub(super) fn unfinished_level_raise(env: &Env) -> Option<String> {
    let process = env.machines[env.leader()?].process.as_ref()?;
    let config = &process.replica().raft().status().config;
    // A member without a machine has not advertised a level.
    let builds =
        config.members().map(|(id, _)| env.machine_of(id).map(|machine| env.machines[machine].supported_level));
    let supported = builds.collect::<Option<Vec<_>>>()?.into_iter().min()?;
    let level = process.published().view.feature_level();
    (level != supported).then(|| format!("the feature level is {level}, but all members support {supported}"))
}
