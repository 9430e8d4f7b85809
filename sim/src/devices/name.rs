//! The names of the members in everything that people read.
//!
//! In a message, write a machine's index as [`Name`], and a [`NodeId`] with `{:?}`. The run replaces that ID by the
//! member's name when it ends.

use std::collections::BTreeMap;
use std::fmt;

use quorate_core::NodeId;

/// The members with which a test starts have the IDs from 1 to at most this number, in the order of their machines.
const INITIAL_ID_MAX: u64 = 99;

/// Displays the member on the machine with this index by its name. Index 0 is `m1`, as in `quorate dev`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Name(pub(crate) usize);

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("m{}", self.0 + 1))
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Returns the names of the members on these machines, such as `m1, m3`.
pub(crate) fn names(indexes: impl IntoIterator<Item = usize>) -> String {
    indexes.into_iter().map(|index| Name(index).to_string()).collect::<Vec<_>>().join(", ")
}

/// The machines of the members that have joined a running cluster, which has chosen their IDs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Roster(BTreeMap<NodeId, usize>);

impl Roster {
    pub(crate) fn add(&mut self, id: NodeId, machine: usize) {
        self.0.insert(id, machine);
    }

    /// Replaces each member ID that `Debug` has written into `text` by the member's name. An ID without a machine is shown in
    /// hexadecimal, as etcd shows it.
    pub(crate) fn rename(&self, text: &str) -> String {
        const PREFIX: &str = "NodeId(";
        let mut parts = text.split(PREFIX);
        let mut renamed = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            renamed += &match part.split_once(')').and_then(|(id, rest)| Some((id.parse().ok()?, rest))) {
                Some((id, rest)) => self.name(NodeId(id)) + rest,
                None => format!("{PREFIX}{part}"),
            };
        }
        renamed
    }

    fn name(&self, id: NodeId) -> String {
        match (self.0.get(&id), id.0) {
            (Some(machine), _) => Name(*machine).to_string(),
            (None, 1..=INITIAL_ID_MAX) => Name(id.0 as usize - 1).to_string(),
            (None, other) => format!("member {other:x}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn initial_and_joined_members_have_names_and_strangers_have_ids() {
        let mut roster = Roster::default();
        roster.add(NodeId(0xABCD), 3);
        let text = format!("{:?} in NodeId(x)", [NodeId(1), NodeId(0xABCD), NodeId(0xDEAD)]);
        assert_eq!(roster.rename(&text), "[m1, m4, member dead] in NodeId(x)");
        assert_eq!(names([0, 6]), "m1, m7");
    }
}
