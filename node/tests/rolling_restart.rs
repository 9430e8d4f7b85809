//! During a rolling restart of real members under load, no call fails and no watch loses an event.
//!
//! `QUORATE_ROLLING_ROUNDS` sets how many times each member is restarted. The default is 1.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::auth_client::AuthClient;
use quorate_api::etcdserverpb::kv_client::KvClient;
use quorate_api::etcdserverpb::watch_client::WatchClient;
use quorate_api::grpc::health::v1::HealthCheckRequest;
use quorate_api::grpc::health::v1::health_check_response::ServingStatus;
use quorate_api::grpc::health::v1::health_client::HealthClient;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_stream::StreamExt as _;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

use crate::calls::{create_watch, requiring_leader};
use crate::process::{Node, cluster, start_all, wait_for};

const WRITERS: usize = 6;
/// The key that is written last. Watchers stop when they see it.
const LAST_KEY: &str = "k/last";
/// The error of a channel that would have to connect a second time.
const CONNECTION_USED: &str = "the channel's only connection has ended";

/// A client of all members. Like gRPC's own clients, it repeats a call only if HTTP/2 proves that no member has seen it.
struct Client {
    ports: Vec<u16>,
    next: usize,
    has_password: bool,
    connection: Option<(Channel, Option<String>)>,
}

impl Client {
    fn new(nodes: &[Node], first: usize, has_password: bool) -> Self {
        Self { ports: nodes.iter().map(|node| node.client_port).collect(), next: first, has_password, connection: None }
    }

    /// Returns the present connection and its token, or connects to the next member that is healthy.
    async fn connection(&mut self) -> (Channel, Option<String>) {
        while self.connection.is_none() {
            let port = self.ports[self.next % self.ports.len()];
            self.next += 1;
            let Some(channel) = connect_if_serving(port).await else {
                tokio::time::sleep(Duration::from_millis(10)).await;
                continue;
            };
            if !self.has_password {
                self.connection = Some((channel, None));
                break;
            }
            let login = pb::AuthenticateRequest { name: "root".into(), password: "secret".into() };
            match AuthClient::new(channel.clone()).authenticate(login).await {
                Ok(reply) => self.connection = Some((channel, Some(reply.into_inner().token))),
                Err(status) => assert!(is_unsent(&status), "a login failed: {status:?}"),
            }
        }
        self.connection.clone().expect("the loop has connected")
    }

    /// Makes a call that requires a leader, as Kubernetes does. Panics if the call fails.
    async fn call<Q, R, F>(&mut self, message: impl Fn() -> Q, send: impl Fn(Channel, Request<Q>) -> F) -> R
    where
        F: Future<Output = Result<tonic::Response<R>, Status>>,
    {
        loop {
            let (channel, token) = self.connection().await;
            let mut request = requiring_leader(message());
            if let Some(token) = token {
                request.metadata_mut().insert("token", token.parse().unwrap());
            }
            match send(channel, request).await {
                Ok(reply) => return reply.into_inner(),
                Err(status) => assert!(is_unsent(&status), "a call failed: {status:?}"),
            }
            self.connection = None;
        }
    }

    async fn put(&mut self, key: &str) {
        let put = || pb::PutRequest { key: key.to_owned().into(), ..Default::default() };
        self.call(put, async |channel, request| KvClient::new(channel).put(request).await).await;
    }

    async fn count(&mut self, key: &str) -> i64 {
        let get = || pb::RangeRequest { key: key.to_owned().into(), ..Default::default() };
        self.call(get, async |channel, request| KvClient::new(channel).range(request).await).await.count
    }
}

/// Opens a channel that never reconnects, if the member at `port` reports that it serves.
async fn connect_if_serving(port: u16) -> Option<Channel> {
    let socket = TcpStream::connect(("127.0.0.1", port)).await.ok()?;
    socket.set_nodelay(true).ok()?;
    let mut socket = Some(TokioIo::new(socket));
    let once = tower::service_fn(move |_| std::future::ready(socket.take().ok_or(io::Error::other(CONNECTION_USED))));
    let channel = Endpoint::from_static("http://member").connect_with_connector(once).await.ok()?;
    let health = HealthClient::new(channel.clone()).check(HealthCheckRequest::default()).await.ok()?;
    (health.get_ref().status() == ServingStatus::Serving).then_some(channel)
}

