//! Completes the rollback of a single member whose data directory was overwritten with an older copy of itself.
//!
//! The copy has replaced the segment that the member was writing at that time, so the later segments usually no longer
//! continue it. The member keeps the longest log that fits its applied state, and moves the other segments aside. Each
//! step can be repeated after a crash.

use std::fs;

use quorate_core::entry::{Configuration, HardState, Payload, Record};
use quorate_core::format::wal::{Checkpoint, Damage, LogContents};
use quorate_core::{LogIndex, Term};
use quorate_member::backend::BackendError;
use quorate_member::wal::{self, Wal, WalError};
use tracing::warn;

use super::OfflineError;
use super::log::LogFiles;
use super::stopped::load_store;
use crate::datadir::{DataDir, unused_name};
use crate::file_disk::sync_dir;

/// Makes a directory that [was copied over](DataDir::is_copied_over) consistent. Nothing changes in any other directory,
/// or if the cluster has had other members, or if the copy is unusable. The start then reports the conflict.
///
/// # Errors
/// The files cannot be read or renamed.
pub fn finish_rollback(data_dir: &DataDir) -> Result<(), OfflineError> {
    if !data_dir.is_copied_over() {
        return Ok(());
    }
    warn!("an older copy of the data directory was copied over it");
    let (inventory, folder) = (data_dir.inventory()?, data_dir.log_path());
    let (Some(generation), Some(whole)) = (inventory.own_generation(), wal::salvage(&mut data_dir.wal()?)?) else {
        return Ok(());
    };
    let has_others = |config: &Configuration| config.members().any(|(id, _)| id != whole.identity.member);
    if whole.readable_configs().any(has_others) {
        return Ok(());
    }
    let (applied, term) = match load_store(&data_dir.kv().join(generation.to_string())) {
        Ok(store) => store.applied(),
        // The start rebuilds the state if the log goes back to the first entry.
        Err(OfflineError::State(BackendError::Damaged(_)) | OfflineError::Load(_)) => (LogIndex(0), Term(0)),
        Err(error) => return Err(error),
    };
    let (mut files, mut later) = (LogFiles::current(&folder)?, Vec::new());
    let LogContents { recovered, checkpoint, .. } = loop {
        let log = match files.read_abridged() {
            Err(error @ (WalError::Io(_) | WalError::Damage(Damage::Newer { .. }))) => return Err(error.into()),
            log => log.ok().filter(|log| inventory.check_log(&log.recovered, log.sequence).is_ok()),
        };
        let Some(newest) = files.pop() else { return Ok(()) };
        // The copy ends with a segment that was still being written. A cut before it would lose writes that the copy has.
        let room = fs::metadata(&newest)?.len().min(data_dir.log_options().segment_bytes.into());
        match log.filter(|log| later.is_empty() || u64::from(log.end) < room) {
            Some(log) if log.checkpoint.start_index <= applied => break log,
            _ => later.push(newest),
        }
    };
    let mut changes = recovered.entries.into_iter().filter_map(|entry| match entry.payload {
        Payload::Config(config) => Some(config),
        Payload::Empty | Payload::Command(_) => None,
    });
    let config = changes.next_back().unwrap_or(recovered.config);
    drop(changes);
    if has_others(&config) {
        return Ok(());
    }
    for segment in &later {
        let name = segment.file_name().unwrap_or_default().display();
        fs::rename(segment, unused_name(&folder, &format!("{name}.rolled-back")))?;
        sync_dir(&folder)?;
    }
    let Checkpoint { last_index, hard_state, .. } = checkpoint;
    // The state is ahead if it was copied after the log, or if the member was running while the copy came back.
    if applied > last_index {
        let (mut log, _) = Wal::open(data_dir.wal()?, data_dir.log_options())?;
        let hard_state = HardState { term: term.max(hard_state.term), ..hard_state };
        log.append(&[Record::HardState(hard_state), Record::Snapshot { index: applied, term, config, generation }])?;
        log.sync()?;
    }
    warn!(
        last_index = last_index.max(applied).0,
        segments_aside = later.len(),
        "continuing from the older copy; writes that were made after the copy was taken may be lost"
    );
    Ok(())
}
