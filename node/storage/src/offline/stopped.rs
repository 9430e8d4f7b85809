//! Reads the data of a stopped member. Nothing in its directories is created, changed or removed.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use quorate_core::entry::{Recovered, RecoveryState};
use quorate_core::format::wal::Damage;
use quorate_core::parallel::Sequential;
use quorate_core::request::Member;
use quorate_core::rows::MemRows;
use quorate_core::store::{Store, batches};
use quorate_core::{Generation, LogIndex, Revision};
use quorate_etcd::snapshot::{Export, RaftPosition};
use quorate_member::backend::BackendError;
use quorate_member::boot::Conflict;
use quorate_member::survivor::{Condition, Survivor};
use quorate_member::wal::WalError;

use super::log::LogFiles;
use super::overlay::Overlay;
use super::{OfflineError, data_dir_of_state, write_snapshot};
use crate::datadir::{DataDir, DataDirError, names};
use crate::fjall::read_only::ReadOnlyRows;
use crate::scratch::Scratch;
use crate::snapshot_file::DiskFile;

/// This many entries are applied at once.
const ENTRIES_MAX: usize = 2048;

/// How to read a member's data.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reading<'a> {
    /// The directory of the log, instead of `member/wal`.
    pub wal_dir: Option<&'a Path>,
    /// Whether to use the readable part of data that is damaged, incomplete or set aside.
    pub salvages: bool,
}

/// The data of a stopped member. No server can start on its directory until the value is dropped.
pub struct Stopped {
    data: Data,
    data_dir: DataDir,
}

/// An applied state with the entries of its log applied on top.
struct Data {
    store: Store,
    rows: Overlay,
    /// `None` if only the applied state was read.
    log: Option<Recovered>,
    is_salvaged: bool,
}

impl Stopped {
    /// Reads the data directory at `path`, or only its applied state if `path` is its `member/kv`.
    ///
    /// # Errors
    /// See [`OfflineError`].
    pub fn open(path: &Path, reading: Reading<'_>) -> Result<Self, OfflineError> {
        if let Some(path) = data_dir_of_state(path) {
            let data_dir = DataDir::open_for_reading(&path)?;
            return Ok(Self { data: Data::without_log(&data_dir)?, data_dir });
        }
        let mut data_dir = DataDir::open_for_reading(path)?;
        let folder = match reading.wal_dir {
            Some(folder) => folder.canonicalize().map_err(|error| DataDirError::Io { path: folder.into(), error })?,
            None => data_dir.check_log_is_own().map(|()| data_dir.log_path())?,
        };
        data_dir.lock_log_for_reading(&folder)?;
        let data = match checked_log(&data_dir, &folder).and_then(|log| Data::with_log(&data_dir, log)) {
            Ok(data) if reading.salvages && data.condition() != Condition::Intact => {
                Data::salvage(&data_dir, &folder)?.filter(|aside| aside.is_ahead_of(&data)).unwrap_or(data)
            }
            Err(error) if reading.salvages => Data::salvage(&data_dir, &folder)?.ok_or(error)?,
            data => data?,
        };
        Ok(Self { data, data_dir })
    }

    /// Describes the data, for a comparison with that of other members.
    #[must_use]
    pub fn survivor(&self) -> Survivor {
        Survivor::of(&self.data.store, self.data.log.as_ref(), self.data.condition())
    }

    /// Checks that a cluster may be restored from this data.
    ///
    /// # Errors
    /// The member has no data, or has only a part of it and `accepts_loss` is false.
    pub fn check_restorable(&self, accepts_loss: bool) -> Result<(), OfflineError> {
        let problem = match self.data.condition() {
            Condition::Empty => "this member holds no data",
            Condition::Recovering if !accepts_loss => "this member had not finished copying its cluster's data",
            Condition::Intact | Condition::Recovering | Condition::Damaged => return Ok(()),
        };
        let salvage =
            ". `quoratectl snapshot export --salvage` also reads incomplete data, and data that was set aside";
        let text = format!("{problem}. Use another member or a backup{}", if accepts_loss { "" } else { salvage });
        Err(DataDirError::refusal(self.data_dir.path(), text).into())
    }

