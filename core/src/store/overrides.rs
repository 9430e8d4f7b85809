//! Stores the [settings that override flags](crate::overrides).

use super::apply::Builder;
use super::hash::Effect;
use super::{View, rows};
use crate::format::codec;
use crate::overrides::{Change, Command, Overrides};

impl View {
    /// Returns the settings that override flags.
    #[must_use]
    pub fn overrides(&self) -> Overrides {
        self.overrides
    }
}

impl Builder<'_> {
    pub(super) fn override_command(&mut self, command: Command) {
        let overrides = self.store.view.overrides.after(command);
        self.store.view.overrides = overrides;
        self.writes.push(rows::write(rows::overrides(), codec::encode(&overrides)));
        self.hasher.effect(Effect::Overrides).encoded(&overrides);
        // Puts must work at once, even if the member that has raised an alarm is down.
        if matches!(command.quota, Change::Set(_)) {
            self.clear_space_alarms();
        }
    }
}
