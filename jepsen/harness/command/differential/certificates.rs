//! A TLS port for the first member, and callers that have a client certificate instead of a token.

use std::collections::BTreeMap;
use std::path::Path;

use quorate_launcher::{Authority, Identity, Port, free_address};
use quorate_tls::{Connector, Files, Options, Trust};
use tonic::transport::{Channel, Endpoint};

/// The caller whose certificate names the user `root`.
pub(crate) const ROOT: &str = "CN=root";
/// The caller whose certificate has a common name that is not a user.
pub(crate) const STRANGER: &str = "CN=member-1";
/// The caller whose certificate has no common name.
pub(crate) const UNNAMED: &str = "CN=";

/// Creates the certificates in `dir`. Returns the flags for the member at `plain_url`, and each caller's connection.
pub(crate) fn issue(dir: &Path, plain_url: &str) -> anyhow::Result<(Vec<String>, BTreeMap<&'static str, Channel>)> {
    let authority = Authority::new(dir)?;
    let url = format!("https://{}", free_address()?);
    let endpoint = Endpoint::from_shared(url.clone())?;
    let mut channels = BTreeMap::new();
    for caller in [ROOT, STRANGER, UNNAMED] {
        let common_name = caller.strip_prefix("CN=").filter(|name| !name.is_empty());
        let Identity { file, ca_file } = authority.issue(caller, common_name, &["127.0.0.1"])?;
        let files = Files { cert: Some(file.clone()), key: Some(file), trusted_ca: Some(ca_file) };
        let connector = Connector::new(&files, Trust::Verified, Options::default())?;
        channels.insert(caller, endpoint.connect_with_connector_lazy(connector));
    }
    let mut flags = vec![format!("--listen-client-urls={plain_url},{url}")];
    flags.extend(authority.issue("server", STRANGER.strip_prefix("CN="), &["127.0.0.1"])?.flags(Port::Client));
    Ok((flags, channels))
}
