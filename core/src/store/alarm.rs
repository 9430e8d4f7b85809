//! What each alarm does. Entries of the log raise and clear alarms, so every member has the same ones on after an
//! entry.
//!
//! - **NOSPACE**: a member raises it when a write would exceed its quota. Puts, txns that may put, and lease grants are
//!   refused on every member.
//! - **CORRUPT**: members' states differ and no majority agrees, or a member's state is damaged and the others are no
//!   quorum. Every change of keys and leases is refused on every member, and leases do not expire.
//! - **Excluded**: the state of one incarnation of a member differs from the majority's, or is damaged. That member
//!   stops serving and is rebuilt; the others go on. Clients see this alarm as CORRUPT. (who raises it:
//!   `replica::exclusion`)
//!
//! Reads go on under any alarm, and so do changes of alarms, members, users and roles. NOSPACE and CORRUPT stay on
//! until an operator clears them. (etcd: Alarm, applierV3Capped, applierV3Corrupt)

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::apply::Builder;
use super::hash::Effect;
use super::{View, rows};
use crate::command::Command;
use crate::error::Error;
use crate::format::codec;
use crate::request::{Alarm, AlarmKind, RequestOp, TxnRequest};
use crate::{Incarnation, NodeId};

impl View {
    /// The alarms that are on, by kind and member.
    pub fn alarms(&self) -> impl Iterator<Item = Alarm> {
        self.alarms.iter().copied()
    }

    /// Whether an alarm of this kind is on, for whatever member.
    #[must_use]
    pub fn is_alarmed(&self, kind: AlarmKind) -> bool {
        self.alarms.iter().any(|alarm| alarm.kind == kind)
    }

    /// Whether the cluster has excluded this incarnation of a member.
    #[must_use]
    pub fn excludes(&self, (member, incarnation): (NodeId, Incarnation)) -> bool {
        self.alarms.contains(&Alarm::excluding(member, incarnation))
    }

    /// Refuses `command` if an alarm that is on forbids it: see the top of this file.
    pub(super) fn check_alarms(&self, command: &Command) -> Result<(), Error> {
        if self.alarms.is_empty() {
            return Ok(());
        }
        let (changes, grows) = match command {
            Command::Put(_) | Command::LeaseGrant(_) => (true, true),
            Command::Txn(txn) => (true, may_put(txn)),
            Command::DeleteRange(_) | Command::Compact { .. } | Command::LeaseRevoke(_) | Command::LeaseExpire(_) => {
                (true, false)
            }
            Command::LeaseCheckpoint(_)
            | Command::Publish(_)
            | Command::RaiseFeatureLevel(_)
            | Command::RaiseAlarm(_)
            | Command::ClearAlarm(_)
            | Command::Downgrade(_)
            | Command::Auth(_)
            | Command::Members(_) => (false, false),
        };
        if changes && self.is_alarmed(AlarmKind::Corrupt) {
            return Err(Error::Corrupt);
        }
        if grows && self.is_alarmed(AlarmKind::NoSpace) {
            return Err(Error::NoSpace);
        }
        Ok(())
    }
}

/// Whether there is a put anywhere in `txn`, whichever branch it takes.
fn may_put(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        RequestOp::Put(_) => true,
        RequestOp::Txn(txn) => may_put(txn),
        RequestOp::Range(_) | RequestOp::DeleteRange(_) => false,
    })
}

impl Builder<'_> {
    pub(super) fn raise_alarm(&mut self, alarm: Alarm) -> Vec<Alarm> {
        if Arc::make_mut(&mut self.store.view.alarms).insert(alarm) {
            self.writes.push(rows::write(rows::alarm(alarm), codec::encode(&())));
            self.hasher.effect(Effect::AlarmRaised).encoded(&alarm);
            self.alarms_changed = true;
        }
        alloc::vec![alarm]
    }

    /// Clears `alarm` and no other: an operator who clears CORRUPT does not clear the alarm that excludes a member.
    /// That one stays on until the member is back with a new incarnation; before, another member might be excluded as
    /// well.
    pub(super) fn clear_alarm(&mut self, alarm: Alarm) -> Vec<Alarm> {
        if !Arc::make_mut(&mut self.store.view.alarms).remove(&alarm) {
            return Vec::new();
        }
        self.writes.push(rows::remove(rows::alarm(alarm)));
        self.hasher.effect(Effect::AlarmCleared).encoded(&alarm);
        self.alarms_changed = true;
        alloc::vec![alarm]
    }
}
