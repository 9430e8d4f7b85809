//! Paces the commands with which a member updates the archive's replicated settings. A command is repeated until the
//! applied state shows its effect, because it can be lost, or be overwritten by a delayed one from an earlier process.

use std::time::Duration;

use quorate_core::archive::Command;
use quorate_core::{Instant, Term};

const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(16);

#[derive(Default)]
pub(super) struct Proposer {
    /// The command for the caller to submit.
    pub(super) ready: Option<Command>,
    /// The command that is being repeated, and the term of its leader.
    wanted: Option<(Command, Term)>,
    due: Instant,
    pause: Duration,
}

impl Proposer {
    pub(super) fn advance(&mut self, now: Instant, wanted: Option<(Command, Term)>) {
        if wanted != self.wanted {
            *self = Self { wanted, ..Self::default() };
        }
        if let Some((command, _)) = self.wanted.as_ref().filter(|_| self.due <= now) {
            self.pause = (2 * self.pause).clamp(PAUSE_MIN, PAUSE_MAX);
            (self.ready, self.due) = (Some(command.clone()), now + self.pause);
        }
    }
}
