//! The sections of the manual that advice refers to, for the problems that do not pass by themselves.

pub(crate) const LOST_QUORUM: &str = "docs/operations/recovery.md#lost-quorum";
pub(crate) const FORMER_CLUSTER: &str = "docs/operations/recovery.md#data-from-a-former-cluster";
pub(crate) const MOVES: &str = "docs/operations/cluster.md#move-members";
pub(crate) const CORRUPT_ALARM: &str = "docs/operations/recovery.md#corrupt-alarm";
