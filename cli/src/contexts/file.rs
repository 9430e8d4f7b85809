//! The file of one context. It is TOML, and its keys are the names of flags.

use std::collections::BTreeMap;
use std::ops::Range;

use quorate_system::argv::closest;
use toml::de::{DeTable, DeValue};

use crate::client_config::{address, has_user};
use crate::flags::{Args, Flag, Kind};
use crate::global::GLOBAL_FLAGS;
use crate::{go, password_command};

/// The global flags that a context cannot set. A token expires, and the others do not describe a connection.
const NOT_STORED: [&str; 4] = ["auth-jwt-token", "debug", "hex", "write-out"];
/// The settings whose values are paths.
pub(crate) const PATHS: [&str; 3] = ["cacert", "cert", "key"];

/// The value of each setting in command-line syntax, by the name of its flag.
pub(crate) type Settings = BTreeMap<&'static str, String>;

/// The flags that a context can set.
pub(crate) fn flags() -> impl Iterator<Item = &'static Flag> + Clone {
    GLOBAL_FLAGS.iter().filter(|flag| !NOT_STORED.contains(&flag.name)).chain([&password_command::FLAG])
}

/// Returns the flag that the setting `key` stands for.
pub(crate) fn flag(key: &str) -> Result<&'static Flag, Problem> {
    flags().find(|flag| flag.name == key).ok_or_else(|| Problem::Unknown {
        key: key.chars().take(40).collect(),
        similar: closest(key, flags().map(|flag| flag.name)),
    })
}

/// Why a file is invalid.
#[derive(Debug, thiserror::Error)]
#[error("{}{problem}", line.map(|line| format!("line {line}: ")).unwrap_or_default())]
pub(crate) struct FileError {
    line: Option<usize>,
    pub(super) problem: Problem,
}

/// A mistake in a context. The messages never quote a password.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Problem {
    #[error("the text is not UTF-8: save the file as UTF-8")]
    Encoding,
    #[error("{0}; write each setting as in TOML, such as endpoints = [\"https://10.0.0.1:2379\"]")]
    Syntax(String),
    #[error("the line has a non-breaking space: replace it with an ordinary one")]
    NonBreakingSpace,
    #[error("unknown setting {key:?}{}", similar.map(|it| format!(": did you mean {it}?")).unwrap_or_default())]
    Unknown { key: String, similar: Option<&'static str> },
    #[error("{0} must be {1}")]
    Type(&'static str, &'static str),
    #[error("{0:?} is not a valid endpoint: write it as HOST:PORT, http://HOST:PORT or https://HOST:PORT")]
    Endpoint(String),
    #[error("an endpoint must not contain a user or a password: use the setting user instead")]
    UserInEndpoint,
    #[error("user must be only a name, without a password")]
    PasswordInUser,
    #[error("a context needs endpoints or discovery-srv")]
    NoEndpoints,
    #[error("{0} is set, but {1} is not")]
    Incomplete(&'static str, &'static str),
    #[error("only one of password and password-command can be set")]
    TwoPasswords,
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, which is what Windows PowerShell writes.
pub(super) fn decode(bytes: &[u8]) -> Result<String, FileError> {
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        let (pairs, rest) = bytes[2..].as_chunks();
        let text = String::from_utf16(&Vec::from_iter(pairs.iter().copied().map(unit))).ok();
        text.filter(|_| rest.is_empty()).ok_or(FileError { line: None, problem: Problem::Encoding })
    };
    match bytes {
        [0xff, 0xfe, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => utf16(u16::from_be_bytes),
        _ => {
            let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
            let text = str::from_utf8(bytes).map_err(|error| at(bytes, error.valid_up_to(), Problem::Encoding))?;
            // In UTF-16 without a byte order mark, every other byte is 0.
            text.find('\0').map_or_else(|| Ok(text.to_owned()), |nul| Err(at(bytes, nul, Problem::Encoding)))
        }
    }
}

fn at(text: impl AsRef<[u8]>, offset: usize, problem: Problem) -> FileError {
    let line = 1 + text.as_ref().iter().take(offset).filter(|byte| **byte == b'\n').count();
    FileError { line: Some(line), problem }
}

fn table(text: &str) -> Result<DeTable<'_>, FileError> {
    let syntax = |error: toml::de::Error| {
        let found = at(text, error.span().map_or(0, |span| span.start), Problem::Syntax(error.message().to_owned()));
        // Text from a web page has such spaces, and the user cannot see them.
        let line = found.line.and_then(|line| text.lines().nth(line - 1)).unwrap_or_default();
        if line.contains('\u{a0}') { FileError { problem: Problem::NonBreakingSpace, ..found } } else { found }
    };
    Ok(DeTable::parse(text).map_err(syntax)?.into_inner())
}

