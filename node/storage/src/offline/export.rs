//! Writes a snapshot file from a store that no member is serving.

use std::io::{self, Write};

use quorate_core::rows::Rows;
use quorate_etcd::snapshot::Export;
use quorate_member::budget::{Budget, Client, Limits};
use quorate_system::memory::Memory;

use crate::parallel::Threads;

/// An export uses about a fifth of this budget to read values ahead in key order.
const BUDGET_BYTES: u64 = 768 << 20;

/// Writes the file and its checksum to `out`. Calls `progress` with the number of bytes written so far.
///
/// # Errors
/// `out` failed.
pub fn write_snapshot(
    mut export: Export<&(dyn Rows + Sync)>,
    out: &mut dyn Write,
    progress: &dyn Fn(u64),
) -> io::Result<()> {
    let (budget, client) = (Budget::new(Limits::new(Memory::of_process().scale(BUDGET_BYTES))), Client::new(0));
    let mut written = 0;
    while let Some(piece) = export.next_piece_within(&budget, &client, &Threads) {
        out.write_all(&piece)?;
        written += piece.len() as u64;
        progress(written);
    }
    out.flush()
}
