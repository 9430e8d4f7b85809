//! Flags as etcd's programs read them: `--name value`, `--name=value`, `-x value`, `-xvalue`, anywhere among the arguments.
//! (Go: spf13/pflag)
//!
//! The command lines of quoratectl and of the proxies, the request lines of `txn` and those of `watch -i` are all parsed here.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::go;

/// What a flag's value looks like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `true` or `false`; alone it means `true`, and it never takes the next argument.
    Bool,
    /// A signed number, as Go's source code may have it.
    Int,
    /// One that is not negative.
    Uint,
    /// One that is not negative and has 32 bits.
    Uint32,
    /// A span of time in Go's notation.
    Duration,
    /// Any text.
    String,
    /// Texts separated by commas; repeating the flag appends.
    Strings,
}

/// A flag that a command understands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flag {
    /// Without its dashes.
    pub name: &'static str,
    /// The one-letter form, if it has one.
    pub short: Option<char>,
    /// What its value looks like.
    pub kind: Kind,
    /// Its value when it is not given.
    pub default: &'static str,
    /// One line for the help text.
    pub about: &'static str,
}

impl Flag {
    /// A boolean that is false unless given.
    pub const fn bool(name: &'static str, about: &'static str) -> Flag {
        Flag { name, short: None, kind: Kind::Bool, default: "false", about }
    }

    /// A boolean that is true unless it is set to false.
    pub const fn on(name: &'static str, about: &'static str) -> Flag {
        Flag { default: "true", ..Flag::bool(name, about) }
    }

    /// A span of time.
    pub const fn duration(name: &'static str, default: &'static str, about: &'static str) -> Flag {
        Flag { name, short: None, kind: Kind::Duration, default, about }
    }

    /// A number.
    pub const fn int(name: &'static str, default: &'static str, about: &'static str) -> Flag {
        Flag { name, short: None, kind: Kind::Int, default, about }
    }

    /// A number that is not negative.
    pub const fn uint(name: &'static str, default: &'static str, about: &'static str) -> Flag {
        Flag { name, short: None, kind: Kind::Uint, default, about }
    }

    /// A number that is not negative and has 32 bits.
    pub const fn uint32(name: &'static str, default: &'static str, about: &'static str) -> Flag {
        Flag { name, short: None, kind: Kind::Uint32, default, about }
    }

    /// Texts separated by commas.
    pub const fn strings(name: &'static str, default: &'static str, about: &'static str) -> Flag {
        Flag { name, short: None, kind: Kind::Strings, default, about }
    }

    /// A text.
    pub const fn string(name: &'static str, default: &'static str, about: &'static str) -> Flag {
        Flag { name, short: None, kind: Kind::String, default, about }
    }

    /// The same flag with a one-letter form.
    pub const fn or(self, short: char) -> Flag {
        Flag { short: Some(short), ..self }
    }

    fn check(&self, value: &str) -> Result<(), String> {
        match self.kind {
            Kind::Bool => go::parse_bool(value).map(drop),
            Kind::Int => go::parse_int(value, 0).map(drop),
            Kind::Uint => go::parse_uint(value, 0).map(drop),
            Kind::Uint32 => match go::parse_uint(value, 0)? > u64::from(u32::MAX) {
                true => Err(format!("strconv.ParseUint: parsing {}: value out of range", go::quote(value.as_bytes()))),
                false => Ok(()),
            },
            Kind::Duration => go::parse_duration(value).map(drop),
            Kind::String | Kind::Strings => Ok(()),
        }
    }

    /// The flag's name in messages: `-w, --write-out` or `--hex`.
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
    /// The same as text.
    texts: Vec<String>,
    /// How many positional arguments precede `--`, if it was given.
    dash: Option<usize>,
}

