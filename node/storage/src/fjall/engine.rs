//! The fjall database of one generation.
//!
//! This is the only file that uses undocumented parts of fjall, and each use states its reason.
//!
//! `Cargo.toml` pins fjall and lsm-tree exactly, because even a patch release may change the behavior on which this
//! directory relies. The compiler cannot check these assumptions, so check them before an upgrade:
//!
//! - `engine.rs`: Without workers, fjall merges no tables. An ingestion is atomic, and is durable when it finishes.
//! - `engine.rs`: Open snapshots keep their rows and tables, even after `drop_range`. `advance` and an empty ingestion
//!   let fjall delete the others.
//! - `engine.rs`, `pieces.rs`: `iter_tables` has the order in which reads search, a scan returns a key's newest version
//!   first, and filters hash with `xxh3_64`. `drop_range` drops only tables that lie entirely in the range. **Otherwise
//!   a defragmentation can lose data.**
//! - `engine.rs`: The manifest holds 255 runs in level 0. Keyspaces keep their directory numbers and their stored
//!   options.
//! - `steps.rs`: A table merge that fails before it replaces the manifest can be repeated. Its files have IDs from
//!   `next_table_id` on.
//! - `pacing.rs`: A table merge calls the compaction filter for each row.
//! - `scrub.rs`, `folder.rs`: File names, manifests, blocks and checksums have the layout of fjall's disk format 3.
//! - `read_only.rs`: fjall never modifies a table.

use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use fjall::compaction::Leveled;
use fjall::compaction::filter::Factory;
use fjall::config::{
    BlockSizePolicy, BloomConstructionPolicy, CompressionPolicy, FilterPolicy, FilterPolicyEntry, PartitioningPolicy,
    PinningPolicy,
};
use fjall::{AbstractTree as _, CompressionType, Database, Keyspace, KeyspaceCreateOptions, SeqNo, Slice};
use xxhash_rust::xxh3::xxh3_64;

use super::damage::failed;
use super::folder::TableFiles;
use super::format::Format;
use super::pacing::Merges;
use super::progress::Progress;
use super::{BackendError, Options};

/// fjall merges level 0 into the next level once it has this many tables. Each such merge rewrites the whole next
/// level, because every write buffer has rows from both ends of the key space. A higher number makes reads slower.
pub(super) const LEVEL_0_TABLES: u8 = 14;
/// The size of a table's blocks. Four times fjall's default, because lists and startup scan many rows.
const BLOCK_BYTES: u32 = 16 << 10;
/// The size of a block before compression. LZ4 finds repetitions only within a block, so a block must hold several
/// objects. A read of a single row decompresses all of them.
pub(super) const COMPRESSED_BLOCK_BYTES: u32 = 24 << 10;
/// The block cache has the size of the tables at startup divided by this number, and at least [`CACHE_BYTES_MIN`]. fjall can
/// neither resize nor empty it, so a larger cache would keep its memory after a burst.
const CACHED_PART: u64 = 32;
const CACHE_BYTES_MIN: u64 = 8 << 20;
/// The cache has four shards per core, each of which must hold several blocks.
const CACHE_BYTES_PER_CORE: u64 = 512 << 10;

/// An open fjall database.
pub(super) struct Engine {
    rows: Keyspace,
    format: Format,
    options: Options,
    pub(super) database: Database,
}

impl Engine {
    /// Opens or creates the database at `path`, which keeps at most `open_tables` files open. A new database must have
    /// the plain format. Merges report to `progress`, and are paced by it.
    pub(super) fn open(
        path: &Path,
        format: Format,
        options: Options,
        open_tables: usize,
        progress: Option<Arc<Progress>>,
    ) -> fjall::Result<Self> {
        let (files, workers) = (TableFiles::of(&format.keyspace(path)), usize::from(progress.is_none()));
        let table_bytes = files.total_bytes();
        let merges = move |name: &str| -> Option<Arc<dyn Factory>> {
            let progress = progress.clone().filter(|_| name == format.name())?;
            Some(Arc::new(Merges { progress, files: files.clone() }))
        };
        let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
        let least = CACHE_BYTES_MIN.max(cores * CACHE_BYTES_PER_CORE);
        let database = Database::builder(path)
            // Undocumented. An open generation has no worker, because it runs its merges itself: see `merger.rs`.
            .worker_threads_unchecked(workers)
            .cache_size((table_bytes / CACHED_PART).max(least).min(options.cache_bytes))
            .max_cached_files(Some(open_tables))
            .manual_journal_persist(true)
            .with_compaction_filter_factories(Arc::new(merges))
            .open()?;
        Self::new(database, format, options)
    }

