//! Alarms and the commands that they block. Alarms are raised and cleared through the log, so all members have the same
//! active alarms after any entry.
//!
//! - **NOSPACE** is raised by a member when a write would exceed its quota. Every member then rejects puts, txns that
//!   contain a put, lease grants, and v2 commands that add data. It still accepts
//!   [the record of a compaction](crate::compaction_record).
//! - **CORRUPT** is raised when members' states differ and no majority agrees, or when a member's state is damaged and
//!   the other members do not form a quorum. Every member then rejects all changes to keys and leases, and leases do
//!   not expire.
//! - **Excluded** is raised when the state of one incarnation of a member is damaged or differs from the majority's
//!   (see `replica::exclusion`). That member stops serving and is rebuilt, while the other members continue. Clients
//!   see this alarm as CORRUPT, unless the member has asked for it in order to make room.
//!
//! No alarm blocks reads, or changes to alarms, members, and v3 users and roles. CORRUPT stays active until an operator
//! clears it, and so does a NOSPACE alarm that an operator has raised. (etcd: Alarm, applierV3Capped, applierV3Corrupt)
//!
//! A member clears the NOSPACE alarm that its quota has raised once there is room again. The value of an alarm's row marks
//! those alarms. The mark is not part of the state hash, because release 0.4.0 neither writes nor reads it.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::apply::Builder;
use super::hash::Effect;
use super::{View, rows};
use crate::auth::Author;
use crate::command::Command;
use crate::error::Error;
use crate::format::codec;
use crate::operation::Operation;
use crate::request::{Alarm, AlarmKind, RequestOp, TxnRequest};
use crate::{Blob, Incarnation, NodeId, compaction_record};

impl View {
    /// Returns the active alarms, ordered by kind and then by member.
    pub fn alarms(&self) -> impl Iterator<Item = Alarm> {
        self.alarms.iter().copied()
    }

    /// Whether an alarm of this kind is active for any member.
    #[must_use]
    pub fn is_alarmed(&self, kind: AlarmKind) -> bool {
        self.alarms.iter().any(|alarm| alarm.kind == kind)
    }

    /// Whether the cluster has excluded this incarnation of a member.
    #[must_use]
    pub fn excludes(&self, (member, incarnation): (NodeId, Incarnation)) -> bool {
        self.alarms.contains(&Alarm::excluding(member, incarnation))
    }

    /// Returns [`View::v3_quota_bytes`] while the quota of `member` is the cause of that member's NOSPACE alarm.
    #[must_use]
    pub fn alarmed_bytes(&self, member: NodeId) -> Option<u64> {
        self.quota_alarms.contains(&Alarm { kind: AlarmKind::NoSpace, member }).then(|| self.v3_quota_bytes())
    }

    /// Returns the size that counts towards the quota of a v3 write. With authentication, it omits the v2 data, because v2
    /// clients have no v3 permissions.
    #[must_use]
    pub fn v3_quota_bytes(&self) -> u64 {
        self.logical_bytes().saturating_sub(if self.auth().is_enabled() { self.v2().bytes() } else { 0 })
    }

    /// Returns an error if an active alarm blocks `operation`. The module documentation lists the rules.
    pub(super) fn check_alarms(&self, operation: &Operation) -> Result<(), Error> {
        if self.alarms.is_empty() {
            return Ok(());
        }
        let Impact { changes, grows } = operation.impact();
        if changes && self.is_alarmed(AlarmKind::Corrupt) {
            return Err(Error::Corrupt);
        }
        if grows && self.is_alarmed(AlarmKind::NoSpace) && self.compaction_record(operation).is_none() {
            return Err(Error::NoSpace);
        }
        Ok(())
    }

    /// Returns the key if `operation` only writes [the record of a compaction](compaction_record), and NOSPACE lets it pass.
    #[must_use]
    pub fn compaction_record<'a>(&self, operation: &'a Operation) -> Option<&'a [u8]> {
        compaction_record::key_written_by(operation).filter(|_| self.feature_level >= compaction_record::LEVEL)
    }
}

/// The effects of an operation that alarms can forbid.
pub(super) struct Impact {
    /// The operation changes keys or leases, so CORRUPT blocks it.
    pub(super) changes: bool,
    /// The operation may need more space, so NOSPACE blocks it.
    pub(super) grows: bool,
}

/// Returns the impact of a v3 command.
pub(super) fn v3_impact(command: &Command) -> Impact {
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
    Impact { changes, grows }
}

/// Whether either branch of `txn` contains a put, at any depth.
fn may_put(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        RequestOp::Put(_) => true,
        RequestOp::Txn(txn) => may_put(txn),
        RequestOp::Range(_) | RequestOp::DeleteRange(_) => false,
    })
}

/// Returns the value of an alarm's row.
pub(super) fn row_value(is_of_quota: bool) -> Blob {
    if is_of_quota { codec::encode(&true) } else { codec::encode(&()) }
}

impl Builder<'_> {
    /// Records the cause of the alarm that `operation` is about to raise, if any. An operator takes over an active alarm by
    /// raising it again.
    pub(super) fn note_alarm_cause(&mut self, operation: &Operation, author: &Author) {
        let Operation::V3(Command::RaiseAlarm(alarm @ Alarm { kind: AlarmKind::NoSpace, .. })) = operation else {
            return;
        };
        let View { alarms, quota_alarms, .. } = &mut self.store.view;
        if *author != Author::Member {
            if Arc::make_mut(quota_alarms).remove(alarm) {
                self.writes.push(rows::write(rows::alarm(*alarm), row_value(false)));
            }
        } else if !alarms.contains(alarm) {
            Arc::make_mut(quota_alarms).insert(*alarm);
        }
    }

    pub(super) fn raise_alarm(&mut self, alarm: Alarm) -> Vec<Alarm> {
        if Arc::make_mut(&mut self.store.view.alarms).insert(alarm) {
            let is_of_quota = self.store.view.quota_alarms.contains(&alarm);
            self.writes.push(rows::write(rows::alarm(alarm), row_value(is_of_quota)));
            self.hasher.effect(Effect::AlarmRaised).encoded(&alarm);
            self.alarms_changed = true;
        }
        alloc::vec![alarm]
    }

    /// Clears all NOSPACE alarms.
    pub(super) fn clear_space_alarms(&mut self) {
        for alarm in Vec::from_iter(self.store.view.alarms().filter(|alarm| alarm.kind == AlarmKind::NoSpace)) {
            self.clear_alarm(alarm);
        }
    }

    /// Clears exactly `alarm`. In particular, an operator who clears CORRUPT does not clear an alarm that excludes a
    /// member. That alarm must stay active until the member is back with a new incarnation, because otherwise a second
    /// member could be excluded in the meantime.
    pub(super) fn clear_alarm(&mut self, alarm: Alarm) -> Vec<Alarm> {
        if !Arc::make_mut(&mut self.store.view.alarms).remove(&alarm) {
            return Vec::new();
        }
        Arc::make_mut(&mut self.store.view.quota_alarms).remove(&alarm);
        self.writes.push(rows::remove(rows::alarm(alarm)));
        self.hasher.effect(Effect::AlarmCleared).encoded(&alarm);
        self.alarms_changed = true;
        alloc::vec![alarm]
    }
}
