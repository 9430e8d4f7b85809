//! Finds the members in a snapshot that an etcd leader has sent.

use std::collections::BTreeSet;

use quorate_core::NodeId;
use quorate_core::store::Members;

use super::members::{check_no_v2_data, cluster, parse_v2_store};
use super::roster::Roster;
use super::{DatabaseInfo, Unsupported};
use crate::raftpb::ConfState;
use crate::version::Version;

/// The reason why a snapshot from an etcd leader is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReceivedError {
    /// The cluster uses a feature that Quorate does not support, so another snapshot would be refused, too.
    #[error(transparent)]
    Unsupported(#[from] Unsupported),
    /// The snapshot is malformed or contradicts itself.
    #[error("the snapshot from etcd is damaged: {0}")]
    Damaged(String),
}

/// Returns the members in a snapshot. `v2_store` and `configuration` come from the message, and `database` describes the
/// file that follows it.
///
/// # Errors
/// See [`ReceivedError`].
pub fn received_members(
    database: &DatabaseInfo,
    v2_store: &[u8],
    configuration: &ConfState,
) -> Result<Members, ReceivedError> {
    check_version("database", &database.storage_version)?;
    let store = parse_v2_store(v2_store).map_err(|error| ReceivedError::Damaged(error.to_string()))?;
    check_no_v2_data(&store)?;
    let contents = cluster(&store).map_err(|error| ReceivedError::Damaged(error.to_string()))?;
    check_version("cluster", &contents.version)?;
    // The database lists the members reliably since 3.6, which is also the first version that it names.
    let listed = contents.members.filter(|_| database.storage_version.is_empty());
    let listed = listed.unwrap_or_else(|| database.members.clone());
    if listed.iter().next().is_none() {
        return Err(ReceivedError::Damaged("it lists no members".to_owned()));
    }
    let learners = configuration.learners.iter().copied().map(NodeId).collect();
    Ok(Roster::new(listed, &learners, u32::MAX, BTreeSet::new()).members().clone())
}

/// Refuses a version that Quorate cannot follow. `what` says whose version it is.
fn check_version(what: &str, text: &str) -> Result<(), Unsupported> {
    // A new cluster has no version at first, and then has version 3.0 for a few seconds.
    let is_followed = |version: Version| version.is_followed() || version == Version::new(3, 0, 0);
    if text.is_empty() || Version::parse(text).is_some_and(is_followed) {
        return Ok(());
    }
    Err(Unsupported(format!(
        "the version of etcd's {what} is {text}, and this version of Quorate follows only 3.5 to 3.7"
    )))
}
