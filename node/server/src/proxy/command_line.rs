//! The command lines of the proxies.

use std::future::Future;
use std::pin::Pin;
use std::process::ExitCode;

use quorate_etcd::pflag::{Args, Flag, help_lines};

use super::StartError;

/// A subcommand of the server binary, started by its own subcommand `start`.
pub(super) struct Command {
    pub(super) name: &'static str,
    /// What it is, for the help text.
    pub(super) about: &'static str,
    pub(super) flags: &'static [Flag],
    /// Serves until the process must exit.
    pub(super) start: fn(Args) -> Started,
}

/// A proxy that runs.
pub(super) type Started = Pin<Box<dyn Future<Output = Result<ExitCode, StartError>>>>;

/// What a command line asks for.
pub(super) enum Request {
    Start(Args),
    /// Print this text.
    Help(String),
}

/// `-h`.
const HELP: Flag = Flag::bool("help", "help for start").or('h');

impl Command {
    /// Reads `args`, which follow the command's name. An error is a line for the user.
    pub(super) fn parse(&self, args: &[String]) -> Result<Request, String> {
        let Some(at) = subcommand(args).filter(|&at| args[at] == "start") else {
            return Ok(Request::Help(self.help()));
        };
        let args = Args::parse(self.flags.iter().chain([&HELP]), &[&args[..at], &args[at + 1..]].concat())?;
        Ok(match args.bool(HELP.name) {
            true => Request::Help(format!("start the {}\n\n{}", self.about, self.usage())),
            // Other arguments mean nothing. (etcd)
            false => Request::Start(args),
        })
    }

    fn help(&self) -> String {
        let name = self.name;
        format!(
            "{name} related command\n\nUsage:\n  etcd {name} [command]\n\nAvailable Commands:\n  start       start the {}\n\n\
             Flags:\n  -h, --help   help for {name}\n\n\
             Use \"etcd {name} [command] --help\" for more information about a command.",
            self.about
        )
    }

    /// The flags of `start` with their defaults.
    pub(super) fn usage(&self) -> String {
        format!(
            "Usage:\n  etcd {} start [flags]\n\nFlags:\n{}",
            self.name,
            help_lines(self.flags.iter().chain([&HELP]))
        )
    }
}

/// Where the subcommand stands: flags with their values may come before it. (cobra: stripFlags)
fn subcommand(args: &[String]) -> Option<usize> {
    let mut at = 0;
    while let Some(arg) = args.get(at) {
        match arg.strip_prefix('-') {
            None => return Some(at),
            Some("-") => return None,
            Some("h" | "-help") => at += 1,
            Some(flag) if flag.contains('=') => at += 1,
            Some(_) => at += 2,
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const COMMAND: Command = Command {
        name: "test",
        about: "test",
        flags: &[
            Flag::bool("all", "take all"),
            Flag::duration("delay", "1m0s", "wait so long"),
            Flag::uint("files", "1", "open so many"),
            Flag::strings("hosts", "a,b", "ask them"),
        ],
        start: |_| Box::pin(async { Ok(ExitCode::SUCCESS) }),
    };

    fn parse(line: &str) -> Result<Args, String> {
        let args: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        COMMAND.parse(&args).map(|request| match request {
            Request::Start(args) => args,
            Request::Help(text) => panic!("{text}"),
        })
    }

    fn refusal(line: &str) -> String {
        parse(line).unwrap_err()
    }

    #[test]
    fn flags_may_stand_before_and_behind_the_subcommand() {
        let flags = parse("--hosts=x:1 start other --all --delay 2s --hosts y:2,").unwrap();
        assert_eq!(flags.strings("hosts"), ["x:1", "y:2"]);
        assert!(flags.bool("all"));
        assert_eq!(flags.duration("delay"), Duration::from_secs(2));
        let flags = parse("--hosts x:1 start -- --all").unwrap();
        assert!(!flags.bool("all"));
        assert_eq!(parse("start").unwrap().strings("hosts"), ["a", "b"]);
        assert_eq!(parse("start --files 0x10").unwrap().uint("files"), 16);
        assert_eq!(parse("start --files 18446744073709551615").unwrap().uint("files"), u64::MAX);
    }

    #[test]
    fn bad_flags_are_refused_in_pflags_words() {
        assert_eq!(refusal("start --nope"), "unknown flag: --nope");
        assert_eq!(refusal("start -all"), "unknown shorthand flag: 'a' in -all");
        assert_eq!(refusal("start --delay"), "flag needs an argument: --delay");
        assert_eq!(
            refusal("start --delay x"),
            r#"invalid argument "x" for "--delay" flag: time: invalid duration "x""#
        );
    }

    #[test]
    fn usage_lists_flags_with_kinds_and_defaults() {
        let lines = "Usage:\n  etcd test start [flags]\n\nFlags:\n      --all              take all\n      \
                     --delay duration   wait so long (default 1m0s)\n      \
                     --files uint       open so many (default 1)\n  -h, --help             help for start\n      \
                     --hosts strings    ask them (default [a,b])\n";
        assert_eq!(COMMAND.usage(), lines);
    }
}
