//! Recognizes the format of a value, and returns its text.

use crate::text::{escape, hex_dump, label};
use crate::tree::{Budget, Node, Result, VALUE_BYTES_MAX};
use crate::{cbor, json, protobuf, yaml};

/// The start of a value that Kubernetes has encrypted. `PROVIDER:VERSION:NAME:` follows.
const ENCRYPTED: &[u8] = b"k8s:enc:";

/// The form of a decoded text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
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
#[non_exhaustive]
pub struct Decoded {
    /// The form of `text`.
    pub format: Format,
    /// The lines. Control characters other than newlines and tabs are escaped.
    pub text: String,
    /// The kind and the name of a Kubernetes object, such as `Deployment shop/web`.
    pub title: Option<String>,
    /// Whether the object has `metadata.managedFields`, even if `text` omits it.
    pub has_managed_fields: bool,
}

impl Decoded {
    fn plain(format: Format, text: String) -> Self {
        Self { format, text, title: None, has_managed_fields: false }
    }
}

/// Whether `value` starts like one of Kubernetes' binary formats, which are unreadable unless they are decoded.
pub fn is_binary_object(value: &[u8]) -> bool {
    [protobuf::MAGIC, cbor::MAGIC, ENCRYPTED].iter().any(|magic| value.starts_with(magic))
}

/// Returns the most readable text for `value`. A value that is damaged or exceeds a limit is shown as text or in
/// hexadecimal.
pub fn decode(value: &[u8], managed_fields: ManagedFields) -> Decoded {
    let undecoded = |reason: &dyn std::fmt::Display| {
        Decoded::plain(Format::Note, format!("# The value is not decoded, because {reason}.\n{}", hex_dump(value)))
    };
    if let Some(rest) = value.strip_prefix(ENCRYPTED) {
        return Decoded::plain(Format::Note, encrypted(rest));
    } else if value.len() > VALUE_BYTES_MAX {
        return undecoded(&format_args!("it is larger than {} MiB", VALUE_BYTES_MAX >> 20));
    }
    let budget = &mut Budget::default();
    let tree = match (value.strip_prefix(protobuf::MAGIC), str::from_utf8(value)) {
        (Some(envelope), _) => protobuf::parse(envelope, budget),
        _ if value.starts_with(cbor::MAGIC) => cbor::parse(value, budget, 0),
        (_, Ok(text)) if !text.contains('\0') => return of_text(text, managed_fields),
        _ => return Decoded::plain(Format::Hex, hex_dump(value)),
    };
    tree.and_then(|tree| of_tree(tree, managed_fields)).unwrap_or_else(|error| undecoded(&error))
}

fn of_text(text: &str, managed_fields: ManagedFields) -> Decoded {
    let tree = json::parse(text.as_bytes(), &mut Budget::default(), 0).ok().filter(|tree| title(tree).is_some());
    tree.and_then(|tree| of_tree(tree, managed_fields).ok()).unwrap_or_else(|| match json::indent(text) {
        Ok(json) => Decoded::plain(Format::Json, escape(&json)),
        Err(_) => Decoded::plain(Format::Text, escape(text)),
    })
}

fn of_tree(mut tree: Node, managed_fields: ManagedFields) -> Result<Decoded> {
    let (title, mut has_managed_fields) = (title(&tree), false);
    if let (Some(_), Node::Map(entries)) = (&title, &mut tree) {
        let first = ["apiVersion", "kind", "metadata"];
        entries.sort_by_key(|(name, _)| first.iter().position(|it| it == name).unwrap_or(first.len()));
        if let Some((_, Node::Map(metadata))) = entries.iter_mut().find(|(name, _)| name == "metadata") {
            has_managed_fields = metadata.iter().any(|(name, _)| name == "managedFields");
            metadata.retain(|(name, _)| name != "managedFields" || managed_fields == ManagedFields::Show);
        }
    }
    let mut text = yaml::write(&tree)?;
    if has_managed_fields && managed_fields == ManagedFields::Omit {
        text += "# metadata.managedFields is not shown.";
    } else if text.ends_with('\n') {
        text.pop();
    }
    Ok(Decoded { format: Format::Yaml, text, title, has_managed_fields })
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
