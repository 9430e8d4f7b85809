//! JSON Web Tokens (JWT). Each token contains a user name and the auth revision at which it was issued. (etcd:
//! `--auth-token jwt,...`)
//!
//! Any change to users or roles ends the access of older tokens to keys, so their clients must authenticate again. For
//! other calls, a token lasts until it expires or its user's password changes. It carries a fingerprint of the password's
//! hash for that purpose, in a claim that etcd ignores.

mod token;

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header};
use quorate_core::auth::{AuthRevision, local_hash};
use quorate_tls::pem::{self, Block};
use serde_json::json;
use sha2::{Digest as _, Sha256};

use self::token::{Claims, decode};

/// The size limit of a key file.
const KEY_FILE_BYTES_MAX: u64 = 1 << 20;
/// The most tokens whose claims are remembered.
const VERIFIED_TOKENS_MAX: usize = 1024;
/// Claims are not remembered if their texts have more bytes than this.
const VERIFIED_TEXT_BYTES_MAX: usize = 512;

/// The options that follow `jwt,` in `--auth-token`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JwtOptions {
    /// `sign-method`: the signature algorithm.
    pub method: Algorithm,
    /// `pub-key`: the file with the key that verifies signatures. If absent, the key is derived from the private key.
    pub public_key: Option<PathBuf>,
    /// `priv-key`: the file with the key that signs tokens. Without it this member only verifies tokens.
    pub private_key: Option<PathBuf>,
    /// How long a token is valid.
    pub ttl: Duration,
    /// The names of the other options, which have no effect.
    pub unknown: Vec<String>,
}

impl JwtOptions {
    /// Parses comma-separated `key=value` pairs. `duration` parses the value of `ttl`.
    ///
    /// # Errors
    /// Returns etcd's error message if an option is malformed, repeated or missing.
    pub fn parse(text: &str, duration: impl Fn(&str) -> Option<Duration>) -> Result<Self, String> {
        const INVALID: &str = "auth: invalid auth options";
        let (mut method, mut public_key, mut private_key, mut ttl) = (None, None, None, None);
        let mut unknown = Vec::new();
        for pair in text.split(',') {
            let (name, value) = pair.split_once('=').ok_or(INVALID)?;
            if value.is_empty() {
                continue; // An empty value counts as absent. (etcd)
            }
            let twice = match name {
                "sign-method" => method.replace(value).is_some(),
                "pub-key" => public_key.replace(PathBuf::from(value)).is_some(),
                "priv-key" => private_key.replace(PathBuf::from(value)).is_some(),
                "ttl" => ttl.replace(duration(value).ok_or(INVALID)?).is_some(),
                _ => {
                    unknown.push((name, duration(value)));
                    false
                }
            };
            if twice {
                return Err(INVALID.to_owned());
            }
        }
        let method = method.and_then(algorithm).ok_or("auth: invalid auth signature method")?;
        if public_key.is_none() && private_key.is_none() {
            return Err("auth: missing key data".to_owned());
        }
        let ttl = ttl.unwrap_or(Duration::from_secs(300));
        // Differs from etcd, which turns a misspelt `ttl` into the default even if tokens then last longer.
        if let Some((name, _)) = unknown.iter().find(|(_, asked)| asked.is_some_and(|asked| asked < ttl)) {
            return Err(format!("{INVALID}: unknown option {name:?}: rename it to ttl"));
        }
        let unknown = unknown.into_iter().map(|(name, _)| name.to_owned()).collect();
        Ok(Self { method, public_key, private_key, ttl, unknown })
    }
}

/// Parses the standard name of an algorithm. Unlike etcd, `jsonwebtoken` does not support ES512.
fn algorithm(name: &str) -> Option<Algorithm> {
    name.parse().ok()
}

fn is_symmetric(method: Algorithm) -> bool {
    matches!(method, Algorithm::HS256 | Algorithm::HS384 | Algorithm::HS512)
}

