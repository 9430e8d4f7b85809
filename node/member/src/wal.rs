//! Manages the files of the write-ahead log: appends and syncs records, and creates and removes segments.
//! `quorate_core::format::wal` defines the format.

use std::io;

use quorate_core::LogIndex;
use quorate_core::entry::{Configuration, Entry, HardState, Identity, Record, Recovered};
use quorate_core::format::wal::{
    Checkpoint, Damage, Layout, LogContents, Recovery, Salvage, SalvagedLog, Segment, file_name, sequence,
};
use quorate_core::knob::Knob;

use crate::disk::Disk;

mod segment_file;

use segment_file::with_segment;

/// A member's log, open for appending and owned by one thread.
///
/// After one call has failed, all later calls fail, because a retried sync may report success although data was lost.
#[derive(Debug)]
pub struct Wal<D> {
    disk: D,
    options: Options,
    segment: Segment,
    /// The newest segment's file.
    name: String,
    /// The state of the log as of the last appended record.
    checkpoint: Checkpoint,
    layout: Layout,
    /// Segments before this one may have been truncated, so they cannot serve as the reserve.
    first_whole: u64,
    has_reserve: bool,
    /// Bytes were written since the last sync.
    dirty: bool,
    /// The first failure.
    failed: Option<String>,
    /// Bytes written since the log was opened.
    written_bytes: u64,
    buffer: Vec<u8>,
}

/// The settings of the log's segment files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// A new segment is started when the current one reaches this many bytes. The maximum is 512 MiB.
    pub segment_bytes: u32,
}

impl Default for Options {
    fn default() -> Self {
        Self { segment_bytes: 64 << 20 }
    }
}

