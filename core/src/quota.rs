//! The rules of the prefix quotas, which limit the logical size of the keys that begin with a prefix.
//!
//! The rules are replicated, but they do not affect how a write is applied. The member that receives a write checks them
//! before it proposes the write.

use alloc::vec::Vec;

use bincode::{Decode, Encode};

use crate::FeatureLevel;
use crate::blob::Source;
use crate::tree::common;

/// The lowest feature level at which all members enforce the rules.
pub const LEVEL: FeatureLevel = FeatureLevel(9);
/// A group's history and live keys together may use this many times its limit. Kubernetes updates an object in order to delete
/// it, and the old revisions count until they are compacted, so a full prefix needs room for about one more copy of every key.
pub const HISTORY_FACTOR: u64 = 2;
/// The maximum number of rules. Members apply it to each command, so changing it needs a feature level.
pub const RULES_MAX: usize = 1_000;
/// The maximum length of a rule's prefix.
pub const PREFIX_BYTES_MAX: usize = 1_024;

/// The keys that a rule limits. It identifies the rule.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub struct Scope {
    /// The bytes that the keys begin with.
    pub prefix: Vec<u8>,
    /// Whether each child of the prefix has its own limit.
    pub each: bool,
}

/// Keys that share one limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Group<'a> {
    /// All keys that begin with these bytes.
    Prefix(&'a [u8]),
    /// One key, which is a child without a further level.
    Key(&'a [u8]),
}

/// A limit for the keys in a scope.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub struct Rule {
    /// The keys that the rule limits.
    pub scope: Scope,
    /// The logical size of its live keys up to which a group takes new ones.
    pub limit_bytes: u64,
}

/// All rules of a cluster, ordered by scope.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub struct Rules(Vec<Rule>);

/// A change to the rules.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub enum Command {
    /// Adds a rule, or replaces the one with the same scope.
    Set(Rule),
    /// Removes the rule with this scope.
    Remove(Scope),
}

/// The reason why a [`Command`] had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// There are already [`RULES_MAX`] rules.
    TooManyRules,
    /// No rule has this scope.
    NoSuchRule,
}

/// Returns the length of the prefix of `key` that is one level below its first `parent_len` bytes, if there is such a
/// level. As in `quoratectl usage`, a slash ends a level unless it directly follows the parent.
fn level_end(key: &[u8], parent_len: usize) -> Option<usize> {
    (parent_len + 1..key.len()).find(|at| key[*at] == b'/').map(|slash| slash + 1)
}

impl Scope {
    /// Returns the keys that share a limit with `key`, which must begin with the prefix.
    #[must_use]
    pub fn group_of<'a>(&self, key: &'a [u8]) -> Group<'a> {
        let end = if self.each { level_end(key, self.prefix.len()) } else { Some(self.prefix.len()) };
        end.map_or(Group::Key(key), |end| Group::Prefix(&key[..end]))
    }
}

impl<'a> Group<'a> {
    /// Returns the prefix or the key.
    #[must_use]
    pub fn name(self) -> &'a [u8] {
        let (Self::Prefix(name) | Self::Key(name)) = self;
        name
    }

    /// Returns the first key after the group, if there is one.
    pub(crate) fn end(self) -> Option<Vec<u8>> {
        match self {
            Self::Key(key) => Some([key, &[0]].concat()),
            Self::Prefix(prefix) => {
                let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
                Some([&prefix[..last], &[prefix[last] + 1]].concat())
            }
        }
    }
}

impl Rules {
    /// Returns all rules, ordered by scope.
    #[must_use]
    pub fn all(&self) -> &[Rule] {
        &self.0
    }

    /// Returns the rules whose prefix `key` begins with, longest prefix first.
    pub fn matching<'a>(&'a self, key: &[u8]) -> impl Iterator<Item = &'a Rule> {
        let (mut candidates, mut longest) = (self.all(), key);
        core::iter::from_fn(move || {
            loop {
                let end = candidates.partition_point(|rule| *rule.scope.prefix <= *longest);
                let (rule, before) = candidates[..end].split_last()?;
                // Every remaining match is also a prefix of this rule's.
                (candidates, longest) = (before, &key[..common(key, &rule.scope.prefix)]);
                if longest.len() == rule.scope.prefix.len() {
                    return Some(rule);
                }
            }
        })
    }

    /// Returns the lowest limit that a rule sets for exactly `group`.
    #[must_use]
    pub fn limit_of(&self, group: Group<'_>) -> Option<u64> {
        let rules = self.matching(group.name()).filter(|rule| rule.scope.group_of(group.name()) == group);
        rules.map(|rule| rule.limit_bytes).min()
    }

    /// Changes the rules.
    ///
    /// # Errors
    /// See [`Rejection`].
    pub fn apply(&mut self, command: Command) -> Result<(), Rejection> {
        let (Command::Set(Rule { scope, .. }) | Command::Remove(scope)) = &command;
        match (self.0.binary_search_by(|rule| rule.scope.cmp(scope)), command) {
            (Ok(at), Command::Set(rule)) => self.0[at] = rule,
            (Ok(at), Command::Remove(_)) => _ = self.0.remove(at),
            (Err(_), Command::Set(_)) if self.0.len() >= RULES_MAX => return Err(Rejection::TooManyRules),
            (Err(at), Command::Set(rule)) => self.0.insert(at, rule),
            (Err(_), Command::Remove(_)) => return Err(Rejection::NoSuchRule),
        }
        Ok(())
    }

    /// Returns whether valid commands can lead to these rules. Rules from a file must pass this check.
    #[must_use]
    pub fn are_valid(&self) -> bool {
        let is_valid = |rule: &Rule| rule.limit_bytes > 0 && rule.scope.prefix.len() <= PREFIX_BYTES_MAX;
        self.0.len() <= RULES_MAX && self.0.is_sorted_by(|a, b| a.scope < b.scope) && self.0.iter().all(is_valid)
    }
}
