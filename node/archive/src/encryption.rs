//! Encrypts objects in the age format, so that members need only public keys. No error quotes a key.

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, Read as _, Write as _};
use std::path::Path;
use std::str::FromStr;

use age::{Decryptor, Encryptor};
use bytes::Bytes;
use md5::{Digest as _, Md5};
use quorate_member::archive::{ciphertext_of, holds_data, wrap_ciphertext};

use crate::frame;

const PRIVATE_PREFIX: &str = "AGE-SECRET-KEY-";

type Identity = Box<dyn age::Identity + Send + Sync>;

/// A set of public keys, which is parsed from a comma-separated list. If it is empty, nothing is encrypted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recipients(pub(crate) Vec<String>);

impl Recipients {
    /// Returns a short name for the set, with which members' settings can be compared, or `None` if it is empty.
    #[must_use]
    pub fn fingerprint(&self) -> Option<String> {
        Self::fingerprint_of(&self.0)
    }

    /// Returns the [fingerprint](Self::fingerprint) of these sorted keys.
    #[must_use]
    pub fn fingerprint_of(keys: &[String]) -> Option<String> {
        let digest = Md5::digest(keys.join(","));
        (!keys.is_empty()).then(|| format!("{:08x}", u32::from_be_bytes(std::array::from_fn(|it| digest[it]))))
    }

    /// Returns the keys, sorted and in lower case.
    #[must_use]
    pub fn keys(&self) -> &[String] {
        &self.0
    }

    /// Returns the valid public keys that appear anywhere in `text`.
    #[must_use]
    pub fn find_in(text: &str) -> Self {
        let words = text.split(|c: char| !c.is_ascii_alphanumeric()).map(str::to_lowercase);
        let keys = BTreeSet::from_iter(words.filter(|word| word.starts_with("age1") && recipient(word).is_some()));
        Self(keys.into_iter().collect())
    }

    fn encryptor(&self) -> Result<Encryptor, String> {
        let keys = (1..).zip(&self.0).map(|(number, text)| {
            recipient(text).ok_or_else(|| format!("item {number} is not a public key such as age1..., or has a typo"))
        });
        let keys = keys.collect::<Result<Vec<_>, _>>()?;
        Encryptor::with_recipients(keys.iter().map(|key| &**key)).map_err(|error| match error {
            age::EncryptError::MissingRecipients => "the list has no public key".to_owned(),
            age::EncryptError::IncompatibleRecipients { .. } => {
                "post-quantum keys (age1pq1...) cannot be combined with other keys".to_owned()
            }
            error => error.to_string(),
        })
    }
}

impl FromStr for Recipients {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.to_uppercase().contains(PRIVATE_PREFIX) {
            return Err("this is a private key: pass its public key, which `age-keygen -y FILE` prints".into());
        }
        let mut recipients = Self(
            text.trim_start_matches('\u{feff}')
                .split(',')
                .flat_map(str::split_whitespace)
                .map(str::to_lowercase)
                .collect(),
        );
        if !text.is_empty() {
            recipients.encryptor()?;
        }
        recipients.0.sort();
        recipients.0.dedup();
        Ok(recipients)
    }
}

#[expect(deprecated, reason = "age-keygen creates X25519 keys by default")]
fn recipient(text: &str) -> Option<Box<dyn age::Recipient>> {
    match text.parse::<age::pq::Recipient>() {
        Ok(key) => Some(Box::new(key)),
        // `age` panics on the placeholder key that consists of zeros.
        Err(_) if text.contains(&"q".repeat(50)) => None,
        Err(_) => Some(Box::new(text.parse::<age::x25519::Recipient>().ok()?)),
    }
}

fn identity(text: &str) -> Option<Identity> {
    match text.parse::<age::pq::Identity>() {
        Ok(key) => Some(Box::new(key)),
        Err(_) => Some(Box::new(text.parse::<age::x25519::Identity>().ok()?)),
    }
}

/// The public keys for writing, and the private keys for reading.
pub(crate) struct Keys {
    recipients: Recipients,
    identities: Vec<Identity>,
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys").finish_non_exhaustive()
    }
}

impl Keys {
    pub(crate) fn load(recipients: &Recipients, identity_file: Option<&Path>) -> Result<Self, String> {
        Ok(Self { recipients: recipients.clone(), identities: identity_file.map_or(Ok(Vec::new()), read_identities)? })
    }

    pub(crate) fn public(recipients: Recipients) -> Self {
        Self { recipients, identities: Vec::new() }
    }

    /// Returns the object to store. It is compressed first, because ciphertext does not compress.
    pub(crate) fn encrypt(&self, name: &str, object: Bytes) -> io::Result<Bytes> {
        if self.recipients.0.is_empty() || !holds_data(name) {
            return Ok(object);
        }
        let mut writer = self.recipients.encryptor().map_err(io::Error::other)?.wrap_output(Vec::new())?;
        writer.write_all(&frame::compress(&object)?)?;
        Ok(wrap_ciphertext(name, &writer.finish()?))
    }

    /// Returns `None` unless `object` is encrypted for one of the private keys.
    pub(crate) fn decrypt(&self, name: &str, object: &Bytes) -> Option<Bytes> {
        if self.identities.is_empty() {
            return None;
        }
        let (ciphertext, mut compressed) = (ciphertext_of(name, object)?, Vec::new());
        let identities = self.identities.iter().map(|key| &**key as &dyn age::Identity);
        Decryptor::new_buffered(&ciphertext[..]).ok()?.decrypt(identities).ok()?.read_to_end(&mut compressed).ok()?;
        frame::decompress(&compressed)
    }
}

