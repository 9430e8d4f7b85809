//! Password hashing and auth tokens. These parts of authentication are slow, random or configured per member, so they
//! run outside the replicated state machine.

mod jwt;
pub(crate) mod v2;

use std::sync::Arc;
use std::time::Duration;

pub use jwt::{Jwt, JwtOptions, Signed};
use quorate_core::auth::AuthRevision;
use quorate_core::error::Error;
use quorate_member::service::call::Token;
use quorate_member::status::{Code, Limit, Status};
use tokio::sync::Semaphore;

/// Hashes passwords, and issues and verifies tokens.
pub struct Authenticator {
    bcrypt_cost: u32,
    tokens: Tokens,
    /// Limits how many passwords are hashed at once, because each hash occupies a core for about 100 ms.
    hashing: Arc<Semaphore>,
}

/// The kind of token that this member issues and accepts. (etcd: `--auth-token`)
pub enum Tokens {
    /// No tokens. Users can only authenticate with client certificates.
    None,
    /// Simple tokens. Each identifies a session that is replicated to every member.
    Simple,
    /// Signed JSON Web Tokens.
    Jwt(Jwt),
}

/// The maximum password length. bcrypt would ignore further bytes, so longer passwords are rejected, as in etcd.
const PASSWORD_BYTES_MAX: usize = 72;

/// Letters in the random part of a simple token. (etcd)
const SECRET_LETTERS: usize = 16;

impl Authenticator {
    /// Creates an authenticator. `bcrypt_cost` is the base-2 logarithm of the number of rounds, from 4 to 31.
    #[must_use]
    pub fn new(bcrypt_cost: u32, tokens: Tokens) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        // Leave half of the cores for other work.
        Self { bcrypt_cost, tokens, hashing: Arc::new(Semaphore::new((cores / 2).max(1))) }
    }

    /// Returns the kind of token that this member uses.
    #[must_use]
    pub fn tokens(&self) -> &Tokens {
        &self.tokens
    }

    /// Hashes a new password.
    ///
    /// # Errors
    /// The password is too long, or too many passwords are waiting.
    pub async fn hash(&self, password: &str) -> Result<String, Status> {
        if password.len() > PASSWORD_BYTES_MAX {
            let status = Status::new(Code::Unknown, "bcrypt: password length exceeds 72 bytes");
            return Err(Status { limit: Some(Limit::PasswordBytes), ..status });
        }
        let (password, cost) = (password.to_owned(), self.bcrypt_cost);
        let hash = self.run_blocking(move || bcrypt::hash_with_result(password, cost)).await?;
        let hash = hash.map_err(|error| Status::new(Code::Unknown, error.to_string()))?;
        // The version prefix that etcd's library writes.
        Ok(hash.format_for_version(bcrypt::Version::TwoA))
    }

    /// Checks the password of `user` against `hash`, and issues a token. `revision` is the auth revision at which the
    /// hash was read.
    ///
    /// # Errors
    /// Returns [`Error::AuthFailed`] if the password is wrong. Also fails if this member cannot issue tokens.
    pub async fn authenticate(
        &self,
        user: &str,
        password: &str,
        hash: String,
        revision: AuthRevision,
    ) -> Result<Token, Status> {
        if !self.matches(password.to_owned(), hash.clone()).await? {
            return Err(Error::AuthFailed.into());
        }
        match &self.tokens {
            Tokens::None => Err(Error::AuthFailed.into()), // (etcd)
            Tokens::Simple => Ok(Token::Session(secret()?)),
            Tokens::Jwt(jwt) => {
                let text = "auth: token signing attempted with verify-only key";
                jwt.sign(user, revision, &hash).map(Token::Signed).ok_or_else(|| Status::new(Code::Unknown, text))
            }
        }
    }

    /// Whether `password` has this hash. A malformed hash matches nothing, and neither does the empty password, whose
    /// hash etcd and earlier releases may have stored.
    pub(crate) async fn matches(&self, password: String, hash: String) -> Result<bool, Status> {
        /// etcd ignores anything after this many bytes, such as the line break in the output of `htpasswd`.
        const HASH_BYTES: usize = 60;
        // bcrypt repeats a password and its terminating zero byte, so a password of zero bytes equals the empty one.
        if password.bytes().take(PASSWORD_BYTES_MAX).all(|byte| byte == 0) {
            return Ok(false);
        }
        let verify = move || hash.get(..HASH_BYTES).is_some_and(|hash| bcrypt::verify(password, hash).unwrap_or(false));
        self.run_blocking(verify).await
    }

    async fn run_blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, Status> {
        /// Enough time for thousands of clients that log in at once.
        const QUEUE_TIMEOUT: Duration = Duration::from_secs(300);
        let permit = tokio::time::timeout(QUEUE_TIMEOUT, Arc::clone(&self.hashing).acquire_owned()).await;
        let permit = permit.map_err(|_| Error::TooManyRequests)?.expect("the semaphore is never closed");
        let work = move || {
            let _permit = permit; // Held until the work is done, even if the client has gone.
            work()
        };
        Ok(tokio::task::spawn_blocking(work).await.expect("hashing does not panic"))
    }
}

