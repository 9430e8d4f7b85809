//! Simulates the cluster whose backup a run with `await-restore` begins with.

use std::sync::Arc;

use super::World;
use crate::actors::restorer::Restorer;
use crate::actors::restorer::backup::SavedBackup;
use crate::devices::time::{MILLI, SECOND};
use crate::env::recorder::Recording;
use crate::oracles::{Oracle, Verdict, Violation};
use crate::plan::swarm::Setup;

impl World {
    /// Starts the operator who saves and restores backups, if the run has one.
    pub(super) fn start_restorer(&mut self) -> Verdict {
        if self.env.setup.has_restores() {
            let backup =
                self.env.setup.awaits_restore.then(|| last_backup(self.env.setup.lost_cluster())).transpose()?;
            self.oracles.has_backup = backup.is_some();
            self.actors.restorer = Some(Restorer::start(&mut self.env, backup));
        }
        Ok(())
    }
}

/// Runs a cluster until its clients have had time to write, and returns its backup.
fn last_backup(setup: Setup) -> Result<SavedBackup, Violation> {
    let (mut until, end) = (2 * setup.knobs.election + SECOND, setup.duration);
    let mut lost = World::new(Arc::new(setup), Recording::default());
    while until < end {
        lost.advance(until)?;
        if let Some(member) = lost.oracles.backup_source(&lost.env) {
            return SavedBackup::save(&lost.env, &lost.oracles, member);
        }
        until += 100 * MILLI;
    }
    Err(Oracle::Restore.suspicion("no member of a cluster without faults can save a backup"))
}
