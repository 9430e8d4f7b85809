//! Parses X.509 certificates, and rejects those that Go's `crypto/x509` rejects.

mod algorithm;
pub(crate) mod constraints;
mod extensions;
pub(crate) mod policy;

use rustls::pki_types::SignatureVerificationAlgorithm;
use x509_parser::prelude::FromDer as _;
use x509_parser::x509::X509Name;

use self::algorithm::{PublicKey, SignatureKind};
use self::extensions::Extensions;
pub(crate) use self::extensions::{AUTHORITY_KEY_ID, Names, Purposes};
use crate::der::{Der, INTEGER, SEQUENCE, SET, constructed, primitive};
use crate::refusal::Refusal::{self, Malformed};

/// A certificate that has been parsed, but not verified.
pub(crate) struct Certificate<'a> {
    /// The bytes that are signed.
    signed: &'a [u8],
    /// `None` if Go does not know the signature's algorithm.
    signature: Option<(SignatureKind<'a>, &'a [u8])>,
    is_version_3: bool,
    serial: &'a [u8],
    issuer: &'a [u8],
    subject: &'a [u8],
    common_name: Option<String>,
    validity: (i64, i64),
    key: PublicKey<'a>,
    pub(crate) extensions: Extensions<'a>,
}

impl<'a> Certificate<'a> {
    pub(crate) fn parse(der: &'a [u8]) -> Result<Self, Refusal> {
        let mut input = Der(der);
        let mut outer = input.read(SEQUENCE).ok_or(Malformed("malformed certificate"))?;
        let signed = outer.encoded().ok_or(Malformed("malformed tbs certificate"))?;
        let mut fields = Der(signed).read(SEQUENCE).ok_or(Malformed("malformed tbs certificate"))?;
        let version = fields.optional(constructed(0), |der| der.read(constructed(0))?.number(INTEGER));
        let version = version.ok_or(Malformed("malformed version"))?.unwrap_or(0);
        if !(0..=2).contains(&version) {
            return Err(Malformed("invalid version"));
        }
        let serial = fields.integer(INTEGER).ok_or(Malformed("malformed serial number"))?;
        if serial[0] >= 0x80 {
            return Err(Malformed("negative serial number"));
        }
        let algorithm = fields.read(SEQUENCE).ok_or(Malformed("malformed signature algorithm identifier"))?;
        if outer.read(SEQUENCE).ok_or(Malformed("malformed algorithm identifier"))?.0 != algorithm.0 {
            return Err(Malformed("inner and outer signature algorithm identifiers don't match"));
        }
        algorithm.algorithm().ok_or(Malformed("malformed algorithm identifier"))?;
        let issuer = fields.encoded().ok_or(Malformed("malformed issuer"))?;
        read_name(issuer)?;
        let validity = fields.read(SEQUENCE).and_then(|mut times| Some((times.time()?, times.time()?)));
        let validity = validity.ok_or(Malformed("malformed validity"))?;
        let subject = fields.encoded().ok_or(Malformed("malformed subject"))?;
        let common_name = read_name(subject)?;
        let key =
            fields.encoded().and_then(PublicKey::parse).ok_or(Malformed("malformed or unsupported public key"))?;
        if version > 0 {
            let ids = fields.read_or_empty(primitive(1)).and_then(|_| fields.read_or_empty(primitive(2)));
            ids.ok_or(Malformed("malformed unique identifier"))?;
        }
        let list = match version {
            2 => fields.optional(constructed(3), |der| der.read(constructed(3))?.read(SEQUENCE)),
            _ => Some(None),
        };
        let extensions = Extensions::parse(list.ok_or(Malformed("malformed extensions"))?.unwrap_or_default())?;
        let (signature, unused_bits) = outer.bits().ok_or(Malformed("malformed signature"))?;
        if !input.is_empty() {
            return Err(Malformed("trailing data"));
        }
        let signature = SignatureKind::parse(algorithm.0).filter(|_| unused_bits == 0).map(|kind| (kind, signature));
        let is_version_3 = version == 2;
        Ok(Self { signed, signature, is_version_3, serial, issuer, subject, common_name, validity, key, extensions })
    }

    pub(crate) fn is_version_3(&self) -> bool {
        self.is_version_3
    }

