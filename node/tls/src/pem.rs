//! Reads PEM files, and never leaves a block out silently.
//!
//! Go skips a block that is damaged or does not start on a line of its own. Here such a block is either read or the file
//! is refused, because a missing certificate authority (CA) or revocation list would be noticed much later.

use std::io::{self, Read as _};
use std::path::Path;

use base64::Engine as _;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};

use crate::certificate::Certificate;
use crate::der::Der;
use crate::refusal::Refusal;

const BEGIN: &[u8] = b"-----BEGIN ";
const END: &[u8] = b"-----END ";
const DASHES: &[u8] = b"-----";
/// Windows editors start a file with this byte order mark, so joined files have it in the middle.
const MARK: &[u8] = b"\xef\xbb\xbf";

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// The deepest nesting of DER elements that is accepted in a key.
const DEPTH_MAX: u32 = 32;

/// Why PEM data cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PemError {
    /// The text starts with a UTF-16 byte order mark.
    #[error("the file is encoded as UTF-16: save it as ASCII or UTF-8")]
    Utf16,
    /// A block is incomplete or damaged.
    #[error("malformed PEM data in line {line}: {reason}")]
    Malformed {
        /// The line number, counted from 1.
        line: usize,
        /// The defect.
        reason: &'static str,
    },
    /// A certificate cannot be parsed.
    #[error(transparent)]
    Certificate(#[from] Refusal),
    /// A key is not valid DER, or is nested too deeply.
    #[error("the key is malformed, or nested more than {DEPTH_MAX} levels deep")]
    Key,
}

/// One block of a PEM file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    /// The words after `BEGIN`, such as `CERTIFICATE`.
    pub label: String,
    /// The decoded content.
    pub der: Vec<u8>,
}

impl Block {
    /// The block as PEM text.
    #[must_use]
    pub fn encode(&self) -> String {
        format!("-----BEGIN {0}-----\n{1}\n-----END {0}-----\n", self.label, BASE64.encode(&self.der))
    }

    /// The key in this block. For a certificate, that is its public key. The result is safe for a recursive parser.
    ///
    /// # Errors
    /// The content is malformed, or nested more than 32 levels deep.
    pub fn into_key(self) -> Result<Self, PemError> {
        let key = match self.label.as_str() {
            "CERTIFICATE" => {
                let certificate = Certificate::parse(&self.der)?;
                Self { label: "PUBLIC KEY".to_owned(), der: certificate.public_key_info().to_vec() }
            }
            _ => self,
        };
        match Der(&key.der).nests_within(DEPTH_MAX) {
            true => Ok(key),
            false => Err(PemError::Key),
        }
    }
}

/// The content of a file with keys or certificates. The file may be a pipe.
///
/// # Errors
/// It cannot be read, or is longer than `limit` bytes.
pub fn read_file(path: &Path, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(limit.saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > limit {
        return Err(io::Error::other(format!("the file is longer than the limit of {limit} bytes")));
    }
    Ok(bytes)
}

/// The blocks in `text`. Other text may stand between them, and a block whose `BEGIN` line starts with `#` is commented
/// out.
///
/// # Errors
/// A block is incomplete or damaged. The message names the line.
pub fn blocks(text: &[u8]) -> Result<Vec<Block>, PemError> {
    if text.starts_with(b"\xff\xfe") || text.starts_with(b"\xfe\xff") {
        return Err(PemError::Utf16);
    }
    if find(text, BEGIN).is_none() {
        return Ok(Vec::new());
    }
    let (mut blocks, mut rest) = (Vec::new(), text);
    let mut is_commented_out = false;
    while let Some(start) = skip_padding(rest) {
        let refuse = |reason| {
            let newlines = text[..text.len() - start.len()].iter().filter(|byte| **byte == b'\n').count();
            PemError::Malformed { line: newlines + 1, reason }
        };
        if let Some(after_begin) = start.strip_prefix(BEGIN) {
            let (block, after_end) = read_block(after_begin).map_err(refuse)?;
            blocks.push(block);
            (rest, is_commented_out) = (after_end, false);
            continue;
        }
        let (line, after_line) = start.split_at(start.iter().position(is_line_end).unwrap_or(start.len()));
        rest = after_line;
        if line.starts_with(b"#") {
            let comment = &line[line.iter().take_while(|byte| b"# \t".contains(byte)).count()..];
            is_commented_out = comment.starts_with(BEGIN) || is_commented_out && !comment.starts_with(END);
        } else if line.starts_with(END) && is_commented_out && find(line, BEGIN).is_none() {
            is_commented_out = false;
        } else if is_damaged_marker(line) {
            return Err(refuse("a block's BEGIN line is missing, damaged, or has other text before it"));
        } else if line.iter().any(|byte| *byte < 0x07) {
            return Err(refuse("the file contains binary data, such as DER or UTF-16"));
        }
    }
    Ok(blocks)
}

/// `text` without the white space, byte order marks and terminators at its start. `None` if nothing is left.
fn skip_padding(mut text: &[u8]) -> Option<&[u8]> {
    loop {
        text = match text.trim_ascii_start() {
            [] => return None,
            // The terminators of C strings and of Windows' `copy`.
            [0 | 0x1a, rest @ ..] => rest,
            text if text.starts_with(MARK) => &text[MARK.len()..],
            text => return Some(text),
        };
    }
}

/// Whether `line`, which is outside of any block, is a remnant of a block's first or last line.
fn is_damaged_marker(line: &[u8]) -> bool {
    let words = [BEGIN, END, b"BEGIN CERTIFICATE", b"END CERTIFICATE", b"BEGIN X509", b"END X509"];
    words.iter().any(|word| find(line, word).is_some()) || line.len() > DASHES.len() && BEGIN.starts_with(line)
}

/// Reads a block from its label on. Returns the block and the text after it.
fn read_block(text: &[u8]) -> Result<(Block, &[u8]), &'static str> {
    let (label, rest) = text.split_at(find(text, DASHES).unwrap_or(0));
    if label.is_empty() || !label.iter().all(|byte| (b' '..=b'~').contains(byte)) {
        return Err("the BEGIN line does not end with five dashes");
    }
    let rest = &rest[DASHES.len()..];
    let (body, rest) = rest.split_at(find(rest, DASHES).unwrap_or(rest.len()));
    let rest = rest.strip_prefix(&[END, label, DASHES].concat()[..]).ok_or("the block has no matching END line")?;
    // Headers such as `Proc-Type: 4,ENCRYPTED` come first.
    let lines = body.split(is_line_end).skip_while(|line| line.trim_ascii().is_empty() || line.contains(&b':'));
    let digits: Vec<u8> = lines.flatten().copied().filter(|byte| !byte.is_ascii_whitespace()).collect();
    let der = BASE64.decode(digits).map_err(|_| "the block is not valid base64")?;
    Ok((Block { label: label.iter().copied().map(char::from).collect(), der }, rest))
}

