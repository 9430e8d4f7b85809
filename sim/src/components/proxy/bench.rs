//! Drives the proxy's watch streams, and describes their outputs as text.
//!
//! `1/0 k@7` is an event of revision 7 for watcher 0 of client 1. `probe` and `feed` open a stream to a member, and
//! `close` ends one.

use std::collections::BTreeSet;

use prost::Message as _;
use quorate_api::etcdserverpb::watch_request::RequestUnion;
use quorate_api::{etcdserverpb as pb, mvccpb};
use quorate_core::Instant;
use quorate_core::error::Error;
use quorate_member::budget::Client;
use quorate_member::memory::{Hold, Holdings};
use quorate_member::proxy::namespace::Namespace;
use quorate_member::proxy::watch::{ClientId, Config, Input, NEVER, Output, UpstreamId, Watches};
use quorate_member::service::watch::WatchReply;
use quorate_member::status::Status;

use crate::components::Outcome;
use crate::devices::time::MILLI;

/// The memory of the proxy.
pub(super) const MEMORY_BYTES: u64 = 32 << 20;
/// A client with this many bytes of unread replies is full.
pub(super) const UNREAD_BYTES_MAX: u64 = 1 << 20;

pub(super) struct Proxy {
    pub(super) watches: Watches,
    pub(super) holdings: Holdings,
    /// Each stream has a connection from an address of its own.
    connections: Vec<Hold>,
    /// The time in milliseconds.
    now: u64,
    /// The highest revision that the proxy has shown to a client.
    pub(super) newest: i64,
    /// The newest upstream.
    last: UpstreamId,
    /// The times of all progress requests to members.
    pub(super) polls: Vec<u64>,
    /// The clients whose next request the proxy has asked for.
    reading: BTreeSet<u64>,
    /// The stream of the leader monitor, which is left out of the outputs.
    monitor: Option<UpstreamId>,
    /// No member accepts the monitor's stream. Otherwise it is accepted at once.
    pub(super) is_hung: bool,
    outputs: Vec<String>,
}

fn at(millis: u64) -> Instant {
    Instant(millis * MILLI)
}

/// A progress notification that a member sends by itself.
pub(super) fn notification(revision: i64) -> pb::WatchResponse {
    pb::WatchResponse { header: Some(pb::ResponseHeader { revision, ..Default::default() }), ..Default::default() }
}

pub(super) fn progress(revision: i64) -> pb::WatchResponse {
    pb::WatchResponse { watch_id: -1, ..notification(revision) }
}

pub(super) fn created(revision: i64) -> pb::WatchResponse {
    pb::WatchResponse { created: true, ..notification(revision) }
}

pub(super) fn refused(error: Error) -> pb::WatchResponse {
    pb::WatchResponse { canceled: true, cancel_reason: Status::from(error).to_go_string(), ..created(1) }
}

pub(super) fn put(mod_revision: i64) -> pb::WatchResponse {
    let kv = Some(mvccpb::KeyValue { key: "n/k".into(), mod_revision, ..Default::default() });
    pb::WatchResponse { events: vec![mvccpb::Event { kv, ..Default::default() }], ..notification(mod_revision) }
}

/// A request for the keys from `key` to `z`.
pub(super) fn keys(key: &'static str, start_revision: i64) -> pb::WatchCreateRequest {
    let (key, range_end) = (key.into(), "z".into());
    pb::WatchCreateRequest { key, range_end, start_revision, progress_notify: true, ..Default::default() }
}

fn describe(reply: &WatchReply) -> String {
    let pb::ResponseHeader { revision, raft_term, .. } = reply.header.unwrap_or_default();
    match reply.events.first().and_then(|event| mvccpb::Event::decode(&event[..]).ok()?.kv) {
        Some(kv) => format!("{}@{}", kv.key.escape_ascii(), kv.mod_revision),
        None if reply.canceled => "canceled".into(),
        None if reply.created => "created".into(),
        None if raft_term > 0 => format!("progress {revision} in term {raft_term}"),
        None => format!("progress {revision}"),
    }
}