impl Args {
    /// Reads `raw` against the `flags` that are understood.
    ///
    /// # Errors
    /// A line for the user: an unknown flag, a missing or a malformed value.
    pub fn parse<'a>(flags: impl IntoIterator<Item = &'a Flag>, raw: &[impl AsRef<[u8]>]) -> Result<Args, String> {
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
    ) -> Result<(), String> {
        let (name, inline) = match long.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (long, None),
        };
        if name.is_empty() || name.starts_with('-') {
            return Err(format!("bad flag syntax: --{long}"));
        }
        let flag = flags.iter().find(|f| f.name == name).ok_or_else(|| format!("unknown flag: --{name}"))?;
        let value = match (inline, flag.kind) {
            (Some(value), _) => value.to_owned(),
            (None, Kind::Bool) => "true".to_owned(),
            (None, _) => text(rest.next().ok_or_else(|| format!("flag needs an argument: --{name}"))?)?.to_owned(),
        };
        self.set(flag, value)
    }

    fn shorts<'a>(
        &mut self,
        flags: &[&Flag],
        letters: &str,
        rest: &mut impl Iterator<Item = &'a [u8]>,
    ) -> Result<(), String> {
        let mut tail = letters;
        while let Some(letter) = tail.chars().next() {
            tail = &tail[letter.len_utf8()..];
            let flag = flags
                .iter()
                .find(|f| f.short == Some(letter))
                .ok_or_else(|| format!("unknown shorthand flag: '{letter}' in -{letters}"))?;
            let value = match (tail.strip_prefix('='), flag.kind) {
                (None, Kind::Bool) => Some("true".to_owned()),
                (None, _) if tail.is_empty() => rest.next().map(text).transpose()?.map(str::to_owned),
                (inline, _) => {
                    let value = inline.unwrap_or(tail).to_owned();
                    tail = "";
                    Some(value)
                }
            };
            let value = value.ok_or_else(|| format!("flag needs an argument: '{letter}' in -{letters}"))?;
            self.set(flag, value)?;
        }
        Ok(())
    }

    /// Gives `flag` a value, as its text on the command line would.
    ///
    /// # Errors
    /// A line for the user if `value` is malformed.
    pub fn set(&mut self, flag: &Flag, value: String) -> Result<(), String> {
        flag.check(&value).map_err(|why| {
            format!(
                "invalid argument {} for {} flag: {why}",
                go::quote(value.as_bytes()),
                go::quote(flag.dashed().as_bytes())
            )
        })?;
        match self.given.get_mut(flag.name) {
            Some(before) if flag.kind == Kind::Strings => {
                before.push(',');
                before.push_str(&value);
            }
            _ => drop(self.given.insert(flag.name, value)),
        }
        Ok(())
    }

    /// Whether flag `name` was given, on the command line or by the environment.
    pub fn is_given(&self, name: &str) -> bool {
        self.given.contains_key(name)
    }

    /// The value of `name`, or its default.
    pub fn string(&self, name: &str) -> &str {
        match self.given.get(name) {
            Some(value) => value,
            None => self.defaults.get(name).expect("commands ask only for flags they declare"),
        }
    }

    /// The value of boolean flag `name`.
    pub fn bool(&self, name: &str) -> bool {
        go::parse_bool(self.string(name)).expect("checked when it was set")
    }

    /// The value of number flag `name`.
    pub fn int(&self, name: &str) -> i64 {
        go::parse_int(self.string(name), 0).expect("checked when it was set")
    }

    /// The value of number flag `name` that is not negative.
    pub fn uint(&self, name: &str) -> u64 {
        go::parse_uint(self.string(name), 0).expect("checked when it was set")
    }

    /// The value of duration flag `name`.
    pub fn duration(&self, name: &str) -> Duration {
        go::parse_duration(self.string(name)).expect("checked when it was set")
    }

    /// The values of list flag `name` that are not empty. Each may stand in double quotes.
    pub fn strings(&self, name: &str) -> Vec<String> {
        let values = self.string(name).split(',').map(|value| {
            let value = value.trim();
            value.strip_prefix('"').and_then(|value| value.strip_suffix('"')).unwrap_or(value)
        });
        values.filter(|value| !value.is_empty()).map(str::to_owned).collect()
    }

    /// The arguments that are not flags, including all after `--`, as text: bytes that are none are replaced.
    pub fn positional(&self) -> &[String] {
        &self.texts
    }

    /// The same as they were typed, for keys and values.
    pub fn words(&self) -> &[Word] {
        &self.positional
    }

    /// The positional arguments before `--` and, if it was given, those after it.
    pub fn split_at_dash(&self) -> (&[Word], Option<&[Word]>) {
        match self.dash {
            Some(at) => (&self.positional[..at], Some(&self.positional[at..])),
            None => (&self.positional, None),
        }
    }
}

/// A line of help for each flag, sorted by name.
pub fn help_lines<'a>(flags: impl IntoIterator<Item = &'a Flag>) -> String {
    let mut flags: Vec<&Flag> = flags.into_iter().collect();
    flags.sort_by_key(|flag| flag.name);
    let lines: Vec<(String, &Flag)> = flags
        .into_iter()
        .map(|flag| {
            let short = flag.short.map_or("    ".to_owned(), |s| format!("-{s}, "));
            let kind = match flag.kind {
                Kind::Bool => "",
                Kind::String => " string",
                Kind::Strings => " strings",
                Kind::Int => " int",
                Kind::Uint => " uint",
                Kind::Uint32 => " uint32",
                Kind::Duration => " duration",
            };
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

/// Flags and their values are text.
fn text(word: &[u8]) -> Result<&str, String> {
    str::from_utf8(word).map_err(|_| format!("a flag is not UTF-8: {}", go::quote(word)))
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
        assert!(Args::parse(&FLAGS, &[&b"-w"[..], b"\xff"]).unwrap_err().ends_with(r#""\xff""#));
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
