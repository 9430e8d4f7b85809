//! Parses YAML into a tree, with limits on its size.
//!
//! Scalars remain strings, because the meaning of a value such as `0123` or `on` depends on the type of its flag.

use std::collections::BTreeMap;
use std::fmt;

use saphyr_parser::{Event, Parser, ScalarStyle, ScanError};

/// A YAML value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Node {
    /// An empty value, `~` or `null`.
    Null,
    Scalar(String),
    List(Vec<Node>),
    /// If a key is repeated, the last value wins.
    Map(BTreeMap<String, Node>),
}

/// The maximum nesting of lists and maps, with aliases expanded.
const DEPTH_MAX: usize = 32;
/// The maximum number of keys, values, lists and maps in a file, with aliases expanded.
const NODES_MAX: usize = 10_000;
/// The maximum total size of all keys and values, with aliases expanded.
const TEXT_BYTES_MAX: usize = 4 << 20;
/// The maximum size of a key. It is copied into the path of each value below it.
const KEY_BYTES_MAX: usize = 256;

/// The maximum number of commas in a file. The parser buffers a whole `[...]` before it reports the first item, at
/// about 400 bytes per item, so the other limits would apply too late.
const COMMAS_MAX: usize = 50_000;

/// Why a file is not acceptable YAML.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum YamlError {
    #[error("line {line}: {problem}")]
    AtLine { line: usize, problem: Problem },
    #[error("the file has a UTF-16 byte order mark, but is not valid UTF-16")]
    InvalidUtf16,
    #[error("more than {COMMAS_MAX} commas: too large for a configuration")]
    TooManyCommas,
}

/// An error on one line of the file.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Problem {
    /// A message from the YAML parser.
    #[error("{0}")]
    Syntax(String),
    #[error("invalid UTF-8")]
    InvalidUtf8,
    #[error("unexpected NUL character: the file is corrupt, or is UTF-16 without a byte order mark")]
    Nul,
    #[error("an alias cannot refer to a value that contains it")]
    RecursiveAlias,
    #[error("unexpected text after the end of the configuration: check the indentation")]
    TrailingText,
    #[error("a key must be a string, not {0}")]
    InvalidKey(Node),
    #[error("more than {KEY_BYTES_MAX} bytes in a key: too large for a configuration")]
    LongKey,
    #[error("<< needs a map to merge, not {0}")]
    InvalidMerge(Node),
    #[error("more than {DEPTH_MAX} levels of nesting: too large for a configuration")]
    TooDeep,
    #[error("more than {NODES_MAX} keys and values: too large for a configuration")]
    TooManyNodes,
    #[error("more than {} MiB of text after expanding aliases: too large for a configuration", TEXT_BYTES_MAX >> 20)]
    TooMuchText,
}

/// How much of the limits a value uses.
#[derive(Clone, Copy, Default)]
struct Size {
    nodes: usize,
    text_bytes: usize,
    depth: usize,
}

/// A list or a map that is still being parsed.
enum Open {
    List(Vec<Node>),
    Map { entries: BTreeMap<String, Node>, key: Option<String>, merged: Vec<Node> },
}

/// The content of a file.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Parsed {
    /// The first document.
    pub(super) root: Node,
    /// Warnings about the parts of the file that have no effect.
    pub(super) warnings: Vec<String>,
    /// Those parts, each as a document: the later documents, and the earlier values of repeated keys.
    pub(super) dropped: Vec<Node>,
}

