//! An archive without a disk.

use std::collections::VecDeque;

use prost::Message as _;

use super::{Lookup, Run};

/// The most recent entries of etcd.
#[derive(Debug, Default)]
pub(crate) struct MemoryArchive {
    runs: VecDeque<Run>,
    /// The encoded size of `runs`.
    bytes: usize,
}

impl MemoryArchive {
    const BYTES_MAX: usize = 64 << 20;

    pub(crate) fn find(&self, lookup: Lookup) -> Option<Run> {
        lookup.trace(self.runs.iter()).ok()
    }

    pub(crate) fn add(&mut self, run: Run) {
        self.bytes += run.encoded_len();
        self.runs.push_back(run);
        while self.bytes > Self::BYTES_MAX {
            self.bytes -= self.runs.pop_front().expect("the bytes are those of the runs").encoded_len();
        }
    }
}
