//! The `Observe` call of the election service. It streams each leader and each proclaimed value in order.

use quorate_api::etcdserverpb as pb;
use quorate_api::mvccpb::KeyValue;
use quorate_api::v3electionpb::LeaderResponse;
use quorate_core::Blob;
use quorate_core::error::Error;
use quorate_core::request::KeyRange;
use quorate_core::rows::Rows;
use quorate_core::store::Need;
use quorate_member::service::Access;
use quorate_member::status::{Code, Status};
use quorate_member::wire::response::key_value;

use super::queue::{oldest, prefix_end, watch_from};
use super::stream::Sender;
use super::{Caller, Server};

/// One client's view of an election.
pub(super) struct ElectionObserver<'a, S> {
    server: &'a Server<S>,
    caller: &'a Caller,
    prefix: &'a [u8],
    replies: &'a Sender<LeaderResponse>,
    /// The oldest key under the prefix, if there is one.
    leader: Option<KeyValue>,
}

impl<'a, S: Rows + Send + Sync + 'static> ElectionObserver<'a, S> {
    pub(super) fn new(
        server: &'a Server<S>,
        caller: &'a Caller,
        prefix: &'a [u8],
        replies: &'a Sender<LeaderResponse>,
    ) -> Self {
        Self { server, caller, prefix, replies, leader: None }
    }

    /// Serves the call until it fails. A client that is slower than compaction skips to the current leader.
    pub(super) async fn run(mut self) -> Result<(), Status> {
        loop {
            let reply = self.server.call(self.caller, oldest(self.prefix)).await?;
            let revision = reply.header.map_or(0, |header| header.revision);
            self.update(reply.kvs.into_iter().next(), revision).await?;
            self.follow(revision).await?;
        }
    }

    /// Sends the changes of the leader after `revision`. Returns `Ok` if the history that it needs is compacted.
    async fn follow(&mut self, mut revision: i64) -> Result<(), Status> {
        let range = KeyRange::Bounded { start: Blob::copy(self.prefix), end: prefix_end(self.prefix).into() };
        let mut watch = watch_from(self.server, range.clone(), revision + 1, false);
        while let Some(response) = watch.next().await {
            if response.canceled {
                return Ok(());
            }
            self.server.authorize(self.caller, Access::State(Need::Read(&range))).await?;
            for event in response.events.iter().map(|delivered| &delivered.event) {
                let changed = event.kv.mod_revision.0;
                let is_of_leader = self.leader.as_ref().map(|leader| leader.key == event.kv.key.0);
                if changed <= revision || is_of_leader == Some(false) {
                    continue;
                }
                let leader = if is_of_leader == Some(true) && !event.deleted {
                    Some(key_value(event.kv.clone()))
                } else {
                    // The read also covers the other events of this revision.
                    let read = pb::RangeRequest { revision: changed, serializable: true, ..oldest(self.prefix) };
                    match self.server.call(self.caller, read).await {
                        Ok(reply) => reply.kvs.into_iter().next(),
                        Err(status) if status.code == Code::OutOfRange => return Ok(()),
                        Err(status) => return Err(status),
                    }
                };
                revision = changed;
                self.update(leader, revision).await?;
            }
            watch.taken(response.bytes());
        }
        Err(Error::Stopped.into())
    }

    /// Records the leader as of `revision`, and sends it unless the client already has it.
    async fn update(&mut self, leader: Option<KeyValue>, revision: i64) -> Result<(), Status> {
        if leader.is_some() && leader != self.leader {
            let header = pb::ResponseHeader { revision, ..self.server.snapshot().state().header_now() };
            let reply = LeaderResponse { header: Some(header), kv: leader.clone() };
            self.replies.send(Ok(reply)).await.map_err(|_| Status::new(Code::Cancelled, "context canceled"))?;
        }
        self.leader = leader;
        Ok(())
    }
}