    /// The issuer's encoded name.
    pub(crate) fn issuer(&self) -> &'a [u8] {
        self.issuer
    }

    /// The subject's encoded name.
    pub(crate) fn subject(&self) -> &'a [u8] {
        self.subject
    }

    /// The issuer's name for messages.
    pub(crate) fn issuer_text(&self) -> String {
        name_text(self.issuer)
    }

    /// The subject's name for messages.
    pub(crate) fn subject_text(&self) -> String {
        name_text(self.subject)
    }

    /// The common name: the last, if there are several, as Go reads them.
    pub(crate) fn common_name(&self) -> Option<&str> {
        self.common_name.as_deref()
    }

    /// The serial number without leading zeros.
    pub(crate) fn serial(&self) -> &[u8] {
        trim_serial(self.serial)
    }

    /// The first and last second of the validity period, as Unix times.
    pub(crate) fn validity(&self) -> (i64, i64) {
        self.validity
    }

    /// The encoded SubjectPublicKeyInfo.
    pub(crate) fn public_key_info(&self) -> &'a [u8] {
        self.key.encoded
    }

    /// Whether the key's algorithm is supported for verifying signatures.
    pub(crate) fn has_known_key(&self) -> bool {
        self.key.algorithm.is_some()
    }

    /// Whether `signature` of `message` was made with this certificate's key by `algorithm`.
    pub(crate) fn has_signed(
        &self,
        message: &[u8],
        signature: &[u8],
        algorithm: &dyn SignatureVerificationAlgorithm,
    ) -> bool {
        self.key.algorithm == Some(algorithm.public_key_alg_id())
            && algorithm.verify_signature(self.key.bytes, message, signature).is_ok()
    }

    /// Whether the key of `parent` has signed this certificate.
    pub(crate) fn is_signed_by(&self, parent: &Certificate<'_>) -> bool {
        let Some((kind, signature)) = self.signature else { return false };
        let mut algorithms = crate::provider_algorithms().all.iter();
        let algorithm = algorithms.find(|algorithm| {
            parent.key.algorithm == Some(algorithm.public_key_alg_id())
                && SignatureKind::parse(&algorithm.signature_alg_id()) == Some(kind)
        });
        algorithm.is_some_and(|algorithm| parent.has_signed(self.signed, signature, *algorithm))
    }

    /// Whether the authority key identifier fits `parent`. OpenSSL and Java require this, but Go does not.
    pub(crate) fn may_refer_to(&self, parent: &Certificate<'_>) -> bool {
        let (wanted, id) = (self.extensions.issuer_key_id, parent.extensions.key_id);
        (wanted.is_empty() || id.is_empty() || wanted == id)
            && self.extensions.issuer_serial.is_none_or(|serial| serial == parent.serial)
    }

    /// Whether both certificates identify the same CA, even if they have different issuers.
    pub(crate) fn is_same_entity(&self, other: &Certificate<'_>) -> bool {
        self.subject == other.subject
            && self.key.encoded == other.key.encoded
            && self.extensions.names == other.extensions.names
    }
}

/// A serial number without the leading zeros of its encoding.
pub(crate) fn trim_serial(serial: &[u8]) -> &[u8] {
    &serial[serial.iter().take_while(|byte| **byte == 0).count()..]
}

fn name_text(name: &[u8]) -> String {
    X509Name::from_der(name).map_or_else(|_| name.escape_ascii().to_string(), |(_, name)| name.to_string())
}

/// Checks an encoded name, and returns its last common name.
fn read_name(name: &[u8]) -> Result<Option<String>, Refusal> {
    const COMMON_NAME: &[u8] = &[0x55, 4, 3];
    Ok(attributes(name)?.into_iter().rfind(|(oid, _)| *oid == COMMON_NAME).map(|(_, text)| text))
}

/// Returns the object identifier and the text of each attribute in an encoded name.
fn attributes(name: &[u8]) -> Result<Vec<(&[u8], String)>, Refusal> {
    let sets = Der(name).read(SEQUENCE).and_then(|sets| {
        sets.all(|sets| {
            sets.read(SET)?.all(|set| {
                let mut attribute = set.read(SEQUENCE)?;
                Some((attribute.oid()?, attribute.any()?))
            })
        })
    });
    let all = sets.ok_or(Malformed("invalid RDNSequence"))?.into_iter().flatten();
    let decoded: Option<_> = all.map(|(oid, (tag, value))| Some((oid, decode_string(tag, value)?))).collect();
    decoded.ok_or(Malformed("invalid string in a name"))
}

/// The text of a string whose type may occur in names.
fn decode_string(tag: u8, bytes: &[u8]) -> Option<String> {
    const UTF8: u8 = 12;
    const NUMERIC: u8 = 18;
    const PRINTABLE: u8 = 19;
    const T61: u8 = 20;
    const IA5: u8 = 22;
    const BMP: u8 = 30;
    let latin1_if = |is_valid: bool| is_valid.then(|| bytes.iter().copied().map(char::from).collect());
    match tag {
        UTF8 => String::from_utf8(bytes.to_vec()).ok(),
        NUMERIC => latin1_if(bytes.iter().all(|byte| byte.is_ascii_digit() || *byte == b' ')),
        PRINTABLE => {
            latin1_if(bytes.iter().all(|byte| byte.is_ascii_alphanumeric() || b" '()+,-./:=?*&".contains(byte)))
        }
        T61 => latin1_if(true),
        IA5 => latin1_if(bytes.is_ascii()),
        BMP => {
            let character = |two: &[u8]| match u16::from_be_bytes(two.try_into().ok()?) {
                0xfdd0..=0xfdef | 0xfffe | 0xffff => None,
                code => char::from_u32(code.into()),
            };
            bytes.strip_suffix(&[0, 0]).unwrap_or(bytes).chunks(2).map(character).collect()
        }
        _ => None,
    }
}