    /// Writes a snapshot file with its checksum to `out`.
    ///
    /// # Errors
    /// `out` failed.
    pub fn export(&self, out: &mut dyn Write) -> io::Result<()> {
        let Data { store, rows, log, .. } = &self.data;
        let voters = log.iter().flat_map(|log| log.config.voters.keys().copied()).collect();
        let (applied, applied_term) = store.applied();
        let term = log.as_ref().map_or(applied_term, |log| log.hard_state.term);
        write_snapshot(Export::new(store.view(), rows, &RaftPosition { applied, term, voters }), out, &|_| {})
    }

    /// Returns a temporary snapshot file, on the file system of the directory `near` if possible.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn to_file(&self, near: Option<&Path>) -> Result<DiskFile, OfflineError> {
        let mut file = Scratch::new(near)?.into_file()?;
        self.export(&mut file).map_err(|error| {
            io::Error::new(error.kind(), format!("cannot write a temporary snapshot: {error}. Check TMPDIR"))
        })?;
        Ok(DiskFile::of(file)?)
    }
}

/// Returns the member records in the readable part of a damaged member's data, or none if nothing is readable.
#[must_use]
pub fn salvage_members(data_dir: &DataDir) -> Vec<Member> {
    let data = Data::salvage(data_dir, &data_dir.log_path()).ok().flatten();
    data.map(|data| data.store.members().iter().cloned().collect()).unwrap_or_default()
}

/// Loads the generation of applied state at `path`.
pub(crate) fn load_store(path: &Path) -> Result<Store, OfflineError> {
    Ok(Data::load(Some(path.to_owned()))?.store)
}

/// Returns the revision after the last entry of `log`, whose applied state is among the generations in `kv`.
pub(crate) fn revision_after(kv: &Path, log: Recovered) -> Result<Revision, OfflineError> {
    let state = Some(kv.join(log.generation.to_string())).filter(|path| path.exists());
    Ok(Data::load(state)?.replay(log)?.store.view().revision())
}

/// Reads the log in `folder`, and checks that it belongs to the other files of `data_dir`.
pub(super) fn checked_log(data_dir: &DataDir, folder: &Path) -> Result<Recovered, OfflineError> {
    let refusal = |conflict: Conflict| data_dir.refusal(&conflict.into());
    let contents = match LogFiles::current(folder)?.read() {
        Err(WalError::Damage(Damage::Empty)) => return Err(refusal(Conflict::LogMissing).into()),
        contents => contents?,
    };
    let (log, inventory) = (contents.recovered, data_dir.inventory()?);
    inventory.check_log(&log, contents.sequence).map_err(refusal)?;
    if !inventory.generations.contains(&log.generation) && log.start_index > LogIndex(0) {
        return Err(OfflineError::StateLost { applied: LogIndex(0), start: log.start_index });
    }
    Ok(log)
}

impl Data {
    fn with_log(data_dir: &DataDir, log: Recovered) -> Result<Self, OfflineError> {
        let state = Some(data_dir.kv().join(log.generation.to_string())).filter(|path| path.exists());
        let data = Self::load(state)?;
        let (applied, last) = (data.store.applied().0, log.entries.last().map_or(log.start_index, |it| it.index));
        if applied > last {
            return Err(WalError::Damage(Damage::Missing { first: last.next(), last: applied }).into());
        }
        data.replay(log)
    }

