//! Reads fjall's files and compares them with their checksums. This module never writes them.
//!
//! fjall has no call for this. A scan of all rows would skip the manifests, the filters and every cached block. The
//! module therefore knows the outline of fjall's disk format, version 3:
//!
//! - `current` holds the number and the checksum of the manifest, `v<number>`.
//! - Manifests and tables consist of named sections, a list of these sections, and a trailer that locates the list.
//! - A table's sections consist of blocks, each with a checksum of its header and one of its data.
//!
//! The manifest also has a checksum of each whole table. It is not used, because fjall computes it wrongly if a `write`
//! call accepts only part of its buffer.

use std::fs::{self, File};
use std::io::{self, BufReader, Read as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use bytes::Buf as _;
use xxhash_rust::xxh3::xxh3_128;

use super::BackendError;
use super::damage::failed_at;
use super::folder::TableFiles;
use super::format::Format;

/// Tables are read in pieces of this many bytes.
const PIECE_BYTES: usize = 256 << 10;
/// The pause after each piece that limits a scrub to 32 MiB per second.
pub(super) const PAUSE: Duration = Duration::from_nanos(1_000_000_000 * PIECE_BYTES as u64 / (32 << 20));

/// A magic number, a version and the kind of checksum. The checksum, position and length of the list follow.
const TRAILER_START: &[u8] = b"SFA!\x01\x00";
const TRAILER_BYTES: usize = TRAILER_START.len() + 16 + 8 + 8;
/// A magic number, the kind of block, the checksum of its data, two lengths, and the checksum of all these.
const BLOCK_HEADER_BYTES: usize = 4 + 1 + 16 + 4 + 4 + 4;

/// The list of a keyspace's tables.
#[derive(Debug)]
pub(super) struct Manifest {
    /// Increases with every change.
    pub(super) number: u64,
    /// For each level, the table IDs of each run.
    pub(super) levels: Vec<Vec<Vec<u64>>>,
}

impl Manifest {
    /// Reads and verifies the current manifest of the keyspace at `keyspace`, which may be open.
    pub(super) fn read(keyspace: &Path) -> Result<Self, BackendError> {
        let path = keyspace.join("current");
        let read_current = || fs::read(&path).map_err(|error| failed_at(&path, &error));
        let mut current = read_current()?;
        loop {
            let mut fields = &current[..];
            let (Ok(number), Ok(checksum)) = (fields.try_get_u64_le(), fields.try_get_u128_le()) else {
                return Err(refusal(&path, &mismatch()));
            };
            let manifest = keyspace.join(format!("v{number}"));
            let error = match read_levels(&manifest, checksum) {
                Ok(levels) => return Ok(Self { number, levels }),
                Err(error) => error,
            };
            // Another manifest may have replaced this one meanwhile.
            let latest = read_current()?;
            if latest == current {
                return Err(refusal(&manifest, &error));
            }
            current = latest;
        }
    }

    pub(super) fn tables(&self) -> impl Iterator<Item = u64> {
        self.levels.iter().flatten().flatten().copied()
    }

    pub(super) fn level_0_runs(&self) -> usize {
        self.levels.first().map_or(0, Vec::len)
    }
}

/// Verifies the manifests of the database at `path`.
pub(super) fn check_manifests(path: &Path) -> Result<(), BackendError> {
    format_of(path)?.keyspaces(path).iter().try_for_each(|keyspace| Manifest::read(keyspace).map(drop))
}

/// Verifies the manifests and tables of the database at `path`, which may be open. Sleeps for `pause` after each piece.
pub(super) fn check_all(path: &Path, pause: Duration) -> Result<(), BackendError> {
    for keyspace in format_of(path)?.keyspaces(path) {
        for id in Manifest::read(&keyspace)?.tables() {
            let table = TableFiles::of(&keyspace).path(id);
            // A merge may replace and delete the table meanwhile. The merge has then verified its blocks.
            if let Err(error) = check_table(&table, pause)
                && Manifest::read(&keyspace)?.tables().any(|listed| listed == id)
            {
                return Err(refusal(&table, &error));
            }
        }
    }
    Ok(())
}

pub(super) fn format_of(path: &Path) -> Result<Format, BackendError> {
    Format::of(path).map_err(|error| failed_at(path, &error))
}

/// Returns the bytes that compression saves in `table`. fjall stores the uncompressed size, but does not report it.
pub(super) fn saved_bytes(table: &Path) -> io::Result<u64> {
    /// The name of the property and the length of its value. No property that contains a row's key follows it.
    const PROPERTY: &[u8] = b"user_data_size\x08";
    let file = File::open(table)?;
    let sections = sections(&file)?;
    let section = |name: &[u8]| sections.iter().find(|it| it.0 == name).map(|it| it.1.clone()).ok_or_else(mismatch);
    let (data, block) = (section(b"data")?, read_range(&file, section(b"meta")?)?);
    let at = block.windows(PROPERTY.len()).rposition(|bytes| bytes == PROPERTY).ok_or_else(mismatch)?;
    Ok((&block[at + PROPERTY.len()..]).try_get_u64_le()?.saturating_sub(data.end - data.start))
}

fn mismatch() -> io::Error {
    io::ErrorKind::InvalidData.into()
}

fn ensure(is_intact: bool) -> io::Result<()> {
    if is_intact { Ok(()) } else { Err(mismatch()) }
}

fn refusal(path: &Path, error: &io::Error) -> BackendError {
    match error.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
            BackendError::Damaged(format!("backend: {} does not match its checksum", path.display()))
        }
        _ => failed_at(path, error),
    }
}

