//! Progress on stderr, for people: nothing is written where nobody reads it.

use std::borrow::Cow;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::terminal::is_read_on;

/// A line that says how far a command is. It goes when it is dropped.
#[derive(Debug)]
pub struct Progress(ProgressBar);

impl Progress {
    /// Counts to `total`, in `unit`.
    pub fn counting(total: u64, unit: &str) -> Self {
        Self::new(ProgressBar::new(total), &format!("{{wide_bar}} {{human_pos}}/{{human_len}} {unit} {{msg}}"))
    }

    /// Counts bytes to a total that may only be known later.
    pub fn bytes() -> Self {
        let template = "{wide_bar} {binary_bytes}/{binary_total_bytes} {binary_bytes_per_sec} {msg}";
        Self::new(ProgressBar::new(0), template)
    }

    /// Says what is done while nobody knows how long it takes.
    pub fn endless(message: impl Into<Cow<'static, str>>) -> Self {
        let this = Self::new(ProgressBar::new_spinner(), "{spinner} {msg} {elapsed}");
        this.say(message);
        this
    }

    fn new(bar: ProgressBar, template: &str) -> Self {
        if !is_read_on(&std::io::stderr()) {
            bar.set_draw_target(ProgressDrawTarget::hidden());
            return Self(bar);
        }
        bar.set_style(ProgressStyle::with_template(template).expect("the templates are those above"));
        bar.enable_steady_tick(Duration::from_millis(200));
        Self(bar)
    }

    /// Sets how much is done.
    pub fn set(&self, done: u64) {
        self.0.set_position(done);
    }

    /// Sets how much there is to do.
    pub fn set_total(&self, total: u64) {
        self.0.set_length(total);
    }

    /// Changes the words beside the figures.
    pub fn say(&self, message: impl Into<Cow<'static, str>>) {
        self.0.set_message(message);
    }

    /// Writes a line that stays, also where there is no terminal.
    pub fn note(&self, line: &str) {
        let line = crate::escape::on_stderr(line);
        if self.0.is_hidden() {
            eprintln!("{line}");
        } else {
            self.0.println(line);
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}
