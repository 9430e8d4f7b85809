//! Describes, issues, renews and verifies certificates, for `quoratectl cert` and for reports of expiry.

pub(crate) mod in_use;
mod issue;
mod verify;

use std::net::IpAddr;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

pub use self::in_use::{InUse, Kind};
pub use self::issue::{Authority, IssueError, Key, Profile};
pub use self::verify::Rejection;
use crate::certificate::Certificate;
use crate::{Refusal, TlsError, files, pem};

const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";

/// A well-formed certificate, which has not been verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cert {
    der: Vec<u8>,
    /// The subject's name, such as `O=Quorate, CN=root`.
    pub subject: String,
    /// The issuer's name.
    pub issuer: String,
    /// The serial number in hexadecimal.
    pub serial: String,
    /// The DNS names and IP addresses that the certificate is for.
    pub hosts: Vec<String>,
    /// The first second of the validity period, as a Unix time.
    pub not_before: i64,
    /// The last second of the validity period, as a Unix time.
    pub not_after: i64,
    /// Whether this is a certificate authority (CA).
    pub is_ca: bool,
    /// Whether a server may present the certificate.
    pub is_for_servers: bool,
    /// Whether a client may present the certificate.
    pub is_for_clients: bool,
}

impl Cert {
    pub(crate) fn parse(der: &[u8]) -> Result<Self, Refusal> {
        let parsed = Certificate::parse(der)?;
        let extensions = &parsed.extensions;
        let names = extensions.names.clone().unwrap_or_default();
        let (not_before, not_after) = parsed.validity();
        let is_old_root = !parsed.is_version_3() && parsed.subject() == parsed.issuer();
        Ok(Self {
            der: der.to_vec(),
            subject: parsed.subject_text(),
            issuer: parsed.issuer_text(),
            serial: hex::encode(parsed.serial()),
            hosts: names.dns.iter().map(ToString::to_string).chain(names.ips.iter().map(IpAddr::to_string)).collect(),
            not_before,
            not_after,
            is_ca: extensions.basic_constraints.map_or(is_old_root, |(is_ca, _)| is_ca),
            is_for_servers: extensions.purposes.is_none_or(|purposes| purposes.server),
            is_for_clients: extensions.purposes.is_none_or(|purposes| purposes.client),
        })
    }

    /// Parses `text`, the content of the PEM file at `path`. Returns at least one certificate.
    ///
    /// # Errors
    /// The file is malformed, or has no certificate.
    pub fn from_pem(path: &Path, text: &[u8]) -> Result<Vec<Self>, TlsError> {
        if Certificate::parse(text).is_ok() {
            return Err(files::unusable(
                path,
                &"the certificate is DER: convert it to PEM with \"openssl x509 -inform der\"",
            ));
        }
        let all = files::certificates(path, text)?;
        all.iter().map(|der| Self::parse(der).map_err(|why| files::unusable(path, &why))).collect()
    }

    /// Returns the certificate as a PEM block.
    #[must_use]
    pub fn to_pem(&self) -> String {
        // Some parsers require lines of 64 characters, which hold 48 bytes.
        let lines: String = self.der.chunks(48).map(|bytes| STANDARD.encode(bytes) + "\n").collect();
        format!("{BEGIN}\n{lines}{END}\n")
    }

    /// Whether a client that dials `host`, a DNS name or an IP address, accepts the names in this certificate.
    #[must_use]
    pub fn covers(&self, host: &str) -> bool {
        self.parsed().extensions.names.as_ref().is_some_and(|names| names.are_for(host))
    }

    /// Whether `issuer` has signed this certificate.
    #[must_use]
    pub fn is_issued_by(&self, issuer: &Self) -> bool {
        self.issuer == issuer.subject && self.parsed().is_signed_by(&issuer.parsed())
    }

    /// Whether this certificate has the subject, issuer and key of `other`, and expires later.
    #[must_use]
    pub fn supersedes(&self, other: &Self) -> bool {
        self.not_after > other.not_after
            && (&self.subject, &self.issuer) == (&other.subject, &other.issuer)
            && self.parsed().is_same_entity(&other.parsed())
    }

    /// Returns the PEM file `text` with this certificate replaced by `new`. All other bytes are kept.
    #[must_use]
    pub fn replace_in(&self, mut text: &[u8], new: &Self) -> Vec<u8> {
        let (mut result, new) = (Vec::new(), new.to_pem());
        while let Some(start) = pem::find(text, BEGIN.as_bytes())
            && let Some(length) = pem::find(&text[start..], END.as_bytes())
        {
            let (block, rest) = text[start..].split_at(length + END.len());
            let is_this = matches!(pem::blocks(block).as_deref(), Ok([only]) if only.der == self.der);
            result.extend_from_slice(&text[..start]);
            result.extend_from_slice(if is_this { new.trim_end().as_bytes() } else { block });
            text = rest;
        }
        result.extend_from_slice(text);
        result
    }

    fn parsed(&self) -> Certificate<'_> {
        Certificate::parse(&self.der).expect("the constructor has parsed it")
    }
}

/// Reads a file of certificates or keys, with the server's size limit.
///
/// # Errors
/// The file cannot be read, or is too long.
pub fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    files::read(path)
}

/// Returns the serial numbers that the certificate revocation lists (CRLs) at `path` name, as in [`Cert::serial`].
///
/// # Errors
/// The file cannot be read, is too long, or is malformed.
pub fn revoked(path: &Path) -> Result<Vec<String>, TlsError> {
    Ok(files::revoked_serials(path, &read(path)?)?.iter().map(hex::encode).collect())
}
