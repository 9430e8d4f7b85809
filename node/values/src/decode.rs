//! Recognizes the format of a value, and returns its text.

use crate::text::{escape, hex_dump, label};
use crate::tree::{Budget, Error, ITEMS_MAX, Node, TEXT_BYTES_MAX, VALUE_BYTES_MAX};
use crate::{cbor, json, protobuf, yaml};

/// The start of a value that Kubernetes has encrypted. `PROVIDER:VERSION:NAME:` follows.
const ENCRYPTED: &[u8] = b"k8s:enc:";

/// The form of a decoded text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// A Kubernetes object, or other CBOR, as YAML.
    Yaml,
    /// Indented JSON.
    Json,
    /// The value itself.
    Text,
    /// A hex dump.
    Hex,
    /// A comment that says why the value cannot be read. A hex dump may follow.
    Note,
}

/// Whether to show `metadata.managedFields`, which is often longer than the rest of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ManagedFields {
    /// A comment replaces the field.
    Omit,
    /// The object is complete.
    Show,
}

/// A value as text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decoded {
    /// The form of `text`.
    pub format: Format,
    /// The lines. Control characters other than newlines and tabs are escaped.
    pub text: String,
    /// The kind and the name of a Kubernetes object, such as `Deployment shop/web`.
    pub title: Option<String>,
    /// Whether the object has `metadata.managedFields`, even if `text` omits it.
    pub has_managed_fields: bool,
    /// Whether [`decode_start`] has omitted the end of `text`.
    pub is_cut: bool,
}

impl Decoded {
    /// Escapes `text`, and keeps at most `bytes_max` of the result.
    fn new(format: Format, text: &str, bytes_max: usize) -> Self {
        let (text, is_cut) = escape(text, bytes_max);
        Self { format, text, title: None, has_managed_fields: false, is_cut }
    }
}

/// Whether `value` starts like one of Kubernetes' binary formats, which are unreadable unless they are decoded.
pub fn is_binary_object(value: &[u8]) -> bool {
    [protobuf::MAGIC, cbor::MAGIC, ENCRYPTED].iter().any(|magic| value.starts_with(magic))
}

/// Returns the most readable text for `value`. A value that is damaged or exceeds a limit is shown as text or in
/// hexadecimal.
pub fn decode(value: &[u8], managed_fields: ManagedFields) -> Decoded {
    let mut decoded = decode_start(value, managed_fields, TEXT_BYTES_MAX);
    // JSON may still fit without indentation.
    if decoded.is_cut
        && !is_binary_object(value)
        && let Ok(text) = str::from_utf8(value)
    {
        decoded = Decoded::new(Format::Text, text, TEXT_BYTES_MAX);
    }
    if decoded.is_cut { undecoded(value, &Error::TooLong, TEXT_BYTES_MAX) } else { decoded }
}

/// Returns at most the first `bytes_max` of the text for `value`, without producing the rest.
pub fn decode_start(value: &[u8], managed_fields: ManagedFields, bytes_max: usize) -> Decoded {
    decode_within(value, managed_fields, bytes_max, ITEMS_MAX)
}

/// Returns [`decode_start`], but holds at most `items_max` fields and list items in memory.
pub fn decode_within(value: &[u8], managed_fields: ManagedFields, bytes_max: usize, items_max: usize) -> Decoded {
    if let Some(rest) = value.strip_prefix(ENCRYPTED) {
        return Decoded::new(Format::Note, &encrypted(rest), bytes_max);
    } else if value.len() > VALUE_BYTES_MAX {
        return undecoded(value, &format_args!("it is larger than {} MiB", VALUE_BYTES_MAX >> 20), bytes_max);
    }
    let budget = &mut Budget::new(items_max);
    let tree = match (value.strip_prefix(protobuf::MAGIC), str::from_utf8(value)) {
        (Some(envelope), _) => protobuf::parse(envelope, budget),
        _ if value.starts_with(cbor::MAGIC) => cbor::parse(value, budget, 0),
        (_, Ok(text)) if !text.contains('\0') => return of_text(text, managed_fields, bytes_max, budget),
        _ => return Decoded::new(Format::Hex, &hex_dump(value), bytes_max),
    };
    match tree {
        Ok(tree) => of_tree(tree, managed_fields, bytes_max),
        Err(error) => undecoded(value, &error, bytes_max),
    }
}

fn undecoded(value: &[u8], reason: &dyn std::fmt::Display, bytes_max: usize) -> Decoded {
    let text = format!("# The value is not decoded, because {reason}.\n{}", hex_dump(value));
    Decoded::new(Format::Note, &text, bytes_max)
}

fn of_text(text: &str, managed_fields: ManagedFields, bytes_max: usize, budget: &mut Budget) -> Decoded {
    if let Ok(tree) = json::parse(text.as_bytes(), budget, 0)
        && title(&tree).is_some()
    {
        return of_tree(tree, managed_fields, bytes_max);
    }
    match json::indent(text, bytes_max) {
        Ok(json) => Decoded::new(Format::Json, &json, bytes_max),
        Err(_) => Decoded::new(Format::Text, text, bytes_max),
    }
}

fn of_tree(mut tree: Node, managed_fields: ManagedFields, bytes_max: usize) -> Decoded {
    let (title, mut has_managed_fields) = (title(&tree), false);
    if let (Some(_), Node::Map(entries)) = (&title, &mut tree) {
        let first = ["apiVersion", "kind", "metadata"];
        entries.sort_by_key(|(name, _)| first.iter().position(|it| it == name).unwrap_or(first.len()));
        if let Some((_, Node::Map(metadata))) = entries.iter_mut().find(|(name, _)| name == "metadata") {
            has_managed_fields = metadata.iter().any(|(name, _)| name == "managedFields");
            metadata.retain(|(name, _)| name != "managedFields" || managed_fields == ManagedFields::Show);
        }
    }
    let mut text = yaml::write(&tree, bytes_max);
    if has_managed_fields && managed_fields == ManagedFields::Omit {
        text += "\n# metadata.managedFields is not shown.";
    }
    Decoded { title, has_managed_fields, ..Decoded::new(Format::Yaml, &text, bytes_max) }
}

/// Returns the kind and the name, if `tree` is a Kubernetes object.
fn title(tree: &Node) -> Option<String> {
    let kind = tree.text("apiVersion").and(tree.text("kind"))?;
    let path = ["namespace", "name"].into_iter().filter_map(|part| tree.get("metadata")?.text(part));
    Some(label(format!("{kind} {}", Vec::from_iter(path).join("/")).trim_end()))
}

/// Describes the bytes after [`ENCRYPTED`].
fn encrypted(rest: &[u8]) -> String {
    let text = |bytes: &[u8]| label(&String::from_utf8_lossy(bytes));
    match Vec::from_iter(rest.splitn(4, |byte| *byte == b':'))[..] {
        [provider, version, name, data] => format!(
            "# Kubernetes has encrypted this value with the provider {} {} and the {} \"{}\" ({} bytes).",
            text(provider),
            text(version),
            if provider == b"kms" { "plugin" } else { "key" },
            text(name),
            data.len()
        ),
        _ => "# Kubernetes has encrypted this value, but the name of its provider is damaged.".to_owned(),
    }
}
