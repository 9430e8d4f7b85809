//! Reads and checks the credentials of v2 users. Each request carries the password, and bcrypt would limit a core to
//! about ten requests per second, so a correct password is remembered.

use std::collections::HashSet;
use std::sync::Mutex;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use quorate_member::status::Status;
use quorate_member::v2::{Credentials, lossy};
use sha2::{Digest as _, Sha256};

use super::Authenticator;

/// The cache is emptied when it reaches this size.
const ENTRIES_MAX: usize = 10_000;

/// The digests of the pairs of a bcrypt hash and a password that have matched. A new password has a new hash, so no entry
/// needs to be removed.
#[derive(Default)]
pub(crate) struct Passwords(Mutex<HashSet<[u8; 32]>>);

impl Passwords {
    pub(crate) async fn matches(
        &self,
        authenticator: &Authenticator,
        password: String,
        hash: String,
    ) -> Result<bool, Status> {
        let digest = Sha256::new().chain_update(Sha256::digest(&hash)).chain_update(&password).finalize().into();
        let known = || self.0.lock().expect("no holder panics");
        if known().contains(&digest) {
            return Ok(true);
        }
        let is_match = authenticator.matches(password, hash).await?;
        if is_match {
            let mut known = known();
            if known.len() >= ENTRIES_MAX {
                known.clear();
            }
            known.insert(digest);
        }
        Ok(is_match)
    }
}

/// Returns the credentials in an `Authorization` header or, if it is empty, in the client certificate.
pub(crate) fn credentials(authorization: &str, common_name: Option<&str>) -> Credentials {
    match common_name {
        _ if !authorization.is_empty() => basic_credentials(authorization).unwrap_or(Credentials::Malformed),
        Some(name) => Credentials::Certificate(name.to_owned()),
        None => Credentials::None,
    }
}

fn basic_credentials(authorization: &str) -> Option<Credentials> {
    let (_, encoded) = authorization.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
    let decoded = lossy(&BASE64_STANDARD.decode(encoded).ok()?);
    decoded.split_once(':').map(|(name, password)| Credentials::Basic(name.to_owned(), password.to_owned()))
}
