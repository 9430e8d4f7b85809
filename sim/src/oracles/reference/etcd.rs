//! Executes the entries that an etcd leader has appended. etcd's rules differ for logins and revocations.

use quorate_core::LogIndex;
use quorate_core::auth::{AuthCommand, AuthRevision, Author};
use quorate_core::command::{Command, Outcome};
use quorate_core::error::Error;

use super::{Reference, Result, Session};
use crate::devices::time::Nanos;
use crate::oracles::Violation;

impl Reference {
    pub(super) fn execute_as_etcd(
        &mut self,
        now: Nanos,
        author: &Author,
        command: Command,
        at: LogIndex,
    ) -> std::result::Result<Result, Violation> {
        // Only root may disable authentication.
        let is_root = || self.monitor.check(author, &Command::Auth(AuthCommand::Disable), &|_| Vec::new()).is_ok();
        let author = match command {
            Command::Auth(AuthCommand::OpenSession { name, revision, secret }) => {
                return Ok(self.log_in_as_etcd(name, revision, &secret, at));
            }
            Command::LeaseRevoke(id) if self.model.kv().attached(id).next().is_none() || is_root() => &Author::Member,
            _ => author,
        };
        let result = self.execute(author, &command, at);
        if result.is_ok() {
            self.lifetimes.check_command(now, &command)?;
        }
        Ok(result)
    }

    /// Opens a session whose token names the previous entry. `revision` is 0 if an etcd has proposed the login.
    fn log_in_as_etcd(&mut self, user: String, revision: AuthRevision, secret: &str, at: LogIndex) -> Result {
        if !self.monitor.enabled {
            return Err(Error::AuthNotEnabled);
        }
        if revision.0 != 0 && revision != self.monitor.revision() {
            return Err(Error::AuthOldRevision);
        }
        let hash = Some(self.passwords.get(&user).cloned().flatten().ok_or(Error::AuthFailed)?);
        let previous = LogIndex(at.0 - 1);
        self.tokens.push(format!("{secret}.{previous}"));
        self.sessions.insert(format!("{secret}.{previous}"), Session { user, opened: at, closed: None, hash });
        Ok(Outcome::SessionOpened(previous))
    }
}
