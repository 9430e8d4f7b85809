//! Hints that follow an error message. They are shown only on a terminal, except for the suggestion of a flag.

use std::collections::BTreeMap;
use std::io::stderr;
use std::time::Duration;

use quorate_api::etcdserverpb::{MemberListRequest, StatusRequest, StatusResponse};
use quorate_system::argv::closest;
use tokio::time::timeout;

use crate::cause::{Cause, probe_all};
use crate::client::{Client, Config};
use crate::contexts::file;
use crate::contexts::selection::{applicable, endpoint_variable};
use crate::doctor::{disk_shortage, free_space, memory_shortage};
use crate::escape;
use crate::flags::{Args, Flag, Word};
use crate::global;
use crate::line::definition::Argument;
use crate::line::find::equivalent;
use crate::line::{Command, Context, Program};
use crate::terminal::{self, is_read_on};

/// The timeout for contacting the cluster to improve a hint.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(2);

/// Flags of the server, and the flags that a client needs to match them.
const SERVER_FLAGS: &[(&str, &str)] = &[
    ("advertise-client-urls", "endpoints"),
    ("ca-file", "cacert"),
    ("cert-file", "cert"),
    ("client-cert-auth", "cert"),
    ("client-cert-file", "cert"),
    ("client-key-file", "key"),
    ("initial-advertise-peer-urls", "peer-urls"),
    ("key-file", "key"),
    ("listen-client-urls", "endpoints"),
    ("listen-peer-urls", "peer-urls"),
    ("peer-cert-file", "cert"),
    ("peer-key-file", "key"),
    ("peer-trusted-ca-file", "cacert"),
    ("trusted-ca-file", "cacert"),
];

/// The beginnings of other flags of the server.
const SERVER_PREFIXES: &[&str] = &[
    "auto-compaction-",
    "auto-tls",
    "election-timeout",
    "force-new-cluster",
    "heartbeat-",
    "initial-",
    "listen-",
    "log-",
    "quota-",
    "snapshot-count",
];

/// Suggests commands for a command line whose command is unknown.
pub(super) fn of_unknown_command(program: &Program, words: &[Word]) -> Option<String> {
    let mut words = words.iter().filter_map(|word| str::from_utf8(word).ok());
    let flag = global_flag_meant(program, words.clone()).filter(|_| terminal::is_enabled());
    if flag.is_some() || !is_read_on(&stderr()) {
        return flag;
    }
    words.find_map(|typed| meant(program, typed))
}

/// Suggests a global flag for a mistyped one. An unknown flag consumes the next word, which may be the command.
fn global_flag_meant<'a>(program: &Program, words: impl Iterator<Item = &'a str>) -> Option<String> {
    let is_known = |typed: &&str| {
        let mut flags = program.commands().flat_map(|command| command.flags).chain(program.global_flags());
        flags.any(|flag| flag.name == *typed)
    };
    let mut unknown = words.filter_map(|word| word.strip_prefix("--")?.split('=').next()).filter(|it| !is_known(it));
    unknown.find_map(|typed| similar_flag(program.global_flags().iter(), typed))
}

/// Suggests the flag with the fewest typing errors, or else one that begins like `typed`. A command has few flags, so
/// a loose match is usually right.
fn similar_flag<'a>(flags: impl Iterator<Item = &'a Flag>, typed: &str) -> Option<String> {
    const SIMILARITY: f64 = 0.85;
    let names: Vec<&str> = flags.map(|flag| flag.name).collect();
    if let Some((_, own)) = SERVER_FLAGS.iter().find(|(server, own)| *server == typed && names.contains(own)) {
        return Some(format!("--{typed} is a flag of the server. Did you mean --{own}?"));
    }
    let close = closest(typed, names.iter().copied());
    if close.is_none() && SERVER_PREFIXES.iter().any(|prefix| typed.starts_with(prefix)) {
        return Some(format!("--{typed} looks like a flag of the server, and this command does not take it."));
    }
    let similar = names.iter().map(|name| (strsim::jaro_winkler(typed, name), *name));
    let loose = || similar.filter(|(it, _)| *it >= SIMILARITY).max_by(|(a, _), (b, _)| a.total_cmp(b));
    let name = close.or_else(|| loose().map(|(_, name)| name))?;
    Some(format!("Did you mean --{name}?"))
}

