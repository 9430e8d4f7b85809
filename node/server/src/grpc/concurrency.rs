//! Connects the Lock and Election services of `quorate_member::concurrency` to tonic.

use std::sync::Arc;

use axum::Router;
use quorate_api::mvccpb::event::EventType;
use quorate_api::v3electionpb::election_server::{Election, ElectionServer};
use quorate_api::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse, ResignRequest,
    ResignResponse,
};
use quorate_api::v3lockpb::lock_server::{Lock, LockServer};
use quorate_api::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use quorate_api::{etcdserverpb as pb, mvccpb};
use quorate_core::Blob;
use quorate_core::error::Error;
use quorate_core::request::{DeleteRangeRequest, KeyRange};
use quorate_core::store::Need;
use quorate_member::budget::Client;
use quorate_member::concurrency::{self, Campaign, Event, Observe, Recipe, Step};
use quorate_member::lifecycle::{Phase, StreamKind};
use quorate_member::rpc::Rpc;
use quorate_member::service::grant::Grant;
use quorate_member::service::watch;
use quorate_member::status::Status;
use quorate_member::wire::response::key_value;
use tokio::task::JoinHandle;
use tonic::{Request, Response};

use super::stream::Replies;
use super::{Caller, Resources, Server, add_service, wants_leader};
use crate::runtime::WatchStream;
use crate::task;

pub(super) fn routes(router: Router, server: &Arc<Server>) -> Router {
    let (services, bytes_max) = (Arc::new(Services(Arc::clone(server))), server.message_bytes_max());
    let router = add_service(router, &LockServer::from_arc(Arc::clone(&services)).max_decoding_message_size(bytes_max));
    add_service(router, &ElectionServer::from_arc(services).max_decoding_message_size(bytes_max))
}

struct Services(Arc<Server>);

type Answer<T> = Result<Response<T>, tonic::Status>;

impl Services {
    async fn unary<R: Recipe>(&self, request: Request<R>) -> Answer<R::Reply> {
        self.0.catch_up.gate().check_in_service()?;
        let mut call = Call::new(&self.0, request);
        let reply = call.next_reply().await;
        if let Some(cleanup) = call.begin_cleanup() {
            // The request timeout limits this wait.
            let _ = cleanup.await;
        }
        Ok(Response::new(reply?))
    }
}

#[tonic::async_trait]
impl Lock for Services {
    async fn lock(&self, request: Request<LockRequest>) -> Answer<LockResponse> {
        self.unary(request.map(concurrency::Lock::from)).await
    }

    async fn unlock(&self, request: Request<UnlockRequest>) -> Answer<UnlockResponse> {
        self.unary(request).await
    }
}

#[tonic::async_trait]
impl Election for Services {
    async fn campaign(&self, request: Request<CampaignRequest>) -> Answer<CampaignResponse> {
        self.unary(request.map(Campaign::from)).await
    }

    async fn proclaim(&self, request: Request<ProclaimRequest>) -> Answer<ProclaimResponse> {
        self.unary(request).await
    }

    async fn leader(&self, request: Request<LeaderRequest>) -> Answer<LeaderResponse> {
        let caller = Caller::from(&request);
        let reply = self.unary(request).await?.into_inner();
        Ok(Response::new(charge_value(&self.0.resources, self.0.client(&caller), reply).await?))
    }

    type ObserveStream = Replies<LeaderResponse>;

    async fn observe(&self, request: Request<LeaderRequest>) -> Answer<Self::ObserveStream> {
        let wanted = wants_leader(request.metadata().as_ref());
        let mut call = Call::new(&self.0, request.map(Observe::from));
        Ok(Arc::clone(&self.0).run_stream(wanted, 1, |_, sender| async move {
            // Waiting for the client first keeps a slow client from holding the memory of a further reply.
            while let Ok(slot) = sender.reserve().await {
                let reply = tokio::select! {
                    biased;
                    reply = call.next_reply() => reply?,
                    () = sender.closed() => return Ok(()),
                };
                slot.send(Ok(charge_value(&call.server.resources, call.server.client(&call.caller), reply).await?));
            }
            Ok(())
        }))
    }

    async fn resign(&self, request: Request<ResignRequest>) -> Answer<ResignResponse> {
        self.unary(request).await
    }
}

/// Charges the leader's value until tonic encodes it, which waits for the client.
async fn charge_value(
    resources: &Resources,
    client: &Client,
    mut reply: LeaderResponse,
) -> Result<LeaderResponse, Status> {
    if let Some(kv) = &mut reply.kv {
        kv.value = resources.charge_reply(&client.streams(), std::mem::take(&mut kv.value)).await?;
    }
    Ok(reply)
}

/// A running recipe. Dropping it runs the recipe's cleanup, unless the member is draining.
struct Call<R: Recipe> {
    server: Arc<Server>,
    caller: Caller,
    recipe: R,
    watcher: Option<Watcher>,
    has_begun_cleanup: bool,
}

