//! The values of the server's flags: parses the command line and the environment, and checks each value's type.
//!
//! The command line has the syntax of Go's package `flag`. The flags are defined in `config/table.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_api::quorate::flags::v1::Source;
use quorate_etcd::config_error::{ConfigError, Mistake};
use quorate_etcd::go::{self, DurationError, NumberError};
use quorate_etcd::initial_cluster::{parse_url, parts};
use quorate_member::url::Url;
use quorate_system::secrets::shown_value;

use super::definition::{Flag, Kind, Support};
use super::gates::{self, GateError};
use super::protection::Skipped;
use super::table::find;

/// The flags that replace the start by another action. Only the command line can set them.
pub(super) const ACTIONS: [&str; 2] = ["check-config", "version"];

/// Why a flag cannot have a value. Except for `NegativeDuration`, the messages are those of Go and etcd.
#[derive(Debug, thiserror::Error)]
pub(super) enum ValueError {
    #[error("parse error")]
    Syntax,
    #[error("value out of range")]
    OutOfRange,
    /// etcd's 32-bit flag reports the full error of `strconv`.
    #[error(transparent)]
    Uint32(NumberError),
    #[error(transparent)]
    Duration(#[from] DurationError),
    #[error("negative duration {0:?}")]
    NegativeDuration(String),
    #[error(transparent)]
    Url(ConfigError),
    #[error("URL scheme must be http, https, unix, or unixs: {0}")]
    NoUrl(String),
    #[error("invalid value")]
    UnknownChoice,
    #[error("invalid value {0:?}")]
    UnknownV2Deprecation(String),
    #[error(transparent)]
    Gate(#[from] GateError),
}

impl From<NumberError> for ValueError {
    fn from(error: NumberError) -> Self {
        match error {
            NumberError::Syntax { .. } => Self::Syntax,
            NumberError::OutOfRange { .. } => Self::OutOfRange,
        }
    }
}

/// The action that the command line requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Serve,
    Version,
    Help,
}

/// The values of the flags. The getters return the default of a flag that was not set, and panic on an unknown name.
#[derive(Debug, Default)]
pub(super) struct Flags {
    /// The values that were set, by flag name. If a flag is repeated, the last value wins.
    given: BTreeMap<&'static str, String>,
    /// The items of values that were given as YAML lists. They are kept separately because an item can contain commas.
    lists: BTreeMap<&'static str, Vec<String>>,
    /// The flags whose values come from environment variables.
    of_variables: BTreeSet<&'static str>,
    /// Whether the values come from a configuration file.
    pub(super) is_file: bool,
    /// The text of that file without its comments, including the keys that were ignored.
    pub(super) file_text: String,
    /// The settings that may ask for protection, but were not read.
    pub(super) skipped: Vec<Skipped>,
}

impl Flags {
    /// Parses the command line. (Go: flag.FlagSet.Parse)
    pub(super) fn parse_args(&mut self, args: &[String]) -> Result<Action, ConfigError> {
        let stray = |arg: &str| {
            ConfigError::invalid(format!("{arg:?} is not a valid flag")).about(Mistake::StrayWord(arg.into()))
        };
        let mut rest = args.iter();
        while let Some(arg) = rest.next() {
            let Some(body) = arg.strip_prefix("--").or_else(|| arg.strip_prefix('-')).filter(|_| arg.len() > 1) else {
                return Err(stray(arg));
            };
            if arg == "--" {
                return match rest.next() {
                    Some(arg) => Err(stray(arg)),
                    None => self.action(),
                };
            }
            if body.starts_with(['-', '=']) || body.is_empty() {
                return Err(ConfigError::usage(format!("bad flag syntax: {arg}")));
            }
            let (name, value) = match body.split_once('=') {
                Some((name, value)) => (name, Some(value.to_owned())),
                None => (body, None),
            };
            let Some(flag) = find(name) else {
                return match name {
                    "h" | "help" => Ok(Action::Help),
                    _ => Err(ConfigError::usage(format!("flag provided but not defined: -{name}"))
                        .about(Mistake::UnknownFlag(name.into()))),
                };
            };
            let value = match (value, flag.kind) {
                (Some(value), _) => value,
                (None, Kind::Bool | Kind::Any) => "true".to_owned(),
                // After an unset shell variable, a check would otherwise start the member.
                (None, _) => match rest.next().filter(|value| !asks_for_check(value)) {
                    Some(value) => {
                        self.skip_if_flag(name, value);
                        value.clone()
                    }
                    None => return Err(ConfigError::usage(format!("flag needs an argument: -{name}"))),
                },
            };
            self.set(flag.name, &value).map_err(|why| match flag.kind {
                Kind::Bool => ConfigError::usage(format!("invalid boolean value {value:?} for -{name}: {why}")),
                _ => ConfigError::usage(format!("invalid value {value:?} for flag -{name}: {why}"))
                    .about(Mistake::Value(flag.name, value.clone())),
            })?;
        }
        self.action()
    }