/// Generates the random part of a simple token.
///
/// # Errors
/// Fails if the system's random number generator fails.
fn secret() -> Result<String, Error> {
    const LETTERS: &[u8] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
    let draw = || -> Result<String, getrandom::Error> {
        let mut bytes = [0; 8 * SECRET_LETTERS];
        getrandom::fill(&mut bytes)?;
        let letter = |chunk: &[u8]| {
            let number = chunk.iter().fold(0_u64, |number, byte| number << 8 | u64::from(*byte));
            let at = usize::try_from(number % LETTERS.len() as u64).expect("fewer than 256 letters");
            char::from(LETTERS[at])
        };
        Ok(bytes.chunks(8).map(letter).collect())
    };
    draw().map_err(|error| {
        tracing::error!(error = error.to_string(), "cannot generate random bytes for an auth token");
        Error::AuthFailed
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_password_matches_only_its_own_hash() {
        let authenticator = Authenticator::new(4, Tokens::Simple);
        let hash = authenticator.hash("secret").await.unwrap();
        assert!(hash.starts_with("$2a$04$"), "{hash}");
        assert_ne!(hash, authenticator.hash("secret").await.unwrap(), "salted");
        let matches = |password: &str| authenticator.matches(password.to_owned(), hash.clone());
        assert!(matches("secret").await.unwrap());
        assert!(!matches("Secret").await.unwrap());
        assert!(!matches("").await.unwrap());
        assert!(!authenticator.matches("secret".into(), "secret".into()).await.unwrap(), "a malformed hash");
        let too_long = authenticator.hash(&"x".repeat(73)).await.unwrap_err();
        assert_eq!(too_long, Status::new(Code::Unknown, "bcrypt: password length exceeds 72 bytes"));
        assert_eq!(too_long.limit, Some(Limit::PasswordBytes));
        assert!(authenticator.hash(&"x".repeat(72)).await.is_ok());
    }

    #[tokio::test]
    async fn the_empty_password_does_not_match_its_stored_hash() {
        let authenticator = Authenticator::new(4, Tokens::Simple);
        let hash = authenticator.hash("").await.unwrap();
        for password in [String::new(), "\0".into(), "\0".repeat(72) + "x"] {
            assert!(!authenticator.matches(password, hash.clone()).await.unwrap());
        }
    }

    /// Passwords of users that were imported from etcd still match.
    #[tokio::test]
    async fn hashes_of_other_libraries_match() {
        let authenticator = Authenticator::new(4, Tokens::Simple);
        let hash = "$2a$06$m0CrhHm10qJ3lXRY.5zDGO3rS2KdeeWLuGmsfGlMfOxih58VYVfxe".to_owned(); // a public test vector
        assert!(authenticator.matches("a".into(), hash).await.unwrap());
    }

    #[test]
    fn secrets_are_sixteen_random_letters() {
        let (one, other) = (secret().unwrap(), secret().unwrap());
        assert_eq!(one.len(), 16);
        assert!(one.chars().all(|letter| letter.is_ascii_alphabetic()), "{one}");
        assert_ne!(one, other);
    }
}
