//! Applies the entries that were taken over from etcd's log.
//!
//! etcd accepts a few requests that Quorate refuses, and such a request may have been acknowledged before the takeover.
//! The member that translates etcd's log checks txns and changes of users by the rules of the etcd version that wrote
//! them. It names [`Author::Member`] as the author of those that pass, and the store does not check them again.

use super::Need;
use super::apply::Builder;
use crate::LogIndex;
use crate::auth::Author;
use crate::command::{Command, Outcome};
use crate::error::Error;

impl Builder<'_> {
    /// Applies the command of entry `index`, whose origin is [`Origin::in_etcd`](crate::command::Origin::in_etcd).
    pub(super) fn etcd_command(
        &mut self,
        command: Command,
        author: &Author,
        index: LogIndex,
    ) -> Result<Outcome, Error> {
        match (command, author) {
            (Command::Txn(txn), Author::Member) => self.txn(&txn).map(Outcome::Txn),
            (Command::Auth(command), Author::Member) => self.etcd_auth(command, index),
            // etcd checks the author once for each key of the lease, so anybody may revoke a lease without keys.
            (Command::LeaseRevoke(id), _) if self.store.view.leases.keys(id).is_empty() => {
                self.command(Command::LeaseRevoke(id), index)
            }
            (command, author) => {
                self.store.view.authorize(author, &Need::Command(&command))?;
                self.command(command, index)
            }
        }
    }
}
