//! Reads a YAML or JSON document as one key per scalar. A key consists of the names and list positions that lead to its
//! scalar, joined by slashes.
//!
//! Scalars remain text, because a conversion would turn `1.10` into `1.1`, and `no` into `false`. No message quotes one,
//! because it may be a secret.

mod json;
mod yaml;

use std::collections::BTreeMap;
use std::io::Read;
use std::rc::Rc;

use super::contents::Contents;
use super::{DEPTH_MAX, Entry, input, quote};
use crate::go;

const FILE_BYTES_MAX: usize = 8 << 20;
/// The most scalars, lists and maps, with aliases expanded.
const NODES_MAX: usize = 250_000;
/// The maximum total size of the keys and values, with aliases expanded.
const OUTPUT_BYTES_MAX: usize = 64 << 20;

type Result<T> = std::result::Result<T, String>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Syntax {
    Json,
    Yaml,
}

/// A part of a document. Aliases share it.
struct Node {
    value: Value,
    line: usize,
    /// The number of levels of lists and maps in it.
    depth: usize,
}

enum Value {
    /// An empty string for null.
    Scalar(String),
    List(Vec<Rc<Node>>),
    Map(Fields),
}

type Fields = BTreeMap<String, Rc<Node>>;

impl Node {
    fn new(value: Value, line: usize) -> Rc<Self> {
        let depth = match &value {
            Value::Scalar(_) => 0,
            Value::List(items) => 1 + items.iter().map(|item| item.depth).max().unwrap_or(0),
            Value::Map(fields) => 1 + fields.values().map(|field| field.depth).max().unwrap_or(0),
        };
        Rc::new(Self { value, line, depth })
    }
}

/// Enforces the limits for the number of nodes and their nesting.
#[derive(Default)]
struct Budget {
    nodes: usize,
}

impl Budget {
    /// Counts a node that is inside `depth` lists and maps.
    fn spend(&mut self, depth: usize) -> Result<()> {
        self.nodes += 1;
        if depth > DEPTH_MAX {
            return Err(format!("the document has more than {DEPTH_MAX} levels"));
        } else if self.nodes > NODES_MAX {
            return Err(format!("the document has more than {NODES_MAX} values"));
        }
        Ok(())
    }
}

/// Fails if a map already has the field `name`.
fn check_new(fields: &Fields, name: &str) -> Result<()> {
    match fields.contains_key(name) {
        true => Err(format!("the name {} appears for the second time", quote(name))),
        false => Ok(()),
    }
}

fn at_line(line: usize, problem: impl AsRef<str>) -> String {
    format!("line {line}: {}", problem.as_ref())
}

/// Adds each scalar of the document in `file` to `contents`.
pub(super) fn read(file: impl Read, syntax: Syntax, contents: &mut Contents<'_>) -> Result<()> {
    each_scalar(file, syntax, &mut |entry| contents.add(entry, Some(b"")))
}

fn each_scalar(file: impl Read, syntax: Syntax, visit: &mut dyn FnMut(Entry) -> Result<()>) -> Result<()> {
    let text = text(file)?;
    let root = match syntax {
        Syntax::Json => json::parse(&text)?,
        Syntax::Yaml => yaml::parse(&text)?,
    };
    if !matches!(root.value, Value::Map(_)) {
        return Err(at_line(root.line, "the top level must be a map of names and values"));
    }
    Flattener { visit, budget: Budget::default(), bytes: 0 }.flatten(&root, "")
}

