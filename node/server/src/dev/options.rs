//! The command line of `quorate dev`.

use std::path::PathBuf;

use quorate_etcd::pflag::{Args, Flag, ParseError, help_lines};
use quorate_system::argv::closest;

use super::cluster::Action;

pub(super) const MEMBERS_DEFAULT: usize = 3;
/// The sizes that a cluster can have.
pub(super) const SIZES: [usize; 4] = [1, 3, 5, 7];
pub(super) const PORT_DEFAULT: u16 = 2379;
/// The distance between the members' ports. It skips 2380 and 2381, which etcd users know as the peer and metrics ports.
pub(super) const PORT_STEP: u16 = 10;
/// The highest `--port` that leaves room for the largest cluster.
const PORT_MAX: u16 = u16::MAX - 6 * PORT_STEP;

/// The flags of `quorate dev`. After a change, regenerate `docs/reference/server-flags.md`.
#[rustfmt::skip]
pub(crate) const FLAGS: &[Flag] = &[
    Flag::uint("members", "3",
        "The number of members: 1, 3, 5 or 7."),
    Flag::string("data-dir", "",
        "Keep the data in this directory, or reopen the cluster that it holds."),
    Flag::uint("port", "2379",
        "The first member's port. The others follow in steps of 10. 0 picks free ports."),
    Flag::uint("console-port", "",
        "The console's port. The default is one below --port. 0 picks a free port."),
];

const HELP: Flag = Flag::bool("help", "Show this help.").or('h');

/// The action that the command line requests.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Invocation {
    Start(Options),
    /// Send a POST request for `path` to a running `quorate dev`.
    Command {
        console_port: u16,
        path: String,
    },
    Help,
}

/// The settings of a cluster. A port of 0 means any free port.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Options {
    /// The number of members, if `--members` was given.
    pub(super) members: Option<usize>,
    pub(super) data_dir: Option<PathBuf>,
    pub(super) port: u16,
    pub(super) console_port: u16,
}