    /// Notes that the setting `name` was not read. `source` describes it in an error message.
    ///
    /// A default asks for nothing, because templates list all keys and variables with their defaults.
    pub(super) fn skip(&mut self, name: &str, value: &str, source: String) {
        self.skipped.extend(Skipped::new(name, value, source).filter(|it| !it.is_default()));
    }

    /// Notes a flag that has become the `value` of the flag `name`, as happens after an unset shell variable.
    fn skip_if_flag(&mut self, name: &str, value: &str) {
        let Some(flag) = value.strip_prefix("--") else { return };
        let (flag, value) = flag.split_once('=').unwrap_or((flag, "true"));
        self.skip(flag, value, format!("--{flag}, which is read as the missing value of --{name},"));
    }

    /// Notes that a configuration file overrides the flags in `command_line`, and all variables.
    pub(super) fn skip_overridden(&mut self, command_line: Self, env: &BTreeMap<String, String>) {
        for (name, value) in &command_line.given {
            let source = format!("--{name}, which the configuration file overrides,");
            self.skipped.extend(Skipped::new(name, value, source));
        }
        self.skipped.extend(command_line.skipped);
        for (variable, value) in env {
            self.skip_variable(variable, value, "which the configuration file overrides");
        }
    }

    fn skip_variable(&mut self, variable: &str, value: &str, reason: &str) {
        // An install script may keep the name of a release's package in QUORATE_ARCHIVE.
        let misnamed = || variable.strip_prefix("QUORATE_").filter(|name| *name != "ARCHIVE");
        if let Some(name) = variable.strip_prefix("ETCD_").or_else(misnamed) {
            self.skip(name, unquoted(value.trim()), format!("the variable {variable}, {reason},"));
        }
    }

    /// Sets a flag, whose name must be in the table.
    ///
    /// # Errors
    /// The value does not match the flag's type.
    pub(super) fn set(&mut self, name: &'static str, value: &str) -> Result<(), ValueError> {
        let flag = find(name).expect("the flag is in the table");
        // Trim the value, because files written on Windows leave a carriage return. A password keeps its spaces.
        let value = if name == "discovery-password" { value.trim_end_matches(['\r', '\n']) } else { value.trim() };
        check(flag, value)?;
        // A later flag may override an earlier one on purpose, but a second revocation list is meant as an addition.
        if let Some(earlier) = self.given.get(name).filter(|_| self.is_file || name.ends_with("crl-file")).cloned() {
            self.skip(name, &earlier, format!("the first of several values of {name}"));
        }
        // `age` takes one flag for each recipient, so a repeated flag must not drop the earlier keys.
        let earlier = self.given.get(name).filter(|earlier| name == "archive-recipients" && !earlier.is_empty());
        self.given.insert(flag.name, earlier.map_or_else(|| value.to_owned(), |earlier| format!("{earlier},{value}")));
        self.lists.remove(name);
        Ok(())
    }

    /// Sets a flag whose value is a list.
    ///
    /// # Errors
    /// The value does not match the flag's type.
    pub(super) fn set_list(&mut self, name: &'static str, parts: Vec<String>) -> Result<(), ValueError> {
        self.set(name, &parts.join(","))?;
        self.lists.insert(name, parts);
        Ok(())
    }

