//! Applies the entries of etcd's log, which a member has converted or has received from an etcd leader.
//!
//! etcd accepts a few requests that Quorate rejects, and etcd may have acknowledged such a request. A conversion
//! therefore checks txns and changes to users by the rules of the etcd version that wrote them. It sets the author of
//! those that pass to [`Author::Member`], and the store does not authorize them again.
//!
//! A member that follows a running etcd translates each entry before it knows the state at that entry. Such an entry
//! keeps its author, and the store decides it by the rules of etcd 3.5 and later.

use alloc::format;
use alloc::string::String;

use super::apply::Builder;
use super::{Need, SessionChange};
use crate::LogIndex;
use crate::auth::{AuthCommand, AuthRevision, Author};
use crate::command::{Command, Outcome};
use crate::error::Error;
use crate::operation::{OperationResult, Provenance};

impl Builder<'_> {
    /// Applies the command of entry `index`, for which [`Provenance::is_in_etcd`] holds.
    pub(super) fn etcd_command(
        &mut self,
        provenance: Provenance,
        command: Command,
        author: &Author,
        index: LogIndex,
    ) -> Result<OperationResult, Error> {
        let view = &self.store.view;
        match (command, author) {
            (Command::Txn(txn), Author::Member) => self.txn(&txn).map(Outcome::Txn).map(OperationResult::V3),
            (Command::Auth(AuthCommand::OpenSession { name, revision, secret }), _) => {
                self.open_etcds_session(name, revision, &secret, index).map(OperationResult::V3)
            }
            (Command::Auth(command), Author::Member) => self.etcd_auth(command, index).map(OperationResult::V3),
            (Command::Auth(command), author) => {
                view.authorize(author, &Need::Root)?;
                match &command {
                    AuthCommand::RoleGrantPermission { permission: Some(it), .. } if !it.is_valid() => {
                        Err(Error::InvalidAuthManagement)
                    }
                    _ => self.etcd_auth(command, index).map(OperationResult::V3),
                }
            }
            // etcd checks the author once per attached key, so anyone may revoke a lease that has no keys. Root may
            // revoke a lease even if users or roles have changed since it was authenticated.
            (Command::LeaseRevoke(id), author)
                if view.leases.first_key(id, &[]).is_none()
                    || !matches!(provenance, Provenance::Converted(_))
                        && view.authorize(author, &Need::Root).is_ok() =>
            {
                self.execute(Command::LeaseRevoke(id).into(), index)
            }
            (command, author) => {
                view.authorize(author, &Need::Command(&command))?;
                let is_skipped = matches!(&command, Command::Publish(it) if view.members.get(it.id).is_none());
                let records = if is_skipped { 0 } else { command.v2_records_in_etcd() };
                self.execute(command.into(), index).inspect(|_| self.count_v2_records(records))
            }
        }
    }

    /// Opens the session of an `Authenticate` entry. etcd's token ends in the index of the *previous* entry.
    ///
    /// `revision` is 0 if an etcd proposed the entry. That etcd withholds the token if users have changed meanwhile.
    fn open_etcds_session(
        &mut self,
        user: String,
        revision: AuthRevision,
        secret: &str,
        index: LogIndex,
    ) -> Result<Outcome, Error> {
        let auth = self.store.view.auth();
        if !auth.is_enabled() {
            return Err(Error::AuthNotEnabled);
        }
        if revision != AuthRevision(0) && revision != auth.revision() {
            return Err(Error::AuthOldRevision);
        }
        if auth.user(&user).is_none_or(|it| it.no_password) {
            return Err(Error::AuthFailed);
        }
        let previous = LogIndex(index.0 - 1);
        self.sessions.push(SessionChange::Opened { index, secret: format!("{secret}.{previous}"), user });
        Ok(Outcome::SessionOpened(previous))
    }
}
