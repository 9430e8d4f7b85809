//! Leases. (etcd: service Lease)

use quorate_api::etcdserverpb as pb;
use quorate_core::command::{Command, Outcome};
use quorate_core::operation::OperationResult::V3;
use quorate_core::replica::io::{Request, Response};
use quorate_core::store::{Allowance, Need};
use quorate_core::{LeaseId, Revision};

use super::{Access, Method, ServerState, mismatch};
use crate::status::Status;
use crate::wire::{request, response};

/// The memory that a lease takes in a list of leases.
const LEASE_BYTES: u64 = 16;

impl Method for pb::LeaseGrantRequest {
    type Reply = pb::LeaseGrantResponse;
    type Context = ();
    const PATH: &'static str = "/etcdserverpb.Lease/LeaseGrant";

    /// (etcd: leaseOverhead)
    fn cost(&self) -> u64 {
        64
    }

    fn access((): &()) -> Access<'_> {
        Access::Command
    }

    fn begin(self, _: &ServerState<'_>) -> Result<(Option<Request>, ()), Status> {
        Ok((Some(Request::Command(Command::LeaseGrant(request::lease_grant(&self)).into())), ()))
    }

    fn finish((): (), answer: Option<Response>, state: &ServerState<'_>) -> Result<pb::LeaseGrantResponse, Status> {
        match answer {
            Some(Response::Outcome(V3(Outcome::LeaseGrant(lease, revision)))) => Ok(pb::LeaseGrantResponse {
                header: Some(state.header(revision)),
                id: lease.id.0,
                ttl: lease.ttl.0,
                error: String::new(),
            }),
            other => mismatch(other.as_ref()),
        }
    }
}

impl Method for pb::LeaseRevokeRequest {
    type Reply = pb::LeaseRevokeResponse;
    type Context = ();
    const PATH: &'static str = "/etcdserverpb.Lease/LeaseRevoke";

    fn access((): &()) -> Access<'_> {
        Access::Command
    }

    fn begin(self, _: &ServerState<'_>) -> Result<(Option<Request>, ()), Status> {
        Ok((Some(Request::Command(Command::LeaseRevoke(LeaseId(self.id)).into())), ()))
    }

    fn finish((): (), answer: Option<Response>, state: &ServerState<'_>) -> Result<pb::LeaseRevokeResponse, Status> {
        match answer {
            Some(Response::Outcome(V3(Outcome::LeaseRevoke(revision)))) => {
                Ok(pb::LeaseRevokeResponse { header: Some(state.header(revision)) })
            }
            other => mismatch(other.as_ref()),
        }
    }
}

impl Method for pb::LeaseTimeToLiveRequest {
    type Reply = pb::LeaseTimeToLiveResponse;
    /// The lease, and whether its keys are wanted.
    type Context = (LeaseId, bool);
    const PATH: &'static str = "/etcdserverpb.Lease/LeaseTimeToLive";

    fn access((id, wants_keys): &Self::Context) -> Access<'_> {
        Access::State(if *wants_keys { Need::ReadLease(*id) } else { Need::AnyUser })
    }

    fn begin(self, _: &ServerState<'_>) -> Result<(Option<Request>, Self::Context), Status> {
        let id = LeaseId(self.id);
        Ok((Some(Request::TimeToLive(id)), (id, self.keys)))
    }

    fn reply_within(
        (id, wants_keys): &Self::Context,
        state: &ServerState<'_>,
        allowance: &mut Allowance,
    ) -> Result<Option<Self::Reply>, Status> {
        if *wants_keys {
            state.view.measure_lease(*id, allowance);
        }
        Ok(None)
    }

    fn finish(
        (id, wants_keys): Self::Context,
        answer: Option<Response>,
        state: &ServerState<'_>,
    ) -> Result<pb::LeaseTimeToLiveResponse, Status> {
        let Some(Response::TimeToLive(left)) = answer else { mismatch(answer.as_ref()) };
        let (granted, remaining) = left.map_or((0, -1), |(granted, remaining)| (granted.0, remaining.0));
        let lease = (wants_keys && left.is_some()).then(|| state.view.lease(id)).flatten();
        let keys = lease.map_or_else(Vec::new, |(_, keys)| response::keys(keys));
        let header = Some(state.header_now());
        Ok(pb::LeaseTimeToLiveResponse { header, id: id.0, ttl: remaining, granted_ttl: granted, keys })
    }
}

impl Method for pb::LeaseLeasesRequest {
    type Reply = pb::LeaseLeasesResponse;
    type Context = ();
    const PATH: &'static str = "/etcdserverpb.Lease/LeaseLeases";

    fn access((): &()) -> Access<'_> {
        Access::State(Need::ReadLeases)
    }

    fn begin(self, _: &ServerState<'_>) -> Result<(Option<Request>, ()), Status> {
        // Differs from etcd: a member of etcd lists its own leases, however long it has been cut off.
        Ok((Some(Request::ReadIndex), ()))
    }

    fn reply_within(
        (): &(),
        state: &ServerState<'_>,
        allowance: &mut Allowance,
    ) -> Result<Option<Self::Reply>, Status> {
        let leases = state.view.lease_count();
        allowance.work(leases);
        allowance.take(leases * LEASE_BYTES);
        Ok(None)
    }

    fn finish((): (), _: Option<Response>, state: &ServerState<'_>) -> Result<pb::LeaseLeasesResponse, Status> {
        let leases = state.view.lease_ids().into_iter().map(|id| pb::LeaseStatus { id: id.0 }).collect();
        Ok(pb::LeaseLeasesResponse { header: Some(state.header_now()), leases })
    }
}

/// One message of a keep-alive stream. (etcd: LeaseKeepAlive)
impl Method for pb::LeaseKeepAliveRequest {
    type Reply = pb::LeaseKeepAliveResponse;
    /// The lease, and the store's revision before the renewal. Read after it, the revision could be one at which the
    /// lease is gone already. (etcd)
    type Context = (LeaseId, Revision);
    const PATH: &'static str = "/etcdserverpb.Lease/LeaseKeepAlive";

    fn access((id, _): &Self::Context) -> Access<'_> {
        Access::Beforehand(Need::WriteLease(*id))
    }

    fn begin(self, state: &ServerState<'_>) -> Result<(Option<Request>, Self::Context), Status> {
        let id = LeaseId(self.id);
        Ok((Some(Request::KeepAlive(id)), (id, state.view.revision())))
    }

    /// A lease that does not exist is answered by a TTL of 0.
    fn finish(
        (id, revision): Self::Context,
        answer: Option<Response>,
        state: &ServerState<'_>,
    ) -> Result<pb::LeaseKeepAliveResponse, Status> {
        let Some(Response::KeptAlive(ttl)) = answer else { mismatch(answer.as_ref()) };
        let header = Some(state.header(revision));
        Ok(pb::LeaseKeepAliveResponse { header, id: id.0, ttl: ttl.map_or(0, |ttl| ttl.0) })
    }
}
