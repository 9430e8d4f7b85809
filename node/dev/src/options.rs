//! The command line of `quorate dev`.

mod fixture;
mod member_flags;

use std::path::{Path, PathBuf};

use quorate_archive::LocationError;
use quorate_etcd::pflag::{Args, Flag, ParseError, help_lines};
use quorate_system::argv::closest;

pub(super) use self::fixture::{Chaos, Fixture};
use super::chaos::{Fault, Plan};
use super::cluster::Action;
use super::data_dir::SIZES;
use super::ports::PORT_STEP;
use super::tls;

/// The environment variable in which the command finds the playground.
pub(super) const URL_VARIABLE: &str = "QUORATE_DEV_URL";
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
        "The first member's port. The others follow in steps of 10. 0 picks free ports, and is the default with a command."),
    Flag::uint("console-port", "",
        "The console's port. The default is one below --port. 0 picks a free port."),
    Flag::bool("expose",
        "In a container, listen on all IPv4 addresses, so that you can publish the ports. They need no login."),
    Flag::string("archive", "",
        "Continuously back up the cluster to this directory or S3 URL."),
    Flag::bool("tls",
        "Serve clients with TLS, using generated certificates."),
    Flag::bool("client-cert-auth",
        "Require the generated client certificate. This implies --tls."),
    Flag::strings("member-flags", "",
        "More flags for every member, separated by spaces."),
    Flag::duration("timeout", "0s",
        "Stop the command after this time, and exit with code 124. 0 means no limit."),
    Flag::bool("chaos",
        "Inject faults while the command runs."),
    Flag::uint("seed", "",
        "The seed that determines the faults. The default is a random seed."),
    Flag::string("seeds", "",
        "Run the command for each seed in a range such as 0..20, until one fails."),
    Flag::strings("faults", "all",
        "The random faults, separated by commas, or none. all does not include outage and quorum-loss. delays only holds calls briefly."),
    Flag::duration("faults-after", "0s",
        "Start the random faults this long after the first connection."),
    Flag::duration("faults-for", "",
        "End the random faults after this time. By default, they continue until the command exits."),
    Flag::duration("longest-fault", "",
        "Let random faults last up to this long. Outages then last at least 75% of it."),
    Flag::uint("overlap", "1",
        "The number of random faults at the same time, from 1 to 8. The faults that hit single calls do not count. \
         Without this flag, lease-expiry and the end of a fault do not count either."),
    Flag::bool("revoke",
        "Let lease-expiry revoke a lease before its TTL. This can fail a correct program that relies on the TTL."),
    Flag::bool("no-revoke",
        "Never revoke a lease before its TTL, even if --require-faults requires lease-expiry."),
    Flag::bool("require-faults",
        "Exit with code 123 if the command passes, but no fault has hit a client, or one named in --faults had no effect. Beside all, an outage that does not fit into the run only causes a warning."),
    Flag::string("timeline", "",
        "Write the faults, the output and the result of the last run to this HTML file."),
    Flag::strings("steps", "",
        "Run only these steps of the seed's schedule, such as 1:Txn,9@12s. --shrink prints them."),
    Flag::bool("shrink",
        "Rerun a failed seed with fewer faults, and print the smallest command that still fails."),
    Flag::duration("shrink-for", "10m",
        "The time limit of --shrink."),
    Flag::string("json", "",
        "Write the result of each seed to this JSON file."),
    Flag::string("junit", "",
        "Write a JUnit XML report to this file, with one test for each seed."),
];

const HELP: Flag = Flag::bool("help", "Show this help.").or('h');

/// The action that the command line requests.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Invocation {
    Start(Options),
    /// Start a cluster for the duration of a command.
    Run(Options, Box<Fixture>),
    /// Send a POST request for `path` to a running `quorate dev`.
    Command {
        console_port: u16,
        path: String,
    },
    Help,
}