    /// Opens the database at `path`, with at most `open_tables` open files. It never merges tables by itself.
    pub(super) fn open_idle(path: &Path, format: Format, options: Options, open_tables: usize) -> fjall::Result<Self> {
        // Undocumented. With a worker, fjall starts to merge level 0 as soon as the database is open.
        let database =
            Database::builder(path).worker_threads_unchecked(0).max_cached_files(Some(open_tables)).open()?;
        Self::new(database, format, options)
    }

    fn new(database: Database, format: Format, options: Options) -> fjall::Result<Self> {
        let rows = database.keyspace(format.name(), || keyspace_options(format, options))?;
        assert!(rows.path().ends_with(format.keyspace(Path::new(""))), "{format:?} is in {}", rows.path().display());
        Ok(Self { rows, format, options, database })
    }

    /// Adds an empty compressed keyspace to a database of the plain format, and returns the engine for that keyspace.
    pub(super) fn into_compressed(self) -> fjall::Result<Self> {
        Self::new(self.database, Format::Compressed, self.options)
    }

    /// Returns the format of [`Engine::rows`].
    pub(super) fn format(&self) -> Format {
        self.format
    }

    /// Returns the keyspace of the rows.
    pub(super) fn rows(&self) -> &Keyspace {
        &self.rows
    }

    /// Runs the next merge that fjall's strategy chooses, if any. A tree with several levels may need more steps.
    pub(super) fn merge_once(&self, rows: &Keyspace) -> fjall::Result<()> {
        // Undocumented. fjall's worker makes the same call, but cannot continue after an error.
        // The stored strategy is not used, because its tables may have been sized for another disk.
        Ok(rows.tree.compact(strategy(self.options), self.watermark())?)
    }

    /// Merges all tables into the last level. Ingestions continue meanwhile.
    pub(super) fn merge_all(&self, rows: &Keyspace) -> fjall::Result<()> {
        const TABLE_BYTES_MIN: u64 = 1 << 20;
        // Undocumented. No documented method starts a merge, and copying the rows to a new generation would need a
        // log record to switch to it.
        Ok(rows.tree.major_compact(self.options.memtable_bytes.max(TABLE_BYTES_MIN), self.watermark())?)
    }

    /// Returns the sequence number below which no snapshot needs a replaced row or table.
    fn watermark(&self) -> u64 {
        self.database.supervisor.snapshot_tracker.get_seqno_safe_to_gc()
    }

    /// Raises the [watermark](Engine::watermark) past the closed snapshots, which fjall does at the end of an ingestion.
    /// Does nothing if the disk is too full for an empty file.
    pub(super) fn note_closed_snapshots(&self) -> Result<(), BackendError> {
        match self.ingest_nothing().map_err(failed) {
            Err(error) if error.is_out_of_space() => Ok(()),
            result => result,
        }
    }

    fn ingest_nothing(&self) -> fjall::Result<()> {
        let keyspace = self.rows();
        let files = TableFiles::of(keyspace.path());
        let before = files.list();
        let ingestion = keyspace.start_ingestion()?;
        let created: Vec<u64> = files.list().difference(&before).copied().collect();
        ingestion.finish()?;
        // An empty ingestion leaves an empty file. If another table was created meanwhile, we cannot tell which file
        // that is, and fjall removes it at the next start.
        if let [id] = created[..]
            && files.path(id).metadata().is_ok_and(|file| file.len() == 0)
        {
            let _ = std::fs::remove_file(files.path(id));
        }
        Ok(())
    }

    /// Advances fjall's sequence number without changing a row. fjall discards a row or a table only if the oldest
    /// snapshot is at least two numbers newer than the write that replaced it.
    pub(super) fn advance(&self) {
        // Undocumented. A write has the same effect, but needs disk space and a worker. The lock keeps an ingestion's number
        // from becoming visible before its tables.
        let (_no_change, supervisor) = (self.rows().tree.get_version_history_lock(), &self.database.supervisor);
        supervisor.snapshot_tracker.publish(supervisor.seqno.next());
    }

