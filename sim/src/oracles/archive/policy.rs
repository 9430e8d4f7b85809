//! One member with other flags causes neither plaintext, nor other keys, nor an early expiry. The promises follow from
//! the flags that the run has given out. The members' states only show when a promise begins.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::archive::Policy;
use quorate_core::store::View;
use quorate_core::{LogIndex, NodeId};
use quorate_member::archive::{Action, Request, holds_data};

use super::Checked;
use crate::devices::name::Name;
use crate::plan::swarm::archive::ArchiveSetup;

#[derive(Default)]
pub(crate) struct PolicyOracle {
    /// The number of the cluster to which the indexes belong.
    cluster: usize,
    /// For each member, an index at which it had declared the common flags.
    declared: BTreeMap<NodeId, LogIndex>,
    /// An index at which the common key was in effect.
    encrypted: Option<LogIndex>,
    /// The highest index at which no voter had declared the common flags. Earlier states promise nothing beyond it.
    unopposed: LogIndex,
    /// The cluster has had a single voter, whose flags may then have become the policy.
    had_sole_voter: bool,
}

/// The promises that one turn of an archiver must keep.
pub(crate) struct Owed {
    is_encrypted: bool,
    /// The exact keys, if they are promised.
    recipients: Option<Vec<String>>,
    pub(crate) retention: Option<Duration>,
}

impl PolicyOracle {
    /// Returns the promises of an archiver that has these `flags`, and has `applied` the state `view` of the run's
    /// `cluster`. Call it for each turn.
    pub(crate) fn owed(
        &mut self,
        settings: &ArchiveSetup,
        flags: &Policy,
        (cluster, applied): (usize, LogIndex),
        view: &View,
    ) -> Owed {
        if cluster != self.cluster {
            *self = Self { cluster, had_sole_voter: self.had_sole_voter, ..Self::default() };
        }
        let (common, state) = (ArchiveSetup { careless: None, ..*settings }.flags(0), view.archive());
        for (id, _) in state.declared.iter().filter(|(_, declared)| **declared == common) {
            self.declared.entry(*id).or_insert(applied);
        }
        let voters = || view.members().iter().filter(|member| !member.is_learner);
        self.had_sole_voter |= voters().count() == 1;
        let has_declared = |by: LogIndex| voters().any(|it| self.declared.get(&it.id).is_some_and(|at| *at <= by));
        if self.had_sole_voter || !has_declared(applied) {
            // No other voter can object to this member's flags.
            self.encrypted.take_if(|index| *index <= applied);
            self.unopposed = self.unopposed.max(applied);
            return Owed { is_encrypted: !flags.recipients.is_empty(), recipients: None, retention: flags.retention };
        }
        // Turns do not see every state. The voters that had declared may have left before the others declared.
        self.encrypted.take_if(|index| *index <= applied && !has_declared(*index));
        let has_common_keys = state.policy.as_ref().is_some_and(|it| it.recipients == common.recipients);
        if settings.key.is_some() && has_common_keys && applied > self.unopposed {
            self.encrypted.get_or_insert(applied);
        }
        Owed {
            is_encrypted: settings.key.is_some() || !flags.recipients.is_empty(),
            recipients: self.encrypted.is_some_and(|index| index <= applied).then_some(common.recipients),
            retention: common.retention,
        }
    }
}

impl Owed {
    /// Checks the requests that `member` has sent under `policy`.
    pub(crate) fn check_puts(&self, member: usize, policy: &Policy, sent: &[Request]) -> Checked {
        if sent.iter().any(|request| matches!(&request.action, Action::Put(name, _) if holds_data(name))) {
            let keys = &policy.recipients;
            require!(!self.is_encrypted || !keys.is_empty(), "{member} uploads plaintext", member = Name(member));
            require!(
                self.recipients.as_ref().is_none_or(|it| it == keys),
                "{member} encrypts for {keys:?}",
                member = Name(member)
            );
        }
        Ok(())
    }
}
