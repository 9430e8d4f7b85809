//! Progress bars on stderr. They are drawn only on a terminal.

use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::escape;
use crate::terminal::is_read_on;

static IS_HIDDEN: AtomicBool = AtomicBool::new(false);

/// Hides all later progress bars of this process.
pub(crate) fn hide() {
    IS_HIDDEN.store(true, Ordering::Relaxed);
}

/// Prints a permanent line to stderr, for code that cannot know whether a spinner is being drawn there.
pub(crate) fn note(line: &str) {
    erase();
    eprintln!("{line}");
}

/// Erases any bar or spinner. Its next tick draws it again, below the lines that have been printed meanwhile.
pub(crate) fn erase() {
    if is_read_on(&std::io::stderr()) {
        std::eprint!("\r\x1b[K");
    }
}

/// A progress bar or spinner, which is cleared on drop.
#[derive(Debug)]
pub struct Progress(ProgressBar);

impl Progress {
    /// A bar that counts up to `total`, labelled with `unit`.
    pub fn counting(total: u64, unit: &str) -> Self {
        Self::new(ProgressBar::new(total), &format!("{{wide_bar}} {{human_pos}}/{{human_len}} {unit} {{msg}}"))
    }

    /// A bar that counts bytes. Set its total with [`set_total`](Self::set_total).
    pub fn bytes() -> Self {
        let template = "{wide_bar} {binary_bytes}/{binary_total_bytes} {binary_bytes_per_sec} {msg}";
        Self::new(ProgressBar::new(0), template)
    }

    /// A spinner with a message, for work of unknown length.
    pub fn endless(message: impl Into<Cow<'static, str>>) -> Self {
        let this = Self::new(ProgressBar::new_spinner(), "{spinner} {msg} {elapsed}");
        this.say(message);
        this
    }

    fn new(bar: ProgressBar, template: &str) -> Self {
        if IS_HIDDEN.load(Ordering::Relaxed) || !is_read_on(&std::io::stderr()) {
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

    /// Sets the message next to the bar.
    pub fn say(&self, message: impl Into<Cow<'static, str>>) {
        self.0.set_message(escape::name(message.into().as_bytes()));
    }

    /// Hides the bar while `print` writes to the same terminal.
    pub(crate) fn suspend<T>(&self, print: impl FnOnce() -> T) -> T {
        self.0.suspend(print)
    }

    /// Prints a permanent line to stderr, even if stderr is not a terminal.
    pub fn note(&self, line: &str) {
        if self.0.is_hidden() {
            eprintln!("{line}");
        } else {
            self.0.println(escape::lines(line));
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}