impl<R: Recipe> Call<R> {
    fn new(server: &Arc<Server>, request: Request<R>) -> Self {
        Self {
            server: Arc::clone(server),
            caller: Caller::from(&request),
            recipe: request.into_inner(),
            watcher: None,
            has_begun_cleanup: false,
        }
    }

    /// Starts the recipe's cleanup, at most once. Its task continues if the client leaves.
    fn begin_cleanup(&mut self) -> Option<JoinHandle<()>> {
        if std::mem::replace(&mut self.has_begun_cleanup, true) {
            return None;
        }
        let cleanup = self.recipe.cleanup()?;
        self.server.catch_up.gate().check_in_service().ok()?;
        let (server, caller) = (Arc::clone(&self.server), self.caller.clone());
        Some(task::spawn(async move {
            // If this fails, the key expires with its lease.
            let _ = server.call(&caller, cleanup).await;
        }))
    }

    /// Performs the recipe's steps until it has a reply for the client.
    async fn next_reply(&mut self) -> Result<R::Reply, Status> {
        let Self { server, caller, recipe, watcher, .. } = self;
        let mut result = Ok(Event::Ready);
        loop {
            result = match recipe.advance(result)? {
                Step::Call(request) => call(server, caller, request).await,
                Step::Watch(create) => {
                    watcher.insert(Watcher::new(server, create, recipe.queued_key())).changes(server, caller).await
                }
                Step::AwaitChanges => watcher.as_mut().expect("the recipe has a watcher").changes(server, caller).await,
                Step::Authorize => {
                    let keys = &watcher.as_ref().expect("the recipe has a watcher").keys;
                    server.authorize_read(Rpc::Observe, caller, keys).await.map(|()| Event::Ready)
                }
                Step::Send(reply) | Step::Reply(reply) => return Ok(reply),
            };
        }
    }
}

impl<R: Recipe> Drop for Call<R> {
    fn drop(&mut self) {
        // The clients of a draining member retry elsewhere with the same key. A late delete could remove that key after
        // the retry has acquired the lock.
        if self.server.catch_up.gate().phase() < Phase::Draining {
            self.begin_cleanup();
        }
    }
}

async fn call(server: &Server, caller: &Caller, request: concurrency::Request) -> Result<Event, Status> {
    match request {
        concurrency::Request::Range(request) => server.call(caller, request).await.map(Event::Range),
        concurrency::Request::Delete(request) => server.call(caller, request).await.map(Event::Deleted),
        concurrency::Request::Txn(request) => server.call(caller, request).await.map(Event::Txn),
        concurrency::Request::Grant(request) => server.call(caller, request).await.map(Event::Granted),
    }
}

/// A watch stream with the one watcher of a recipe.
struct Watcher {
    stream: WatchStream,
    keys: KeyRange,
    /// The request with which the client would leave its queue.
    release: Option<DeleteRangeRequest>,
    grant: Grant,
    /// The size of the response that the recipe is handling.
    unread: u64,
}

impl Watcher {
    fn new(server: &Server, create: pb::WatchCreateRequest, queued_key: Option<bytes::Bytes>) -> Self {
        let request = pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
        let (stream, keys) = (server.member.watch(), watch::keys(&request).expect("the request creates a watcher"));
        stream.send(watch::input(stream.id, request).expect("the request creates a watcher"));
        let release = queued_key.map(|key| DeleteRangeRequest { range: KeyRange::Key(Blob(key)), prev_kv: false });
        Self { stream, keys, release, grant: Grant::default(), unread: 0 }
    }

    /// Waits until the watcher has events or is canceled. Fails once `caller` has lost its access.
    async fn changes(&mut self, server: &Server, caller: &Caller) -> Result<Event, Status> {
        let needs = [Need::Read(&self.keys), self.release.as_ref().map_or(Need::Nothing, Need::Delete)];
        let response = loop {
            self.stream.taken(std::mem::take(&mut self.unread));
            let response = tokio::select! {
                why = server.interrupted(StreamKind::Endless, false) => return Err(why.into()),
                why = server.revoked(caller, &mut self.grant, &needs) => return Err(why.into()),
                response = self.stream.next() => response.ok_or(Error::Stopped)?,
            };
            self.unread = response.bytes();
            if response.canceled || !response.events.is_empty() {
                break response;
            }
        };
        server.check_grant(caller, &mut self.grant, &needs)?;
        let events = response.events.iter().map(|delivered| mvccpb::Event {
            r#type: if delivered.event.deleted { EventType::Delete } else { EventType::Put }.into(),
            kv: Some(key_value(delivered.event.kv.clone())),
            prev_kv: None,
        });
        Ok(Event::Watched(pb::WatchResponse {
            header: Some(server.snapshot().state().header_now()),
            canceled: response.canceled,
            events: events.collect(),
            ..Default::default()
        }))
    }
}
