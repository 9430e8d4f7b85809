//! The store's rules for each kind of [`Operation`]: who may run it, which alarms block it, and what it does.

use super::alarm::{Impact, v3_impact};
use super::apply::Builder;
use super::{LeaseChange, Need, View};
use crate::auth::{AuthCommand, Author};
use crate::command::{Command, Outcome};
use crate::error::Error;
use crate::operation::{Operation, OperationResult, Provenance};
use crate::{LogIndex, restore, v2};

impl Operation {
    /// Returns the permission that the author of this operation needs.
    #[must_use]
    pub fn need(&self) -> Need<'_> {
        match self {
            Self::V3(command) => Need::Command(command),
            // The v2 API has its own users. As in etcd, the member that receives a request checks their permissions.
            Self::V2(_) => Need::Nothing,
            Self::Archive(_) | Self::Quota(_) | Self::Restore(_) | Self::Bump(_) | Self::Override(_) => Need::Root,
        }
    }

    /// Returns whether this operation may add data, and therefore fails if there is no space.
    pub(crate) fn adds_data(&self) -> bool {
        self.impact().grows
    }

    /// Returns whether this operation may change the data, but adds none.
    pub(crate) fn only_removes_data(&self) -> bool {
        !matches!(self, Self::Restore(_)) && matches!(self.impact(), Impact { changes: true, grows: false })
    }

    /// Returns whether this operation changes something that a restore replaces.
    fn changes_restored_state(&self) -> bool {
        match self {
            Self::V3(Command::Auth(_)) | Self::V2(_) | Self::Quota(_) => true,
            Self::V3(command) => v3_impact(command).changes,
            Self::Archive(_) | Self::Restore(_) | Self::Bump(_) | Self::Override(_) => false,
        }
    }

    /// Returns the effects that decide which alarms block this operation.
    pub(super) fn impact(&self) -> Impact {
        match self {
            Self::V3(command) => v3_impact(command),
            Self::V2(command) => Impact {
                changes: matches!(**command, v2::Command::Write(_) | v2::Command::Tick(_)),
                grows: command.cost() > 0,
            },
            Self::Archive(_) | Self::Quota(_) | Self::Bump(_) | Self::Override(_) => {
                Impact { changes: false, grows: false }
            }
            // A restore replaces the data, so it may end NOSPACE. Each member checks its own room.
            Self::Restore(command) => {
                use restore::Command::{Begin, Check, Commit, Pause, Stage};
                Impact {
                    changes: matches!(
                        **command,
                        Begin { .. } | Check { .. } | Stage { .. } | Pause { .. } | Commit { .. }
                    ),
                    grows: false,
                }
            }
        }
    }
}

impl View {
    /// Returns an error if the cluster awaits a restore or is paused for one, and that blocks `operation`.
    fn check_restore(&self, operation: &Operation) -> Result<(), Error> {
        // The client of the restore may have to log in again during the pause.
        let logs_in = matches!(operation, Operation::V3(Command::Auth(AuthCommand::OpenSession { .. })));
        match self.restore.refusal() {
            Some(Error::PausedForRestore) if logs_in => Ok(()),
            Some(refusal) if operation.changes_restored_state() => Err(refusal),
            _ => Ok(()),
        }
    }
}

impl Builder<'_> {
    /// Authorizes and executes an operation.
    pub(super) fn proposal(
        &mut self,
        provenance: Provenance,
        operation: Operation,
        author: &Author,
        index: LogIndex,
    ) -> Result<OperationResult, Error> {
        operation.validate()?;
        match operation {
            Operation::V3(command) if provenance.is_in_etcd() => self.etcd_command(provenance, command, author, index),
            operation => {
                self.store.view.authorize(author, &operation.need())?;
                self.note_alarm_cause(&operation, author);
                self.execute(operation, index)
            }
        }
    }

    /// Executes an authorized operation, unless an alarm or a restore blocks it.
    pub(super) fn execute(&mut self, operation: Operation, index: LogIndex) -> Result<OperationResult, Error> {
        let view = &self.store.view;
        if let Err(refusal) = view.check_restore(&operation).and_then(|()| view.check_alarms(&operation)) {
            if let Operation::V3(Command::LeaseExpire(ids)) = operation {
                self.leases.extend(ids.into_iter().map(LeaseChange::ExpiryRefused));
            }
            return Err(refusal);
        }
        match operation {
            Operation::V3(command) => self.v3_command(command, index).map(OperationResult::V3),
            Operation::V2(command) => Ok(OperationResult::V2(self.v2_command(&command).into())),
            Operation::Archive(command) => {
                self.archive_command(&command);
                Ok(OperationResult::V3(Outcome::Done))
            }
            Operation::Quota(command) => Ok(OperationResult::Quota(self.quota_command(*command))),
            Operation::Restore(command) => Ok(OperationResult::Restore(self.restore_command(*command, index).into())),
            Operation::Bump(command) => {
                self.bump_command(*command);
                Ok(OperationResult::V3(Outcome::Done))
            }
            Operation::Override(command) => {
                self.override_command(*command);
                Ok(OperationResult::V3(Outcome::Done))
            }
        }
    }
}
