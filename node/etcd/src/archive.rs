//! Keeps etcd's entries on disk in their original form, so that a member can pass them on to an etcd. Its own log has only
//! their translations, which cannot be translated back.
//!
//! ```text
//! file   = record*; its name is the number of bytes in all earlier files, as 16 hexadecimal digits
//! record = length:u32 crc:u32 run; little endian; the run is protobuf, and the CRC-32C covers it
//! ```
//!
//! The archive is never truncated, so it also has entries that a later leader has replaced. A [`Reader`] starts at the last
//! entry of the member's log, and follows each entry to its predecessor. An index and a term identify an entry (Raft §5.3),
//! so lost or damaged records can end that chain, but cannot lead to a wrong entry.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io;

use bytes::{Buf as _, Bytes};
use crc::{CRC_32_ISCSI, Crc, Table};
use prost::Message as _;
use quorate_core::{ClusterId, LogIndex, NodeId};
use quorate_member::disk::Disk;

pub use crate::etcd_dir::run::{Position, Run};
use crate::etcd_dir::{LogReader, sequence};

static CRC: Crc<u32, Table<16>> = Crc::<u32, Table<16>>::new(&CRC_32_ISCSI);

/// The number of files in a full archive.
const FILES: u64 = 128;

/// A request for the first entries that an etcd lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lookup {
    pub(crate) etcd: NodeId,
    /// The end of the etcd's log.
    pub(crate) theirs: Position,
    /// The end of this member's log, which is ahead of the etcd's.
    pub(crate) ours: Position,
}

impl Lookup {
    /// Follows the log that ends at `ours` back through `runs`, which are in the order of their arrival. Returns the entries
    /// that the etcd lacks or, if those begin before `runs`, the earliest position that was reached.
    pub(crate) fn trace<'a>(self, runs: impl DoubleEndedIterator<Item = &'a Run>) -> Result<Run, Position> {
        let (mut at, mut entries) = (self.ours, Vec::new());
        for run in runs.rev() {
            for (number, entry) in run.entries.iter().enumerate().rev() {
                if Position::of(entry) == at {
                    entries.push(entry.clone());
                    at = run.position_after(number);
                    if at.may_be_within(self.theirs) {
                        entries.reverse();
                        return Ok(Run::new(at, entries));
                    }
                }
            }
        }
        Err(at)
    }
}

/// Appends to an archive, and removes its oldest files.
#[derive(Debug)]
pub struct Writer<D> {
    disk: D,
    bytes_max: u64,
    /// The offset of each file, in ascending order.
    files: VecDeque<u64>,
    /// The offset of the file that this writer appends to. The files of earlier writers may end in a torn record.
    current: Option<u64>,
    end: u64,
}

impl<D: Disk> Writer<D> {
    /// Opens the archive on `disk`, which keeps about the last `bytes_max` bytes.
    ///
    /// # Errors
    /// The disk failed.
    pub fn open(mut disk: D, bytes_max: u64) -> io::Result<Self> {
        let files = VecDeque::from(offsets(&mut disk)?);
        let end = match files.back() {
            Some(last) => last + disk.read(&name(*last))?.len().max(1) as u64,
            None => 0,
        };
        Ok(Self { disk, bytes_max, files, current: None, end })
    }

    /// Stores `runs` durably. Call this before their translations are written to the member's log. Otherwise a crash could
    /// leave the member with a last entry that it cannot pass on.
    ///
    /// # Errors
    /// The disk failed. The writer must not be used again.
    pub fn append(&mut self, runs: &[Run]) -> io::Result<()> {
        if runs.is_empty() {
            return Ok(());
        }
        let file = match self.current.filter(|file| self.end - file < self.bytes_max / FILES) {
            Some(file) => file,
            None => self.begin_file()?,
        };
        let mut bytes = Vec::new();
        for run in runs.iter().map(Run::encode_to_vec) {
            bytes.extend(u32::try_from(run.len()).map_err(io::Error::other)?.to_le_bytes());
            bytes.extend(CRC.checksum(&run).to_le_bytes());
            bytes.extend(run);
        }
        self.disk.write_at(&name(file), self.end - file, &bytes)?;
        self.end += bytes.len() as u64;
        self.disk.sync(&name(file))
    }