    /// Deletes the replaced tables that no snapshot needs.
    pub(super) fn delete_replaced_tables(&self) -> Result<(), BackendError> {
        self.note_closed_snapshots()?;
        // Undocumented. Otherwise fjall deletes replaced tables only at the end of a later merge, so an idle member
        // would never get the space back.
        self.rows.tree.get_version_history_lock().maintenance(self.rows.path(), self.watermark()).map_err(failed)
    }
}

/// A key and its value, or `None` for a tombstone.
pub(super) type Row = (Slice, Option<Slice>);

/// The size and the range of keys of a table.
pub(super) struct TableSpan {
    pub(super) id: u64,
    pub(super) first: Slice,
    pub(super) last: Slice,
    pub(super) bytes: u64,
}

/// Describes each table of `rows`. Undocumented, and needed to predict the effect of [`drop_within`].
pub(super) fn spans(rows: &Keyspace) -> Vec<TableSpan> {
    let version = rows.tree.current_version();
    Vec::from_iter(version.iter_tables().map(|table| TableSpan {
        id: table.id(),
        first: table.metadata.key_range.min().clone(),
        last: table.metadata.key_range.max().clone(),
        bytes: table.metadata.file_size,
    }))
}

/// Which rows of a table were needed at the time of a [`survey`].
pub(super) struct Survey {
    table: u64,
    is_needed: Vec<bool>,
    /// The IDs of all tables at that time.
    compared: Vec<u64>,
}

/// Visits the rows of a live table that no newer table replaces, without the tombstones that hide no value. That takes a
/// lookup per row and table. Undocumented, and needed because a read does not report which table has answered it.
pub(super) fn survey(rows: &Keyspace, id: u64, mut visit: impl FnMut(&[u8], &[u8])) -> fjall::Result<Survey> {
    // This is the order in which a read searches the tables.
    let tables = Vec::from_iter(rows.tree.current_version().iter_tables().cloned());
    let at = tables.iter().position(|table| table.id() == id).expect("the caller excludes merges");
    let needs = |key: &[u8], is_tombstone: bool| -> fjall::Result<bool> {
        let (hash, searched) = (xxh3_64(key), if is_tombstone { &tables[..] } else { &tables[..at] });
        for (other, table) in searched.iter().enumerate() {
            if other != at
                && table.metadata.key_range.contains_key(key)
                && let Some(found) = table.get(key, SeqNo::MAX, hash)?
                && (other < at || !found.key.is_tombstone())
            {
                return Ok(other > at);
            }
        }
        Ok(!is_tombstone)
    };
    let (mut is_needed, mut previous) = (Vec::new(), None);
    for row in tables[at].scan()? {
        let row = row?;
        let key = &row.key.user_key;
        // A table may have several versions of a key, of which the first is the newest.
        let is_newest = previous.replace(key.clone()).is_none_or(|previous| previous != *key);
        is_needed.push(is_newest && needs(key, row.key.is_tombstone())?);
        if is_needed.last() == Some(&true) {
            visit(key, &row.value);
        }
    }
    Ok(Survey { table: id, is_needed, compared: tables.iter().map(|table| table.id()).collect() })
}

/// Reads the rows that `survey` has found, except those that a flush has replaced since. Undocumented, like [`survey`].
pub(super) fn needed_rows(rows: &Keyspace, survey: Survey) -> fjall::Result<impl Iterator<Item = fjall::Result<Row>>> {
    let version = rows.tree.current_version();
    let flushed = Vec::from_iter(version.iter_tables().filter(|it| !survey.compared.contains(&it.id())).cloned());
    let table = version.iter_tables().find(|it| it.id() == survey.table).expect("the caller excludes merges");
    let if_current = move |(key, value): Row| -> fjall::Result<Option<Row>> {
        let hash = xxh3_64(&key);
        for table in flushed.iter().filter(|table| table.metadata.key_range.contains_key(&key)) {
            if table.get(&key, SeqNo::MAX, hash)?.is_some() {
                return Ok(None);
            }
        }
        Ok(Some((key, value)))
    };
    let needed = table.scan()?.zip(survey.is_needed).filter(|(row, is_needed)| *is_needed || row.is_err());
    Ok(needed.filter_map(move |(row, _)| {
        let row = row.map(|row| (row.key.user_key.clone(), (!row.key.is_tombstone()).then_some(row.value)));
        row.map_err(fjall::Error::from).and_then(&if_current).transpose()
    }))
}

