//! The flag syntax of etcdctl, etcdutl and etcd's proxies, which use the Go library spf13/pflag.
//!
//! A flag is written as `--name value`, `--name=value`, `-x value` or `-xvalue`, anywhere among the arguments. This
//! module parses the command lines of quoratectl and the proxies, and the request lines of `txn` and `watch -i`.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::go;

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `true` or `false`. The flag alone means `true`, and never consumes the next argument.
    Bool,
    /// A signed 64-bit integer, written as a Go literal.
    Int,
    /// An unsigned 64-bit integer, written as a Go literal.
    Uint,
    /// An unsigned 32-bit integer, written as a Go literal.
    Uint32,
    /// A duration in Go's notation, such as `1m30s`.
    Duration,
    /// Any string.
    String,
    /// A comma-separated list. Repeating the flag appends to the list.
    Strings,
}

impl Kind {
    /// Returns pflag's name for this type.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Bool => "bool",
            Self::Int => "int",
            Self::Uint => "uint",
            Self::Uint32 => "uint32",
            Self::Duration => "duration",
            Self::String => "string",
            Self::Strings => "strings",
        }
    }
}

/// Why a command line cannot be parsed. Except for `NotUtf8`, the messages are pflag's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    /// The text after `--` is not a flag name.
    #[error("bad flag syntax: --{0}")]
    Syntax(String),
    /// The command has no flag with this name.
    #[error("unknown flag: --{0}")]
    Unknown(String),
    /// The command has no flag with this letter. The string is the whole argument without its dash.
    #[error("unknown shorthand flag: '{0}' in -{1}")]
    UnknownShorthand(char, String),
    /// The flag with this name needs a value, but is the last argument.
    #[error("flag needs an argument: --{0}")]
    MissingValue(&'static str),
    /// The flag with this letter needs a value, but is the last argument. The string is that argument without its dash.
    #[error("flag needs an argument: '{0}' in -{1}")]
    MissingShorthandValue(char, String),
    /// A value does not match the type of its flag.
    #[error("invalid argument {} for {} flag: {reason}", go::quote(value.as_bytes()), go::quote(flag.as_bytes()))]
    InvalidValue {
        /// The flag, as [`Flag::dashed`] formats it.
        flag: String,
        /// The value that was given.
        value: String,
        /// Why the value is invalid.
        reason: ValueError,
    },
    /// A flag or its value is not UTF-8.
    #[error("a flag is not UTF-8: {}", go::quote(.0))]
    NotUtf8(Word),
}

/// Why a value does not match the type of its flag.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ValueError {
    /// The flag needs a number or a boolean.
    #[error(transparent)]
    Number(#[from] go::NumberError),
    /// The flag needs a duration.
    #[error(transparent)]
    Duration(#[from] go::DurationError),
}

/// The definition of a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flag {
    /// The name without leading dashes.
    pub name: &'static str,
    /// The one-letter shorthand, if there is one.
    pub short: Option<char>,
    /// The type of the value.
    pub kind: Kind,
    /// The default value, in command-line syntax.
    pub default: &'static str,
    /// A one-line description for the help text.
    pub about: &'static str,
}

impl Flag {
    /// Defines a boolean flag that defaults to false.
    pub const fn bool(name: &'static str, about: &'static str) -> Flag {
        Flag { name, short: None, kind: Kind::Bool, default: "false", about }
    }

    /// Defines a boolean flag that defaults to true.
    pub const fn on(name: &'static str, about: &'static str) -> Flag {
        Flag { default: "true", ..Flag::bool(name, about) }
    }

    /// Defines a duration flag.
    pub const fn duration(name: &'static str, default: &'static str, about: &'static str) -> Flag {
        Flag { name, short: None, kind: Kind::Duration, default, about }
    }

    /// Defines a signed integer flag.
    pub const fn int(name: &'static str, default: &'static str, about: &'static str) -> Flag {
        Flag { name, short: None, kind: Kind::Int, default, about }
    }

    /// Defines an unsigned integer flag.
    pub const fn uint(name: &'static str, default: &'static str, about: &'static str) -> Flag {
        Flag { name, short: None, kind: Kind::Uint, default, about }
    }

    /// Defines an unsigned 32-bit integer flag.
    pub const fn uint32(name: &'static str, default: &'static str, about: &'static str) -> Flag {
        Flag { name, short: None, kind: Kind::Uint32, default, about }
    }