/// Why the command line is invalid.
#[derive(Debug, thiserror::Error)]
pub(super) enum UsageError {
    #[error(transparent)]
    Flag(#[from] ParseError),
    #[error("--members must be 1, 3, 5 or 7")]
    Members,
    #[error("--port must be 0, or between 2 and {PORT_MAX}")]
    Port,
    #[error("--console-port must be at most 65535")]
    ConsolePort,
    #[error("--data-dir needs a path")]
    EmptyDataDir,
    #[error("unknown action {0:?}")]
    UnknownAction(String),
    #[error("{0} needs one member: a name such as m1, or leader")]
    NoMember(String),
    #[error("recover applies to all members, and takes no argument")]
    RecoverArgument,
    #[error("--{0} applies only when a cluster is started")]
    StartFlag(&'static str),
    #[error("an action needs the port of the running console: pass it as --console-port")]
    NoConsolePort,
}

impl UsageError {
    /// Suggests a correction for an unknown flag or action.
    pub(super) fn hint(&self) -> Option<String> {
        match self {
            Self::Flag(ParseError::Unknown(typed) | ParseError::UnknownShorthand(_, typed)) => {
                let names = FLAGS.iter().chain([&HELP]).map(|flag| flag.name);
                closest(typed.split('=').next()?, names).map(|name| format!("Did you mean --{name}?"))
            }
            Self::UnknownAction(typed) => Some(match typed.as_str() {
                "start" | "up" => "To start a cluster, run \"quorate dev\" without an action.".to_owned(),
                "stop" | "down" => "To stop the cluster, press Ctrl-C in its terminal.".to_owned(),
                "status" => "Did you mean \"quoratectl status\"?".to_owned(),
                _ if typed.parse().is_ok_and(|size| SIZES.contains(&size)) => {
                    format!("Did you mean --members {typed}?")
                }
                _ => {
                    let names = Action::NAMES.into_iter().map(|(name, _)| name).chain(["recover"]);
                    format!("Did you mean \"{}\"?", closest(typed, names)?)
                }
            }),
            _ => None,
        }
    }
}

impl Invocation {
    /// Parses the arguments that follow `dev`.
    pub(super) fn parse(args: &[String]) -> Result<Self, UsageError> {
        let args = Args::try_parse(FLAGS.iter().chain([&HELP]), args)?;
        if args.bool("help") || args.positional() == ["help"] {
            return Ok(Self::Help);
        }
        let options = Options::from_flags(&args)?;
        let Some((action, targets)) = args.positional().split_first() else { return Ok(Self::Start(options)) };
        let is_name = |name: &str| !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric());
        let path = match (action.as_str(), targets) {
            ("recover", []) => "/playground/recover".to_owned(),
            ("recover", _) => return Err(UsageError::RecoverArgument),
            _ if Action::named(action).is_none() => return Err(UsageError::UnknownAction(action.clone())),
            (_, [member]) if is_name(member) => format!("/playground/members/{member}/{action}"),
            _ => return Err(UsageError::NoMember(action.clone())),
        };
        if let Some(flag) = ["members", "data-dir"].into_iter().find(|flag| args.is_given(flag)) {
            return Err(UsageError::StartFlag(flag));
        }
        match options.console_port {
            0 => Err(UsageError::NoConsolePort),
            console_port => Ok(Self::Command { console_port, path }),
        }
    }
}

impl Options {
    fn from_flags(args: &Args) -> Result<Self, UsageError> {
        let members = SIZES.into_iter().find(|size| *size as u64 == args.uint("members")).ok_or(UsageError::Members)?;
        let port = u16::try_from(args.uint("port")).ok().filter(|port| *port != 1 && *port <= PORT_MAX);
        let port = port.ok_or(UsageError::Port)?;
        let console_port = match args.is_given("console-port") {
            true => u16::try_from(args.uint("console-port")).map_err(|_| UsageError::ConsolePort)?,
            false => port.saturating_sub(1),
        };
        let data_dir = args.is_given("data-dir").then(|| args.string("data-dir"));
        if data_dir == Some("") {
            return Err(UsageError::EmptyDataDir);
        }
        let members = args.is_given("members").then_some(members);
        Ok(Self { members, data_dir: data_dir.map(PathBuf::from), port, console_port })
    }
}

/// Returns the text of `quorate dev --help`.
pub(super) fn help() -> String {
    let flags = help_lines(FLAGS.iter().chain([&HELP]));
    format!(
        "\
Run a cluster on this machine, for learning and development.

Usage:
  quorate dev [flags]            Start a cluster and its web console. Ctrl-C stops them.
  quorate dev ACTION MEMBER      Inject a fault into the running cluster, or undo one.
  quorate dev recover            Restart stopped members, resume paused ones, and heal partitions.

MEMBER is a name such as m1, or 'leader'.

Actions:
  kill        Kill the member with SIGKILL.
  restart     Start the member with its data. If it is running, kill it first.
  pause       Freeze the member with SIGSTOP.
  resume      Let a paused member continue.
  partition   Drop all traffic between the member and the other members.
  heal        End the member's partition.
  wipe        Kill the member, delete its data, and start it again.

Flags:
{}",
        flags.trim_end()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Invocation, UsageError> {
        Invocation::parse(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn the_console_port_follows_the_first_members_port() {
        for (line, port, console_port) in
            [("", PORT_DEFAULT, 2378), ("--port 4000", 4000, 3999), ("--port 0", 0, 0), ("--console-port 0", 2379, 0)]
        {
            let options = Options { members: None, data_dir: None, port, console_port };
            assert_eq!(parse(line).unwrap(), Invocation::Start(options), "{line}");
        }
    }

    #[test]
    fn an_action_names_the_route_of_the_running_console() {
        let command = |console_port, path: &str| Invocation::Command { console_port, path: path.to_owned() };
        assert_eq!(parse("kill leader").unwrap(), command(2378, "/playground/members/leader/kill"));
        assert_eq!(parse("recover --port 4000").unwrap(), command(3999, "/playground/recover"));
    }

    #[test]
    fn mistakes_get_suggestions() {
        for (line, hint) in [
            ("--member 5", Some("Did you mean --members?")),
            ("--datadir=x", Some("Did you mean --data-dir?")),
            ("-port=4000", Some("Did you mean --port?")),
            ("5", Some("Did you mean --members 5?")),
            ("kil leader", Some("Did you mean \"kill\"?")),
            ("start", Some("To start a cluster, run \"quorate dev\" without an action.")),
            ("--name m1", None),
            ("explode m1", None),
        ] {
            assert_eq!(parse(line).unwrap_err().hint().as_deref(), hint, "{line}");
        }
    }

    #[test]
    fn invalid_command_lines_are_explained() {
        for (line, error) in [
            ("--members 2", "--members must be 1, 3, 5 or 7"),
            ("--members 0", "--members must be 1, 3, 5 or 7"),
            ("--port 65476", "--port must be 0, or between 2 and 65475"),
            ("--port 1", "--port must be 0, or between 2 and 65475"),
            ("--console-port 65536", "--console-port must be at most 65535"),
            ("--data-dir=", "--data-dir needs a path"),
            ("--name m1", "unknown flag: --name"),
            ("start", "unknown action \"start\""),
            ("kill", "kill needs one member: a name such as m1, or leader"),
            ("kill m1 m2", "kill needs one member: a name such as m1, or leader"),
            ("kill m1/wipe?", "kill needs one member: a name such as m1, or leader"),
            ("recover m1", "recover applies to all members, and takes no argument"),
            ("wipe m1 --data-dir other", "--data-dir applies only when a cluster is started"),
            ("kill m1 --port 0", "an action needs the port of the running console: pass it as --console-port"),
        ] {
            assert_eq!(parse(line).unwrap_err().to_string(), error, "{line}");
        }
    }
}