fn text(file: impl Read) -> Result<String> {
    let mut bytes = Vec::new();
    let read = input::utf8(file).and_then(|text| text.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes));
    read.map_err(|error| go::system_error(&error))?;
    if bytes.len() > FILE_BYTES_MAX {
        return Err(format!("a YAML or JSON document can have at most {} MiB", FILE_BYTES_MAX >> 20));
    } else if bytes.trim_ascii().is_empty() {
        return Err("it is empty".to_owned());
    }
    let line_at = |offset: usize| bytes[..offset].split(|byte| *byte == b'\n').count();
    // The YAML parser would take a zero byte for the end of the file.
    if let Some(offset) = bytes.iter().position(|byte| *byte == 0) {
        return Err(at_line(line_at(offset), "found a zero byte, so the file is damaged. Save it as UTF-8"));
    }
    match str::from_utf8(&bytes) {
        Ok(text) => Ok(text.to_owned()),
        Err(error) => Err(at_line(line_at(error.valid_up_to()), "the text is not UTF-8. Save it as UTF-8")),
    }
}

struct Flattener<'a> {
    visit: &'a mut dyn FnMut(Entry) -> Result<()>,
    budget: Budget,
    bytes: usize,
}

impl Flattener<'_> {
    /// Visits the scalars in `node`. Its `path` has a slash after each name.
    fn flatten(&mut self, node: &Node, path: &str) -> Result<()> {
        let here = |problem: String| at_line(node.line, problem);
        self.budget.spend(node.depth).map_err(here)?;
        self.bytes += path.len() + if let Value::Scalar(text) = &node.value { text.len() } else { 0 };
        if self.bytes > OUTPUT_BYTES_MAX {
            return Err(here(format!("the keys and values have more than {} MiB", OUTPUT_BYTES_MAX >> 20)));
        }
        match &node.value {
            Value::Scalar(text) => {
                let key = path.strip_suffix('/').unwrap_or(path);
                (self.visit)(Entry::new(key.to_owned(), text.clone())).map_err(here)
            }
            Value::List(items) => {
                items.iter().enumerate().try_for_each(|(index, item)| self.flatten(item, &format!("{path}{index}/")))
            }
            Value::Map(fields) => {
                // In the order of the file, so that a repeated key is reported at its later line.
                let mut fields = Vec::from_iter(fields);
                fields.sort_by_key(|(_, field)| field.line);
                fields.into_iter().try_for_each(|(name, field)| self.flatten(field, &format!("{path}{name}/")))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns `key=value` for each scalar, sorted and separated by spaces.
    fn flat(syntax: Syntax, text: impl AsRef<[u8]>) -> Result<String> {
        let mut pairs = Vec::new();
        each_scalar(text.as_ref(), syntax, &mut |entry| {
            pairs.push(String::from_utf8([&entry.key[..], b"=", &entry.value].concat()).unwrap());
            Ok(())
        })?;
        pairs.sort();
        Ok(pairs.join(" "))
    }

    #[test]
    fn scalars_are_kept_as_they_were_written() {
        let yaml =
            "a: 1.10\nb: no\nc: 007\nd: 'null'\ne: ~\nf:\ng: [0x1F, {h: 1e3}]\ni: []\nj: |\n  x\n  y\nno: !!str null\n";
        let expected = "a=1.10 b=no c=007 d=null e= f= g/0=0x1F g/1/h=1e3 j=x\ny\n no=null";
        assert_eq!(flat(Syntax::Yaml, yaml).unwrap(), expected);
        let json =
            r#"{"a":1.10,"b":[-0,1E+3 ,123456789012345678901234567890],"c":"\ud83d\ude00\n","d":null,"e":{},"f":true}"#;
        let expected = "a=1.10 b/0=-0 b/1=1E+3 b/2=123456789012345678901234567890 c=😀\n d= f=true";
        assert_eq!(flat(Syntax::Json, json).unwrap(), expected);
    }

    #[test]
    fn aliases_and_merges_are_expanded() {
        let yaml = "a: &a {x: 1, y: {z: 2}}\nb: &b {x: 3, w: 4}\nc: {y: 5, <<: [*a, *b]}\nd: *b\ne: {'<<': 6}\n";
        let expected = "a/x=1 a/y/z=2 b/w=4 b/x=3 c/w=4 c/x=1 c/y=5 d/w=4 d/x=3 e/<<=6";
        assert_eq!(flat(Syntax::Yaml, yaml).unwrap(), expected);
    }

    #[test]
    fn a_file_from_windows_gives_the_same_keys() {
        for (syntax, text) in [(Syntax::Yaml, "---\na: |\n  é\n  y\nb: 1\n---\n"), (Syntax::Json, "{\n\"é\": 1.0\n}\n")]
        {
            let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
            let utf16 = Vec::from_iter(windows.encode_utf16().flat_map(u16::to_le_bytes));
            assert_eq!(flat(syntax, windows).unwrap(), flat(syntax, text).unwrap());
            assert_eq!(flat(syntax, utf16).unwrap(), flat(syntax, text).unwrap());
        }
    }

    #[test]
    fn an_error_names_its_line_and_no_value() {
        for (syntax, text, expected) in [
            (Syntax::Yaml, "a:\n  b: SECRET\na:\n  c: 2\n", "line 3: the name \"a\" appears for the second time"),
            (Syntax::Json, "{\"a\":{\"b\":1},\n\"a\":\n{}}", "line 2: the name \"a\" appears for the second time"),
            (Syntax::Yaml, "a: 1\n---\nb: 2\n", "line 3: a second document"),
            (Syntax::Yaml, "a: 1\nb: !vault SECRET\n", "line 2: the tag"),
            (Syntax::Yaml, "!include a: SECRET\n", "line 1: the tag"),
            (Syntax::Yaml, "<<: {a: 1}\n<<: {a: 2}\n", "line 2: << appears"),
            (Syntax::Yaml, "a: &a [*a]\n", "line 1: an alias"),
            (Syntax::Yaml, "a: {{ SECRET }}\n", "line 1: a name must be"),
            (Syntax::Yaml, "a:\n\u{a0}\u{a0}b: SECRET\n", "line 2: the indentation"),
            (Syntax::Yaml, "a: {<<: SECRET}\n", "line 1: << needs"),
            (Syntax::Yaml, "a: 1\n\0b: 2\n", "line 2: found a zero byte"),
            (Syntax::Yaml, "SECRET\n", "line 1: the top level"),
            (Syntax::Yaml, "# a comment\n", "it is empty"),
            (Syntax::Json, "[\"SECRET\"]", "line 1: the top level"),
            (Syntax::Json, "{\"a\":\nSECRET}", "line 2: expected value"),
            (Syntax::Json, "{\"a\":1}\n{\"b\":2}", "line 2: trailing characters"),
            (Syntax::Json, "{\"a\":[1,", "line 1: EOF"),
        ] {
            let error = flat(syntax, text).unwrap_err();
            assert!(error.starts_with(expected) && !error.contains("SECRET"), "{text}: {error}");
        }
    }

    #[test]
    fn size_and_nesting_are_limited() {
        let nested = |levels: usize| format!("{}1{}", "{\"a\":".repeat(levels), "}".repeat(levels));
        for syntax in [Syntax::Json, Syntax::Yaml] {
            assert!(flat(syntax, nested(DEPTH_MAX)).is_ok());
            assert!(flat(syntax, nested(DEPTH_MAX + 1)).unwrap_err().contains("more than 32 levels"));
        }
        let chain = |levels: usize, copies: usize, first: &str| {
            let line = |level: usize| format!("a{level}: &a{level} [{}]\n", format!("*a{},", level - 1).repeat(copies));
            format!("a0: &a0 {first}\n{}", String::from_iter((1..levels).map(line)))
        };
        let error = |text: String| each_scalar(text.as_bytes(), Syntax::Yaml, &mut |_| Ok(())).unwrap_err();
        assert!(error(chain(50, 1, "x")).contains("more than 32 levels"));
        assert!(error(chain(9, 9, "[]")).contains("more than 250000 values"));
        assert!(error(chain(6, 9, &"x".repeat(10_000))).contains("more than 64 MiB"));
        assert!(error("x".repeat(FILE_BYTES_MAX + 1)).contains("at most 8 MiB"));
    }
}
