//! The command table, and the code that parses a command line, runs its command and reports a failure.
//!
//! [`COMMANDS`] and the flag tables that it refers to define the parsing, `--help`, shell completion and
//! `docs/reference/quoratectl-commands.md`.

mod advice;
mod auth;
mod backup;
mod cert;
mod check;
mod completion;
mod doctor;
mod endpoint;
mod examine;
mod export;
mod find;
mod global;
mod help;
mod kubernetes;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod member;
mod migrate;
mod mirror;
mod offline;
mod program;
#[cfg(test)]
mod reference;
mod role;
mod snapshot;
mod status;
mod survivor;
mod txn;
mod user;
mod watch;

use std::collections::BTreeMap;

pub use global::{GLOBAL_FLAGS, environment};
pub use program::{Program, Section, Tool};

pub(crate) use find::{Found, lookup};
pub(crate) use global::{config, variable_of};
pub(crate) use help::FLAG as HELP_FLAG;
pub(crate) use kv::read_value;
pub(crate) use member::parse_peer_urls;

use quorate_api::etcdserverpb::downgrade_request::DowngradeAction;
use tokio::runtime::Handle;

use crate::client::{Client, Config};
use crate::escape;
use crate::failure::{Failure, Result};
use crate::flags::{Args, Flag, Word};
use crate::print::{Format, Printer, Style, write_stdout};
use crate::terminal::{self, Colour};
use find::find;

/// The definition of a command.
#[derive(Clone, Copy, Debug)]
pub struct Command {
    /// The name, such as `get` or `lease grant`.
    pub name: &'static str,
    /// The arguments, as the usage line shows them.
    pub usage: &'static str,
    /// A one-line description.
    pub about: &'static str,
    /// The command's flags, not including the global flags.
    pub flags: &'static [Flag],
    /// An example command line, without the program's name.
    pub example: &'static str,
    /// The programs that offer this command.
    tools: &'static [Tool],
}

const fn command(
    name: &'static str,
    usage: &'static str,
    about: &'static str,
    flags: &'static [Flag],
    example: &'static str,
) -> Command {
    Command { name, usage, about, flags, example, tools: &[Tool::Etcdctl, Tool::Quoratectl] }
}

impl Command {
    const fn of(self, tools: &'static [Tool]) -> Command {
        Command { tools, ..self }
    }
}

const ALL: &[Tool] = &[Tool::Etcdctl, Tool::Etcdutl, Tool::Quoratectl];
const OFFLINE: &[Tool] = &[Tool::Etcdutl, Tool::Quoratectl];

