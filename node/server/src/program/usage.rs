//! Handles `quorate help`, and explains a command line or a configuration that is refused.

use std::collections::BTreeMap;
use std::process::ExitCode;

use quorate_etcd::config_error::{ConfigError, Mistake};
use quorate_system::argv::closest;
use quorate_system::secrets::redact;
use tracing::{Level, warn};

use super::units;
use crate::config::{USAGE_TEXT, table};
use crate::telemetry::logging::{self, LogFormat};
use crate::terminal::{escape, is_called_etcd, is_read_by_person, print_error};
use crate::{proxy, unit};

/// The exit code for a command line that cannot be parsed.
const EXIT_USAGE: u8 = 2;

/// Commands of `quoratectl` that users also try on the server.
const CLIENT_COMMANDS: [&str; 9] = ["del", "doctor", "endpoint", "get", "member", "put", "snapshot", "status", "watch"];

/// Rewrites the commands `help` and `version` to the equivalent flags.
pub(super) fn expand(args: Vec<String>) -> Vec<String> {
    let words: Vec<&str> = args.iter().map(String::as_str).collect();
    let expanded = match words[..] {
        ["version"] => vec!["--version"],
        ["help"] | ["help", "help" | "version", ..] => vec!["--help"],
        // After a flag that takes a value, `--help` would be that value, and a member would start.
        ["help", flag, ..] if flag.starts_with('-') => vec!["--help"],
        ["help", command, ..] if proxy::names().any(|name| name == command) => vec![command, "start", "--help"],
        ["help", command, ..] => vec![command, "--help"],
        _ => return args,
    };
    expanded.into_iter().map(str::to_owned).collect()
}

/// Returns the usage summary, with the name under which the program was started.
pub(super) fn text() -> String {
    match is_called_etcd() {
        true => USAGE_TEXT.replace("quorate", "etcd").replace("a Quorate", "an etcd"),
        false => USAGE_TEXT.to_owned(),
    }
}

/// Returns whether `args` or `env` choose a log format. This works even if they cannot be parsed.
pub(super) fn has_log_format(args: &[String], env: &BTreeMap<String, String>) -> bool {
    args.iter().any(|arg| arg.trim_start_matches('-').starts_with("log-format")) || env.contains_key("ETCD_LOG_FORMAT")
}

/// Reports on stderr why the configuration is refused, and returns the exit code. The `warnings` come first, because a
/// misspelled key often causes the error.
pub(super) fn refuse(error: &ConfigError, warnings: &[String], has_log_format: bool) -> ExitCode {
    let ConfigError { message, exit_code, mistake } = error;
    let warnings = warnings.iter().map(|warning| redact(warning));
    let hint = hint(error).filter(|_| !is_called_etcd());
    if is_read_by_person() && !has_log_format {
        warnings.for_each(|warning| print_error(format_args!("Warning: {}", escape(&warning))));
        print_error(format_args!("Error: {}", escape(message)));
        print_error(hint.as_deref().unwrap_or("Run \"quorate help\" for the commands and flags."));
    } else if *exit_code == EXIT_USAGE {
        print_error(format_args!("{message}\n{}", text()));
        hint.iter().for_each(print_error);
    } else {
        logging::start_on_stderr(Level::INFO, Some(LogFormat::Json));
        warnings.for_each(|warning| warn!("{warning}"));
        let advice = match mistake {
            Some(Mistake::File(path, kind)) => unit::file_advice(path, *kind),
            Some(Mistake::Value(..)) => hint,
            _ => None,
        };
        warn!(error = message, advice = advice.as_deref(), "failed to verify flags");
    }
    ExitCode::from(*exit_code)
}

/// Suggests a correction for an unknown flag, an unknown command or an invalid value.
pub(super) fn hint(error: &ConfigError) -> Option<String> {
    match error.mistake.as_ref()? {
        Mistake::UnknownFlag(name) if name == "dev" || name == "members" => {
            Some("To start a local cluster, run \"quorate dev\".".to_owned())
        }
        Mistake::UnknownFlag(name) => flag_meant(name),
        Mistake::StrayWord(word) => word_meant(word),
        Mistake::Value(flag, value) => units::hint(flag, value),
        Mistake::File(..) => None,
    }
}

fn word_meant(word: &str) -> Option<String> {
    Some(match word {
        "true" | "false" => format!("Join a boolean flag and its value with \"=\", as in --enable-pprof={word}."),
        "run" | "serve" | "server" | "start" => "To start a member, run quorate without a command.".to_owned(),
        _ if CLIENT_COMMANDS.contains(&word) => format!("Did you mean \"quoratectl {word}\"?"),
        _ => match closest(word, proxy::names().chain(["dev", "help", "version"])) {
            Some(command) => format!("Did you mean \"quorate {command}\"?"),
            None => flag_meant(word)?,
        },
    })
}

fn flag_meant(typed: &str) -> Option<String> {
    let names = table::GROUPS.iter().flat_map(|group| group.flags).map(|flag| flag.name);
    closest(typed, names.chain(["help"])).map(|name| format!("Did you mean --{name}?"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::CommandLine;

    fn words(line: &str) -> Vec<String> {
        line.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn help_and_version_are_commands_only_as_the_first_word() {
        for (line, expected) in [
            ("help", "--help"),
            ("help gateway", "gateway start --help"),
            ("help dev", "dev --help"),
            ("help --data-dir", "--help"),
            ("version", "--version"),
            ("--name help", "--name help"),
        ] {
            assert_eq!(expand(words(line)), words(expected));
        }
    }

    #[test]
    fn the_parsers_messages_get_hints() {
        let hint = |line| hint(&CommandLine::parse(&words(line), &[].into()).unwrap_err());
        for (line, expected) in [
            ("--datadir=x", "Did you mean --data-dir?"),
            ("-listen-client-url x", "Did you mean --listen-client-urls?"),
            ("--hlep", "Did you mean --help?"),
            ("data-dir x", "Did you mean --data-dir?"),
            ("gatway start", "Did you mean \"quorate gateway\"?"),
            ("deb", "Did you mean \"quorate dev\"?"),
            ("--dev", "To start a local cluster, run \"quorate dev\"."),
            ("put a b", "Did you mean \"quoratectl put\"?"),
            ("serve", "To start a member, run quorate without a command."),
            ("--enable-pprof false", "Join a boolean flag and its value with \"=\", as in --enable-pprof=false."),
        ] {
            assert_eq!(hint(line).as_deref(), Some(expected));
        }
        assert_eq!([hint("--nope"), hint("nonsense"), hint("--election-timeout=1")], [None, None, None]);
    }
}
