//! Loads the certificates and keys that flags name.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::SupportedProtocolVersion;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::sign::CertifiedKey;
use rustls_native_certs::{CertificateResult, load_certs_from_paths, load_native_certs};

use crate::certificate::Certificate;
use crate::chain::Authorities;
use crate::pem::{self, Block};
use crate::refusal::{Refusal, Timestamp};
use crate::{provider, revocation};

/// The size limit of a file with certificates, a key or revocation lists. It holds about 30,000 certificates, or a million
/// revoked serial numbers.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// Why TLS cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The certificate or its key is missing.
    #[error("KeyFile and CertFile must both be present[key: {key}, cert: {cert}]")]
    Pair {
        /// The key's file.
        key: String,
        /// The certificate's file.
        cert: String,
    },
    /// A file cannot be read.
    #[error("open {path}: {error}")]
    Open {
        /// The file.
        path: PathBuf,
        /// The reason.
        error: String,
    },
    /// A file does not contain the expected PEM block. The message is Go's.
    #[error("{path}: tls: failed to find any PEM data in {what} input")]
    Empty {
        /// The file.
        path: PathBuf,
        /// The expected content: `certificate` or `key`.
        what: &'static str,
    },
    /// The private key does not belong to the certificate.
    #[error("{cert}: tls: private key does not match public key (the key is {key})")]
    Mismatch {
        /// The certificate's file.
        cert: PathBuf,
        /// The key's file.
        key: PathBuf,
    },
    /// The private key is encrypted, which is not supported.
    #[error("{0}: the private key is encrypted")]
    Encrypted(PathBuf),
    /// A file has invalid or expired content, or cannot be generated.
    #[error("{path}: {error}")]
    Unusable {
        /// The file.
        path: PathBuf,
        /// The reason.
        error: String,
    },
    /// A generated certificate or its key cannot be written.
    #[error("{path}: cannot generate a certificate: {error}")]
    Unwritable {
        /// The file or its directory.
        path: PathBuf,
        /// The reason.
        error: std::io::Error,
    },
    /// No CA file is configured, and the system's certificate authorities (CAs) cannot be loaded.
    #[error("cannot load the system's CA certificates: {0}")]
    System(String),
    /// The minimum TLS version is greater than the maximum.
    #[error("min version is {0} and greater than the max version {1}")]
    VersionRange(&'static str, &'static str),
    /// None of the cipher suites can be used.
    #[error("none of the cipher suites can be used with TLS 1.2")]
    CipherSuites,
}

/// A supported version of TLS. (etcd: `--tls-min-version`, `--tls-max-version`)
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub enum TlsVersion {
    Tls12,
    Tls13,
}

impl TlsVersion {
    /// `TLS1.2` or `TLS1.3`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "TLS1.2" => Some(Self::Tls12),
            "TLS1.3" => Some(Self::Tls13),
            _ => None,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Tls12 => "TLS1.2",
            Self::Tls13 => "TLS1.3",
        }
    }

    /// Every version from `min` to `max`.
    pub(crate) fn between(min: Self, max: Self) -> Result<Vec<&'static SupportedProtocolVersion>, TlsError> {
        let all = [(Self::Tls12, &rustls::version::TLS12), (Self::Tls13, &rustls::version::TLS13)];
        let some: Vec<_> = all.iter().filter(|(it, _)| (min..=max).contains(it)).map(|(_, it)| *it).collect();
        if some.is_empty() { Err(TlsError::VersionRange(min.name(), max.name())) } else { Ok(some) }
    }
}

/// The paths of a certificate, its key and the trusted certificate authorities (CAs). Each is optional. (etcd:
/// `TLSInfo`)
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Files {
    /// A PEM file with the certificate, followed by any intermediate CAs.
    pub cert: Option<PathBuf>,
    /// A PEM file with the certificate's private key.
    pub key: Option<PathBuf>,
    /// A PEM file with the CAs that the other side's certificate is verified against.
    pub trusted_ca: Option<PathBuf>,
}

