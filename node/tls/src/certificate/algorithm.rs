//! The public keys and the signature algorithms of certificates.

use rustls::pki_types::AlgorithmIdentifier;
use rustls::pki_types::alg_id::{ECDSA_P256, ECDSA_P384, ECDSA_P521, ED25519, RSA_ENCRYPTION};

use crate::der::{Der, INTEGER, NULL, SEQUENCE, constructed};

const OID_RSA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 1];
const OID_MGF1: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 8];
const OID_PSS: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 10];
const OID_ECDSA: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 2, 1];
const OID_P224: &[u8] = &[0x2b, 0x81, 4, 0, 33];
const OID_ED25519: &[u8] = &[0x2b, 101, 112];

/// A SubjectPublicKeyInfo.
pub(super) struct PublicKey<'a> {
    pub(super) encoded: &'a [u8],
    /// `None` if signatures cannot be verified with this kind of key.
    pub(super) algorithm: Option<AlgorithmIdentifier>,
    pub(super) bytes: &'a [u8],
}

impl<'a> PublicKey<'a> {
    /// Reads a key. Whether a point is on its curve is checked only when the key verifies a signature.
    pub(super) fn parse(encoded: &'a [u8]) -> Option<Self> {
        let mut info = Der(encoded).read(SEQUENCE)?;
        let (oid, parameters) = info.read(SEQUENCE)?.algorithm()?;
        let (bytes, unused_bits) = info.bits()?;
        let is_point = |size: usize| bytes.len() == 1 + 2 * size && bytes[0] == 4;
        let (algorithm, is_valid) = match oid {
            OID_RSA => {
                let mut numbers = Der(bytes).read(SEQUENCE)?;
                let (modulus, exponent) = (numbers.integer(INTEGER)?, numbers.number(INTEGER)?);
                (Some(RSA_ENCRYPTION), parameters == NULL && modulus[0] < 0x80 && modulus != [0] && exponent > 0)
            }
            OID_ECDSA if Der(parameters).oid()? == OID_P224 => (None, is_point(28)),
            OID_ECDSA => {
                let mut curves = [(ECDSA_P256, 32), (ECDSA_P384, 48), (ECDSA_P521, 66)].into_iter();
                let (curve, size) = curves.find(|(curve, _)| Der(curve).algorithm() == Some((oid, parameters)))?;
                (Some(curve), is_point(size))
            }
            OID_ED25519 => (Some(ED25519), parameters.is_empty() && bytes.len() == 32),
            _ => return Some(Self { encoded, algorithm: None, bytes }),
        };
        (is_valid && unused_bits == 0).then_some(Self { encoded, algorithm, bytes })
    }
}

/// A signature algorithm, whichever of its encodings names it. For example, Java writes NULL parameters for ECDSA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SignatureKind<'a> {
    /// An algorithm that its object identifier determines.
    Named(&'a [u8]),
    /// RSA-PSS with the hash function's object identifier and the salt's length.
    Pss(&'a [u8], i64),
}

impl<'a> SignatureKind<'a> {
    /// Reads the content of an AlgorithmIdentifier.
    pub(super) fn parse(identifier: &'a [u8]) -> Option<Self> {
        match Der(identifier).algorithm()? {
            (OID_ED25519, [_, ..]) => None,
            (OID_PSS, parameters) => Self::pss(Der(parameters).read(SEQUENCE)?),
            (oid, _) => Some(Self::Named(oid)),
        }
    }

    fn pss(mut fields: Der<'a>) -> Option<Self> {
        let read_hash = |mut der: Der<'a>| {
            let (oid, parameters) = der.read(SEQUENCE)?.algorithm()?;
            matches!(parameters, [] | NULL).then_some(oid)
        };
        let hash = read_hash(fields.read(constructed(0))?)?;
        let (mask, mask_hash) = fields.read(constructed(1))?.read(SEQUENCE)?.algorithm()?;
        let salt = fields.read(constructed(2))?.number(INTEGER)?;
        let trailer = fields.optional(constructed(3), |der| der.read(constructed(3))?.number(INTEGER))?;
        let is_standard = mask == OID_MGF1 && read_hash(Der(mask_hash))? == hash && matches!(trailer, None | Some(1));
        is_standard.then_some(Self::Pss(hash, salt))
    }
}