    /// Defines a flag that takes a comma-separated list.
    pub const fn strings(name: &'static str, default: &'static str, about: &'static str) -> Flag {
        Flag { name, short: None, kind: Kind::Strings, default, about }
    }

    /// Defines a string flag.
    pub const fn string(name: &'static str, default: &'static str, about: &'static str) -> Flag {
        Flag { name, short: None, kind: Kind::String, default, about }
    }

    /// Adds a one-letter shorthand to this flag.
    pub const fn or(self, short: char) -> Flag {
        Flag { short: Some(short), ..self }
    }

    fn check(&self, value: &str) -> Result<(), ValueError> {
        match self.kind {
            Kind::Bool => _ = go::parse_bool(value)?,
            Kind::Int => _ = go::parse_int(value, 0)?,
            Kind::Uint => _ = go::parse_uint(value, 0)?,
            Kind::Uint32 if go::parse_uint(value, 0)? > u64::from(u32::MAX) => {
                return Err(go::NumberError::OutOfRange { function: "ParseUint", input: value.to_owned() }.into());
            }
            Kind::Duration => _ = go::parse_duration(value)?,
            Kind::Uint32 | Kind::String | Kind::Strings => {}
        }
        Ok(())
    }

    /// Returns the flag's name as messages show it: `-w, --write-out` or `--hex`.
    pub fn dashed(&self) -> String {
        match self.short {
            Some(short) => format!("-{short}, --{}", self.name),
            None => format!("--{}", self.name),
        }
    }
}

/// One word of a command line. Keys and values may be any bytes.
pub type Word = Vec<u8>;

/// The flags and arguments of one command.
#[derive(Clone, Debug, Default)]
pub struct Args {
    defaults: BTreeMap<&'static str, &'static str>,
    /// Every value has been checked against its flag's kind.
    given: BTreeMap<&'static str, String>,
    positional: Vec<Word>,
    /// The positional arguments, with invalid UTF-8 replaced.
    texts: Vec<String>,
    /// How many positional arguments precede `--`, if it was given.
    dash: Option<usize>,
    /// Each use of a flag, with the number of positional arguments that precede it.
    places: Vec<(&'static str, usize)>,
}

impl Args {
    /// Parses the arguments `raw` of a command that accepts `flags`.
    ///
    /// # Errors
    /// A flag is unknown, or its value is missing or malformed.
    pub fn parse<'a>(flags: impl IntoIterator<Item = &'a Flag>, raw: &[impl AsRef<[u8]>]) -> Result<Args, ParseError> {
        let flags: Vec<&Flag> = flags.into_iter().collect();
        let mut args = Args { defaults: flags.iter().map(|f| (f.name, f.default)).collect(), ..Args::default() };
        let mut rest = raw.iter().map(AsRef::as_ref);
        while let Some(word) = rest.next() {
            if word == b"--" {
                args.dash = Some(args.positional.len());
                args.positional.extend(rest.by_ref().map(<[u8]>::to_vec));
            } else if let Some(long) = word.strip_prefix(b"--") {
                args.long(&flags, text(long)?, &mut rest)?;
            } else if word.len() > 1 && word.starts_with(b"-") {
                args.shorts(&flags, text(&word[1..])?, &mut rest)?;
            } else {
                args.positional.push(word.to_vec());
            }
        }
        args.texts = args.positional.iter().map(|word| String::from_utf8_lossy(word).into_owned()).collect();
        Ok(args)
    }

