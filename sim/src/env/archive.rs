//! The state of a run's continuous backup: the bucket that all members share, and each member's archiver.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_core::archive::Policy;
use quorate_core::entry::Identity;
use quorate_core::rng::Rng;
use quorate_core::{BootId, Instant};
use quorate_member::applier::Published;
use quorate_member::archive::{Action, Archiver, Backlog, Report, Ticket, WallTime};
use quorate_member::service::MemberStatus;

use super::Env;
use super::event::{Event, queue};
use super::machine::Machine;
use super::member::Process;
use crate::devices::backend::SimSnapshot;
use crate::devices::bucket::{Bucket, Fate};
use crate::devices::clock::Clock;
use crate::devices::reseed::reseeded;
use crate::devices::time::{MILLI, Nanos};
use crate::plan::swarm::archive::{ArchiveSetup, STREAM};
use crate::plan::swarm::{Setup, Stream};

/// The server's archiver on a simulated backend.
pub(crate) type SimArchiver = Archiver<SimSnapshot>;

/// The parts of the archive that belong to no machine.
pub(crate) struct Archive {
    /// The settings with which the next archiver starts.
    pub(crate) settings: ArchiveSetup,
    pub(crate) bucket: Bucket,
    /// The requests that archivers have sent since a drill has cleared this list.
    pub(crate) requests: Vec<Action>,
    /// The archivers are told that their members have diverged.
    pub(crate) feigns_divergence: bool,
    /// The end of the storage's latest scheduled fault.
    pub(crate) faulty_until: Nanos,
    pub(crate) rng: Rng,
}

impl Archive {
    pub(crate) fn new(setup: &Setup, settings: ArchiveSetup) -> Self {
        Self {
            settings,
            bucket: Bucket::default(),
            requests: Vec::new(),
            feigns_divergence: false,
            faulty_until: 0,
            rng: setup.stream(Stream::Disk, STREAM),
        }
    }

    /// Replaces the random streams with those of future number `sample`.
    pub(super) fn reseed(&mut self, sample: u64) {
        self.rng = reseeded(&self.rng, sample);
    }
}

/// The archiver's thread in one process.
pub(crate) struct ArchiverThread {
    pub(crate) archiver: SimArchiver,
    /// The flags with which the process has started.
    pub(crate) flags: Policy,
    pub(crate) backlog: Backlog,
    /// The machine's epoch when the process started.
    pub(crate) epoch: u64,
    clocks: Clocks,
    /// The highest reading of the wall clock.
    pub(crate) wall_clock_max: WallTime,
    /// When the archiver last looked for its timeline.
    pub(crate) listed_heads_at: Nanos,
    /// The member's last state, if the rest of the process has stopped.
    pub(crate) stopped: Option<Stopped>,
}

/// The latest readings of a wall clock and a monotonic clock, which a backlog shares.
#[derive(Default)]
pub(crate) struct Clocks(Arc<[AtomicU64; 2]>);

impl Clocks {
    pub(crate) fn show(&self, time: WallTime, now: Nanos) {
        self.0.iter().zip([time.0, now]).for_each(|(clock, reading)| clock.store(reading, Ordering::Relaxed));
    }

    pub(crate) fn backlog(&self, bytes_max: usize) -> Backlog {
        let clocks = Arc::clone(&self.0);
        Backlog::new(bytes_max, move || {
            let [time, now] = clocks.each_ref().map(|clock| clock.load(Ordering::Relaxed));
            (WallTime(time), Duration::from_nanos(now))
        })
    }
}

/// A member that has stopped, and whose process waits for the archiver's last uploads.
pub(crate) struct Stopped {
    pub(crate) status: MemberStatus,
    pub(crate) state: Arc<Published<SimSnapshot>>,
    pub(crate) clock: Clock,
    /// The process exits at this time of its clock, even if the uploads have not finished.
    pub(crate) deadline: Instant,
}

