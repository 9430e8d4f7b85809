//! The files of one generation's tables, and the manifest that lists them. The formats are fjall's.

use std::fs::{self, File};
use std::io::{self, Cursor, Write as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use lsm_tree::config::BloomConstructionPolicy;
use lsm_tree::table::Writer;
use lsm_tree::{Cache, DescriptorTable, InternalValue, Table, TreeId};

use super::tables::{LAST, LEVELS, Tables};
use crate::file_disk::sync_dir;

/// Where tables are, and what they share.
pub(super) struct Files {
    /// The directory of the keyspace.
    pub(super) folder: PathBuf,
    pub(super) tree: TreeId,
    pub(super) cache: Arc<Cache>,
    pub(super) descriptors: Option<Arc<DescriptorTable>>,
    pub(super) next_table: AtomicU64,
    /// A table with this many bytes of rows is full.
    pub(super) table_bytes: u64,
}

/// Tables are synced in pieces of this many bytes: a sync of the log may have to wait for one of them, and not for a table.
const PIECE_BYTES: u64 = 1 << 20;

/// Writes rows into tables.
pub(super) struct TableWriter<'a> {
    files: &'a Files,
    level: usize,
    /// The table that is being written, its file, and the bytes of its rows.
    current: Option<(Writer, File, u64)>,
    written: Vec<Arc<Table>>,
}

impl<'a> TableWriter<'a> {
    /// For tables that will be in `level`.
    pub(super) fn new(files: &'a Files, level: usize) -> Self {
        Self { files, level, current: None, written: Vec::new() }
    }

    /// Adds a row. Keys come in strictly ascending order. Returns whether this has ended a piece, which is synced.
    pub(super) fn write(&mut self, row: InternalValue) -> lsm_tree::Result<bool> {
        if self.current.is_none() {
            self.current = Some(self.table()?);
        }
        let Some((writer, file, bytes)) = &mut self.current else { unreachable!("it was set") };
        let pieces = *bytes / PIECE_BYTES;
        *bytes += (row.key.user_key.len() + row.value.len()) as u64;
        writer.write(row)?;
        let is_end = *bytes / PIECE_BYTES > pieces;
        if *bytes >= self.files.table_bytes {
            self.finish_table()?;
        } else if is_end {
            file.sync_data()?;
        }
        Ok(is_end)
    }

    /// The tables with all rows, synced.
    pub(super) fn finish(mut self) -> lsm_tree::Result<Vec<Arc<Table>>> {
        self.finish_table()?;
        Ok(self.written)
    }

    fn table(&self) -> lsm_tree::Result<(Writer, File, u64)> {
        let id = self.files.next_table.fetch_add(1, Ordering::Relaxed);
        let path = self.files.folder.join("tables").join(id.to_string());
        let level = u8::try_from(self.level).expect("there are few levels");
        let writer = Writer::new(path.clone(), id, level)?;
        let writer = match self.level {
            // Each read asks all runs of level 0, most of which do not have the row.
            0 => writer.use_bloom_policy(BloomConstructionPolicy::FalsePositiveRate(0.0001)),
            // A read that reaches the last level almost always finds its row, because missing rows are rarely read.
            LAST => writer.use_bloom_policy(BloomConstructionPolicy::BitsPerKey(0.0)).use_partitioned_index(),
            _ => writer.use_partitioned_index().use_partitioned_filter(),
        };
        Ok((writer, File::open(path)?, 0))
    }

    fn finish_table(&mut self) -> lsm_tree::Result<()> {
        let Some((writer, ..)) = self.current.take() else { return Ok(()) };
        if let Some((id, checksum)) = writer.finish()? {
            let Files { folder, tree, cache, descriptors, .. } = self.files;
            let (path, in_memory) = (folder.join("tables").join(id.to_string()), self.level == 0);
            let (cache, descriptors) = (Arc::clone(cache), descriptors.clone());
            let table = Table::recover(path, checksum, 0, *tree, cache, descriptors, in_memory, in_memory)?;
            self.written.push(Arc::new(table));
        }
        Ok(())
    }
}

/// The file that lists all tables. Each change writes a new one.
pub(super) struct Manifest {
    pub(super) folder: PathBuf,
    pub(super) number: u64,
}

impl Manifest {
    /// Makes `tables` what an open finds, even after a power loss. They are synced already.
    pub(super) fn write(&mut self, tables: &Tables) -> io::Result<()> {
        let bytes = encode(tables)?;
        let (old, number) = (self.path(self.number), self.number + 1);
        write_synced(&self.path(number), &bytes)?;
        sync_dir(&self.folder)?;
        let mut current = number.to_le_bytes().to_vec();
        current.extend_from_slice(&xxhash_rust::xxh3::xxh3_128(&bytes).to_le_bytes());
        current.push(CHECKSUM_XXH3);
        let new = self.folder.join(".tmp-current");
        write_synced(&new, &current)?;
        fs::rename(&new, self.folder.join("current"))?;
        sync_dir(&self.folder)?;
        self.number = number;
        fs::remove_file(old)
    }

    fn path(&self, number: u64) -> PathBuf {
        self.folder.join(format!("v{number}"))
    }
}

const CHECKSUM_XXH3: u8 = 0;

/// A manifest. (lsm-tree 3.1)
fn encode(tables: &Tables) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut file = sfa::Writer::from_writer(Cursor::new(&mut bytes));
    let mut section = |name: &str, bytes: &[u8]| {
        file.start(name)?;
        file.write_all(bytes)
    };
    let levels = u8::try_from(LEVELS).expect("there are few levels");
    section("format_version", &[3])?;
    section("crate_version", b"3.1.10")?;
    section("tree_type", &[0])?;
    section("level_count", &[levels])?;
    section("filter_hash_type", &[CHECKSUM_XXH3])?;
    let mut list = vec![levels];
    for level in 0..LEVELS {
        let runs = tables.runs(level);
        list.push(u8::try_from(runs.len()).expect("level 0 has a bounded number of runs"));
        for run in runs {
            list.extend_from_slice(&u32::try_from(run.len()).expect("tables are large").to_le_bytes());
            for table in run.iter() {
                list.extend_from_slice(&table.id().to_le_bytes());
                list.push(CHECKSUM_XXH3);
                list.extend_from_slice(&table.checksum().into_u128().to_le_bytes());
                list.extend_from_slice(&table.global_seqno().to_le_bytes());
            }
        }
    }
    section("tables", &list)?;
    section("blob_files", &[0; 4])?;
    section("blob_gc_stats", &[0; 4])?;
    match file.finish() {
        Ok(()) => Ok(bytes),
        Err(sfa::Error::Io(error)) => Err(error),
        Err(error) => unreachable!("only reading can fail otherwise: {error:?}"),
    }
}

fn write_synced(path: &std::path::Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}
