//! Follows the members through etcd's log. etcd validates a change when it applies the entry, so the log also contains
//! the changes that it refused.

use std::collections::BTreeSet;

use quorate_core::NodeId;
use quorate_core::command::Command;
use quorate_core::request::{Member, MemberChange};
use quorate_core::store::Members;

use super::request::nothing;
use super::rules::Release;

/// The members as of the last entry.
#[derive(Debug)]
pub(super) struct Roster {
    /// The members as etcd lists them, which is what it validates changes against.
    listed: Members,
    /// The members with the roles that they have in consensus. Some releases of etcd list a learner as a voter after an
    /// update of its URLs. If it became a voter in the conversion, the cluster could lose its quorum.
    members: Members,
    /// The value of `--max-learners`.
    learners_max: u32,
    /// The members that publish their name somewhere in the log.
    started: BTreeSet<NodeId>,
}

impl Roster {
    /// Begins with the members that etcd lists, of which `learners` are learners in its Raft configuration.
    pub(super) fn new(
        listed: Members,
        learners: &BTreeSet<NodeId>,
        learners_max: u32,
        started: BTreeSet<NodeId>,
    ) -> Self {
        let actual = |it: &Member| Member { is_learner: it.is_learner || learners.contains(&it.id), ..it.clone() };
        let members = Members::new(listed.iter().map(actual), listed.removed());
        Self { listed, members, learners_max, started }
    }

    pub(super) fn members(&self) -> &Members {
        &self.members
    }

    /// Does the work of [`Roster::decide`]. Also returns the number of records that etcd writes to its v2 store.
    pub(super) fn decide_and_count(&mut self, command: Command, release: Release) -> (Command, u64) {
        let is_same_update = matches!(&command, Command::Members(MemberChange::Update { id, peer_urls })
            if self.listed.get(*id).is_some_and(|member| member.peer_urls == *peer_urls));
        let is_skipped = matches!(&command, Command::Publish(member) if self.members.get(member.id).is_none());
        let command = self.decide(command, release);
        let records = if is_skipped { 0 } else { command.v2_records_in_etcd().max(is_same_update.into()) };
        (command, records)
    }

    /// Applies the next command. Returns it, or a command without effect if it is a change that etcd refused.
    fn decide(&mut self, command: Command, release: Release) -> Command {
        if let Command::Members(change) = &command {
            let before = self.listed.clone();
            self.listed.apply(&Command::Members(self.limited(change.clone(), release)));
            if let MemberChange::Update { id, peer_urls } = change
                && release.lists_updated_learner_as_voter()
                && self.listed.get(*id).is_some_and(|member| member.peer_urls == *peer_urls)
            {
                self.listed.apply(&Command::Members(MemberChange::Promote { id: *id, strict: false }));
            }
            if self.listed == before {
                return nothing();
            }
        } else {
            self.listed.apply(&command);
        }
        self.members.apply(&command);
        command
    }

    /// Applies a command that etcd's database already contains, if it is a promotion. While etcd replays its log at a
    /// start, it may store a Raft configuration that is older than the members in the same database.
    pub(super) fn confirm(&mut self, command: &Command) {
        if matches!(command, Command::Members(MemberChange::Promote { .. })) {
            self.members.apply(command);
        }
    }

    /// Returns `change` with etcd's limit of learners. A member that has started was accepted, whatever the limit is now.
    fn limited(&self, change: MemberChange, release: Release) -> MemberChange {
        match change {
            MemberChange::Add { member, strict, .. } if !self.started.contains(&member.id) => {
                MemberChange::Add { member, learners_max: release.learners_max(self.learners_max), strict }
            }
            change => change,
        }
    }
}
