//! Resizes a running member when its memory changes.

use std::sync::Arc;
use std::time::Duration;

use quorate_member::applier::Applier;
use quorate_member::sizing::Sizing;
use quorate_storage::fjall::FjallBackends;
use quorate_system::memory::Memory;
use tracing::info;

use crate::config::sizes;
use crate::grpc::Server;
use crate::runtime::threads::SideThread;

/// The interval at which the memory limit is read.
const INTERVAL: Duration = Duration::from_millis(500);

/// Returns a function that the applier's thread calls before each turn. It does nothing unless the memory has changed.
pub(super) fn for_applier(sizing: Sizing) -> impl FnMut(&mut Applier<FjallBackends>) + Send + 'static {
    let mut sized_for = None;
    move |applier| {
        let memory = Memory::of_process();
        if sized_for.replace(memory) != Some(memory) {
            applier.resize(&sizes(sizing, memory));
        }
    }
}

/// Resizes the rest of the member whenever its memory changes. It never returns.
pub(super) async fn follow_memory(sizing: Sizing, server: Arc<Server>) {
    static THREAD: SideThread = SideThread::new();
    let mut sized_for = Memory::of_process();
    loop {
        // On old kernels, a read of `memory.stat` can take seconds.
        let memory = THREAD.run(Memory::refresh).await.expect("reading the limits does not panic");
        if std::mem::replace(&mut sized_for, memory) != memory {
            let sizes = sizes(sizing, memory);
            server.memory.resize(sizes.memory);
            server.resources.budget.resize(&sizes.budget);
            server.member.limit_log_memory(sizes.log_memory_bytes);
            info!(
                memory_bytes = memory.bytes(),
                index_bytes = sizes.memory.index_bytes,
                "the memory limit has changed"
            );
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
