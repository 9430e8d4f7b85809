//! Starts a member's process on its machine's disks.

use std::io;

use quorate_core::entry::RecoveryState;
use quorate_core::store::TooNew;
use quorate_core::{LogIndex, NodeId};
use quorate_member::boot::{BootError, BootResult, BumpOptions};

use super::Host;
use crate::devices::name::Name;
use crate::devices::reseed::reseeded;
use crate::devices::time::{MILLI, Nanos};
use crate::devices::trace::Kind;
use crate::env::command_line::Force;
use crate::env::event::{Event, queue};
use crate::env::machine::CrashKind;
use crate::env::member::{BrokenRule, Flags, Launched, Process, Start};
use crate::env::situations::Situation;
use crate::env::timeline::TimelineEvent;
use crate::nemesis::faults::destroy_log;
use crate::oracles::lost_state::check_started_state;
use crate::oracles::start::check_nobody_expelled;
use crate::oracles::storage::{check_boot_result, check_log_was_replaceable};
use crate::oracles::{Oracle, Verdict};
use crate::plan::addresses::initial_member_id;
use crate::plan::swarm::Stream;

/// The delay before a member is started again, if no peer could tell it the membership.
const START_RETRY_INTERVAL: Nanos = 200 * MILLI;

impl Host<'_> {
    /// Starts the member's process, unless it is running or the machine has left `epoch`.
    ///
    /// Exemption: a member with damaged data may refuse to start during a bootstrap or a membership change. The
    /// simulator empties its disk.
    pub(crate) fn start(&mut self, now: Nanos, member: usize, epoch: u64) -> Verdict {
        let machine = &self.env.machines[member];
        let Some(id) = machine.id.filter(|_| machine.epoch == epoch && machine.process.is_none()) else {
            return Ok(());
        };
        if self.nemesis.former_member.is_on(self.env, member) {
            return Ok(()); // It starts again after the old data is deleted.
        }
        if machine.archiver.is_some() {
            // The previous process exits only after its archiver's last uploads.
            self.env.events.push(now + START_RETRY_INTERVAL, queue::NEMESIS, Event::Start { member, epoch });
            return Ok(());
        }
        if machine.removed {
            self.env.retire(now, member, id);
            return Ok(());
        }
        let Some(mut launch) = self.launch(now, member, id)? else {
            if self.env.machines[member].epoch == epoch {
                self.retry_start(now, member);
            }
            return Ok(());
        };
        let founders = (0..self.env.setup.members).map(initial_member_id);
        let machine = &mut self.env.machines[member];
        let force = machine.unit.force;
        machine.joins = launch.boot.joins || !launch.boot.voters.iter().copied().eq(founders);
        machine.epoch += 1;
        machine.paused = false;
        machine.has_led = false;
        self.nemesis.late_frames.observe_start(member);
        self.nemesis.transitions.observe_start(member);
        self.oracles.deep_checks.observe_start(member);
        (machine.next_turn, machine.next_apply, machine.next_sync) = (None, None, None);
        let mut rng = self.env.setup.stream(Stream::Process, member).split(machine.epoch);
        if let Some((_, sample)) = self.env.setup.future.filter(|_| self.env.is_reseeded) {
            rng = reseeded(&rng, sample);
        }
        let local = machine.clock.read(now);
        let process = loop {
            let variant = self.env.machines[member].limits_variant;
            let knobs = variant.map_or(self.env.setup.knobs, |variant| self.env.setup.varied_knobs(variant));
            let start = Start {
                machine: member,
                member: id,
                voters: launch.boot.voters.clone(),
                joins: launch.boot.joins,
                active_configs: launch.boot.active_configs.clone(),
                initial_members: self.env.setup.members,
                churn: self.env.setup.churn,
                is_excluded: self.env.machines[member].damage.is_excluded,
                begins_with_majority: self.env.setup.late_start.is_some(),
                level: self.env.machines[member].supported_level,
                knobs: &knobs,
                policies: &self.env.setup.policies,
                now: local,
            };
            let machine = &self.env.machines[member];
            match Process::start_with(
                &start,
                Flags {
                    memory: machine.memory,
                    leader_priority: machine.priority,
                    awaits_restore: self.env.setup.awaits_restore,
                    forces_new_cluster: force != Force::Off,
                    bump: BumpOptions { forced_amount: Some(0), ..BumpOptions::default() },
                    launched: Some(Launched {
                        line: launch.line.clone(),
                        others: launch.others.iter().map(|(id, _)| *id).collect(),
                        marks: machine.address.marks.clone(),
                    }),
                    ..Flags::default()
                },
                (&machine.disk, &machine.backends),
                &mut rng.clone(),
                machine.following.as_ref(),
                BrokenRule::attach,
            ) {
                // The member's own log does not prove that its peers can restore it.
                Err(BootError::AskOthers(reason)) if force == Force::Off => {
                    if !self.confirm_rebuild(member, id, &mut launch, &reason) {
                        self.await_quorum(now, member);
                        return Ok(());
                    }
                }
                result => break result,
            }
        };
        let machine = &mut self.env.machines[member];
        let process = match (process, machine.backends.take_failure()) {
            (process, false) => process,
            (Err(BootError::Backend(why)), true) => Err(BootError::Io(io::Error::other(why))),
            (_, true) => {
                return Err(Oracle::Backend
                    .violation(format!("{member} mistakes an error of its backend", member = Name(member))));
            }
        };
        let is_damaged = machine.is_log_damaged || machine.damage.lost_log_start.is_some();
        let process = match process {
            Ok(process) => match self.env.setup.budget.filter(|_| !self.env.is_embedded) {
                Some(budget) => process.with_budget(budget),
                None => process,
            },
            Err(BootError::Removed) => {
                self.env.trace.event(now, Kind::Member, member, 0, &[], || "was removed".into());
                self.env.retire(now, member, id);
                return Ok(());
            }
            Err(BootError::Io(error))
                if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidData) =>
            {
                // The next start will not see the damage or the exclusion, only the files that this start left behind.
                machine.had_partial_start |=
                    machine.is_log_damaged || machine.damage.is_excluded || machine.damage.lost_log_start.is_some();
                machine.damage.is_excluded = false;
                self.env.disk_failed(now, member, &error);
                return Ok(());
            }
            // The operator removes the flag, with which a member does not repair its data either.
            Err(error)
                if force == Force::Leftover && (matches!(error, BootError::ForceSpent) || !machine.is_sound()) =>
            {
                machine.unit.force = Force::Off;
                self.env.situations.note(Situation::LeftoverForce);
                self.env.trace.event(now, Kind::Member, member, 0, &[], || format!("does not start: {error}"));
                self.retry_start(now, member);
                return Ok(());
            }
            // The member gets a new disk, because neither the readable part of its log nor its peers name enough
            // members to restore it.
            Err(reason) if reason.may_be_restored() && is_damaged && self.env.setup.churn.is_some() => {
                self.env.trace.event(now, Kind::Disk, member, 0, &[], || format!("it does not start: {reason:?}"));
                destroy_log(self.env, self.oracles, now, member, 100 * MILLI, CrashKind::DiskLost);
                return Ok(());
            }
            Err(BootError::TooNew(reason)) => {
                return self.stop_outdated_member(now, member, id, &reason);
            }
            Err(error) => {
                return Err(
                    Oracle::Recovery.violation(format!("{member} does not start: {error:?}", member = Name(member)))
                );
            }
        };
        if force != Force::Off {
            check_nobody_expelled(self.env, &self.oracles.membership, member, &process)?;
        }
        self.observe_launch(now, member, &launch);
        self.oracles.suspicions.tolerate(check_log_was_replaceable(self.env, member, &process))?;
        let machine = &mut self.env.machines[member];
        let had_partial_start = machine.had_partial_start;
        check_boot_result(member, machine, &process)?;
        (machine.is_log_damaged, machine.had_partial_start) = (false, false);
        let (applied, hash) = (process.published().applied, process.published().hash);
        let status = process.status().clone();
        machine.is_normal = status.recovery_state == RecoveryState::Normal;
        machine.has_new_disk &= !machine.is_normal;
        let is_new_incarnation = process.boot_result != BootResult::Opened
            || (had_partial_start && status.recovery_state == RecoveryState::Recovering);
        self.oracles.divergence.check_recovered_state(
            self.env,
            &self.oracles.consensus,
            member,
            applied,
            hash,
            is_new_incarnation,
        );
        check_started_state(self.env, now, member, &process)?;
        self.env.trace.event(now, Kind::Member, member, hash, &[], || {
            format!("starts at {local:?} with {applied} applied, {status:?}")
        });
        self.oracles.suspicions.tolerate(self.oracles.membership.check_published(
            member,
            applied,
            process.published().view.members(),
        ))?;
        let process = self.env.with_archiver(now, member, process);
        let machine = &mut self.env.machines[member];
        self.oracles.level.observe_start(id, machine.supported_level);
        let is_state_lost = process.is_state_lost();
        let log_start = process.replica().raft().log_start();
        self.oracles.suspicions.tolerate(self.oracles.level.check_published(
            member,
            applied,
            process.published().view.feature_level(),
        ))?;
        machine.process = Some(process);
        if machine.damage.has_bit_rot || self.env.setup.classes.state_bit_rot {
            self.env.begin_scrubs(now, member);
        }
        self.env.recorder.note(now, || {
            let text = format!("starts with {applied} applied, {:?}, term {}", status.recovery_state, status.term);
            TimelineEvent::Started { member, text }
        });
        if is_state_lost {
            self.oracles.consensus.observe_start(member, log_start);
        } else if self.env.is_diverged(member) {
            self.oracles.consensus.observe_start(member, applied);
        } else if applied > LogIndex(0) {
            self.oracles.suspicions.tolerate(self.oracles.consensus.check_start(member, applied, hash))?;
        } else {
            self.oracles.consensus.observe_start(member, LogIndex(0));
        }
        self.env.totals.starts += 1;
        self.env.measure_index(now, member);
        self.env.start_transport(now, member);
        self.oracles.observe_start(self.env, now, member, id);
        self.oracles.check_published_state(self.env, now, member)?;
        self.env.schedule_turns(now, member);
        Ok(())
    }

    /// Handles a member that needs the confirmation of a quorum to start, and has not got it.
    fn await_quorum(&mut self, now: Nanos, member: usize) {
        let is_bootstrapping = |it: &Process| it.status().recovery_state == RecoveryState::Bootstrapping;
        if self.env.reached(member).any(is_bootstrapping) {
            // The bootstrap waits for this member, which waits for a quorum. The operator empties its disk.
            destroy_log(self.env, self.oracles, now, member, 100 * MILLI, CrashKind::DiskLost);
        } else {
            self.correct_flags(now, member);
            self.retry_start(now, member);
        }
    }

    /// Schedules another attempt to start the member, unless its removal is complete.
    fn retry_start(&mut self, now: Nanos, machine: usize) {
        let id = self.env.machines[machine].id.expect("only a machine with a member is started");
        let membership = &self.oracles.membership;
        // The cluster may need the vote of a removed member until it has committed a configuration without it.
        let may_vote =
            membership.active_configs().any(|it| it.voters.contains_key(&id) || it.outgoing.contains_key(&id));
        if membership.is_removed(id) && !may_vote {
            self.env.retire(now, machine, id);
            return;
        }
        let epoch = self.env.machines[machine].epoch;
        self.env.events.push(now + START_RETRY_INTERVAL, queue::NEMESIS, Event::Start { member: machine, epoch });
    }

    /// Retires a member that does not support the cluster's feature level. That is a violation unless the member was
    /// removed.
    pub(crate) fn stop_outdated_member(&mut self, now: Nanos, member: usize, id: NodeId, reason: &TooNew) -> Verdict {
        if !self.oracles.membership.is_removed(id) {
            return Err(Oracle::Level.violation(format!("{member} has to stop: {reason}", member = Name(member))));
        }
        self.env.trace.event(now, Kind::Member, member, id.0, &[], || format!("was removed, and stops: {reason}"));
        self.env.retire(now, member, id);
        Ok(())
    }
}
