//! Loads a store from its rows.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use core::ops::ControlFlow;

use super::compact::Progress;
use super::rows::{self, CompactionCursor, Kind, LeaseRow, Totals};
use super::{LoadError, Store, TooNew, records};
use crate::blob::Source;
use crate::format::codec;
use crate::parallel::Parallel;
use crate::request::{Lease, Member};
use crate::rows::Rows;
use crate::{Blob, FeatureLevel, LeaseId, LogIndex, NodeId};

pub(super) fn load(
    member: NodeId,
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
    load_rows(member, supported, rows, parallel).map_err(LoadError::Damaged)
}

pub(super) fn applied_index(rows: &dyn Rows) -> LogIndex {
    let Some(row) = rows.get(&rows::totals()) else { return LogIndex(0) };
    let totals: Totals = decode("the totals", &row).unwrap_or_else(|error| panic!("{error}"));
    totals.index
}

fn load_rows(
    member: NodeId,
    supported: FeatureLevel,
    rows: &(dyn Rows + Sync),
    parallel: &impl Parallel,
) -> Result<Store, String> {
    let mut store = Store::empty(member, supported);
    let Some(totals) = rows.get(&rows::totals()) else {
        return each(rows, Kind::Any, |key, _| {
            Err(format!("row {key:?} without a row that says where the state stands"))
        })
        .map(|()| store);
    };
    let totals: Totals = decode("the totals", &totals)?;
    let ordered = totals.revision.0 >= 1 && totals.floor <= totals.revision && totals.index.0 > 0;
    if !ordered || !totals.logical_size.is_consistent() {
        return Err(format!("contradictory totals: {totals:?}"));
    }
    store.applied = (totals.index, totals.term);
    store.hash = totals.hash;
    store.view.feature_level = totals.feature_level;
    store.logical_size = totals.logical_size;
    store.view.revision = totals.revision;
    store.view.floor = totals.floor;
    if let Some(row) = rows.get(&rows::compaction_cursor()) {
        let cursor: CompactionCursor = decode("the progress of compaction", &row)?;
        if cursor.main > totals.floor {
            return Err(format!("compaction has come to {}, above the floor {}", cursor.main, totals.floor));
        }
        store.compaction = Progress { cursor, ..Progress::default() };
    }
    leases(&mut store, rows)?;
    store.update_logical_bytes();
    auth(&mut store, rows)?;
    members(&mut store, rows)?;
    each(rows, Kind::Alarms, |key, _| {
        let alarm = rows::parse_alarm(key).ok_or("an alarm row's key is damaged")?;
        Arc::make_mut(&mut store.view.alarms).insert(alarm);
        Ok(())
    })?;
    if let Some(row) = rows.get(&rows::downgrade()) {
        let target: String = decode("the downgrade's target", &row)?;
        store.view.downgrade = Some(Arc::from(target));
    }
    each(rows, Kind::Windows, |key, row| {
        let (member, boot) = rows::parse_window(key).ok_or("a deduplication row's key is damaged")?;
        store.dedup.restore(member, boot, decode("a deduplication window", &row)?);
        Ok(())
    })?;
    each(rows, Kind::Retired, |key, row| {
        let member = NodeId(rows::parse_id(key).ok_or("a row key of retired boots is damaged")?);
        store.dedup.restore_retired(member, decode("retired boots", &row)?);
        Ok(())
    })?;
    records::load(&mut store, rows, parallel)?;
    let keys = store.view.index.len();
    if keys != totals.keys {
        return Err(format!("records of {keys} keys in a store of {}", totals.keys));
    }
    Ok(store)
}

fn leases(store: &mut Store, rows: &dyn Rows) -> Result<(), String> {
    each(rows, Kind::Leases, |key, row| {
        let id = LeaseId(rows::parse_id(key).ok_or("a lease row's key is damaged")?.cast_signed());
        let LeaseRow { ttl, remaining } = decode("a lease", &row)?;
        store.view.leases.grant(Lease { id, ttl }, remaining);
        Ok(())
    })
}

fn members(store: &mut Store, rows: &dyn Rows) -> Result<(), String> {
    let members = Arc::make_mut(&mut store.view.members);
    each(rows, Kind::Members, |key, row| {
        let id = NodeId(rows::parse_id(key).ok_or("a member row's key is damaged")?);
        let member: Member = decode("a member", &row)?;
        if member.id != id {
            return Err(format!("member {} is stored as {id}", member.id));
        }
        members.restore(member);
        Ok(())
    })?;
    each(rows, Kind::Removed, |key, row| {
        let id = NodeId(rows::parse_removed(key).ok_or("the row key of a removed member is damaged")?);
        let stored: NodeId = decode("a removed member", &row)?;
        if stored != id {
            return Err(format!("removed member {stored} is stored as {id}"));
        }
        members.restore_removed(id);
        Ok(())
    })
}

fn auth(store: &mut Store, rows: &dyn Rows) -> Result<(), String> {
    let name = |key: &[u8]| String::from_utf8(key.to_vec()).map_err(|_| "a user's or a role's row key is damaged");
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
    auth.contradiction().map_or(Ok(()), Err)
}

fn each(rows: &dyn Rows, kind: Kind, mut visit: impl FnMut(&[u8], Blob) -> Result<(), String>) -> Result<(), String> {
    let mut result = Ok(());
    rows::all(rows, kind, |key, row| {
        result = visit(key, row);
        if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    result
}

fn decode<T: bincode::Decode<Source>>(what: &str, row: &[u8]) -> Result<T, String> {
    codec::decode_copying(row).map_err(|error| format!("{what}: {error}"))
}
