//! Writes a snapshot file from a store that no member is serving.

use std::io::{self, Write};
use std::panic::resume_unwind;
use std::sync::mpsc;
use std::thread;

use bytes::Bytes;
use quorate_core::rows::Rows;
use quorate_etcd::snapshot::{Checksum, Export};
use quorate_member::budget::{Budget, Client, Limits};
use quorate_system::memory::Memory;

use crate::parallel::Threads;

/// An export uses about a fifth of this budget to read values ahead in key order.
const BUDGET_BYTES: u64 = 768 << 20;
/// The memory for rendered pages, which are hashed and written while the next values are being read ahead.
const QUEUE_BYTES: usize = 128 << 20;
/// The maximum size of an element of that queue.
const CHUNK_BYTES: usize = 256 << 10;

/// Writes the file and its checksum to `out`. Calls `progress` with the number of bytes written so far.
///
/// # Errors
/// `out` failed.
pub fn write_snapshot(
    mut export: Export<&(dyn Rows + Sync)>,
    out: &mut dyn Write,
    progress: &dyn Fn(u64),
) -> io::Result<()> {
    let memory = Memory::of_process();
    let (budget, client) = (Budget::new(Limits::new(memory.scale(BUDGET_BYTES))), Client::new(0));
    let (sender, chunks) = mpsc::sync_channel(memory.scale(QUEUE_BYTES) / CHUNK_BYTES);
    thread::scope(|scope| {
        let renderer = thread::Builder::new().name("quorate-export".into()).spawn_scoped(scope, move || {
            while let Some(pages) = export.render_within(&budget, &client, &Threads).map(Bytes::from) {
                if pages.chunks(CHUNK_BYTES).any(|chunk| sender.send(pages.slice_ref(chunk)).is_err()) {
                    return;
                }
            }
        })?;
        let (mut checksum, mut written) = (Checksum::default(), 0);
        for chunk in chunks {
            checksum.update(&chunk);
            out.write_all(&chunk)?;
            written += chunk.len() as u64;
            progress(written);
        }
        // An incomplete file must not get a valid checksum.
        renderer.join().unwrap_or_else(|panic| resume_unwind(panic));
        out.write_all(&checksum.finish())?;
        out.flush()
    })
}
