//! Shows the progress of a campaign on standard output: one updating line on a terminal, otherwise a line per minute.

#![expect(clippy::disallowed_types, reason = "the wall time of a campaign is not part of the simulation")]

use std::io::{self, IsTerminal as _, Write};
use std::time::{Duration, Instant};

use crate::seeds::Seeds;
use crate::shard::Shard;

const LINE_INTERVAL: Duration = Duration::from_secs(60);
/// Moves the cursor to the start of the line, and erases the line.
const ERASE_LINE: &str = "\r\x1b[K";

pub(super) struct Progress {
    seeds: Seeds,
    shard: Shard,
    is_terminal: bool,
    began: Instant,
    last_line: Instant,
    /// The seeds that have run since `began`. Results from the ledger do not count.
    seeds_run: u64,
}

impl Progress {
    pub(super) fn new(seeds: Seeds, shard: Shard) -> Self {
        let now = Instant::now();
        Self { seeds, shard, is_terminal: io::stdout().is_terminal(), began: now, last_line: now, seeds_run: 0 }
    }

    /// Returns the time since the campaign started.
    pub(super) fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    /// Counts a piece that has just passed, and prints an estimate of the remaining time if a line is due.
    pub(super) fn piece_passed(&mut self, piece: Seeds, out: &mut impl Write) -> io::Result<()> {
        self.seeds_run += piece.count();
        let seconds = self.elapsed().as_secs();
        let seeds_ahead = (self.seeds.to - piece.to) / self.shard.count;
        let seconds_left = seeds_ahead.saturating_mul(seconds) / self.seeds_run;
        let rate = self.seeds_run * 60 / seconds.max(1);
        let line = format!("{piece} clean; about {seconds_left} s left at {rate} seeds a minute");
        if self.is_terminal {
            write!(out, "{ERASE_LINE}{line}")?;
        } else if self.last_line.elapsed() >= LINE_INTERVAL {
            self.last_line = Instant::now();
            writeln!(out, "{line}")?;
        }
        out.flush()
    }

    /// Erases the progress line from a terminal.
    pub(super) fn finish(self, out: &mut impl Write) -> io::Result<()> {
        if self.is_terminal && self.seeds_run > 0 {
            write!(out, "{ERASE_LINE}")?;
        }
        Ok(())
    }
}
