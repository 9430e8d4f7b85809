//! Applies the commands of the [v2 API](crate::v2), and adds their effects to the state hash.

use alloc::sync::Arc;

use super::View;
use super::apply::Builder;
use super::hash::{Effect, digest};
use crate::command::Command;
use crate::request::MemberChange;
use crate::{FeatureLevel, v2};

impl View {
    /// Returns the data of the v2 API. The pointer changes only when a v2 command is applied or a store is loaded.
    #[must_use]
    pub fn v2(&self) -> &Arc<v2::State> {
        &self.v2
    }
}

impl Command {
    /// Returns the number of records that etcd 3.4 and 3.5 write to their v2 store when this command succeeds. Each takes
    /// a v2 index.
    #[must_use]
    pub fn v2_records_in_etcd(&self) -> u64 {
        match self {
            Self::Members(MemberChange::Remove { .. }) => 2,
            Self::Members(_) | Self::Publish(_) => 1,
            _ => 0,
        }
    }
}

impl Builder<'_> {
    /// Counts the records that etcd wrote to its v2 store for an entry about members.
    pub(super) fn count_v2_records(&mut self, records: u64) {
        if records > 0 && !self.store.view.v2.is_empty() {
            let index = self.store.view.v2.index() + records;
            self.v2_command(&v2::Command::Replay { index, effect: v2::Replayed::Nothing });
        }
    }

    pub(super) fn v2_command(&mut self, command: &v2::Command) -> v2::Reply {
        let (view, first) = (&mut self.store.view, self.writes.len());
        let reply = Arc::make_mut(&mut view.v2).apply(command, &mut self.writes);
        if let v2::Command::Replay { .. } = command {
            // Only builds that support v2 convert v2 data, so it needs no entry that raises the level.
            view.feature_level = if view.v2.is_unused() { FeatureLevel(0) } else { v2::LEVEL };
        }
        self.hasher.effect(Effect::V2);
        for row in self.writes[first..].iter().filter(|row| v2::is_shared_row(&row.key)) {
            self.hasher.bytes(&row.key).u64(row.value.as_deref().map_or(0, digest));
        }
        if self.builds_reply {
            self.allowance.take(reply.bytes());
        }
        reply
    }
}
