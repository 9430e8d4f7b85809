//! The table of v2 commands and their flags, which defines the parsing, the handlers and the help.

use std::ops::RangeInclusive;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;

use self::Action::{Direct, Synced, Unsupported};
use super::client::Client;
use super::line::Line;
use super::{auth, health, keys, members, watch};
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::line::Program;

/// The definition of a command.
#[derive(Debug)]
pub(super) struct Command {
    /// The name, such as `ls` or `member add`.
    pub(super) name: &'static str,
    pub(super) arguments: Arguments,
    /// A one-line description.
    pub(super) about: &'static str,
    pub(super) flags: &'static [Flag],
    pub(super) action: Action,
}

/// How a command runs.
#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    /// The handler uses the client URLs that the members advertise, unless `--no-sync` is given.
    Synced(Handler),
    /// The handler uses the given endpoints.
    Direct(Handler),
    /// The command fails with this message.
    Unsupported(&'static str),
}

pub(super) type Handler = fn(Context<'_>) -> BoxFuture<'_, Result<()>>;

/// The inputs of a running command.
pub(super) struct Context<'a> {
    pub(super) program: &'a Program,
    pub(super) line: &'a Line,
    pub(super) client: &'a mut Client,
}

/// The positional arguments of a command.
#[derive(Debug)]
pub(super) struct Arguments {
    /// The arguments, as the usage line shows them.
    pub(super) usage: &'static str,
    /// How many arguments the command uses.
    pub(super) count: RangeInclusive<usize>,
    /// Whether further arguments are ignored instead of rejected.
    ignores_more: bool,
    /// etcdctl's message for a wrong number of arguments.
    error: &'static str,
}

impl Command {
    const fn about(self, about: &'static str) -> Self {
        Self { about, ..self }
    }

    const fn flags(self, flags: &'static [Flag]) -> Self {
        Self { flags, ..self }
    }

    /// Checks the number of arguments as etcdctl does.
    pub(super) fn check_arguments(&self, given: usize) -> Result<()> {
        let Arguments { count, ignores_more, error, .. } = &self.arguments;
        match ignores_more {
            true if given < *count.start() => Err(Failure::bad_args(format!("Error:  {error}"))),
            false if !count.contains(&given) => Err(Failure::error(*error)),
            _ => Ok(()),
        }
    }
}

const fn command(name: &'static str, arguments: Arguments, action: Action) -> Command {
    Command { name, arguments, about: "", flags: &[], action }
}

const fn lenient(usage: &'static str, count: RangeInclusive<usize>, error: &'static str) -> Arguments {
    Arguments { usage, count, ignores_more: true, error }
}

const fn exactly(usage: &'static str, count: usize, error: &'static str) -> Arguments {
    Arguments { usage, count: count..=count, ignores_more: false, error }
}

const IGNORED: Arguments = lenient("", 0..=0, "");
const KEY: Arguments = lenient("<key>", 1..=1, "key required");
const KEY_VALUE: Arguments = lenient("<key> [value]", 1..=2, "key required");
const KEY_COMMAND: Arguments =
    lenient("<key> -- <command> [arguments]", 2..=usize::MAX, "key and command to exec required");
const NONE: Arguments = exactly("", 0, "No arguments accepted");
const ROLE: Arguments = exactly("<role>", 1, "Please provide a role name");
const USER: Arguments = exactly("<user>", 1, "Please provide a username");
const NEW_MEMBER: Arguments = exactly("<name> <peerURL>", 2, "Provide a name and a single member peerURL");
const MEMBER_URLS: Arguments = exactly(
    "<memberID> <peerURLs>",
    2,
    "Provide an ID and a list of comma separated peerURL (0xabcd http://example.com,http://example1.com)",
);