/// The settings of a cluster. A port of 0 means any free port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Options {
    /// The number of members, if `--members` was given.
    pub(super) members: Option<usize>,
    pub(super) data_dir: Option<PathBuf>,
    pub(super) member_flags: Vec<String>,
    pub(super) tls: Option<tls::Mode>,
    /// The random faults, if `--chaos` was given.
    pub(super) plan: Option<Plan>,
    pub(super) port: u16,
    pub(super) console_port: u16,
    /// Whether the endpoints and the console listen on all IPv4 addresses instead of loopback.
    pub(super) is_exposed: bool,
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
    #[error("--expose works only in a container, because anyone who reaches the ports controls the cluster")]
    NoContainer,
    #[error("--{0} needs a path")]
    EmptyPath(&'static str),
    #[error("--archive: {0}")]
    Archive(#[from] LocationError),
    #[error("cannot find the working directory: {0}")]
    WorkingDirectory(std::io::Error),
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
    #[error("-- must be followed by a command")]
    EmptyCommand,
    #[error("unexpected argument {0:?} before --")]
    BeforeCommand(String),
    #[error("--{0} needs a command after --, as in: quorate dev --chaos -- go test ./...")]
    NeedsCommand(&'static str),
    #[error("--{0} needs --chaos")]
    NeedsChaos(&'static str),
    #[error("--{0} cannot be negative")]
    Negative(&'static str),
    #[error("--{0} must be positive")]
    NotPositive(&'static str),
    #[error("--overlap must be between 1 and 8")]
    Overlap,
    #[error("--faults none cannot be combined with other faults")]
    NoneAndFaults,
    #[error("--member-flags: {0}")]
    MemberFlags(String),
    #[error("--seeds must be a range A..B with A below B; for example, 0..20 runs the seeds 0 to 19")]
    Seeds,
    #[error("pass either --seed or --seeds")]
    SeedAndSeeds,
    #[error("pass either --revoke or --no-revoke")]
    RevokeAndNoRevoke,
    #[error("--seeds starts a new cluster for each seed, so it cannot use --data-dir")]
    SeedsAndDataDir,
    #[error("--shrink starts a new cluster for each run, so it cannot use --data-dir")]
    ShrinkAndDataDir,
    #[error("--{0} needs --{1}")]
    NeedsFlag(&'static str, &'static str),
    #[error("--steps needs ascending numbers from 1 to {max}, each with an optional method and time, as in 1:Txn,7@4.2s", max = fixture::STEP_MAX)]
    Steps,
    #[error("--steps: step {0} does not hit single calls, so it takes no method")]
    StepMethod(u32),
    #[error("--timeline, --json and --junit need different files")]
    SameFile,
    #[error("unknown fault {0:?}: the faults are {all}; the sets are all, delays and none", all = Fault::names())]
    UnknownFault(String),
    #[error("the fault {0} needs at least 3 members")]
    FaultNeedsMembers(String),
}

impl UsageError {
    /// Suggests a correction for an unknown flag, fault or action.
    pub(super) fn hint(&self) -> Option<String> {
        match self {
            Self::Flag(ParseError::Unknown(typed) | ParseError::UnknownShorthand(_, typed)) => {
                let names = FLAGS.iter().chain([&HELP]).map(|flag| flag.name);
                let similar = closest(typed.split('=').next()?, names).map(|name| format!("Did you mean --{name}?"));
                let is_short = matches!(self, Self::Flag(ParseError::UnknownShorthand(..)));
                similar
                    .or(is_short.then(|| "If the flag belongs to your command, put -- before the command.".to_owned()))
            }
            Self::MemberFlags(_) => Some("Run \"quorate --help\" for the flags of a member.".to_owned()),
            Self::UnknownAction(typed) if Fault::named(typed).is_some() => {
                Some(format!("Did you mean \"quoratectl fault start {typed}\"?"))
            }
            Self::UnknownFault(typed) => closest(typed, Fault::ALL.map(Fault::name).into_iter().chain(["delays"]))
                .map(|name| format!("Did you mean \"{name}\"?")),
            Self::Flag(ParseError::InvalidValue { flag, value, .. }) if flag == "--seed" && value.contains("..") => {
                Some(format!("Did you mean --seeds {value}?"))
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
                    match closest(typed, names) {
                        Some(name) => format!("Did you mean \"{name}\"?"),
                        None => {
                            "To run a command, put -- before it. \"quorate help dev\" lists the actions.".to_owned()
                        }
                    }
                }
            }),
            _ => None,
        }
    }
}

impl Invocation {
    /// Parses the arguments that follow `dev`.
    pub(super) fn parse(args: &[String]) -> Result<Self, UsageError> {
        let args = Args::parse(FLAGS.iter().chain([&HELP]), args)?;
        if args.bool("help") || args.positional() == ["help"] {
            return Ok(Self::Help);
        }
        let options = Options::from_flags(&args)?;
        if let Some(fixture) = Fixture::from_flags(&args, &options)? {
            return Ok(Self::Run(options, Box::new(fixture)));
        }
        let Some((action, targets)) = args.positional().split_first() else { return Ok(Self::Start(options)) };
        let is_name = |name: &str| !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric());
        let path = match (action.as_str(), targets) {
            ("recover", []) => "/playground/recover".to_owned(),
            ("recover", _) => return Err(UsageError::RecoverArgument),
            _ if Action::named(action).is_none() => return Err(UsageError::UnknownAction(action.clone())),
            (_, [member]) if is_name(member) => format!("/playground/members/{member}/{action}"),
            _ => return Err(UsageError::NoMember(action.clone())),
        };
        let start_flags = ["members", "data-dir", "archive", "tls", "client-cert-auth", "member-flags", "expose"];
        if let Some(flag) = start_flags.into_iter().find(|flag| args.is_given(flag)) {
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
        let has_command = fixture::has_command(args);
        let port = if has_command && !args.is_given("port") { 0 } else { port.ok_or(UsageError::Port)? };
        let console_port = match args.is_given("console-port") {
            true => u16::try_from(args.uint("console-port")).map_err(|_| UsageError::ConsolePort)?,
            false => port.saturating_sub(1),
        };
        let data_dir = args.is_given("data-dir").then(|| args.string("data-dir"));
        if data_dir == Some("") {
            return Err(UsageError::EmptyPath("data-dir"));
        }
        let plan = args.bool("chaos").then(|| fixture::plan(args, members)).transpose()?;
        let members = args.is_given("members").then_some(members);
        let member_flags = member_flags::parse(args)?;
        let tls = if args.bool("client-cert-auth") {
            Some(tls::Mode::Mutual)
        } else {
            args.bool("tls").then_some(tls::Mode::Server)
        };
        let (data_dir, is_exposed) = (data_dir.map(PathBuf::from), args.bool("expose"));
        if is_exposed && !is_in_container() {
            return Err(UsageError::NoContainer);
        }
        Ok(Self { members, data_dir, member_flags, tls, plan, port, console_port, is_exposed })
    }
}

/// Returns whether this process is the first of a container, or sees the marker file of Docker or Podman.
fn is_in_container() -> bool {
    std::process::id() == 1 || ["/.dockerenv", "/run/.containerenv"].iter().any(|marker| Path::new(marker).exists())
}

/// Returns the text of `quorate dev --help`.
pub(super) fn help() -> String {
    let faults = Fault::ALL.map(|fault| format!("  {:<15}{}\n", fault.name(), fault.about())).concat();
    let flags = help_lines(FLAGS.iter().chain([&HELP]));
    format!(
        "\
Run a cluster on this machine, for learning, development and tests.

Usage:
  quorate dev [flags]              Start a cluster and its web console. Ctrl-C stops them.
  quorate dev [flags] -- COMMAND   Run a command against a new cluster, and exit with its status.
  quorate dev ACTION MEMBER        Inject a fault into the running cluster, or undo one.
  quorate dev recover              Restart stopped members, resume paused ones, and heal partitions.

COMMAND finds the cluster in ETCD_ENDPOINTS and ETCDCTL_ENDPOINTS. For example:
  quorate dev --chaos --seed 7 -- go test -count=1 ./...
If your tests do not retry failed calls, add --faults delays.
COMMAND can control the faults with 'quoratectl fault', or over HTTP at {URL_VARIABLE}.

MEMBER is a name such as m1, or 'leader'.

Actions:
  kill        Kill the member with SIGKILL.
  restart     Start the member with its data. If it is running, kill it first.
  pause       Freeze the member with SIGSTOP.
  resume      Let a paused member continue.
  partition   Drop all traffic between the member and the other members.
  heal        End the member's partition.
  wipe        Kill the member, delete its data, and start it again.

Faults of --chaos:
{faults}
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
            [("", 2379, 2378), ("--port 4000", 4000, 3999), ("--port 0", 0, 0), ("--console-port 0", 2379, 0)]
        {
            let options = Options { port, console_port, ..Options::default() };
            assert_eq!(parse(line).unwrap(), Invocation::Start(options), "{line}");
        }
    }

    #[test]
    fn an_action_names_the_route_of_the_running_console() {
        let command = |console_port, path: &str| Invocation::Command { console_port, path: path.to_owned() };
        assert_eq!(parse("kill leader").unwrap(), command(2378, "/playground/members/leader/kill"));
        assert_eq!(parse("-- kill m1").unwrap(), command(2378, "/playground/members/m1/kill"));
        assert_eq!(parse("recover --port 4000").unwrap(), command(3999, "/playground/recover"));
    }

    #[test]
    fn leases_are_revoked_only_on_request_and_then_also_in_a_shrunk_run() {
        for (flags, may_revoke) in [
            ("", false),
            ("--require-faults", false),
            ("--faults all,lease-expiry", false),
            ("--revoke", true),
            ("--no-revoke=false", true),
            ("--require-faults --faults all,lease-expiry", true),
            ("--require-faults --faults all,lease-expiry --no-revoke", false),
        ] {
            let mut line = format!("--chaos --seed 1 --steps 1:Put,1:Txn,7@2s {flags} -- true");
            for _ in 0..2 {
                let Ok(Invocation::Run(Options { plan: Some(plan), .. }, fixture)) = parse(&line) else {
                    panic!("{line}")
                };
                assert_eq!(plan.may_revoke, may_revoke, "{line}");
                line = fixture.chaos.unwrap().command_line(1, plan.only.as_deref()).replace("quorate dev", "");
                line = shlex::split(&line).unwrap().join(" ");
                assert!(line.contains("--steps=1:Put@0.00s,1:Txn@0.00s,7@2.00s"), "{line}");
            }
        }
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
            ("--chaos go test -v", Some("If the flag belongs to your command, put -- before the command.")),
            ("go test", Some("To run a command, put -- before it. \"quorate help dev\" lists the actions.")),
            ("--chaos --faults lost_reply -- true", Some("Did you mean \"lost-reply\"?")),
            ("--chaos --seed 0..9 -- true", Some("Did you mean --seeds 0..9?")),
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
            ("--chaos --", "-- must be followed by a command"),
            ("--chaos 7 -- true", "unexpected argument \"7\" before --"),
            ("--chaos go test", "--chaos needs a command after --, as in: quorate dev --chaos -- go test ./..."),
            ("--seed 7 -- true", "--seed needs --chaos"),
            ("--chaos --seed 1 --seeds 0..2 -- true", "pass either --seed or --seeds"),
            ("--chaos --seeds 0..0 -- true", &UsageError::Seeds.to_string()),
            ("--chaos --seeds 0..2 --data-dir d -- true", &UsageError::SeedsAndDataDir.to_string()),
            ("--chaos --members 1 --faults partition -- true", "the fault partition needs at least 3 members"),
            ("--chaos --shrink --data-dir d -- true", &UsageError::ShrinkAndDataDir.to_string()),
            ("--chaos --shrink-for 1m -- true", "--shrink-for needs --shrink"),
            ("--chaos --steps 3 -- true", "--steps needs --seed"),
            ("--chaos --seed 1 --steps 3,2 -- true", &UsageError::Steps.to_string()),
            ("--chaos --seed 1 --steps 3@soon -- true", &UsageError::Steps.to_string()),
            ("--chaos --seed 1 --steps 1:Get -- true", &UsageError::Steps.to_string()),
            ("--chaos --seed 1 --steps 7:Put -- true", &UsageError::StepMethod(7).to_string()),
            ("--chaos --revoke --no-revoke -- true", "pass either --revoke or --no-revoke"),
            ("--chaos --json a --junit ./a -- true", &UsageError::SameFile.to_string()),
            ("--require-faults -- true", "--require-faults needs --chaos"),
            ("--chaos --overlap 0 -- true", "--overlap must be between 1 and 8"),
            ("--chaos --longest-fault 0s -- true", "--longest-fault must be positive"),
            ("--chaos --faults-after -1s -- true", "--faults-after cannot be negative"),
            ("--chaos --faults none,kill -- true", "--faults none cannot be combined with other faults"),
            ("--member-flags --wal-dir=w", "--member-flags: 'quorate dev' controls --wal-dir itself"),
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
