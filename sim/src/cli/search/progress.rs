//! Shows the progress of a search on standard error: a bar on a terminal, and otherwise a line every 30 seconds.
//! Failures are printed immediately.

use std::io::{self, IsTerminal as _};
use std::sync::atomic::{AtomicU64, Ordering};

use indicatif::{ProgressBar, ProgressStyle};

use super::summary::shorten;

/// The seconds between two progress lines.
const LINE_INTERVAL: u64 = 30;

/// The progress of a search. All threads share one value.
pub(super) struct Progress {
    bar: ProgressBar,
    is_terminal: bool,
    /// When the next line is due, in seconds since the start.
    due: AtomicU64,
    failed: AtomicU64,
}

impl Progress {
    /// Starts to show the progress of this many seeds.
    pub(super) fn new(seeds: u64) -> Self {
        Self::with_template(ProgressBar::new(seeds), "{bar:40} {pos}/{len} seeds, {per_sec}, {eta} left {msg}")
    }

    /// Starts to show the progress of a search that only its time limit ends.
    pub(super) fn endless() -> Self {
        Self::with_template(ProgressBar::no_length(), "{pos} seeds in {elapsed_precise}, {per_sec} {msg}")
    }

    fn with_template(bar: ProgressBar, template: &str) -> Self {
        Self {
            bar: bar.with_style(ProgressStyle::with_template(template).expect("the template is valid")),
            is_terminal: io::stderr().is_terminal(),
            due: AtomicU64::new(LINE_INTERVAL),
            failed: AtomicU64::new(0),
        }
    }

    /// Counts a finished seed.
    pub(super) fn done(&self) {
        self.bar.inc(1);
        let (now, due) = (self.bar.elapsed().as_secs(), self.due.load(Ordering::Relaxed));
        let is_due = !self.is_terminal && now >= due;
        // If several threads see that a line is due, only one of them prints it.
        if is_due && self.due.compare_exchange(due, now + LINE_INTERVAL, Ordering::Relaxed, Ordering::Relaxed).is_ok() {
            self.print();
        }
    }

    /// Counts a failed seed, and prints the first line of `message`.
    pub(super) fn failed(&self, seed: u64, message: &str) {
        let number = self.failed.fetch_add(1, Ordering::Relaxed) + 1;
        self.bar.set_message(format!("({number} failed)"));
        self.bar.suspend(|| eprintln!("seed {seed} FAILED: {}", shorten(message.lines().next().unwrap_or_default())));
    }

    /// Removes the bar.
    pub(super) fn finish(&self) {
        self.bar.finish_and_clear();
    }

    fn print(&self) {
        let (done, failed) = (self.bar.position(), self.failed.load(Ordering::Relaxed));
        let seconds = self.bar.elapsed().as_secs_f64();
        let rate = done as f64 / seconds.max(0.001);
        let Some(all) = self.bar.length() else {
            return eprintln!("{done} seeds in {seconds:.0} s, {rate:.1} a second, {failed} failed");
        };
        let left = (all - done) as f64 / rate.max(0.001);
        eprintln!("{done} of {all} seeds in {seconds:.0} s, {rate:.1} a second, {left:.0} s left, {failed} failed");
    }
}