const AFTER_INDEX: Flag = Flag::int("after-index", "0", "start with the first change after this index");
const QUORUM: Flag = Flag::bool("quorum", "make the read linearizable").or('q');
const RECURSIVE: Flag = Flag::bool("recursive", "include everything below the directory").or('r');
const ROLES: Flag = Flag::strings("roles", "", "comma-separated role names");
const SORT: Flag = Flag::bool("sort", "sort the result by key");
const TTL: Flag = Flag::int("ttl", "0", "time to live in seconds (0 means no expiry)");

const BACKUP: &[Flag] = &[
    Flag::string("backup-dir", "", "not supported"),
    Flag::string("backup-wal-dir", "", "not supported"),
    Flag::string("data-dir", "", "not supported"),
    Flag::string("wal-dir", "", "not supported"),
    Flag::bool("with-v3", "not supported"),
];
const HEALTH: &[Flag] = &[Flag::bool("forever", "repeat the check every 10 seconds until interrupted").or('f')];
const LS: &[Flag] = &[Flag::bool("p", "append a slash to directories").or('p'), QUORUM, RECURSIVE, SORT];
const MK: &[Flag] = &[Flag::bool("in-order", "create a key with an increasing name in the directory <key>"), TTL];
const PERMISSION: &[Flag] = &[
    Flag::string("path", "", "a key, or a prefix followed by *"),
    Flag::bool("read", "read access"),
    Flag::bool("readwrite", "read and write access"),
    Flag::bool("rw", "short for --readwrite"),
    Flag::bool("write", "write access"),
];
const RM: &[Flag] = &[
    Flag::bool("dir", "also remove an empty directory"),
    RECURSIVE,
    Flag::int("with-index", "0", "remove the key only if it was last modified at this index"),
    Flag::string("with-value", "", "remove the key only if it has this value"),
];
const SET: &[Flag] = &[
    Flag::int("swap-with-index", "0", "write only if the key was last modified at this index"),
    Flag::string("swap-with-value", "", "write only if the key has this value"),
    TTL,
];
const WATCH: &[Flag] = &[AFTER_INDEX, Flag::bool("forever", "keep watching until interrupted").or('f'), RECURSIVE];

const NO_BACKUP: &str = "backup is not supported, because it copies etcd's data directory format. Use `snapshot save \
                         FILE` instead: snapshots of a Quorate cluster include the v2 data.";

/// The first words of the commands that have two.
pub(crate) const GROUPS: [&str; 4] = ["auth", "member", "role", "user"];

