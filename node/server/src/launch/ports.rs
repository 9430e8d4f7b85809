//! Binds the ports of a member, and later serves them.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use quorate_member::service::cluster::members;
use quorate_member::url::{Address, Url};
use quorate_system::access;
use tokio::task::JoinSet;
use tracing::info;

use super::{LaunchError, setup};
use crate::config::{MemberConfig, Tls};
use crate::grpc::Server;
use crate::listener::browser::{ClientUrls, Guard};
use crate::listener::{self, Listener, Routes, Security, Tuning};
use crate::peer::Directory;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::metrics::certificates::Source;
use crate::v2::{self, V2};
use crate::{console, http};

type Listeners = Vec<(Listener, Security)>;

/// The bound ports of a member. They accept no connections until [`Ports::serve`] is called.
pub(super) struct Ports {
    peer: Listeners,
    client: Listeners,
    /// If there are ports for HTTP requests, the client ports serve only gRPC.
    http: Listeners,
    metrics: Listeners,
}

impl Ports {
    pub(super) async fn bind(config: &MemberConfig) -> Result<Self, LaunchError> {
        Ok(Self {
            peer: listen(&config.listen_peer_urls, &config.peer_tls, config.reuses_ports).await?,
            client: listen(&config.listen_client_urls, &config.client_tls, config.reuses_ports).await?,
            http: listen(&config.listen_client_http_urls, &config.client_tls, config.reuses_ports).await?,
            metrics: listen(&config.listen_metrics_urls, &config.client_tls, config.reuses_ports).await?,
        })
    }

    /// Adds the certificates of the ports to the metrics that report their expiry.
    pub(super) fn report_certificates(&self, metrics: &Metrics) {
        let tls = |listeners: &Listeners| listeners.iter().find_map(|(_, security)| security.tls());
        let client_ports = [tls(&self.client), tls(&self.http), tls(&self.metrics)];
        metrics.certificates.add(client_ports.into_iter().flatten().flat_map(Source::of_client_port));
        metrics.certificates.add(tls(&self.peer).map(Source::PeerServer));
    }

    /// Adds the tasks that serve peers and metrics to `servers`, and returns the tasks that serve clients.
    pub(super) fn serve(
        self,
        config: &MemberConfig,
        server: &Arc<Server>,
        v2: &Arc<V2>,
        directory: &Arc<Directory>,
        peer_routes: &Router,
        servers: &mut JoinSet<()>,
    ) -> JoinSet<()> {
        for (listener, security) in self.peer {
            info!(address = listener.address(), "serving peer traffic");
            servers.spawn(listener::serve_peers(listener, security, peer_routes.clone()));
        }
        let mut client_servers = JoinSet::new();
        let guard = Guard::of_member(&config.plain.browser_access, client_urls(server));
        if !self.metrics.is_empty() {
            server.metrics.quotas.hide_prefixes();
        }
        let routes = client_routes(config, server, v2, directory, !self.http.is_empty());
        for ((traffic, routes), listeners) in routes.into_iter().zip([self.client, self.http]) {
            for (listener, security) in listeners {
                let address = listener.address();
                let security = security.with_http(traffic != "grpc").guarded_by(guard.clone().for_clients());
                if security.is_plain() {
                    let readable = format!("serving client traffic without TLS address={address}");
                    info!(
                        readable,
                        traffic, address, "serving client traffic insecurely; this is strongly discouraged!"
                    );
                } else {
                    info!(traffic, address, "serving client traffic securely");
                }
                let (routes, gate) = (routes.clone(), server.member.gate());
                let holdings = server.memory.holdings.clone();
                client_servers.spawn(listener::serve_clients(
                    listener,
                    security,
                    config.tuning,
                    routes,
                    gate,
                    holdings,
                ));
            }
        }
        for (listener, security) in self.metrics {
            info!(address = listener.address(), "serving metrics");
            let security = security.guarded_by(guard.clone());
            servers.spawn(listener::serve(listener, security, Tuning::default(), http::metrics_router(server)));
        }
        client_servers
    }
}

/// Listens on the peer ports for up to `time`, and returns whether anything has connected.
pub(super) async fn is_dialed(config: &MemberConfig, time: Duration) -> Result<bool, LaunchError> {
    let listeners = listen(&config.listen_peer_urls, &config.peer_tls, config.reuses_ports).await?;
    let mut accepting = FuturesUnordered::from_iter(listeners.iter().map(|(listener, _)| listener.await_caller()));
    Ok(matches!(tokio::time::timeout(time, accepting.next()).await, Ok(Some(()))))
}

