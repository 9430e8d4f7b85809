//! Shows the progress of `--seeds` on standard error: a bar on a terminal, and otherwise a line every 30 seconds.
//! Failures are printed immediately.

use std::io::{self, IsTerminal as _};
use std::sync::atomic::{AtomicU64, Ordering};

use indicatif::{ProgressBar, ProgressStyle};

/// The seconds between two progress lines.
const LINE_INTERVAL: u64 = 30;

/// Prints the first line of a failed seed's `message`.
pub(crate) fn print_failure(seed: u64, message: &str) {
    eprintln!("seed {seed} FAILED: {}", message.lines().next().unwrap_or_default());
}

/// The progress of a range of seeds. All threads share one value.
pub(crate) struct Progress {
    bar: ProgressBar,
    is_terminal: bool,
    /// When the next line is due, in seconds since the start.
    due: AtomicU64,
    failed: AtomicU64,
}

impl Progress {
    /// Starts to show the progress of this many seeds.
    pub(crate) fn new(seeds: u64) -> Self {
        let style = "{bar:40} {pos}/{len} seeds, {per_sec}, {eta} left {msg}";
        let style = ProgressStyle::with_template(style).expect("the template is valid");
        let bar = ProgressBar::new(seeds).with_style(style);
        Self {
            bar,
            is_terminal: io::stderr().is_terminal(),
            due: AtomicU64::new(LINE_INTERVAL),
            failed: AtomicU64::new(0),
        }
    }

    /// Counts a finished seed.
    pub(crate) fn done(&self) {
        self.bar.inc(1);
        let (now, due) = (self.bar.elapsed().as_secs(), self.due.load(Ordering::Relaxed));
        let is_due = !self.is_terminal && now >= due;
        // If several threads see that a line is due, only one of them prints it.
        if is_due && self.due.compare_exchange(due, now + LINE_INTERVAL, Ordering::Relaxed, Ordering::Relaxed).is_ok() {
            self.print();
        }
    }

    /// Counts a failed seed, and prints the first line of `message`.
    pub(crate) fn failed(&self, seed: u64, message: &str) {
        let number = self.failed.fetch_add(1, Ordering::Relaxed) + 1;
        self.bar.set_message(format!("({number} failed)"));
        self.bar.suspend(|| print_failure(seed, message));
    }

    /// Removes the bar, or prints the last progress line.
    pub(crate) fn finish(&self) {
        if !self.is_terminal {
            self.print();
        }
        self.bar.finish_and_clear();
    }

    fn print(&self) {
        let (done, all, failed) =
            (self.bar.position(), self.bar.length().unwrap_or_default(), self.failed.load(Ordering::Relaxed));
        let seconds = self.bar.elapsed().as_secs_f64();
        let rate = done as f64 / seconds.max(0.001);
        let left = (all - done) as f64 / rate.max(0.001);
        eprintln!("{done} of {all} seeds in {seconds:.0} s, {rate:.1} a second, {left:.0} s left, {failed} failed");
    }
}
