//! The machines that members run on: starting a process on what the disks hold, and giving its threads their turns.

use std::io;

use quorate_core::entry::{Configuration, RecoveryState};
use quorate_core::raft::Role;
use quorate_core::rng::Rng;
use quorate_core::store::TooNew;
use quorate_core::{FeatureLevel, Generation, LogIndex, NodeId};
use quorate_node::applier::OpenError;
use quorate_node::boot::{BootError, BootResult};

use super::World;
use super::divergence::StateDamage;
use super::event::{Event, queue};
use super::late_frames::LateFrames;
use super::lost_state::check_single_exclusion;
use super::nemesis::CrashKind;
use super::reseed::reseeded;
use super::transitions::Stage;
use crate::devices::backend::SimBackends;
use crate::devices::clock::{Clock, WallClock};
use crate::devices::disk::SimDisk;
use crate::env::member::{Process, Start};
use crate::env::timeline::TimelineEvent;
use crate::oracles::consensus::check_durable;
use crate::oracles::{Verdict, Violation, memory};
use crate::plan::swarm::Stream;
use crate::time::{MICRO, MILLI, Nanos, SECOND, long_tail};
use crate::trace::Kind;

/// A machine: everything of a member that survives its process.
pub(super) struct Machine {
    /// The member assigned to this machine.
    pub(super) id: Option<NodeId>,
    /// The member is started with the flags of one that joins a running cluster.
    pub(super) joins: bool,
    /// The data directory says that the member was removed.
    pub(super) removed: bool,
    /// The highest feature level that the installed build supports.
    pub(super) supported_level: FeatureLevel,
    /// The highest feature level that any build on this machine has supported. Peers may still count on it.
    pub(super) advertised_level: FeatureLevel,
    /// What is wrong with the member's applied state.
    pub(super) damage: StateDamage,
    /// When the process was last resumed after a pause.
    pub(super) resumed_at: Nanos,
    /// The latest configuration in the log, when it was last read.
    pub(super) config: (LogIndex, Configuration),
    /// Where the log began when it was last read.
    pub(super) log_start: LogIndex,
    pub(super) disk: SimDisk,
    pub(super) backends: SimBackends,
    pub(super) clock: Clock,
    pub(super) wall: WallClock,
    pub(super) process: Option<Process>,
    /// Grows with every start and every crash. Events scheduled for an earlier epoch are void.
    pub(super) epoch: u64,
    /// Frames that were sent before this epoch, and are still in flight, are lost.
    pub(super) frames_valid_since: u64,
    /// The process is paused: what it would receive waits in `deferred`.
    pub(super) paused: bool,
    pub(super) deferred: Vec<Event>,
    pub(super) connections: super::lifecycle::Connections,
    /// The member's recovery state is `Normal`, as far as the nemesis knows: its votes and its log count.
    pub(super) is_normal: bool,
    /// The disk was replaced, and the member has not been `Normal` since.
    pub(super) has_new_disk: bool,
    /// The log has been damaged since the process last ran.
    pub(super) is_log_damaged: bool,
    /// The last start failed halfway. The log of a new incarnation may have replaced a damaged one already.
    pub(super) had_partial_start: bool,
    pub(super) next_turn: Option<Nanos>,
    pub(super) next_apply: Option<Nanos>,
    /// When the running sync ends.
    pub(super) next_sync: Option<Nanos>,
    /// Syncs take this many times as long.
    pub(super) sync_slowdown: u64,
    /// No sync ends before this time.
    pub(super) syncs_stalled_until: Nanos,
    /// The disk is full until this time.
    pub(super) disk_full_until: Nanos,
    /// The applier takes this many times as long.
    pub(super) apply_slowdown: u64,
    /// How the process dies when its disk reaches the crash point, and for how long.
    pub(super) planned_crash: Option<(CrashKind, Nanos)>,
    pub(super) late_frames: LateFrames,
    /// As of the last turn of its process.
    pub(super) stage: Option<Stage>,
    /// Its process has been leader.
    pub(super) has_led: bool,
    /// It has loaded a snapshot since the last turn of its driver.
    pub(super) has_restored: bool,
    /// The applied index at which its rows were last checked.
    pub(super) rows_checked: LogIndex,
    pub(super) rng: Rng,
}

impl Machine {
    /// As far as the nemesis knows, the member's votes count, its log is complete, and nothing is wrong with its state.
    pub(super) fn is_sound(&self) -> bool {
        self.is_normal && !self.is_log_damaged && !self.had_partial_start && !self.damage.is_unreliable()
    }

