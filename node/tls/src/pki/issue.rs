//! Signs certificates.
//!
//! Every certificate is signed as a copy of a template, with a new issuer and validity period. For a
//! renewal, the template is the old certificate, so its names and extensions survive whichever tool wrote them.

use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::KeyUsagePurpose::{CrlSign, DigitalSignature, KeyCertSign};
use rcgen::{BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyIdMethod, KeyPair};
use rustls::SignatureScheme;
use rustls::pki_types::{AlgorithmIdentifier, PrivateKeyDer, alg_id};
use rustls::sign::SigningKey;

use super::Cert;
use crate::certificate::AUTHORITY_KEY_ID;
use crate::der::{
    BIT_STRING, Der, GENERALIZED_TIME, INTEGER, OCTET_STRING, OID, SEQUENCE, UTC_TIME, constructed, primitive,
};
use crate::{Refusal, Timestamp, TlsError, files, provider};

/// The signature algorithm for each type of key.
const ALGORITHMS: [(SignatureScheme, AlgorithmIdentifier); 5] = [
    (SignatureScheme::ECDSA_NISTP256_SHA256, alg_id::ECDSA_SHA256),
    (SignatureScheme::ECDSA_NISTP384_SHA384, alg_id::ECDSA_SHA384),
    (SignatureScheme::ECDSA_NISTP521_SHA512, alg_id::ECDSA_SHA512),
    (SignatureScheme::ED25519, alg_id::ED25519),
    (SignatureScheme::RSA_PKCS1_SHA256, alg_id::RSA_PKCS1_SHA256),
];

/// Why a certificate cannot be signed.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    /// The CA's key is not an ECDSA, Ed25519 or RSA key.
    #[error("the type of the CA's key is not supported")]
    KeyType,
    /// The key or the template cannot be generated.
    #[error(transparent)]
    Template(#[from] rcgen::Error),
    /// The cryptography provider failed.
    #[error(transparent)]
    Provider(#[from] rustls::Error),
    /// The certificate would be malformed.
    #[error(transparent)]
    Malformed(#[from] Refusal),
}

/// A private key.
#[derive(Clone, Debug)]
pub struct Key(Arc<dyn SigningKey>);

impl Key {
    /// Parses `text`, the content of the PEM file at `path`.
    ///
    /// # Errors
    /// The key is missing, malformed or encrypted.
    pub fn from_pem(path: &Path, text: &[u8]) -> Result<Self, TlsError> {
        files::private_key(path, text).map(Self)
    }

    /// Whether this is the private key of `cert`.
    #[must_use]
    pub fn belongs_to(&self, cert: &Cert) -> bool {
        self.0.public_key().is_some_and(|public| public.as_ref() == cert.parsed().public_key_info())
    }
}

/// The purpose of a new certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Profile {
    /// For a member's client port. It is also a client certificate, because etcd's JSON gateway presents it to its own
    /// server. It has no common name, so it cannot log in as a user.
    Server,
    /// For both ends of a connection between members.
    Peer,
    /// For a client. Its common name is the user's name.
    Client,
}

/// A certificate authority (CA) with its private key. Validity periods are given as Unix times.
#[derive(Clone, Debug)]
pub struct Authority {
    cert: Cert,
    key: Key,
}

impl Authority {
    /// Returns `None` unless `cert` may sign certificates and `key` belongs to it.
    #[must_use]
    pub fn new(cert: &Cert, key: &Key) -> Option<Self> {
        let can_sign = cert.is_ca && !cert.parsed().extensions.forbids_signing && key.belongs_to(cert);
        can_sign.then(|| Self { cert: cert.clone(), key: key.clone() })
    }

    /// Generates a root CA, and also returns its key as PEM. The name gets a random suffix, so that messages distinguish
    /// the CAs of different clusters.
    ///
    /// # Errors
    /// See [`IssueError`].
    pub fn generate(name: &str, validity: RangeInclusive<i64>) -> Result<(Self, String), IssueError> {
        let pair = KeyPair::generate()?;
        let mut params = CertificateParams::default();
        params.distinguished_name = subject(DnType::CommonName, &format!("{name} {}", hex::encode(random::<4>()?)));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyCertSign, CrlSign];
        let key = Key(provider().key_provider.load_private_key(PrivateKeyDer::Pkcs8(pair.serialize_der().into()))?);
        let mut this = Self { cert: Cert::parse(params.self_signed(&pair)?.der())?, key };
        this.cert = this.sign(&this.cert, validity)?;
        Ok((this, pair.serialize_pem()))
    }

    /// The CA's certificate.
    #[must_use]
    pub fn cert(&self) -> &Cert {
        &self.cert
    }

    /// Returns a new certificate for the member or user `name`, and its new ECDSA P-256 key as PEM.
    ///
    /// # Errors
    /// See [`IssueError`].
    pub fn issue(
        &self,
        profile: Profile,
        name: &str,
        hosts: &[String],
        validity: RangeInclusive<i64>,
    ) -> Result<(Cert, String), IssueError> {
        let mut params = CertificateParams::new(hosts)?;
        (params.distinguished_name, params.extended_key_usages) = match profile {
            Profile::Server => (subject(DnType::OrganizationalUnitName, name), vec![ServerAuth, ClientAuth]),
            Profile::Peer => (subject(DnType::CommonName, name), vec![ServerAuth, ClientAuth]),
            Profile::Client => (subject(DnType::CommonName, name), vec![ClientAuth]),
        };
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![DigitalSignature];
        let key_id = self.cert.parsed().extensions.key_id;
        params.use_authority_key_identifier_extension = !key_id.is_empty();
        let mut issuer = CertificateParams::default();
        issuer.key_identifier_method = KeyIdMethod::PreSpecified(key_id.to_vec());
        // The first byte keeps the number positive and its encoding minimal.
        params.serial_number = Some([&[1], &random::<15>()?[..]].concat().into());
        let pair = KeyPair::generate()?;
        let template = params.signed_by(&pair, &Issuer::new(issuer, &pair))?;
        Ok((self.sign(&Cert::parse(template.der())?, validity)?, pair.serialize_pem()))
    }

    /// Signs a certificate with the serial number, subject, public key and extensions of `template`.
    /// An authority key identifier that does not fit this CA is replaced.
    ///
    /// # Errors
    /// See [`IssueError`].
    pub fn sign(&self, template: &Cert, validity: RangeInclusive<i64>) -> Result<Cert, IssueError> {
        let mut signers =
            ALGORITHMS.iter().filter_map(|(scheme, id)| Some((self.key.0.choose_scheme(&[*scheme])?, id)));
        let (signer, algorithm) = signers.next().ok_or(IssueError::KeyType)?;
        let algorithm = element(SEQUENCE, &[algorithm]);
        let [version, serial, rest] = split(&template.der).expect("the template is well-formed");
        let ca = self.cert.parsed();
        let repaired =
            if template.parsed().may_refer_to(&ca) { None } else { with_issuer_key_id(rest, ca.extensions.key_id) };
        let rest = repaired.as_deref().unwrap_or(rest);
        // A revocation names the serial number, and so may any certificate that a CA has ever signed.
        let serial = element(INTEGER, &[serial]);
        let validity = element(SEQUENCE, &[&time(*validity.start()), &time(*validity.end())]);
        let signed = element(SEQUENCE, &[version, &serial, &algorithm, ca.subject(), &validity, rest]);
        let signature = element(BIT_STRING, &[&[0], &signer.sign(&signed)?]);
        Ok(Cert::parse(&element(SEQUENCE, &[&signed, &algorithm, &signature]))?)
    }
}