impl Files {
    /// Whether there is neither certificate nor key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.cert.is_none() && self.key.is_none()
    }

    /// Reads the certificate's common name. Returns `None` if there is no certificate or it has no common name.
    ///
    /// # Errors
    /// The certificate cannot be read.
    pub fn common_name(&self) -> Result<Option<String>, TlsError> {
        let Some(cert) = &self.cert else { return Ok(None) };
        Ok(certificates(cert, &read(cert)?)?.first().and_then(|leaf| crate::common_name(leaf)))
    }

    /// The paths of the certificate and the key, or `None` if neither is set.
    pub(crate) fn pair(&self) -> Result<Option<(&PathBuf, &PathBuf)>, TlsError> {
        match (&self.cert, &self.key) {
            (None, None) => Ok(None),
            (Some(cert), Some(key)) => Ok(Some((cert, key))),
            (cert, key) => {
                let text = |path: &Option<PathBuf>| path.as_ref().map_or(String::new(), |it| it.display().to_string());
                Err(TlsError::Pair { key: text(key), cert: text(cert) })
            }
        }
    }

    /// The paths in the order in which [`Contents`] is indexed: certificate, key, CAs, revocation list.
    pub(crate) fn paths(&self, crl: Option<&PathBuf>) -> Vec<Option<PathBuf>> {
        vec![self.cert.clone(), self.key.clone(), self.trusted_ca.clone(), crl.cloned()]
    }

    /// The certificate's chain with its key; `None` if there are neither.
    pub(crate) fn identity(&self, contents: &Contents) -> Result<Option<Arc<CertifiedKey>>, TlsError> {
        let Some((cert, key)) = self.pair()? else { return Ok(None) };
        let chain = certificates(cert, contents.get(0).unwrap_or_default())?;
        let leaf = Certificate::parse(&chain[0]).map_err(|why| unusable(cert, &why))?;
        let signer = private_key(key, contents.get(1).unwrap_or_default())?;
        if signer.public_key().is_some_and(|public| public.as_ref() != leaf.public_key_info()) {
            return Err(TlsError::Mismatch { cert: cert.clone(), key: key.clone() });
        }
        Ok(Some(Arc::new(CertifiedKey::new(chain, signer))))
    }

    /// Rejects an expired certificate, because no client would accept it.
    pub(crate) fn check_expiry(&self, identity: &CertifiedKey) -> Result<(), TlsError> {
        let path = self.cert.clone().unwrap_or_default();
        let leaf =
            identity.cert.first().map_or(Err(Refusal::Malformed("no certificate")), |der| Certificate::parse(der));
        let (_, last) = leaf.map_err(|why| unusable(&path, &why))?.validity();
        if UnixTime::now().as_secs() <= u64::try_from(last).unwrap_or(0) {
            return Ok(());
        }
        Err(TlsError::Unusable { path, error: format!("the certificate expired at {}", Timestamp(last)) })
    }

    /// Loads the CAs from the configured file, or the system's CAs if no file is configured.
    pub(crate) fn authorities(&self, contents: &Contents) -> Result<Authorities, TlsError> {
        let mut authorities = Authorities::default();
        let (Some(path), Some(pem)) = (&self.trusted_ca, contents.get(2)) else {
            let found = system_certificates()?;
            // Skip certificates that cannot be parsed, because system bundles may contain obsolete ones.
            found.certs.into_iter().for_each(|der| drop(authorities.add(der)));
            let reason = || found.errors.first().map_or("none were found".to_owned(), ToString::to_string);
            return if authorities.is_empty() { Err(TlsError::System(reason())) } else { Ok(authorities) };
        };
        for certificate in certificates(path, pem)? {
            authorities.add(certificate).map_err(|why| unusable(path, &why))?;
        }
        Ok(authorities)
    }
}

/// The system's certificate authorities. The user's own `SSL_CERT_FILE` gets the same checks as other files.
fn system_certificates() -> Result<CertificateResult, TlsError> {
    let Some(file) = std::env::var_os("SSL_CERT_FILE").map(PathBuf::from).filter(|file| file.exists()) else {
        return Ok(load_native_certs());
    };
    let mut found = CertificateResult::default();
    // System bundles may contain other kinds of blocks, such as OpenSSL's trusted certificates. Go skips those too.
    let plain = blocks(&file, &read(&file)?)?.into_iter().filter(|block| block.label == "CERTIFICATE");
    found.certs = plain.map(|block| CertificateDer::from(block.der)).collect();
    for directory in std::env::split_paths(&std::env::var_os("SSL_CERT_DIR").unwrap_or_default()) {
        found.certs.extend(load_certs_from_paths(None, Some(&directory)).certs);
    }
    Ok(found)
}

/// The contents of a set of files. Comparing two values shows whether a file has changed.
#[derive(Default, PartialEq, Eq)]
pub(crate) struct Contents(Vec<Option<Vec<u8>>>);

impl Contents {
    pub(crate) fn read(paths: &[Option<PathBuf>]) -> Result<Self, TlsError> {
        let contents = paths.iter().map(|path| path.as_deref().map(read).transpose());
        contents.collect::<Result<_, _>>().map(Self)
    }

    /// The content of the file with this index.
    pub(crate) fn get(&self, index: usize) -> Option<&[u8]> {
        self.0.get(index)?.as_deref()
    }
}