    /// Copies the value of the flag `from` to the flag `to`, unless `to` is already set. Both must have the same type.
    pub(super) fn copy_unless_set(&mut self, from: &str, to: &'static str) {
        if !self.is_set(to) {
            self.given.insert(to, self.text(from).to_owned());
            self.lists.extend(self.lists.get(from).cloned().map(|parts| (to, parts)));
            if self.of_variables.contains(from) {
                self.of_variables.insert(to);
            }
        }
    }

    fn action(&self) -> Result<Action, ConfigError> {
        Ok(if self.bool("version") { Action::Version } else { Action::Serve })
    }

    /// Sets flags from `ETCD_*` variables, and adds `warnings` about unknown variables. (etcd: SetFlagsFromEnv)
    pub(super) fn parse_env(
        &mut self,
        env: &BTreeMap<String, String>,
        warnings: &mut Vec<String>,
    ) -> Result<(), ConfigError> {
        const KNOWN: [&str; 3] = ["ETCD_UNSUPPORTED_ARCH", "ETCD_VERIFY", "ETCD_VERSION"];
        for (variable, value) in env.iter().filter(|(name, _)| name.starts_with("QUORATE_")) {
            self.skip_variable(variable, value, "whose name does not begin with ETCD_");
        }
        for (variable, value) in env.range("ETCD_".to_owned()..).take_while(|(name, _)| name.starts_with("ETCD_")) {
            let name = variable["ETCD_".len()..].to_lowercase().replace('_', "-");
            let Some(flag) = find(&name).filter(|_| !ACTIONS.contains(&name.as_str())) else {
                if !KNOWN.contains(&variable.as_str()) {
                    self.skip_variable(variable, value, "which is unknown");
                    warnings
                        .push(format!("unrecognized environment variable {variable}={}", shown_value(variable, value)));
                }
                continue;
            };
            let value = unquoted(value.trim());
            if value.is_empty() {
                continue;
            }
            if self.given.contains_key(flag.name) {
                return Err(ConfigError::invalid(format!(
                    "conflicting environment variable {variable} is shadowed by corresponding command-line flag --{} \
                     (either unset environment variable or disable flag)",
                    flag.name
                )));
            }
            if let Err(why) = self.set(flag.name, value) {
                let error = ConfigError::invalid(format!("invalid value {value:?} for {variable}: {why}"));
                return Err(error.about(Mistake::Value(flag.name, value.into())));
            }
            self.of_variables.insert(flag.name);
        }
        Ok(())
    }

    /// Returns warnings about the flags that were set but have no effect.
    pub(super) fn without_effect(&self) -> Vec<String> {
        /// The flags for which etcd has a warning of its own.
        const DEPRECATED: [(&str, &str); 2] = [
            ("max-snapshots", "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8."),
            (
                "v2-deprecation",
                "--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is enforced, ignoring \
                 user input.",
            ),
        ];
        let mut warnings = Vec::new();
        // Feature gates get one warning each, below.
        for flag in self.given().filter(|flag| flag.support == Support::Ignored && flag.kind != Kind::Gates) {
            if let Some((_, text)) = DEPRECATED.iter().find(|(name, _)| *name == flag.name) {
                warnings.push((*text).to_owned());
            } else if self.text(flag.name) != flag.default {
                warnings.push(format!("--{} has no effect on this server", flag.name));
            }
        }
        for gate in self.list("feature-gates").iter().filter(|gate| !gate.starts_with(super::gates::LOCAL_ADDRESS)) {
            warnings.push(format!("feature gate {gate} has no effect on this server"));
        }
        warnings
    }

    /// Returns the flags that were set, sorted by name.
    pub(super) fn given(&self) -> impl Iterator<Item = &'static Flag> {
        self.given.keys().filter_map(|name| find(name))
    }

    pub(super) fn is_set(&self, name: &str) -> bool {
        self.given.contains_key(name)
    }

    pub(super) fn source(&self, name: &str) -> Source {
        match self.is_set(name) {
            false => Source::Default,
            true if self.is_file => Source::File,
            true if self.of_variables.contains(name) => Source::Variable,
            true => Source::CommandLine,
        }
    }

