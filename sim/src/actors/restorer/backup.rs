//! Saves a backup from a member, and reads the file as `quoratectl restore` does.

use std::error::Error;
use std::sync::Arc;

use quorate_core::Revision;
use quorate_core::entry::RESTORED_LOG_START;
use quorate_core::restore::{CHUNK_BYTES, Chunk, Size};
use quorate_core::store::Backup;
use quorate_etcd::snapshot::{CHECKSUM_BYTES, EtcdFile};

use crate::devices::name::Name;
use crate::env::Env;
use crate::env::member::Process;
use crate::oracles::reference::restores::Contents;
use crate::oracles::{Oracle, Oracles, Violation};
use crate::plan::swarm::{named_stream, pick};

/// A backup that is ready to be sent.
pub(crate) struct SavedBackup {
    pub(super) revision: Revision,
    pub(super) size: Size,
    pub(super) chunks: Vec<Chunk>,
    /// The state that the file must hold, according to the reference model.
    pub(super) contents: Arc<Contents>,
}

impl SavedBackup {
    /// Saves a backup from a member that [may save one](Oracles::may_save_backup).
    pub(crate) fn save(env: &Env, oracles: &Oracles, member: usize) -> Result<Self, Violation> {
        let process = env.machines[member].process.as_ref().expect("the member serves");
        let reference = oracles.reference.as_ref().expect("a run with restores has a reference");
        let applied = process.published().applied;
        let parts = pick(&mut named_stream(env.setup.seed, "chunks").split(applied.0), &[(1, 1), (2, 4), (1, 20)]);
        Self::read(process, parts, reference.contents(applied)).map_err(|error| {
            Oracle::Restore.violation(format!("the backup of {} at {applied} cannot be read: {error}", Name(member)))
        })
    }

    /// Divides the backup of `process` into about this many `parts`.
    fn read(process: &Process, parts: u64, contents: Contents) -> Result<Self, Box<dyn Error>> {
        let mut file = process.save_backup()?;
        file.truncate(file.len() - CHECKSUM_BYTES);
        let file = EtcdFile::open(file)?;
        let backup = Backup::new(&file, &file.import(RESTORED_LOG_START.0, RESTORED_LOG_START.1)?, &file.v2()?)?;
        let chunk_bytes = CHUNK_BYTES.min(usize::try_from(backup.size().bytes / parts)? + 100);
        let chunks = backup.chunks(&file, chunk_bytes).collect::<Result<_, _>>()?;
        Ok(Self { revision: backup.revision(), size: backup.size(), chunks, contents: Arc::new(contents) })
    }
}