/// The commands of all three programs, sorted by name.
pub const COMMANDS: &[Command] = &[
    command("alarm disarm", "", "Clears all alarms", &[], "alarm disarm"),
    command("alarm list", "", "Lists active alarms", &[], "alarm list"),
    command("auth disable", "", "Disables authentication", &[], "--user root auth disable"),
    command("auth enable", "", "Enables authentication", &[], "auth enable"),
    command("auth status", "", "Shows whether authentication is enabled", &[], "auth status"),
    command(
        "cert create",
        "<directory> [<member name>=<host>,...]... [options]",
        "Creates certificates for members and clients, and their certificate authorities (CAs)",
        cert::create::FLAGS,
        "cert create pki m1=10.0.0.1 m2=10.0.0.2 m3=10.0.0.3 --client root",
    )
    .of(&[Tool::Quoratectl]),
    command(
        "cert inspect",
        "<file or directory>...",
        "Shows certificates, and checks their expiry, issuers and keys",
        &[],
        "cert inspect pki -w table",
    )
    .of(&[Tool::Quoratectl]),
    command(
        "cert renew",
        "<directory with the CA> [file or directory]... [options]",
        "Renews certificates in place, and keeps their keys",
        cert::renew::FLAGS,
        "cert renew pki",
    )
    .of(&[Tool::Quoratectl]),
    command(
        "check datascale",
        "[options]",
        "Measures a server's memory usage for a given number of keys",
        check::DATASCALE_FLAGS,
        "check datascale --load m",
    ),
    command(
        "check perf",
        "[options]",
        "Checks the cluster's write throughput and latency for 60 seconds",
        check::PERF_FLAGS,
        "check perf --load m",
    ),
    command(
        "compaction",
        "[options] <revision>",
        "Discards the history before a revision",
        maintenance::COMPACTION_FLAGS,
        "compaction 1000",
    ),
    command("completion", "[bash|zsh|fish|powershell]", "Prints a shell completion script", &[], "completion bash")
        .of(ALL),
    command(
        "defrag",
        "",
        "Defragments members to release unused disk space",
        offline::DEFRAG_ANYWHERE_FLAGS,
        "defrag --cluster",
    ),
    command(
        "defrag",
        "",
        "Defragments a stopped member's data directory",
        offline::DEFRAG_FLAGS,
        "defrag --data-dir m1.etcd",
    )
    .of(&[Tool::Etcdutl]),
    command(
        "del",
        "[options] <key> [range_end]",
        "Deletes a key or a range of keys",
        kv::DEL_FLAGS,
        "del --prefix app/",
    ),
    command(
        "doctor",
        "[options]",
        "Checks the cluster for problems and suggests fixes",
        doctor::FLAGS,
        "doctor --backups /var/backups/etcd",
    )
    .of(&[Tool::Quoratectl]),
    command("downgrade cancel", "", "Cancels a cluster downgrade", &[], "downgrade cancel"),
    command("downgrade enable", "<TARGET_VERSION>", "Starts a cluster downgrade", &[], "downgrade enable 3.6"),
    command(
        "downgrade validate",
        "<TARGET_VERSION>",
        "Checks whether the cluster can be downgraded",
        &[],
        "downgrade validate 3.6",
    ),
    command(
        "elect",
        "<election-name> [proposal]",
        "Campaigns in a leader election, or observes one",
        lock::ELECT_FLAGS,
        "elect scheduler host-1",
    ),
    command(
        "endpoint hashkv",
        "",
        "Shows a hash of each endpoint's key-value history",
        endpoint::HASH_FLAGS,
        "endpoint hashkv --cluster",
    ),
    command(
        "endpoint health",
        "",
        "Checks the health of each endpoint",
        endpoint::CLUSTER_FLAGS,
        "endpoint health --cluster",
    ),
    command(
        "endpoint metrics",
        "",
        "Shows each endpoint's Prometheus metrics",
        endpoint::CLUSTER_FLAGS,
        "endpoint metrics",
    ),
    command(
        "endpoint status",
        "",
        "Shows the status of each endpoint",
        endpoint::CLUSTER_FLAGS,
        "endpoint status --cluster -w table",
    ),
    command("get", "[options] <key> [range_end]", "Reads a key or a range of keys", kv::GET_FLAGS, "get --prefix app/"),
    command(
        "hashkv",
        "<filename>",
        "Shows a hash of the key-value history in a snapshot file",
        offline::HASH_FLAGS,
        "hashkv backup.db",
    )
    .of(OFFLINE),
    command("help", "[command]", "Shows help for a command", &[], "help get").of(ALL),
    command(
        "kubernetes download",
        "<filename>",
        "Verifies a snapshot file and writes it to stdout, to copy it out of a pod",
        &[],
        "kubernetes download /backups/backup.db",
    )
    .of(&[Tool::Quoratectl]),
    command(
        "kubernetes restore",
        "<statefulset> <filename> [options]",
        "Restores a snapshot (- for stdin) as the Helm chart's first member",
        kubernetes::RESTORE_FLAGS,
        "kubernetes restore quorate backup.db --domain quorate-members.default.svc",
    )
    .of(&[Tool::Quoratectl]),
    command(
        "kubernetes scale",
        "<statefulset> [options]",
        "Adds or removes the members and pods of the Helm chart's StatefulSet",
        kubernetes::SCALE_FLAGS,
        "kubernetes scale quorate --domain quorate-members.default.svc --replicas 5",
    )
    .of(&[Tool::Quoratectl]),
    command(
        "kubernetes start",
        "<pod> [options] -- <server> [server flags]",
        "Starts the member in a pod of the Helm chart's StatefulSet",
        kubernetes::START_FLAGS,
        "kubernetes start quorate-0 --domain quorate-members.default.svc -- quorate",
    )
    .of(&[Tool::Quoratectl]),
    command("lease grant", "<ttl>", "Creates a lease", &[], "lease grant 60"),
    command(
        "lease keep-alive",
        "[options] <leaseID>",
        "Renews a lease until interrupted",
        lease::KEEP_ALIVE_FLAGS,
        "lease keep-alive 32695410dcc0ca06",
    ),
    command("lease list", "", "Lists all leases", &[], "lease list"),
    command("lease revoke", "<leaseID>", "Revokes a lease and deletes its keys", &[], "lease revoke 32695410dcc0ca06"),
    command(
        "lease timetolive",
        "<leaseID> [options]",
        "Shows the remaining time to live (TTL) of a lease",
        lease::TIME_TO_LIVE_FLAGS,
        "lease timetolive 32695410dcc0ca06 --keys",
    ),
    command(
        "lock",
        "<lockname> [exec-command arg1 arg2 ...]",
        "Acquires a lock and holds it until interrupted, or while a command runs",
        lock::LOCK_FLAGS,
        "lock backup -- ./backup.sh",
    ),
    command(
        "make-mirror",
        "[options] <destination>",
        "Mirrors keys to another cluster until interrupted",
        mirror::FLAGS,
        "make-mirror --prefix app/ 10.1.0.1:2379",
    ),
    command(
        "member add",
        "<memberName> [options]",
        "Adds a member",
        member::ADD_FLAGS,
        "member add m4 --peer-urls=http://10.0.0.4:2380",
    ),
    command("member list", "", "Lists all members", member::LIST_FLAGS, "member list -w table"),
    command(
        "member promote",
        "<memberID>",
        "Promotes a learner to a voting member",
        &[],
        "member promote 8211f1d0f64f3269",
    ),
    command("member remove", "<memberID>", "Removes a member", &[], "member remove 8211f1d0f64f3269"),
    command(
        "member update",
        "<memberID> [options]",
        "Changes a member's peer URLs",
        member::UPDATE_FLAGS,
        "member update 8211f1d0f64f3269 --peer-urls=http://10.0.0.4:2380",
    ),
    command(
        "migrate",
        "",
        "Migrates an etcd data directory to another storage version",
        offline::MIGRATE_FLAGS,
        "migrate --data-dir m1.etcd --target-version 3.6",
    )
    .of(OFFLINE),
    command(
        "migrate status",
        "[options]",
        "Shows the progress of a migration from etcd, its next step and the way back",
        migrate::FLAGS,
        "migrate status",
    )
    .of(&[Tool::Quoratectl]),
    command(
        "move-leader",
        "<transferee-member-id>",
        "Transfers leadership to another member",
        &[],
        "move-leader 8211f1d0f64f3269",
    ),
    command("options", "", "Lists the global flags", &[], "options"),
    command(
        "put",
        "[options] <key> <value>",
        "Writes a key, reading the value from stdin if it is omitted",
        kv::PUT_FLAGS,
        "put app/color green",
    ),
    command("role add", "<role name>", "Adds a role", &[], "role add reader"),
    command("role delete", "<role name>", "Deletes a role", &[], "role delete reader"),
    command("role get", "<role name>", "Shows a role's permissions", &[], "role get reader"),
    command(
        "role grant-permission",
        "[options] <role name> <permission type> <key> [endkey]",
        "Grants a role access to a key or a range of keys",
        role::RANGE_FLAGS,
        "role grant-permission --prefix reader read app/",
    ),
    command("role list", "", "Lists all roles", &[], "role list"),
    command(
        "role revoke-permission",
        "<role name> <key> [endkey]",
        "Revokes a permission from a role",
        role::RANGE_FLAGS,
        "role revoke-permission --prefix reader app/",
    ),
    command(
        "snapshot export",
        "<data directory> <filename> [options]",
        "Writes a snapshot file from a stopped member's data",
        export::FLAGS,
        "snapshot export m1.etcd backup.db",
    )
    .of(&[Tool::Quoratectl]),
    command(
        "snapshot restore",
        "[options] <filename>",
        "Creates a member's data directory from a snapshot or from etcd's data",
        snapshot::RESTORE_FLAGS,
        "snapshot restore backup.db --data-dir m1.etcd",
    )
    .of(ALL),
    command(
        "snapshot save",
        "<filename> | <directory> --every <interval>",
        "Saves a snapshot of an endpoint's data, once or on a schedule",
        backup::FLAGS,
        "snapshot save backup.db",
    ),
    command(
        "snapshot status",
        "<filename>",
        "Shows the hash, revision, key count and size of a snapshot file",
        snapshot::STATUS_FLAGS,
        "snapshot status backup.db -w table",
    )
    .of(ALL),
    command("status", "", "Shows the cluster's state and its members", &[], "status").of(&[Tool::Quoratectl]),
    command(
        "survivor compare",
        "<report or data directory>...",
        "Names the stopped member that has the latest data",
        survivor::COMPARE_FLAGS,
        "survivor compare m1.json m2.json",
    )
    .of(&[Tool::Quoratectl]),
    command(
        "survivor report",
        "<data directory> [options]",
        "Summarizes a stopped member's data for survivor compare",
        survivor::REPORT_FLAGS,
        "survivor report m1.etcd",
    )
    .of(&[Tool::Quoratectl]),
    command("txn", "[options]", "Runs a transaction read from stdin", txn::FLAGS, "txn --interactive"),
    command("user add", "<user name or user:password> [options]", "Adds a user", user::ADD_FLAGS, "user add ann"),
    command("user delete", "<user name>", "Deletes a user", &[], "user delete ann"),
    command("user get", "<user name> [options]", "Shows a user's roles", user::GET_FLAGS, "user get ann --detail"),
    command("user grant-role", "<user name> <role name>", "Grants a role to a user", &[], "user grant-role ann reader"),
    command("user list", "", "Lists all users", &[], "user list"),
    command("user passwd", "<user name> [options]", "Changes a user's password", user::PASSWD_FLAGS, "user passwd ann"),
    command(
        "user revoke-role",
        "<user name> <role name>",
        "Revokes a role from a user",
        &[],
        "user revoke-role ann reader",
    ),
    command("version", "", "Shows version information", &[], "version").of(ALL),
    command(
        "watch",
        "[options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]",
        "Watches a key or a range of keys for changes",
        watch::FLAGS,
        "watch --prefix app/",
    ),
];

