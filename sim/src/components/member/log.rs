//! Cuts the power before every file operation of the write-ahead log.
//!
//! The test creates, appends to, compacts, reopens and replaces a log with tiny segments. The disk keeps an image of
//! itself before each change. After a power cut, each image must hold every acknowledged record, followed by a prefix
//! of the others. The test often continues on one of the images, so that recoveries are interrupted too.

use std::io;

use quorate_core::entry::{Record, Recovered};
use quorate_core::raft::eviction::LogRead;
use quorate_core::replica::io::Input;
use quorate_core::rng::Rng;
use quorate_core::{LogIndex, WriteId};
use quorate_member::disk::Disk as _;
use quorate_member::log_writer::LogWriter;
use quorate_member::wal::{self, Options, Wal, WalError};

use super::log_model::{self, configs_since, describe, last_index};
use super::segments::{SegmentDamage, segments};
use crate::components::{Outcome, below};
use crate::devices::disk::{DiskOperation, SimDisk};
use crate::plan::draw::one_of;

const STEPS: usize = 12;

struct LogTrial<'a> {
    rng: &'a mut Rng,
    disk: SimDisk,
    options: Options,
    command_bytes_max: usize,
    /// The contents that a crash may leave: the acknowledged ones, and then those after each later record.
    possible: Vec<Recovered>,
    /// Whether the first log has been created.
    exists: bool,
    /// `None` while the process is down.
    writer: Option<LogWriter<SimDisk>>,
    writes: u64,
}

pub(super) fn run(rng: &mut Rng) -> Outcome {
    // With tiny commands, the old frames of a recycled segment line up with the new ones.
    let (segment_bytes, command_bytes_max) = one_of(rng, &[(160, 2), (160, 2), (160, 400), (400, 100), (1_500, 1_500)]);
    let (disk, options, possible) = (SimDisk::untracked(), Options { segment_bytes }, vec![log_model::empty(rng)]);
    let mut trial =
        LogTrial { rng, disk, options, command_bytes_max, possible, exists: false, writer: None, writes: 0 };
    for _ in 0..STEPS {
        trial.step()?;
    }
    trial.check_at_rest()
}

