//! The server side: accepts TLS connections.

use std::fmt;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rustls::ServerConfig;
use rustls::server::{Accepted as Hello, NoServerSessionStorage};
use rustls::sign::SingleCertAndKey;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_rustls::StartHandshake;
use tokio_rustls::server::TlsStream;

use crate::chain::Purpose;
use crate::files::{Contents, revoked};
use crate::pki::in_use::{Connected, InUse};
use crate::read_ahead::ReadAhead;
use crate::reload::Reloading;
use crate::revocable::Verifying;
use crate::verifier::{Verifier, observe};
use crate::{Files, HANDSHAKE_TIMEOUT, Options, Stream, TlsError, handshake, name, revocable};

/// Performs the server's side of TLS handshakes. New connections use the current contents of the certificate,
/// certificate authority (CA) and revocation list files. An open connection fails once its certificate is revoked,
/// or its CA is removed.
#[derive(Clone)]
pub struct Acceptor {
    config: Arc<Reloading<Verifying<ServerConfig>>>,
    /// Whether clients must present a certificate.
    verifies: bool,
    checks_address: bool,
    connected: Arc<Connected>,
}

impl fmt::Debug for Acceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Acceptor").finish_non_exhaustive()
    }
}

/// A connection whose handshake is done.
pub struct Accepted {
    /// The encrypted stream.
    pub stream: TlsStream<Stream>,
    /// The common name in the client's verified certificate.
    pub common_name: Option<String>,
}

/// Why a connection was not accepted, and what is known about the client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rejected {
    /// The error message.
    pub reason: String,
    /// Whether the client just closed the connection, as TCP health checks do.
    pub is_closed: bool,
    /// Whether the client has reset the connection, as the kernel does for a process that exits.
    pub is_reset: bool,
    /// Whether the client has taken too long.
    pub is_late: bool,
    /// The server name that the client requested (SNI).
    pub server_name: String,
    /// The IP addresses in the client's certificate, if the client presented one.
    pub ip_addresses: Vec<String>,
    /// The DNS names in the client's certificate.
    pub dns_names: Vec<String>,
}

impl Rejected {
    /// Describes a connection that failed before anything was known about the client.
    #[must_use]
    pub fn new(error: &io::Error) -> Box<Self> {
        let is_closed = error.kind() == io::ErrorKind::UnexpectedEof;
        let is_reset = matches!(error.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe);
        let is_late = error.kind() == io::ErrorKind::TimedOut;
        Box::new(Self { reason: handshake::explain(error), is_closed, is_reset, is_late, ..Self::default() })
    }
}

impl Acceptor {
    /// Creates an acceptor that presents the certificate in `files`. If `client_auth` is set or `files` has a CA file,
    /// clients must present a certificate. It is verified against the CA file, or against the system's CAs if there is
    /// no such file. (etcd: TLSInfo.ServerConfig)
    ///
    /// # Errors
    /// See [`TlsError`].
    pub fn new(files: &Files, client_auth: bool, options: Options) -> Result<Self, TlsError> {
        let checks_address = options.checks_address;
        let verifies = client_auth || files.trusted_ca.is_some();
        let (paths, files) = (files.paths(options.crl.as_ref()), files.clone());
        let config = Reloading::new(paths, move |contents| config(&files, verifies, &options, contents))?;
        Ok(Self { config, verifies, checks_address, connected: Arc::default() })
    }

    /// Returns the chain and the trusted CAs that a new connection would use.
    pub async fn certificates(&self) -> Arc<[InUse]> {
        self.config.certificates().await
    }

    /// Returns up to `limit` certificates of the clients that are connected, in the order of their expiry.
    #[must_use]
    pub fn client_certificates(&self, limit: usize) -> Vec<InUse> {
        self.connected.earliest(limit)
    }

    /// Performs the TLS handshake with a client. `address` is the client's IP address, or `None` for a Unix socket.
    ///
    /// # Errors
    /// The client's certificate is missing or invalid, the client does not use TLS, or the handshake times out.
    pub async fn accept(&self, stream: Stream, address: Option<IpAddr>) -> Result<Accepted, Box<Rejected>> {
        let mut client = Box::<Rejected>::default();
        let handshake = self.handshake(stream, address, &mut client);
        let error = match tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await {
            Ok(Ok(accepted)) => return Ok(accepted),
            Ok(Err(error)) => error,
            Err(_) => handshake::timed_out(),
        };
        let Rejected { reason, is_closed, is_reset, is_late, .. } = *Rejected::new(&error);
        Err(Box::new(Rejected { reason, is_closed, is_reset, is_late, ..*client }))
    }