pub(crate) fn unusable(path: &Path, error: &dyn std::fmt::Display) -> TlsError {
    TlsError::Unusable { path: path.to_owned(), error: error.to_string() }
}

pub(crate) fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    pem::read_file(path, FILE_BYTES_MAX).map_err(|error| {
        let error = match error.kind() {
            std::io::ErrorKind::NotFound => "no such file or directory".to_owned(),
            std::io::ErrorKind::PermissionDenied => "permission denied".to_owned(),
            std::io::ErrorKind::IsADirectory => "is a directory".to_owned(),
            _ => error.to_string(),
        };
        TlsError::Open { path: path.to_owned(), error }
    })
}

fn contains(text: &[u8], word: &str) -> bool {
    pem::find(text, word.as_bytes()).is_some()
}

fn blocks(path: &Path, text: &[u8]) -> Result<Vec<Block>, TlsError> {
    pem::blocks(text).map_err(|error| unusable(path, &error))
}

/// Go's messages for a certificate file and a key file that may have been swapped.
const A_KEY: &str = "tls: failed to find certificate PEM data in certificate input, but did find a private key; PEM inputs may \
                     have been switched";
const A_CERTIFICATE: &str = "tls: found a certificate rather than a key in the PEM for the private key";

/// The certificates in `pem`, at least one. Keys, requests and revocation lists may share the file.
pub(crate) fn certificates(path: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let mut found = Vec::new();
    for Block { label, der } in blocks(path, pem)? {
        if ["KEY", "PARAMETERS", "REQUEST", "CRL"].iter().any(|other| label.ends_with(other)) {
            continue;
        }
        if label != "CERTIFICATE" {
            Certificate::parse(&der)
                .map_err(|why| unusable(path, &format!("the block {label:?} is not a plain certificate: {why}")))?;
        }
        found.push(CertificateDer::from(der));
    }
    if found.is_empty() && contains(pem, "PRIVATE KEY-----") {
        return Err(TlsError::Unusable { path: path.to_owned(), error: A_KEY.to_owned() });
    }
    if found.is_empty() {
        return Err(TlsError::Empty { path: path.to_owned(), what: "certificate" });
    }
    Ok(found)
}

pub(crate) fn private_key(path: &Path, pem: &[u8]) -> Result<Arc<dyn rustls::sign::SigningKey>, TlsError> {
    if contains(pem, "-----BEGIN ENCRYPTED PRIVATE KEY-----") || contains(pem, "Proc-Type: 4,ENCRYPTED") {
        return Err(TlsError::Encrypted(path.to_owned()));
    }
    let Some(Block { der, .. }) = blocks(path, pem)?.into_iter().find(|block| block.label.ends_with("PRIVATE KEY"))
    else {
        return Err(match contains(pem, "-----BEGIN CERTIFICATE-----") {
            true => unusable(path, &A_CERTIFICATE),
            false => TlsError::Empty { path: path.to_owned(), what: "key" },
        });
    };
    // Try all formats, because the PEM label does not always match the key's format.
    let forms = [PrivateKeyDer::Pkcs8(der.clone().into()), PrivateKeyDer::Pkcs1(der.clone().into())];
    let forms = forms.into_iter().chain([PrivateKeyDer::Sec1(der.into())]);
    let loaded = forms.map(|form| provider().key_provider.load_private_key(form));
    loaded.reduce(Result::or).expect("there are forms").map_err(|error| unusable(path, &error))
}

/// The serial numbers of revoked certificates in the list at `path`, PEM or DER.
pub(crate) fn revoked(path: Option<&PathBuf>, contents: &Contents) -> Result<BTreeSet<Vec<u8>>, TlsError> {
    let (Some(path), Some(bytes)) = (path, contents.get(3)) else { return Ok(BTreeSet::new()) };
    revoked_serials(path, bytes)
}

/// The serial numbers in `bytes`, the content of the file of revocation lists at `path`.
pub(crate) fn revoked_serials(path: &Path, bytes: &[u8]) -> Result<BTreeSet<Vec<u8>>, TlsError> {
    let malformed = || unusable(path, &"x509: malformed crl");
    let mut lists = blocks(path, bytes)?;
    lists.retain(|block| !block.label.ends_with("CERTIFICATE") && !block.label.ends_with("KEY"));
    if lists.is_empty() {
        return revocation::serials(bytes).map(BTreeSet::from_iter).ok_or_else(malformed);
    }
    let mut serials = BTreeSet::new();
    for list in &lists {
        serials.extend(revocation::serials(&list.der).ok_or_else(malformed)?);
    }
    Ok(serials)
}