impl LogTrial<'_> {
    /// Starts the process or lets it write, checks each image, and then may crash the process.
    fn step(&mut self) -> Outcome {
        let fault = self.rng.below(24);
        match fault {
            0 | 1 => self.disk.fail_next(DiskOperation::Sync, Rng::new(self.rng.next_u64())),
            2 => self.disk.fail_next(DiskOperation::Write, Rng::new(self.rng.next_u64())),
            3 => self.disk.set_room(Some(self.rng.below(200))),
            _ => {}
        }
        self.disk.keep_images();
        let (action, result) = match self.writer.take() {
            Some(writer) => ("a write", self.write(writer)),
            None => ("a start", self.start()),
        };
        self.disk.heal();
        let mut images = self.disk.take_images();
        let crashed = (!images.is_empty() && self.rng.chance(1, 4)).then(|| below(self.rng, images.len()));
        let crashed = crashed.map(|at| images[at].1.copy());
        for (number, (operation, image)) in images.drain(..).enumerate() {
            let context =
                |error| format!("after a power cut in {action}, before operation {number} ({operation}): {error}");
            self.check_power_cut(image).map_err(context)?;
        }
        match (result, crashed) {
            (Err(error), _) if fault > 3 || !is_io(&*error) => return Err(format!("{action} fails: {error}").into()),
            (Err(_), _) => {}
            (Ok(_), Some(image)) => {
                self.disk = image;
                self.disk.heal();
            }
            (Ok((writer, durable)), None) => {
                self.possible.drain(..durable);
                (self.writer, self.exists) = (Some(writer), true);
                let context = |error| format!("after {action} and a power cut: {error}");
                return Ok(self.check_power_cut(self.disk.copy()).map_err(context)?);
            }
        }
        if self.rng.chance(1, 3) {
            self.disk.power_cut(self.rng);
        }
        Ok(())
    }

    /// Creates, opens or replaces the log. Returns its writer, and the position of the durable contents in `possible`.
    fn start(&mut self) -> Outcome<(LogWriter<SimDisk>, usize)> {
        wal::finish_replacing(&mut self.disk)?;
        let disk = self.disk.clone();
        let wal = if !wal::exists(&mut self.disk)? {
            require!(!self.exists, "the log has disappeared");
            let log = self.add_empty_log();
            Wal::create(disk, self.options, &log.identity, &log.hard_state, &log.config)?
        } else if self.rng.chance(1, 6) {
            let (log, old) = (self.add_empty_log(), segments(&self.disk));
            let before = self.disk.list()?;
            let (wal, aside) = Wal::replace(disk, self.options, &log.identity, &log.hard_state, &log.config)?;
            for name in old.iter().map(|name| format!("{name}.damaged-{aside}")) {
                require!(!before.contains(&name) && self.disk.list()?.contains(&name), "{name} is not a new file");
            }
            wal
        } else {
            let (wal, log) = Wal::open(disk, self.options)?;
            self.check_possible(&log)?;
            require!(wal.last_index() == last_index(&log), "the log claims to end at {}", wal.last_index());
            self.possible.push(log);
            wal
        };
        Ok((LogWriter::new(wal), self.possible.len() - 1))
    }

    fn add_empty_log(&mut self) -> Recovered {
        self.possible.push(log_model::empty(self.rng));
        self.latest().clone()
    }

    /// Stores a batch of records. Returns the writer, and the position of the durable contents in `possible`.
    fn write(&mut self, mut writer: LogWriter<SimDisk>) -> Outcome<(LogWriter<SimDisk>, usize)> {
        for _ in 0..one_of(self.rng, &[1, 2, 4, 7]) {
            self.add_record(&mut writer);
        }
        let (through, durable, before) = (WriteId(self.writes), self.possible.len() - 1, writer.written_bytes());
        writer.append()?;
        require!(writer.written_bytes() > before, "the written bytes are not counted");
        if self.rng.chance(1, 4) {
            self.add_record(&mut writer);
        }
        let synced = writer.sync();
        require!(synced.is_ok() || writer.sync().is_err(), "a sync succeeds after one has failed");
        require!(synced? == through, "a sync does not acknowledge the write that it covers");
        writer.release()?;
        check_reads(&mut writer, &self.possible[durable])?;
        if self.rng.chance(1, 3) {
            writer.mark()?;
        }
        Ok((writer, durable))
    }

    fn add_record(&mut self, writer: &mut LogWriter<SimDisk>) {
        let mut log = self.latest().clone();
        self.writes += 1;
        writer.add([log_model::extend(&mut log, self.command_bytes_max, self.rng)], WriteId(self.writes));
        self.possible.push(log);
    }

    fn latest(&self) -> &Recovered {
        self.possible.last().expect("the acknowledged contents are kept")
    }

    fn check_power_cut(&mut self, mut image: SimDisk) -> Outcome {
        image.heal();
        image.power_cut(self.rng);
        wal::finish_replacing(&mut image)?;
        if self.exists || wal::exists(&mut image)? { self.check_possible(&wal::read(&mut image)?) } else { Ok(()) }
    }

    fn check_possible(&self, log: &Recovered) -> Outcome {
        let expected = &self.possible[0];
        require!(self.possible.contains(log), "the log has {}, but {} was synced", describe(log), describe(expected));
        Ok(())
    }

    /// Checks the log of a member that is idle or has stopped.
    fn check_at_rest(mut self) -> Outcome {
        let mut writer = match self.writer.take() {
            Some(writer) => writer,
            None => self.start()?.0,
        };
        self.add_record(&mut writer);
        writer.append()?;
        writer.sync()?;
        if self.rng.chance(1, 2) {
            writer.mark()?;
        } else {
            writer.close()?;
            self.disk.power_cut(self.rng);
        }
        for damage in SegmentDamage::ALL {
            let mut image = self.disk.copy();
            let (name, is_newest) = damage.apply(&image, self.rng);
            // Only the stamp reveals that the end of a log is gone. The disaster trial checks that.
            let looks_older = is_newest && matches!(damage, SegmentDamage::Removed | SegmentDamage::Truncated);
            if let Ok(log) = wal::read(&mut image) {
                require!(looks_older || log == *self.latest(), "{damage:?} in {name} changes the log unnoticed");
            }
            if damage == SegmentDamage::HeaderBit && is_newest {
                let knows = wal::salvage(&mut image)?.is_some_and(|log| log.active_configs().is_some());
                require!(!knows, "a log without its newest segment claims to know the active configurations");
            }
        }
        self.check_salvage()?;
        self.check_space()
    }

    fn check_salvage(&mut self) -> Outcome {
        let (salvaged, log) = (wal::salvage(&mut self.disk)?.ok_or("nothing is salvaged")?, self.latest());
        require!(salvaged.identity == log.identity, "the salvaged identity is {:?}", salvaged.identity);
        let configs: Option<Vec<_>> = salvaged.active_configs().map(Iterator::collect);
        // A snapshot may have shortened the log, which then seems to lack the entries of a released segment.
        let has_snapshot = log.generation != quorate_core::Generation::first(log.identity.incarnation);
        let is_right = configs.as_ref().map_or(has_snapshot, |it| *it == configs_since(log, log.hard_state.commit));
        require!(is_right, "the salvaged configurations are {configs:?}");
        Ok(())
    }

    /// Checks that a snapshot frees all older segments, and that the log can be opened on a full disk.
    fn check_space(mut self) -> Outcome {
        let (wal, log) = Wal::open(self.disk.clone(), self.options)?;
        let (mut writer, index) = (LogWriter::new(wal), last_index(&log).next());
        let Recovered { start_term: term, config, generation, .. } = log;
        writer.add([Record::Snapshot { index, term, config, generation }], WriteId(1));
        writer.append()?;
        writer.sync()?;
        writer.release()?;
        self.disk.power_cut(self.rng);
        require!(segments(&self.disk).len() == 1, "a snapshot leaves the segments {:?}", segments(&self.disk));
        Wal::open(self.disk.clone(), self.options)?;
        for room in [0, u64::from(self.options.segment_bytes) - 1] {
            self.disk.set_room(Some(room));
            Wal::open(&mut self.disk, self.options).map_err(|error| format!("with {room} free bytes: {error}"))?;
        }
        Ok(())
    }
}

/// Checks that ranges of entries are read back without replaced or compacted entries.
fn check_reads(writer: &mut LogWriter<SimDisk>, log: &Recovered) -> Outcome {
    for first in log.start_index.0..=last_index(log).0 {
        let read = LogRead { first: LogIndex(first), last: LogIndex(first + 3).min(last_index(log)) };
        let entries = log.entries.iter().filter(|it| (read.first..=read.last).contains(&it.index)).cloned().collect();
        require!(writer.read(read)? == Input::LogRead { read, entries }, "{read:?} differs from {}", describe(log));
    }
    Ok(())
}

fn is_io(error: &(dyn std::error::Error + 'static)) -> bool {
    error.is::<io::Error>() || matches!(error.downcast_ref(), Some(WalError::Io(_)))
}
