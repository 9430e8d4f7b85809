//! The sessions of clients that have logged in with a password. (etcd: simple tokens)
//!
//! Log entries open and close sessions on every member, and each member expires idle sessions by its own clock.
//! Sessions do not survive a restart. A client whose token is unknown must authenticate again.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use core::time::Duration;

use crate::{Instant, LogIndex};

/// A change that an applied entry made to the login sessions. Sessions are not part of the replicated state: each
/// member keeps them in memory, in [`Sessions`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionChange {
    /// A session was opened.
    Opened {
        /// The index of the entry that opened the session.
        index: LogIndex,
        /// The random part of the session's token. For a session that etcd opened, it is the whole token, which ends in
        /// the previous index.
        secret: String,
        /// The name of the session's user.
        user: String,
    },
    /// All sessions of this user were closed.
    AllOfUserClosed(String),
    /// All sessions were closed.
    AllClosed,
}

/// The login sessions that one member knows, looked up by token. (etcd: simple tokens)
#[derive(Clone, Debug)]
pub struct Sessions {
    /// A session that is idle for this long expires.
    ttl: Duration,
    /// Sessions that were opened at or before this index predate this process, and are ignored.
    since: LogIndex,
    open: BTreeMap<LogIndex, Session>,
    /// The time of the next sweep for expired sessions.
    sweep: Instant,
}

#[derive(Clone, Debug)]
struct Session {
    token: String,
    user: String,
    until: Instant,
}

/// Expired sessions are removed this often, as in etcd.
const SWEEP: Duration = Duration::from_secs(1);

impl Sessions {
    /// Creates an empty table whose sessions expire after being idle for `ttl`. Sessions that entries up to index
    /// `since` open are ignored, so that replaying the log does not revive expired sessions.
    #[must_use]
    pub fn new(ttl: Duration, since: LogIndex) -> Self {
        Self { ttl, since, open: BTreeMap::new(), sweep: Instant::default() }
    }

    /// Accepts the sessions that entry `index` and later entries open. Call it when a leader has replaced the entries
    /// that the log held there when the process started.
    pub fn accept_from(&mut self, index: LogIndex) {
        self.since = self.since.min(LogIndex(index.0.saturating_sub(1)));
    }

    /// Returns the token of the session that entry `index` opened with `secret`.
    #[must_use]
    pub fn token(secret: &str, index: LogIndex) -> String {
        format!("{secret}.{index}")
    }

    /// Returns the index of the entry that opened the session of `token`, or `None` if the token is malformed. Does not
    /// check that the session exists.
    #[must_use]
    pub(crate) fn opened_by(token: &str) -> Option<LogIndex> {
        let (_, index) = token.split_once('.')?;
        index.parse().ok().map(LogIndex)
    }

    /// Opens and closes sessions as applied entries require.
    pub fn apply(&mut self, now: Instant, changes: &[SessionChange]) {
        for change in changes {
            match change {
                SessionChange::Opened { index, secret, user } if *index > self.since => {
                    let token = if secret.contains('.') { secret.clone() } else { Self::token(secret, *index) };
                    let session = Session { token, user: user.clone(), until: now + self.ttl };
                    self.open.insert(*index, session);
                }
                SessionChange::Opened { .. } => {}
                SessionChange::AllOfUserClosed(user) => self.open.retain(|_, session| session.user != *user),
                SessionChange::AllClosed => self.open.clear(),
            }
        }
        self.sweep(now);
    }

    /// Returns the user of the session with this token, or `None` if the token is unknown or has expired. A successful
    /// lookup extends the session to one TTL after `now`.
    pub fn user(&mut self, now: Instant, token: &str) -> Option<String> {
        let index = Self::opened_by(token)?;
        self.sweep(now);
        let indexes = index..=LogIndex(index.0.saturating_add(1));
        let (_, session) = self.open.range_mut(indexes).find(|(_, session)| session.token == token)?;
        if session.until <= now {
            return None;
        }
        session.until = now + self.ttl;
        Some(session.user.clone())
    }

    /// Returns the number of sessions, including expired ones that have not been removed yet.
    #[must_use]
    pub fn len(&self) -> usize {
        self.open.len()
    }

    /// Whether there are no sessions.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    fn sweep(&mut self, now: Instant) {
        if now >= self.sweep {
            self.open.retain(|_, session| session.until > now);
            self.sweep = now + SWEEP;
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant(seconds * 1_000_000_000)
    }

    fn opened(index: u64, user: &str) -> SessionChange {
        SessionChange::Opened { index: LogIndex(index), secret: "abc".into(), user: user.into() }
    }

    fn sessions() -> Sessions {
        let mut sessions = Sessions::new(Duration::from_secs(300), LogIndex(10));
        sessions.apply(at(0), &[opened(11, "u"), opened(12, "v"), opened(13, "u")]);
        sessions
    }

    #[test]
    fn a_session_expires_when_it_is_idle_for_its_ttl() {
        let mut sessions = sessions();
        assert_eq!(sessions.user(at(200), "abc.11").as_deref(), Some("u"));
        assert_eq!(sessions.user(at(499), "abc.11").as_deref(), Some("u"), "used 299 s ago");
        assert_eq!(sessions.user(at(499), "abc.12"), None, "never used");
        assert_eq!(sessions.user(at(799), "abc.11"), None, "used 300 s ago");
        assert!(sessions.is_empty(), "expired sessions take no memory");
    }

    #[test]
    fn only_the_whole_token_opens_a_session() {
        let mut sessions = sessions();
        for token in ["", "abc", "abc.", ".11", "abd.11", "abc.14", "abc.+11", "abc.011", "abc.11.", "abc.11 "] {
            assert_eq!(sessions.user(at(0), token), None, "{token:?}");
        }
    }

    #[test]
    fn deleting_a_user_or_changing_its_password_closes_its_sessions() {
        let mut sessions = sessions();
        sessions.apply(at(1), &[SessionChange::AllOfUserClosed("u".into())]);
        assert_eq!(sessions.len(), 1);
        assert_eq!(sessions.user(at(1), "abc.12").as_deref(), Some("v"));
        sessions.apply(at(1), &[SessionChange::AllClosed]);
        assert!(sessions.is_empty());
    }

    /// Otherwise a restart would extend sessions that had expired.
    #[test]
    fn sessions_from_before_the_start_are_not_known() {
        let mut sessions = Sessions::new(Duration::from_secs(300), LogIndex(10));
        sessions.apply(at(0), &[opened(9, "u"), opened(10, "u")]);
        assert!(sessions.is_empty());
    }
}
