//! `header`: every answer names the cluster, the member that gives it, and that member's term. Clients tell by these whether
//! they talk to the right cluster, and whether there has been an election.

use bytes::Bytes;
use quorate_api::etcdserverpb as pb;
use quorate_core::{NodeId, Term};

use super::{Oracle, Verdict};
use crate::env::member::CLUSTER;
use crate::plan::wire;

/// What all answers begin with.
#[derive(Clone, PartialEq, prost::Message)]
struct AnyAnswer {
    #[prost(message, optional, tag = "1")]
    header: Option<pb::ResponseHeader>,
}

/// Checks an answer that member `id` gives in `term`.
///
/// # Errors
/// Its header is missing, or says something else.
pub fn check(id: NodeId, term: Term, answer: &Bytes) -> Verdict {
    let AnyAnswer { header } = wire::message(answer.clone());
    let named = header.map(|it| (it.cluster_id, it.member_id, it.raft_term));
    // The answers to Defragment and MoveLeader are empty. (etcd)
    if answer.is_empty() || named == Some((CLUSTER.0, id.0, term.0)) {
        return Ok(());
    }
    Err(Oracle::Header.violation(format!("member {id} in term {term} answers with {header:?}")))
}
