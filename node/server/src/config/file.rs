//! Reads `--config-file`, which sets flags in YAML or JSON. (etcd: `embed.Config`)
//!
//! A key has the name of its flag, so a new flag works in the file automatically. A flag needs an entry here only if
//! its key is inside a section, or if the file must not set it.

use std::collections::BTreeMap;
use std::path::Path;

use quorate_etcd::config_error::{ConfigError, Mistake};
use quorate_system::bounded;
use quorate_system::secrets::shown_value;

use super::definition::Kind;
use super::flags::{Flags, ValueError};
use super::table::find;
use super::yaml::{Node, Parsed, YamlError, parse};

/// The size limit of the file in MiB. It is also the limit of a ConfigMap in Kubernetes.
const MEBIBYTES_MAX: u32 = 1;

/// The keys inside sections: the path of each key, and the flag that it sets.
#[rustfmt::skip]
const SECTIONS: &[(&str, &str)] = &[
    ("client-transport-security.allowed-cn", "client-cert-allowed-cn"),
    ("client-transport-security.allowed-hostname", "client-cert-allowed-hostname"),
    ("client-transport-security.auto-tls", "auto-tls"),
    ("client-transport-security.cert-file", "cert-file"),
    ("client-transport-security.client-cert-auth", "client-cert-auth"),
    ("client-transport-security.client-cert-file", "client-cert-file"),
    ("client-transport-security.client-key-file", "client-key-file"),
    ("client-transport-security.key-file", "key-file"),
    ("client-transport-security.trusted-ca-file", "trusted-ca-file"),
    ("discovery-config.client.auth.password", "discovery-password"),
    ("discovery-config.client.auth.username", "discovery-user"),
    ("discovery-config.client.dial-timeout", "discovery-dial-timeout"),
    ("discovery-config.client.endpoints", "discovery-endpoints"),
    ("discovery-config.client.keepalive-time", "discovery-keepalive-time"),
    ("discovery-config.client.keepalive-timeout", "discovery-keepalive-timeout"),
    ("discovery-config.client.request-timeout", "discovery-request-timeout"),
    ("discovery-config.client.secure.cacert", "discovery-cacert"),
    ("discovery-config.client.secure.cert", "discovery-cert"),
    ("discovery-config.client.secure.insecure-skip-tls-verify", "discovery-insecure-skip-tls-verify"),
    ("discovery-config.client.secure.insecure-transport", "discovery-insecure-transport"),
    ("discovery-config.client.secure.key", "discovery-key"),
    ("discovery-config.token", "discovery-token"),
    ("peer-transport-security.allowed-cn", "peer-cert-allowed-cn"),
    ("peer-transport-security.allowed-hostname", "peer-cert-allowed-hostname"),
    ("peer-transport-security.auto-tls", "peer-auto-tls"),
    ("peer-transport-security.cert-file", "peer-cert-file"),
    ("peer-transport-security.client-cert-auth", "peer-client-cert-auth"),
    ("peer-transport-security.client-cert-file", "peer-client-cert-file"),
    ("peer-transport-security.client-key-file", "peer-client-key-file"),
    ("peer-transport-security.key-file", "peer-key-file"),
    ("peer-transport-security.skip-client-san-verification", "peer-skip-client-san-verification"),
    ("peer-transport-security.trusted-ca-file", "peer-trusted-ca-file"),
    ("socket-options.reuse-address", "socket-reuse-address"),
    ("socket-options.reuse-port", "socket-reuse-port"),
];

/// Keys that are accepted silently. etcd never checks a client's address against its certificate, and gRPC options can
/// only be set by programs that embed etcd.
const WITHOUT_EFFECT: [&str; 2] =
    ["client-transport-security.skip-client-san-verification", "grpc-additional-server-options"];

/// Flags that a file cannot set.
const NOT_IN_FILES: [&str; 2] = ["config-file", "version"];

/// Values that select their key's default in a file, but not on the command line. (etcd: configFromFile)
const AS_DEFAULT: [(&str, &str); 4] =
    [("discovery-fallback", ""), ("initial-cluster-state", ""), ("proxy", ""), ("self-signed-cert-validity", "0")];

