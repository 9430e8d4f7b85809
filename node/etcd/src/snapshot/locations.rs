//! The positions of a file's puts. A restore reads the values in key order, and would otherwise search the tree for each.

use quorate_core::Revision;

/// The position of a put's message in the file.
#[derive(Debug)]
pub(super) struct Location {
    pub(super) main: Revision,
    pub(super) sub: u32,
    pub(super) bytes: u32,
    pub(super) offset: u64,
}

/// The locations of puts by their revision.
#[derive(Debug)]
pub(super) struct Locations {
    puts: Vec<Location>,
    /// Every [`STEP`]th revision. A search begins here, because this list fits in the processor's cache.
    sample: Vec<(Revision, u32)>,
}

const STEP: usize = 16;

impl Locations {
    /// `puts` must be in revision order.
    pub(super) fn new(mut puts: Vec<Location>) -> Self {
        puts.shrink_to_fit();
        Self { sample: puts.iter().step_by(STEP).map(|put| (put.main, put.sub)).collect(), puts }
    }

    pub(super) fn get(&self, main: Revision, sub: u32) -> Option<&Location> {
        let group = self.sample.partition_point(|first| *first <= (main, sub)).checked_sub(1)?;
        self.puts[group * STEP..].iter().take(STEP).find(|put| (put.main, put.sub) == (main, sub))
    }
}
