//! The files of the write-ahead log: when they are begun, synced, recycled, removed and replaced.

use std::collections::BTreeMap;

use quorate_core::LogIndex;
use quorate_core::auth::Author;
use quorate_core::entry::{Payload, Record, Recovered, RecoveryState};
use quorate_core::format::codec;
use quorate_core::format::wal::file_name;
use quorate_core::rng::Rng;
use quorate_member::boot::create_log_of;
use quorate_member::disk::Disk as _;
use quorate_member::wal::{self, Inspected, Options, Wal};

use super::log_model;
use super::segments::segments;
use super::{entry, proposal};
use crate::components::Outcome;
use crate::components::replica::steps::put;
use crate::devices::disk::SimDisk;
use crate::plan::workload::caller::one_of;

const SEGMENT_BYTES: usize = 192;
const OPTIONS: Options = Options { segment_bytes: SEGMENT_BYTES as u32 };

struct Files {
    disk: SimDisk,
    wal: Wal<SimDisk>,
    log: Recovered,
    /// The segments that must exist, each with the highest entry that it has received since the last snapshot.
    highest: BTreeMap<u64, LogIndex>,
    /// The first segment of this process.
    opened: u64,
}

/// Checks that the log uses no more segments, space or syncs than it needs.
pub(super) fn segments_and_reserve(rng: &mut Rng) -> Outcome {
    let (disk, log) = (SimDisk::untracked(), log_model::empty(rng));
    let wal = Wal::create(disk.clone(), OPTIONS, &log.identity, &log.hard_state, &log.config)?;
    let mut files = Files { disk, wal, log, highest: [(1, LogIndex(0))].into(), opened: 1 };
    for _ in 0..60 {
        match rng.below(16) {
            0 => files.reopen(rng)?,
            1..6 => files.release(rng)?,
            _ => files.append(rng)?,
        }
        let expected: Vec<_> = files.highest.keys().copied().map(file_name).collect();
        same!("the durable segments", segments(&after_power_cut(&files.disk, rng)), expected);
    }
    let Files { disk, log, mut wal, .. } = files;
    wal.sync()?;
    disk.keep_images();
    wal.sync()?;
    require!(operations(&disk).is_empty(), "an unchanged log is synced again");
    disk.keep_images();
    Wal::replace(disk.clone(), OPTIONS, &log.identity, &log.hard_state, &log.config)?;
    for (_, mut image) in disk.take_images() {
        image.keep_images();
        wal::finish_replacing(&mut image)?;
        check_syncs_names_first(&image)?;
    }
    Ok(())
}

impl Files {
    fn end(&mut self) -> Outcome<usize> {
        Ok(Inspected::read(&mut self.disk)?.contents.end as usize)
    }

    /// Appends a record, or so many copies of it that the segment grows to about four times its size.
    fn append(&mut self, rng: &mut Rng) -> Outcome {
        let record = log_model::extend(&mut self.log, 40, rng);
        let (end, bytes) = (self.end()?, 16 + codec::encode(&record).len().next_multiple_of(8));
        let (is_full, segment, written) = (end >= SEGMENT_BYTES, self.wal.segment(), self.wal.written_bytes());
        let fitting = (4 * SEGMENT_BYTES).saturating_sub(end).div_ceil(bytes);
        let copies = if !is_full && rng.chance(1, 8) { one_of(rng, &[fitting, fitting + 1]) } else { 1 };
        let (rotates, has_reserve) = (is_full || copies > fitting, self.disk.read("reserve").is_ok());
        let is_short = copies == 1 && rng.chance(1, 2);
        self.disk.set_room(is_short.then_some(SEGMENT_BYTES as u64 - 1));
        self.disk.keep_images();
        self.wal.append(&vec![record.clone(); copies])?;
        self.disk.heal();
        let created = operations(&self.disk).into_iter().filter(|it| *it == "create").count();
        require!(!has_reserve || created == usize::from(rotates), "{created} files are created despite a reserve");
        same!("the segment after {copies} frames at offset {end}", self.wal.segment(), segment + u64::from(rotates));
        same!("the written bytes", self.wal.written_bytes() - written, (copies * bytes) as u64);
        for sequence in segment + u64::from(is_full)..=self.wal.segment() {
            let highest = self.highest.entry(sequence).or_insert(LogIndex(0));
            match &record {
                Record::Entry(entry) => *highest = entry.index.max(*highest),
                Record::Snapshot { .. } => self.highest.values_mut().for_each(|it| *it = LogIndex(0)),
                _ => {}
            }
        }
        Ok(())
    }