/// Whether the call never left the client, or GOAWAY has said that the member did not take it.
fn is_unsent(status: &Status) -> bool {
    let text = format!("{status:?}");
    [CONNECTION_USED, "NO_ERROR, Remote", "hyper::Error(Canceled"].iter().any(|sign| text.contains(sign))
}

/// Writes new keys and reads them back until `is_over`. Returns the keys.
async fn write(mut client: Client, number: usize, puts: Arc<AtomicU64>, is_over: Arc<AtomicBool>) -> Vec<String> {
    let mut keys = Vec::new();
    while !is_over.load(Ordering::Relaxed) {
        let key = format!("k/{number}/{}", keys.len());
        client.put(&key).await;
        assert_eq!(client.count(&key).await, 1, "{key}");
        keys.push(key);
        puts.fetch_add(1, Ordering::Relaxed);
    }
    keys
}

/// Watches all keys up to [`LAST_KEY`], and returns them in the order of their events. Like etcd's client, it resumes only
/// after an Unavailable that does not report a missing leader.
async fn watch(mut client: Client) -> Vec<String> {
    let mut keys = Vec::new();
    loop {
        let start_revision = 2 + i64::try_from(keys.len()).unwrap();
        let create =
            pb::WatchCreateRequest { key: "k/".into(), range_end: "k0".into(), start_revision, ..Default::default() };
        let create = create_watch(create);
        let requests = || tokio_stream::iter([create.clone()]).chain(tokio_stream::pending());
        let mut stream =
            client.call(requests, async |channel, request| WatchClient::new(channel).watch(request).await).await;
        let end = loop {
            let response = match stream.message().await {
                Ok(response) => response.expect("a watch stream ends with a status"),
                Err(status) => break status,
            };
            assert!(!response.canceled, "{response:?}");
            keys.extend(response.events.into_iter().map(|it| String::from_utf8(it.kv.unwrap().key.into()).unwrap()));
            if keys.last().is_some_and(|key| key == LAST_KEY) {
                return keys;
            }
        };
        assert_eq!((end.code(), end.message()), (Code::Unavailable, "etcdserver: server stopped"));
        client.connection = None;
    }
}

async fn enable_authentication(node: &Node) {
    let mut auth = AuthClient::new(node.channel().await);
    let root = pb::AuthUserAddRequest { name: "root".into(), password: "secret".into(), ..Default::default() };
    auth.user_add(root).await.unwrap();
    auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() }).await.unwrap();
    auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
}

async fn restart_under_load(has_password: bool) {
    let rounds = std::env::var("QUORATE_ROLLING_ROUNDS").map_or(1, |rounds| rounds.parse().expect("a number"));
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = cluster(folder.path(), 3);
    for node in &mut nodes {
        // A long election timeout keeps a busy machine from causing elections of its own.
        node.add_flags(&["--bcrypt-cost=4", "--election-timeout=2000"]);
    }
    start_all(&mut nodes);
    if has_password {
        enable_authentication(&nodes[0]).await;
    }
    let (puts, is_over) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    let (mut writers, mut watchers) = (JoinSet::new(), JoinSet::new());
    for number in 0..WRITERS {
        writers.spawn(write(Client::new(&nodes, number, has_password), number, puts.clone(), is_over.clone()));
    }
    for number in 0..nodes.len() {
        watchers.spawn(watch(Client::new(&nodes, number, has_password)));
    }
    for member in (0..rounds).flat_map(|_| 0..3) {
        let enough = puts.load(Ordering::Relaxed) + 20;
        wait_for("the writers make no progress", &nodes[member], async || {
            assert!(writers.try_join_next().is_none() && watchers.try_join_next().is_none(), "a client has failed");
            puts.load(Ordering::Relaxed) >= enough
        })
        .await;
        assert_eq!(nodes[member].terminate().0, Some(143));
        nodes[member].start_and_wait();
    }
    is_over.store(true, Ordering::Relaxed);
    let mut written: BTreeSet<String> = writers.join_all().await.into_iter().flatten().collect();
    Client::new(&nodes, 0, has_password).put(LAST_KEY).await;
    written.insert(LAST_KEY.to_owned());
    for mut seen in watchers.join_all().await {
        seen.sort();
        assert!(seen.iter().eq(&written), "{} events for {} puts", seen.len(), written.len());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_authentication() {
    restart_under_load(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_authentication() {
    restart_under_load(true).await;
}