/// Parses a file in UTF-8, or in UTF-16 with a byte order mark.
///
/// # Errors
/// Any part of the file is not valid YAML, or the file exceeds a limit.
pub(super) fn parse(bytes: &[u8]) -> Result<Parsed, YamlError> {
    // Text copied from a web page can contain non-breaking spaces, which YAML does not treat as whitespace.
    let text = decode(bytes)?.replace('\u{a0}', " ");
    // The parser's own message would not name the likely cause.
    if let Some(at) = text.find('\0') {
        let line = text[..at].split('\n').count();
        return Err(YamlError::AtLine { line, problem: Problem::Nul });
    }
    if text.matches(',').count() > COMMAS_MAX {
        return Err(YamlError::TooManyCommas);
    }
    let failed = |error: ScanError| YamlError::AtLine {
        line: error.marker().line(),
        problem: Problem::Syntax(error.info().to_owned()),
    };
    let mut anchors: BTreeMap<usize, Node> = BTreeMap::new();
    let mut open: Vec<(usize, Open)> = Vec::new();
    let (mut total, mut root, mut warnings) = (Size::default(), None, Vec::new());
    let (mut document_line, mut dropped) = (1, Vec::new());
    for event in Parser::new_from_str(&text) {
        let (event, span) = event.map_err(failed)?;
        let line = span.start.line();
        let at = |problem| YamlError::AtLine { line, problem };
        let mut count = |size: Size, depth: usize| total.add(size, depth).map_err(at);
        let (anchor, node) = match event {
            Event::Scalar(text, style, anchor, _) => {
                let node = scalar(&text, style);
                count(node.size(), open.len())?;
                (anchor, node)
            }
            Event::Alias(anchor) => {
                let node = anchors.get(&anchor).ok_or_else(|| at(Problem::RecursiveAlias))?;
                count(node.size(), open.len())?;
                (0, node.clone())
            }
            Event::SequenceStart(anchor, _) => {
                count(Size::EMPTY_COLLECTION, open.len())?;
                open.push((anchor, Open::List(Vec::new())));
                continue;
            }
            Event::MappingStart(anchor, _) => {
                count(Size::EMPTY_COLLECTION, open.len())?;
                open.push((anchor, Open::Map { entries: BTreeMap::new(), key: None, merged: Vec::new() }));
                continue;
            }
            Event::SequenceEnd | Event::MappingEnd => {
                let (anchor, ended) = open.pop().expect("the parser pairs starts and ends");
                (anchor, ended.close().map_err(at)?)
            }
            Event::DocumentStart(is_explicit) => {
                if root.is_some() && !is_explicit {
                    return Err(at(Problem::TrailingText));
                }
                document_line = line;
                continue;
            }
            Event::StreamEnd => break,
            Event::Nothing | Event::StreamStart | Event::DocumentEnd => continue,
        };
        if anchor > 0 {
            anchors.insert(anchor, node.clone());
        }
        match open.last_mut() {
            Some((_, parent)) => {
                let Some(earlier) = parent.add(node).map_err(at)? else { continue };
                warnings
                    .extend(parent.key().map(|key| format!("line {line}: duplicate key {key}, using the last value")));
                let keys = open.iter().rev().filter_map(|(_, it)| it.key());
                let document = keys.fold(earlier, |node, key| Node::Map([(key.clone(), node)].into()));
                count(document.size(), 0)?;
                dropped.push(document);
            }
            None if root.is_none() => root = Some(node),
            None if node == Node::Null => {}
            None => {
                warnings
                    .push(format!("line {document_line}: ignoring this YAML document, because only the first is read"));
                dropped.push(node);
            }
        }
    }
    Ok(Parsed { root: root.unwrap_or(Node::Null), warnings, dropped })
}

impl Size {
    const EMPTY_COLLECTION: Self = Self { nodes: 1, text_bytes: 0, depth: 1 };

    /// Adds a value that is nested in `depth` lists and maps. Fails if that exceeds a limit.
    fn add(&mut self, value: Self, depth: usize) -> Result<(), Problem> {
        self.include(value, depth);
        if self.depth > DEPTH_MAX {
            Err(Problem::TooDeep)
        } else if self.nodes > NODES_MAX {
            Err(Problem::TooManyNodes)
        } else if self.text_bytes > TEXT_BYTES_MAX {
            Err(Problem::TooMuchText)
        } else {
            Ok(())
        }
    }

    fn include(&mut self, value: Self, depth: usize) {
        self.nodes += value.nodes;
        self.text_bytes += value.text_bytes;
        self.depth = self.depth.max(depth + value.depth);
    }

    fn of_text(text: &str) -> Self {
        Self { nodes: 1, text_bytes: text.len(), depth: 0 }
    }
}

fn decode(bytes: &[u8]) -> Result<String, YamlError> {
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        let (pairs, rest) = bytes[2..].as_chunks();
        let units: Vec<u16> = pairs.iter().copied().map(unit).collect();
        String::from_utf16(&units).ok().filter(|_| rest.is_empty()).ok_or(YamlError::InvalidUtf16)
    };
    match bytes {
        [0xff, 0xfe, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => utf16(u16::from_be_bytes),
        _ => {
            let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
            String::from_utf8(bytes.to_vec()).map_err(|error| {
                let line = bytes[..error.utf8_error().valid_up_to()].split(|&byte| byte == b'\n').count();
                YamlError::AtLine { line, problem: Problem::InvalidUtf8 }
            })
        }
    }
}

