//! Decodes paths, queries and form bodies by the rules of Go's `net/url`, whose error texts reach the client.

use std::collections::BTreeMap;

/// The reason why a path, a query or a form body is refused.
#[derive(Debug, thiserror::Error)]
pub(super) enum FormError {
    #[error("http: POST too large")]
    TooLarge,
    #[error("number of URL query parameters exceeded limit")]
    TooManyParameters,
    #[error("invalid semicolon separator in query")]
    Semicolon,
    #[error("invalid URL escape {0:?}")]
    Escape(String),
}

/// The first value of each parameter.
#[derive(Debug, Default)]
pub(super) struct Form(BTreeMap<String, String>);

impl Form {
    /// Adds the parameters in `encoded` that the form does not have yet.
    pub(super) fn add(&mut self, encoded: &[u8]) -> Result<(), FormError> {
        /// Go has the same limit.
        const PARAMETERS_MAX: usize = 10_000;
        for (number, pair) in encoded.split(|byte| *byte == b'&').enumerate() {
            if number >= PARAMETERS_MAX {
                return Err(FormError::TooManyParameters);
            }
            if pair.contains(&b';') {
                return Err(FormError::Semicolon);
            }
            let mut parts = pair.splitn(2, |byte| *byte == b'=').map(|part| decode(part, b' '));
            let (name, value) = (parts.next().transpose()?, parts.next().transpose()?);
            self.0.entry(name.unwrap_or_default()).or_insert(value.unwrap_or_default());
        }
        Ok(())
    }

    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns `Some(None)` if the parameter is missing, and `None` if it is not a boolean.
    pub(super) fn boolean(&self, name: &str) -> Option<Option<bool>> {
        match self.text(name) {
            None => Some(None),
            Some("1" | "t" | "T" | "true" | "True" | "TRUE") => Some(Some(true)),
            Some("0" | "f" | "F" | "false" | "False" | "FALSE") => Some(Some(false)),
            Some(_) => None,
        }
    }

    /// Returns `Some(None)` if the parameter is missing, and `None` if it is not an unsigned number.
    pub(super) fn number(&self, name: &str) -> Option<Option<u64>> {
        match self.text(name) {
            None => Some(None),
            Some(text) => text.parse().ok().filter(|_| !text.starts_with('+')).map(Some),
        }
    }
}

/// Decodes a percent-encoded path.
pub(super) fn decode_path(path: &str) -> Result<String, FormError> {
    decode(path.as_bytes(), b'+')
}

/// Decodes percent escapes, and replaces `+` by `plus`. Each byte that is not valid UTF-8 becomes U+FFFD, as it would in
/// etcd's replies.
fn decode(mut encoded: &[u8], plus: u8) -> Result<String, FormError> {
    let mut bytes = Vec::with_capacity(encoded.len());
    while let Some((&first, rest)) = encoded.split_first() {
        let digit = |at: usize| char::from(*rest.get(at)?).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
        let (byte, length) = match first {
            b'%' => {
                let escape = || FormError::Escape(String::from_utf8_lossy(&encoded[..encoded.len().min(3)]).into());
                (digit(0).zip(digit(1)).map(|(high, low)| high << 4 | low).ok_or_else(escape)?, 3)
            }
            b'+' => (plus, 1),
            byte => (byte, 1),
        };
        bytes.push(byte);
        encoded = &encoded[length..];
    }
    Ok(lossy(&bytes))
}

/// Converts `bytes` to text as Go's JSON encoder does: each invalid byte becomes one U+FFFD.
#[must_use]
pub fn lossy(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|_| char::REPLACEMENT_CHARACTER));
    }
    text
}
