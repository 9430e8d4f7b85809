//! The unary methods of the Election service.

use quorate_api::etcdserverpb as pb;
use quorate_api::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
    ResignRequest, ResignResponse,
};

use super::queue::{QueuedKey, created_at, grant, oldest, op, remove};
use super::{Event, Recipe, Request, Step, without_code};
use crate::status::{Code, Status};

/// A call that waits until no older candidate is left.
// Differs from etcd: a candidate whose key is gone fails. Otherwise all waiting candidates would win after a restore.
#[derive(Debug)]
pub struct Campaign(QueuedKey);

impl From<CampaignRequest> for Campaign {
    fn from(CampaignRequest { name, lease, value }: CampaignRequest) -> Self {
        Self(QueuedKey::new(name, lease, value))
    }
}

impl Recipe for Campaign {
    type Reply = CampaignResponse;

    fn advance(&mut self, result: Result<Event, Status>) -> Result<Step<CampaignResponse>, Status> {
        let queued = &mut self.0;
        let step = match result.map_err(without_code)? {
            Event::Txn(reply) if queued.has_old_value => {
                check_proclaimed(&reply)?;
                queued.has_old_value = false;
                queued.find_predecessor()
            }
            event => queued.advance(event)?,
        };
        let leader =
            LeaderKey { name: queued.name.clone(), key: queued.key(), rev: queued.revision, lease: queued.lease };
        if queued.has_old_value {
            return Ok(proclaim(&leader, queued.value.clone()));
        }
        queued.is_kept = step.is_none();
        Ok(step.unwrap_or(Step::Reply(CampaignResponse { header: queued.header, leader: Some(leader) })))
    }

    fn queued_key(&self) -> Option<bytes::Bytes> {
        Some(self.0.key())
    }

    fn cleanup(&self) -> Option<pb::TxnRequest> {
        self.0.cleanup()
    }
}

impl Recipe for ProclaimRequest {
    type Reply = ProclaimResponse;

    fn advance(&mut self, result: Result<Event, Status>) -> Result<Step<ProclaimResponse>, Status> {
        let leader = required(self.leader.as_ref())?;
        Ok(match result.map_err(without_code)? {
            Event::Txn(reply) => {
                check_proclaimed(&reply)?;
                Step::Reply(ProclaimResponse { header: reply.header })
            }
            Event::Granted(lease) => proclaim(&LeaderKey { lease: lease.id, ..leader.clone() }, self.value.clone()),
            // Without a lease, the key of a dead leader would stay forever.
            _ if leader.lease == 0 => grant(),
            _ => proclaim(leader, self.value.clone()),
        })
    }
}

impl Recipe for LeaderRequest {
    type Reply = LeaderResponse;

    fn advance(&mut self, result: Result<Event, Status>) -> Result<Step<LeaderResponse>, Status> {
        let Event::Range(reply) = result.map_err(without_code)? else {
            return Ok(Step::Call(Request::Range(oldest(&self.name))));
        };
        let kv = reply.kvs.into_iter().next().ok_or(Status::new(Code::Unknown, "election: no leader"))?;
        Ok(Step::Reply(LeaderResponse { header: reply.header, kv: Some(kv) }))
    }
}

impl Recipe for ResignRequest {
    type Reply = ResignResponse;

    fn advance(&mut self, result: Result<Event, Status>) -> Result<Step<ResignResponse>, Status> {
        let Event::Txn(reply) = result.map_err(without_code)? else {
            let leader = required(self.leader.as_ref())?;
            return Ok(Step::Call(Request::Txn(remove(leader.key.clone(), leader.rev))));
        };
        Ok(Step::Reply(ResignResponse { header: reply.header }))
    }
}

fn required(leader: Option<&LeaderKey>) -> Result<&LeaderKey, Status> {
    leader.ok_or(Status::new(Code::Unknown, "\"leader\" field must be provided"))
}

/// Publishes `value` if the leader's key still exists.
fn proclaim<R>(leader: &LeaderKey, value: bytes::Bytes) -> Step<R> {
    let put = pb::PutRequest { key: leader.key.clone(), value, lease: leader.lease, ..Default::default() };
    Step::Call(Request::Txn(pb::TxnRequest {
        compare: vec![created_at(leader.key.clone(), leader.rev)],
        success: vec![op(pb::request_op::Request::RequestPut(put))],
        failure: vec![],
    }))
}

fn check_proclaimed(reply: &pb::TxnResponse) -> Result<(), Status> {
    if reply.succeeded { Ok(()) } else { Err(Status::new(Code::Unknown, "election: not leader")) }
}
