//! `gateway start`: a TCP proxy that forwards connections to cluster members without decoding them.

mod probe;

use std::io;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::try_join;
use quorate_client::Pool;
use quorate_etcd::go;
use quorate_etcd::pflag::Args;
use quorate_member::client::{Call, Kind, Mode};
use quorate_system::net::{self, Dialer};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::time::timeout;
use tracing::{info, warn};

use self::probe::Prober;
use super::command_line::Command;
use super::connection::{CONNECT_TIMEOUT, Connection};
use super::discovery::{Discovered, discover};
use super::flag_tables::GATEWAY;
use super::{StartError, next_step, until_signal};
use crate::task;
use crate::telemetry::logging;

/// How long a member may take to answer the first message of a TLS handshake, if another member is available.
const HELLO_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) const COMMAND: Command =
    Command { name: "gateway", about: "gateway", groups: GATEWAY, start: |flags| Box::pin(start(flags)) };

async fn start(flags: Args) -> Result<ExitCode, StartError> {
    logging::start_on_stderr(tracing::Level::INFO, None);
    let verifies = !flags.string("discovery-srv").is_empty() && !flags.bool("insecure-discovery");
    if !verifies && !flags.string("trusted-ca-file").is_empty() {
        return Err(StartError::new(
            "--trusted-ca-file verifies only the endpoints from --discovery-srv, without --insecure-discovery: remove it, \
             and require client certificates on the members",
        ));
    }
    let discovered = discover(&flags, "trusted-ca-file").await?;
    let mut endpoints: Vec<Endpoint> = discovered
        .into_iter()
        .map(|Discovered { url, record }| Endpoint::new(&url, record.priority, record.weight))
        .collect();
    if endpoints.is_empty() {
        endpoints = flags.strings("endpoints").iter().map(|endpoint| Endpoint::new(endpoint, 0, 0)).collect();
    }
    if endpoints.is_empty() {
        return Err(StartError::new("no endpoints found"));
    }
    let listen_addr = flags.string("listen-addr");
    refuse_loop(listen_addr, &endpoints).await?;
    let listener = net::listen_at(listen_addr).await;
    let listener = listener.map_err(|error| StartError::new(format!("listen tcp {listen_addr}: bind: {error}")))?;
    let retry_delay = match flags.duration("retry-delay") {
        Duration::ZERO => Duration::from_secs(300), // (etcd)
        delay => delay,
    };
    let endpoints = Arc::new(Endpoints::new(endpoints).with_probes()?);
    let next_step = next_step(listen_addr);
    info!(next_step, endpoints = endpoints.addresses(), "ready to proxy client requests");
    tokio::select! {
        () = serve(listener, &endpoints, retry_delay) => unreachable!("it serves until it is dropped"),
        ended = until_signal() => ended,
    }
}

/// `host:port` of an endpoint that may be given as a URL.
fn address(endpoint: &str) -> &str {
    let rest = endpoint.split_once("://").map_or(endpoint, |(_, rest)| rest);
    rest.split_once('/').map_or(rest, |(authority, _)| authority)
}

/// Refuses endpoints that cannot be resolved, or that are the gateway itself.
async fn refuse_loop(listen_addr: &str, endpoints: &[Endpoint]) -> Result<(), StartError> {
    let own = resolve(listen_addr).await.map_err(|error| {
        StartError::new(format!("failed to validate listen address: --listen-addr={listen_addr}: {error}"))
    })?;
    for Endpoint { address: endpoint, .. } in endpoints {
        let unusable = |error: io::Error| StartError::new(format!("error parsing endpoint {endpoint:?}: {error}"));
        for address in resolve(endpoint).await.map_err(unusable)? {
            if own.contains(&address) {
                let text = format!("endpoint {endpoint} should not resolve to the gateway listen addr ({listen_addr})");
                return Err(StartError::new(text));
            }
        }
    }
    Ok(())
}

