//! Stores the [settings of the continuous backup](crate::archive).

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::apply::Builder;
use super::hash::Effect;
use super::{View, rows};
use crate::archive::{Command, State};
use crate::format::codec;

impl View {
    /// Returns the settings of the continuous backup.
    #[must_use]
    pub fn archive(&self) -> &State {
        &self.archive
    }

    /// Returns the settings that the continuous backup would have after `command`.
    #[must_use]
    pub fn archive_after(&self, command: &Command) -> State {
        self.archive.after(command, &Vec::from_iter(self.members.iter()))
    }
}

impl Builder<'_> {
    pub(super) fn archive_command(&mut self, command: &Command) {
        let view = &mut self.store.view;
        let state = view.archive_after(command);
        self.writes.push(rows::write(rows::archive(), codec::encode(&state)));
        self.hasher.effect(Effect::Archive).encoded(&state);
        view.archive = Arc::new(state);
    }
}
