//! Translates the entries that a member receives from an etcd leader.

use quorate_core::command::Command;
use quorate_core::entry::Entry;
use quorate_core::operation::{Proposal, Provenance};
use quorate_core::request::MemberChange;
use quorate_core::{LogIndex, Term, Ttl};

use super::request::{self, Decoded};
use super::{RawEntry, Release, Unsupported, checked, entry};
use crate::version::Version;

/// The settings of the etcd members on which the effect of an entry depends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// The oldest version of etcd among the members.
    pub version: Version,
    /// The value of `--max-learners`.
    pub learners_max: u32,
    /// The shortest TTL, which follows from `--election-timeout`.
    pub ttl_min: Ttl,
}

/// Returns the entry of Quorate's log that has the same effect as `raw`. Its payload is always a command.
///
/// The result does not depend on the state, because `raw` may not be committed yet. The entry keeps its author, and the
/// store decides whether etcd has accepted the request.
///
/// # Errors
/// The entry is malformed, or uses a feature that Quorate does not support.
pub fn translate(raw: &RawEntry, rules: &Rules) -> Result<Entry, Unsupported> {
    let version = rules.version;
    let unknown = || Unsupported(format!("etcd runs {version}, and this version of Quorate follows only 3.5 to 3.7"));
    let release = Release::followed(version).ok_or_else(unknown)?;
    let translated = request::decode(raw, release, None).and_then(|Decoded { mut command, author, proposer }| {
        match &mut command {
            Command::LeaseGrant(lease) => lease.ttl = lease.ttl.max(rules.ttl_min),
            Command::Members(MemberChange::Add { learners_max, .. }) => {
                *learners_max = release.learners_max(rules.learners_max);
            }
            _ => {}
        }
        let index = LogIndex(raw.index);
        let provenance = proposer.unwrap_or(Provenance::Followed(index));
        checked(entry(Term(raw.term), index, &Proposal::new(provenance, command, author)))
    });
    translated.map_err(|error| error.while_following(raw.index))
}