/// Forwards connections until the future is dropped.
async fn serve(listener: TcpListener, endpoints: &Arc<Endpoints>, retry_delay: Duration) {
    loop {
        let (client, _) = net::accept(&listener).await;
        let endpoints = Arc::clone(endpoints);
        task::spawn(async move { forward(client, &endpoints, retry_delay).await });
    }
}

/// Connects `client` to the first endpoint that answers. If there is none, its connection is closed.
async fn forward(mut client: TcpStream, endpoints: &Arc<Endpoints>, retry_delay: Duration) {
    let (mut tried, mut hello) = (Vec::new(), Vec::new());
    while let Some(endpoint) = endpoints.next(&tried) {
        tried.push(endpoint);
        let address = &endpoints.list[endpoint].address;
        let has_fallback = (0..endpoints.list.len()).any(|it| !tried.contains(&it) && endpoints.is_active(it));
        match open(address, &mut client, &mut hello, has_fallback).await {
            Ok(member) => {
                endpoints.set_active(endpoint, true);
                return relay(client, member, endpoints, endpoint).await;
            }
            Err(error) => {
                let interval = go::format_duration(retry_delay);
                if endpoints.set_active(endpoint, false) {
                    warn!(address, interval, error = error.to_string(), "deactivated endpoint");
                    task::spawn(retry(Arc::clone(endpoints), endpoint, retry_delay));
                }
            }
        }
    }
}

/// Copies bytes in both directions, until either side closes its connection or the member is abandoned.
async fn relay(mut client: TcpStream, mut member: TcpStream, endpoints: &Endpoints, endpoint: usize) {
    /// This many bytes from the member count as the progress of a download. Errors and pings do not add up to it.
    const DOWNLOAD_BYTES: usize = 64 << 10;
    let (progress, mut received) = (Notify::new(), 0);
    let count = |bytes| {
        received += bytes;
        if received >= DOWNLOAD_BYTES {
            received = 0;
            progress.notify_one();
        }
    };
    let ((from_client, to_client), (from_member, to_member)) = (client.split(), member.split());
    let mut copying = std::pin::pin!(try_join(copy(from_client, to_member, drop), copy(from_member, to_client, count)));
    loop {
        tokio::select! {
            _ = &mut copying => return,
            () = endpoints.abandoned(endpoint) => return,
            () = progress.notified() => {}
        }
    }
}

/// Copies one direction up to its end, and calls `count` with the size of each read.
///
/// A buffer exists only while there is data, and grows with the reads. Large replies therefore need few system calls,
/// and idle connections need no memory.
async fn copy(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, mut count: impl FnMut(usize)) -> io::Result<()> {
    const BUFFER_BYTES_MIN: usize = 8 << 10;
    const BUFFER_BYTES_MAX: usize = 256 << 10;
    let mut length = 0;
    loop {
        from.readable().await?;
        let mut buffer = Vec::with_capacity((8 * length).clamp(BUFFER_BYTES_MIN, BUFFER_BYTES_MAX));
        length = from.read_buf(&mut buffer).await?;
        if length == 0 {
            return to.shutdown().await;
        }
        count(length);
        to.write_all(&buffer).await?;
    }
}

/// Connects to a member for `client`. If the client begins a TLS handshake and `has_fallback` is set, also waits for the
/// member's answer, because the kernel accepts connections for a hung process. The client's first TLS record contains no
/// request, so it is kept in `hello` for the next member.
async fn open(address: &str, client: &mut TcpStream, hello: &mut Vec<u8>, has_fallback: bool) -> io::Result<TcpStream> {
    let mut member = connect(address).await?;
    let _ = (client.set_nodelay(true), member.set_nodelay(true)); // A failure only affects latency.
    let mut first = [0];
    let is_complete = has_fallback
        && tokio::select! {
            read = timeout(HELLO_TIMEOUT, read_hello(client, hello)) => read.is_ok_and(|read| read.unwrap_or(false)),
            _ = member.peek(&mut first) => false,
        };
    member.write_all(hello).await?;
    if is_complete {
        timeout(HELLO_TIMEOUT, member.peek(&mut first)).await??;
    }
    Ok(member)
}

