//! Runs the turns of a member's three threads: the driver, the log writer and the applier.

use quorate_core::raft::Role;
use quorate_member::applier::OpenError;

use super::Host;
use crate::devices::name::Name;
use crate::devices::time::Nanos;
use crate::devices::trace::Kind;
use crate::oracles::lost_state::check_single_exclusion;
use crate::oracles::storage::check_state_survives;
use crate::oracles::{Oracle, Verdict};

impl Host<'_> {
    /// Runs the turn of the driver that was scheduled for `at`, unless it was rescheduled.
    pub(crate) fn turn(&mut self, now: Nanos, member: usize, epoch: u64, at: Nanos) -> Verdict {
        let machine = &mut self.env.machines[member];
        if machine.epoch != epoch || machine.next_turn != Some(at) {
            return Ok(());
        }
        machine.next_turn = None;
        let Some(process) = &mut machine.process else { return Ok(()) };
        let local = machine.clock.read(now);
        let led = Some(process.status()).filter(|status| status.role == Role::Leader).map(|status| status.term);
        self.oracles.leases.observe_renewals_taken(now, member, led);
        process.turn(local, self.actions.get_or_insert_default());
        self.oracles.leases.observe_turn(now, member);
        // The member may already have reported its durable entries to its peers.
        self.oracles
            .suspicions
            .tolerate(self.oracles.membership.check_raft(process.replica().raft(), machine.disk.durable_log()))?;
        self.env.trace.event(now, Kind::Output, member, local.0, &[], || format!("turn at {}", local.0));
        self.perform_actions(now, member)?;
        self.env.note_status(now, member);
        self.oracles.check_between_turns(self.env, now, member)?;
        self.oracles.record_config(self.env, member);
        self.nemesis.transitions.observe_turn(self.env, self.oracles, now, member)?;
        self.follow_gate(now, member)?;
        self.schedule_v2_tasks(now, member);
        self.env.schedule_turns(now, member);
        Ok(())
    }

    /// Completes the log sync that was scheduled to end at `at`, unless it was rescheduled.
    pub(crate) fn finish_sync(&mut self, now: Nanos, member: usize, epoch: u64, at: Nanos) -> Verdict {
        let machine = &mut self.env.machines[member];
        if machine.epoch != epoch || machine.next_sync != Some(at) {
            return Ok(());
        }
        machine.next_sync = None;
        let Some(process) = &mut machine.process else { return Ok(()) };
        let (mark, log) = (machine.rng.chance(1, 50), machine.disk.durable_log());
        let (start, held) = (log.start(), log.last());
        match process.synced(mark) {
            Ok(true) if !machine.disk.has_proven_records() => {
                let text = format!(
                    "{member} is idle, but would mistake damage to its last records for a torn write",
                    member = Name(member)
                );
                self.oracles.suspicions.tolerate(Err(Oracle::Recovery.violation(text)))?;
            }
            Ok(_) => {}
            Err(error) => {
                self.env.disk_failed(now, member, &error);
                return Ok(());
            }
        }
        let digest = machine.disk.digest();
        if log.start() > start {
            self.oracles.suspicions.tolerate(self.oracles.membership.check_log_start(
                member,
                log.start(),
                &log.start_config(),
            ))?;
        }
        self.oracles.catch_ups.observe_entries(now, member, held..log.last(), || self.env.leaders_last());
        if log.last() > held {
            self.final_phase.idle_reads.observe_catch_up(&self.final_phase.probe, now);
        }
        let text = if self.env.setup.skips_fsync() { "written, but not synced" } else { "synced" };
        self.env.trace.event(now, Kind::Disk, member, digest, &[], || text.into());
        self.env.schedule_turns(now, member);
        Ok(())
    }

    /// Runs the turn of the applier that was scheduled for `at`, unless it was rescheduled.
    pub(crate) fn run_applier(&mut self, now: Nanos, member: usize, epoch: u64, at: Nanos) -> Verdict {
        let machine = &mut self.env.machines[member];
        if machine.epoch != epoch || machine.next_apply != Some(at) {
            return Ok(());
        }
        machine.next_apply = None;
        let Some(inputs_max) = self.env.advance_applier(now, member) else { return Ok(()) };
        let machine = &mut self.env.machines[member];
        machine.update_archive_clock(now);
        let Some(process) = &mut machine.process else { return Ok(()) };
        let applied_before = process.published().applied;
        let result = process.apply(machine.clock.read(now), inputs_max, self.actions.get_or_insert_default());
        if machine.backends.take_failure() {
            let ignored = || {
                Oracle::Backend.violation(format!("{member} ignores an error of its backend", member = Name(member)))
            };
            let error = std::io::Error::other(result.err().ok_or_else(ignored)?.to_string());
            self.perform_actions(now, member)?;
            self.env.disk_failed(now, member, &error);
            return Ok(());
        }
        if let Err(error) = result {
            *self.actions = None; // Its outputs belong to no other member.
            if let OpenError::TooNew(reason) = error {
                let id = machine.id.expect("a running process belongs to a member");
                return self.stop_outdated_member(now, member, id, &reason);
            }
            return Err(
                Oracle::Backend.violation(format!("{member} cannot store its state: {error}", member = Name(member)))
            );
        }
        let (digest, applied) = (machine.backends.digest(), process.published().applied);
        self.env.trace.event(now, Kind::Backend, member, digest, &[], || format!("applied {applied}"));
        if let Some(hub) = process.hub() {
            hub.check_deep();
        }
        self.oracles.suspicions.tolerate(self.oracles.membership.check_published(
            member,
            applied,
            process.published().view.members(),
        ))?;
        self.oracles.suspicions.tolerate(self.oracles.level.check_published(
            member,
            applied,
            process.published().view.feature_level(),
        ))?;
        self.oracles.suspicions.tolerate(check_single_exclusion(member, process.published().view.alarms()))?;
        self.oracles.catch_ups.observe_entries(now, member, applied_before..applied, || self.env.leaders_last());
        self.perform_actions(now, member)?;
        self.oracles.check_published_state(self.env, now, member)?;
        self.oracles.suspicions.tolerate(check_state_survives(self.env, member))?;
        self.oracles.observe_own_record(self.env, member);
        self.tick_budget(now, member)?;
        self.schedule_v2_tasks(now, member);
        self.env.schedule_turns(now, member);
        Ok(())
    }
}