/// Drops the tables whose keys are all greater than `after` and at most `last`. Undocumented, and needed to
/// free space without a merge.
pub(super) fn drop_within(rows: &Keyspace, after: Option<&[u8]>, last: &[u8]) -> fjall::Result<()> {
    Ok(rows.tree.drop_range::<&[u8], _>((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Included(last)))?)
}

/// Returns the number of runs in level 0. Undocumented, and needed because the manifest cannot store more than 255.
pub(super) fn level_0_runs(rows: &Keyspace) -> usize {
    rows.tree.l0_run_count()
}

/// Returns the ID of the next new table. Undocumented, and needed to find the files of a failed merge.
pub(super) fn next_table(rows: &Keyspace) -> u64 {
    rows.tree.next_table_id()
}

/// Returns the number of the manifest in fjall's memory. Undocumented, and needed to confirm that a failed write changed nothing.
pub(super) fn manifest_number(rows: &Keyspace) -> u64 {
    rows.tree.current_version().id()
}

/// The tombstones of one table.
pub(super) struct TableTombstones {
    /// The IDs of the keyspace and of the table.
    pub(super) id: (u64, u64),
    pub(super) count: u64,
    pub(super) table_bytes: u64,
}

/// Describes each table of `rows`. Undocumented, and needed because scans step over tombstones without reporting them.
pub(super) fn tombstones(rows: &Keyspace) -> Vec<TableTombstones> {
    let version = rows.tree.current_version();
    Vec::from_iter(version.iter_tables().map(|table| TableTombstones {
        id: (rows.tree.id(), table.id()),
        count: table.tombstone_count(),
        table_bytes: table.metadata.file_size,
    }))
}

/// Reads the keys of a table's tombstones without the block cache, up to the first error. Returns `None` if the table is gone
/// or cannot be opened. Undocumented, like [`tombstones`].
pub(super) fn tombstone_keys(rows: &Keyspace, id: (u64, u64)) -> Option<impl Iterator<Item = Slice>> {
    let scan =
        rows.tree.current_version().iter_tables().find(|table| (rows.tree.id(), table.id()) == id)?.scan().ok()?;
    Some(scan.map_while(Result::ok).filter(|row| row.key.is_tombstone()).map(|row| row.key.user_key))
}

fn strategy(options: Options) -> Arc<Leveled> {
    Arc::new(Leveled::default().with_l0_threshold(LEVEL_0_TABLES).with_table_target_size(options.memtable_bytes))
}

/// fjall stores these options when it creates the keyspace, and ignores them when it opens an existing one.
fn keyspace_options(format: Format, options: Options) -> KeyspaceCreateOptions {
    // A read checks every run of level 0, and ingestions use the entry of level 1. The last level needs no filters,
    // because the store rarely reads a row that does not exist.
    let mut filters = [FilterPolicyEntry::Bloom(BloomConstructionPolicy::BitsPerKey(10.0)); 7];
    filters[1] = FilterPolicyEntry::Bloom(BloomConstructionPolicy::BitsPerKey(14.0));
    filters[6] = FilterPolicyEntry::None;
    let (compression, block_bytes) = match format {
        Format::Plain => (CompressionType::None, BLOCK_BYTES),
        Format::Compressed => (CompressionType::Lz4, COMPRESSED_BLOCK_BYTES),
    };
    KeyspaceCreateOptions::default()
        .manual_journal_persist(true)
        .compaction_strategy(strategy(options))
        .data_block_size_policy(BlockSizePolicy::all(block_bytes))
        .data_block_compression_policy(CompressionPolicy::all(compression))
        .filter_policy(FilterPolicy::new(filters))
        // Indexes and filters are read in small parts through the cache, so that their memory is bounded too.
        .index_block_partitioning_policy(PartitioningPolicy::all(true))
        .filter_block_partitioning_policy(PartitioningPolicy::all(true))
        .index_block_pinning_policy(PinningPolicy::disabled())
        .filter_block_pinning_policy(PinningPolicy::disabled())
}