fn meant(program: &Program, typed: &str) -> Option<String> {
    let second = program.commands().map(|command| command.name);
    let second = second.filter(|name| name.split_once(' ').is_some_and(|(_, second)| second == typed));
    let found: Vec<&str> = equivalent(typed).into_iter().chain(second).collect();
    (!found.is_empty()).then(|| format!("Did you mean: {}", found.join("; ")))
}

/// Suggests a correction for the flag error `error`. `flags` are the flags that the command accepts.
pub(super) fn of_flag<'a>(flags: impl Iterator<Item = &'a Flag>, error: &str) -> Option<String> {
    let is_shown = is_read_on(&stderr()) || terminal::is_enabled() && error.starts_with("unknown ");
    if is_shown { flag_meant(flags, error) } else { None }
}

fn flag_meant<'a>(flags: impl Iterator<Item = &'a Flag>, error: &str) -> Option<String> {
    if let Some(typed) = error.strip_prefix("unknown flag: --") {
        return similar_flag(flags, typed);
    }
    // A long flag with one dash is read as a list of shorthands.
    if let Some(rest) = error.strip_prefix("unknown shorthand flag: ") {
        return similar_flag(flags, rest.split_once(" in -")?.1.split('=').next()?);
    }
    let value = error.strip_prefix("invalid argument \"")?.split('"').next()?;
    error.contains("missing unit in duration").then(|| format!("Add a unit, for example {value}s."))
}

/// Returns `: 60` for `60s` or `1m`, and an empty string if `text` is not a duration.
fn in_seconds(text: &str) -> String {
    crate::go::parse_days(text).map_or_else(|_| String::new(), |time| format!(": {}", time.as_secs()))
}

/// Lists the output formats of `command`.
pub(super) fn of_format(command: &Command) -> Option<String> {
    let names = Vec::from_iter(command.formats.iter().map(|format| format.name())).join(", ");
    is_read_on(&stderr()).then(|| format!("For {}, --write-out takes one of: {names}.", command.name))
}

/// Suggests contexts if a connection flag in `args` conflicts with the variables of a cluster.
pub(super) fn of_conflict(args: &Args, vars: &BTreeMap<String, String>) -> Option<String> {
    let text = "To switch between clusters, save each with \"context set NAME\", and pass --context NAME.";
    let vars = applicable(args, vars);
    let conflicts = file::flags().any(|flag| args.is_given(flag.name) && vars.contains_key(&global::variable_of(flag)));
    (conflicts && endpoint_variable(&vars).is_some() && is_read_on(&stderr())).then(|| text.to_owned())
}

/// Returns a hint for a command that failed with the message `error`.
pub(super) async fn of_failure(context: &Context, error: &str) -> Option<String> {
    if !is_read_on(&stderr()) {
        return None;
    }
    if error.contains("database space exceeded") {
        let status = member_status(context).await.unwrap_or_default();
        let name = context.invocation();
        if let Some(shortage) = memory_shortage(&status) {
            return Some(format!("The member is {shortage}: {}.", quorate_doctor::cause::SHRINK_INDEX));
        }
        if let Some(shortage) = disk_shortage(&status) {
            return Some(format!("The member is {shortage}. Run \"{name} doctor\" to check the other members."));
        }
        if let Some(cause) = status.errors.iter().find_map(|error| crate::cause::Cause::of_cluster_error(error)) {
            return Some(format!("The cluster {}. Run \"{name} doctor\" to check the members.", cause.problem));
        }
        let revision = status.header.map(|header| header.revision);
        return Some(format!(
            "The storage quota is exhausted. To free space, run these commands in order: {}. \"{name} reclaim\" \
             performs the steps after del. To see which keys use the space, run \"{name} usage\".",
            free_space(revision)
        ));
    }
    if error.contains(quorate_member::service::overrun::REFUSAL) {
        let name = context.invocation();
        let raise = format!("To raise the limit, run \"{name} quota set\".");
        return Some(match context.command.name {
            "undo" => format!("{raise} Then repeat this command. Do not compact, because undo needs the history."),
            _ => format!(
                "Deleted keys and old revisions count until they are compacted. To see which keys use the space, run \
                 \"{name} usage PREFIX\". {raise}"
            ),
        });
    }
    if error.contains("required revision is a future revision") {
        return Some(match member_status(context).await.and_then(|status| status.header) {
            Some(header) => format!("The latest revision is {}. Use that revision or an earlier one.", header.revision),
            None => format!("Run \"{} status\" to see the latest revision.", context.invocation()),
        });
    }
    if context.command.arguments.contains(&Argument::Member)
        && !error.contains("the members cannot be listed")
        && (error.contains("strconv.ParseUint")
            || error.contains("member not found")
            || error.contains("bad leader transferee"))
    {
        return member_names(context).await;
    }
    if let Some(advice) = context.target.hint(error).or_else(|| known(context, error)) {
        return Some(advice);
    }
    let is_late = error.contains("context deadline exceeded");
    if !is_late && !error.contains("rpc error: code = ") && error != "unhealthy cluster" {
        return None;
    }
    let mut config = config(context, false)?;
    // A probe explains a silent endpoint only after its dial timeout.
    config.dial_timeout = config.dial_timeout.min(DIAGNOSIS_TIMEOUT / 2);
    let mut causes = timeout(DIAGNOSIS_TIMEOUT, probe_all(&config)).await.unwrap_or_default();
    // The endpoint accepts connections, but its reply may still show what is wrong.
    if let ([endpoint], true, Some(cause)) =
        (&config.endpoints[..], causes.is_empty() && !is_late, Cause::of_reply(error))
    {
        causes.push((endpoint.clone(), cause));
    }
    let lines: Vec<String> =
        causes.iter().map(|(endpoint, cause)| escape::name(format!("{endpoint} {cause}."))).collect();
    match lines.is_empty() {
        true if is_late => {
            let errors = member_status(context).await.unwrap_or_default().errors;
            let name = context.invocation();
            Some(match errors.iter().find_map(|error| Cause::of_cluster_error(error)) {
                Some(cause) => format!("The cluster {cause}."),
                None => format!("The endpoints accept connections, but the request timed out. Run \"{name} doctor\"."),
            })
        }
        true => None,
        false => Some(Vec::from_iter(lines.into_iter().chain(context.target.explain())).join("\n      ")),
    }
}