/// Parses and checks a whole context.
pub(super) fn parse(text: &str) -> Result<Settings, FileError> {
    let mut settings = Settings::new();
    for (key, value) in &table(text)? {
        let setting = flag(key.get_ref()).and_then(|flag| Ok((flag.name, read(flag, value.get_ref())?)));
        let (name, value) = setting.map_err(|problem| at(text, key.span().start, problem))?;
        if !value.is_empty() {
            settings.insert(name, value);
        }
    }
    check(&settings).map_err(|problem| FileError { line: None, problem })?;
    Ok(settings)
}

/// Converts `value` to command-line syntax.
fn read(flag: &Flag, value: &DeValue<'_>) -> Result<String, Problem> {
    let expected = match flag.kind {
        Kind::Bool => "true or false",
        Kind::Duration => "a duration in quotes, such as \"5s\"",
        Kind::String => "a string in quotes",
        Kind::Strings => "a list of strings",
        Kind::Int | Kind::Uint | Kind::Uint32 => "a whole number",
    };
    let text = match (value, flag.kind) {
        (DeValue::String(text), _) if flag.name == "password" => Some(text.to_string()),
        (DeValue::String(text), _) => Some(text.trim().to_owned()),
        (DeValue::Boolean(value), Kind::Bool) => Some(value.to_string()),
        (DeValue::Integer(value), Kind::Int) => Some(value.to_string()),
        (DeValue::Array(items), Kind::Strings) => {
            items.iter().map(|item| item.get_ref().as_str()).collect::<Option<Vec<_>>>().map(|items| items.join(","))
        }
        _ => None,
    };
    let mut args = Args::default();
    text.and_then(|text| args.set(flag, text).ok()).ok_or(Problem::Type(flag.name, expected))?;
    match flag.name {
        "endpoints" => {
            let endpoints = args.strings(flag.name);
            if endpoints.iter().any(|endpoint| has_user(endpoint)) {
                return Err(Problem::UserInEndpoint);
            }
            match endpoints.iter().find(|endpoint| address(endpoint, false).is_err()) {
                Some(endpoint) => Err(Problem::Endpoint(endpoint.clone())),
                None => Ok(endpoints.join(",")),
            }
        }
        "user" if args.string(flag.name).contains(':') => Err(Problem::PasswordInUser),
        name => Ok(args.string(name).to_owned()),
    }
}

fn check(settings: &Settings) -> Result<(), Problem> {
    const NEEDS: [(&str, &str); 4] =
        [("cert", "key"), ("key", "cert"), ("password", "user"), (password_command::FLAG.name, "user")];
    let has = |key: &str| settings.contains_key(key);
    // Otherwise an emptied file would send the commands for a named cluster to the local machine.
    if !has("endpoints") && !has("discovery-srv") {
        return Err(Problem::NoEndpoints);
    }
    if has("password") && has(password_command::FLAG.name) {
        return Err(Problem::TwoPasswords);
    }
    let missing = NEEDS.into_iter().find(|(key, needed)| has(key) && !has(needed));
    missing.map_or(Ok(()), |(key, needed)| Err(Problem::Incomplete(key, needed)))
}

/// Formats the `value` of `flag` as TOML.
pub(crate) fn literal(flag: &Flag, value: &str) -> toml::Value {
    match flag.kind {
        Kind::Bool => go::parse_bool(value).map_or_else(|_| value.into(), toml::Value::Boolean),
        Kind::Int => go::parse_int(value, 0).map_or_else(|_| value.into(), toml::Value::Integer),
        Kind::Strings => Vec::from_iter(value.split(',').map(str::trim).filter(|item| !item.is_empty())).into(),
        _ => value.into(),
    }
}

