//! Detects that an older copy of a single member's data directory was copied over it, as `kubeadm upgrade` does after a
//! failure.
//!
//! Such a copy overwrites `log-stamp`, but keeps the files that it does not have. A single member therefore repeats its
//! stamp in the *name* of an empty file, the marker. A marker that is ahead of the stamp cannot result from a crash,
//! because the stamp is synced first.

use std::fs::{self, File};
use std::io;

use quorate_member::boot::Stamp;
use tracing::warn;

use super::{DataDir, names};
use crate::file_disk::sync_dir;

const PREFIX: &str = "alone-";

impl DataDir {
    /// Replaces the markers after a new stamp. Only a member that `is_alone` in its cluster gets one. A failure is only
    /// logged, because a member must be able to start on a full disk.
    pub fn mark_alone(&self, is_alone: bool) {
        let replace = || {
            for name in names(&self.member)?.iter().filter(|name| name.starts_with(PREFIX)) {
                fs::remove_file(self.member.join(name))?;
            }
            if let Some(Stamp { incarnation, segment, commit }) = self.read_stamp()?.filter(|_| is_alone) {
                File::create(self.member.join(format!("{PREFIX}{}-{segment}-{}", incarnation.0, commit.0)))?;
            }
            sync_dir(&self.member)
        };
        let _ = replace().inspect_err(|error: &io::Error| {
            warn!(error = error.to_string(), "cannot record whether this is the cluster's only member");
        });
    }

    /// Returns whether an older copy of this single member's directory was copied over it.
    #[must_use]
    pub fn is_copied_over(&self) -> bool {
        let Ok(Some(stamp)) = self.read_stamp() else { return false };
        let prefix = format!("{PREFIX}{}-", stamp.incarnation.0);
        let position = |name: String| -> Option<(u64, u64)> {
            let (segment, commit) = name.strip_prefix(&prefix)?.split_once('-')?;
            segment.parse().ok().zip(commit.parse().ok())
        };
        let mut marked = names(&self.member).into_iter().flatten().filter_map(position);
        marked.any(|marked| marked > (stamp.segment, stamp.commit.0))
    }
}