/// A request on its way to the storage, with the facts about its sender that the oracle needs.
pub(crate) struct StorageRequest {
    pub(crate) member: usize,
    pub(crate) epoch: u64,
    pub(crate) ticket: Ticket,
    pub(crate) action: Action,
    pub(crate) fate: Fate,
    pub(crate) wall_clock_max: WallTime,
    pub(crate) listed_heads_at: Nanos,
    /// The processes that the sender's store remembers. Its heads name the last one as their witness.
    pub(crate) boots: Vec<BootId>,
    /// The sender's state names the cluster's timeline.
    pub(crate) knows_timeline: bool,
    /// The retention that the sender must respect.
    pub(crate) retention: Option<Duration>,
    /// The sender's state has diverged, but the sender has not detected that yet.
    pub(crate) is_diverged: bool,
}

impl Machine {
    /// Shows the time `now` of the wall clock to the archiver and its backlog.
    pub(crate) fn update_archive_clock(&mut self, now: Nanos) {
        if let Some(thread) = &mut self.archiver {
            let time = self.wall.read_nanos(now).cast_unsigned() / MILLI;
            thread.clocks.show(WallTime(time), now);
            thread.wall_clock_max = thread.wall_clock_max.max(WallTime(time));
        }
    }

    /// Returns the archiver's latest report, if this member archives.
    pub(crate) fn archive_report(&self) -> Option<&Report> {
        self.archiver.as_ref()?.archiver.report()
    }

    /// Returns the number of open versions of the rows, without the version that the archiver may upload as a base.
    pub(crate) fn versions_read(&self) -> usize {
        self.backends.versions_read().saturating_sub(usize::from(self.archive_report().is_some()))
    }
}

impl Env {
    /// Gives a starting process its archiver, if the run has an archive.
    pub(crate) fn with_archiver(&mut self, now: Nanos, member: usize, process: Process) -> Process {
        let Some(archive) = &mut self.archive else { return process };
        let (machine, clocks) = (&mut self.machines[member], Clocks::default());
        let (backlog, epoch) = (clocks.backlog(archive.settings.backlog_bytes), machine.epoch);
        let Identity { member: id, cluster, .. } = *process.replica().raft().identity();
        let (flags, seed) = (archive.settings.flags(member), archive.rng.next_u64());
        let mut config = archive.settings.config;
        config.retention = flags.retention;
        let archiver = Archiver::new(id, vec![cluster], config, flags.recipients.clone(), backlog.clone(), seed);
        machine.archiver = Some(Box::new(ArchiverThread {
            archiver: if self.setup.awaits_restore { archiver.awaiting_restore() } else { archiver },
            flags,
            backlog: backlog.clone(),
            epoch,
            clocks,
            wall_clock_max: WallTime(0),
            listed_heads_at: 0,
            stopped: None,
        }));
        machine.update_archive_clock(now);
        self.events.push(now, queue::ARCHIVE, Event::ArchiverTurn { member, epoch, reply: None });
        process.archiving(backlog)
    }

    /// Takes the archiver from a process that is about to exit after a graceful stop, if it may have uploads left. The
    /// caller ends the process, and then puts the archiver back on the machine.
    pub(crate) fn detach_archiver(&mut self, now: Nanos, member: usize) -> Option<Box<ArchiverThread>> {
        let machine = &mut self.machines[member];
        let process = machine.process.as_ref()?;
        let mut thread = machine.archiver.take_if(|thread| thread.archiver.report().is_some())?;
        let (status, clock) = (process.server_state().status.clone(), machine.clock.clone());
        let deadline = clock.read(now) + SimArchiver::STOP_TIMEOUT;
        thread.stopped = Some(Stopped { status, state: process.pin(), clock, deadline });
        // The exit may roll the rows back, so the archiver keeps the original, and the machine gets a copy.
        machine.backends = machine.backends.copy();
        Some(thread)
    }

    /// Returns the report of the leader's archiver.
    pub(crate) fn archive_report(&self) -> Option<&Report> {
        self.machines[self.leader()?].archive_report()
    }
}
