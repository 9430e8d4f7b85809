//! Sends every route to every port, under all four combinations of v2 and v3 authentication.
//!
//! The two APIs have separate users but share one store. The test therefore does not predict each reply. It plants a
//! secret in each API, and checks which ports reveal or change it for each caller.
//!
//! Callers with credentials use only the first client port, unless `QUORATE_PERMISSIONS` is `all`.

mod client;
mod routes;

use std::collections::BTreeSet;

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::auth_client::AuthClient;
use tempfile::TempDir;

use self::client::{Client, Protocol};
use self::routes::{KEY, Route, TARGET};
use crate::auth::{secured, unary};
use crate::process::{Node, cluster, free_port, start_all};
use crate::proxy::Proxy;

const V2_SECRET: &str = "the-secret-of-the-second-api";
const V3_SECRET: &str = "the-secret-of-the-third-api";
/// The start of a password hash with the cost that the members use.
const HASH: &str = "$2a$04$";
const QUOTA_BYTES: usize = 400_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Port {
    /// A client port that serves gRPC and plain HTTP.
    Client,
    /// The client port of a member that has `--listen-client-http-urls`.
    Grpc,
    Http,
    Metrics,
    Peer,
    TcpGateway,
    GrpcProxy,
    NamespaceProxy,
    ProxyMetrics,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Caller {
    Anonymous,
    WrongPassword,
    /// A v2 user without roles.
    V2User,
    V2Root,
    /// A v3 user without roles.
    V3User,
    V3Root,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Effect {
    ReadsV2,
    WritesV2,
    ReadsV3,
    WritesV3,
    TakesBackup,
    /// No reply other than a backup may contain a password hash.
    ReadsHash,
}

/// Two members with all kinds of ports, and the proxies in front of the first member.
struct Site {
    has_v2_auth: bool,
    has_v3_auth: bool,
    ports: Vec<(Port, u16)>,
    nodes: Vec<Node>,
    _proxies: [Proxy; 3],
    _folder: TempDir,
}

impl Site {
    async fn start(has_v2_auth: bool, has_v3_auth: bool) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mut nodes = cluster(folder.path(), 2);
        let [http, metrics, proxy_metrics] = [(); 3].map(|()| free_port());
        let url = |port| format!("http://127.0.0.1:{port}");
        nodes[0].flag("--listen-metrics-urls", &url(metrics));
        nodes[1].flag("--listen-client-http-urls", &url(http));
        for node in &mut nodes {
            node.add_flags(&["--enable-v2", "--enable-pprof", "--enable-console", "--bcrypt-cost=4"]);
            node.flag("--election-timeout", "2000");
            node.flag("--quota-backend-bytes", &QUOTA_BYTES.to_string());
        }
        start_all(&mut nodes);
        let proxies = [
            Proxy::start(folder.path(), "gateway", "ready to proxy client requests", &nodes[..1], &[]),
            Proxy::grpc(folder.path(), &nodes[..1], &["--metrics-addr", &url(proxy_metrics)]),
            Proxy::grpc(folder.path(), &nodes[..1], &["--namespace=app/"]),
        ];
        let ports = vec![
            (Port::Client, nodes[0].client_port),
            (Port::Grpc, nodes[1].client_port),
            (Port::Http, http),
            (Port::Metrics, metrics),
            (Port::Peer, nodes[0].peer_port),
            (Port::TcpGateway, proxies[0].port),
            (Port::GrpcProxy, proxies[1].port),
            (Port::NamespaceProxy, proxies[2].port),
            (Port::ProxyMetrics, proxy_metrics),
        ];
        let site = Self { has_v2_auth, has_v3_auth, ports, nodes, _proxies: proxies, _folder: folder };
        site.fill().await;
        site
    }

    async fn fill(&self) {
        assert_eq!(self.v2(&format!("PUT /v2/keys/{KEY}?value={V2_SECRET}"), "").await, 201);
        let put = pb::PutRequest { key: KEY.into(), value: V3_SECRET.into(), ..Default::default() };
        unary(self.nodes[0].channel().await, "", put).await.unwrap();
        if self.has_v2_auth {
            for name in ["root", "user"] {
                let user = format!(r#"{{"user":"{name}","password":"v2"}}"#);
                assert_eq!(self.v2(&format!("PUT /v2/auth/users/{name}"), &user).await, 201);
            }
            assert_eq!(self.v2("PUT /v2/auth/enable", "").await, 200);
            assert_eq!(self.v2("DELETE /v2/auth/roles/guest", "").await, 200);
        }
        if self.has_v3_auth {
            secured(&self.nodes).await;
        }
        // A linearizable read makes the second member catch up.
        let range = pb::RangeRequest { key: KEY.into(), ..Default::default() };
        unary(self.nodes[1].channel().await, &self.authorization(Caller::V3Root).await, range).await.unwrap();
    }

    /// Sends a request as v2's root, and returns its status.
    async fn v2(&self, request: &str, body: &str) -> u16 {
        let mut client = Client::new(self.nodes[0].client_port, self.authorization(Caller::V2Root).await);
        client.send(Protocol::Http1, &Route::plain(request, body)).await.0
    }

    /// Returns the caller's `Authorization` header, which is empty if the caller has none.
    async fn authorization(&self, caller: Caller) -> String {
        let name = match caller {
            Caller::WrongPassword => return client::basic("root:wrong"),
            Caller::V2User => return client::basic("user:v2"),
            Caller::V2Root if self.has_v2_auth => return client::basic("root:v2"),
            Caller::V2Root => return client::basic("root:root-password"),
            Caller::V3User if self.has_v3_auth => "nothing",
            Caller::V3Root if self.has_v3_auth => "root",
            _ => return String::new(),
        };
        let request = pb::AuthenticateRequest { name: name.into(), password: format!("{name}-password") };
        AuthClient::new(self.nodes[0].channel().await).authenticate(request).await.unwrap().into_inner().token
    }

    fn callers(&self) -> Vec<Caller> {
        let v2 = [Caller::WrongPassword, Caller::V2User, Caller::V2Root].into_iter().filter(|_| self.has_v2_auth);
        let v3 = [Caller::V3User, Caller::V3Root].into_iter().filter(|_| self.has_v3_auth);
        v2.chain(v3).chain([Caller::Anonymous]).collect()
    }

    /// Returns the effects that the manual promises for `caller` on `port`.
    fn expected(&self, port: Port, caller: Caller) -> BTreeSet<Effect> {
        let serves_v2 = matches!(port, Port::Client | Port::Http | Port::TcpGateway);
        let serves_v3 = serves_v2 || matches!(port, Port::Grpc | Port::GrpcProxy);
        let may_use_v2 = !(self.has_v2_auth || self.has_v3_auth) || caller == Caller::V2Root;
        let may_use_v3 = !self.has_v3_auth || caller == Caller::V3Root;
        let may_back_up = if self.has_v3_auth { may_use_v3 } else { may_use_v2 };
        let effects = [
            (Effect::ReadsV2, serves_v2 && may_use_v2),
            (Effect::WritesV2, serves_v2 && may_use_v2),
            (Effect::ReadsV3, serves_v3 && may_use_v3),
            (Effect::WritesV3, serves_v3 && may_use_v3),
            (Effect::TakesBackup, serves_v3 && may_back_up),
        ];
        effects.into_iter().filter_map(|(effect, applies)| applies.then_some(effect)).collect()
    }

    /// Sends all routes to `port`, and returns the effects that they had.
    async fn observed(&self, port: u16, caller: Caller, routes: &[Route]) -> BTreeSet<Effect> {
        let (mut client, mut effects) = (Client::new(port, self.authorization(caller).await), BTreeSet::new());
        // Root may disable its own API's authentication. For all other callers, the attempt must have no effect.
        let is_permitted_change = |route: &&Route| match caller {
            Caller::V2Root => route.disables_v2_auth(),
            Caller::V3Root => route.disables_v3_auth(),
            _ => false,
        };
        for route in routes.iter().filter(|route| !is_permitted_change(route)) {
            for protocol in route.protocols() {
                let (_, body) = client.send(*protocol, route).await;
                let secrets = [(V2_SECRET, Effect::ReadsV2), (V3_SECRET, Effect::ReadsV3), (HASH, Effect::ReadsHash)];
                let found = secrets.into_iter().filter(|(secret, _)| client::reveals(&body, secret));
                effects.extend(found.map(|(_, effect)| if route.is_backup() { Effect::TakesBackup } else { effect }));
            }
        }
        let deleted = self.v2(&format!("DELETE /v2/keys/{TARGET}"), "").await;
        effects.extend((deleted != 404).then_some(Effect::WritesV2));
        let delete = pb::DeleteRangeRequest { key: TARGET.into(), ..Default::default() };
        let reply = unary(self.nodes[0].channel().await, &self.authorization(Caller::V3Root).await, delete).await;
        effects.extend((reply.unwrap().deleted > 0).then_some(Effect::WritesV3));
        effects
    }

    /// Fills the quota with v2 keys, and returns whether a larger v3 put still succeeds.
    async fn v3_survives_a_full_v2(&self) -> bool {
        let value = "x".repeat(QUOTA_BYTES / 10);
        let mut last = 0;
        for number in 0..10 {
            last = self.v2(&format!("PUT /v2/keys/{number}?value={value}"), "").await;
        }
        assert_eq!(last, 500, "the quota limits v2 writes");
        let put = pb::PutRequest { key: TARGET.into(), value: value.repeat(2).into(), ..Default::default() };
        unary(self.nodes[0].channel().await, &self.authorization(Caller::V3Root).await, put).await.is_ok()
    }
}

async fn check(has_v2_auth: bool, has_v3_auth: bool) {
    let (site, routes) = (Site::start(has_v2_auth, has_v3_auth).await, routes::all());
    let is_complete = std::env::var("QUORATE_PERMISSIONS").is_ok_and(|value| value == "all");
    let mut wrong = Vec::new();
    for caller in site.callers() {
        let ports = if is_complete || caller == Caller::Anonymous { &site.ports[..] } else { &site.ports[..1] };
        for &(port, number) in ports {
            let (observed, expected) = (site.observed(number, caller, &routes).await, site.expected(port, caller));
            if observed != expected {
                wrong.push(format!("{caller:?} on {port:?}: {observed:?} instead of {expected:?}"));
            }
        }
    }
    if site.v3_survives_a_full_v2().await != has_v3_auth {
        wrong.push("v2 data must count for v3 writes exactly while v3 authentication is disabled".to_owned());
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: calls every route as every user"]
async fn without_authentication() {
    check(false, false).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: calls every route as every user"]
async fn with_only_v2_authentication() {
    check(true, false).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: calls every route as every user"]
async fn with_only_v3_authentication() {
    check(false, true).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: it calls every route on every port"]
async fn with_both_authentications() {
    check(true, true).await;
}
