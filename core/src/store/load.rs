//! Loads a store from its rows.

use alloc::string::{String, ToString as _};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::ControlFlow;

use super::compact::Progress;
use super::damage::Damage;
use super::dedup::Window;
use super::rows::{self, CompactionCursor, Kind, LeaseRow, Totals};
use super::{LoadError, Store, TooNew, records};
use crate::blob::Source;
use crate::format::codec;
use crate::parallel::Parallel;
use crate::quota::Rules;
use crate::request::{Lease, Member};
use crate::rows::Rows;
use crate::{Blob, BootId, FeatureLevel, LeaseId, LogIndex, NodeId, v2};

pub(super) fn load(
    member: Option<NodeId>,
    supported: FeatureLevel,
    rows: &(dyn Rows + Sync),
    parallel: &impl Parallel,
) -> Result<Store, LoadError> {
    // Check the feature level first, because this build may not understand the other rows of a newer build.
    if let Some(row) = rows.get(&rows::totals())
        && let Ok(Totals { feature_level: level, .. }) = decode("the totals", &row)
        && level > supported
    {
        return Err(TooNew { level, supported }.into());
    }
    load_rows(member, supported, rows, parallel).map_err(|damage| LoadError::Damaged(damage.to_string()))
}

pub(super) fn applied_index(rows: &dyn Rows) -> LogIndex {
    let Some(row) = rows.get(&rows::totals()) else { return LogIndex(0) };
    let totals: Totals = decode("the totals", &row).unwrap_or_else(|error| panic!("{error}"));
    totals.index
}

pub(super) fn recent_boots(rows: &dyn Rows) -> Vec<BootId> {
    let mut boots = Vec::new();
    rows::all(rows, Kind::Windows, |key, row| {
        boots
            .extend(codec::decode_copying::<Window>(&row).ok().map(|window| window.heard).zip(rows::parse_window(key)));
        ControlFlow::Continue(())
    });
    boots.sort_unstable();
    boots.into_iter().map(|(_, (_, boot))| boot).collect()
}

fn load_rows(
    member: Option<NodeId>,
    supported: FeatureLevel,
    rows: &(dyn Rows + Sync),
    parallel: &impl Parallel,
) -> Result<Store, Damage> {
    let mut store = Store::empty(member, supported);
    let Some(totals) = rows.get(&rows::totals()) else {
        return each(rows, Kind::Any, |key, _| Err(Damage::MissingTotals(key.to_vec()))).map(|()| store);
    };
    let totals: Totals = decode("the totals", &totals)?;
    let ordered = totals.revision.0 >= 1 && totals.floor <= totals.revision && totals.index.0 > 0;
    if !ordered || !totals.logical_size.is_consistent() {
        return Err(Damage::Totals(totals));
    }
    store.applied = (totals.index, totals.term);
    store.view.term = totals.term;
    store.view.state_hash = totals.hash.into();
    store.view.feature_level = totals.feature_level;
    store.logical_size = totals.logical_size;
    store.view.revision = totals.revision;
    store.view.floor = totals.floor;
    if let Some(row) = rows.get(&rows::compaction_cursor()) {
        let cursor: CompactionCursor = decode("the progress of compaction", &row)?;
        if cursor.main > totals.floor {
            return Err(Damage::Compaction { cursor: cursor.main, floor: totals.floor });
        }
        store.compaction = Progress { cursor, ..Progress::default() };
    }
    leases(&mut store, rows)?;
    store.view.v2 = Arc::new(v2::State::load(rows).map_err(Damage::V2)?);
    store.update_logical_bytes();
    auth(&mut store, rows)?;
    members(&mut store, rows)?;
    each(rows, Kind::Alarms, |key, row| {
        let alarm = rows::parse_alarm(key).ok_or(Damage::RowKey("an alarm"))?;
        Arc::make_mut(&mut store.view.alarms).insert(alarm);
        if row == super::alarm::row_value(true) {
            Arc::make_mut(&mut store.view.quota_alarms).insert(alarm);
        }
        Ok(())
    })?;
    if let Some(row) = rows.get(&rows::downgrade()) {
        let target: String = decode("the downgrade's target", &row)?;
        store.view.downgrade = Some(Arc::from(target));
    }
    if let Some(row) = rows.get(&rows::archive()) {
        store.view.archive = Arc::new(decode("the archive's settings", &row)?);
    }
    if let Some(row) = rows.get(&rows::overrides()) {
        store.view.overrides = decode("the settings that override flags", &row)?;
    }
    store.view.quotas = Arc::new(quotas(rows)?);
    if let Some(row) = rows.get(&rows::restore()) {
        store.view.restore = Arc::new(decode("the state of the restores", &row)?);
        store.compaction.unswept = Some(Blob::EMPTY);
    }
    each(rows, Kind::Windows, |key, row| {
        let (member, boot) = rows::parse_window(key).ok_or(Damage::RowKey("a deduplication window"))?;
        store.dedup.restore(member, boot, decode("a deduplication window", &row)?);
        Ok(())
    })?;
    each(rows, Kind::Retired, |key, row| {
        let member = NodeId(rows::parse_id(key).ok_or(Damage::RowKey("retired boots"))?);
        store.dedup.restore_retired(member, decode("retired boots", &row)?);
        Ok(())
    })?;
    records::load(&mut store, rows, totals.keys, parallel)?;
    let keys = store.view.index.len();
    if keys != totals.keys {
        return Err(Damage::KeyCount { found: keys, expected: totals.keys });
    }
    Ok(store)
}