/// The inputs of a running command.
#[derive(Debug)]
pub struct Context {
    /// The program that the binary is acting as.
    pub program: Program,
    /// The command's flags and arguments.
    pub args: Args,
    /// The process's environment.
    pub vars: BTreeMap<String, String>,
    /// Prints responses in the format that `--write-out` selects.
    pub printer: Printer,
    command: &'static Command,
}

impl Context {
    /// Creates a client from the global flags. As in etcdctl, it logs in immediately if a user is given.
    ///
    /// # Errors
    /// The flags are invalid, or the login fails.
    pub fn client(&self) -> Result<Client> {
        authenticated(self.config()?)
    }

    /// The connection settings from the global flags.
    fn config(&self) -> Result<Config> {
        global::config(self.program.tool, &self.args)
    }

    /// Creates a client whose calls have no timeout unless `--command-timeout` is given.
    ///
    /// # Errors
    /// The flags are invalid, or the login fails.
    pub fn client_without_timeout(&self) -> Result<Client> {
        let mut config = self.config()?;
        config.command_timeout = config.command_timeout.filter(|_| self.args.is_given("command-timeout"));
        authenticated(config)
    }

    /// Prints `error` and the command's usage, and returns the failure to exit with.
    fn misuse(&self, error: &str) -> Failure {
        self.program.misuse(error, &Found::Command(self.command))
    }

