//! Keeps a member's limits and buffers in proportion to the memory that it has now.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::rows::Rows;
use quorate_core::watch::RevisionLimits;
use quorate_member::applier::Applier;
use quorate_member::backend::Backends;
use quorate_system::memory::Memory;
use tracing::info;

use crate::config::{MemberConfig, MemoryBudget, MemoryLimit};
use crate::grpc::{Resources, Server};

/// The interval at which the memory limit is read.
const INTERVAL: Duration = Duration::from_millis(500);
/// The size of the committed entries that stay in memory if memory is ample. Older entries are read from the disk.
pub(super) const LOG_MEMORY_BYTES: u64 = 64 << 20;

/// The settings from which the sizes follow, together with the memory.
#[derive(Clone, Copy)]
pub(super) struct Sizing {
    budget: MemoryBudget,
    limit: MemoryLimit,
    message_bytes_max: u64,
}

impl Sizing {
    pub(super) fn new(config: &MemberConfig) -> Self {
        Self { budget: config.budget, limit: config.memory_limit, message_bytes_max: config.limits.message_bytes_max() }
    }

    /// Returns a function that the applier's thread calls before each turn. It does nothing unless the memory has changed.
    pub(super) fn for_applier<B: Backends>(self) -> impl FnMut(&mut Applier<B>) + Send + 'static {
        let mut sized_for = None;
        move |applier| {
            let memory = Memory::of_process();
            if sized_for.replace(memory) != Some(memory) {
                let budget = Resources::budget_limits(self.budget.bytes());
                let revisions = RevisionLimits::for_memory(memory.bytes().unwrap_or(u64::MAX));
                applier.limit_revisions(revisions.with_budget(budget.reply_bytes));
                applier.fit_budget(&budget, self.message_bytes_max, |bytes| memory.scale(bytes));
                let limits = self.limit.limits();
                applier.limit_index(limits.index_bytes);
                applier.unload_above(limits.kept_index_bytes());
            }
        }
    }

    /// Resizes the rest of the member whenever its memory changes. It never returns.
    pub(super) async fn follow_memory<S: Rows + Send + Sync + 'static>(self, server: Arc<Server<S>>) {
        let mut sized_for = Memory::of_process();
        loop {
            let memory = Memory::refresh();
            if std::mem::replace(&mut sized_for, memory) != memory {
                let limits = self.limit.limits();
                server.memory.resize(limits);
                server.resources.budget.resize(&Resources::budget_limits(self.budget.bytes()));
                server.member.limit_log_memory(memory.scale(LOG_MEMORY_BYTES));
                info!(memory_bytes = memory.bytes(), index_bytes = limits.index_bytes, "the memory limit has changed");
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}
