//! A TLS port for the first member, and callers that have a client certificate instead of a token.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use quorate_launcher::free_address;
use quorate_tls::{Connector, Files, Options, Trust};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, IsCa, KeyPair};
use tonic::transport::{Channel, Endpoint};

/// The caller whose certificate names the user `root`.
pub(crate) const ROOT: &str = "CN=root";
/// The caller whose certificate has a common name that is not a user.
pub(crate) const STRANGER: &str = "CN=member-1";
/// The caller whose certificate has no common name.
pub(crate) const UNNAMED: &str = "CN=";

/// Creates the certificates in `dir`. Returns the flags for the member at `plain_url`, and each caller's connection.
pub(crate) fn issue(dir: &Path, plain_url: &str) -> anyhow::Result<(Vec<String>, BTreeMap<&'static str, Channel>)> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate()?)?;
    let ca_file = dir.join("ca.pem");
    fs::write(&ca_file, issuer.pem())?;

    let url = format!("https://{}", free_address()?);
    let endpoint = Endpoint::from_shared(url.clone())?;
    let mut channels = BTreeMap::new();
    for caller in [ROOT, STRANGER, UNNAMED] {
        let mut params = CertificateParams::new(Vec::from_iter(endpoint.uri().host().map(str::to_owned)))?;
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "differential");
        if caller != UNNAMED {
            params.distinguished_name.push(DnType::CommonName, caller.trim_start_matches("CN="));
        }
        let key = KeyPair::generate()?;
        let file = dir.join(caller);
        fs::write(&file, params.signed_by(&key, &issuer)?.pem() + &key.serialize_pem())?;
        let files = Files { cert: Some(file.clone()), key: Some(file), trusted_ca: Some(ca_file.clone()) };
        let connector = Connector::new(&files, Trust::Verified, Options::default())?;
        channels.insert(caller, endpoint.connect_with_connector_lazy(connector));
    }
    let flags = vec![
        format!("--listen-client-urls={plain_url},{url}"),
        format!("--cert-file={}", dir.join(STRANGER).display()),
        format!("--key-file={}", dir.join(STRANGER).display()),
        format!("--trusted-ca-file={}", ca_file.display()),
        "--client-cert-auth".to_owned(),
    ];
    Ok((flags, channels))
}