fn read_identities(path: &Path) -> Result<Vec<Identity>, String> {
    if path.to_string_lossy().contains(PRIVATE_PREFIX) && !path.exists() {
        return Err("--archive-identity-file takes the name of a file, and not the key itself".into());
    }
    let bytes = quorate_system::bounded::read(path, 1).map_err(|error| error.to_string());
    let identities = bytes.and_then(|bytes| parse_identities(&bytes));
    identities
        .map_err(|error| format!("--archive-identity-file {}: {error}", quorate_system::secrets::shown_path(path)))
}

/// Finds the private keys in a text. A key has a prefix and a checksum, so the text around it can be ignored.
fn parse_identities(bytes: &[u8]) -> Result<Vec<Identity>, String> {
    // Keys are ASCII, so removing the zeros decodes the UTF-16 that PowerShell writes.
    let text = String::from_utf8_lossy(bytes).replace('\0', "").replace("\r\n", "\n").to_uppercase();
    let mut identities = Vec::new();
    for (number, line) in (1..).zip(text.split(['\n', '\r'])) {
        let line = line.split_once('#').map_or(line, |(start, _comment)| start);
        let words = line.split(|it: char| !it.is_ascii_alphanumeric() && it != '-');
        for word in words.filter(|word| word.starts_with(PRIVATE_PREFIX)) {
            identities.push(identity(word).ok_or(format!("the key in line {number} is incomplete or has a typo"))?);
        }
    }
    if !identities.is_empty() {
        Ok(identities)
    } else if text.contains("AGE-ENCRYPTION.ORG/") || text.contains("AGE ENCRYPTED FILE") {
        Err("the file is itself encrypted: decrypt it with `age --decrypt` first".into())
    } else {
        Err(format!("no line has a private key, which starts with {PRIVATE_PREFIX}"))
    }
}

#[cfg(test)]
mod tests {
    use age::secrecy::ExposeSecret as _;

    use super::*;

    /// Returns the public and the private text of an X25519 key, and of a post-quantum key.
    #[expect(deprecated, reason = "age-keygen creates X25519 keys by default")]
    fn pairs() -> [(String, String); 2] {
        let (classic, quantum) = (age::x25519::Identity::generate(), age::pq::Identity::generate());
        [(classic.to_public().to_string(), classic.to_string()), (quantum.to_public().to_string(), quantum.to_string())]
            .map(|(public, private)| (public, private.expose_secret().to_owned()))
    }

    #[test]
    fn only_a_recipient_can_decrypt_and_heads_stay_plain() {
        let (name, object, [(_, stranger), _]) = ("t/log/a", Bytes::from("a secret"), pairs());
        for (one, other) in pairs().into_iter().zip(pairs()) {
            let member = Keys::load(&format!("{}, {}", one.0, other.0).parse().unwrap(), None).unwrap();
            let stored = member.encrypt(name, object.clone()).unwrap();
            assert!(ciphertext_of(name, &stored).is_some() && !String::from_utf8_lossy(&stored).contains("secret"));
            assert_eq!(member.encrypt("heads/00000000000000ab", object.clone()).unwrap(), object);
            let read = |file: &str| {
                let identities = parse_identities(file.as_bytes()).unwrap();
                Keys { recipients: Recipients::default(), identities }.decrypt(name, &stored)
            };
            assert_eq!(read(&one.1).unwrap(), object);
            assert_eq!(read(&format!("{stranger}\n{}", other.1)).unwrap(), object);
            assert_eq!([read(&stranger), member.decrypt(name, &stored)], [None, None]);
        }
    }

    #[test]
    fn recipients_are_a_set_and_errors_do_not_quote_them() {
        let ([(one, private), (quantum, _)], [(other, _), _]) = (pairs(), pairs());
        let fingerprint = |text: &str| text.parse::<Recipients>().unwrap().fingerprint();
        assert_eq!(fingerprint(&format!("{one},{other}")), fingerprint(&format!("{other}\n{one},{one},")));
        assert_ne!(fingerprint(&one), fingerprint(&other));
        assert_eq!(fingerprint(""), None);
        for (text, reason) in [
            (format!("{one},{private}"), "private key"),
            (format!("{one},{}", &private[5..]), "item 2"),
            (format!("{one},{quantum}"), "cannot be combined"),
            (",".to_owned(), "no public key"),
        ] {
            let error = text.parse::<Recipients>().unwrap_err();
            assert!(error.contains(reason) && !error.to_uppercase().contains(&private[20..40]), "{error}");
        }
    }

    #[test]
    fn an_identity_file_is_read_as_people_save_it() {
        let [(public, private), _] = pairs();
        let count = |bytes: &[u8]| parse_identities(bytes).map(|keys| keys.len());
        let text = format!("\u{feff}# public key: {public}\r\n \"{private}\" # ours\r\n# {private}");
        assert_eq!(count(text.as_bytes()), Ok(1));
        assert_eq!(count(&Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes))), Ok(1));
        for (text, reason) in [(&*public, "no line"), (&private[..60], "line 1"), ("age-encryption.org/v1", "itself")] {
            let error = count(text.as_bytes()).unwrap_err();
            assert!(error.contains(reason) && !error.contains(&private[20..40]), "{error}");
        }
    }
}
