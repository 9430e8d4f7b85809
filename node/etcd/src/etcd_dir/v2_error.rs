//! The reasons why etcd's v2 store, or a request that changes it, cannot be converted.

use quorate_core::v2::{DEPTH_MAX, Damaged, PathError};

use super::members::MalformedMember;

/// A problem with the JSON of a v2 store, or with a v2 request.
#[derive(Debug, thiserror::Error)]
pub(super) enum V2Error {
    #[error(transparent)]
    Json(serde_json::Error),
    #[error("a v2 key is deeper than {DEPTH_MAX} levels")]
    TooDeep,
    #[error("v2 key {beginning:?}: {error}")]
    Key { beginning: String, error: PathError },
    #[error("an in-order v2 key: {0}")]
    InOrderKey(PathError),
    #[error("v2 key {0:?} is outside the keys that clients can read")]
    OutsideKeys(String),
    #[error("{0:?} is not a valid expiration")]
    Expiration(String),
    #[error("unknown action")]
    UnknownAction,
    #[error("{path}: {error}")]
    AuthRecord { path: String, error: serde_json::Error },
    #[error("member {0:?}")]
    MemberId(String),
    #[error(transparent)]
    Member(#[from] MalformedMember),
    #[error(transparent)]
    State(#[from] Damaged),
}
