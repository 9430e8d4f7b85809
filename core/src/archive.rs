//! The replicated settings of the continuous backup: its timeline, its public keys and its retention.
//!
//! Each member *declares* the values of its flags. The cluster's *policy* follows them once all voters agree, so one
//! member with wrong flags can neither upload plaintext nor delete history.
//!
//! A leader's own flags can only add safety. It uses the longer of the two retentions. If the policy has no keys, it
//! uses its own, and adds them to the policy. After a change, it drops its plans to delete and merge objects, and takes
//! a base if the keys have changed.
//!
//! The leader declares first. Until every voter has declared once, the policy has the longest declared retention and
//! the first declared keys. The first leader waits up to three election timeouts for the missing declarations. If all
//! voters that have declared are removed before then, the next declaration counts as the first.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use bincode::{Decode, Encode};

use crate::request::Member;
use crate::{FeatureLevel, NodeId, Term};

/// The lowest feature level at which a [`Command`] may be proposed.
pub const LEVEL: FeatureLevel = FeatureLevel(7);

/// The settings that every leader must apply alike.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Policy {
    /// The sorted public keys for which objects are encrypted. Without any, objects are not encrypted.
    pub recipients: Vec<String>,
    /// How long each state stays restorable. With `None`, nothing is deleted or merged.
    pub retention: Option<Duration>,
}

impl Policy {
    /// Returns the settings for a member with these `flags`. It encrypts if either asks for that, and keeps the longer
    /// retention.
    #[must_use]
    pub fn at_least(&self, flags: &Self) -> Self {
        Self {
            recipients: if self.recipients.is_empty() { flags } else { self }.recipients.clone(),
            retention: self.retention.zip(flags.retention).map(|(common, own)| common.max(own)),
        }
    }
}

/// A change to the [`State`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Command {
    /// Records a member's flags, and adopts each setting on which the voters then agree.
    Declare(NodeId, Policy),
    /// Records the timeline that the leader of this term writes. A forced cluster passes `None` to leave its timeline.
    SetTimeline(Term, Option<u64>),
    /// Removes the policy's recipients, unless a voter still declares any.
    EndEncryption,
    /// Adopts the recipients that this leader has declared, if the policy has none. A leader with keys never uploads
    /// plaintext, and its successors must continue the encryption.
    StartEncryption(NodeId),
}

/// The cluster's knowledge about its archive. A snapshot file does not contain it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct State {
    /// The ID of the cluster's timeline.
    pub timeline: Option<u64>,
    /// The term in which `timeline` was set. A deposed leader's command may arrive after its successor's.
    term: Term,
    /// The settings in effect, once a voter has declared any.
    pub policy: Option<Policy>,
    /// Whether all voters have declared their flags at some time. Until then, the policy takes the safest values.
    pub is_established: bool,
    /// The latest declaration of each member.
    pub declared: BTreeMap<NodeId, Policy>,
}

impl State {
    /// Returns the state after `command`, in a cluster with these members.
    pub(crate) fn after(&self, command: &Command, members: &[&Member]) -> Self {
        let mut next = self.clone();
        match command {
            Command::Declare(member, flags) => {
                next.declared.insert(*member, flags.clone());
                next.declared.retain(|id, _| members.iter().any(|member| member.id == *id));
                let is_complete = next.votes(members).all(|vote| vote.is_some());
                if is_complete || !self.is_established {
                    next.policy = next.agreed(members).or(next.policy);
                }
                next.is_established |= is_complete && next.policy.is_some();
            }
            Command::SetTimeline(term, timeline) if *term >= self.term => {
                (next.term, next.timeline) = (*term, *timeline);
            }
            Command::EndEncryption if self.votes(members).flatten().all(|vote| vote.recipients.is_empty()) => {
                next.policy.iter_mut().for_each(|policy| policy.recipients.clear());
            }
            Command::StartEncryption(leader) => {
                if let Some((policy, flags)) = next.policy.as_mut().zip(self.declared.get(leader)) {
                    policy.recipients = policy.at_least(flags).recipients;
                }
            }
            Command::SetTimeline(..) | Command::EndEncryption => {}
        }
        next
    }

    /// Returns each voter's declaration, if it has made one.
    fn votes(&self, members: &[&Member]) -> impl Iterator<Item = Option<&Policy>> {
        members.iter().filter(|member| !member.is_learner).map(|member| self.declared.get(&member.id))
    }

    /// Returns the policy that follows from the voters' declarations, if there are any.
    fn agreed(&self, members: &[&Member]) -> Option<Policy> {
        let votes = Vec::from_iter(self.votes(members).flatten());
        let longest = votes.iter().map(|vote| vote.retention).max_by_key(|it| it.unwrap_or(Duration::MAX))?;
        let mut policy = self.policy.clone().unwrap_or_default();
        if !self.is_established || votes.iter().all(|vote| vote.retention == longest) {
            policy.retention = longest;
        }
        // A missing flag never ends the encryption, even if all voters lack it.
        if let Some(keys) = votes.iter().map(|vote| &vote.recipients).find(|keys| !keys.is_empty()) {
            let is_first = !self.is_established && policy.recipients.is_empty();
            if is_first || votes.iter().all(|vote| vote.recipients == *keys) {
                policy.recipients.clone_from(keys);
            }
        }
        Some(policy)
    }
}