/// Why the contents of a configuration file are refused.
#[derive(Debug, thiserror::Error)]
enum FileError {
    #[error(transparent)]
    Yaml(#[from] YamlError),
    /// Differs from etcd, which starts an empty store with its defaults.
    #[error(
        "the file is empty or has only comments, so it may be truncated: restore it, or write {{}} in it to use the defaults"
    )]
    Empty,
    #[error("expected keys with values, such as \"name: m1\", but found a list")]
    RootIsList,
    /// The field is the beginning of the text.
    #[error("expected keys with values, such as \"name: m1\", but found {0:?}")]
    RootIsText(String),
    /// Ignoring the key would start a member that was meant to be checked.
    #[error("remove the key check-config, and pass --check-config on the command line")]
    CheckConfig,
    #[error("{key}: expected {expected}, but found {found}")]
    WrongType { key: String, expected: &'static str, found: String },
    #[error("{key}: invalid value {value:?}: {reason}")]
    InvalidValue { key: String, flag: &'static str, value: String, reason: Box<ValueError> },
}

/// Reads the flags in the file at `path`, and adds any `warnings`, even if it then fails.
///
/// # Errors
/// The file is unreadable or invalid. The message names the file, and the line or the key.
pub(super) fn read(path: &Path, warnings: &mut Vec<String>) -> Result<Flags, ConfigError> {
    let name = path.display();
    let bytes = bounded::read(path, MEBIBYTES_MAX).map_err(|error| {
        let message = match error.kind() {
            std::io::ErrorKind::NotFound => format!("open {name}: no such file or directory"),
            _ => format!("read {name}: {error}"),
        };
        ConfigError::invalid(message).about(Mistake::File(path.to_owned(), error.kind()))
    })?;
    from_bytes(&bytes, warnings).map_err(|why| {
        let error = ConfigError::invalid(format!("{name}: {why}"));
        match why {
            FileError::InvalidValue { flag, value, .. } => error.about(Mistake::Value(flag, value)),
            _ => error,
        }
    })
}

fn from_bytes(bytes: &[u8], warnings: &mut Vec<String>) -> Result<Flags, FileError> {
    let Parsed { root, warnings: of_syntax, dropped } = parse(bytes)?;
    warnings.extend(of_syntax.into_iter().map(|warning| format!("config file: {warning}")));
    let mut reader = Reader { flags: Flags::default(), warnings };
    reader.flags.is_file = true;
    // Removing the zeros decodes the ASCII characters of UTF-16.
    let text = String::from_utf8_lossy(bytes).replace('\0', "");
    reader.flags.file_text =
        Vec::from_iter(text.split(['\r', '\n']).filter_map(|line| line.split('#').next())).join("\n");
    match root {
        Node::Null => return Err(FileError::Empty),
        Node::Map(entries) => reader.read("", &entries)?,
        Node::List(_) => return Err(FileError::RootIsList),
        Node::Scalar(text) => return Err(FileError::RootIsText(shown_value("", &text).chars().take(40).collect())),
    }
    dropped.iter().for_each(|node| reader.skip("", node, "which is repeated or in a later document"));
    Ok(reader.flags)
}

struct Reader<'a> {
    flags: Flags,
    warnings: &'a mut Vec<String>,
}