    fn long<'a>(
        &mut self,
        flags: &[&Flag],
        long: &str,
        rest: &mut impl Iterator<Item = &'a [u8]>,
    ) -> Result<(), ParseError> {
        let (name, inline) = match long.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (long, None),
        };
        if name.is_empty() || name.starts_with('-') {
            return Err(ParseError::Syntax(long.to_owned()));
        }
        let flag = flags.iter().find(|f| f.name == name).ok_or_else(|| ParseError::Unknown(name.to_owned()))?;
        let value = match (inline, flag.kind) {
            (Some(value), _) => value.to_owned(),
            (None, Kind::Bool) => "true".to_owned(),
            (None, _) => text(rest.next().ok_or(ParseError::MissingValue(flag.name))?)?.to_owned(),
        };
        self.set(flag, value)
    }

    fn shorts<'a>(
        &mut self,
        flags: &[&Flag],
        letters: &str,
        rest: &mut impl Iterator<Item = &'a [u8]>,
    ) -> Result<(), ParseError> {
        let mut tail = letters;
        while let Some(letter) = tail.chars().next() {
            tail = &tail[letter.len_utf8()..];
            let flag = flags
                .iter()
                .find(|f| f.short == Some(letter))
                .ok_or_else(|| ParseError::UnknownShorthand(letter, letters.to_owned()))?;
            let value = match (tail.strip_prefix('='), flag.kind) {
                (None, Kind::Bool) => Some("true".to_owned()),
                (None, _) if tail.is_empty() => rest.next().map(text).transpose()?.map(str::to_owned),
                (inline, _) => {
                    let value = inline.unwrap_or(tail).to_owned();
                    tail = "";
                    Some(value)
                }
            };
            let value = value.ok_or_else(|| ParseError::MissingShorthandValue(letter, letters.to_owned()))?;
            self.set(flag, value)?;
        }
        Ok(())
    }

    /// Sets `flag` as if `value` had been given on the command line.
    ///
    /// # Errors
    /// `value` is malformed.
    pub fn set(&mut self, flag: &Flag, value: String) -> Result<(), ParseError> {
        if let Err(reason) = flag.check(&value) {
            return Err(ParseError::InvalidValue { flag: flag.dashed(), value, reason });
        }
        self.places.push((flag.name, self.positional.len()));
        match self.given.get_mut(flag.name) {
            Some(before) if flag.kind == Kind::Strings => {
                before.push(',');
                before.push_str(&value);
            }
            _ => drop(self.given.insert(flag.name, value)),
        }
        Ok(())
    }

    /// Returns whether the flag `name` was set, on the command line or through [`set`](Self::set).
    pub fn is_given(&self, name: &str) -> bool {
        self.given.contains_key(name)
    }

    /// Returns the value of the flag `name`, or its default.
    pub fn string(&self, name: &str) -> &str {
        match self.given.get(name) {
            Some(value) => value,
            None => self.defaults.get(name).expect("commands ask only for flags they declare"),
        }
    }

    /// Returns the value of the boolean flag `name`.
    pub fn bool(&self, name: &str) -> bool {
        go::parse_bool(self.string(name)).expect("checked when it was set")
    }

    /// Returns the value of the signed integer flag `name`.
    pub fn int(&self, name: &str) -> i64 {
        go::parse_int(self.string(name), 0).expect("checked when it was set")
    }

    /// Returns the value of the unsigned integer flag `name`.
    pub fn uint(&self, name: &str) -> u64 {
        go::parse_uint(self.string(name), 0).expect("checked when it was set")
    }

    /// Returns the value of the duration flag `name`.
    pub fn duration(&self, name: &str) -> Duration {
        go::parse_duration(self.string(name)).expect("checked when it was set")
    }

    /// Returns the non-empty items of the list flag `name`, without any double quotes around them.
    pub fn strings(&self, name: &str) -> Vec<String> {
        let values = self.string(name).split(',').map(|value| {
            let value = value.trim();
            value.strip_prefix('"').and_then(|value| value.strip_suffix('"')).unwrap_or(value)
        });
        values.filter(|value| !value.is_empty()).map(str::to_owned).collect()
    }

    /// Returns the positional arguments, including everything after `--`. Invalid UTF-8 is replaced.
    pub fn positional(&self) -> &[String] {
        &self.texts
    }

    /// Returns whether the positional argument at `index` is the first one after a use of the flag `name`.
    pub fn follows(&self, index: usize, name: &str) -> bool {
        self.places.iter().any(|&(flag, at)| flag == name && at == index)
    }

    /// Returns the flag whose value directly precedes the positional argument at `index`.
    pub fn flag_before(&self, index: usize) -> Option<&str> {
        self.places.iter().rfind(|(_, at)| *at == index && self.dash != Some(index)).map(|(flag, _)| *flag)
    }

    /// Returns the positional arguments as unmodified bytes. Use this for keys and values.
    pub fn words(&self) -> &[Word] {
        &self.positional
    }

    /// Returns the positional arguments before `--`, and those after it if `--` was given.
    pub fn split_at_dash(&self) -> (&[Word], Option<&[Word]>) {
        match self.dash {
            Some(at) => (&self.positional[..at], Some(&self.positional[at..])),
            None => (&self.positional, None),
        }
    }
}

