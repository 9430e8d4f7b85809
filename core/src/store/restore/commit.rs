//! Replaces the store's data with a complete stage. Everything is checked before anything changes.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::ControlFlow;

use super::chunk::{ItemsRow, REVISION_MAX};
use crate::auth::{AuthRevision, SessionChange};
use crate::bump::COUNTER_MAX;
use crate::format::codec;
use crate::quota::Rules;
use crate::request::Lease;
use crate::restore::{Item, Stage, Status};
use crate::rows::{ROW_KEY_BYTES_MAX, Rows};
use crate::store::apply::Builder;
use crate::store::quota::LogicalSize;
use crate::store::rows::{self, Bank, CompactionCursor, LeaseRow};
use crate::store::{AuthState, LeaseChange, User, import, lease};
use crate::{Blob, LeaseId, Revision, bump, v2};

/// The parts of a backup other than its keys.
#[derive(Default)]
struct Contents {
    leases: BTreeMap<LeaseId, Lease>,
    auth: AuthState,
    quotas: Rules,
    v2: v2::Loader,
    /// The leases that keys are attached to.
    used_leases: BTreeSet<LeaseId>,
    /// The keys of the rows that all this was read from.
    row_keys: Vec<Blob>,
}

impl Contents {
    /// Reads the items in `bank`. Returns the reason if they are invalid.
    fn read(rows: &dyn Rows, bank: Bank) -> Result<Self, String> {
        let (mut contents, mut result) = (Self::default(), Ok(()));
        rows.scan(&rows::items(bank, 0), &rows::items(bank, u64::MAX), &mut |key, row| {
            let ItemsRow { items, leases } = codec::decode_copying(&row).expect("the stage has encoded it");
            contents.row_keys.push(Blob::copy(key));
            contents.used_leases.extend(leases);
            result = items.into_iter().try_for_each(|item| contents.add(item));
            if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        result?;
        match contents.used_leases.iter().find(|id| !contents.leases.contains_key(id)) {
            Some(id) => Err(format!("a key has the lease {id}, which does not exist")),
            None => Ok(contents),
        }
    }

    fn add(&mut self, item: Item) -> Result<(), String> {
        match item {
            Item::Lease(Lease { id, ttl }) if id.0 == 0 || ttl.0 < 0 || ttl > lease::TTL_MAX => {
                return Err(format!("lease {id} has a TTL of {ttl} s"));
            }
            Item::Lease(lease) => _ = self.leases.insert(lease.id, lease),
            Item::User { name, password, no_password, roles } => {
                self.auth.users.insert(name, User { password, no_password, roles });
            }
            Item::Role(name, permissions) => _ = self.auth.roles.insert(name, permissions),
            Item::Auth { revision, .. } if revision.0 > COUNTER_MAX => {
                return Err(format!("its users have revision {}", revision.0));
            }
            Item::Auth { is_enabled, revision } => (self.auth.enabled, self.auth.revision) = (is_enabled, revision),
            Item::Quotas(rules) if !rules.are_valid() => return Err("its prefix quotas break the rules".into()),
            Item::Quotas(rules) => self.quotas = rules,
            Item::V2Row(key, _) if key.len() > ROW_KEY_BYTES_MAX => return Err("a v2 name is too long".into()),
            Item::V2Row(key, value) => self.v2.add(&key, &value).map_err(|damage| damage.to_string())?,
        }
        Ok(())
    }
}

impl Builder<'_> {
    /// Replaces the data with `stage`, and unloads the store. Returns the reason if the stage is invalid.
    pub(super) fn commit_stage(
        &mut self,
        stage: &Stage,
        bank: Bank,
        chunks: u64,
        lowest: Revision,
        replaces_users: bool,
    ) -> Result<Status, String> {
        assert!(self.is_alone, "the commit of a restore shares its batch");
        if stage.next != chunks || !stage.early.is_empty() {
            return Err(format!("it has {chunks} chunks, but {} have arrived in order", stage.next));
        }
        if lowest > REVISION_MAX {
            return Err(format!("revision {lowest} is too high"));
        }
        let Contents { leases, mut auth, quotas, v2, row_keys, .. } = Contents::read(self.rows, bank)?;
        let v2 = v2.finish().map_err(|damage| damage.to_string())?;
        if v2.index().max(v2.ticks()) > COUNTER_MAX {
            return Err("its v2 index is too high".into());
        }
        let view = &self.store.view;
        let replaced_users = replaces_users || !view.auth.is_enabled();
        // The commits of release 0.5.0, which have no pause, must keep their effect.
        let replaces_lost_cluster = view.restore.is_paused() && lowest > Revision(0);
        let mut auth_rows = Vec::new();
        if replaced_users {
            // A token from before the restore must not count as current.
            auth.revision = AuthRevision(auth.revision.max(view.auth.revision()).0 + 1);
            if replaces_lost_cluster {
                auth.revision = bump::auth_revision(auth.revision);
            }
            import::users(&auth, &mut auth_rows).map_err(|error| error.0)?;
        }
        // A watcher that is up to date waits for the next revision, so that one must be compacted too.
        let revision = lowest.max(view.revision.next().next()).max(stage.newest.next());
        // The v2 index rises at least as far as the revision does, and also reaches a revision from the clock.
        let v2_lead = v2.index().saturating_sub(stage.newest.0.unsigned_abs());
        let lowest_v2_index = if replaces_lost_cluster { lowest.0.unsigned_abs() + v2_lead } else { 0 };

        self.writes.extend(row_keys.into_iter().map(rows::remove));
        if replaced_users {
            self.replace_users(auth_rows);
        }
        self.replace_leases(&leases);
        self.writes.push(rows::write(rows::quotas(), codec::encode(&quotas)));
        Arc::make_mut(&mut self.store.view.v2).replace(v2, lowest_v2_index, replaces_users, &mut self.writes);
        self.clear_space_alarms();
        self.replace_keys(stage, revision);
        Ok(Status::Done { revision, replaced_users })
    }

    fn replace_users(&mut self, new_rows: Vec<(Blob, Blob)>) {
        let old = &self.store.view.auth;
        self.writes.extend(old.users().map(rows::user).chain(old.roles().map(rows::role)).map(rows::remove));
        self.writes.extend(new_rows.into_iter().map(|(key, value)| rows::write(key, value)));
        self.sessions.push(SessionChange::AllClosed);
    }

    fn replace_leases(&mut self, new: &BTreeMap<LeaseId, Lease>) {
        for id in self.store.view.lease_ids().into_iter().filter(|id| !new.contains_key(id)) {
            self.writes.push(rows::remove(rows::lease(id)));
            self.leases.push(LeaseChange::Revoked(id));
        }
        for lease in new.values() {
            let row = LeaseRow { ttl: lease.ttl, remaining: None };
            self.writes.push(rows::write(rows::lease(lease.id), codec::encode(&row)));
            self.leases.push(LeaseChange::Granted(*lease));
        }
    }

    fn replace_keys(&mut self, stage: &Stage, revision: Revision) {
        let cursor = CompactionCursor { floor: revision, main: revision, sub: 0 };
        self.writes.push(rows::write(rows::compaction_cursor(), codec::encode(&cursor)));
        self.writes.push(rows::remove(rows::bump_mark()));
        self.store.unload();
        (self.store.view.revision, self.store.view.floor) = (revision, revision);
        self.store.logical_size = LogicalSize::of_live_keys(stage.bytes);
        self.restored_keys = Some(stage.keys.into());
    }
}