    pub(super) fn differs_from_default(&self, name: &str) -> bool {
        !find(name).expect("the flag is in the table").is_default(self.text(name))
    }

    pub(super) fn text(&self, name: &str) -> &str {
        match self.given.get(name) {
            Some(value) => value,
            None => find(name).expect("the flag is in the table").default,
        }
    }

    pub(super) fn bool(&self, name: &str) -> bool {
        go::parse_bool(self.text(name)).expect("values are checked when they are given")
    }

    pub(super) fn uint(&self, name: &str) -> u64 {
        go::parse_uint(self.text(name), 0).expect("values are checked when they are given")
    }

    pub(super) fn int(&self, name: &str) -> i64 {
        go::parse_int(self.text(name), 0).expect("values are checked when they are given")
    }

    pub(super) fn duration(&self, name: &str) -> Duration {
        go::parse_days(self.text(name)).expect("values are checked when they are given")
    }

    /// Returns the items of a list.
    pub(super) fn list(&self, name: &str) -> Vec<String> {
        match self.lists.get(name) {
            Some(parts) => parts.clone(),
            None => parts(self.text(name)).map(str::to_owned).collect(),
        }
    }

    /// Returns a list of URLs, sorted as in etcd.
    pub(super) fn urls(&self, name: &str) -> Vec<Url> {
        if self.text(name).is_empty() {
            return Vec::new();
        }
        parse_urls(self.text(name)).expect("values are checked when they are given")
    }
}

fn asks_for_check(arg: &str) -> bool {
    arg.starts_with('-') && arg.trim_start_matches('-').split('=').next() == Some("check-config")
}

/// Checks that `value` matches the type of `flag`.
fn check(flag: &Flag, value: &str) -> Result<(), ValueError> {
    match flag.kind {
        Kind::Text | Kind::Any => {}
        Kind::Bool => _ = go::parse_bool(value)?,
        Kind::Int => _ = go::parse_int(value, 0)?,
        Kind::Uint => _ = go::parse_uint(value, 0)?,
        Kind::Uint32 => {
            let number = go::parse_uint(value, 0).map_err(ValueError::Uint32)?;
            u32::try_from(number).map_err(|_| ValueError::OutOfRange)?;
        }
        Kind::Duration => _ = parse_duration(value)?,
        Kind::Days => _ = go::parse_days(not_negative(value)?)?,
        Kind::Urls if flag.default.is_empty() && value.is_empty() => {}
        Kind::Urls => _ = parse_urls(value)?,
        Kind::OneOf(values) if values.contains(&value) => {}
        Kind::OneOf(_) if flag.name == "v2-deprecation" => {
            return Err(ValueError::UnknownV2Deprecation(value.to_owned()));
        }
        Kind::OneOf(_) => return Err(ValueError::UnknownChoice),
        Kind::Gates => gates::check(value)?,
    }
    Ok(())
}

/// Removes quotation marks around a value, because `docker run --env-file` passes them through.
pub(super) fn unquoted(value: &str) -> &str {
    let inner = |mark: char| value.strip_prefix(mark)?.strip_suffix(mark);
    inner('"').or_else(|| inner('\'')).unwrap_or(value)
}

fn parse_urls(text: &str) -> Result<Vec<Url>, ValueError> {
    let mut urls = parts(text).map(parse_url).collect::<Result<Vec<Url>, _>>().map_err(ValueError::Url)?;
    if urls.is_empty() {
        return Err(ValueError::NoUrl(text.to_owned()));
    }
    urls.sort();
    urls.dedup();
    Ok(urls)
}

/// Parses a duration in Go's format.
pub(super) fn parse_duration(text: &str) -> Result<Duration, ValueError> {
    Ok(go::parse_duration(not_negative(text)?)?)
}

/// Refuses a negative duration, because no flag gives it a meaning.
fn not_negative(text: &str) -> Result<&str, ValueError> {
    if text.starts_with('-') { Err(ValueError::NegativeDuration(text.to_owned())) } else { Ok(text) }
}