/// Returns the routes of the client ports and of the HTTP ports, each with the name of its traffic in the log.
fn client_routes(
    config: &MemberConfig,
    server: &Arc<Server>,
    v2: &Arc<V2>,
    directory: &Arc<Directory>,
    has_http_ports: bool,
) -> [(&'static str, Routes); 2] {
    let mut plain = http::plain_routes(server, &config.plain);
    plain = plain.merge(setup::route(config, server, directory));
    if config.has_v2 {
        plain = plain.merge(v2::routes(v2));
    }
    let with_console = |routes| match config.has_console {
        true => console::member_routes(routes, server, client_urls(server)),
        false => routes,
    };
    let client = match has_http_ports {
        true => ("grpc", http::grpc_routes(server)),
        false => ("grpc+http", with_console(http::with_grpc(server, plain.clone()))),
    };
    [client, ("http", with_console(http::without_grpc(plain).into()))]
}

fn client_urls(server: &Arc<Server>) -> ClientUrls {
    let server = Arc::clone(server);
    Arc::new(move || members(&server.snapshot().state()).into_iter().flat_map(|member| member.client_urls).collect())
}

/// Binds the addresses of `urls`. An address that is listed with both schemes serves both.
async fn listen(urls: &[Url], tls: &Tls, reuses_ports: bool) -> Result<Listeners, LaunchError> {
    let acceptor = tls.acceptor(urls)?;
    let mut listeners = Vec::new();
    for (address, urls) in addresses(urls) {
        let listener = Listener::bind(&address, reuses_ports).await.map_err(|error| refusal(urls[0], error))?;
        let secure = acceptor.clone().filter(|_| urls.iter().any(|url| url.is_secure()));
        let allows_plain = urls.iter().any(|url| !url.is_secure());
        let security = Security::new(secure, allows_plain, tls.client_cert_auth).on(tls.endpoint);
        listeners.push((listener, security));
    }
    Ok(listeners)
}

/// Returns the addresses of `urls` in the order in which they are bound, each with its URLs.
fn addresses(urls: &[Url]) -> Vec<(Address, Vec<&Url>)> {
    let mut addresses: BTreeMap<Address, Vec<&Url>> = BTreeMap::new();
    let has_ipv6_wildcard = |like: &Url, port| {
        let wildcard = Address::Tcp { host: "::".to_owned(), port };
        urls.iter().any(|url| *url.address() == wildcard && url.is_secure() == like.is_secure())
    };
    for url in urls {
        let mut address = url.address().clone();
        if let Address::Tcp { host, port } = &mut address {
            match host.as_str() {
                "localhost" => "127.0.0.1".clone_into(host),
                "" | "0.0.0.0" if has_ipv6_wildcard(url, *port) => "::".clone_into(host),
                "" => "0.0.0.0".clone_into(host),
                _ => {}
            }
        }
        addresses.entry(address).or_default().push(url);
    }
    // Bind 0.0.0.0 last. Otherwise it would take the port of an IPv6 address in the same list.
    let mut addresses = Vec::from_iter(addresses);
    addresses.sort_by_key(|(address, _)| matches!(address, Address::Tcp { host, .. } if host == "0.0.0.0"));
    addresses
}

fn refusal(url: &Url, error: io::Error) -> LaunchError {
    let network = if matches!(url.address(), Address::Tcp { .. }) { "tcp" } else { "unix" };
    LaunchError::Listen { address: format!("{network} {}", url.address()), error }
}

/// Loads the certificates of the ports, and checks that their addresses do not collide. Binds and creates nothing.
pub(super) fn check(config: &MemberConfig) -> Result<(), LaunchError> {
    let mut taken: Vec<Address> = Vec::new();
    for (urls, tls) in [
        (&config.listen_peer_urls, &config.peer_tls),
        (&config.listen_client_urls, &config.client_tls),
        (&config.listen_client_http_urls, &config.client_tls),
        (&config.listen_metrics_urls, &config.client_tls),
    ] {
        if tls.self_signed.is_none() {
            tls.acceptor(urls)?;
        }
        for (address, urls) in addresses(urls) {
            if !config.reuses_ports && taken.iter().any(|other| collide(&address, other)) {
                return Err(refusal(urls[0], io::ErrorKind::AddrInUse.into()));
            }
            if let Address::Unix(path) = &address {
                access::check_file(path.as_ref(), false).map_err(|error| refusal(urls[0], error))?;
            }
            taken.push(address);
        }
    }
    Ok(())
}

/// Returns whether one process cannot listen on both addresses. On Linux, 0.0.0.0 takes the port of every IPv4 address.
fn collide(one: &Address, other: &Address) -> bool {
    let (Address::Tcp { host, port }, Address::Tcp { host: other_host, port: other_port }) = (one, other) else {
        return one == other;
    };
    let covers = |wildcard: &str, host: &str| cfg!(target_os = "linux") && wildcard == "0.0.0.0" && !host.contains(':');
    *port != 0 && port == other_port && (host == other_host || covers(host, other_host) || covers(other_host, host))
}
