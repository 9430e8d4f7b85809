//! The methods of the Lock service.

use quorate_api::etcdserverpb as pb;
use quorate_api::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};

use super::queue::QueuedKey;
use super::{Event, Recipe, Request, Step, without_code};
use crate::status::{Code, Status};

/// A call that waits until its client holds a lock.
#[derive(Debug)]
pub struct Lock {
    queued: QueuedKey,
    /// The wait is over. The key is being read again, because its lease may have expired meanwhile.
    is_verifying: bool,
}

impl From<LockRequest> for Lock {
    fn from(LockRequest { name, lease }: LockRequest) -> Self {
        Self { queued: QueuedKey { name, lease, ..QueuedKey::default() }, is_verifying: false }
    }
}

impl Recipe for Lock {
    type Reply = LockResponse;

    fn advance(&mut self, result: Result<Event, Status>) -> Result<Step<LockResponse>, Status> {
        let queued = &mut self.queued;
        let header = match result.map_err(without_code)? {
            Event::Range(own) if self.is_verifying => {
                if !own.kvs.iter().any(|kv| kv.create_revision == queued.revision) {
                    return Err(Status::new(Code::Unknown, "mutex: session is expired"));
                }
                own.header
            }
            event => match queued.advance(event) {
                Some(step) => return Ok(step),
                None if queued.was_first => queued.header,
                None => {
                    self.is_verifying = true;
                    let own = pb::RangeRequest { key: queued.key(), ..Default::default() };
                    return Ok(Step::Call(Request::Range(own)));
                }
            },
        };
        queued.is_kept = true;
        Ok(Step::Reply(LockResponse { header, key: queued.key() }))
    }

    fn queued_key(&self) -> Option<bytes::Bytes> {
        Some(self.queued.key())
    }

    fn cleanup(&self) -> Option<pb::TxnRequest> {
        self.queued.cleanup()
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
