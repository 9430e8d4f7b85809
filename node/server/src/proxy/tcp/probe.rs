//! Probes the gateway's members. The gateway has no TLS settings, so it tries each member with and without TLS, and cannot
//! probe a member that requires a client certificate.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use quorate_client::{Boxed, Transport, grpc};
use quorate_member::client::Report;
use quorate_tls::{Connector, Files, Options, TlsError, Trust};

use crate::proxy::connection::{Connection, Dial, log_change};

/// After a member has rejected both kinds of connection, the pause doubles from 1 s this many times. It is long because the
/// member logs each rejection.
const DOUBLINGS_MAX: u32 = 9;

pub(super) struct Prober {
    dial: Dial,
    members: Vec<Member>,
}

#[derive(Default)]
struct Member {
    address: String,
    /// The member has refused or rejected the latest connection.
    is_refusing: AtomicBool,
    /// The number of rejected connections in a row.
    rejections: AtomicU32,
}

impl Prober {
    pub(super) fn new(addresses: impl Iterator<Item = String>) -> Result<Self, TlsError> {
        // A probe contains no secret, and clients verify the member's certificate themselves.
        let connector = Connector::new(&Files::default(), Trust::Anyone, Options::default())?;
        let dial =
            Dial { connector, is_secure: false, ping_interval: None, ping_timeout: Duration::ZERO, pings_idle: false };
        Ok(Self { dial, members: addresses.map(|address| Member { address, ..Member::default() }).collect() })
    }

    /// Whether the missing answers of a member say nothing about how it serves the clients that it accepts.
    pub(super) fn is_refusing(&self, endpoint: usize) -> bool {
        self.members[endpoint].is_refusing.load(Relaxed)
    }

    async fn open(&self, scheme: &str, member: &Member) -> io::Result<Connection> {
        let url = format!("{scheme}://{}", member.address).parse().map_err(io::Error::other)?;
        Connection::open(&self.dial, &url).await
    }
}

fn is_rejection(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut};
    !matches!(error.kind(), ConnectionRefused | HostUnreachable | NetworkUnreachable | TimedOut)
}

impl Transport<Connection> for Prober {
    fn connect(&self, endpoint: usize) -> Boxed<'_, Option<Connection>> {
        Box::pin(async move {
            let member = &self.members[endpoint];
            let rejections = member.rejections.load(Relaxed);
            match rejections.checked_sub(1) {
                Some(doublings) => tokio::time::sleep(Duration::from_secs(1 << doublings.min(DOUBLINGS_MAX))).await,
                None => member.is_refusing.store(false, Relaxed),
            }
            let mut opened = self.open("http", member).await;
            if opened.as_ref().is_err_and(is_rejection) {
                opened = self.open("https", member).await;
            }
            let is_rejected = opened.as_ref().is_err_and(is_rejection);
            let is_refused = opened.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused);
            member.rejections.store(if is_rejected { rejections + 1 } else { 0 }, Relaxed);
            member.is_refusing.store(is_rejected || is_refused, Relaxed);
            opened.ok()
        })
    }

    fn probe(&self, connection: Connection) -> Boxed<'_, Report> {
        Box::pin(grpc::probe(connection))
    }

    fn changed(&self, endpoint: usize, is_behind: bool) {
        if !self.is_refusing(endpoint) {
            log_change(&self.members[endpoint].address, is_behind);
        }
    }
}