    fn begin_file(&mut self) -> io::Result<u64> {
        while let Some(&oldest) = self.files.front().filter(|oldest| self.end - **oldest > self.bytes_max) {
            self.disk.remove(&name(oldest))?;
            self.files.pop_front();
        }
        self.disk.create(&name(self.end), 0)?;
        self.disk.sync_dir()?;
        self.files.push_back(self.end);
        Ok(*self.current.insert(self.end))
    }
}

/// A file with entries. Older files sort first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum File {
    /// A file of etcd's own log, after the previous file if there is one, which has the predecessor of its first entry.
    Etcds(Vec<String>),
    /// The file of the archive at this offset.
    Own(u64),
}

/// Answers lookups from an archive, and from the log of the etcd that the member has replaced.
#[derive(Debug)]
pub struct Reader<D> {
    disk: D,
    etcds_log: Option<(D, ClusterId, NodeId)>,
    /// The files that the last lookup has visited, newest first, each with the position at which it entered the file. The
    /// next lookup resumes from here, so that a long transfer reads each file only twice.
    trail: Vec<(File, Position)>,
}

impl<D: Disk> Reader<D> {
    /// `etcds_log` is the directory of etcd's write-ahead log, with the cluster and the member that it must belong to.
    pub fn new(disk: D, etcds_log: Option<(D, ClusterId, NodeId)>) -> Self {
        Self { disk, etcds_log, trail: Vec::new() }
    }

    /// Returns the first entries that the etcd lacks, up to the end of their file. Returns `None` if any entry is missing
    /// between them and the end of the member's log.
    ///
    /// # Errors
    /// The disk failed, or etcd's log is damaged.
    pub fn find(&mut self, mut lookup: Lookup) -> io::Result<Option<Run>> {
        let is_same_log = self.trail.first().is_some_and(|(_, end)| *end == lookup.ours);
        self.trail.retain(|(_, at)| is_same_log && !at.may_be_within(lookup.theirs));
        let mut files = self.files()?;
        if let Some((newest, at)) = self.trail.pop() {
            files.retain(|file| *file <= newest);
            lookup.ours = at;
        }
        for file in files.into_iter().rev() {
            let runs = self.read(&file)?;
            self.trail.push((file, lookup.ours));
            match lookup.trace(runs.iter()) {
                Ok(run) => return Ok(Some(run)),
                Err(reached) => lookup.ours = reached,
            }
        }
        Ok(None)
    }

    fn files(&mut self) -> io::Result<Vec<File>> {
        // The operator may have deleted etcd's files.
        let mut names = self.etcds_log.as_mut().and_then(|(disk, ..)| disk.list().ok()).unwrap_or_default();
        names.retain(|name| sequence(name).is_some());
        names.sort();
        let etcds = (0..names.len()).map(|at| File::Etcds(names[at.saturating_sub(1)..=at].to_vec()));
        Ok(etcds.chain(offsets(&mut self.disk)?.into_iter().map(File::Own)).collect())
    }

    fn read(&mut self, file: &File) -> io::Result<Vec<Run>> {
        match file {
            File::Own(offset) => {
                let mut bytes = Bytes::from(self.disk.read(&name(*offset))?);
                Ok(std::iter::from_fn(|| next_run(&mut bytes)).collect())
            }
            File::Etcds(names) => {
                let (disk, cluster, member) = self.etcds_log.as_mut().expect("the file was listed there");
                let mut reader = LogReader::new(LogIndex(0));
                for name in names {
                    reader
                        .file(name, &disk.read(name)?.into(), names.last() == Some(name))
                        .map_err(io::Error::other)?;
                }
                Ok(reader.into_runs(*cluster, *member))
            }
        }
    }
}

/// Removes the first record from `bytes`. Returns `None` at the end, and at a torn or damaged record.
fn next_run(bytes: &mut Bytes) -> Option<Run> {
    let (length, crc) = (bytes.try_get_u32_le().ok()? as usize, bytes.try_get_u32_le().ok()?);
    bytes.get(..length).filter(|run| !run.is_empty() && CRC.checksum(run) == crc)?;
    Run::decode(bytes.split_to(length)).ok()
}

fn name(offset: u64) -> String {
    format!("{offset:016x}")
}

/// Returns the offsets of the archive's files, in ascending order.
fn offsets(disk: &mut impl Disk) -> io::Result<Vec<u64>> {
    let offset =
        |text: &String| u64::try_from(i64::from_str_radix(text, 16).ok()?).ok().filter(|it| name(*it) == *text);
    let mut offsets: Vec<u64> = disk.list()?.iter().filter_map(offset).collect();
    offsets.sort_unstable();
    Ok(offsets)
}