impl Reader<'_> {
    /// Reads the keys of one section. `section` is its path with a trailing dot, or empty for the top level.
    fn read(&mut self, section: &str, entries: &BTreeMap<String, Node>) -> Result<(), FileError> {
        for (key, value) in entries {
            // Keys are case-insensitive, as in Go's JSON decoder.
            let key = format!("{section}{}", key.to_ascii_lowercase());
            let inner = format!("{key}.");
            if SECTIONS.iter().any(|(path, _)| path.starts_with(&inner)) {
                match value {
                    Node::Null => {}
                    Node::Map(entries) => self.read(&inner, entries)?,
                    value => {
                        let found = shown_value(&key, &value.to_string()).to_owned();
                        return Err(FileError::WrongType { key, expected: "a map", found });
                    }
                }
                continue;
            }
            match flag(&key) {
                Some(("check-config", _)) => return Err(FileError::CheckConfig),
                // etcd enforces the default, so it does not validate this value in a file.
                Some((name @ "v2-deprecation", _)) => self.flags.set(name, "write-only").expect("it is the default"),
                Some((name, _)) if matches!(value, Node::Scalar(text) if AS_DEFAULT.contains(&(name, text))) => {}
                Some((name, kind)) => {
                    if let Some(text) = text(&key, value, kind)? {
                        let set = match value {
                            Node::List(parts) if kind == Kind::Text => {
                                self.flags.set_list(name, parts.iter().map(Node::to_string).collect())
                            }
                            _ => self.flags.set(name, &text),
                        };
                        set.map_err(Box::new).map_err(|reason| FileError::InvalidValue {
                            key,
                            flag: name,
                            value: text,
                            reason,
                        })?;
                    }
                }
                None if WITHOUT_EFFECT.contains(&key.as_str()) => {}
                None => {
                    self.skip(&key, value, "which is unknown or misplaced");
                    let value = value.to_string();
                    let value = shown_value(&key, &value);
                    self.warnings.push(match SECTIONS.iter().find(|(_, name)| *name == key) {
                        Some((path, _)) => format!("config file: ignoring misplaced key {key} (use {path}): {value}"),
                        None => format!("config file: ignoring unknown key {key}: {value}"),
                    });
                }
            }
        }
        Ok(())
    }

    /// Notes that `node`, which is at `path`, is not read.
    fn skip(&mut self, path: &str, node: &Node, reason: &str) {
        let value = match node {
            Node::Null => return,
            Node::Scalar(text) => text.clone(),
            Node::List(items) => {
                // A dash before a key turns its section into a list.
                items.iter().filter(|it| matches!(it, Node::Map(_))).for_each(|map| self.skip(path, map, reason));
                Vec::from_iter(items.iter().map(Node::to_string)).join(",")
            }
            Node::Map(entries) => {
                let inner = |key: &str| format!("{path}.{}", key.to_ascii_lowercase());
                return entries.iter().for_each(|(key, it)| self.skip(inner(key).trim_start_matches('.'), it, reason));
            }
        };
        let (section, key) = path.rsplit_once('.').unwrap_or(("", path));
        let of_peers = format!("peer-{key}");
        let name = match flag(path) {
            Some((name, _)) => name,
            None if section.contains("peer") && !key.contains("peer") => &of_peers,
            None => key,
        };
        self.flags.skip(name, &value, format!("the key {path}, {reason},"));
    }
}

/// Returns the path of the key that sets the flag `name`.
pub(super) fn key_of(name: &str) -> &str {
    SECTIONS.iter().find(|(_, flag)| *flag == name).map_or(name, |(path, _)| path)
}

/// Converts YAML's words for true and false to command-line syntax. Other texts stay as they are.
pub(super) fn yaml_boolean(text: &str) -> String {
    match text.to_ascii_lowercase().as_str() {
        "y" | "yes" | "on" => "true".to_owned(),
        "n" | "no" | "off" => "false".to_owned(),
        _ => text.to_owned(),
    }
}

/// Returns the name and the type of the flag that the key at `path` sets.
fn flag(path: &str) -> Option<(&'static str, Kind)> {
    let name = match SECTIONS.iter().find(|(section, _)| *section == path) {
        Some((_, name)) => name,
        None if SECTIONS.iter().any(|(_, name)| *name == path) || NOT_IN_FILES.contains(&path) => return None,
        None => path,
    };
    find(name).map(|flag| (flag.name, flag.kind))
}

/// Converts the value of `key` to command-line syntax. Returns `None` if the flag keeps its default.
fn text(key: &str, value: &Node, kind: Kind) -> Result<Option<String>, FileError> {
    let wrong_type = |expected| FileError::WrongType { key: key.to_owned(), expected, found: value.to_string() };
    let text = match value {
        Node::Null => return Ok(None),
        Node::Scalar(text) => text.clone(),
        Node::List(items) => {
            let texts = items.iter().map(|item| match item {
                Node::Scalar(text) => Ok(text.as_str()),
                _ => Err(wrong_type("a list of strings")),
            });
            texts.collect::<Result<Vec<_>, _>>()?.join(",")
        }
        Node::Map(_) => return Err(wrong_type("a value")),
    };
    Ok(match kind {
        Kind::Urls if text.is_empty() => None,
        Kind::Bool => Some(yaml_boolean(&text)),
        Kind::Int | Kind::Uint | Kind::Uint32 => Some(whole_number(&text).unwrap_or(text)),
        // A plain number counts nanoseconds. Differs from etcd: a duration such as `10m` is also accepted.
        Kind::Duration | Kind::Days => Some(whole_number(&text).map_or(text, |number| format!("{number}ns"))),
        _ => Some(text),
    })
}

