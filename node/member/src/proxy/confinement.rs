//! Decides which calls a proxy with a [`Namespace`] serves, so that its clients reach no key outside it.

use quorate_api::etcdserverpb as pb;
use quorate_api::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
    ResignRequest, ResignResponse,
};
use quorate_api::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use quorate_core::compaction_record;

use super::namespace::Namespace;
use crate::rpc::Rpc;
use crate::status::{Code, Status};

/// A call that the proxy must decode before it can be forwarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Inspected {
    Lock,
    Unlock,
    Campaign,
    Proclaim,
    Leader,
    Observe,
    Resign,
    LeaseRevoke,
    Compact,
    Alarm,
}

/// Decides about a call for which the proxy has no route of its own. Returns `None` if it can be forwarded unchanged.
///
/// # Errors
/// The refusal of every method that is not listed here, so that a new method does not open the namespace.
pub fn inspect(namespace: &Namespace, rpc: Rpc) -> Result<Option<Inspected>, Status> {
    Ok(Some(match rpc {
        _ if namespace.is_empty() => return Ok(None),
        Rpc::LeaseGrant
        | Rpc::Status
        | Rpc::Levels
        | Rpc::Authenticate
        | Rpc::AuthStatus
        | Rpc::HealthCheck
        | Rpc::HealthList
        | Rpc::HealthWatch
        | Rpc::Reflection
        | Rpc::ReflectionAlpha => return Ok(None),
        Rpc::Lock => Inspected::Lock,
        Rpc::Unlock => Inspected::Unlock,
        Rpc::Campaign => Inspected::Campaign,
        Rpc::Proclaim => Inspected::Proclaim,
        Rpc::Leader => Inspected::Leader,
        Rpc::Observe => Inspected::Observe,
        Rpc::Resign => Inspected::Resign,
        Rpc::LeaseRevoke => Inspected::LeaseRevoke,
        Rpc::Compact => Inspected::Compact,
        Rpc::Alarm => Inspected::Alarm,
        _ => return Err(refusal(&format!("{rpc:?} concerns the whole cluster"))),
    }))
}

fn refusal(reason: &str) -> Status {
    let text = format!("{reason}, but this proxy confines its clients with --namespace: connect to a member");
    Status::new(Code::PermissionDenied, text)
}

/// Checks that revoking `lease` deletes only keys in `namespace`.
///
/// # Errors
/// The refusal.
pub fn check_revoke(namespace: &Namespace, lease: &pb::LeaseTimeToLiveResponse) -> Result<(), Status> {
    let is_own = lease.keys.iter().all(|key| namespace.contains(key));
    if is_own { Ok(()) } else { Err(refusal("the lease has keys outside the namespace")) }
}

/// Returns the read of the revision that a Kubernetes API server in `namespace` is about to compact.
#[must_use]
pub fn announced_compaction(namespace: &Namespace) -> pb::RangeRequest {
    let mut request = pb::RangeRequest { key: compaction_record::KEY.into(), ..Default::default() };
    namespace.enter_range_request(&mut request);
    request
}

/// Allows only the compactions of Kubernetes, whose store would fill without them. `announced` is the reply to
/// [`announced_compaction`].
///
/// # Errors
/// The refusal.
pub fn check_compaction(request: &pb::CompactionRequest, announced: &pb::RangeResponse) -> Result<(), Status> {
    let is_announced = announced.kvs.iter().any(|kv| kv.value == request.revision.to_string());
    if is_announced { Ok(()) } else { Err(refusal("a compaction discards the history of all keys")) }
}

/// Allows only listing the alarms, which is part of a health check.
///
/// # Errors
/// The refusal.
pub fn check_alarm(request: &pb::AlarmRequest) -> Result<(), Status> {
    let is_read = request.action == i32::from(pb::alarm_request::AlarmAction::Get);
    if is_read { Ok(()) } else { Err(refusal("an alarm concerns the whole cluster")) }
}

/// A request of the Lock or Election service. The name of a lock or an election is the beginning of its keys.
pub trait Named: prost::Message + 'static {
    /// The reply message.
    type Reply: prost::Message + Default + 'static;
    /// The request's unary method.
    const RPC: Rpc;

    /// Adds the prefix to the names and keys in the request.
    fn enter(&mut self, namespace: &Namespace);

    /// Removes the prefix from the names and keys in the reply.
    fn leave(_reply: &mut Self::Reply, _namespace: &Namespace) {}
}

impl Named for LockRequest {
    type Reply = LockResponse;
    const RPC: Rpc = Rpc::Lock;

    fn enter(&mut self, namespace: &Namespace) {
        namespace.enter_prefix(&mut self.name);
    }

    fn leave(reply: &mut LockResponse, namespace: &Namespace) {
        namespace.leave_key(&mut reply.key);
    }
}

impl Named for UnlockRequest {
    type Reply = UnlockResponse;
    const RPC: Rpc = Rpc::Unlock;

    fn enter(&mut self, namespace: &Namespace) {
        namespace.enter_key(&mut self.key);
    }
}

impl Named for CampaignRequest {
    type Reply = CampaignResponse;
    const RPC: Rpc = Rpc::Campaign;

    fn enter(&mut self, namespace: &Namespace) {
        namespace.enter_prefix(&mut self.name);
    }

    fn leave(reply: &mut CampaignResponse, namespace: &Namespace) {
        if let Some(LeaderKey { name, key, .. }) = &mut reply.leader {
            namespace.leave_key(name);
            namespace.leave_key(key);
        }
    }
}

impl Named for ProclaimRequest {
    type Reply = ProclaimResponse;
    const RPC: Rpc = Rpc::Proclaim;

    fn enter(&mut self, namespace: &Namespace) {
        enter_leader(self.leader.as_mut(), namespace);
    }
}

impl Named for ResignRequest {
    type Reply = ResignResponse;
    const RPC: Rpc = Rpc::Resign;

    fn enter(&mut self, namespace: &Namespace) {
        enter_leader(self.leader.as_mut(), namespace);
    }
}

impl Named for LeaderRequest {
    type Reply = LeaderResponse;
    const RPC: Rpc = Rpc::Leader;

    fn enter(&mut self, namespace: &Namespace) {
        namespace.enter_prefix(&mut self.name);
    }

    fn leave(reply: &mut LeaderResponse, namespace: &Namespace) {
        namespace.leave_kvs(&mut reply.kv);
    }
}

fn enter_leader(leader: Option<&mut LeaderKey>, namespace: &Namespace) {
    if let Some(LeaderKey { name, key, .. }) = leader {
        namespace.enter_prefix(name);
        namespace.enter_key(key);
    }
}