fn subject(attribute: DnType, value: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::OrganizationName, "Quorate");
    name.push(attribute, value);
    name
}

fn random<const N: usize>() -> Result<[u8; N], rustls::Error> {
    let mut bytes = [0; N];
    provider().secure_random.fill(&mut bytes)?;
    Ok(bytes)
}

/// Returns a certificate's encoded version, its serial number, and its encoded fields from the subject on.
fn split(der: &[u8]) -> Option<[&[u8]; 3]> {
    let mut fields = Der(der).read(SEQUENCE)?.read(SEQUENCE)?;
    let version = fields.optional(constructed(0), Der::encoded)?.unwrap_or_default();
    let serial = fields.integer(INTEGER)?;
    let (_algorithm, _issuer, _validity) = (fields.any()?, fields.any()?, fields.any()?);
    Some([version, serial, fields.0])
}

/// Returns a certificate's encoded `fields` with an authority key identifier that has only `key_id`, or with none if
/// `key_id` is empty.
fn with_issuer_key_id(fields: &[u8], key_id: &[u8]) -> Option<Vec<u8>> {
    let mut fields = Der(fields).all(Der::encoded)?;
    let mut list = Der(fields.pop()?).read(constructed(3))?.read(SEQUENCE)?.all(Der::encoded)?;
    list.retain(|extension| Der(extension).read(SEQUENCE).and_then(|mut it| it.oid()) != Some(AUTHORITY_KEY_ID));
    let value = element(SEQUENCE, &[&element(primitive(0), &[key_id])]);
    let extension = element(SEQUENCE, &[&element(OID, &[AUTHORITY_KEY_ID]), &element(OCTET_STRING, &[&value])]);
    if !key_id.is_empty() {
        list.push(&extension);
    }
    let extensions = if list.is_empty() { Vec::new() } else { element(constructed(3), &[&element(SEQUENCE, &list)]) };
    Some([fields.concat(), extensions].concat())
}

/// Encodes a DER element whose content is the concatenation of `parts`.
fn element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let length = match u8::try_from(content.len()) {
        Ok(short @ ..0x80) => vec![short],
        _ => {
            let digits: Vec<u8> = content.len().to_be_bytes().into_iter().skip_while(|digit| *digit == 0).collect();
            [vec![0x80 | digits.len() as u8], digits].concat()
        }
    };
    [vec![tag], length, content].concat()
}

/// Encodes a Unix time. The years 1950 to 2049 must have two digits. (RFC 5280 §4.1.2.5)
fn time(seconds: i64) -> Vec<u8> {
    let text = Timestamp(seconds).to_string().replace(['-', ':', 'T'], "");
    match ("1950".."2050").contains(&text.as_str()) {
        true => element(UTC_TIME, &[&text.as_bytes()[2..]]),
        false => element(GENERALIZED_TIME, &[text.as_bytes()]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_lengths_and_times_are_read_back() {
        for length in [0, 127, 128, 255, 256, 70_000] {
            let content = vec![7; length];
            assert_eq!(Der(&element(SEQUENCE, &[&content])).any(), Some((SEQUENCE, &content[..])));
        }
        let (year_1950, year_2050) = (-631_152_000, 2_524_608_000);
        for seconds in [year_1950 - 1, year_1950, 0, year_2050 - 1, year_2050] {
            assert_eq!(Der(&time(seconds)).time(), Some(seconds));
        }
    }
}