/// Converts a whole number to decimal digits. It also accepts exponents, as in `1e9`.
pub(super) fn whole_number(text: &str) -> Option<String> {
    if let Ok(number) = quorate_etcd::go::parse_int(text, 0) {
        return Some(number.to_string());
    }
    let number = text.parse::<f64>().ok().filter(|number| number.fract() == 0.0 && number.abs() < 9e15)?;
    Some((number as i64).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> (Flags, Vec<String>) {
        let mut warnings = Vec::new();
        (from_bytes(text.as_bytes(), &mut warnings).unwrap(), warnings)
    }

    fn refusal(text: &str) -> String {
        from_bytes(text.as_bytes(), &mut Vec::new()).expect_err("the file must be refused").to_string()
    }

    #[test]
    fn every_section_leads_to_a_flag() {
        for (path, name) in SECTIONS {
            assert!(flag(path).is_some_and(|(found, _)| found == *name), "{path}");
        }
        assert!(SECTIONS.is_sorted());
    }

    #[test]
    fn keys_are_flags_and_sections_of_flags() {
        let (flags, warnings) = read(
            "Name: m1\n\
             heartbeat-interval: 0x64\n\
             corrupt-check-time: 600000000000\n\
             watch-progress-notify-interval: 10m\n\
             strict-reconfig-check: no\n\
             data-dir:\n\
             listen-client-urls: ''\n\
             listen-peer-urls: [http://127.0.0.1:1, http://127.0.0.1:2]\n\
             log-outputs: [stderr]\n\
             client-transport-security:\n  cert-file: c\n  client-cert-auth: True\n\
             peer-transport-security:\n\
             v2-deprecation: not-yet\n\
             discovery-config: {token: t, client: {endpoints: [a, b], secure: {insecure-transport: false}}}\n",
        );
        assert_eq!(warnings, [""; 0]);
        assert_eq!((flags.text("name"), flags.uint("heartbeat-interval")), ("m1", 100));
        assert_eq!(flags.duration("corrupt-check-time").as_secs(), 600);
        assert_eq!(flags.duration("watch-progress-notify-interval").as_secs(), 600);
        assert!(!flags.bool("strict-reconfig-check") && flags.bool("client-cert-auth"));
        assert!(!flags.is_set("data-dir") && !flags.is_set("listen-client-urls"));
        assert_eq!(flags.urls("listen-peer-urls").len(), 2);
        assert_eq!((flags.text("log-outputs"), flags.text("cert-file")), ("stderr", "c"));
        assert_eq!((flags.text("discovery-token"), flags.text("discovery-endpoints")), ("t", "a,b"));
        assert!(!flags.bool("discovery-insecure-transport"));
    }

    #[test]
    fn unknown_keys_are_named_with_their_value() {
        let (flags, warnings) = read("cert-file: c\nnmae: m1\npeer-transport-security: {x: [1]}\n");
        assert!(!flags.is_set("cert-file"));
        assert_eq!(
            warnings,
            [
                "config file: ignoring misplaced key cert-file (use client-transport-security.cert-file): c",
                "config file: ignoring unknown key nmae: m1",
                "config file: ignoring unknown key peer-transport-security.x: [...]",
            ]
        );
    }

    #[test]
    fn a_file_without_settings_is_refused_unless_it_follows_the_advice() {
        for text in ["", "\n", "\u{feff}", "# The member's settings\n", "---\n", "null"] {
            assert!(refusal(text).ends_with("or write {} in it to use the defaults"), "{text:?}");
        }
        assert_eq!(read("# The member's settings\n{}\n").0.given().count(), 0);
    }

    #[test]
    fn values_of_another_type_are_refused() {
        assert_eq!(refusal("heartbeat-interval: abc"), "heartbeat-interval: invalid value \"abc\": parse error");
        assert_eq!(refusal("heartbeat-interval: 1.5"), "heartbeat-interval: invalid value \"1.5\": parse error");
        assert_eq!(refusal("pre-vote: maybe"), "pre-vote: invalid value \"maybe\": parse error");
        assert_eq!(refusal("name: {a: b}"), "name: expected a value, but found {...}");
        assert_eq!(refusal("name: [[a]]"), "name: expected a list of strings, but found [...]");
        assert_eq!(refusal("client-transport-security: x"), "client-transport-security: expected a map, but found x");
        assert_eq!(refusal("- name"), "expected keys with values, such as \"name: m1\", but found a list");
        assert_eq!(
            refusal("// old\nname"),
            "expected keys with values, such as \"name: m1\", but found \"// old name\""
        );
        assert!(refusal("name: \"a").starts_with("line "), "{}", refusal("name: \"a"));
    }
}