/// Formats one line of help for each flag, sorted by name.
pub fn help_lines<'a>(flags: impl IntoIterator<Item = &'a Flag>) -> String {
    let mut flags: Vec<&Flag> = flags.into_iter().collect();
    flags.sort_by_key(|flag| flag.name);
    let lines: Vec<(String, &Flag)> = flags
        .into_iter()
        .map(|flag| {
            let short = flag.short.map_or("    ".to_owned(), |s| format!("-{s}, "));
            let kind = if flag.kind == Kind::Bool { String::new() } else { format!(" {}", flag.kind.name()) };
            (format!("  {short}--{}{kind}", flag.name), flag)
        })
        .collect();
    let width = lines.iter().map(|(flag, _)| flag.len()).max().unwrap_or(0);
    let default = |flag: &Flag| match (flag.kind, flag.default) {
        (_, "" | "false" | "0" | "0s") => String::new(),
        (Kind::String, default) => format!(" (default {default:?})"),
        (Kind::Strings, default) => format!(" (default [{default}])"),
        (_, default) => format!(" (default {default})"),
    };
    lines.iter().map(|(text, flag)| format!("{text:width$}   {}{}\n", flag.about, default(flag))).collect()
}

/// Decodes a flag or its value, which must be UTF-8.
fn text(word: &[u8]) -> Result<&str, ParseError> {
    str::from_utf8(word).map_err(|_| ParseError::NotUtf8(word.to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLAGS: [Flag; 6] = [
        Flag::bool("prefix", ""),
        Flag::int("rev", "0", ""),
        Flag::string("write-out", "simple", "").or('w'),
        Flag::bool("interactive", "").or('i'),
        Flag::strings("endpoints", "a:1", ""),
        Flag::uint32("streams", "1", ""),
    ];

    fn parse(line: &str) -> Result<Args, String> {
        Args::parse(&FLAGS, &line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
            .map_err(|error| error.to_string())
    }

    #[test]
    fn flags_are_read_wherever_they_stand() {
        let args = parse("foo --prefix --rev -3 -wjson bar -i -- --rev x").unwrap();
        assert!(args.bool("prefix") && args.bool("interactive"));
        assert_eq!((args.int("rev"), args.string("write-out")), (-3, "json"));
        assert_eq!(args.positional(), ["foo", "bar", "--rev", "x"]);
        let (before, after) = args.split_at_dash();
        assert_eq!((before.len(), after.map(<[Word]>::len)), (2, Some(2)));
        let args = parse("--prefix=false -w=table -").unwrap();
        assert!(!args.bool("prefix") && args.is_given("prefix") && !args.is_given("rev"));
        assert_eq!((args.string("write-out"), args.positional()), ("table", &["-".to_owned()][..]));
    }

    #[test]
    fn numbers_are_those_of_gos_source_code() {
        assert_eq!(parse("--rev 0x10").unwrap().int("rev"), 16);
        assert_eq!(parse("--streams 4_294_967_295").unwrap().uint("streams"), u64::from(u32::MAX));
        assert!(parse("--streams 4294967296").unwrap_err().ends_with("value out of range"));
    }

    #[test]
    fn arguments_are_bytes_and_flags_are_text() {
        let args = Args::parse(&FLAGS, &[&b"\xff"[..], b"-i", b"--", b"\xfe"]).unwrap();
        assert_eq!(args.words(), [b"\xff", b"\xfe"]);
        assert!(Args::parse(&FLAGS, &[&b"-w"[..], b"\xff"]).unwrap_err().to_string().ends_with(r#""\xff""#));
    }

    #[test]
    fn lists_split_at_commas_and_grow_when_repeated() {
        assert_eq!(parse("").unwrap().strings("endpoints"), ["a:1"]);
        assert_eq!(parse(r#"--endpoints "b:1","c:2""#).unwrap().strings("endpoints"), ["b:1", "c:2"]);
        assert_eq!(parse("--endpoints b:1,c:2 --endpoints d:3").unwrap().strings("endpoints"), ["b:1", "c:2", "d:3"]);
    }

    #[test]
    fn bad_flags_get_cobras_messages() {
        let cases = [
            ("--foo", "unknown flag: --foo"),
            ("-ix", "unknown shorthand flag: 'x' in -ix"),
            ("--rev", "flag needs an argument: --rev"),
            ("-w", "flag needs an argument: 'w' in -w"),
            ("--rev x", r#"invalid argument "x" for "--rev" flag: strconv.ParseInt: parsing "x": invalid syntax"#),
            ("---x", "bad flag syntax: ---x"),
        ];
        for (line, error) in cases {
            assert_eq!(parse(line).unwrap_err(), error);
        }
    }
}