fn is_line_end(byte: &u8) -> bool {
    matches!(byte, b'\n' | b'\r')
}

/// The position of the first `word` in `text`.
pub(crate) fn find(text: &[u8], word: &[u8]) -> Option<usize> {
    text.windows(word.len()).position(|window| window[0] == word[0] && window == word)
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: &str = "-----BEGIN CERTIFICATE-----\nYWFh\n-----END CERTIFICATE-----\n";
    const B: &str = "-----BEGIN CERTIFICATE-----\nYmJi\n-----END CERTIFICATE-----\n";

    fn contents(text: &str) -> Result<String, PemError> {
        Ok(blocks(text.as_bytes())?.iter().map(|block| block.der.escape_ascii().to_string()).collect())
    }

    #[test]
    fn joined_and_reformatted_files_are_read_whole() {
        let both = format!("{A}{B}");
        for text in [
            format!("\u{feff}{A}\u{feff}{B}"),
            format!("{}{B}", A.trim()),
            format!("{}\u{feff}{B}\0", A.trim()),
            format!("subject=CN=a\n{A}\n# b\n{B}"),
            both.replace('\n', "\r\n"),
            both.replace('\n', "\r"),
            both.replace('\n', " "),
            both.replace('\n', "\n    "),
        ] {
            assert_eq!(contents(&text).unwrap(), "aaabbb", "{text:?}");
        }
    }

    #[test]
    fn a_block_that_is_commented_out_is_not_read() {
        assert_eq!(contents(&format!("#{A}{B}")).unwrap(), "bbb");
        assert_eq!(contents(&format!("# {}\n{B}", A.replace('\n', "\n# "))).unwrap(), "bbb");
    }

    #[test]
    fn a_damaged_block_is_refused_with_its_line() {
        for (second, line) in [
            (B[1..].to_owned(), 4),
            (B[..30].to_owned(), 4),
            (B[..8].to_owned(), 4),
            (B[28..].to_owned(), 5),
            (B.replace("YmJi", "Ym!i"), 4),
            (B.replace("-----", "—"), 4),
            (format!("ca: {B}"), 4),
            (format!("# no newline{B}"), 6),
            (B.chars().flat_map(|letter| [letter, '\0']).collect(), 4),
        ] {
            let error = contents(&format!("{A}{second}")).unwrap_err().to_string();
            assert!(error.contains(&format!("in line {line}:")), "{second:?}: {error}");
        }
    }

    #[test]
    fn an_endless_file_is_refused() {
        let error = read_file("/dev/zero".as_ref(), 100).unwrap_err();
        assert_eq!(error.to_string(), "the file is longer than the limit of 100 bytes");
    }
}