/// Reads from `client` until `hello` is a complete TLS handshake record. Returns false if the client sends something else.
async fn read_hello(client: &mut TcpStream, hello: &mut Vec<u8>) -> io::Result<bool> {
    const HANDSHAKE: u8 = 22;
    const HEADER_BYTES: usize = 5;
    loop {
        let length = match hello[..] {
            [HANDSHAKE, _, _, high, low, ..] => HEADER_BYTES + usize::from(u16::from_be_bytes([high, low])),
            [] | [HANDSHAKE, ..] => HEADER_BYTES,
            _ => return Ok(false),
        };
        if client.take((length - hello.len()) as u64).read_buf(hello).await? == 0 {
            return Ok(hello.len() == length);
        }
    }
}

async fn connect(address: &str) -> io::Result<TcpStream> {
    let (host, port) = net::split_host_port(address)?;
    Dialer { connect_timeout: CONNECT_TIMEOUT, ..Dialer::default() }.dial(host, port).await
}

async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    let (host, port) = net::split_host_port(address)?;
    net::resolve(host, port).await
}

/// Retries an inactive endpoint every `interval` until it accepts a connection.
async fn retry(endpoints: Arc<Endpoints>, endpoint: usize, interval: Duration) {
    let address = &endpoints.list[endpoint].address;
    loop {
        tokio::time::sleep(interval).await;
        if endpoints.is_active(endpoint) {
            return;
        }
        match connect(address).await {
            Ok(_) => {
                endpoints.set_active(endpoint, true);
                info!(address, "activated");
                return;
            }
            Err(error) => {
                let (interval, error) = (go::format_duration(interval), error.to_string());
                warn!(address, interval, error, "failed to activate endpoint (stay inactive for another interval)");
            }
        }
    }
}

/// A member that connections are forwarded to.
struct Endpoint {
    /// `host:port`.
    address: String,
    /// Endpoints with lower numbers are preferred. (RFC 2782)
    priority: u16,
    /// Its share of the connections among those of the same priority, at least 1.
    weight: i64,
}

impl Endpoint {
    fn new(url: &str, priority: u16, weight: u16) -> Self {
        Self { address: address(url).to_owned(), priority, weight: i64::from(weight.max(1)) }
    }
}

struct Endpoints {
    list: Vec<Endpoint>,
    turns: Mutex<Vec<Turn>>,
    /// `None` if there is only one endpoint.
    probes: Option<(Arc<Prober>, Arc<Pool<Connection>>)>,
}

/// Whether an endpoint accepted its last connection, and its round-robin credit.
#[derive(Clone)]
struct Turn {
    is_active: bool,
    credit: i64,
}

impl Endpoints {
    fn new(list: Vec<Endpoint>) -> Self {
        let turns = vec![Turn { is_active: true, credit: 0 }; list.len()];
        Self { list, turns: Mutex::new(turns), probes: None }
    }

    /// Starts to probe the endpoints, if there is a choice between them.
    fn with_probes(mut self) -> Result<Self, StartError> {
        if self.list.len() > 1 {
            let prober = Prober::new(self.list.iter().map(|endpoint| endpoint.address.clone()));
            let prober = Arc::new(prober.map_err(|error| StartError::new(error.to_string()))?);
            self.probes = Some((Arc::clone(&prober), Pool::new(Mode::RoundRobin, self.list.len(), prober)));
        }
        Ok(self)
    }

    fn is_behind(&self, endpoint: usize) -> bool {
        self.probes.as_ref().is_some_and(|(prober, pool)| pool.is_behind(endpoint) && !prober.is_refusing(endpoint))
    }

