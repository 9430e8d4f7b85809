//! The client side: opens connections with or without TLS.

use std::fmt;
use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use quorate_system::net::{self, Dialer, PeerSocket, ProxyVariable};
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use tokio::net::UnixStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::codegen::http::Uri;

use crate::chain::Purpose;
use crate::files::{Contents, revoked};
use crate::pki::in_use::{self, InUse};
use crate::reload::Reloading;
use crate::revocable::Verifying;
use crate::verifier::{Verifier, observe};
use crate::{Files, HANDSHAKE_TIMEOUT, Options, Stream, TlsError, handshake, revocable};

/// Which servers are trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trust {
    /// Servers whose certificate covers their name and comes from a trusted certificate authority (CA).
    Verified,
    /// All servers, without verification. (etcdctl: `--insecure-skip-tls-verify`)
    Anyone,
}

/// Opens connections for tonic, with TLS for `https` URLs and without it for others. New connections use the current
/// contents of the certificate files.
///
/// A connection error may contain a [`HandshakeError`](crate::HandshakeError) or a [`LookupError`](quorate_system::net::LookupError).
#[derive(Clone)]
pub struct Connector {
    tls: Option<Arc<Reloading<Verifying<ClientConfig>>>>,
    /// Whether an open connection fails once the server's certificate is revoked, or its CA is removed. The files are then
    /// read twice per second, so only members and proxies do this by default.
    rechecks: bool,
    /// The Unix socket to connect to, regardless of the host in the URL.
    socket: Option<PathBuf>,
    /// The name that certificates must have, if it is not the URL's host.
    name: Option<String>,
    /// Whether the handshake offers HTTP/2.
    offers_http2: bool,
    dialer: Dialer,
    /// Whether a member dials its peers with this connector.
    is_for_peers: bool,
    /// The proxy for `http` URLs. In Go, gRPC clients use `HTTPS_PROXY` for them, and HTTP clients use `HTTP_PROXY`.
    plain_proxy: ProxyVariable,
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector").field("tls", &self.tls.is_some()).finish()
    }
}

impl Connector {
    /// Creates a connector without TLS. It fails for `https` URLs.
    #[must_use]
    pub fn plain() -> Self {
        Self {
            tls: None,
            rechecks: false,
            socket: None,
            name: None,
            offers_http2: true,
            dialer: Dialer::default(),
            is_for_peers: false,
            plain_proxy: ProxyVariable::Https,
        }
    }

    /// Creates a connector that presents the certificate in `files`, if there is one. It verifies servers against the
    /// CAs in `files`, or against the system's CAs if `files` has none. (etcd: TLSInfo.ClientConfig)
    ///
    /// # Errors
    /// See [`TlsError`].
    pub fn new(files: &Files, trust: Trust, options: Options) -> Result<Self, TlsError> {
        Self::checking(files, trust, options, |_, _| Ok(()))
    }

    /// Creates a connector that never presents a certificate with a common name, not even after a renewal. Members would
    /// authenticate every client of a proxy as that user.
    ///
    /// # Errors
    /// See [`TlsError`].
    pub fn for_proxy(files: &Files, trust: Trust) -> Result<Self, TlsError> {
        Ok(Self { rechecks: true, ..Self::checking(files, trust, Options::default(), refuse_common_name)? })
    }

    /// Creates a connector that uses only the file contents that pass `check`.
    fn checking(
        files: &Files,
        trust: Trust,
        options: Options,
        check: fn(&Files, &Contents) -> Result<(), TlsError>,
    ) -> Result<Self, TlsError> {
        files.pair()?;
        let rechecks = options.is_for_peers || options.crl.is_some();
        let (paths, files) = (files.paths(options.crl.as_ref()), files.clone());
        let config = Reloading::new(paths, move |contents| {
            check(&files, contents)?;
            config(&files, trust, &options, contents)
        })?;
        Ok(Self { tls: Some(config), rechecks, ..Self::plain() })
    }

    /// Connects to the unix socket at `path`. The host in a URL is then only the name that its certificate must have.
    #[must_use]
    pub fn to_socket(self, path: impl Into<PathBuf>) -> Self {
        Self { socket: Some(path.into()), ..self }
    }

    /// Requires server certificates to cover `name` instead of the host in the URL.
    #[must_use]
    pub fn expecting(self, name: impl Into<String>) -> Self {
        Self { name: Some(name.into()), ..self }
    }

    /// Offers no application protocol (ALPN) in the handshake, for connections that use HTTP/1.1.
    #[must_use]
    pub fn for_http1(self) -> Self {
        Self { offers_http2: false, plain_proxy: ProxyVariable::Http, ..self }
    }

    /// Dials as a member dials its peers: from `source` if that is set, and with `timeout` for the name lookup and
    /// for the connection.
    #[must_use]
    pub fn for_peers(mut self, timeout: Duration, source: Option<IpAddr>) -> Self {
        (self.dialer.connect_timeout, self.dialer.source) = (timeout, source);
        Self { plain_proxy: ProxyVariable::Http, is_for_peers: true, ..self.with_lookup_timeout(timeout) }
    }

    /// Waits at most `timeout` for the addresses of a host name.
    #[must_use]
    pub fn with_lookup_timeout(mut self, timeout: Duration) -> Self {
        self.dialer.lookup_timeout = timeout;
        self
    }