/// Why the log cannot be opened or created.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// The files are damaged, or a newer version wrote them ([`Damage::Newer`]).
    #[error(transparent)]
    Damage(#[from] Damage),
    /// The file system failed.
    #[error("write-ahead log: {0}")]
    Io(#[from] io::Error),
}

/// Records that are written together stay in one segment, unless it would exceed its size by this factor. The limit
/// exists because offsets have 32 bits.
const SEGMENT_EXCESS_MAX: u32 = 4;

/// A large batch is written in pieces of about this size, so that it is not in memory twice.
const WRITE_BYTES_MAX: usize = 1 << 20;

/// The file that becomes the next segment. Its space is allocated already, so that deletes and compactions are still
/// possible when the disk is full.
const RESERVE: &str = "reserve";

/// The first segment of a replacement log, until the old log has been moved aside. This file is durable before anything
/// is moved. From then on, any remains of the old log are ignored.
const NEXT: &str = "next";

/// The segments among the files of these names, oldest first.
fn sequences(names: &[String]) -> Vec<u64> {
    let mut sequences: Vec<u64> = names.iter().filter_map(|name| sequence(name)).collect();
    sequences.sort_unstable();
    sequences
}

/// Whether `disk` holds a log, including a damaged log or an unfinished replacement.
///
/// # Errors
/// The file system failed.
pub fn exists<D: Disk>(disk: &mut D) -> io::Result<bool> {
    Ok(disk.list()?.iter().any(|name| begins_log(name)))
}

/// Whether a file of this name belongs to a log.
#[must_use]
pub fn begins_log(name: &str) -> bool {
    name == NEXT || sequence(name).is_some()
}

/// Finishes a [`Wal::replace`] that a crash interrupted. Returns N if the rest of the old log was renamed to
/// `<name>.damaged-N`, or `None` if nothing was interrupted.
///
/// # Errors
/// The file system failed.
pub fn finish_replacing<D: Disk>(disk: &mut D) -> io::Result<Option<u64>> {
    if !disk.list()?.iter().any(|name| name == NEXT) {
        return Ok(None);
    }
    sync_inherited_names(disk)?;
    let aside = move_aside(disk)?;
    rename_durably(disk, NEXT, &file_name(1))?;
    Ok(Some(aside))
}

/// Returns the readable part of a damaged log, or `None` if nothing is readable.
///
/// # Errors
/// The file system failed.
pub fn salvage<D: Disk>(disk: &mut D) -> io::Result<Option<SalvagedLog>> {
    let sequences = sequences(&disk.list()?);
    let mut salvage = Salvage::default();
    for sequence in &sequences[chain_start(&sequences)..] {
        with_segment(disk, *sequence, |file| salvage.stream(*sequence, file))?;
    }
    Ok(salvage.finish())
}

/// Reads the log on `disk` without changing it.
///
/// # Errors
/// See [`Wal::open`].
pub fn read<D: Disk>(disk: &mut D) -> Result<Recovered, WalError> {
    Ok(Inspected::read(disk)?.contents.recovered)
}

/// A log that was read and has not been changed yet.
pub struct Inspected {
    /// The contents of the log.
    pub contents: LogContents,
    /// Segments that no longer belong to the log.
    stale: Vec<u64>,
}

impl Inspected {
    /// Reads the log on `disk`.
    ///
    /// # Errors
    /// The log is damaged, or the file system failed.
    pub fn read<D: Disk>(disk: &mut D) -> Result<Self, WalError> {
        Self::read_abridged(disk, u64::MAX)
    }

    /// Reads the log on `disk`, but keeps only `bytes_max` of its committed entries. See [`Recovery::abridged`].
    pub fn read_abridged<D: Disk>(disk: &mut D, bytes_max: u64) -> Result<Self, WalError> {
        let sequences = sequences(&disk.list()?);
        let (stale, chain) = sequences.split_at(chain_start(&sequences));
        let mut recovery = Recovery::abridged(bytes_max);
        for sequence in chain {
            with_segment(disk, *sequence, |file| recovery.stream(*sequence, file, chain.last() == Some(sequence)))??;
        }
        Ok(Self { contents: recovery.finish()?, stale: stale.to_vec() })
    }
}

/// Writes the records of the newest segment again that are not proven to be durable.
fn rewrite_tail<D: Disk>(disk: &mut D, found: &LogContents) -> io::Result<()> {
    let name = file_name(found.sequence);
    for offset in (found.proven..=found.end).step_by(Knob::WalWriteBytes.or(WRITE_BYTES_MAX)) {
        let mut piece = vec![0; Knob::WalWriteBytes.or(WRITE_BYTES_MAX).min((found.end - offset) as usize)];
        disk.read_at(&name, offset.into(), &mut piece)?;
        disk.write_at(&name, offset.into(), &piece)?;
    }
    // The kernel may have dropped pages that it could not write since the records were replayed.
    let is_intact = with_segment(disk, found.sequence, |file| found.is_tail_intact(file))?;
    is_intact.then_some(()).ok_or(io::Error::other(format!("{name} changed while it was read; check the disk")))
}

/// Returns the position in `sequences` where the newest gapless run begins. Older segments do not belong to the log.
/// They are removed oldest first, but a power loss may bring any of them back.
fn chain_start(sequences: &[u64]) -> usize {
    sequences.windows(2).rposition(|pair| pair[0] + 1 != pair[1]).map_or(0, |gap| gap + 1)
}

/// Renames every log file to `<name>.damaged-N` and returns N. Nothing is deleted.
fn move_aside<D: Disk>(disk: &mut D) -> io::Result<u64> {
    let names = disk.list()?;
    let taken = |n: u64| names.iter().any(|name| name.ends_with(&format!(".damaged-{n}")));
    let n = (1..).find(|n| !taken(*n)).expect("some number is free");
    for name in sequences(&names).into_iter().map(file_name) {
        disk.rename(&name, &format!("{name}.damaged-{n}"))?;
    }
    disk.sync_dir()?;
    Ok(n)
}

impl<D: Disk> Wal<D> {
    /// Creates a log with the member's identity and configuration, and no entries. Its applied state belongs in
    /// [`quorate_core::Generation::first`] of the incarnation. The log is durable on return.
    ///
    /// # Errors
    /// The file system failed, or a log already exists (`AlreadyExists`).
    pub fn create(
        mut disk: D,
        options: Options,
        identity: &Identity,
        hard_state: &HardState,
        config: &Configuration,
    ) -> Result<Self, WalError> {
        if exists(&mut disk)? {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, "a write-ahead log already exists").into());
        }
        let checkpoint = Checkpoint::new(identity.clone(), *hard_state, config.clone());
        Ok(Self::begin(disk, options, &file_name(1), 1, 0, checkpoint, Layout::default())?)
    }

    /// Creates a log as [`Wal::create`] does, and replaces the existing log. The old files are renamed to
    /// `<name>.damaged-N`, and N is returned. After a crash, either the old log is unchanged or [`finish_replacing`]
    /// completes the replacement.
    ///
    /// # Errors
    /// The file system failed.
    pub fn replace(
        disk: D,
        options: Options,
        identity: &Identity,
        hard_state: &HardState,
        config: &Configuration,
    ) -> io::Result<(Self, u64)> {
        let checkpoint = Checkpoint::new(identity.clone(), *hard_state, config.clone());
        let mut wal = Self::begin(disk, options, NEXT, 1, 0, checkpoint, Layout::default())?;
        let aside = finish_replacing(&mut wal.disk)?.expect("it has just been made");
        Ok((wal, aside))
    }

    /// Opens the log and returns its contents. A torn tail is truncated.
    ///
    /// # Errors
    /// The log is damaged, or the file system failed. In that case nothing has been changed.
    pub fn open(mut disk: D, options: Options) -> Result<(Self, Recovered), WalError> {
        let inspected = Inspected::read(&mut disk)?;
        Ok(Self::open_inspected(disk, options, inspected)?)
    }

    /// Opens the log that was read from `disk` as `inspected`, and begins a new segment.
    pub(crate) fn open_inspected(mut disk: D, options: Options, inspected: Inspected) -> io::Result<(Self, Recovered)> {
        let Inspected { contents: found, stale } = inspected;

        // The previous process may have exited before its last sync, or because that sync failed. After a failed sync,
        // the kernel may treat pages as clean although they are not on disk. So rewrite and sync everything that is not
        // proven to be durable.
        let name = file_name(found.sequence);
        rewrite_tail(&mut disk, &found)?;
        // Free the segment's unused space before starting the next one, because no later start would do so.
        let (next, previous_end) = (found.sequence + 1, found.end);
        disk.truncate(&name, previous_end.into())?;
        disk.sync(&name)?;

        let (checkpoint, layout) = (found.checkpoint, found.layout);
        let mut wal = Self::begin(disk, options, &file_name(next), next, previous_end, checkpoint, layout)?;
        for sequence in stale {
            wal.disk.remove(&file_name(sequence))?;
        }
        wal.disk.sync_dir()?;
        Ok((wal, found.recovered))
    }

    fn begin(
        mut disk: D,
        options: Options,
        name: &str,
        sequence: u64,
        previous_end: u32,
        checkpoint: Checkpoint,
        mut layout: Layout,
    ) -> io::Result<Self> {
        assert!(options.segment_bytes <= 512 << 20, "segments of {} bytes", options.segment_bytes);
        sync_inherited_names(&mut disk)?;
        let mut has_reserve = disk.list()?.iter().any(|name| name == RESERVE);
        let segment = place(&mut disk, options, name, sequence, previous_end, &checkpoint, &mut has_reserve)?;
        layout.begin(sequence);
        Ok(Self {
            disk,
            options,
            segment,
            name: file_name(sequence), // If it is `NEXT` now, it is renamed before the first write.
            checkpoint,
            layout,
            first_whole: sequence,
            has_reserve,
            dirty: false,
            failed: None,
            written_bytes: 0,
            buffer: Vec::new(),
        })
    }

    /// Appends `records` in order, in one write unless they are very large. They are durable after the next
    /// [`Wal::sync`].
    ///
    /// # Errors
    /// The file system failed. The log is then unusable, and the caller must exit the process.
    ///
    /// # Panics
    /// If a record is inconsistent with earlier records, such as an entry after a gap.
    pub fn append(&mut self, records: &[Record]) -> io::Result<()> {
        if self.segment.end() >= self.options.segment_bytes {
            self.rotate()?;
        }
        self.buffer.clear();
        let mut offset = self.segment.end();
        for record in records {
            let is_full =
                !self.buffer.is_empty() && self.segment.end() / SEGMENT_EXCESS_MAX >= self.options.segment_bytes;
            if is_full || self.buffer.len() >= Knob::WalWriteBytes.or(WRITE_BYTES_MAX) {
                self.write(offset)?;
                if is_full {
                    self.rotate()?;
                }
                offset = self.segment.end();
            }
            self.checkpoint.apply(record).unwrap_or_else(|reason| panic!("{reason}: {record:?}"));
            self.layout.note(record);
            self.layout.note_position(record, self.segment.position());
            self.segment.frame(record, &mut self.buffer);
        }
        self.write(offset)
    }

    /// Passes the entries `first ..= last` to `visit` in order, except those that are compacted. Fails if the disk does,
    /// or if a record is damaged.
    pub(crate) fn read_entries(
        &mut self,
        first: LogIndex,
        last: LogIndex,
        mut visit: impl FnMut(Entry),
    ) -> io::Result<()> {
        let first = first.max(self.checkpoint.start_index.next());
        let runs: Vec<_> = self.layout.runs(first, last).collect();
        for runs in runs.chunk_by(|a, b| a.sequence() == b.sequence()) {
            let result = with_segment(&mut self.disk, runs[0].sequence(), |file| {
                runs.iter()
                    .try_for_each(|run| run.read(file, first, last).map(|it| it.into_iter().for_each(&mut visit)))
            });
            result?.map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Returns once everything appended so far survives a power loss.
    ///
    /// # Errors
    /// Like [`Wal::append`].
    pub fn sync(&mut self) -> io::Result<()> {
        if self.dirty {
            self.guard(|disk, name| disk.sync(name))?;
            self.dirty = false;
            self.segment.synced();
        }
        Ok(())
    }

    /// Writes a mark that proves that the synced records are durable, unless such a mark exists. Without it, damage to
    /// the last records would later look like a torn tail. Call this when the log is idle, and call it followed by a
    /// sync before a clean stop.
    ///
    /// # Errors
    /// See [`Wal::append`].
    pub fn mark(&mut self) -> io::Result<()> {
        self.buffer.clear();
        let offset = self.segment.end();
        self.segment.mark(&mut self.buffer);
        self.write(offset)
    }

    /// Syncs the log, then removes the segments that the last `Compact` or `Snapshot` record made obsolete.
    ///
    /// # Errors
    /// See [`Wal::append`].
    pub fn release(&mut self) -> io::Result<()> {
        let free = self.layout.release(self.checkpoint.start_index);
        let Some(newest) = free.last().copied() else { return Ok(()) };
        self.sync()?;
        let recycle = newest >= self.first_whole;
        self.guard(|disk, _| {
            for sequence in &free {
                if recycle && *sequence == newest {
                    // Its blocks were written before, so syncing new data in them is cheaper than in a new file.
                    disk.rename(&file_name(*sequence), RESERVE)?;
                } else {
                    disk.remove(&file_name(*sequence))?;
                }
            }
            disk.sync_dir()
        })?;
        self.has_reserve |= recycle;
        Ok(())
    }

    /// Bytes written since the log was opened.
    #[must_use]
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// The index of the last appended entry.
    #[must_use]
    pub fn last_index(&self) -> LogIndex {
        self.checkpoint.last_index
    }

    /// The number of the newest segment.
    #[must_use]
    pub fn segment(&self) -> u64 {
        self.segment.sequence()
    }

    /// Returns the disk, to change its settings.
    pub fn disk_mut(&mut self) -> &mut D {
        &mut self.disk
    }

    /// Returns the disk without syncing it.
    pub fn into_disk(self) -> D {
        self.disk
    }

    fn rotate(&mut self) -> io::Result<()> {
        self.sync()?;
        let (sequence, previous_end) = (self.segment.sequence() + 1, self.segment.end());
        let (options, checkpoint, mut has_reserve) = (self.options, self.checkpoint.clone(), self.has_reserve);
        let name = file_name(sequence);
        self.segment =
            self.guard(|disk, _| place(disk, options, &name, sequence, previous_end, &checkpoint, &mut has_reserve))?;
        self.name = name;
        self.has_reserve = has_reserve;
        self.layout.begin(sequence);
        Ok(())
    }

    /// Writes the buffer at `offset` of the newest segment.
    fn write(&mut self, offset: u32) -> io::Result<()> {
        const KEPT_BYTES_MAX: usize = 4 << 20;
        let mut buffer = std::mem::take(&mut self.buffer);
        if !buffer.is_empty() {
            self.guard(|disk, name| disk.write_at(name, offset.into(), &buffer))?;
            self.dirty = true;
            self.written_bytes += buffer.len() as u64;
        }
        buffer.clear();
        buffer.shrink_to(KEPT_BYTES_MAX);
        self.buffer = buffer;
        Ok(())
    }

    /// Runs `act` with the disk and the file name of the newest segment. After one failure, every later call fails.
    fn guard<T>(&mut self, act: impl FnOnce(&mut D, &str) -> io::Result<T>) -> io::Result<T> {
        if let Some(first) = &self.failed {
            return Err(io::Error::other(format!("the write-ahead log is unusable after an earlier error: {first}")));
        }
        let result = act(&mut self.disk, &self.name);
        self.failed = result.as_ref().err().map(ToString::to_string);
        result
    }
}

/// Makes the directory durable before a start changes it. The previous process may have died between a rename and its
/// sync. A power loss could then undo that rename, but keep a later change that relies on it.
fn sync_inherited_names<D: Disk>(disk: &mut D) -> io::Result<()> {
    disk.sync_dir()
}

/// Renames a file. The new name survives a power loss on return.
fn rename_durably<D: Disk>(disk: &mut D, from: &str, to: &str) -> io::Result<()> {
    disk.rename(from, to)?;
    disk.sync_dir()
}

/// Turns the reserve into segment `sequence` under `name`, and allocates a new reserve if there is room for one.
fn place<D: Disk>(
    disk: &mut D,
    options: Options,
    name: &str,
    sequence: u64,
    previous_end: u32,
    checkpoint: &Checkpoint,
    has_reserve: &mut bool,
) -> io::Result<Segment> {
    let bytes = u64::from(options.segment_bytes);
    if !*has_reserve && !reserve(disk, bytes)? {
        disk.create(RESERVE, 0)?; // The space that is left may still last for long.
    }
    let (segment, header) = Segment::begin(sequence, previous_end, checkpoint);
    disk.write_at(RESERVE, 0, &header)?;
    disk.sync(RESERVE)?;
    rename_durably(disk, RESERVE, name)?;
    *has_reserve = reserve(disk, bytes)?;
    Ok(segment)
}

/// Allocates the next segment's space, and returns whether there was enough.
fn reserve<D: Disk>(disk: &mut D, bytes: u64) -> io::Result<bool> {
    match disk.create(RESERVE, bytes) {
        Ok(()) => Ok(true),
        Err(error) if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
pub(crate) mod tests;
