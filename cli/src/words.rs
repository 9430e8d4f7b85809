//! Splits the lines of `txn` and `watch -i` into words.

use crate::flags::Word;
use crate::{go, script};

/// The largest number of words in a line.
const WORDS_MAX: usize = 4096;

/// Why a line cannot be split into words. The line is shortened if it is very long.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SplitError {
    /// The line has more than 4096 words.
    #[error("a line has more than the limit of {WORDS_MAX} words: {0}")]
    TooManyWords(String),
    /// A quoted word is malformed.
    #[error("invalid syntax: {line} ({reason})")]
    Syntax {
        /// The line.
        line: String,
        /// The mistake, and how to correct it.
        reason: &'static str,
    },
}

/// Splits `line` into words. Single quotes keep their content unchanged, and double quotes allow Go's escapes.
///
/// # Errors
/// A quote is not closed, double quotes contain an invalid escape or bytes that are not UTF-8, or the line has more than
/// 4096 words.
pub fn split(line: &[u8]) -> Result<Vec<Word>, SplitError> {
    let (mut words, mut rest) = (Vec::new(), line.trim_ascii_start());
    while !rest.is_empty() {
        if words.len() == WORDS_MAX {
            return Err(SplitError::TooManyWords(script::echoed(line)));
        }
        let (word, tail) =
            first_word(rest).map_err(|reason| SplitError::Syntax { line: script::echoed(line), reason })?;
        words.push(word);
        rest = tail.trim_ascii_start();
    }
    Ok(words)
}

/// The word at the start of `text`, and the rest. As in etcdctl, only ASCII white space ends an unquoted word.
fn first_word(text: &[u8]) -> Result<(Word, &[u8]), &'static str> {
    const NOT_CLOSED: &str = "a quote is not closed";
    match text {
        [b'"', inside @ ..] => {
            let (quoted, tail) = text.split_at(closing_quote(inside).ok_or(NOT_CLOSED)? + 2);
            let quoted = str::from_utf8(quoted)
                .map_err(|_| r"text in double quotes must be UTF-8: write other bytes as \xff, or use single quotes")?;
            let word = go::unquote(quoted)
                .ok_or(r"a backslash in double quotes must start an escape: write \\, or use single quotes")?;
            Ok((word, tail))
        }
        [b'\'', inside @ ..] => {
            let end = inside.iter().position(|byte| *byte == b'\'').ok_or(NOT_CLOSED)?;
            Ok((inside[..end].to_vec(), &inside[end + 1..]))
        }
        _ => {
            let (word, tail) = text.split_at(text.iter().position(u8::is_ascii_whitespace).unwrap_or(text.len()));
            Ok((word.to_vec(), tail))
        }
    }
}

/// The position in `text` of the first double quote that is not escaped.
fn closing_quote(text: &[u8]) -> Option<usize> {
    let mut escaped = false;
    for (at, byte) in text.iter().enumerate() {
        match byte {
            b'"' if !escaped => return Some(at),
            b'\\' => escaped = !escaped,
            _ => escaped = false,
        }
    }
    None
}

#[cfg(test)]
mod tests {
    fn split(line: &str) -> Vec<String> {
        super::split(line.as_bytes()).unwrap().into_iter().map(|word| String::from_utf8(word).unwrap()).collect()
    }

    #[test]
    fn words_may_be_quoted() {
        assert_eq!(split(r#"put  k1 "v1 \n x""#), ["put", "k1", "v1 \n x"]);
        assert_eq!(split(r#"put 'a "b' "c \"d\"" --lease=1"#), ["put", r#"a "b"#, r#"c "d""#, "--lease=1"]);
        assert_eq!(split(r#"get """#), ["get", ""]);
        assert_eq!(split("  "), Vec::<String>::new());
        assert_eq!(split("a\"b c"), ["a\"b", "c"]);
        assert_eq!(super::split(br#""\xff""#).unwrap(), [b"\xff"]);
    }

    #[test]
    fn malformed_words_are_refused() {
        for (line, reason) in [
            (&br#"del "CORP\jdoe/" --prefix"#[..], "must start an escape"),
            (br#"put dir "C:\""#, "not closed"),
            (b"del 'a b", "not closed"),
            (b"put a \"caf\xe9\"", "must be UTF-8"),
            (&b"a ".repeat(4097), "limit of 4096 words"),
        ] {
            let error = super::split(line).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn words_keep_their_bytes() {
        let words = super::split(b"caf\xe9 '\xff\\' a\xc2\xa0b\x0bc").unwrap();
        assert_eq!(words, [&b"caf\xe9"[..], b"\xff\\", b"a\xc2\xa0b\x0bc"]);
    }
}