fn read_range(file: &File, range: Range<u64>) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(range.end - range.start).map_err(|_| mismatch())?];
    file.read_exact_at(&mut bytes, range.start)?;
    Ok(bytes)
}

/// Returns the name and the byte range of each section of `file`, in file order.
fn sections(file: &File) -> io::Result<Vec<(Vec<u8>, Range<u64>)>> {
    let file_bytes = file.metadata()?.len();
    let list_end = file_bytes.checked_sub(TRAILER_BYTES as u64).ok_or_else(mismatch)?;
    let trailer = read_range(file, list_end..file_bytes)?;
    let mut trailer = trailer.strip_prefix(TRAILER_START).ok_or_else(mismatch)?;
    let (checksum, list_start, list_bytes) = (trailer.get_u128_le(), trailer.get_u64_le(), trailer.get_u64_le());
    ensure(list_start.checked_add(list_bytes) == Some(list_end))?;
    let list = read_range(file, list_start..list_end)?;
    ensure(xxh3_128(&list) == checksum)?;
    let mut list = list.strip_prefix(b"TOC!").ok_or_else(mismatch)?;
    let mut sections = Vec::new();
    for _ in 0..list.try_get_u32_le()? {
        let (start, bytes, name_bytes) = (list.try_get_u64_le()?, list.try_get_u64_le()?, list.try_get_u16_le()?);
        let name = list.split_off(..usize::from(name_bytes)).ok_or_else(mismatch)?;
        sections.push((name.to_vec(), start..start.saturating_add(bytes)));
    }
    Ok(sections)
}

fn read_levels(manifest: &Path, checksum: u128) -> io::Result<Vec<Vec<Vec<u64>>>> {
    /// The kind of checksum, the checksum and a sequence number follow each table's ID.
    const TABLE_REST_BYTES: usize = 1 + 16 + 8;
    let file = File::open(manifest)?;
    ensure(xxh3_128(&read_range(&file, 0..file.metadata()?.len())?) == checksum)?;
    let (_, range) = sections(&file)?.into_iter().find(|(name, _)| name == b"tables").ok_or_else(mismatch)?;
    let list = read_range(&file, range)?;
    let mut list = &list[..];
    let mut levels = vec![Vec::new(); list.try_get_u8()?.into()];
    for level in &mut levels {
        level.resize(list.try_get_u8()?.into(), Vec::new());
        for run in level {
            for _ in 0..list.try_get_u32_le()? {
                run.push(list.try_get_u64_le()?);
                list.split_off(..TABLE_REST_BYTES).ok_or_else(mismatch)?;
            }
        }
    }
    Ok(levels)
}

/// Verifies every byte of a table. Sleeps for `pause` after each piece.
fn check_table(table: &Path, pause: Duration) -> io::Result<()> {
    let file = File::open(table)?;
    let sections = sections(&file)?;
    let mut reader = BufReader::with_capacity(PIECE_BYTES, file);
    let (mut header, mut data) = ([0; BLOCK_HEADER_BYTES], Vec::new());
    let (mut position, mut pieces) = (0, 0);
    for (name, range) in sections {
        if name == b"table_version" {
            let mut version = [0];
            reader.read_exact(&mut version)?;
            ensure(version == [3])?;
            position += 1;
        }
        while position < range.end {
            reader.read_exact(&mut header)?;
            let (fields, header_checksum) = header.split_at(BLOCK_HEADER_BYTES - 4);
            ensure(xxh3_128(fields).to_le_bytes().starts_with(header_checksum))?;
            let mut fields = &fields[5..];
            let (checksum, data_bytes) = (fields.get_u128_le(), fields.get_u32_le());
            data.resize(data_bytes as usize, 0);
            reader.read_exact(&mut data)?;
            ensure(xxh3_128(&data) == checksum)?;
            position += (BLOCK_HEADER_BYTES + data.len()) as u64;
            while pieces < position / PIECE_BYTES as u64 {
                std::thread::sleep(pause);
                pieces += 1;
            }
        }
        ensure(position == range.end)?;
    }
    Ok(())
}
