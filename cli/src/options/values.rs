//! `--decode`, which shows values as text and their changes as line diffs.

use std::io::stdout;

use quorate_api::mvccpb::KeyValue;
use quorate_values::{Decoded, Line, ManagedFields, is_binary_object};

use crate::escape;
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::line::Context;
use crate::print::Format;
use crate::terminal::{Colour, is_read_on};

pub(crate) const DECODE: Flag = Flag::bool("decode", "show Kubernetes objects as YAML, indent JSON, and escape text");
pub(crate) const DECODE_CHANGES: Flag = Flag::bool("decode", "show each change as a line diff of the decoded values");
pub(crate) const MANAGED_FIELDS: Flag =
    Flag::bool("show-managed-fields", "keep metadata.managedFields in decoded Kubernetes objects");

/// The values that are decoded.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    None,
    /// Kubernetes' binary formats. This is the default on a terminal, where their bytes are of no use.
    BinaryObjects,
    All,
}

#[derive(Clone, Copy)]
pub(crate) struct Decoder {
    scope: Scope,
    pub(crate) managed_fields: ManagedFields,
}

impl Decoder {
    /// Reads the flags of a command that has `--decode`.
    pub(crate) fn new(context: &Context) -> Result<Self> {
        let is_plain = context.printer.format == Format::Simple && !context.printer.style.hex;
        let scope = match (context.args.bool(DECODE.name), is_plain) {
            (true, true) => Scope::All,
            (true, false) => return Err(Failure::bad_args("--decode needs --write-out=simple, and excludes --hex")),
            (false, true) if !context.args.is_given(DECODE.name) && is_read_on(&stdout()) => Scope::BinaryObjects,
            (false, _) => Scope::None,
        };
        Ok(Self { scope, ..Self::of_all_values(context) })
    }

    /// Returns a decoder for a command that always decodes.
    pub(crate) fn of_all_values(context: &Context) -> Self {
        let shows = context.args.bool(MANAGED_FIELDS.name);
        Self { scope: Scope::All, managed_fields: if shows { ManagedFields::Show } else { ManagedFields::Omit } }
    }

    /// Whether any value may be decoded.
    pub(crate) fn is_active(self) -> bool {
        self.scope != Scope::None
    }

    /// Whether the value of `kv` is decoded.
    pub(crate) fn applies_to(self, kv: &KeyValue) -> bool {
        self.scope == Scope::All || self.scope == Scope::BinaryObjects && is_binary_object(&kv.value)
    }

    /// Replaces each value with its text. With `separates`, the texts are printed without keys, so a `---` goes between
    /// YAML documents.
    pub(crate) fn replace<'a>(self, kvs: impl IntoIterator<Item = &'a mut KeyValue>, separates: bool) {
        for (index, kv) in kvs.into_iter().filter(|kv| self.applies_to(kv)).enumerate() {
            let Decoded { format, mut text, .. } = quorate_values::decode(&kv.value, self.managed_fields);
            if separates && index > 0 && format == quorate_values::Format::Yaml {
                text.insert_str(0, "---\n");
            }
            (kv.key, kv.value) = (escape::name(&kv.key).into(), text.into());
        }
    }

    /// Returns indented lines that show how a key has changed. `None` is a missing key.
    pub(crate) fn diff(self, before: Option<&KeyValue>, after: Option<&KeyValue>) -> String {
        let [old, new] = [before, after].map(|kv| Some(quorate_values::decode(&kv?.value, self.managed_fields).text));
        let mut lines = Vec::from_iter(quorate_values::diff(old.as_deref(), new.as_deref()).iter().map(paint));
        if let (Some(before), Some(after), true) = (before, after, lines.is_empty()) {
            let is_same = before.value == after.value;
            lines.push(if is_same { "(the same value)" } else { "(the values differ only in hidden parts)" }.into());
        }
        if let (Some(before), Some(after)) = (before, after) {
            // In the diff, this change is only a mark on an empty line.
            if after.value.strip_suffix(b"\n") == Some(&before.value[..]) {
                lines.push("(only a final newline is added)".into());
            } else if before.value.strip_suffix(b"\n") == Some(&after.value[..]) {
                lines.push("(only a final newline is removed)".into());
            }
        }
        let leases = [before, after].map(|kv| kv.map_or(0, |kv| kv.lease));
        if after.is_some() && leases[0] != leases[1] {
            let [old, new] = leases.map(|id| if id == 0 { "none".to_owned() } else { format!("{id:016x}") });
            lines.push(format!("(lease: {old} -> {new})"));
        }
        String::from_iter(lines.iter().map(|line| format!("  {line}\n")))
    }
}

fn paint(Line { mark, text, .. }: &Line) -> String {
    let line = format!("{mark}{text}");
    match mark {
        '-' => Colour::Red.on_stdout(line),
        '+' => Colour::Green.on_stdout(line),
        '@' => Colour::Cyan.on_stdout(line),
        _ => line,
    }
}
