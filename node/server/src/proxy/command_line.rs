//! Parses the command lines of the proxies, and formats their help texts in the layout of Go's cobra library.

use std::future::Future;
use std::pin::Pin;
use std::process::ExitCode;

use quorate_etcd::pflag::{Args, Flag, ParseError, help_lines};
use quorate_system::argv;

use super::StartError;
use super::flag_tables::Group;

/// A subcommand of the server binary, started by its own subcommand `start`.
pub(super) struct Command {
    pub(super) name: &'static str,
    /// The name of the proxy in the help text.
    pub(super) about: &'static str,
    /// The flags of `start`. The first group contains the general flags.
    pub(super) groups: &'static [Group],
    /// Serves until the process must exit.
    pub(super) start: fn(Args) -> Started,
}

/// A running proxy. The future completes when the process must exit.
pub(super) type Started = Pin<Box<dyn Future<Output = Result<ExitCode, StartError>>>>;

/// The action that a command line requests.
pub(super) enum Request {
    Start(Args),
    /// Print this text.
    Help(String),
}

/// The flag `--help`, which every command accepts.
const HELP: Flag = Flag::bool("help", "help for start").or('h');

impl Command {
    /// Parses `args`, which follow the command's name.
    pub(super) fn parse(&self, args: &[String]) -> Result<Request, ParseError> {
        let Some(at) = subcommand(args).filter(|&at| args[at] == "start") else {
            return Ok(Request::Help(self.help()));
        };
        let flags = self.groups.iter().flat_map(|group| group.flags).chain([&HELP]);
        let args = Args::parse(flags, &[&args[..at], &args[at + 1..]].concat())?;
        Ok(match args.bool(HELP.name) {
            true => Request::Help(format!("start the {}\n\n{}", self.about, self.usage())),
            // Positional arguments are ignored, as in etcd.
            false => Request::Start(args),
        })
    }

    /// Returns the flag that the user probably meant, if `error` is about an unknown flag.
    pub(super) fn flag_meant(&self, error: &ParseError) -> Option<&'static str> {
        let (ParseError::Unknown(typed) | ParseError::UnknownShorthand(_, typed)) = error else { return None };
        let names = self.groups.iter().flat_map(|group| group.flags).chain([&HELP]).map(|flag| flag.name);
        argv::closest(typed.split('=').next()?, names)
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

    /// Returns the usage of `start`, with its flags by topic.
    pub(super) fn usage(&self) -> String {
        let mut usage = format!("Usage:\n  etcd {} start [flags]\n", self.name);
        for (index, group) in self.groups.iter().enumerate() {
            // The general flags and `--help` come first, under cobra's heading.
            let (title, help) = if index == 0 { ("Flags", Some(&HELP)) } else { (group.title, None) };
            let lines = help_lines(group.flags.iter().chain(help)).replace('`', "'");
            usage += &format!("\n{title}:\n{lines}");
        }
        usage
    }
}

/// Returns the index of the subcommand. Flags and their values can precede it. (cobra: stripFlags)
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
        groups: &[Group {
            title: "General",
            flags: &[
                Flag::bool("all", "take all"),
                Flag::duration("delay", "1m0s", "wait so long"),
                Flag::uint("files", "1", "open so many"),
                Flag::strings("hosts", "a,b", "ask them"),
            ],
        }],
        start: |_| Box::pin(async { Ok(ExitCode::SUCCESS) }),
    };

    fn parse(line: &str) -> Result<Args, ParseError> {
        let args: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        COMMAND.parse(&args).map(|request| match request {
            Request::Start(args) => args,
            Request::Help(text) => panic!("{text}"),
        })
    }

    fn refusal(line: &str) -> String {
        parse(line).unwrap_err().to_string()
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

    #[test]
    fn every_group_is_parsed_and_listed_under_its_title() {
        const GROUPS: &[Group] = &[
            Group { title: "General", flags: &[] },
            Group { title: "Logging", flags: &[Flag::bool("debug", "Use the level `debug`.")] },
        ];
        let command = Command { groups: GROUPS, ..COMMAND };
        assert!(command.usage().ends_with("help for start\n\nLogging:\n      --debug   Use the level 'debug'.\n"));
        let request = command.parse(&["start".to_owned(), "--debug".to_owned()]);
        assert!(matches!(request, Ok(Request::Start(args)) if args.bool("debug")));
    }
}
