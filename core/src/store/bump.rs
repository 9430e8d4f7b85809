//! Applies a [bump](crate::bump) of the store's counters.

use alloc::sync::Arc;

use super::apply::Builder;
use super::hash::Effect;
use crate::bump::{self, Command};

impl Builder<'_> {
    /// Raises the counters, and compacts at the new revision. A store that awaits a restore has no clients to protect.
    pub(super) fn bump_command(&mut self, Command { bump, only_at }: Command) {
        assert!(self.is_alone, "a bump shares its batch");
        let store = &mut *self.store;
        if store.view.restore.is_awaited() || only_at.is_some_and(|revision| revision != store.view.revision) {
            return;
        }
        store.view.revision = bump.raise_revision(store.view.revision);
        store.view.floor = store.view.revision;
        store.logical_size.compact(store.logical_size.removable());
        let v2_index = bump.raise(store.view.v2.index());
        Arc::make_mut(&mut store.view.v2).skip_to(v2_index, &mut self.writes);
        self.hasher.effect(Effect::Bump).u64(store.view.v2.index());
        self.set_auth_revision(bump::auth_revision(self.store.view.auth.revision()));
        self.is_bumped = true;
    }
}