    /// Checks that `flags` were given.
    fn require(&self, flags: &[&str]) -> Result<()> {
        let missing = flags.iter().filter(|flag| !self.args.is_given(flag)).map(|flag| format!("{flag:?}"));
        match missing.collect::<Vec<_>>().join(", ") {
            missing if missing.is_empty() => Ok(()),
            missing => Err(self.misuse(&format!("required flag(s) {missing} not set"))),
        }
    }

    /// Checks that there are no arguments.
    ///
    /// # Errors
    /// A usage error with `message` if there are arguments.
    pub fn no_arguments(&self, message: &str) -> Result<()> {
        if self.args.positional().is_empty() { Ok(()) } else { Err(Failure::bad_args(message)) }
    }

    /// Returns the command's only argument.
    ///
    /// # Errors
    /// A usage error with `message` unless there is exactly one argument.
    pub fn only_argument(&self, message: &str) -> Result<&str> {
        match self.args.positional() {
            [word] => Ok(word),
            _ => Err(Failure::bad_args(message)),
        }
    }
}

/// Creates a client without connecting. On a terminal it does not log failed calls, because hints replace those logs.
fn client_of(config: Config) -> Result<Client> {
    let client = Client::new(config).map_err(Failure::bad_connection)?;
    let is_logged = !terminal::is_read_on(&std::io::stderr()) || crate::logging::debug_enabled();
    Ok(if is_logged { client } else { client.silent() })
}