    /// Returns the time limit for a TCP connection, which excludes the name lookup and the TLS handshake.
    #[must_use]
    pub fn dial_timeout(&self) -> Duration {
        self.dialer.connect_timeout
    }

    /// Connects to `uri` and returns the Unix time at which the server's certificate expires, or `None` without TLS.
    ///
    /// # Errors
    /// The connection fails, or the certificate is rejected.
    pub async fn certificate_expiry(&self, uri: Uri) -> io::Result<Option<i64>> {
        Ok(self.server_certificates(uri).await?.first().map(|leaf| leaf.cert.not_after))
    }

    /// Connects to `uri` and returns the chain that the server presents, which is empty without TLS.
    ///
    /// # Errors
    /// The connection fails, or the certificate is rejected.
    pub async fn server_certificates(&self, uri: Uri) -> io::Result<Vec<InUse>> {
        match self.clone().open(uri).await? {
            Opened::Plain(_) => Ok(Vec::new()),
            Opened::Tls(stream) => Ok(in_use::presented(stream.get_ref().1.peer_certificates().unwrap_or_default())),
        }
    }

    /// Returns the chain and the trusted CAs that a new connection would use. The system's CAs are omitted.
    pub async fn certificates(&self) -> Arc<[InUse]> {
        match &self.tls {
            Some(tls) => tls.certificates().await,
            None => Arc::default(),
        }
    }

    async fn connect(self, uri: Uri) -> io::Result<Stream> {
        Ok(match self.open(uri).await? {
            Opened::Plain(stream) => stream,
            Opened::Tls(stream) => Box::new(*stream),
        })
    }

    async fn open(self, uri: Uri) -> io::Result<Opened> {
        let refuse = |text: &str| io::Error::new(io::ErrorKind::InvalidInput, format!("{text}: {uri}"));
        let host = uri.host().ok_or_else(|| refuse("no host in URL"))?;
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let secure = uri.scheme_str() == Some("https");
        let port = uri.port_u16().unwrap_or(if secure { 443 } else { 80 });
        let stream: Stream = match &self.socket {
            Some(path) => Box::new(UnixStream::connect(path).await?),
            None => {
                let proxy = if secure { ProxyVariable::Https } else { self.plain_proxy };
                let stream = self.dialer.dial_or_tunnel(&host, port, proxy).await?;
                if self.is_for_peers { Box::new(PeerSocket::new(stream)) } else { Box::new(stream) }
            }
        };
        if !secure {
            return Ok(Opened::Plain(stream));
        }
        let tls = self.tls.ok_or_else(|| refuse("TLS is not configured, but the URL requires it"))?;
        let name = ServerName::try_from(self.name.unwrap_or_else(|| net::without_zone(&host).to_owned()))
            .map_err(|_| refuse("the host is not a valid TLS server name"))?;
        let changes = self.rechecks.then(|| tls.changes());
        let mut config = Arc::clone(&tls.current().await.config);
        if !self.offers_http2 {
            Arc::make_mut(&mut config).alpn_protocols.clear();
        }
        let connector = TlsConnector::from(config);
        let (connected, _) = timeout(HANDSHAKE_TIMEOUT, observe(connector.connect(name, stream)))
            .await
            .map_err(|_| handshake::timed_out())?;
        let mut stream = connected.map_err(|error| handshake::translate(&error))?;
        let (socket, session) = stream.get_mut();
        if let Some((chain, changes)) = session.peer_certificates().zip(changes) {
            revocable::guard(socket, chain, Purpose::Server, changes);
        }
        Ok(Opened::Tls(Box::new(stream)))
    }
}

/// An open connection, before its type is erased to [`Stream`].
enum Opened {
    Plain(Stream),
    Tls(Box<TlsStream<Stream>>),
}

fn refuse_common_name(files: &Files, contents: &Contents) -> Result<(), TlsError> {
    let name = files.identity(contents)?.and_then(|identity| crate::common_name(identity.cert.first()?));
    match name.zip(files.cert.clone()) {
        Some((name, path)) => {
            Err(TlsError::Unusable { path, error: format!("cert has non empty Common Name ({name})") })
        }
        None => Ok(()),
    }
}

fn config(
    files: &Files,
    trust: Trust,
    options: &Options,
    contents: &Contents,
) -> Result<Verifying<ClientConfig>, TlsError> {
    let authorities = match trust {
        Trust::Verified => Some(files.authorities(contents)?),
        Trust::Anyone => None,
    };
    let identity = files.identity(contents)?;
    let mut verifier = Verifier::new(authorities, revoked(options.crl.as_ref(), contents)?, options.allowed.clone());
    if let Some(own) = identity.as_ref().filter(|_| options.is_for_peers) {
        verifier = verifier.sparing_unless_trusted(&own.cert, Purpose::Client);
    }
    let verifier = Arc::new(verifier);
    let (provider, versions) = options.protocol()?;
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions)
        .expect("there is a cipher suite for every version")
        .dangerous()
        .with_custom_certificate_verifier(verifier.clone());
    let mut config = match identity {
        Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    // Disable resumption, because it skips certificate verification. Connections are long-lived, so it would save
    // little.
    config.resumption = Resumption::disabled();
    Ok(Verifying { config: Arc::new(config), verifier: Some(verifier) })
}

impl tower_service::Service<Uri> for Connector {
    type Response = TokioIo<Stream>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connecting = self.clone().connect(uri);
        Box::pin(async move { connecting.await.map(TokioIo::new) })
    }
}
