//! Schedules the threads of members' processes, and pauses, stops and kills those processes.

use std::io;
use std::time::Duration;

use quorate_core::raft::Role;
use quorate_core::{Instant, LogIndex, NodeId};
use quorate_member::scrub::Scrub;

use super::Env;
use super::command_line::Unit;
use super::connections::Stop;
use super::disturbances::Disturbed;
use super::event::{Event, FaultEnd, queue};
use super::machine::CrashKind;
use super::member::sizes::Memory;
use super::member::{LongTurn, Process};
use super::situations::Situation;
use super::timeline::TimelineEvent;
use crate::devices::clock::Clock;
use crate::devices::disk::DiskOperation;
use crate::devices::time::{MICRO, MILLI, Nanos, SECOND, long_tail};
use crate::devices::trace::Kind;
use crate::plan::call::CallError;
use crate::plan::swarm::{Stream, stream};

/// The maximum duration of a sync on a slow disk.
const SYNC_MAX: Nanos = 3 * SECOND;

/// Entries that take less than this in total do not prolong the applier's turn, because its latency covers them.
const LONG_TURN_MIN: Nanos = 100 * MICRO;

/// An applier whose turns take longer than this does not run at full speed.
const DISTURBING_TURN_MIN: Nanos = 10 * MILLI;

/// In runs with huge entries, one in this many indexes may be huge.
const HUGE_ONE_IN: u64 = 400;

/// The pause between two scrubs. (`--corrupt-check-time`)
const SCRUB_INTERVAL: Duration = Duration::from_millis(150);

/// The number of file operations with which a start opens an intact log.
const START_CHANGES: u64 = 11;

impl Env {
    /// Removes all priorities, so that the leader stays where a final check needs it.
    pub(crate) fn clear_priorities(&mut self, now: Nanos) {
        for member in 0..self.machines.len() {
            if std::mem::take(&mut self.machines[member].priority) > 0 {
                self.with_process(now, member, |process| process.set_leader_priority(0));
            }
        }
    }

