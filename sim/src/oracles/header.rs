//! `header`: every response header has the cluster ID, the ID of the responding member, and the term of its last
//! applied entry. Clients use these fields to detect a wrong cluster or a stale member.

use bytes::Bytes;
use prost::Message as _;
use quorate_api::quorate::quota::v1::ListQuotasResponse;
use quorate_core::{NodeId, Term};

use super::{Oracle, Verdict};
use crate::env::member::CLUSTER;
use crate::plan::wire::AnyAnswer;

/// Checks an answer of member `id`, whose last applied entry has `term`.
///
/// # Errors
/// The header is missing or has a wrong field.
pub(crate) fn check(id: NodeId, term: Term, answer: &Bytes) -> Verdict {
    let header = match AnyAnswer::decode(answer.clone()) {
        Ok(AnyAnswer { header }) => header,
        // The quota service has no headers.
        Err(_) if ListQuotasResponse::decode(answer.clone()).is_ok() => return Ok(()),
        Err(_) => None,
    };
    let named = header.map(|it| (it.cluster_id, it.member_id, it.raft_term));
    // The answers to Defragment and MoveLeader are empty. (etcd)
    if answer.is_empty() || named == Some((CLUSTER.0, id.0, term.0)) {
        return Ok(());
    }
    Err(Oracle::Header.violation(format!("{id:?} at term {term} answers with the wrong header {header:?}")))
}
