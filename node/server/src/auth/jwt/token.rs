//! Decodes tokens by the rules of golang-jwt, which etcd uses. The rules matter because other programs also sign
//! tokens.
//!
//! `jsonwebtoken::decode` behaves differently. For example, it treats `"exp": null` as a token that never expires.

use base64::Engine as _;
use base64::engine::GeneralPurpose;
use base64::engine::general_purpose::NO_PAD;
use jsonwebtoken::{Algorithm, DecodingKey};
use serde_json::{Map, Value};

/// The size limit of a token. Tokens of identity providers with many groups reach about 16 KiB.
const TOKEN_BYTES_MAX: usize = 1 << 20;

/// The last second that Go's `time.Time` can hold. Later times wrap around into the past.
const LAST_SECOND: f64 = (i64::MAX - 62_135_596_800) as f64;

const BASE64: GeneralPurpose =
    GeneralPurpose::new(&base64::alphabet::URL_SAFE, NO_PAD.with_decode_allow_trailing_bits(true));

/// The claims that a member reads. Times are in seconds since 1970.
#[derive(Clone)]
pub(super) struct Claims {
    pub(super) username: String,
    pub(super) revision: u64,
    /// The first second at which the token has expired.
    pub(super) expires: Option<u64>,
    /// The first second at which the token is valid.
    pub(super) begins: Option<u64>,
    /// Identifies the password with which the user logged in. etcd does not have this claim.
    pub(super) fingerprint: Option<String>,
}

/// The claims of `token`, if it is well-formed and `key` has signed it with `method`.
pub(super) fn decode(token: &str, key: &DecodingKey, method: Algorithm) -> Option<Claims> {
    let (signed, signature) = token.rsplit_once('.').filter(|_| token.len() <= TOKEN_BYTES_MAX)?;
    let (header, claims) = signed.split_once('.')?;
    // The library reads only the canonical encoding.
    let signature = BASE64.encode(BASE64.decode(signature).ok()?);
    if !jsonwebtoken::crypto::verify(&signature, signed.as_bytes(), key, method).ok()? {
        return None;
    }
    if object(header)?.get("alg")?.as_str()?.parse::<Algorithm>().ok()? != method {
        return None;
    }
    let claims = object(claims)?;
    Some(Claims {
        username: claims.get("username")?.as_str()?.to_owned(),
        revision: claims.get("revision")?.as_f64()? as u64,
        expires: time(claims.get("exp"))?,
        begins: time(claims.get("nbf"))?,
        fingerprint: claims.get("quorate_login").and_then(Value::as_str).map(str::to_owned),
    })
}

/// The JSON object in a part of a token. If a name is repeated, its last value counts.
fn object(part: &str) -> Option<Map<String, Value>> {
    serde_json::from_slice(&BASE64.decode(part).ok()?).ok()
}

/// Parses a time claim. Returns `Some(None)` if the claim is absent or exactly 0, and `None` if it is not a valid time.
fn time(claim: Option<&Value>) -> Option<Option<u64>> {
    let Some(claim) = claim else { return Some(None) };
    let seconds = claim.as_f64().filter(|seconds| *seconds < LAST_SECOND)?;
    // A time before 1970 becomes 0, which is in the past too.
    Some((seconds != 0.0).then_some(seconds as u64))
}