/// Returns a hint that can be derived without contacting the cluster.
fn known(context: &Context, error: &str) -> Option<String> {
    let has = |text: &str| error.contains(text);
    let args = &context.args;
    Some(match error {
        _ if has("requested lease not found") => {
            let id = args.is_given("lease").then(|| args.string("lease"))?;
            let ttl = Some(id).filter(|id| id.len() < 8 && id.bytes().all(|byte| byte.is_ascii_digit()))?;
            format!(
                "--lease takes a lease ID, not a TTL. To make a key expire after {ttl} seconds, pass --ttl {ttl}s."
            )
        }
        _ if has("request is too large") || has("message length too large") || has("message larger than max") => {
            "By default, requests are limited to 1.5 MiB by the server and to 2 MiB by this client. Both have a \
             --max-request-bytes flag. Consider storing large values elsewhere and keeping only a reference in the cluster."
                .to_owned()
        }
        _ if has("required revision has been compacted") => match context.command.name {
            "get" => "That revision has been compacted. Omit --rev to read the current data.",
            "compaction" => "No action is needed, because the history before this revision is already compacted.",
            "watch" => "That revision has been compacted. Omit --rev to watch for new changes.",
            "make-mirror" => "That revision has been compacted. Omit --rev to copy all keys and then follow changes.",
            _ => return None,
        }
        .to_owned(),
        _ if context.command.name == "make-mirror" && has("etcdserver: user name is empty") => {
            "Authentication is enabled. Log in with --user NAME at the source, and --dest-user NAME at the destination.".to_owned()
        }
        _ if context.command.name == "make-mirror" && has("etcdserver: authentication failed") => {
            "Check the login at the source, and --dest-user and --dest-password at the destination.".to_owned()
        }
        _ if has("etcdserver: user name is empty") => {
            "Authentication is enabled. Log in with --user NAME.".to_owned()
        }
        _ if has("etcdserver: authentication failed") => match context.target.of_login() {
            Some(name) => format!(
                "Check the user and the password of the context {name}. To change them, run \"context set {name}\"."
            ),
            None => "Check --user and --password.".to_owned(),
        },
        _ if has("etcdserver: permission denied") => {
            "To see a user's permissions, run \"user get NAME --detail\" as root.".to_owned()
        }
        _ if context.command.name == "snapshot save" && has("is a directory") => {
            "Pass a file name, or add --every 1h to save hourly backups into this directory.".to_owned()
        }
        _ if has("couldn't find local name") && !args.is_given("name") => {
            "Add --name with this member's name in --initial-cluster, and --initial-advertise-peer-urls with its URL.".to_owned()
        }
        _ if has("couldn't find local name") => "List all members in --initial-cluster as NAME=PEER_URL, including the one in --name.".to_owned(),
        _ if has("but missing from --initial-") => {
            "Set --initial-advertise-peer-urls to the URL that --initial-cluster has for the member in --name.".to_owned()
        }
        _ if has("etcdserver: unhealthy cluster") && context.command.first_word() == "member" => format!(
            "Too few voters are known to be connected for this change. That is normal for some seconds after a start or an \
             election, so try again. If it persists, run \"{} doctor\".",
            context.invocation()
        ),
        _ if has("not enough started members") => {
            "The change would leave no quorum of started members. First start or remove the members that \"member list\" shows \
             as unstarted."
                .to_owned()
        }
        _ if has("invalid permission type") => {
            "The type is read, write or readwrite, and precedes the key: role grant-permission ROLE read KEY.".to_owned()
        }
        _ if has("not supported as output format") => return of_format(context.command),
        _ if has("bad TTL (") => {
            format!("The TTL must be a number of seconds{}.", in_seconds(args.positional().first()?))
        }
        _ => return None,
    })
}

