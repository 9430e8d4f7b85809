//! The rules for removed members. (`docs/internals/members.md`)

use std::collections::BTreeSet;

use quorate_core::NodeId;
use quorate_core::replica::PeerMessage;
use quorate_core::replica::io::{Input, Output};

use super::Step;
use crate::oracles::rules::{Check, require};

#[derive(Debug, Default)]
pub(super) struct Removals {
    reported: BTreeSet<NodeId>,
    /// The removed member whose message this step handles.
    sender: Option<NodeId>,
    is_told: bool,
    has_left: bool,
}

impl Removals {
    pub(super) fn observe(&mut self, input: &Input) {
        match input {
            Input::Receive { message: PeerMessage::Removed, .. } => self.is_told = true,
            Input::Receive { from, .. } => self.sender = self.reported.get(from).copied(),
            _ => {}
        }
    }

    pub(super) fn check(&mut self, step: &Step<'_>) -> Check {
        let raft = step.replica.raft();
        let is_gone = |id| raft.status().config.members().all(|(member, _)| member != id);
        for output in step.outputs {
            match *output {
                Output::MemberRemoved(id) => {
                    require(
                        self.reported.insert(id) && is_gone(id),
                        "a removal is reported once, after the member has left the configuration",
                    )?;
                    self.is_told |= id == raft.identity().member;
                }
                Output::Removed => self.has_left = true,
                _ => {}
            }
        }
        require(self.has_left == self.is_told, "a member exits when its log or a peer shows its removal")?;
        if let Some(sender) = self.sender.take() {
            step.policies.expect(
                step.sent().any(|sent| sent == (sender, &PeerMessage::Removed)),
                "a removed member is told of its removal",
            );
        }
        let mut removed = step.replica.members().removed();
        let is_overdue = removed.len() != self.reported.len()
            && raft.is_config_settled()
            && removed.any(|id| is_gone(id) && !self.reported.contains(&id));
        step.policies.expect(!is_overdue, "a removal is reported as soon as its configuration is committed");
        Ok(())
    }
}
