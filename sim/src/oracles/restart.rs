//! Checks a member's guarantees to clients across restarts:
//! - `served`: a member never serves an older state than it has served before, even if its disk was lost or damaged.
//! - `published`: a member that reports ready is listed with the name and client URLs that it was started with.
//! - `voting`: a member that reports ready is a voter, unless it is a learner or has waited several seconds to become
//!   one.
//! - `session`: a member accepts the token of every login that was sent after the member started.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::entry::Configuration;
use quorate_core::request::Member;
use quorate_core::{Incarnation, LogIndex, NodeId};

use super::{Oracle, Verdict};
use crate::devices::time::{Nanos, SECOND};
use crate::plan::workload::Token;

/// A member may report ready without a record or a vote after this time, because it may never get them.
const RECORD_WAIT_MIN: Nanos = 4 * SECOND;

/// What the oracles know of the present process of a member.
#[derive(Clone, Copy, Debug, Default)]
struct Boot {
    started: Nanos,
    /// The last entry that was committed when the process started.
    committed: LogIndex,
    /// The last applied index at which its record had its name and client URLs.
    listed_at: Option<LogIndex>,
    /// The process has a record in its applied state.
    has_record: bool,
    /// Its record has been that of a learner since the start.
    was_learner: bool,
    /// When the process last lost its sessions, by its start or by a snapshot.
    sessions_lost: Nanos,
}

/// The oracles `served`, `published`, `voting` and `session`.
#[derive(Debug, Default)]
pub(crate) struct Restarts {
    /// The newest state that each member has served, by its applied index.
    served: BTreeMap<NodeId, LogIndex>,
    boots: BTreeMap<NodeId, Boot>,
    /// When the login that returned a token arrived at a member.
    logins: BTreeMap<Token, Nanos>,
}

impl Restarts {
    /// A process of `member` starts while the log is committed up to `committed`.
    pub(crate) fn observe_start(&mut self, now: Nanos, member: NodeId, committed: LogIndex) {
        self.boots.insert(member, Boot { started: now, committed, sessions_lost: now, ..Boot::default() });
    }

    /// `member` has replaced its state by a snapshot, which ends its sessions.
    pub(crate) fn observe_restore(&mut self, now: Nanos, member: NodeId) {
        self.boots.entry(member).or_default().sessions_lost = now;
    }

    /// A member that was started as `own` has `record` in its state after `applied`.
    pub(crate) fn observe_record(&mut self, own: &Member, record: Option<&Member>, applied: LogIndex) {
        let boot = self.boots.entry(own.id).or_default();
        boot.has_record = record.is_some();
        boot.was_learner |= record.is_some_and(|record| record.is_learner);
        if is_listed(own, record) {
            boot.listed_at = Some(applied);
        }
    }

    /// A login that arrived at time `arrived` has returned `token`.
    pub(crate) fn observe_login(&mut self, token: Token, arrived: Nanos) {
        self.logins.insert(token, arrived);
    }

    /// The tokens that logins have returned.
    pub(crate) fn tokens(&self) -> impl Iterator<Item = &Token> {
        self.logins.keys()
    }

    /// Checks the state at index `applied`, which `member` is serving to clients.
    ///
    /// # Errors
    /// The member has served a newer state before.
    pub(crate) fn check_served(&mut self, member: NodeId, applied: LogIndex) -> Verdict {
        let newest = self.served.entry(member).or_default();
        if applied < *newest {
            let text = format!("{member:?} serves the state at index {applied}, but has already served index {newest}");
            return Err(Oracle::Served.violation(text));
        }
        *newest = applied;
        Ok(())
    }

    /// Checks that `member`, which has just become ready, has published its name and client URLs.
    ///
    /// # Errors
    /// No state since its start has listed the member with its name and client URLs.
    pub(crate) fn check_ready(&self, now: Nanos, member: NodeId) -> Verdict {
        let boot = self.boots[&member];
        let has_no_record = !boot.has_record && now >= boot.started + RECORD_WAIT_MIN;
        if has_no_record || boot.listed_at.is_some_and(|applied| applied >= boot.committed) {
            return Ok(());
        }
        let text = format!("{member:?} reports ready before its name and client URLs are published: {boot:?}");
        Err(Oracle::Published.suspicion(text))
    }

