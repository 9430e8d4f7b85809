//! Translates the entries that a member receives from an etcd leader.

use quorate_core::Ttl;
use quorate_core::entry::Entry;

use super::{RawEntry, Unsupported};
use crate::peer::Version;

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

/// Returns the entry of Quorate's log that has the same effect as `raw`.
///
/// # Errors
/// The entry is malformed, or uses a feature that Quorate does not support.
pub fn translate(raw: &RawEntry, rules: &Rules) -> Result<Entry, Unsupported> {
    todo!("{raw:?} {rules:?}")
}
