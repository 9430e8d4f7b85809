//! Keeps a secret out of messages if it was passed in the wrong flag, variable or key.

use std::path::Path;

/// The text that takes the place of a secret.
pub const HIDDEN: &str = "<redacted>";
const AWS_SECRET_CHARS: usize = 40;
/// A run of this many letters and digits is unlikely to be a word.
const TOKEN_CHARS_MIN: usize = 16;
/// The parts of names whose values may be secret.
const TELLING_WORDS: [&str; 9] =
    ["archive", "auth", "credential", "identity", "key", "pass", "secret", "token", "user"];

/// Returns whether `text` contains a private key of age, or one in PEM format.
#[must_use]
pub fn has_private_key(text: &str) -> bool {
    has_age_key(text) || text.contains("PRIVATE KEY-----")
}

fn has_age_key(text: &str) -> bool {
    text.to_ascii_uppercase().split("AGE-SECRET-KEY-").skip(1).any(|rest| rest.starts_with(char::is_alphanumeric))
}

fn is_base64(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '+' | '/')
}

/// Returns `message` without the private keys, AWS secrets and credentials of URLs that it quotes.
#[must_use]
pub fn redact(message: &str) -> String {
    if let Some((before, key)) = message.split_once("PRIVATE KEY-----") {
        return format!("{}{HIDDEN}{}", redact(before), redact(key.rsplit_once("KEY-----").map_or("", |(_, it)| it)));
    }
    let message: String = message.split_inclusive(char::is_whitespace).map(without_user_info).collect();
    let is_border = |c: char| !is_base64(c) && !"-_.".contains(c);
    let pieces = message.split_inclusive(is_border).flat_map(|piece| {
        let word = piece.trim_end_matches(is_border);
        let has_both_cases = word.contains(char::is_uppercase) && word.contains(char::is_lowercase);
        let is_aws_secret = word.len() == AWS_SECRET_CHARS && word.chars().all(is_base64) && has_both_cases;
        [if is_aws_secret || has_age_key(word) { HIDDEN } else { word }, &piece[word.len()..]]
    });
    pieces.collect()
}

/// Hides the `user:password` in `SCHEME://user:password@host`. A password may contain any character but white space.
fn without_user_info(word: &str) -> String {
    let parts = word.rsplit_once('@').and_then(|(before, host)| Some((before.split_once("://")?.0, host)));
    parts.map_or_else(|| word.to_owned(), |(scheme, host)| format!("{scheme}://{HIDDEN}@{host}"))
}

/// Returns the value of the unknown setting `name`, unless either suggests a secret.
#[must_use]
pub fn shown_value<'a>(name: &str, value: &'a str) -> &'a str {
    let text = format!("{name} {value}").to_ascii_lowercase();
    let has_token = value.split(|c| !is_base64(c)).any(|run| run.len() >= TOKEN_CHARS_MIN);
    if has_token || value.contains('@') || TELLING_WORDS.iter().any(|word| text.contains(word)) {
        HIDDEN
    } else {
        value
    }
}

/// Returns the name of a file with secrets, unless it may be the file's content instead.
#[must_use]
pub fn shown_path(path: &Path) -> String {
    let is_real = path.ancestors().any(|part| part != Path::new("/") && part.exists());
    let text = path.to_string_lossy();
    let is_plain = text.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || "/._-".contains(c));
    if is_real || (is_plain && (path.is_absolute() || path.extension().is_some())) {
        redact(&text)
    } else {
        HIDDEN.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_secrets_are_removed_from_a_message() {
        for (message, expected) in [
            ("invalid value \"age-secret-key-1abc\" for é", "invalid value \"<redacted>\" for é"),
            (&format!("open id:{}: no", "aB/3".repeat(10)), "open id:<redacted>: no"),
            ("-----BEGIN PRIVATE KEY-----\nabc\n-----END PRIVATE KEY-----: no", "-----BEGIN <redacted>: no"),
            ("no port: https://ann:a/b@c@host and a@b", "no port: https://<redacted>@host and a@b"),
            ("it starts with AGE-SECRET-KEY-", "it starts with AGE-SECRET-KEY-"),
            (&"a3".repeat(20), &"a3".repeat(20)),
        ] {
            assert_eq!(redact(message), expected);
        }
    }
}
