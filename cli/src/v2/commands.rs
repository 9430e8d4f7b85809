//! The table of v2 commands and flags, which defines the parsing and the help.

use std::ops::RangeInclusive;

use crate::failure::{Failure, Result};
use crate::flags::Flag;

/// The definition of a command.
#[derive(Debug)]
pub(super) struct Command {
    /// The name, such as `ls` or `member add`.
    pub(super) name: &'static str,
    pub(super) arguments: Arguments,
    /// A one-line description.
    pub(super) about: &'static str,
    pub(super) flags: &'static [Flag],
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

const fn command(name: &'static str, arguments: Arguments, about: &'static str, flags: &'static [Flag]) -> Command {
    Command { name, arguments, about, flags }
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

/// The flags that can precede a command.
pub(super) const GLOBAL_FLAGS: &[Flag] = &[
    Flag::string("ca-file", "", "CA bundle file for verifying server certificates"),
    Flag::string("cert-file", "", "TLS client certificate file"),
    Flag::bool("debug", "print the method and URL of each request to stderr"),
    Flag::string("discovery-srv", "", "domain to query for SRV records that list the endpoints").or('D'),
    Flag::string("endpoint", "", "deprecated name of --endpoints"),
    Flag::string("endpoints", "", "comma-separated client URLs (default: ports 2379 and 4001 of 127.0.0.1)"),
    Flag::bool("insecure-discovery", "accept SRV records for endpoints without TLS"),
    Flag::string("key-file", "", "TLS client private key file"),
    Flag::bool("no-sync", "use the given endpoints instead of the client URLs that the members advertise"),
    Flag::string("output", "simple", "output format: simple, extended or json").or('o'),
    Flag::string("peers", "", "deprecated name of --endpoints").or('C'),
    Flag::duration("timeout", "2s", "timeout for one endpoint to begin its response"),
    Flag::duration("total-timeout", "5s", "timeout for a request on all endpoints together, except for a watch"),
    Flag::string("username", "", "name[:password] for authentication (prompts for a missing password)").or('u'),
    Flag::bool("version", "show version information").or('v'),
];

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

/// The first words of the commands that have two.
pub(super) const GROUPS: [&str; 4] = ["auth", "member", "role", "user"];

/// All commands, sorted by name.
pub(super) static COMMANDS: &[Command] = &[
    command("auth disable", NONE, "Disables v2 authentication", &[]),
    command("auth enable", NONE, "Enables v2 authentication", &[]),
    command("backup", IGNORED, "Not supported: use \"snapshot save\"", BACKUP),
    command("cluster-health", IGNORED, "Checks the health of each member", HEALTH),
    command("exec-watch", KEY_COMMAND, "Runs a command for each change of a key", &[AFTER_INDEX, RECURSIVE]),
    command("get", KEY, "Reads a key", &[QUORUM, SORT]),
    command("ls", lenient("[key]", 0..=1, ""), "Lists a directory", LS),
    command("member add", NEW_MEMBER, "Adds a member", &[]),
    command("member list", NONE, "Lists all members", &[]),
    command("member remove", exactly("<memberID>", 1, "Provide a single member ID"), "Removes a member", &[]),
    command("member update", MEMBER_URLS, "Changes a member's peer URLs", &[]),
    command("mk", KEY_VALUE, "Creates a key, reading the value from stdin if it is omitted", MK),
    command("mkdir", KEY, "Creates a directory", &[TTL]),
    command("rm", KEY, "Removes a key or a directory", RM),
    command("rmdir", KEY, "Removes an empty directory or a key", &[]),
    command("role add", ROLE, "Adds a role", &[]),
    command("role get", ROLE, "Shows a role's permissions", &[]),
    command("role grant", ROLE, "Grants a role access to a path", PERMISSION),
    command("role list", NONE, "Lists all roles", &[]),
    command("role remove", ROLE, "Removes a role", &[]),
    command("role revoke", ROLE, "Revokes a role's access to a path", PERMISSION),
    command("set", KEY_VALUE, "Writes a key, reading the value from stdin if it is omitted", SET),
    command("setdir", KEY, "Creates a directory, replacing a key of the same name", &[TTL]),
    command("update", KEY_VALUE, "Changes an existing key, reading the value from stdin if it is omitted", &[TTL]),
    command("updatedir", KEY, "Changes the time to live of an existing directory", &[TTL]),
    command("user add", Arguments { usage: "<user>[:password]", ..USER }, "Adds a user", &[]),
    command("user get", USER, "Shows a user's roles", &[]),
    command("user grant", USER, "Grants roles to a user", &[ROLES]),
    command("user list", NONE, "Lists all users", &[]),
    command("user passwd", USER, "Changes a user's password", &[]),
    command("user remove", USER, "Removes a user", &[]),
    command("user revoke", USER, "Revokes roles from a user", &[ROLES]),
    command("watch", KEY, "Waits for a change of a key", WATCH),
];

/// Returns the command with this name.
pub(super) fn named(name: &str) -> Option<&'static Command> {
    COMMANDS.iter().find(|command| command.name == name)
}