    /// The last obsolete segment becomes the reserve, unless a start may have truncated it.
    fn release(&mut self, rng: &mut Rng) -> Outcome {
        let (mut reserve, before) = (self.disk.read("reserve").ok(), self.highest.len());
        while self.highest.len() > 1
            && let Some(oldest) = self.highest.first_entry().filter(|it| *it.get() <= self.log.start_index)
        {
            let (sequence, _) = oldest.remove_entry();
            if sequence >= self.opened {
                reserve = Some(self.disk.read(&file_name(sequence))?);
            }
        }
        self.wal.release()?;
        require!(self.disk.read("reserve").ok() == reserve, "the wrong file is the reserve");
        if self.highest.len() < before {
            same!("the durable log after a release", &wal::read(&mut after_power_cut(&self.disk, rng))?, &self.log);
        }
        Ok(())
    }

    /// A start frees the unused space of the last segment, and any segment that a power cut has brought back.
    fn reopen(&mut self, rng: &mut Rng) -> Outcome {
        if !self.highest.contains_key(&1) {
            self.disk.create(&file_name(0), rng.below(100))?;
        }
        let (end, last) = (self.end()?, self.wal.segment());
        self.disk.keep_images();
        (self.wal, self.opened) = (Wal::open(self.disk.clone(), OPTIONS)?.0, last + 1);
        self.highest.insert(self.opened, LogIndex(0));
        same!("the size of the previous segment", self.disk.read(&file_name(last))?.len(), end);
        check_syncs_names_first(&self.disk)
    }
}

fn after_power_cut(disk: &SimDisk, rng: &mut Rng) -> SimDisk {
    let image = disk.copy();
    image.power_cut(rng);
    image
}

/// Returns the operations since [`SimDisk::keep_images`].
fn operations(disk: &SimDisk) -> Vec<&'static str> {
    disk.take_images().into_iter().map(|(operation, _)| operation).collect()
}

/// A new process must not change the directory before the changes of the previous process are durable.
fn check_syncs_names_first(disk: &SimDisk) -> Outcome {
    let first = operations(disk).into_iter().find(|it| !["write", "truncate", "sync"].contains(it));
    require!(first.is_none_or(|it| it == "directory sync"), "a start changes an unsynced directory by {first:?}");
    Ok(())
}

/// A converted log may replace the same member's log only if that cannot lose a promise or a client's write.
pub(super) fn conversion(rng: &mut Rng) -> Outcome {
    let (mut disk, mut new) = (SimDisk::untracked(), log_model::empty(rng));
    let (mut old, end) = (new.clone(), 1 + rng.below(3));
    new.entries = (1..=end).map(|index| entry(index, Payload::Empty)).collect();
    let [is_other_member, is_other_disk, is_unused, is_damaged] = [8; 4].map(|one_in| rng.chance(1, one_in));
    old.identity.member.0 += u64::from(is_other_member);
    old.identity.incarnation.0 ^= u64::from(is_other_disk);
    if is_unused {
        old.identity.recovery_state = RecoveryState::Bootstrapping;
    }
    let (start, write) = (rng.below(end + 2), rng.below(end + 3));
    let author = |index| if index == write { Author::Nobody } else { Author::Member };
    old.start_index = LogIndex(start);
    old.entries = (start + 1..=end + 2).map(|index| proposal(index, author(index), put(1))).collect();
    create_log_of(&mut disk, OPTIONS, &old)?;
    if is_damaged {
        let next = Inspected::read(&mut disk)?.contents.sequence + 1;
        disk.create(&file_name(next), 64)?;
    }
    let is_ahead = is_damaged || start.max(write) > end;
    let may_replace = !is_other_member && (is_unused || !(is_other_disk || is_ahead));
    same!("whether {new:?} replaces {old:?}", create_log_of(&mut disk, OPTIONS, &new).is_ok(), may_replace);
    if may_replace || !is_damaged {
        let found = Inspected::read(&mut after_power_cut(&disk, rng))?.contents;
        same!("the log after a conversion", found.recovered, if may_replace { new } else { old });
        require!(found.end - found.proven == 16, "a converted log does not end with a mark");
    }
    Ok(())
}