    /// Loses everything that was stored.
    pub(super) fn replace_disk(&mut self) {
        self.disk.wipe();
        self.backends.wipe();
        (self.is_normal, self.is_log_damaged, self.had_partial_start) = (false, false, false);
        (self.has_new_disk, self.removed) = (true, false);
        self.config = (LogIndex(0), Configuration::default());
        self.log_start = LogIndex(u64::MAX);
        self.damage = StateDamage::default();
    }
}

/// However slow a disk is made, a sync ends after this time.
const SYNC_MAX: Nanos = 3 * SECOND;

impl World {
    /// Starts a process on what the machine's disks hold.
    pub(super) fn start(&mut self, now: Nanos, member: usize, epoch: u64) -> Verdict {
        let machine = &self.machines[member];
        let Some(id) = machine.id.filter(|_| machine.epoch == epoch && machine.process.is_none()) else {
            return Ok(());
        };
        if self.is_former_member(member) {
            return Ok(()); // It starts again without the old data.
        }
        let Some(mut options) = self.start_options(now, member, id) else { return Ok(()) };
        let machine = &mut self.machines[member];
        machine.joins = options.joins;
        machine.epoch += 1;
        machine.paused = false;
        machine.late_frames.start();
        (machine.stage, machine.has_led, machine.has_restored) = (None, false, false);
        (machine.next_turn, machine.next_apply, machine.next_sync) = (None, None, None);
        let mut rng = self.setup.stream(Stream::Process, member).split(machine.epoch);
        if let Some((_, sample)) = self.setup.future.filter(|_| self.is_reseeded) {
            rng = reseeded(&rng, sample);
        }
        let local = machine.clock.read(now);
        let process = loop {
            let start = Start {
                machine: member,
                member: id,
                voters: options.voters.clone(),
                joins: options.joins,
                active_configs: options.active_configs.clone(),
                initial_members: self.setup.members,
                churn: self.setup.churn,
                is_excluded: self.machines[member].damage.is_excluded,
                begins_with_majority: self.setup.late_start.is_some(),
                level: self.machines[member].supported_level,
                knobs: &self.setup.knobs,
                policies: &self.setup.policies,
                now: local,
            };
            let machine = &self.machines[member];
            match Process::start(&start, &machine.disk, &machine.backends, &mut rng.clone()) {
                // Its own log does not prove that the peers can restore it.
                Err(BootError::AskOthers(_)) => match self.ask_for_recovery(member, id) {
                    Some(answer) => options = answer,
                    None => {
                        self.retry_start(now, member);
                        return Ok(());
                    }
                },
                result => break result,
            }
        };
        let machine = &mut self.machines[member];
        let is_damaged = machine.is_log_damaged || machine.damage.lost_log_start.is_some();
        let process = match process {
            Ok(process) => process,
            Err(BootError::Removed) => {
                self.trace.event(now, Kind::Member, member, 0, &[], || "was removed".into());
                self.retire(now, member, id);
                return Ok(());
            }
            Err(BootError::Io(error))
                if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidData) =>
            {
                // The next start sees neither the damage nor the exclusion, only what this start has left on the disk.
                machine.had_partial_start |=
                    machine.is_log_damaged || machine.damage.is_excluded || machine.damage.lost_log_start.is_some();
                machine.damage.is_excluded = false;
                self.disk_failed(now, member, &error);
                return Ok(());
            }
            // Neither the readable part of its log nor the peers that it asked name enough members to restore it. It
            // gets a new disk.
            Err(reason) if reason.may_be_restored() && is_damaged && self.setup.churn.is_some() => {
                self.trace.event(now, Kind::Disk, member, 0, &[], || format!("it does not start: {reason:?}"));
                self.kill(now, member, 100 * MILLI, CrashKind::DiskLost);
                return Ok(());
            }
            Err(BootError::TooNew(reason)) => {
                return self.stop_outdated_member(now, member, id, &reason);
            }
            Err(error) => return Err(Violation::new("recovery", format!("member {member} does not start: {error:?}"))),
        };
        // Other members may need a sound log. It is discarded together with the lost state only if it does not count.
        let may_give_up = machine.damage.lost_log_start.is_some() && !machine.is_normal;
        let (is_log_damaged, had_partial_start) =
            (std::mem::take(&mut machine.is_log_damaged), std::mem::take(&mut machine.had_partial_start));
        match &process.boot_result {
            // An earlier start detected the damage. It died before it had begun the log of a new incarnation, or while
            // it moved the old log aside.
            BootResult::DiscardFinished { .. } if had_partial_start => {}
            BootResult::DiscardFinished { .. } => {
                return Err(Violation::new(
                    "recovery",
                    format!("member {member} finishes discarding a log that it never began to discard"),
                ));
            }
            // An earlier start detected the damage, and died after it had begun the log of a new incarnation.
            BootResult::Opened if had_partial_start && process.status().recovery_state != RecoveryState::Normal => {}
            BootResult::Discarded { damage, .. } if !is_log_damaged && !machine.damage.is_excluded && !may_give_up => {
                let text = format!("member {member} discards its log: {damage}");
                return Err(Violation::new("recovery", text));
            }
            BootResult::Created | BootResult::Opened if is_log_damaged => {
                let text = format!("member {member} does not detect that its log is damaged");
                return Err(Violation::new("recovery", text));
            }
            _ => {}
        }
        let (applied, hash) = (process.published().applied, process.published().hash);
        let status = process.status().clone();
        machine.is_normal = status.recovery_state == RecoveryState::Normal;
        machine.has_new_disk &= !machine.is_normal;
        let is_new_incarnation = process.boot_result != BootResult::Opened
            || (had_partial_start && status.recovery_state == RecoveryState::Recovering);
        self.check_recovered_state(member, applied, hash, is_new_incarnation);
        self.check_started_state(now, member, &process)?;
        self.trace.event(now, Kind::Member, member, hash, &[], || {
            format!("starts at {local:?} with {applied} applied, {status:?}")
        });
        self.membership.check_published(member, applied, process.published().view.members())?;
        let machine = &mut self.machines[member];
        self.level.observe_start(id, machine.supported_level);
        let is_state_lost = process.is_state_lost();
        let log_start = process.replica().raft().log_start();
        self.level.check_published(member, applied, process.published().view.feature_level())?;
        machine.process = Some(process);
        if machine.damage.has_bit_rot {
            machine.process.iter_mut().for_each(Process::report_damage); // The next scrub finds it again.
        }
        self.note(now, || {
            let text = format!("starts with {applied} applied, {:?}, term {}", status.recovery_state, status.term);
            TimelineEvent::Started { member, text }
        });
        if is_state_lost {
            self.consensus.observe_start(member, log_start);
        } else if self.is_diverged(member) {
            self.consensus.observe_start(member, applied);
        } else if applied > LogIndex(0) {
            self.consensus.check_start(member, applied, hash)?;
        } else {
            self.consensus.observe_start(member, LogIndex(0));
        }
        self.totals.starts += 1;
        self.observe_process_start(now, member);
        self.audit.observe_start(member);
        self.leadership.observe_start(member);
        self.starvation.observe_start(member);
        self.terms.observe_start(member);
        self.leases.observe_start(now, member);
        if let Some(reference) = &self.reference {
            self.space.observe_start(member, reference.last_committed());
        }
        self.check_published_state(now, member)?;
        self.schedule_turns(now, member);
        Ok(())
    }

    /// Schedules the next turn of each of the member's threads, as far as they have something to do.
    pub(super) fn schedule_turns(&mut self, now: Nanos, member: usize) {
        let latencies = self.setup.latencies;
        let machine = &mut self.machines[member];
        let epoch = machine.epoch;
        let Some(process) = &mut machine.process else { return };
        let turn = if process.has_input() {
            Some(now + 1 + machine.rng.below(latencies.turn))
        } else {
            machine.clock.when(process.deadline()).map(|at| at.max(now + MICRO))
        };
        if let Some(at) = turn.filter(|&at| machine.next_turn.is_none_or(|next| at < next)) {
            machine.next_turn = Some(at);
            self.events.push(at, queue::member(member, 0), Event::Turn { member, epoch, at });
        }
        if process.can_write() {
            let records = match process.write() {
                Ok(records) => records,
                Err(error) => return self.disk_failed(now, member, &error),
            };
            let digest = machine.disk.digest();
            let took =
                machine.sync_slowdown * (MICRO + latencies.sync / 2 + long_tail(&mut machine.rng, latencies.sync));
            let took = took.min(SYNC_MAX).max(machine.syncs_stalled_until.saturating_sub(now));
            self.trace.event(now, Kind::Disk, member, digest, &[], || format!("write {records} records, sync {took}"));
            let at = now + took;
            machine.next_sync = Some(at);
            self.events.push(at, queue::member(member, 1), Event::Synced { member, epoch, at });
        }
        let apply = if process.can_apply() {
            let loading = if process.is_to_restore() { latencies.restore } else { 0 };
            let at = now + 1 + loading + machine.apply_slowdown * long_tail(&mut machine.rng, latencies.apply);
            let waits = machine.backends.stall(now < machine.syncs_stalled_until);
            Some(if waits { at.max(machine.syncs_stalled_until) } else { at })
        } else {
            machine.clock.when(process.applier_deadline()).map(|at| at.max(now + MICRO))
        };
        if let Some(at) = apply.filter(|&at| machine.next_apply.is_none_or(|next| at < next)) {
            machine.next_apply = Some(at);
            self.events.push(at, queue::member(member, 2), Event::Apply { member, epoch, at });
        }
    }

    /// Ends every slowdown of this machine. A sync or a turn of the applier that was held back goes on soon.
    pub(super) fn restore_speed(&mut self, now: Nanos, member: usize) {
        let machine = &mut self.machines[member];
        (machine.sync_slowdown, machine.apply_slowdown, machine.syncs_stalled_until) = (1, 1, 0);
        let soon = now + MICRO + self.setup.latencies.sync;
        if machine.next_sync.is_some_and(|at| at > soon) {
            machine.next_sync = Some(soon);
            let epoch = machine.epoch;
            self.events.push(soon, queue::member(member, 1), Event::Synced { member, epoch, at: soon });
        }
        if !machine.paused {
            self.schedule_turns(now, member);
        }
    }

    pub(super) fn turn(&mut self, now: Nanos, member: usize, epoch: u64, at: Nanos) -> Verdict {
        let machine = &mut self.machines[member];
        if machine.epoch != epoch || machine.next_turn != Some(at) {
            return Ok(());
        }
        machine.next_turn = None;
        let Some(process) = &mut machine.process else { return Ok(()) };
        let local = machine.clock.read(now);
        process.turn(local, self.actions.get_or_insert_default());
        self.leases.observe_turn(now, member);
        // The member may already have told its peers what it has made durable.
        self.membership.check_raft(process.replica().raft(), machine.disk.durable_log())?;
        self.trace.event(now, Kind::Output, member, local.0, &[], || format!("turn at {}", local.0));
        self.perform_actions(now, member)?;
        self.note_status(now, member);
        self.check_between_turns(now, member)?;
        self.record_config(member);
        self.check_transition(now, member)?;
        self.follow_gate(now, member)?;
        self.schedule_turns(now, member);
        Ok(())
    }

    /// Checks what must hold between two turns of a member.
    fn check_between_turns(&mut self, now: Nanos, member: usize) -> Verdict {
        let machine = &mut self.machines[member];
        let raft = machine.process.as_ref().map(|process| process.replica().raft());
        let kept = raft.map_or(0, |raft| raft.status().last.0 - raft.log_start().0);
        // The longer the log, the more rarely all of it is checked; but always after a snapshot.
        let is_deep = machine.rng.chance(1, 64 + kept / 4) | std::mem::take(&mut machine.has_restored);
        let Some(process) = &self.machines[member].process else { return Ok(()) };
        let raft = process.replica().raft();
        let id = raft.identity().member;
        self.leadership.check_quorum_contact(now, (member, id), raft.status(), raft.config_index())?;
        if raft.status().role == Role::Leader {
            let machines = self.machines.iter().enumerate().filter(|(other, _)| !self.old_images.is_put_back(*other));
            let processes = machines.map(|(_, machine)| Some((machine.process.as_ref()?, &machine.disk)));
            let followers =
                processes.map(|running| running.map(|(process, disk)| (process.replica().raft(), disk.durable_log())));
            self.consensus.check_leader(member, raft, &followers.collect::<Vec<_>>())?;
            self.replication.check_match_indexes(member, raft)?;
        }
        check_durable(member, raft, &self.machines[member].disk.durable_log())?;
        memory::check_commands(member, process)?;
        if is_deep {
            process.replica().check_deep();
        }
        if raft.status().role == Role::Leader { self.check_leader_has_state(now, member) } else { Ok(()) }
    }

    pub(super) fn finish_sync(&mut self, now: Nanos, member: usize, epoch: u64, at: Nanos) -> Verdict {
        let machine = &mut self.machines[member];
        if machine.epoch != epoch || machine.next_sync != Some(at) {
            return Ok(());
        }
        machine.next_sync = None;
        let Some(process) = &mut machine.process else { return Ok(()) };
        let (mark, log) = (machine.rng.chance(1, 50), machine.disk.durable_log());
        let (start, held) = (log.start(), log.last());
        match process.synced(mark) {
            Ok(true) if !machine.disk.has_proven_records() => {
                let text =
                    format!("member {member} is idle, and would take damage to its last records for a torn write");
                return Err(Violation::new("recovery", text));
            }
            Ok(_) => {}
            Err(error) => {
                self.disk_failed(now, member, &error);
                return Ok(());
            }
        }
        let digest = machine.disk.digest();
        if log.start() > start {
            self.membership.check_log_start(member, log.start(), &log.start_config())?;
        }
        if log.last() > held {
            self.extend_idle_read(now);
        }
        self.trace.event(now, Kind::Disk, member, digest, &[], || "synced".into());
        self.schedule_turns(now, member);
        Ok(())
    }

    /// The disk of the log has failed. The process ends, and is started again after a while.
    fn disk_failed(&mut self, now: Nanos, member: usize, error: &io::Error) {
        let machine = &mut self.machines[member];
        let how = if machine.disk.take_crash() { machine.planned_crash.take() } else { None };
        self.totals.disk_failures += u64::from(how.is_none());
        let (crash, down) = how.unwrap_or_else(|| (CrashKind::Process, 100 * MILLI + machine.rng.below(SECOND)));
        self.trace.event(now, Kind::Disk, member, 0, &[], || format!("the log failed: {error}"));
        self.kill(now, member, down, crash);
    }

    pub(super) fn run_applier(&mut self, now: Nanos, member: usize, epoch: u64, at: Nanos) -> Verdict {
        let inputs_max = self.setup.knobs.apply_inputs_max;
        let machine = &mut self.machines[member];
        if machine.epoch != epoch || machine.next_apply != Some(at) {
            return Ok(());
        }
        machine.next_apply = None;
        let Some(process) = &mut machine.process else { return Ok(()) };
        if let Err(error) = process.apply(machine.clock.read(now), inputs_max, self.actions.get_or_insert_default()) {
            if let OpenError::TooNew(reason) = error {
                let id = machine.id.expect("a process is somebody's");
                return self.stop_outdated_member(now, member, id, &reason);
            }
            return Err(Violation::new("backend", format!("member {member} cannot store its state: {error}")));
        }
        let (digest, applied) = (machine.backends.digest(), process.published().applied);
        self.trace.event(now, Kind::Backend, member, digest, &[], || format!("applied {applied}"));
        process.check_watchers();
        self.membership.check_published(member, applied, process.published().view.members())?;
        self.level.check_published(member, applied, process.published().view.feature_level())?;
        check_single_exclusion(member, process.published().view.alarms())?;
        self.perform_actions(now, member)?;
        self.check_published_state(now, member)?;
        self.check_state_survives(member)?;
        self.observe_own_record(member);
        self.schedule_turns(now, member);
        Ok(())
    }

    /// Whenever the power fails, the log names a state that is there.
    fn check_state_survives(&self, member: usize) -> Verdict {
        let machine = &self.machines[member];
        let Some(process) = &machine.process else { return Ok(()) };
        let first = Generation::first(process.replica().raft().identity().incarnation);
        let generation = machine.disk.durable_log().generation().unwrap_or(first);
        if machine.damage.is_unreliable() || machine.backends.is_complete(generation) {
            return Ok(());
        }
        let text = format!("the durable log of member {member} continues state {generation}, which is gone");
        Err(Violation::new("backend", text))
    }

    /// The member does not support the cluster's feature level, and stops. Only a removed member may do so: nobody
    /// waits for it.
    fn stop_outdated_member(&mut self, now: Nanos, member: usize, id: NodeId, reason: &TooNew) -> Verdict {
        if !self.membership.is_removed(id) {
            return Err(Violation::new("level", format!("member {member} has to stop: {reason}")));
        }
        self.trace.event(now, Kind::Member, member, id.0, &[], || format!("was removed, and stops: {reason}"));
        self.retire(now, member, id);
        Ok(())
    }

    pub(super) fn leader(&self) -> Option<usize> {
        let leads = |machine: &&Machine| machine.process.as_ref().is_some_and(|p| p.status().role == Role::Leader);
        let newest = self
            .machines
            .iter()
            .filter(leads)
            .max_by_key(|machine| machine.process.as_ref().map(|process| process.status().term))?;
        self.machines.iter().position(|machine| std::ptr::eq(machine, newest))
    }
}