    async fn handshake(&self, mut io: Stream, address: Option<IpAddr>, client: &mut Rejected) -> io::Result<Accepted> {
        let hello = read_hello(&mut io).await?;
        client.server_name = hello.client_hello().server_name().unwrap_or_default().to_owned();
        let changes = self.verifies.then(|| self.config.changes());
        let config = Arc::clone(&self.config.current().await.config);
        let listing = Arc::new(OnceLock::new());
        let io: Stream = Box::new(ReadAhead::new(io).holding(listing.clone()));
        let (ended, shown) = observe(StartHandshake::from_parts(hello, io).into_stream(config)).await;
        client.ip_addresses = shown.ips.iter().map(IpAddr::to_string).collect();
        client.dns_names = shown.dns_names;
        let mut stream = ended?;
        if let Some(address) = address.filter(|_| self.checks_address) {
            name::check_address(&shown.ips, &client.dns_names, address).await.map_err(io::Error::other)?;
        }
        let (socket, session) = stream.get_mut();
        if let Some(chain) = session.peer_certificates() {
            listing.get_or_init(|| self.connected.add(chain));
            if let Some(changes) = changes {
                revocable::guard(socket, chain, Purpose::Client, changes);
            }
        }
        Ok(Accepted { stream, common_name: shown.common_name })
    }
}

fn config(
    files: &Files,
    verifies: bool,
    options: &Options,
    contents: &Contents,
) -> Result<Verifying<ServerConfig>, TlsError> {
    let Some(identity) = files.identity(contents)? else {
        return Err(TlsError::Pair { key: String::new(), cert: String::new() });
    };
    files.check_expiry(&identity)?;
    let revoked = revoked(options.crl.as_ref(), contents)?;
    let (provider, versions) = options.protocol()?;
    let builder = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions)
        .expect("there is a cipher suite for every version");
    let verifier = if verifies {
        let mut verifier = Verifier::new(Some(files.authorities(contents)?), revoked, options.allowed.clone());
        // The system's CAs are too many to list in the handshake.
        if files.trusted_ca.is_some() {
            verifier = verifier.with_hints();
        }
        if options.is_for_peers {
            verifier = verifier.sparing_unless_trusted(&identity.cert, Purpose::Server);
        }
        Some(Arc::new(verifier))
    } else {
        None
    };
    let builder = match verifier.clone() {
        Some(verifier) => builder.with_client_cert_verifier(verifier),
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    if verifies {
        // Disable resumption, because it would skip checking whether the client's certificate has expired or been
        // revoked.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
    }
    Ok(Verifying { config: Arc::new(config), verifier })
}

/// Reads the ClientHello. A client that sends plain HTTP instead gets an HTTP error.
async fn read_hello(io: &mut Stream) -> io::Result<Hello> {
    let mut acceptor = rustls::server::Acceptor::default();
    let mut buffer = [0; 2048];
    let mut is_first = true;
    loop {
        let count = io.read(&mut buffer).await?;
        if count == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let mut received = &buffer[..count];
        if std::mem::take(&mut is_first) && speaks_http(received) {
            refuse_http(io).await;
            let text = "tls: first record does not look like a TLS handshake: the client speaks HTTP without TLS";
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        while !received.is_empty() {
            acceptor.read_tls(&mut received)?;
        }
        match acceptor.accept() {
            Ok(Some(hello)) => return Ok(hello),
            Ok(None) => {}
            Err((error, mut alert)) => {
                let mut bytes = Vec::new();
                alert.write_all(&mut bytes)?;
                let _ = io.write_all(&bytes).await; // The client may be gone.
                return Err(io::Error::new(io::ErrorKind::InvalidData, error));
            }
        }
    }
}

/// Whether `received` begins a request. (Go: tlsRecordHeaderLooksLikeHTTP, and what gRPC clients begin with)
fn speaks_http(received: &[u8]) -> bool {
    const METHODS: [&[u8]; 8] = [b"GET ", b"HEAD ", b"POST ", b"PUT ", b"OPTIONS ", b"DELETE ", b"PATCH ", b"PRI * "];
    METHODS.iter().any(|method| received.starts_with(method) || method.starts_with(received))
}

/// Sends the same HTTP/1.0 error as Go's server. An HTTP/2 client cannot read it.
async fn refuse_http(io: &mut Stream) {
    /// A client that is still sending when the connection is closed may lose the answer.
    const LINGER: Duration = Duration::from_millis(500);
    const ANSWER: &[u8] = b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";
    let answered = async {
        io.write_all(ANSWER).await?;
        io.shutdown().await?;
        let mut rest = [0; 2048];
        while io.read(&mut rest).await? > 0 {}
        io::Result::Ok(())
    };
    let _ = tokio::time::timeout(LINGER, answered).await; // The client may be gone.
}
