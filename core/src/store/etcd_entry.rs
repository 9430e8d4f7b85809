//! Applies the entries that were taken over from etcd's log.
//!
//! etcd accepts a few requests that Quorate rejects, and etcd may have acknowledged such a request before the takeover.
//! The member that translates etcd's log therefore checks txns and changes to users by the rules of the etcd version
//! that wrote them. It sets the author of those that pass to [`Author::Member`], and the store does not authorize them
//! again.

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
            // etcd checks the author once per attached key, so anyone may revoke a lease that has no keys.
            (Command::LeaseRevoke(id), _) if self.store.view.leases.first_key(id, &[]).is_none() => {
                self.command(Command::LeaseRevoke(id), index)
            }
            (command, author) => {
                self.store.view.authorize(author, &Need::Command(&command))?;
                self.command(command, index)
            }
        }
    }
}