/// The connection settings, or `None` if they are invalid or would require a password prompt.
fn config(context: &Context, as_user: bool) -> Option<Config> {
    context.target.check().ok()?;
    let mut args = context.args.clone();
    if !as_user {
        let user = context.program.global_flags().iter().find(|flag| flag.name == "user")?;
        args.set(user, String::new()).ok()?;
    } else if !args.string("user").is_empty()
        && !args.string("user").contains(':')
        && args.string("password").is_empty()
    {
        return None;
    }
    global::config(context.program.tool, &args).ok()
}

/// Lists the members by name, for an argument that names none of them.
async fn member_names(context: &Context) -> Option<String> {
    let listed = async {
        let client = Client::create(config(context, true)?).ok()?.silent();
        timeout(DIAGNOSIS_TIMEOUT, client.member_list(MemberListRequest { linearizable: false })).await.ok()?.ok()
    };
    let Some(mut list) = listed.await else {
        return Some(format!("Run \"{} member list\" for the members' names and IDs.", context.invocation()));
    };
    list.members.sort_by(|a, b| a.name.cmp(&b.name));
    let names = list.members.iter().map(|member| match (escape::name(&member.name).as_str(), member.is_learner) {
        ("", _) => format!("{:x} (not started, so it has no name yet)", member.id),
        (name, true) => format!("{name} (a learner)"),
        (name, false) => name.to_owned(),
    });
    Some(format!("The members are {}.", Vec::from_iter(names).join(", ")))
}

/// The status of one member, or `None` if the cluster does not respond in time.
async fn member_status(context: &Context) -> Option<StatusResponse> {
    let client = Client::create(config(context, true)?).ok()?.silent();
    timeout(DIAGNOSIS_TIMEOUT, client.status(StatusRequest {})).await.ok()?.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_names_of_commands_are_understood() {
        let meant = |typed| meant(&crate::commands::program("quoratectl"), typed).unwrap_or_default();
        assert_eq!(meant("delete"), "Did you mean: del; context delete; role delete; user delete");
        assert_eq!(meant("health"), "Did you mean: endpoint health");
        assert!(meant("status").contains("endpoint status") && meant("keys") == "Did you mean: ls");
        assert!(meant("list").contains("member list"));
        assert_eq!(meant("nonsense"), "");
    }

    #[test]
    fn flags_are_proposed_and_units_explained() {
        let flags = [Flag::bool("prefix", ""), Flag::bool("prev-kv", ""), Flag::int("ttl", "10", "")];
        let meant = |error| flag_meant(flags.iter(), error);
        assert_eq!(meant("unknown flag: --prefx").unwrap(), "Did you mean --prefix?");
        assert_eq!(meant("unknown shorthand flag: 'p' in -prefix").unwrap(), "Did you mean --prefix?");
        assert_eq!(meant("unknown flag: --nonsense"), None);
        let global = |line: &str| global_flag_meant(&crate::commands::program("quoratectl"), line.split(' '));
        assert_eq!(global("--debgu get a").unwrap(), "Did you mean --debug?");
        assert_eq!(global("--endpont a get b").unwrap(), "Did you mean --endpoints?");
        assert_eq!(global("--debug gte a --prefix"), None);
        let unit = "invalid argument \"5\" for \"--every\" flag: time: missing unit in duration \"5\"";
        assert_eq!(meant(unit).unwrap(), "Add a unit, for example 5s.");
    }
}
