//! Generates self-signed certificates. (etcd: `--auto-tls`, `--peer-auto-tls`)

use std::fs;
use std::io::{self, Write as _};
use std::net::IpAddr;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose,
};
use time::{Duration, OffsetDateTime};

use crate::files::Contents;
use crate::{Files, TlsError};

/// Returns the paths of the certificate and key in `folder`. If they are missing, invalid or expired, first generates a
/// certificate for `hosts` that is valid for `years` years. (etcd: SelfCert)
///
/// # Errors
/// The certificate cannot be generated or written.
pub fn self_signed(folder: &Path, hosts: &[String], years: u64) -> Result<Files, TlsError> {
    let (cert, key) = (folder.join("cert.pem"), folder.join("key.pem"));
    let files = Files { cert: Some(cert.clone()), key: Some(key.clone()), trusted_ca: None };
    let identity = Contents::read(&files.paths(None)).and_then(|contents| files.identity(&contents));
    if identity.is_ok_and(|identity| identity.is_some_and(|it| files.check_expiry(&it).is_ok())) {
        return Ok(files);
    }
    let (cert_pem, key_pem) = generate(hosts, years).map_err(|error| TlsError::Unusable {
        path: cert.clone(),
        error: format!("cannot generate a certificate: {error}"),
    })?;
    let failed = |path: &Path, error| TlsError::Unwritable { path: path.to_owned(), error };
    fs::DirBuilder::new().recursive(true).mode(0o700).create(folder).map_err(|error| failed(folder, error))?;
    write(&key, &key_pem).map_err(|error| failed(&key, error))?;
    write(&cert, &cert_pem).map_err(|error| failed(&cert, error))?;
    tracing::warn!(path = cert.display().to_string(), "automatically generate certificates");
    Ok(files)
}

/// Why a certificate cannot be generated.
#[derive(Debug, thiserror::Error)]
enum GenerateError {
    #[error("a validity of {0} years is too long")]
    Validity(u64),
    #[error(transparent)]
    Certificate(#[from] rcgen::Error),
}

/// Returns a new certificate and its private key, both as PEM.
fn generate(hosts: &[String], years: u64) -> Result<(String, String), GenerateError> {
    let mut hosts: Vec<String> = hosts.iter().filter(|host| !host.is_empty()).cloned().collect();
    hosts.sort_by_key(|host| (host.parse::<IpAddr>().is_err(), host.clone()));
    hosts.dedup();
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "quorate");
    params.not_before = OffsetDateTime::now_utc();
    let days = i64::try_from(years).ok().and_then(|years| years.checked_mul(365));
    let end = days.and_then(|days| Duration::DAY.checked_mul(i32::try_from(days).ok()?));
    let end = end.and_then(|span| params.not_before.checked_add(span));
    params.not_after = end.ok_or(GenerateError::Validity(years))?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages =
        vec![KeyUsagePurpose::KeyEncipherment, KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::CrlSign];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let key = KeyPair::generate()?;
    let certificate = params.self_signed(&key)?;
    Ok((certificate.pem(), key.serialize_pem()))
}

fn write(path: &Path, text: &str) -> io::Result<()> {
    let mut file = fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    file.write_all(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_made_once() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path().join("fixtures/client");
        let hosts = ["localhost", "127.0.0.1", "", "localhost"].map(str::to_owned);
        let files = self_signed(&folder, &hosts, 1).unwrap();
        let read = || fs::read(files.cert.as_ref().unwrap()).unwrap();
        let first = read();
        assert_eq!(self_signed(&folder, &hosts, 1).unwrap(), files);
        assert_eq!(read(), first);
        fs::write(files.key.as_ref().unwrap(), "").unwrap();
        self_signed(&folder, &hosts, 1).unwrap();
        assert_ne!(read(), first, "a pair that cannot be used is made again");
        let error = self_signed(&folder.join("far"), &hosts, 1_000_000).unwrap_err().to_string();
        assert!(error.ends_with("a validity of 1000000 years is too long"), "{error}");
    }
}