fn scalar(text: &str, style: ScalarStyle) -> Node {
    match (style, text) {
        (ScalarStyle::Plain, "" | "~" | "null" | "Null" | "NULL") => Node::Null,
        _ => Node::Scalar(text.to_owned()),
    }
}

impl Open {
    /// Adds the next item, key or value. If `node` is a key that the map already has, returns its earlier value.
    fn add(&mut self, node: Node) -> Result<Option<Node>, Problem> {
        match self {
            Self::List(items) => items.push(node),
            Self::Map { entries, key, merged } => match (key.take(), node) {
                (Some(name), node) if name == "<<" => merged.push(node),
                (Some(name), node) => drop(entries.insert(name, node)),
                (None, Node::Scalar(name)) if name.len() > KEY_BYTES_MAX => return Err(Problem::LongKey),
                (None, Node::Scalar(name)) => {
                    let earlier = entries.remove(&name);
                    *key = Some(name);
                    return Ok(earlier);
                }
                (None, node) => return Err(Problem::InvalidKey(node)),
            },
        }
        Ok(None)
    }

    /// Returns the key whose value is being parsed.
    fn key(&self) -> Option<&String> {
        if let Self::Map { key, .. } = self { key.as_ref() } else { None }
    }

    fn close(self) -> Result<Node, Problem> {
        let Self::Map { mut entries, merged, .. } = self else {
            let Self::List(items) = self else { unreachable!("only lists and maps can be open") };
            return Ok(Node::List(items));
        };
        // Merge `<<: *defaults`, or a list of such aliases. The map's own keys take precedence.
        let maps = merged.into_iter().flat_map(|node| match node {
            Node::List(nodes) => nodes,
            node => vec![node],
        });
        for node in maps {
            let Node::Map(defaults) = node else { return Err(Problem::InvalidMerge(node)) };
            for (key, value) in defaults {
                entries.entry(key).or_insert(value);
            }
        }
        Ok(Node::Map(entries))
    }
}

impl Node {
    fn size(&self) -> Size {
        let mut size = Size::EMPTY_COLLECTION;
        match self {
            Self::Null => size = Size::of_text(""),
            Self::Scalar(text) => size = Size::of_text(text),
            Self::List(items) => items.iter().for_each(|item| size.include(item.size(), 1)),
            Self::Map(entries) => {
                for (key, value) in entries {
                    size.include(Size::of_text(key), 1);
                    size.include(value.size(), 1);
                }
            }
        }
        size
    }
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Null => "null",
            Self::Scalar(text) => text,
            Self::List(_) => "[...]",
            Self::Map(_) => "{...}",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(text: &str) -> BTreeMap<String, String> {
        match parse(text.as_bytes()) {
            Ok(Parsed { root: Node::Map(entries), .. }) => {
                entries.into_iter().map(|(key, value)| (key, value.to_string())).collect()
            }
            other => panic!("{text:?}: {other:?}"),
        }
    }

    fn pairs<const N: usize>(pairs: [(&str, &str); N]) -> BTreeMap<String, String> {
        pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
    }

    #[test]
    fn files_are_read_as_people_save_them() {
        let expected = pairs([("a", "1"), ("b", "x y")]);
        for text in [
            "a: 1\nb: x y\n",
            "\u{feff}a: 1\r\nb: x y\r\n",
            "---\n# comment\na:\t1\t# comment\nb: 'x y'\n...\n---\na: 2\n",
            "{\"a\": 1,\n\t\"b\": \"x y\",}",
            "a: 0\na: 1\nb: \"x\\x20y\"",
            "a: &one 1\nb: x y",
            "a:\u{a0}1\nb: x y",
        ] {
            assert_eq!(map(text), expected, "{text:?}");
        }
        let utf16 = "\u{feff}a: 1\nb: x y\n".encode_utf16();
        let (little, big): (Vec<_>, Vec<_>) = utf16.map(|unit| (unit.to_le_bytes(), unit.to_be_bytes())).unzip();
        assert_eq!(parse(&little.concat()), parse(b"a: 1\nb: x y"));
        assert_eq!(parse(&big.concat()), parse(b"a: 1\nb: x y"));
        assert_eq!(parse(b"").unwrap().root, Node::Null);
        assert_eq!(parse(b"# nothing\n").unwrap().root, Node::Null);
    }