/// Signs and verifies tokens.
pub struct Jwt {
    options: JwtOptions,
    /// The most recently loaded keys.
    keys: Arc<Mutex<Arc<Keys>>>,
}

struct Keys {
    sign: Option<EncodingKey>,
    verify: DecodingKey,
    /// The claims of recent tokens that this key has signed, by the SHA-256 of the token. A client sends the same token
    /// with every call, and checking its signature can cost more than the rest of the call.
    verified: Mutex<HashMap<[u8; 32], Claims>>,
}

impl Keys {
    fn new(sign: Option<EncodingKey>, verify: DecodingKey) -> Self {
        Self { sign, verify, verified: Mutex::default() }
    }

    /// Returns the claims of `token` if its signature is valid.
    fn claims(&self, token: &str, method: Algorithm) -> Option<Claims> {
        let digest: [u8; 32] = Sha256::digest(token).into();
        let lock = || self.verified.lock().expect("no holder panics");
        if let Some(claims) = lock().get(&digest) {
            return Some(claims.clone());
        }
        let claims = decode(token, &self.verify, method)?;
        if claims.username.len() + claims.fingerprint.as_ref().map_or(0, String::len) <= VERIFIED_TEXT_BYTES_MAX {
            let mut verified = lock();
            if verified.len() == VERIFIED_TOKENS_MAX {
                verified.clear();
            }
            verified.insert(digest, claims.clone());
        }
        Some(claims)
    }
}

/// The content of a token with a valid signature.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signed {
    name: String,
    revision: AuthRevision,
    /// The expiry time, in Unix seconds.
    expires: Option<u64>,
    /// The [`fingerprint`] of the user's password hash at the login. Tokens of other issuers have none.
    fingerprint: Option<String>,
}

impl Signed {
    /// Returns the user name and the auth revision, or `None` if the token has expired.
    #[must_use]
    pub fn user(&self) -> Option<(&str, AuthRevision)> {
        let is_valid = self.expires.is_none_or(|expires| jsonwebtoken::get_current_timestamp() < expires);
        is_valid.then_some((&*self.name, self.revision))
    }

    /// Returns a test of whether the token was issued for the password with a given hash, or `None` if the token does not
    /// name its password.
    #[must_use]
    pub fn password_test(&self) -> Option<impl FnOnce(&str) -> bool> {
        self.fingerprint.as_ref().map(|known| move |hash: &str| *known == fingerprint(hash))
    }
}

/// Identifies a password hash. It does not help to guess the password, because the hash's random salt stays secret.
fn fingerprint(hash: &str) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(&Sha256::digest(local_hash::unmark(hash))[..12])
}

/// How often the key files are checked for changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Jwt {
    /// Loads the keys, and starts a thread that reloads them when their files change.
    ///
    /// # Errors
    /// Fails if a key file cannot be read or contains no key for the signing method.
    pub fn new(options: JwtOptions) -> Result<Self, String> {
        let modified = modified(&options);
        let keys = Arc::new(Mutex::new(Arc::new(read(&options).map_err(|error| error.to_string())?)));
        let (followed, current) = (options.clone(), Arc::downgrade(&keys));
        let thread = std::thread::Builder::new().name("quorate-keys".to_owned());
        thread.spawn(move || reload(&followed, modified, &current)).map_err(|error| error.to_string())?;
        Ok(Self { options, keys })
    }

    /// Issues a token for `user`, whose password has `hash`. Returns `None` if this member has no signing key.
    #[must_use]
    pub fn sign(&self, user: &str, revision: AuthRevision, hash: &str) -> Option<String> {
        let keys = self.keys();
        let exp = jsonwebtoken::get_current_timestamp() + self.options.ttl.as_secs();
        let claims =
            json!({ "username": user, "revision": revision.0, "exp": exp, "quorate_login": fingerprint(hash) });
        jsonwebtoken::encode(&Header::new(self.options.method), &claims, keys.sign.as_ref()?).ok()
    }

    /// Returns the content of `token` if its signature is valid and the current time is within its validity period.
    #[must_use]
    pub fn verify(&self, token: &str) -> Option<Signed> {
        let claims = self.keys().claims(token, self.options.method)?;
        if claims.begins.is_some_and(|begins| jsonwebtoken::get_current_timestamp() < begins) {
            return None;
        }
        let signed = Signed {
            name: claims.username,
            revision: AuthRevision(claims.revision),
            expires: claims.expires,
            fingerprint: claims.fingerprint,
        };
        signed.user().is_some().then_some(signed)
    }

    fn keys(&self) -> Arc<Keys> {
        Arc::clone(&self.keys.lock().expect("no holder panics"))
    }
}

