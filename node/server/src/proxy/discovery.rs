//! Discovers a proxy's endpoints from DNS SRV records. (etcd: `--discovery-srv`)

use std::path::PathBuf;

use quorate_etcd::pflag::Args;
use quorate_system::dns::{Offer, ServiceRecord, offers};
use quorate_tls::{Connector, Files, Options, Trust};
use tokio::time::timeout;
use tower_service::Service as _;
use tracing::{info, warn};

use super::StartError;
use super::connection::CONNECT_TIMEOUT;

/// An endpoint and its SRV record.
#[derive(Clone, Debug)]
pub(super) struct Discovered {
    pub(super) url: String,
    pub(super) record: ServiceRecord,
}

/// Returns the endpoints in the SRV records of `--discovery-srv`, if that flag is set. Unless `--insecure-discovery` is
/// set, each endpoint must present a certificate signed by a trusted CA. `ca` is the name of the flag for the CA file.
pub(super) async fn discover(flags: &Args, ca: &str) -> Result<Vec<Discovered>, StartError> {
    // Both proxies log their endpoints.
    if flags.strings("endpoints").iter().any(|endpoint| endpoint.contains('@')) {
        return Err(StartError::new("--endpoints takes no credentials, because each client logs in for itself"));
    }
    let (domain, suffix) = (flags.string("discovery-srv"), flags.string("discovery-srv-name"));
    if domain.is_empty() {
        return Ok(vec![]);
    }
    let (mut found, mut errors) = (Vec::new(), Vec::new());
    for Offer { scheme, records, .. } in offers("etcd-client", suffix, domain).await {
        match records {
            Ok(records) => found.extend(records.into_iter().map(|record| {
                let url = format!("{scheme}://{}:{}", record.host, record.port);
                Discovered { url, record }
            })),
            Err(error) => errors.push(error.to_string()),
        }
    }
    if found.is_empty() {
        return Err(StartError::new(format!("--discovery-srv={domain}: {}", errors.join("; "))));
    }
    let urls: Vec<&str> = found.iter().map(|endpoint| endpoint.url.as_str()).collect();
    info!(srv_server = domain, endpoints = urls.join(","), "discovered cluster from SRV");
    if flags.bool("insecure-discovery") {
        return Ok(found);
    }
    let trusted_ca = Some(flags.string(ca)).filter(|path| !path.is_empty()).map(PathBuf::from);
    let files = Files { trusted_ca, ..Files::default() };
    let connector = Connector::new(&files, Trust::Verified, Options::default());
    let connector = connector.map_err(|error| StartError::new(error.to_string()))?;
    let mut secure = Vec::new();
    for endpoint in found {
        match check(&connector, &endpoint.url).await {
            Ok(()) => secure.push(endpoint),
            Err(error) => {
                warn!(endpoint = endpoint.url, error = error.to_string(), "failed to validate discovered endpoints")
            }
        }
    }
    Ok(secure)
}

/// Why a discovered endpoint is not trusted.
#[derive(Debug, thiserror::Error)]
enum CheckError {
    #[error("is insecure")]
    Insecure,
    #[error("is not a valid address: {0}")]
    Address(axum::http::uri::InvalidUri),
    #[error("connection timed out")]
    Timeout,
    #[error(transparent)]
    Connect(std::io::Error),
}

/// Checks that a TLS connection to `url` succeeds.
async fn check(connector: &Connector, url: &str) -> Result<(), CheckError> {
    if !url.starts_with("https://") {
        return Err(CheckError::Insecure);
    }
    let uri = url.parse().map_err(CheckError::Address)?;
    let connecting = timeout(CONNECT_TIMEOUT, connector.clone().call(uri)).await;
    connecting.map_err(|_| CheckError::Timeout)?.map(drop).map_err(CheckError::Connect)
}