    /// Schedules the next turn of each of the member's threads that has work or a deadline.
    pub(crate) fn schedule_turns(&mut self, now: Nanos, member: usize) {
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
            self.situations.note_effect(now, machine.sync_slowdown > 1, Situation::SlowDisk);
            self.situations.note_effect(now, now + took < machine.syncs_stalled_until, Situation::DiskStall);
            let took = took.min(SYNC_MAX).max(machine.syncs_stalled_until.saturating_sub(now)) + machine.sync_delay;
            self.trace.event(now, Kind::Disk, member, digest, &[], || format!("write {records} records, sync {took}"));
            let at = now + took;
            machine.next_sync = Some(at);
            self.events.push(at, queue::member(member, 1), Event::Synced { member, epoch, at });
        }
        let apply = if let Some(turn) = process.long_turn {
            Some(turn.until.max(now + 1))
        } else if process.only_compacts() && now < self.compactions_wait_until {
            let due = machine.clock.when(process.applier_deadline()).unwrap_or(Nanos::MAX);
            Some(due.min(self.compactions_wait_until).max(now + MICRO))
        } else if process.can_apply() {
            let loading =
                if process.restores_within(self.setup.knobs.apply_inputs_max) { latencies.restore } else { 0 };
            let at = now + 1 + loading + machine.apply_slowdown * long_tail(&mut machine.rng, latencies.apply);
            self.situations.note_effect(now, machine.apply_slowdown > 1, Situation::SlowApply);
            let waits = machine.backends.stall(now < machine.syncs_stalled_until);
            Some(if waits { at.max(machine.syncs_stalled_until) } else { at })
        } else {
            machine.clock.when(process.applier_deadline()).map(|at| at.max(now + MICRO))
        };
        let apply = apply.map(|at| at.max(machine.applier_stalled_until));
        if let Some(at) = apply.filter(|&at| machine.next_apply.is_none_or(|next| at < next)) {
            machine.next_apply = Some(at);
            self.events.push(at, queue::member(member, 2), Event::Apply { member, epoch, at });
        }
    }

    /// Begins or ends a turn of the member's applier. Returns the number of inputs to process now, or `None` if the
    /// turn takes time and its end has been scheduled.
    pub(crate) fn advance_applier(&mut self, now: Nanos, member: usize) -> Option<usize> {
        let (seed, inputs_max) = (self.setup.seed, self.setup.knobs.apply_inputs_max);
        let has_huge_entries = now < self.huge_entries_until;
        let delay = self.machines[member].apply_delay;
        let process = self.machines[member].process.as_mut()?;
        process.defers_compaction = now < self.compactions_wait_until;
        if let Some(turn) = process.long_turn.take() {
            return Some(turn.inputs);
        }
        // All members agree on which entries are huge, but they work at different speeds.
        let is_drawn = |index: LogIndex| stream(seed, Stream::Extremes, 11).split(index.0).chance(1, HUGE_ONE_IN);
        // The overload drill limits its own requests, but hundreds of the workload's leases may expire meanwhile.
        let (inputs, time) = process.next_work(inputs_max, |index, is_expiry| {
            (self.is_overloaded && !is_expiry) || (has_huge_entries && is_drawn(index))
        });
        if time + delay < LONG_TURN_MIN {
            return Some(inputs_max);
        }
        let halvings = stream(seed, Stream::Extremes, 12).split(now).below(4).saturating_sub(1);
        // The overload drill forbids elections, but a leader that is much slower than the others has to hand over.
        let took = delay + if self.is_overloaded { time - time / 16 * halvings } else { time >> halvings };
        process.long_turn = Some(LongTurn { until: now + took, inputs });
        if took > DISTURBING_TURN_MIN {
            self.disturbances.prolong(member, now + took);
        }
        self.trace.event(now, Kind::Backend, member, took, &[], || format!("applying takes {took}"));
        self.schedule_turns(now, member);
        None
    }

    /// Schedules the member's turns again, after its clock has changed its rate.
    pub(crate) fn reschedule_turns(&mut self, now: Nanos, member: usize) {
        (self.machines[member].next_turn, self.machines[member].next_apply) = (None, None);
        self.schedule_turns(now, member);
    }

    /// Calls `act` on the member's process, if it is running, and schedules the work that results.
    pub(crate) fn with_process(&mut self, now: Nanos, member: usize, act: impl FnOnce(&mut Process)) {
        if let Some(process) = &mut self.machines[member].process {
            act(process);
            self.schedule_turns(now, member);
        }
    }

    /// Changes the memory of a machine.
    pub(crate) fn set_memory(&mut self, now: Nanos, member: usize, memory: Memory) {
        self.machines[member].memory = memory;
        // The leader must know its own index too, to tell whether a snapshot would fit.
        self.measures_indexes |= memory != Memory::default();
        self.measure_index(now, member);
    }

    /// Lets a member follow its memory, once any machine has had a limit.
    pub(crate) fn measure_index(&mut self, now: Nanos, member: usize) {
        if self.measures_indexes {
            let memory = self.machines[member].memory;
            // The end of a shortage takes effect with a measurement of the disk. Small disks have their own timer.
            let measures_disk = self.setup.small_disks.is_none();
            self.with_process(now, member, |process| {
                process.follow_memory(memory);
                if measures_disk {
                    process.measure_disk();
                }
            });
        }
    }

    /// Makes the member's process scrub its state from now on, unless it does so already.
    pub(crate) fn begin_scrubs(&mut self, now: Nanos, member: usize) {
        if let Some(process) = self.machines[member].process.as_mut().filter(|process| process.scrub.is_none()) {
            process.scrub = Some((Scrub::new(SCRUB_INTERVAL), false));
            self.schedule_scrub(now, member);
        }
    }

    /// Schedules the end of the member's next scrub.
    pub(crate) fn schedule_scrub(&mut self, now: Nanos, member: usize) {
        let machine = &self.machines[member];
        if let Some((scrub, _)) = machine.process.as_ref().and_then(|process| process.scrub.as_ref()) {
            let (at, epoch) = ((Instant(now) + scrub.pause()).0, machine.epoch);
            self.events.push(at, queue::member(member, 4), Event::Scrubbed { member, epoch });
        }
    }

    /// Ends every slowdown of the machine. A delayed sync or applier turn continues soon.
    pub(crate) fn restore_speed(&mut self, now: Nanos, member: usize) {
        let machine = &mut self.machines[member];
        (machine.sync_slowdown, machine.apply_slowdown, machine.syncs_stalled_until) = (1, 1, 0);
        (machine.sync_delay, machine.apply_delay) = (0, 0);
        let soon = now + MICRO + self.setup.latencies.sync;
        if machine.next_sync.is_some_and(|at| at > soon) {
            machine.next_sync = Some(soon);
            let epoch = machine.epoch;
            self.events.push(soon, queue::member(member, 1), Event::Synced { member, epoch, at: soon });
        }
        if let Some(turn) = machine.process.as_mut().and_then(|process| process.long_turn.as_mut()) {
            turn.until = turn.until.min(soon);
        }
        if !machine.paused {
            self.schedule_turns(now, member);
        }
    }

    /// Handles a failure of the log's disk: the process exits, and restarts after a delay.
    pub(crate) fn disk_failed(&mut self, now: Nanos, member: usize, error: &io::Error) {
        let machine = &mut self.machines[member];
        let how = if machine.disk.take_crash() { machine.planned_crash.take() } else { None };
        if how.is_some() && machine.rng.chance(1, 2) {
            // The recovery from this crash is interrupted too.
            machine.disk.set_crash_point(u32::try_from(machine.rng.below(START_CHANGES)).expect("few changes"));
            machine.planned_crash = Some((CrashKind::Power, 10 * MILLI));
        }
        match machine.disk.take_failure() {
            Some(DiskOperation::Sync) => self.situations.note(Situation::FailedSync),
            Some(DiskOperation::Write) => self.situations.note(Situation::FailedWrite),
            Some(DiskOperation::Read) => self.situations.note(Situation::FailedRead),
            None => self.situations.note_if(
                matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded),
                Situation::DiskFull,
            ),
        }
        self.situations.note_if(how.is_some(), Situation::CrashPoint);
        self.totals.disk_failures += u64::from(how.is_none());
        let (crash, down) = how.unwrap_or_else(|| (CrashKind::Process, 100 * MILLI + machine.rng.below(SECOND)));
        self.trace.event(now, Kind::Disk, member, 0, &[], || format!("the log failed: {error}"));
        self.kill(now, member, down, crash);
    }

    /// Pauses the member's process for `span`.
    pub(crate) fn pause(&mut self, now: Nanos, member: usize, span: Nanos) {
        let machine = &mut self.machines[member];
        if machine.is_running() && !machine.paused {
            machine.paused = true;
            self.disturbances.record(now, Disturbed::Member(member), now);
            let epoch = machine.epoch;
            self.events.push(now + span, queue::NEMESIS, Event::EndFault(FaultEnd::Pause(member, epoch)));
        }
    }

    /// Resumes a paused process, and delivers the events that it missed.
    pub(crate) fn resume(&mut self, now: Nanos, member: usize) {
        let machine = &mut self.machines[member];
        if !machine.paused {
            return;
        }
        (machine.paused, machine.resumed_at) = (false, now);
        self.disturbances.prolong(member, now);
        // Deferred events keep the order in which they arrived. The connections of different peers may be read in any
        // order. Turns are scheduled again.
        (machine.next_turn, machine.next_apply) = (None, None);
        let rng = &mut machine.rng;
        let read = [0; 8].map(|_: u8| if rng.chance(1, 2) { long_tail(rng, MILLI) } else { 0 });
        let waited = std::mem::take(&mut machine.deferred).into_iter();
        let waited = waited.filter(|event| !matches!(event, Event::Turn { .. } | Event::Apply { .. }));
        for (n, event) in waited.enumerate() {
            let delay = if let Event::Frame { from, .. } = event { read[from % read.len()] } else { 0 };
            self.events.push(now + delay + n as u64, queue::member(member, 5), event);
        }
        self.schedule_turns(now, member);
    }

    /// Sends SIGTERM to the member's process, which restarts `down` after its exit. A process that is paused or already
    /// stopping is killed instead.
    pub(crate) fn stop_gracefully(&mut self, now: Nanos, member: usize, down: Nanos) {
        let machine = &mut self.machines[member];
        let can_stop = !machine.paused && machine.connections.stop.is_none();
        let Some(process) = machine.process.as_mut().filter(|_| can_stop) else {
            return self.kill(now, member, down, CrashKind::Process);
        };
        let was_leader = process.status().role == Role::Leader && process.status().config.voters.len() > 1;
        machine.connections.stop = Some(Stop { began: now, down, was_leader });
        process.stop();
        self.trace.event(now, Kind::Fault, member, 0, &[], || "is told to stop".into());
        self.schedule_turns(now, member);
    }

    /// Kills the process of `member` if it is stopping, so that the stop does not outlast the faults.
    pub(crate) fn cut_stop_short(&mut self, now: Nanos, member: usize) {
        if self.machines[member].connections.stop.is_some() {
            self.kill(now, member, 0, CrashKind::Process);
        }
    }

    /// Kills the member's process, breaks its clients' connections, and schedules a restart after `down`.
    pub(crate) fn kill(&mut self, now: Nanos, member: usize, down: Nanos, crash: CrashKind) {
        let machine = &mut self.machines[member];
        if machine.id.is_none() {
            return;
        }
        self.disturbances.record(now, Disturbed::Member(member), now);
        machine.paused = false;
        let deferred = std::mem::take(&mut machine.deferred);
        let process = machine.process.take();
        let (calls, subscriptions) = process.as_ref().map(Process::connections).unwrap_or_default();
        drop((process, machine.archiver.take()));
        machine.epoch += 1;
        let epoch = machine.epoch;
        if machine.rng.chance(1, 2) {
            machine.frames_valid_since = epoch;
        }
        let written_back = if crash == CrashKind::Power { machine.lose_page_cache() } else { None };
        machine.backends.crash();
        machine.has_guest = false;
        if let Some(following) = machine.following.as_ref().filter(|_| crash == CrashKind::Power) {
            following.archive.power_cut(&mut machine.rng);
        }
        let lost = match crash {
            CrashKind::Process => 0,
            CrashKind::LogBitRot => {
                // Further damage could undo the first, for example by restoring a sector from an equal one.
                machine.is_log_damaged = machine.is_log_damaged || machine.disk.corrupt(&mut machine.rng);
                machine.is_normal &= !machine.is_log_damaged;
                machine.has_new_disk |= machine.is_log_damaged;
                u64::from(machine.is_log_damaged)
            }
            CrashKind::Power => machine.disk.power_cut(&mut machine.rng),
            CrashKind::DiskLost => {
                machine.replace_disk();
                0
            }
        };
        // A monotonic clock starts at an arbitrary time after a restart.
        let offset = machine.rng.below(1_000_000_000);
        let ppm = machine.clock.ppm();
        machine.clock = Clock::new(now, offset, ppm);
        self.trace.event(now, Kind::Disk, member, lost, &[crash as u8], || match written_back {
            Some(at) => format!("crash ({crash:?}), all writes of the last {} ms lost", (now - at) / MILLI),
            None => format!("crash ({crash:?}), {lost} bytes lost"),
        });
        self.recorder.note(now, || TimelineEvent::Died { member, text: crash.describe().into() });
        match crash {
            CrashKind::Process => self.totals.kills += 1,
            CrashKind::Power => {
                self.totals.power_cuts += 1;
                self.totals.power_cuts_with_loss += u64::from(lost > 0);
            }
            CrashKind::DiskLost => self.totals.wipes += 1,
            CrashKind::LogBitRot => self.totals.logs_with_bit_rot += lost,
        }

        self.close_connections(now, member);
        self.machines[member].is_powered &= crash != CrashKind::Power;
        self.stop_transport(now, member);
        for call in calls {
            self.send_answer(now, call, Err(CallError::Broken));
        }
        for subscription in subscriptions {
            self.break_stream(now, subscription);
        }
        for event in deferred {
            match event {
                Event::Request { call, .. } => self.send_answer(now, call, Err(CallError::Broken)),
                Event::FinishCall { resumed, .. } => self.send_answer(now, resumed.call(), Err(CallError::Broken)),
                Event::Subscribe { subscription, .. } => self.break_stream(now, subscription),
                _ => {}
            }
        }
        self.events.push(now + down, queue::NEMESIS, Event::Start { member, epoch });
    }

    /// Refuses the requests that were still waiting for the gate when the member's process died.
    fn close_connections(&mut self, now: Nanos, member: usize) {
        for (_, event) in std::mem::take(&mut self.machines[member].connections).held {
            if let Event::Request { call, .. } = event {
                self.send_answer(now, call, Err(CallError::Refused));
            }
        }
    }

    /// Cuts the power of all members for at least `down`.
    pub(crate) fn blackout(&mut self, now: Nanos, down: Nanos) {
        for member in self.members() {
            let more = self.machines[member].rng.below(200 * MILLI);
            self.kill(now, member, down + more, CrashKind::Power);
        }
    }

    /// Shuts down the machine of the removed member `id` and wipes it, so that another member can use it.
    pub(crate) fn retire(&mut self, now: Nanos, machine: usize, id: NodeId) {
        if self.machines[machine].id != Some(id) {
            return;
        }
        self.kill(now, machine, 0, CrashKind::Process);
        self.totals.members_retired += 1;
        self.trace.event(now, Kind::Fault, machine, id.0, &[], || "is given up".into());
        let machine = &mut self.machines[machine];
        machine.replace_disk();
        machine.id = None;
        machine.unit = Unit::default();
        machine.epoch += 1;
    }
}