pub(super) fn quotas(rows: &dyn Rows) -> Result<Rules, Damage> {
    rows.get(&rows::quotas()).map_or_else(|| Ok(Rules::default()), |row| decode("the prefix quotas", &row))
}

fn leases(store: &mut Store, rows: &dyn Rows) -> Result<(), Damage> {
    each(rows, Kind::Leases, |key, row| {
        let id = LeaseId(rows::parse_id(key).ok_or(Damage::RowKey("a lease"))?.cast_signed());
        let LeaseRow { ttl, remaining } = decode("a lease", &row)?;
        store.view.leases.grant(Lease { id, ttl }, remaining);
        Ok(())
    })
}

fn members(store: &mut Store, rows: &dyn Rows) -> Result<(), Damage> {
    let members = Arc::make_mut(&mut store.view.members);
    each(rows, Kind::Members, |key, row| {
        let id = NodeId(rows::parse_id(key).ok_or(Damage::RowKey("a member"))?);
        let member: Member = decode("a member", &row)?;
        if member.id != id {
            return Err(Damage::MemberId { member: member.id, id });
        }
        members.restore(member);
        Ok(())
    })?;
    each(rows, Kind::Removed, |key, row| {
        let id = NodeId(rows::parse_removed(key).ok_or(Damage::RowKey("a removed member"))?);
        let stored: NodeId = decode("a removed member", &row)?;
        if stored != id {
            return Err(Damage::RemovedMemberId { member: stored, id });
        }
        members.restore_removed(id);
        Ok(())
    })
}

fn auth(store: &mut Store, rows: &dyn Rows) -> Result<(), Damage> {
    let name = |key: &[u8]| String::from_utf8(key.to_vec()).map_err(|_| Damage::RowKey("a user or role"));
    let auth = Arc::make_mut(&mut store.view.auth);
    if let Some(row) = rows.get(&rows::auth()) {
        auth.restore(decode("the state of authentication", &row)?);
    }
    each(rows, Kind::Roles, |key, row| {
        auth.restore_role(name(key)?, decode("a role", &row)?);
        Ok(())
    })?;
    each(rows, Kind::Users, |key, row| {
        auth.restore_user(name(key)?, decode("a user", &row)?);
        Ok(())
    })?;
    auth.contradiction().map_or(Ok(()), |reason| Err(Damage::Auth(reason)))
}

fn each(rows: &dyn Rows, kind: Kind, mut visit: impl FnMut(&[u8], Blob) -> Result<(), Damage>) -> Result<(), Damage> {
    let mut result = Ok(());
    rows::all(rows, kind, |key, row| {
        result = visit(key, row);
        if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    result
}

fn decode<T: bincode::Decode<Source>>(what: &'static str, row: &[u8]) -> Result<T, Damage> {
    codec::decode_copying(row).map_err(|error| Damage::Undecodable { what, error })
}