/// Replaces the `current` keys whenever their files change, until the keys are dropped. Keeps the old keys if a reload
/// fails. `loaded` has the modification times of the files that the current keys were read from.
fn reload(options: &JwtOptions, mut loaded: [Option<SystemTime>; 2], current: &Weak<Mutex<Arc<Keys>>>) {
    let mut logged = None;
    loop {
        std::thread::sleep(CHECK_INTERVAL);
        let Some(current) = current.upgrade() else { return };
        let modified = modified(options);
        if modified == loaded {
            continue;
        }
        match read(options) {
            Ok(keys) => {
                *current.lock().expect("no holder panics") = Arc::new(keys);
                (loaded, logged) = (modified, None);
            }
            Err(error) if logged.replace(modified) != Some(modified) => {
                let error = error.to_string();
                tracing::warn!(error, "cannot reload the keys for auth tokens; keeping the old ones");
            }
            Err(_) => {}
        }
    }
}

fn modified(options: &JwtOptions) -> [Option<SystemTime>; 2] {
    [&options.public_key, &options.private_key]
        .map(|path| std::fs::metadata(path.as_ref()?).and_then(|metadata| metadata.modified()).ok())
}

/// Why the keys cannot be loaded.
#[derive(Debug, thiserror::Error)]
enum LoadError {
    #[error("{path}: {error}")]
    Read { path: PathBuf, error: KeyError },
    #[error("auth: missing key data")]
    Missing,
    #[error("auth: invalid key for {method:?} in {path}: {error}")]
    Invalid { method: Algorithm, path: PathBuf, error: KeyError },
    #[error("auth: public and private keys don't match ({public}, {private})")]
    Mismatch { public: PathBuf, private: PathBuf },
}

fn read(options: &JwtOptions) -> Result<Keys, LoadError> {
    let bytes = |path: &Option<PathBuf>| match path {
        Some(path) => pem::read_file(path, KEY_FILE_BYTES_MAX)
            .map(Some)
            .map_err(|error| LoadError::Read { path: path.clone(), error: error.into() }),
        None => Ok(None),
    };
    let method = options.method;
    let (public, private) = (bytes(&options.public_key)?, bytes(&options.private_key)?);
    if is_symmetric(method) {
        // One secret both signs and verifies. etcd reads it from the private key file. The library rejects an empty secret,
        // because anyone could sign tokens with it.
        let secret = private.ok_or(LoadError::Missing)?;
        let sign = EncodingKey::from_secret(&secret).map_err(|_| LoadError::Missing)?;
        let verify = DecodingKey::from_secret(&secret).map_err(|_| LoadError::Missing)?;
        return Ok(Keys::new(Some(sign), verify));
    }
    let wrong = |path: &Option<PathBuf>, error: KeyError| LoadError::Invalid {
        method,
        path: path.clone().unwrap_or_default(),
        error,
    };
    let sign = private.map(|pem| signing_key(&pem, method)).transpose();
    let sign = sign.map_err(|error| wrong(&options.private_key, error))?;
    let verify = match (&public, &sign) {
        (Some(pem), _) => verifying_key(pem, method).map_err(|error| wrong(&options.public_key, error))?,
        (None, Some(sign)) => Jwk::from_encoding_key(sign, method)
            .and_then(|key| DecodingKey::from_jwk(&key))
            .map_err(|error| wrong(&options.private_key, error.into()))?,
        (None, None) => return Err(LoadError::Missing),
    };
    if let Some(sign) = &sign {
        // Sign and verify a test token. This detects a key of the wrong kind or size, and keys that are not a pair.
        let probe = json!({ "username": "", "revision": 0 });
        let token = jsonwebtoken::encode(&Header::new(method), &probe, sign);
        let token = token.map_err(|error| wrong(&options.private_key, error.into()))?;
        decode(&token, &verify, method).ok_or_else(|| LoadError::Mismatch {
            public: options.public_key.clone().unwrap_or_default(),
            private: options.private_key.clone().unwrap_or_default(),
        })?;
    }
    Ok(Keys::new(sign, verify))
}