    #[test]
    fn anchors_and_merged_maps_are_followed() {
        assert_eq!(map("a: &n x\nb: *n"), pairs([("a", "x"), ("b", "x")]));
        let merged = map("d: &d {a: 1, b: 2}\nb: 3\n<<: *d\n");
        assert_eq!(merged, pairs([("a", "1"), ("b", "3"), ("d", "{...}")]));
    }

    #[test]
    fn no_part_of_a_file_is_dropped_silently() {
        for (text, line) in [
            ("  a: 1\nb: 2\n", 2),
            ("{\"a\": 1}\n{\"b\": 2}\n", 2),
            ("{\"a\": 1}, \"b\": 2}", 1),
            ("a: 1\n\0\nb: 2\n", 2),
            ("a: 1\n...\nb: 2\n", 3),
            ("a: 1\n---\nb: [\n", 4),
            ("{a: 1, <<: b}", 1),
        ] {
            let refusal = parse(text.as_bytes()).expect_err(text).to_string();
            assert!(refusal.starts_with(&format!("line {line}: ")), "{text:?}: {refusal}");
        }
        assert_eq!(parse(b"\xff\xfea\0:\0 \x001\x002"), Err(YamlError::InvalidUtf16));
        let warnings = |text: &str| parse(text.as_bytes()).unwrap().warnings;
        assert_eq!(
            warnings("a: 1\n---\nb: 2\n"),
            ["line 2: ignoring this YAML document, because only the first is read"]
        );
        assert_eq!(warnings("a: {x: 1}\na: {y: 2}\n"), ["line 2: duplicate key a, using the last value"]);
        assert_eq!(warnings("---\na: 1\n---\n# nothing\n"), [""; 0]);
    }

    #[test]
    fn limits_count_what_aliases_expand_to() {
        let nested = |depth: usize, inner: &str| format!("{}{inner}{}", "[".repeat(depth), "]".repeat(depth));
        let list = |item: &str, items: usize| format!("[{}]", format!("{item},").repeat(items));
        let long = "x".repeat(1_000_000);
        let check = |text: &dyn Fn(usize) -> String, most: usize, limit: &str| {
            assert!(parse(text(most).as_bytes()).is_ok(), "{limit}");
            let refusal = parse(text(most + 1).as_bytes()).map(drop).expect_err(limit).to_string();
            assert!(refusal.contains(&format!("more than {limit}")), "{refusal}");
        };
        check(&|n| nested(n, "x"), 32, "32 levels of nesting");
        check(&|n| format!("a: &a {}\nb: {}", nested(20, "x"), nested(n, "*a")), 11, "32 levels of nesting");
        check(&|n| format!("a: b{}", ",".repeat(n)), 50_000, "50000 commas");
        check(&|n| format!("? {}\n: {{a: 1, a: 2}}", "k".repeat(n)), 256, "256 bytes in a key");
        // Each repeated key counts with its path.
        check(&|n| format!("a:\n{}", " b: 1\n".repeat(n)), 1_428, "10000 keys and values");
        check(&|n| list("x", n), 9_999, "10000 keys and values");
        check(&|n| format!("a: &a {long}\nb: {}", list("*a", n)), 3, "4 MiB of text");
    }

    #[test]
    fn malformed_and_oversized_files_are_refused() {
        let text = |bytes: &[u8]| parse(bytes).expect_err("it must be refused").to_string();
        assert!(text(b"a: 1\n\tb: 2\n").contains("tab"), "{}", text(b"a: 1\n\tb: 2\n"));
        assert_eq!(text(b"a: 1\nb: \xfc\n"), "line 2: invalid UTF-8");
        assert!(text("[".repeat(100_000).as_bytes()).starts_with("line 1: "));
        let bomb: String = (1..30).map(|n| format!("a{n}: &a{n} [*a{0}, *a{0}]\n", n - 1)).collect();
        assert!(text(format!("a0: &a0 [x]\n{bomb}").as_bytes()).ends_with("too large for a configuration"));
    }
}
