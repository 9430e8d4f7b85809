//! Finds certificates with which a member would start, but which its peers or clients would refuse.

use std::path::Path;

use quorate_doctor::expiry;
use quorate_member::url::{Address, Url};
use quorate_tls::TlsError;
use quorate_tls::pki::{self, Cert};

use crate::config::MemberConfig;

/// Checks the certificates that the member would present, and returns warnings.
///
/// # Errors
/// A certificate is outside its validity period, or a peer certificate is not from a trusted CA.
pub(super) fn check(config: &MemberConfig) -> Result<Vec<String>, TlsError> {
    let MemberConfig { client_tls, peer_tls, .. } = config;
    let client_urls = [&config.listen_client_urls[..], &config.listen_client_http_urls, &config.listen_metrics_urls];
    let has_client_tls = client_urls.concat().iter().any(Url::is_secure);
    let has_peer_tls = config.listen_peer_urls.iter().any(Url::is_secure);
    let peer_ca = peer_tls.files.trusted_ca.as_deref();
    let mut warnings = Vec::new();
    // The CAs of --trusted-ca-file sign the clients' certificates, and need not have signed the server's.
    for (is_used, file, ca_file, urls) in [
        (has_client_tls, &client_tls.files.cert, None, &config.advertise_client_urls[..]),
        (has_peer_tls, &peer_tls.files.cert, peer_ca, &config.advertise_peer_urls[..]),
        (has_peer_tls, &peer_tls.client_files.cert, peer_ca, &[][..]),
    ] {
        // A pipe has already been read.
        if let Some(path) = file.as_deref().filter(|path| is_used && path.is_file()) {
            let problems = check_file(path, ca_file.filter(|path| path.is_file()), urls)?;
            warnings.extend(problems.iter().map(|problem| format!("the certificate in {} {problem}", path.display())));
        }
    }
    Ok(warnings)
}

fn check_file(path: &Path, ca_file: Option<&Path>, urls: &[Url]) -> Result<Vec<String>, TlsError> {
    let read = |path| Cert::from_pem(path, &pki::read(path)?);
    let unusable =
        |problem: &str| TlsError::Unusable { path: path.to_owned(), error: format!("the certificate {problem}") };
    let chain = read(path)?;
    let leaf = chain.first().ok_or_else(|| unusable("is missing"))?;
    let now = expiry::now();
    if !leaf.is_valid_at(now) {
        return Err(unusable(if now < leaf.not_before { "is not valid yet" } else { "has expired" }));
    }
    if let Some(ca_file) = ca_file {
        let is_anchor = |ca: &Cert| ca.is_valid_at(now) && chain.iter().any(|cert| cert == ca || cert.is_issued_by(ca));
        if !read(ca_file)?.iter().any(is_anchor) {
            return Err(unusable(&format!(
                "is not from a valid CA in {}, so peers would refuse it",
                ca_file.display()
            )));
        }
    }
    let uncovered = urls.iter().filter(|url| url.is_secure()).filter_map(|url| match url.address() {
        Address::Tcp { host, .. } if !leaf.covers(host) => Some(format!("does not cover the host of {url}")),
        _ => None,
    });
    Ok(uncovered.chain(expiry::warning(leaf.not_after, now)).collect())
}