type KeyError = Box<dyn std::error::Error>;

/// The first key in a PEM file. `openssl ecparam -genkey` writes the curve's parameters before it.
fn first_key(text: &[u8]) -> Result<Block, KeyError> {
    let block = pem::blocks(text)?.into_iter().find(|block| !block.label.ends_with("PARAMETERS"));
    Ok(block.ok_or("the file contains no PEM key")?.into_key()?)
}

fn signing_key(text: &[u8], method: Algorithm) -> Result<EncodingKey, KeyError> {
    let key = first_key(text)?;
    Ok(match method {
        // SEC 1, the default form of elliptic keys in OpenSSL. (RFC 5915)
        Algorithm::ES256 | Algorithm::ES384 if key.label == "EC PRIVATE KEY" => {
            EncodingKey::from_ec_der(&pkcs8(&key.der, method))
        }
        Algorithm::ES256 | Algorithm::ES384 => EncodingKey::from_ec_pem(key.encode().as_bytes())?,
        Algorithm::EdDSA => EncodingKey::from_ed_pem(key.encode().as_bytes())?,
        _ => EncodingKey::from_rsa_pem(key.encode().as_bytes())?,
    })
}

fn verifying_key(text: &[u8], method: Algorithm) -> Result<DecodingKey, KeyError> {
    let key = first_key(text)?;
    if key.label.ends_with("PRIVATE KEY") {
        return Err("it is a private key, not a public key".into());
    }
    Ok(match method {
        Algorithm::ES256 | Algorithm::ES384 => DecodingKey::from_ec_pem(key.encode().as_bytes())?,
        Algorithm::EdDSA => DecodingKey::from_ed_pem(key.encode().as_bytes())?,
        _ => DecodingKey::from_rsa_pem(key.encode().as_bytes())?,
    })
}

/// Converts a SEC 1 key to PKCS #8, which `jsonwebtoken` requires. (RFC 5958)
fn pkcs8(sec1: &[u8], method: Algorithm) -> Vec<u8> {
    const EC_PUBLIC_KEY: &[u8] = &[0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01];
    const P256: &[u8] = &[0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07];
    const P384: &[u8] = &[0x06, 0x05, 0x2b, 0x81, 0x04, 0x00, 0x22];
    const SEQUENCE: u8 = 0x30;
    const OCTETS: u8 = 0x04;
    let curve = if method == Algorithm::ES256 { P256 } else { P384 };
    let kind = der(SEQUENCE, &[EC_PUBLIC_KEY, curve].concat());
    der(SEQUENCE, &[&[0x02, 0x01, 0x00], &kind[..], &der(OCTETS, sec1)[..]].concat())
}