fn authenticated(config: Config) -> Result<Client> {
    let has_user = config.user.is_some();
    let client = client_of(config)?;
    if has_user {
        // Block here, because commands create their client synchronously.
        tokio::task::block_in_place(|| Handle::current().block_on(client.connect()))?;
    }
    Ok(client)
}

/// A failure, with an optional hint for the user.
struct Failed {
    failure: Failure,
    advice: Option<String>,
}

impl From<Failure> for Failed {
    fn from(failure: Failure) -> Self {
        Self { failure, advice: None }
    }
}

/// Runs the command line `args` as the program `name`, with the environment variables `vars`. Prints any error to
/// stderr and returns the exit code.
pub async fn run(name: &str, args: Vec<Word>, mut vars: BTreeMap<String, String>) -> u8 {
    let program = Program::named(name);
    if program.tool == Tool::Quoratectl {
        terminal::enable();
    }
    if let Some(code) = crate::v2::run(&program, &args, &mut vars).await {
        return code;
    }
    let Err(Failed { failure, advice }) = try_run(program, args, vars).await else { return 0 };
    if let Some(message) = failure.message {
        eprintln!("{} {}", Colour::Red.on_stderr("Error:"), escape::on_stderr(&message));
    }
    match advice.as_deref().map(escape::lines) {
        Some(advice) if terminal::is_read_on(&std::io::stderr()) => {
            eprintln!("{} {advice}", Colour::Cyan.on_stderr("Hint:"));
        }
        Some(suggestion) => eprintln!("{suggestion}"),
        None => {}
    }
    failure.code
}

async fn try_run(program: Program, raw: Vec<Word>, vars: BTreeMap<String, String>) -> std::result::Result<(), Failed> {
    match raw.split_first() {
        Some((first, words)) if first == b"__complete" => {
            return Ok(completion::complete(&program, words, &vars, true).await?);
        }
        Some((first, words)) if first == b"__completeNoDesc" => {
            return Ok(completion::complete(&program, words, &vars, false).await?);
        }
        _ => {}
    }
    let (found, rest) = find(&program, raw.clone())
        .map_err(|failure| Failed { failure, advice: advice::of_unknown_command(&program, &raw) })?;
    let own = if matches!(found, Found::Nothing) { program.own_flags() } else { found.flags() };
    let flags = || own.iter().chain(program.global_flags()).chain([&help::FLAG]);
    let mut args = Args::parse(flags(), &rest).map_err(|error| Failed {
        failure: program.misuse(&error, &found),
        advice: advice::of_flag(flags(), &error),
    })?;
    let command = match found {
        Found::Command(command) if !args.bool("help") => command,
        Found::Nothing if args.is_given("version") && args.bool("version") => return Ok(help::version(&program)?),
        _ => return Ok(write_stdout(help::text(&program, &found).as_bytes())?),
    };
    find::check_text_arguments(command, args.words())?;
    let mut style = Style { hex: false, value_only: false };
    if program.tool != Tool::Etcdutl {
        let group = command.name.split(' ').next().unwrap_or_default();
        environment(&mut args, help::group_flags(group), &vars)?;
        if args.bool("debug") {
            crate::logging::enable_debug();
        }
        style.hex = args.bool("hex");
    }
    let printer = Printer { format: Format::parse(args.string("write-out"))?, style };
    let context = Context { program, command, args, vars, printer };
    let Err(failure) = dispatch(&context).await else { return Ok(()) };
    let advice = match &failure.message {
        Some(message) => advice::of_failure(&context, message).await,
        None => None,
    };
    Err(Failed { failure, advice })
}

