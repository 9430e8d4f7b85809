//! The metric that reports when the certificates in use expire.

use std::sync::{Mutex, PoisonError};

use futures_util::future::join_all;
use prometheus::{Registry, TextEncoder};
use quorate_tls::pki::InUse;
use quorate_tls::{Acceptor, Connector};

use super::Registrar;

/// The maximum number of series for one source. The rest expire later.
const SERIES_MAX: usize = 32;

/// A user of certificates.
#[derive(Clone, Debug)]
pub(crate) enum Source {
    /// The files of a port for clients or metrics.
    Server(Acceptor),
    /// The clients that are connected to a port.
    Clients(Acceptor),
    /// The files of the peer port.
    PeerServer(Acceptor),
    /// The files for connecting to peers.
    PeerClient(Connector),
    /// The proxy's files for connecting to members.
    Upstream(Connector),
}

impl Source {
    /// Returns the sources of a port for clients or metrics.
    pub(crate) fn of_client_port(acceptor: Acceptor) -> [Self; 2] {
        [Self::Server(acceptor.clone()), Self::Clients(acceptor)]
    }

    /// Returns the value of the `usage` label, and the certificates.
    async fn list(&self) -> (&'static str, std::sync::Arc<[InUse]>) {
        match self {
            Self::Server(acceptor) => ("server", acceptor.certificates().await),
            Self::Clients(acceptor) => ("client", acceptor.client_certificates(SERIES_MAX).into()),
            Self::PeerServer(acceptor) => ("peer", acceptor.certificates().await),
            Self::PeerClient(connector) => ("peer", connector.certificates().await),
            Self::Upstream(connector) => ("client", connector.certificates().await),
        }
    }
}

/// The sources whose certificates are reported.
#[derive(Debug, Default)]
pub(crate) struct Certificates(Mutex<Vec<Source>>);

impl Certificates {
    pub(crate) fn add(&self, sources: impl IntoIterator<Item = Source>) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).extend(sources);
    }

    /// Renders the metric in Prometheus text format, after reloading the files that have changed.
    pub(crate) async fn render(&self) -> String {
        const HELP: &str = "Unix time at which a certificate in use expires.";
        let registry = Registry::new();
        let expiry = Registrar(&registry).gauges(InUse::METRIC, HELP, &["usage", "kind", "file", "subject", "serial"]);
        let sources = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        for (usage, certificates) in join_all(sources.iter().map(Source::list)).await {
            for InUse { kind, file, cert, .. } in certificates.iter().take(SERIES_MAX) {
                let file = file.as_ref().map(|file| file.to_string_lossy()).unwrap_or_default();
                expiry
                    .with_label_values(&[usage, kind.label(), &file, &cert.subject, &cert.serial])
                    .set(cert.not_after);
            }
        }
        TextEncoder::new().encode_to_string(&registry.gather()).expect("writing to memory cannot fail")
    }
}