/// Sets `flag` in the file `text`, or removes it if `value` is empty. Comments and other settings stay as they are.
pub(super) fn edit(text: &mut String, flag: &Flag, value: &str) -> Result<(), FileError> {
    let found: Option<(usize, Range<usize>)> = table(text)?
        .iter()
        .find_map(|(key, value)| (key.get_ref().as_ref() == flag.name).then(|| (key.span().start, value.span())));
    let newline = if text.contains("\r\n") { "\r\n" } else { "\n" };
    match found {
        Some((start, old)) if value.is_empty() => {
            let end = if text[old.end..].starts_with(newline) { old.end + newline.len() } else { old.end };
            text.replace_range(start..end, "");
        }
        Some((_, old)) => text.replace_range(old, &literal(flag, value).to_string()),
        None if value.is_empty() => {}
        None => {
            let separator = if text.is_empty() || text.ends_with('\n') { "" } else { newline };
            *text += &format!("{separator}{} = {}{newline}", flag.name, literal(flag, value));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str =
        "# Zoë's cluster\nendpoints = [\"a:1\", \"b:2\"] # both\nuser = \"zoë\"\nmax-recv-bytes = 1_000\n";

    fn load(bytes: impl AsRef<[u8]>) -> Result<Settings, String> {
        decode(bytes.as_ref()).and_then(|text| parse(&text)).map_err(|error| error.to_string())
    }

    #[test]
    fn a_file_that_an_editor_has_saved_again_has_the_same_settings() {
        let expected = [("endpoints", "a:1,b:2"), ("max-recv-bytes", "1000"), ("user", "zoë")];
        let marked = format!("\u{feff}{}", TEXT.replace('\n', "\r\n"));
        for bytes in [
            TEXT.into(),
            TEXT.trim_end().into(),
            TEXT.replace("[\"a:1\", \"b:2\"]", "' a:1, b:2,'").into(),
            marked.clone().into(),
            Vec::from_iter(marked.encode_utf16().flat_map(u16::to_le_bytes)),
            Vec::from_iter(marked.encode_utf16().flat_map(u16::to_be_bytes)),
        ] {
            assert_eq!(load(bytes).unwrap(), expected.map(|(key, value)| (key, value.to_owned())).into());
        }
    }

    #[test]
    fn a_mistake_is_reported_with_its_line_and_without_a_password() {
        for (line, expected) in [
            (&b"ca-cert = 'a'"[..], "line 2: unknown setting \"ca-cert\": did you mean cacert?"),
            (b"dial-timeout = 5", "line 2: dial-timeout must be a duration in quotes"),
            (b"dial-timeout = '5'", "line 2: dial-timeout must be a duration in quotes"),
            (b"insecure-transport = 'no'", "line 2: insecure-transport must be true or false"),
            (b"user = 'root:secret'", "line 2: user must be only a name"),
            (b"password = secret", "line 2: "),
            (b"password = ['secret']", "line 2: password must be a string"),
            (b"endpoints = ['b:2']", "line 2: duplicate key"),
            (b"user = 'zo\xeb'", "line 2: the text is not UTF-8"),
            (b"user =\xc2\xa0'ann'", "line 2: the line has a non-breaking space"),
            (b"[prod]", "line 2: unknown setting \"prod\""),
            (b"cert = 'a'", "cert is set, but key is not"),
            (b"password = 'secret'", "password is set, but user is not"),
        ] {
            let error = load([b"endpoints = ['a:1']\n", line].concat()).unwrap_err();
            assert!(error.starts_with(expected) && !error.contains("secret"), "{error}");
        }
        assert!(load("endpoints = ['a']").unwrap_err().starts_with("line 1: \"a\" is not a valid endpoint"));
        for empty in ["", "endpoints = []"] {
            assert_eq!(load(empty).unwrap_err(), "a context needs endpoints or discovery-srv");
        }
    }

    #[test]
    fn an_edit_keeps_comments_and_line_endings() {
        let expected =
            "# Zoë's cluster\nendpoints = [\"c:3\"] # both\nmax-recv-bytes = 1_000\ninsecure-transport = false\n";
        for newline in ["\n", "\r\n"] {
            let mut text = TEXT.trim_end().replace('\n', newline);
            for (key, value) in [("endpoints", "c:3"), ("user", ""), ("key", ""), ("insecure-transport", "0")] {
                edit(&mut text, flag(key).unwrap(), value).unwrap();
            }
            assert_eq!(text, expected.replace('\n', newline));
        }
    }

    #[test]
    fn any_password_survives_a_round_trip() {
        let (mut text, password) = (TEXT.to_owned(), " a\"b'c\\d\n#\u{1b} ");
        edit(&mut text, flag("password").unwrap(), password).unwrap();
        assert_eq!(load(text).unwrap()["password"], password);
    }
}