    /// Checks that `member`, which has just become ready, is a voter in `config`, its last committed configuration.
    ///
    /// Exemption: after a timeout, a new member reports ready although its vote does not count yet.
    ///
    /// # Errors
    /// A quorum of `config` can need another member in place of this one, so stopping that member would stop the cluster.
    pub(crate) fn check_vote(
        &self,
        now: Nanos,
        (member, incarnation): (NodeId, Incarnation),
        config: &Configuration,
    ) -> Verdict {
        let boot = self.boots[&member];
        let mut voter_sets = [&config.voters, &config.outgoing].into_iter().filter(|set| !set.is_empty());
        let votes = voter_sets.all(|set| set.get(&member) == Some(&incarnation));
        if votes || boot.was_learner || now >= boot.started + RECORD_WAIT_MIN {
            return Ok(());
        }
        Err(Oracle::Voting.suspicion(format!("{member:?} reports ready before it votes in {config:?}")))
    }

    /// Checks that `member` was right to reject `token`, whose session is open according to the log. Sessions expire
    /// after `ttl`.
    ///
    /// Exemption: a restart or a snapshot invalidates the member's simple tokens.
    ///
    /// # Errors
    /// The session was opened since the member last lost its sessions, and cannot have expired.
    pub(crate) fn check_refusal(&self, now: Nanos, member: NodeId, token: &Token, ttl: Duration) -> Verdict {
        let Some(&login) = self.logins.get(token) else { return Ok(()) };
        // The margin covers a member's clock that runs fast.
        let may_have_expired = Duration::from_nanos(now - login) >= ttl * 3 / 4;
        if may_have_expired || login <= self.boots[&member].sessions_lost {
            return Ok(());
        }
        let text = format!("{member:?} refuses the token {token}, whose login came after the member's start");
        Err(Oracle::Session.violation(text))
    }
}

/// Whether `record` has the name and client URLs of `own`.
#[must_use]
pub(crate) fn is_listed(own: &Member, record: Option<&Member>) -> bool {
    record.is_some_and(|record| (&record.name, &record.client_urls) == (&own.name, &own.client_urls))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: NodeId = NodeId(1);

    fn record(url: &str) -> Member {
        Member { id: ID, name: "m".into(), peer_urls: vec![], client_urls: vec![url.into()], is_learner: false }
    }

    #[test]
    fn a_restart_does_not_excuse_an_older_state() {
        let mut restarts = Restarts::default();
        assert_eq!(restarts.check_served(ID, LogIndex(7)), Ok(()));
        restarts.observe_start(SECOND, ID, LogIndex(7));
        assert_eq!(restarts.check_served(NodeId(2), LogIndex(6)), Ok(()));
        assert_eq!(restarts.check_served(ID, LogIndex(6)).unwrap_err().oracle, "served");
    }

    #[test]
    fn a_record_from_before_the_start_does_not_count_as_published() {
        let mut restarts = Restarts::default();
        restarts.observe_start(0, ID, LogIndex(7));
        restarts.observe_record(&record("new"), Some(&record("new")), LogIndex(3));
        restarts.observe_record(&record("new"), Some(&record("old")), LogIndex(7));
        assert_eq!(restarts.check_ready(10 * SECOND, ID).unwrap_err().oracle, "published");
        restarts.observe_record(&record("new"), Some(&record("new")), LogIndex(8));
        assert_eq!(restarts.check_ready(10 * SECOND, ID), Ok(()));
    }

    #[test]
    fn only_tokens_from_before_the_start_and_expired_ones_may_be_refused() {
        let (mut restarts, ttl) = (Restarts::default(), Duration::from_secs(10));
        let (old, new) = (Token::from("old.1"), Token::from("new.2"));
        restarts.observe_login(old.clone(), SECOND);
        restarts.observe_start(2 * SECOND, ID, LogIndex(1));
        restarts.observe_login(new.clone(), 3 * SECOND);
        assert_eq!(restarts.check_refusal(4 * SECOND, ID, &old, ttl), Ok(()));
        assert_eq!(restarts.check_refusal(4 * SECOND, ID, &new, ttl).unwrap_err().oracle, "session");
        assert_eq!(restarts.check_refusal(13 * SECOND, ID, &new, ttl), Ok(()));
    }
}
