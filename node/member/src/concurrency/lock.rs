//! The methods of the Lock service.

use bytes::Bytes;
use quorate_api::etcdserverpb as pb;
use quorate_api::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};

use super::queue::QueuedKey;
use super::{Event, Recipe, Request, Step, without_code};
use crate::status::Status;

/// A call that waits until its client holds a lock.
#[derive(Debug)]
pub struct Lock(QueuedKey);

impl From<LockRequest> for Lock {
    fn from(LockRequest { name, lease }: LockRequest) -> Self {
        Self(QueuedKey::new(name, lease, Bytes::new()))
    }
}

impl Recipe for Lock {
    type Reply = LockResponse;

    fn advance(&mut self, result: Result<Event, Status>) -> Result<Step<LockResponse>, Status> {
        let queued = &mut self.0;
        if let Some(step) = queued.advance(result.map_err(without_code)?)? {
            return Ok(step);
        }
        queued.is_kept = true;
        Ok(Step::Reply(LockResponse { header: queued.latest_header.or(queued.header), key: queued.key() }))
    }

    fn queued_key(&self) -> Option<Bytes> {
        Some(self.0.key())
    }

    fn cleanup(&self) -> Option<pb::TxnRequest> {
        self.0.cleanup()
    }
}

impl Recipe for UnlockRequest {
    type Reply = UnlockResponse;

    fn advance(&mut self, result: Result<Event, Status>) -> Result<Step<UnlockResponse>, Status> {
        Ok(match result.map_err(without_code)? {
            Event::Deleted(reply) => Step::Reply(UnlockResponse { header: reply.header }),
            _ => Step::Call(Request::Delete(pb::DeleteRangeRequest { key: self.key.clone(), ..Default::default() })),
        })
    }
}