async fn dispatch(c: &Context) -> Result<()> {
    match c.command.name {
        "alarm disarm" => maintenance::disarm(c).await,
        "alarm list" => maintenance::alarms(c).await,
        "auth disable" => auth::disable(c).await,
        "auth enable" => auth::enable(c).await,
        "auth status" => auth::status(c).await,
        "cert create" => cert::create::run(c),
        "cert inspect" => cert::inspect::run(c),
        "cert renew" => cert::renew::run(c),
        "check datascale" => check::datascale(c).await,
        "check perf" => check::perf(c).await,
        "compaction" => maintenance::compaction(c).await,
        "completion" => completion::completion(c),
        "defrag" if c.program.tool == Tool::Etcdutl || c.args.is_given("data-dir") => offline::defrag(c),
        "defrag" => endpoint::defrag(c).await,
        "del" => kv::del(c).await,
        "doctor" => doctor::doctor(c).await,
        "downgrade cancel" => maintenance::downgrade(c, DowngradeAction::Cancel).await,
        "downgrade enable" => maintenance::downgrade(c, DowngradeAction::Enable).await,
        "downgrade validate" => maintenance::downgrade(c, DowngradeAction::Validate).await,
        "elect" => lock::elect(c).await,
        "endpoint hashkv" => endpoint::hash(c).await,
        "endpoint health" => endpoint::health(c).await,
        "endpoint metrics" => endpoint::metrics(c).await,
        "endpoint status" => endpoint::status(c).await,
        "get" => kv::get(c).await,
        "hashkv" => offline::hash(c),
        "help" => help::of(c),
        "kubernetes download" => kubernetes::download(c),
        "kubernetes restore" => kubernetes::restore(c),
        "kubernetes scale" => kubernetes::scale(c).await,
        "kubernetes start" => kubernetes::start(c).await,
        "lease grant" => lease::grant(c).await,
        "lease keep-alive" => lease::keep_alive(c).await,
        "lease list" => lease::list(c).await,
        "lease revoke" => lease::revoke(c).await,
        "lease timetolive" => lease::time_to_live(c).await,
        "lock" => lock::lock(c).await,
        "make-mirror" => mirror::mirror(c).await,
        "member add" => member::add(c).await,
        "member list" => member::list(c).await,
        "member promote" => member::promote(c).await,
        "member remove" => member::remove(c).await,
        "member update" => member::update(c).await,
        "migrate" => offline::migrate(c),
        "migrate status" => migrate::status(c).await,
        "move-leader" => maintenance::move_leader(c).await,
        "options" => help::options(),
        "put" => kv::put(c).await,
        "role add" => role::add(c).await,
        "role delete" => role::delete(c).await,
        "role get" => role::get(c).await,
        "role grant-permission" => role::grant_permission(c).await,
        "role list" => role::list(c).await,
        "role revoke-permission" => role::revoke_permission(c).await,
        "snapshot export" => export::export(c),
        "snapshot restore" => snapshot::restore(c),
        "snapshot save" => backup::save(c).await,
        "snapshot status" => snapshot::status(c),
        "status" => status::status(c).await,
        "survivor compare" => survivor::compare(c),
        "survivor report" => survivor::report(c),
        "txn" => txn::txn(c).await,
        "user add" => user::add(c).await,
        "user delete" => user::delete(c).await,
        "user get" => user::get(c).await,
        "user grant-role" => user::grant_role(c).await,
        "user list" => user::list(c).await,
        "user passwd" => user::passwd(c).await,
        "user revoke-role" => user::revoke_role(c).await,
        "version" => help::version(&c.program),
        "watch" => watch::watch(c).await,
        name => unreachable!("command {name:?} has no code"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_of_commands_is_sorted_and_names_are_unique() {
        assert!(COMMANDS.is_sorted_by_key(|command| command.name));
        for program in ["etcdctl", "etcdutl", "quoratectl"].map(Program::named) {
            let names: Vec<&str> = program.commands().map(|command| command.name).collect();
            assert!(names.windows(2).all(|pair| pair[0] != pair[1]));
        }
    }

    #[test]
    fn every_command_is_listed_and_its_example_runs_it() {
        let program = Program::named("quoratectl");
        let listed: Vec<&str> = program.first_words().collect();
        for command in COMMANDS {
            assert!(listed.contains(&command.name.split(' ').next().unwrap()), "{}", command.name);
            let words = command.example.split(' ').map(|word| word.as_bytes().to_vec()).collect();
            let (Found::Command(found), rest) = find(&program, words).unwrap() else { panic!("{}", command.example) };
            assert_eq!(found.name, command.name);
            let flags = command.flags.iter().chain(GLOBAL_FLAGS);
            Args::parse(flags, &rest).unwrap();
        }
    }
}
