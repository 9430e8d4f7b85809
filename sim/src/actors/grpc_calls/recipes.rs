//! The member's Lock and Election services, with encoded requests and replies.

use std::collections::VecDeque;

use bytes::Bytes;
use prost::Message;
use quorate_api::etcdserverpb as pb;
use quorate_api::v3electionpb::{CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest};
use quorate_api::v3lockpb::{LockRequest, UnlockRequest};
use quorate_member::concurrency::{Campaign, Event, Lock, Observe, Recipe, Request, Step};
use quorate_member::rpc::Rpc;
use quorate_member::status::Status;

use crate::plan::call::decode;
use crate::plan::wire::message;

/// The next action of a [`RunningRecipe`].
pub(super) enum Action {
    Request(Rpc, Bytes),
    /// Replace the call's watch stream, and send this request on the new one.
    Watch(pb::WatchRequest),
    Wait,
    Send(Bytes),
    Reply(Bytes),
}

/// A recipe of any method.
pub(super) trait RunningRecipe {
    /// Returns the next action, or the status that ends the call.
    fn next_action(&mut self) -> Result<Action, Status>;

    /// Takes the answer to the last [`Action::Request`].
    fn answered(&mut self, answer: Result<Bytes, Status>);

    /// Takes a response from the current watch stream.
    fn watched(&mut self, response: pb::WatchResponse);

    /// See [`Recipe::cleanup`].
    fn cleanup(&self) -> Option<pb::TxnRequest>;
}

/// Starts the recipe for a request. Returns `None` if `rpc` belongs to another service.
pub(super) fn start(rpc: Rpc, request: Bytes) -> Result<Option<Box<dyn RunningRecipe>>, Status> {
    Ok(Some(match rpc {
        Rpc::Lock => run(Lock::from(decode::<LockRequest>(request)?)),
        Rpc::Unlock => run(decode::<UnlockRequest>(request)?),
        Rpc::Campaign => run(Campaign::from(decode::<CampaignRequest>(request)?)),
        Rpc::Proclaim => run(decode::<ProclaimRequest>(request)?),
        Rpc::Leader => run(decode::<LeaderRequest>(request)?),
        Rpc::Observe => run(Observe::from(decode::<LeaderRequest>(request)?)),
        Rpc::Resign => run(decode::<ResignRequest>(request)?),
        _ => return Ok(None),
    }))
}

fn run(recipe: impl Recipe + 'static) -> Box<dyn RunningRecipe> {
    let (watcher, responses) = Default::default();
    Box::new(Running { recipe, result: Some(Ok(Event::Ready)), decode_reply: |_| Event::Ready, watcher, responses })
}

struct Running<R> {
    recipe: R,
    /// The result of the last step, unless that step waits for the watcher.
    result: Option<Result<Event, Status>>,
    decode_reply: fn(Bytes) -> Event,
    watcher: pb::WatchCreateRequest,
    responses: VecDeque<pb::WatchResponse>,
}

impl<R: Recipe> RunningRecipe for Running<R> {
    fn next_action(&mut self) -> Result<Action, Status> {
        while let Some(result) = self.result.take().or_else(|| Some(Ok(Event::Watched(self.responses.pop_front()?)))) {
            return Ok(match self.recipe.advance(result)? {
                Step::Call(Request::Range(it)) => self.request(Rpc::Range, &it, |it| Event::Range(message(it))),
                Step::Call(Request::Delete(it)) => {
                    self.request(Rpc::DeleteRange, &it, |it| Event::Deleted(message(it)))
                }
                Step::Call(Request::Txn(it)) => self.request(Rpc::Txn, &it, |it| Event::Txn(message(it))),
                Step::Call(Request::Grant(it)) => self.request(Rpc::LeaseGrant, &it, |it| Event::Granted(message(it))),
                Step::Watch(create) => {
                    (self.watcher, self.responses) = (create.clone(), VecDeque::new());
                    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
                    Action::Watch(pb::WatchRequest { request_union })
                }
                Step::AwaitChanges => continue,
                // A local count of the keys needs the same permission.
                Step::Authorize => {
                    let pb::WatchCreateRequest { key, range_end, .. } = self.watcher.clone();
                    let count =
                        pb::RangeRequest { key, range_end, serializable: true, count_only: true, ..Default::default() };
                    self.request(Rpc::Range, &count, |_| Event::Ready)
                }
                Step::Send(reply) => {
                    self.result = Some(Ok(Event::Ready));
                    Action::Send(reply.encode_to_vec().into())
                }
                Step::Reply(reply) => Action::Reply(reply.encode_to_vec().into()),
            });
        }
        Ok(Action::Wait)
    }

    fn answered(&mut self, answer: Result<Bytes, Status>) {
        self.result = Some(answer.map(self.decode_reply));
    }

    fn watched(&mut self, response: pb::WatchResponse) {
        if response.canceled || !response.events.is_empty() {
            self.responses.push_back(response);
        }
    }

    fn cleanup(&self) -> Option<pb::TxnRequest> {
        self.recipe.cleanup()
    }
}

impl<R> Running<R> {
    fn request(&mut self, rpc: Rpc, request: &impl Message, decode_reply: fn(Bytes) -> Event) -> Action {
        self.decode_reply = decode_reply;
        Action::Request(rpc, request.encode_to_vec().into())
    }
}