impl Proxy {
    /// Creates a proxy with the streams of clients 1 and 2.
    pub(super) fn new() -> Self {
        let (namespace, holdings) = (Namespace::new("n/"), Holdings::of_proxy(MEMORY_BYTES));
        let config =
            Config { namespace, fragment_bytes: 16, unread_bytes_max: UNREAD_BYTES_MAX, holdings: holdings.clone() };
        let (watches, last) = (Watches::new(config, u64::MAX, at(0)), UpstreamId(0));
        let (connections, now, polls, reading, monitor, is_hung, outputs) = Default::default();
        let mut it =
            Self { watches, holdings, connections, now, newest: 0, last, polls, reading, monitor, is_hung, outputs };
        it.open(1).open(2);
        it
    }

    /// Opens a stream. All streams have the same token, so they can share feeds. Clients with odd numbers require a leader.
    fn open(&mut self, id: u64) -> &mut Self {
        let token = Some("token".into());
        let connection = Client::new(id);
        self.connections.push(self.holdings.connect(&connection, &format!("ip:{id}")).expect("there is room"));
        self.step(Input::Open { client: ClientId(id), connection, token, requires_leader: id % 2 == 1 })
    }

    pub(super) fn step(&mut self, input: Input) -> &mut Self {
        let mut outputs = Vec::new();
        self.watches.step(at(self.now), input, &mut outputs);
        self.watches.check_deep();
        for output in outputs {
            match output {
                Output::Reply(to, it) => self.outputs.push(format!("{}/{} {}", to.0, it.watch_id, describe(&it))),
                Output::End(client, _) => self.outputs.push(format!("{} ends", client.0)),
                Output::ReadRequest(client) => assert!(self.reading.insert(client.0), "{client:?} is read twice"),
                Output::Refused(_) => self.outputs.push("refusal".into()),
                Output::RequestProgress(_) => self.polls.push(self.now),
                Output::Disconnect(id) => self.outputs.extend((self.monitor != Some(id)).then(|| "close".into())),
                Output::Connect(id, it) if it.token.is_none() => {
                    self.monitor = Some(id);
                    if !self.is_hung {
                        self.step(Input::Accepted(id));
                    }
                }
                Output::Connect(id, it) => {
                    let start = it.create.start_revision;
                    self.outputs.push(if start == NEVER { "probe".into() } else { format!("feed {start}") });
                    self.last = id;
                }
            }
        }
        self
    }

    pub(super) fn wait(&mut self, span: u64) -> &mut Self {
        let until = self.now + span;
        while self.watches.deadline() <= at(until) {
            self.now = self.now.max(self.watches.deadline().0 / MILLI);
            assert!(self.step(Input::Wake).watches.deadline() > at(self.now), "a timer of the proxy stays due");
        }
        self.now = until;
        self
    }

    pub(super) fn request(&mut self, client: u64, request: RequestUnion) -> &mut Self {
        assert!(self.reading.remove(&client), "the proxy does not read from client {client}");
        let request = pb::WatchRequest { request_union: Some(request) };
        self.step(Input::Request { client: ClientId(client), request, newest: self.newest })
    }

    pub(super) fn create(&mut self, client: u64, create: pb::WatchCreateRequest) -> &mut Self {
        self.request(client, RequestUnion::CreateRequest(create))
    }

    /// Creates a watcher while the store is at revision 5, and returns the newest upstream.
    pub(super) fn watch(&mut self, client: u64, create: pb::WatchCreateRequest) -> UpstreamId {
        self.create(client, create).answer(created(5)).answer(created(5)).outputs.clear();
        self.last
    }

    pub(super) fn send(&mut self, upstream: UpstreamId, response: pb::WatchResponse) -> &mut Self {
        self.step(Input::Response(upstream, response))
    }

    pub(super) fn answer(&mut self, response: pb::WatchResponse) -> &mut Self {
        self.send(self.last, response)
    }

    pub(super) fn fail(&mut self, error: Error) -> &mut Self {
        self.step(Input::Ended(self.last, error.into()))
    }

    /// Requires these outputs since the last check. Outputs to clients are listed first.
    #[track_caller]
    pub(super) fn gives(&mut self, expected: &str) -> Outcome {
        self.outputs.sort_by_key(|output| output.starts_with(char::is_alphabetic));
        let caller = std::panic::Location::caller();
        same!("the proxy's outputs at {caller}", std::mem::take(&mut self.outputs).join(", "), expected);
        Ok(())
    }
}