    fn without_log(data_dir: &DataDir) -> Result<Self, OfflineError> {
        let refusal = |text: &str| OfflineError::from(DataDirError::refusal(data_dir.path(), text.to_owned()));
        let inventory = data_dir.inventory()?;
        inventory.check_generations().map_err(|conflict| data_dir.refusal(&conflict.into()))?;
        let generation = inventory.generations.last().ok_or_else(|| refusal("there is no applied state"))?;
        let data = Self::load(Some(data_dir.kv().join(generation.to_string())))?;
        if data.condition() == Condition::Empty {
            return Err(refusal(
                "the applied state is empty, because it was never flushed: all data is in the write-ahead log",
            ));
        }
        Ok(Self { is_salvaged: true, ..data })
    }

    /// Returns the latest state that the readable files give, among the current ones and those that were set aside.
    fn salvage(data_dir: &DataDir, folder: &Path) -> Result<Option<Self>, OfflineError> {
        let mut best = Self::without_log(data_dir).ok();
        for files in [LogFiles::set_aside(folder)?, LogFiles::current(folder)?] {
            let Some(log) = files.read_intact_part()?.map(|contents| contents.recovered) else { continue };
            let state = match Self::load(find_generation(data_dir, log.generation)?) {
                // The log may go back to the first entry.
                Err(OfflineError::State(BackendError::Damaged(_)) | OfflineError::Load(_)) => Self::load(None)?,
                state => state?,
            };
            match state.replay(log) {
                Ok(data) if best.as_ref().is_none_or(|best| !best.is_ahead_of(&data)) => best = Some(data),
                Ok(_) | Err(OfflineError::StateLost { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(best.map(|data| Self { is_salvaged: true, ..data }))
    }

    /// Loads the generation at `path`, or an empty state.
    fn load(path: Option<PathBuf>) -> Result<Self, OfflineError> {
        let rows = Overlay::new(match path {
            Some(path) => Box::new(ReadOnlyRows::open(&path)?),
            None => Box::new(MemRows::default()),
        });
        Ok(Self { store: Store::load_offline(&rows)?, rows, log: None, is_salvaged: false })
    }

    /// Applies all later entries, as `--force-new-cluster` does, because any of them may have been acknowledged.
    fn replay(mut self, log: Recovered) -> Result<Self, OfflineError> {
        let (applied, term) = self.store.applied();
        if applied < log.start_index {
            return Err(OfflineError::StateLost { applied, start: log.start_index });
        }
        let (earlier, later) = log.entries.split_at(log.entries.partition_point(|entry| entry.index <= applied));
        // The intact part of a damaged log may end with entries that the lost part had replaced.
        if earlier.last().is_none_or(|entry| entry.term == term) {
            for entries in later.chunks(ENTRIES_MAX).flat_map(batches) {
                let batch = self.store.execute(entries, &self.rows);
                if let Some(reason) = batch.too_new {
                    return Err(reason.into());
                }
                self.rows.write(batch.writes);
                if batch.applied.is_restored {
                    self.store.reload(&self.rows, &Sequential)?;
                }
            }
        }
        Ok(Self { log: Some(log), ..self })
    }

    fn is_ahead_of(&self, other: &Self) -> bool {
        let ((index, term), (other_index, other_term)) = (self.store.applied(), other.store.applied());
        (term, index) > (other_term, other_index)
    }

    fn condition(&self) -> Condition {
        match self.log.as_ref().map(|log| log.identity.recovery_state) {
            _ if self.store.applied().0 == LogIndex(0) => Condition::Empty,
            _ if self.is_salvaged => Condition::Damaged,
            Some(RecoveryState::Recovering) => Condition::Recovering,
            _ => Condition::Intact,
        }
    }
}

/// Returns the directory of `generation` in `member/kv`, or else in an applied state that was set aside.
fn find_generation(data_dir: &DataDir, generation: Generation) -> io::Result<Option<PathBuf>> {
    let member = data_dir.path().join("member");
    let aside =
        names(&member)?.into_iter().filter(|name| name.starts_with("kv.damaged-")).map(|name| member.join(name));
    Ok([data_dir.kv()].into_iter().chain(aside).map(|kv| kv.join(generation.to_string())).find(|path| path.exists()))
}