    /// Waits until a connection to `endpoint` must be closed, so that its client reconnects to another member.
    async fn abandoned(&self, endpoint: usize) {
        let Some((_, pool)) = &self.probes else { return std::future::pending().await };
        loop {
            pool.abandoned(endpoint, Call::new(Kind::Stream, None)).await;
            if self.is_behind(endpoint) {
                return;
            }
        }
    }

    fn addresses(&self) -> String {
        let addresses: Vec<&str> = self.list.iter().map(|endpoint| endpoint.address.as_str()).collect();
        addresses.join(",")
    }

    fn turns(&self) -> std::sync::MutexGuard<'_, Vec<Turn>> {
        self.turns.lock().expect("no holder panics")
    }

    /// Selects the next endpoint that is not in `tried`. Inactive endpoints are tried after the active ones, so a client
    /// can reach a recovered endpoint before the retry delay has passed. Endpoints that are behind are tried last.
    fn next(&self, tried: &[usize]) -> Option<usize> {
        let mut turns = self.turns();
        let behind: Vec<bool> = (0..self.list.len()).map(|endpoint| self.is_behind(endpoint)).collect();
        let rank = |turns: &[Turn], endpoint: usize| {
            (behind[endpoint], !turns[endpoint].is_active, self.list[endpoint].priority)
        };
        let untried = (0..self.list.len()).filter(|endpoint| !tried.contains(endpoint));
        let best = untried.clone().map(|endpoint| rank(&turns, endpoint)).min()?;
        let candidates: Vec<usize> = untried.filter(|&endpoint| rank(&turns, endpoint) == best).collect();
        // Smooth weighted round-robin: each candidate gains its weight, and the one with the most credit loses the sum.
        candidates.iter().for_each(|&endpoint| turns[endpoint].credit += self.list[endpoint].weight);
        let next = candidates.iter().copied().rev().max_by_key(|&endpoint| turns[endpoint].credit)?;
        turns[next].credit -= candidates.iter().map(|&endpoint| self.list[endpoint].weight).sum::<i64>();
        Some(next)
    }

    fn is_active(&self, endpoint: usize) -> bool {
        self.turns()[endpoint].is_active
    }

    /// Sets the endpoint's state, and returns whether it changed.
    fn set_active(&self, endpoint: usize, active: bool) -> bool {
        std::mem::replace(&mut self.turns()[endpoint].is_active, active) != active
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoints(list: &[(u16, u16)]) -> Endpoints {
        Endpoints::new(list.iter().map(|(priority, weight)| Endpoint::new("a:1", *priority, *weight)).collect())
    }

    #[test]
    fn endpoints_have_their_turn_one_after_the_other_and_inactive_ones_last() {
        let endpoints = endpoints(&[(0, 0); 3]);
        let next = |tried: &[usize]| endpoints.next(tried);
        assert_eq!([next(&[]), next(&[]), next(&[]), next(&[])], [Some(0), Some(1), Some(2), Some(0)]);
        assert!(endpoints.set_active(1, false) && !endpoints.set_active(1, false));
        assert_eq!(next(&[0, 2]), Some(1));
        assert_eq!(next(&[0, 2, 1]), None);
        assert!((0..10).all(|_| next(&[]) != Some(1)));
    }

    #[test]
    fn connections_are_shared_by_priority_and_weight() {
        let endpoints = endpoints(&[(1, 10), (1, 30), (2, 90)]);
        let mut counts = [0; 3];
        (0..40).for_each(|_| counts[endpoints.next(&[]).unwrap()] += 1);
        assert_eq!(counts, [10, 30, 0]);
        assert!((0..2).all(|endpoint| endpoints.set_active(endpoint, false)));
        assert_eq!(endpoints.next(&[]), Some(2));
    }

    #[test]
    fn endpoints_may_be_urls() {
        for endpoint in ["http://h:1", "h:1", "https://h:1/", "etcd://h:1/path"] {
            assert_eq!(address(endpoint), "h:1");
        }
    }
}