/// All commands, sorted by name.
pub(super) static COMMANDS: &[Command] = &[
    command("auth disable", NONE, Synced(|c| auth::disable(c.client).boxed())).about("Disables v2 authentication"),
    command("auth enable", NONE, Synced(|c| auth::enable(c.client).boxed())).about("Enables v2 authentication"),
    command("backup", IGNORED, Unsupported(NO_BACKUP)).about("Not supported: use \"snapshot save\"").flags(BACKUP),
    command("cluster-health", IGNORED, Direct(|c| health::cluster_health(c.line, c.client).boxed()))
        .about("Checks the health of each member")
        .flags(HEALTH),
    command("exec-watch", KEY_COMMAND, Synced(|c| watch::exec_watch(c.line, c.client).boxed()))
        .about("Runs a command for each change of a key")
        .flags(&[AFTER_INDEX, RECURSIVE]),
    command("get", KEY, Synced(|c| keys::get(c.line, c.client).boxed())).about("Reads a key").flags(&[QUORUM, SORT]),
    command("ls", lenient("[key]", 0..=1, ""), Synced(|c| keys::ls(c.line, c.client).boxed()))
        .about("Lists a directory")
        .flags(LS),
    command("member add", NEW_MEMBER, Synced(|c| members::add(c.line, c.client).boxed())).about("Adds a member"),
    command("member list", NONE, Synced(|c| members::list(c.client).boxed())).about("Lists all members"),
    command(
        "member remove",
        exactly("<memberID>", 1, "Provide a single member ID"),
        Synced(|c| members::remove(c.program, c.line, c.client).boxed()),
    )
    .about("Removes a member"),
    command("member update", MEMBER_URLS, Synced(|c| members::update(c.line, c.client).boxed()))
        .about("Changes a member's peer URLs"),
    command("mk", KEY_VALUE, Synced(|c| keys::write(c.line, c.client).boxed()))
        .about("Creates a key, reading the value from stdin if it is omitted")
        .flags(MK),
    command("mkdir", KEY, Synced(|c| keys::write_directory(c.line, c.client).boxed()))
        .about("Creates a directory")
        .flags(&[TTL]),
    command("rm", KEY, Synced(|c| keys::remove(c.line, c.client).boxed()))
        .about("Removes a key or a directory")
        .flags(RM),
    command("rmdir", KEY, Synced(|c| keys::remove(c.line, c.client).boxed()))
        .about("Removes an empty directory or a key"),
    command("role add", ROLE, Synced(|c| auth::add_role(c.line, c.client).boxed())).about("Adds a role"),
    command("role get", ROLE, Synced(|c| auth::get_role(c.line, c.client).boxed())).about("Shows a role's permissions"),
    command("role grant", ROLE, Synced(|c| auth::change_permissions(c.line, c.client, "grant").boxed()))
        .about("Grants a role access to a path")
        .flags(PERMISSION),
    command("role list", NONE, Synced(|c| auth::list_roles(c.client).boxed())).about("Lists all roles"),
    command("role remove", ROLE, Synced(|c| auth::remove_role(c.line, c.client).boxed())).about("Removes a role"),
    command("role revoke", ROLE, Synced(|c| auth::change_permissions(c.line, c.client, "revoke").boxed()))
        .about("Revokes a role's access to a path")
        .flags(PERMISSION),
    command("set", KEY_VALUE, Synced(|c| keys::write(c.line, c.client).boxed()))
        .about("Writes a key, reading the value from stdin if it is omitted")
        .flags(SET),
    command("setdir", KEY, Synced(|c| keys::write_directory(c.line, c.client).boxed()))
        .about("Creates a directory, replacing a key of the same name")
        .flags(&[TTL]),
    command("update", KEY_VALUE, Synced(|c| keys::write(c.line, c.client).boxed()))
        .about("Changes an existing key, reading the value from stdin if it is omitted")
        .flags(&[TTL]),
    command("updatedir", KEY, Synced(|c| keys::write_directory(c.line, c.client).boxed()))
        .about("Changes the time to live of an existing directory")
        .flags(&[TTL]),
    command(
        "user add",
        Arguments { usage: "<user>[:password]", ..USER },
        Synced(|c| auth::add_user(c.line, c.client).boxed()),
    )
    .about("Adds a user"),
    command("user get", USER, Synced(|c| auth::get_user(c.line, c.client).boxed())).about("Shows a user's roles"),
    command("user grant", USER, Synced(|c| auth::change_roles(c.line, c.client, "grant").boxed()))
        .about("Grants roles to a user")
        .flags(&[ROLES]),
    command("user list", NONE, Synced(|c| auth::list_users(c.client).boxed())).about("Lists all users"),
    command("user passwd", USER, Synced(|c| auth::change_password(c.line, c.client).boxed()))
        .about("Changes a user's password"),
    command("user remove", USER, Synced(|c| auth::remove_user(c.line, c.client).boxed())).about("Removes a user"),
    command("user revoke", USER, Synced(|c| auth::change_roles(c.line, c.client, "revoke").boxed()))
        .about("Revokes roles from a user")
        .flags(&[ROLES]),
    command("watch", KEY, Synced(|c| watch::watch(c.line, c.client).boxed()))
        .about("Waits for a change of a key")
        .flags(WATCH),
];

/// Returns the command with this name.
pub(super) fn named(name: &str) -> Option<&'static Command> {
    COMMANDS.iter().find(|command| command.name == name)
}
