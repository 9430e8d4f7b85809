//! Checks the passwords of v2 users. Each request carries the password, and bcrypt would limit a core to about ten
//! requests per second, so a correct password is remembered.

use std::collections::HashSet;
use std::sync::Mutex;

use sha2::{Digest as _, Sha256};

use crate::auth::Authenticator;

/// The cache is emptied when it reaches this size.
const ENTRIES_MAX: usize = 10_000;

/// The digests of the pairs of a bcrypt hash and a password that have matched. A new password has a new hash, so no entry
/// needs to be removed.
#[derive(Default)]
pub(super) struct Passwords(Mutex<HashSet<[u8; 32]>>);

impl Passwords {
    pub(super) async fn matches(&self, authenticator: &Authenticator, password: String, hash: String) -> bool {
        let digest = Sha256::new().chain_update(Sha256::digest(&hash)).chain_update(&password).finalize().into();
        let known = || self.0.lock().expect("no holder panics");
        if known().contains(&digest) {
            return true;
        }
        let is_match = authenticator.matches(password, hash).await;
        if is_match {
            let mut known = known();
            if known.len() >= ENTRIES_MAX {
                known.clear();
            }
            known.insert(digest);
        }
        is_match
    }
}