/// Encodes one DER value. `content` must be shorter than 64 KiB.
fn der(tag: u8, content: &[u8]) -> Vec<u8> {
    let len = u16::try_from(content.len()).unwrap_or(u16::MAX).to_be_bytes();
    let mut out = vec![tag];
    match content.len() {
        0..0x80 => out.push(len[1]),
        0x80..0x100 => out.extend([0x81, len[1]]),
        _ => out.extend([0x82, len[0], len[1]]),
    }
    out.extend_from_slice(content);
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(name: &str) -> PathBuf {
        PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("testdata/jwt").join(name)
    }

    fn options(method: &str, key: &str) -> String {
        let (public, private) = (file(&format!("{key}.pub.pem")), file(&format!("{key}.pem")));
        format!("sign-method={method},pub-key={},priv-key={},ttl=10s", public.display(), private.display())
    }

    fn parse(text: &str) -> Result<JwtOptions, String> {
        JwtOptions::parse(text, |text| text.strip_suffix('s')?.parse().ok().map(Duration::from_secs))
    }

    const METHODS: &[(&str, &str)] = &[
        ("RS256", "rsa"),
        ("RS384", "rsa"),
        ("RS512", "rsa"),
        ("PS256", "rsa"),
        ("PS384", "rsa"),
        ("PS512", "rsa"),
        ("ES256", "p256"),
        ("ES384", "p384"),
        ("EdDSA", "ed25519"),
    ];

    #[test]
    fn only_the_key_that_signed_a_token_verifies_it() {
        let jwts: Vec<Jwt> =
            METHODS.iter().map(|(method, key)| Jwt::new(parse(&options(method, key)).unwrap()).unwrap()).collect();
        for (n, jwt) in jwts.iter().enumerate() {
            let (method, _) = METHODS[n];
            let token = jwt.sign("alice", AuthRevision(7), "hash").unwrap();
            let signed = jwt.verify(&token);
            assert_eq!(signed.as_ref().and_then(Signed::user), Some(("alice", AuthRevision(7))), "{method}");
            let (signed, signature) = token.rsplit_once('.').unwrap();
            let forged = format!("{signed}.{}", signature.chars().rev().collect::<String>());
            assert_eq!(jwt.verify(&forged), None, "{method}");
            for (other, it) in jwts.iter().enumerate().filter(|(other, _)| *other != n) {
                assert_eq!(it.verify(&token), None, "{method} is not {}", METHODS[other].0);
            }
        }
    }

    #[test]
    fn a_token_expires() {
        let mut options = parse(&options("RS256", "rsa")).unwrap();
        options.ttl = Duration::ZERO;
        let jwt = Jwt::new(options).unwrap();
        let token = jwt.sign("alice", AuthRevision(7), "hash").unwrap();
        assert_eq!(jwt.verify(&token), None);
        // Also if it was verified before it expired.
        let checked =
            Signed { name: "alice".to_owned(), revision: AuthRevision(7), expires: Some(1), fingerprint: None };
        assert_eq!(checked.user(), None);
    }

    #[test]
    fn few_tokens_are_remembered_and_none_vouches_for_another() {
        let jwt =
            Jwt::new(parse(&format!("sign-method=HS256,priv-key={}", file("rsa.pem").display())).unwrap()).unwrap();
        let remembered = || jwt.keys().verified.lock().unwrap().len();
        let sign = |name: &str| jwt.sign(name, AuthRevision(1), "hash").unwrap();
        for number in 0..=VERIFIED_TOKENS_MAX {
            let name = number.to_string();
            let token = sign(&name);
            assert_eq!([(); 2].map(|()| jwt.verify(&token).unwrap().name), [&*name, &*name]);
        }
        assert!(jwt.verify(&sign(&"n".repeat(VERIFIED_TEXT_BYTES_MAX))).is_some());
        assert_eq!(remembered(), 1);
        let (valid, other) = (sign("user"), sign("root"));
        assert!(jwt.verify(&valid).is_some());
        let mixed = format!("{}.{}", other.rsplit_once('.').unwrap().0, valid.rsplit_once('.').unwrap().1);
        assert_eq!((jwt.verify(&mixed), remembered()), (None, 2));
    }

    #[test]
    fn the_private_key_alone_signs_and_verifies() {
        for (method, key) in METHODS {
            let both = Jwt::new(parse(&options(method, key)).unwrap()).unwrap();
            let text = format!("sign-method={method},priv-key={}", file(&format!("{key}.pem")).display());
            let one = Jwt::new(parse(&text).unwrap()).unwrap();
            for (signer, verifier) in [(&one, &both), (&both, &one)] {
                assert!(verifier.verify(&signer.sign("alice", AuthRevision(7), "hash").unwrap()).is_some(), "{method}");
            }
        }
    }

    #[test]
    fn times_are_taken_as_by_gos_library() {
        let folder = tempfile::tempdir().unwrap();
        let secret = folder.path().join("secret");
        std::fs::write(&secret, "one").unwrap();
        let text = format!("sign-method=HS256,priv-key={}", secret.display());
        let jwt = Jwt::new(parse(&text).unwrap()).unwrap();
        let now = jsonwebtoken::get_current_timestamp();
        let is_valid = |times: serde_json::Value| {
            let mut claims = json!({ "username": "alice", "revision": 7.0 });
            claims.as_object_mut().unwrap().append(&mut times.as_object().unwrap().clone());
            let key = EncodingKey::from_secret(b"one").unwrap();
            jwt.verify(&jsonwebtoken::encode(&Header::new(Algorithm::HS256), &claims, &key).unwrap()).is_some()
        };
        for good in [json!({}), json!({ "exp": now + 60, "nbf": now - 5 }), json!({ "exp": now as f64 + 60.5 })] {
            assert!(is_valid(good.clone()), "{good}");
        }
        for bad in
            [json!({ "exp": now - 1 }), json!({ "exp": now as f64 - 0.5 }), json!({ "exp": now + 60, "nbf": now + 30 })]
        {
            assert!(!is_valid(bad.clone()), "{bad}");
        }
    }

    #[test]
    fn claims_and_headers_are_read_as_by_gos_library() {
        use base64::Engine as _;
        use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;

        let is_valid = |header: &str, claims: &str| {
            let claims = format!(r#"{{"username":"alice","revision":7{claims}}}"#);
            let signed = format!("{}.{}", BASE64.encode(header), BASE64.encode(claims));
            let secret = std::fs::read(file("rsa.pem")).unwrap();
            let key = EncodingKey::from_secret(&secret).unwrap();
            let signature = jsonwebtoken::crypto::sign(signed.as_bytes(), &key, Algorithm::HS256).unwrap();
            let jwt = Jwt::new(parse(&options("HS256", "rsa")).unwrap()).unwrap();
            jwt.verify(&format!("{signed}.{signature}")).is_some()
        };
        let plain = r#"{"alg":"HS256"}"#;
        for good in [r#","exp":0"#, r#","nbf":-1"#, r#","exp":1,"exp":1e12"#, r#","aud":1,"sub":2,"iss":[3],"iat":"x""#]
        {
            assert!(is_valid(plain, good), "{good}");
        }
        for time in ["-1", "-3600", "0.5", "null", "\"9999999999\"", "true", "1e19", "9223372036854775807"] {
            assert!(!is_valid(plain, &format!(r#","exp":{time}"#)), "{time}");
        }
        for bad in [r#","nbf":null"#, r#","nbf":"0""#, r#","username":null"#, r#","revision":"7""#] {
            assert!(!is_valid(plain, bad), "{bad}");
        }
        assert!(is_valid(r#"{"alg":"HS256","kid":1,"typ":null,"own":{"a":[]}}"#, ""));
        for bad in [r#"{"alg":"HS384"}"#, r#"{"alg":"none"}"#, "{}", r#"["HS256"]"#] {
            assert!(!is_valid(bad, ""), "{bad}");
        }
    }

    #[test]
    fn key_files_are_bounded_and_not_empty() {
        let error = |text: &str| Jwt::new(parse(text).unwrap()).err().unwrap();
        assert_eq!(error("sign-method=HS256,priv-key=/dev/null"), "auth: missing key data");
        let public = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/jwt/rsa.pub.pem");
        assert_eq!(error(&format!("sign-method=HS256,pub-key={public}")), "auth: missing key data");
        assert!(error("sign-method=HS256,priv-key=/dev/zero").contains("longer than the limit of 1048576 bytes"));
        let folder = tempfile::tempdir().unwrap();
        let nested = (0..5000).fold(Vec::new(), |inside, _| der(0x30, &inside));
        let path = folder.path().join("nested.pem");
        std::fs::write(&path, Block { label: "PUBLIC KEY".to_owned(), der: nested }.encode()).unwrap();
        assert!(error(&format!("sign-method=RS256,pub-key={}", path.display())).contains("nested more than 32 levels"));
    }

    #[test]
    fn a_member_with_only_the_public_key_verifies_and_does_not_sign() {
        let text = format!("sign-method=RS256,pub-key={}", file("rsa.pub.pem").display());
        let verifier = Jwt::new(parse(&text).unwrap()).unwrap();
        assert_eq!(verifier.sign("alice", AuthRevision(7), "hash"), None);
        let signer = Jwt::new(parse(&options("RS256", "rsa")).unwrap()).unwrap();
        assert!(verifier.verify(&signer.sign("alice", AuthRevision(7), "hash").unwrap()).is_some());
    }

    #[test]
    fn keys_are_reloaded_when_their_files_change() {
        let folder = tempfile::tempdir().unwrap();
        let secret = folder.path().join("secret");
        std::fs::write(&secret, "one").unwrap();
        let text = format!("sign-method=HS256,priv-key={}", secret.display());
        let jwt = Jwt::new(parse(&text).unwrap()).unwrap();
        let old = jwt.sign("alice", AuthRevision(7), "hash").unwrap();
        assert!(jwt.verify(&old).is_some());
        std::fs::write(&secret, "another").unwrap();
        let written = std::time::Instant::now();
        while jwt.verify(&old).is_some() {
            assert!(written.elapsed() < 60 * CHECK_INTERVAL, "the old key is still in use");
            std::thread::sleep(Duration::from_millis(10));
        }
        assert!(jwt.verify(&jwt.sign("alice", AuthRevision(8), "hash").unwrap()).is_some());
        std::fs::remove_file(&secret).unwrap();
        std::thread::sleep(CHECK_INTERVAL + Duration::from_millis(100));
        assert!(jwt.sign("alice", AuthRevision(8), "hash").is_some(), "the last keys stay");
    }

    #[test]
    fn invalid_options_and_keys_are_refused() {
        for (text, error) in [
            ("", "auth: invalid auth options"),
            ("pub-key", "auth: invalid auth options"),
            ("sign-method=RS256,sign-method=RS256,pub-key=x", "auth: invalid auth options"),
            ("sign-method=RS256,pub-key=x,ttl=soon", "auth: invalid auth options"),
            ("pub-key=x", "auth: invalid auth signature method"),
            ("sign-method=none,pub-key=x", "auth: invalid auth signature method"),
            ("sign-method=RS256", "auth: missing key data"),
            ("sign-method=RS256,priv-key=", "auth: missing key data"),
            ("sign-method=HS256", "auth: missing key data"),
        ] {
            assert_eq!(parse(text), Err(error.to_owned()), "{text}");
        }
        let pair = |method, public: &str, private: &str| {
            let (public, private) = (file(public), file(private));
            format!("sign-method={method},pub-key={},priv-key={}", public.display(), private.display())
        };
        for text in [
            pair("ES256", "rsa.pub.pem", "p256.pem"),
            pair("ES256", "p256.pub.pem", "rsa.pem"),
            pair("ES256", "p384.pub.pem", "p384.pem"),
            pair("RS256", "rsa.pub.pem", "ed25519.pem"),
            pair("ES256", "p256.pem", "p256.pem"),
            "sign-method=RS256,pub-key=/nowhere".to_owned(),
        ] {
            let error = Jwt::new(parse(&text).unwrap()).err().unwrap();
            assert!(error.contains(".pem") || error.contains("/nowhere"), "{text}: {error}");
        }
    }
}
