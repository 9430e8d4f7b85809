//! Measures a small disk at the server's interval, and runs the disk monitor and the backups of its member.

use quorate_core::Instant;
use quorate_core::rows::Rows as _;
use quorate_member::lifecycle::StreamKind;
use quorate_member::space::CHECK_INTERVAL;

use super::Host;
use crate::devices::name::Name;
use crate::devices::reseed::reseeded;
use crate::devices::time::{MILLI, Nanos};
use crate::devices::trace::Kind;
use crate::env::event::{Event, queue};
use crate::env::situations::Situation;
use crate::oracles::disk_space::{check_backup, check_backup_limit};
use crate::oracles::{Oracle, Verdict};
use crate::plan::swarm::pick;
use crate::plan::swarm::small_disks::space_stream;

impl Host<'_> {
    /// Measures the disk of machine `member`, and lets its process act on the result.
    pub(crate) fn check_disk(&mut self, now: Nanos, member: usize) -> Verdict {
        self.env.events.push((Instant(now) + CHECK_INTERVAL).0, queue::member(member, 4), Event::CheckDisk { member });
        let machine = &self.env.machines[member];
        if self.env.is_healed {
            machine.backends.enlarge(); // A small disk is a fault, which takes its member out of service.
        }
        let usage = machine.backends.measure();
        let free_bytes = usage.free_bytes.unwrap_or(0);
        self.env.trace.event(now, Kind::Disk, member, free_bytes, &[], || format!("{usage:?}"));
        self.oracles.suspicions.tolerate(self.oracles.disk_space.check(self.env, now, member, usage))?;
        self.oracles.space.observe_room(self.oracles.disk_space.cluster_room(now));
        let machine = &mut self.env.machines[member];
        let Some(process) = machine.process.as_mut().filter(|_| !machine.paused) else { return Ok(()) };
        process.measure_disk();
        let status = process.replica().space_status();
        if status.is_short || status.refuses_growth {
            self.env.trace.event(now, Kind::Member, member, 0, &[], || format!("{status:?}"));
        }
        if status.state.is_aside() {
            self.env.situations.note(Situation::SteppedAside);
        }
        self.continue_backups(now, member)?;
        self.may_begin_backup(now, member)?;
        self.env.schedule_turns(now, member);
        Ok(())
    }

    /// Lets a member that has asked for a rebuild begin to poll its peers.
    pub(super) fn observe_rebuild_request(&mut self, now: Nanos, member: usize) {
        let machine = &mut self.env.machines[member];
        let Some(process) = &mut machine.process else { return };
        let wants_rebuild = process.replica().wants_rebuild();
        if !std::mem::replace(&mut process.space.awaits_exclusion, wants_rebuild) && wants_rebuild {
            machine.damage.allow_exclusion();
            self.env.events.push(now + MILLI, queue::NEMESIS, Event::AskIfExcluded { member, epoch: machine.epoch });
            self.env.trace.event(now, Kind::Member, member, 0, &[], || "asks for a rebuild to make room".into());
        }
    }

    /// Ends the backups that the member interrupts or cancels, and lets the clients of the others read.
    fn continue_backups(&mut self, now: Nanos, member: usize) -> Verdict {
        let machine = &mut self.env.machines[member];
        let Some(process) = machine.process.as_mut().filter(|it| !it.space.backups.is_empty()) else { return Ok(()) };
        let (local, usage) = (machine.clock.read(now), process.published().rows.disk_usage());
        let is_interrupted = process.gate().interruption(StreamKind::Finite, false).is_some();
        for mut backup in std::mem::take(&mut process.space.backups) {
            let (is_canceled, kept_bytes) = (process.cancels(local, &backup), backup.state.rows.kept_bytes());
            self.oracles.suspicions.tolerate(check_backup_limit(member, usage, kept_bytes, is_canceled))?;
            let end = if is_interrupted {
                "is interrupted"
            } else if is_canceled {
                self.env.situations.note(Situation::CanceledBackup);
                "is canceled"
            } else if backup.read(local, !self.env.stage.clients_are_active()) {
                check_backup(member, &backup.state, backup.file.into())?;
                self.env.situations.note(Situation::FinishedBackup);
                "is complete"
            } else {
                process.space.backups.push(backup);
                continue;
            };
            self.env.trace.event(now, Kind::Call, member, kept_bytes, &[], || {
                format!("a backup that keeps {kept_bytes} bytes {end}")
            });
        }
        self.env.machines[member].report_clients_gone();
        Ok(())
    }

    /// Sometimes lets a client begin a backup. The choice depends only on the time, so it survives shrinking.
    fn may_begin_backup(&mut self, now: Nanos, member: usize) -> Verdict {
        let setup = &self.env.setup;
        let Some(disks) = setup.small_disks.filter(|_| !self.env.stage.is_final()) else { return Ok(()) };
        let mut rng = space_stream(setup.seed, member).split(now);
        if let Some((_, sample)) = setup.future.filter(|_| self.env.is_reseeded) {
            rng = reseeded(&rng, sample);
        }
        let is_due = rng.chance((Instant(0) + CHECK_INTERVAL).0, disks.backup_pause * setup.machines() as u64);
        let machine = &mut self.env.machines[member];
        let Some(process) = machine.process.as_mut().filter(|_| is_due) else { return Ok(()) };
        if !process.accepts_streams()
            || process.is_learner()
            || process.replica().is_diverged()
            || process.withholds_data()
        {
            return Ok(());
        }
        let read_time = pick(&mut rng, &[(1, 0), (1, 500), (2, 3_000), (2, 10_000)]) * MILLI;
        self.env
            .trace
            .event(now, Kind::Call, member, read_time, &[], || format!("a backup begins, to take {read_time}"));
        process.begin_backup(machine.clock.read(now), read_time).or_else(|error| {
            let text = format!("{member} serves, but refuses a backup: {error}", member = Name(member));
            self.oracles.suspicions.raise(Oracle::Space.suspicion(text))
        })
    }
}
