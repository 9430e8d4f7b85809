//! Hints that depend on the command line or on the state of the cluster. Other hints are added where their error is made.
//! Only a terminal gets hints, except for the suggestion of a flag, the diagnosis of a timeout, and the correction
//! of a command that is often copied from tutorials.

use std::collections::BTreeMap;
use std::io::stderr;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_api::etcdserverpb::{MemberListRequest, RangeRequest, StatusRequest, StatusResponse};
use quorate_core::error::Error;
use quorate_member::status::{COMPACTED, Reason, is_etcd_error};
use quorate_system::argv::closest;
use tokio::time::timeout;
use tonic::Status;

use crate::cause::{Cause, probe, why_unhealthy};
use crate::client::{Client, Config, TimedOut, is_response_oversized};
use crate::commands::put;
use crate::contexts::file;
use crate::contexts::selection::{applicable, endpoint_variable};
use crate::doctor::{disk_shortage, free_space, memory_shortage};
use crate::escape;
use crate::failure::{Failure, Kind, find_source};
use crate::flags::{Args, Flag, ParseError, ValueError, Word};
use crate::global;
use crate::go::DurationError;
use crate::id;
use crate::line::definition::Argument;
use crate::line::find::equivalent;
use crate::line::{Command, Context, Program};
use crate::terminal::{self, is_read_on};

/// The timeout for contacting the cluster to improve a hint.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(2);

/// Continues a hint on the next line, below its first word.
const NEXT_LINE: &str = "\n      ";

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
pub(super) fn of_unknown_command(failure: Failure, program: &Program, words: &[Word]) -> Failure {
    let mut words = words.iter().filter_map(|word| str::from_utf8(word).ok());
    match global_flag_meant(program, words.clone()) {
        Some(flag) => suggest(failure, flag),
        None => failure.hint(words.find_map(|typed| meant(program, typed))),
    }
}

/// Adds the suggestion of a flag to a usage error that has been printed. It also appears in the log of a script.
fn suggest(failure: Failure, suggestion: String) -> Failure {
    if terminal::is_enabled() && !is_read_on(&stderr()) {
        eprintln!("{}", escape::lines(suggestion.as_str()));
    }
    failure.hint(suggestion)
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
pub(super) fn of_flag<'a>(failure: Failure, flags: impl Iterator<Item = &'a Flag>, error: &ParseError) -> Failure {
    match (flag_meant(flags, error), error) {
        (Some(flag), ParseError::Unknown(_) | ParseError::UnknownShorthand(..)) => suggest(failure, flag),
        (hint, _) => failure.hint(hint),
    }
}

fn flag_meant<'a>(flags: impl Iterator<Item = &'a Flag>, error: &ParseError) -> Option<String> {
    match error {
        ParseError::Unknown(typed) => similar_flag(flags, typed),
        // A long flag with one dash is read as a list of shorthands.
        ParseError::UnknownShorthand(_, word) => similar_flag(flags, word.split('=').next()?),
        ParseError::InvalidValue { value, reason: ValueError::Duration(DurationError::MissingUnit(_)), .. } => {
            Some(format!("Add a unit, for example {value}s."))
        }
        _ => None,
    }
}

/// Lists the output formats of `command`.
pub(super) fn of_format(command: &Command) -> String {
    let names = Vec::from_iter(command.formats.iter().map(|format| format.name())).join(", ");
    format!("For {}, --write-out takes one of: {names}.", command.name)
}

/// Suggests contexts if a connection flag in `args` conflicts with the variables of a cluster.
pub(super) fn of_conflict(args: &Args, vars: &BTreeMap<String, String>) -> Option<String> {
    let text = "To switch between clusters, save each with \"context set NAME\", and pass --context NAME.";
    let vars = applicable(args, vars);
    let conflicts = file::flags().any(|flag| args.is_given(flag.name) && vars.contains_key(&global::variable_of(flag)));
    (conflicts && endpoint_variable(&vars).is_some()).then(|| text.to_owned())
}

/// Adds advice to the `failure` of a command. This may contact the cluster.
pub(super) async fn explain(context: &Context, failure: Failure) -> Failure {
    if terminal::is_enabled()
        && let Some(correction) = of_common_mistake(context, &failure).await
    {
        return failure.remedy(correction);
    }
    let is_for_person = is_read_on(&stderr());
    match &failure.source {
        Some(status)
            if let Some(TimedOut { config, .. }) = find_source(status)
                && terminal::is_enabled() =>
        {
            // A script has chosen how long it waits, so the diagnosis may at most double that time.
            let limit = config.command_timeout.filter(|_| !is_for_person).unwrap_or(Duration::MAX);
            let causes = diagnose(config, limit.min(DIAGNOSIS_TIMEOUT)).await;
            // Some calls have a fixed timeout, such as those to the destination of `make-mirror`.
            let has_flag = config.command_timeout == Some(context.args.duration("command-timeout"));
            let raise =
                || format!("Raise --command-timeout, or run \"{} doctor\" to find the cause.", context.invocation());
            let advice = describe(context, &causes, if is_for_person { NEXT_LINE } else { " " });
            let Some(advice) = advice.or_else(|| has_flag.then(raise)) else { return failure };
            failure.remedy(advice)
        }
        Some(status) if is_for_person => {
            let hint = of_status(context, status).await;
            failure.hint(hint)
        }
        None if failure.kind == Kind::BadFeature && !context.command.formats.contains(&context.printer.format) => {
            failure.hint(of_format(context.command))
        }
        _ => failure,
    }
}

/// Says what to type instead, if `failure` comes from a time in `put --lease` or a future revision in `compaction`.
async fn of_common_mistake(context: &Context, failure: &Failure) -> Option<String> {
    let reason = failure.source.as_ref().map(|status| Reason::within(status.message()));
    match (context.command.name, reason) {
        ("put", Some(Reason::Error(Error::LeaseNotFound))) => put::ttl_instead_of_lease(&context.args),
        ("put", None) if id::lease(context.args.string("lease")).is_err() => put::ttl_instead_of_lease(&context.args),
        ("compaction", Some(Reason::Error(Error::FutureRevision))) => Some(of_future_revision(context).await),
        _ => None,
    }
}

async fn of_future_revision(context: &Context) -> String {
    let name = context.invocation();
    let Some(header) = member_status(context).await.and_then(|status| status.header) else {
        return format!("Run \"{name} status\" to see the latest revision.");
    };
    let revision = header.revision;
    let next = match context.command.name {
        "compaction" if !has_history_before(context, revision).await => "There is no history to discard.".to_owned(),
        "compaction" => format!("To discard all history before it, run \"{name} compaction {revision}\"."),
        _ => "Use that revision or an earlier one.".to_owned(),
    };
    format!("The latest revision is {revision}. {next}")
}

/// Whether an earlier revision than `revision` still exists. Assumes so if the cluster does not tell.
async fn has_history_before(context: &Context, revision: i64) -> bool {
    if revision <= 1 {
        return false;
    }
    let Some(client) = silent_client(context) else { return true };
    let request =
        RangeRequest { key: "health".into(), revision: revision - 1, count_only: true, ..RangeRequest::default() };
    let read = timeout(DIAGNOSIS_TIMEOUT, client.range(request)).await;
    !matches!(read, Ok(Err(status)) if Reason::within(status.message()) == COMPACTED)
}

/// Returns a hint for a call that has failed with `status`.
async fn of_status(context: &Context, status: &Status) -> Option<String> {
    let name = context.invocation();
    let error = match Reason::within(status.message()) {
        Reason::Error(error) => error,
        Reason::MessageTooLarge if is_response_oversized(status) => return None,
        Reason::MessageTooLarge => Error::RequestTooLarge,
        Reason::PrefixQuota => return Some(of_prefix_quota(context)),
        _ if is_etcd_error(status.message()) => return None,
        _ => return of_connection(context, status).await,
    };
    Some(match error {
        Error::NoSpace => of_no_space(context).await,
        Error::FutureRevision => of_future_revision(context).await,
        Error::MemberNotFound | Error::BadLeaderTransferee if context.command.arguments.contains(&Argument::Member) => {
            member_names(context).await
        }
        Error::RequestTooLarge => {
            "By default, requests are limited to 1.5 MiB by the server and to 2 MiB by this client. Both have a \
             --max-request-bytes flag. Consider storing large values elsewhere and keeping only a reference in the cluster."
                .to_owned()
        }
        Error::Compacted { .. } => match context.command.name {
            "get" => "That revision has been compacted. Omit --rev to read the current data.",
            "compaction" => "No action is needed, because the history before this revision is already compacted.",
            "make-mirror" => "That revision has been compacted. Omit --rev to copy all keys and then follow changes.",
            _ => return None,
        }
        .to_owned(),
        Error::UserEmpty if context.command.name == "make-mirror" => {
            "Authentication is enabled. Log in with --user NAME at the source, and --dest-user NAME at the destination.".to_owned()
        }
        Error::AuthFailed if context.command.name == "make-mirror" => {
            "Check the login at the source, and --dest-user and --dest-password at the destination.".to_owned()
        }
        Error::UserEmpty => "Authentication is enabled. Log in with --user NAME.".to_owned(),
        Error::AuthFailed => match context.target.of_login() {
            Some(name) => format!(
                "Check the user and the password of the context {name}. To change them, run \"context set {name}\"."
            ),
            None => "Check --user and --password.".to_owned(),
        },
        Error::PermissionDenied => "To see a user's permissions, run \"user get NAME --detail\" as root.".to_owned(),
        Error::Unhealthy if context.command.first_word() == "member" => format!(
            "Too few voters are known to be connected for this change. That is normal for some seconds after a start or an \
             election, so try again. If it persists, run \"{name} doctor\"."
        ),
        Error::NotEnoughStarted => {
            "The change would leave no quorum of started members. First start or remove the members that \"member list\" shows \
             as unstarted."
                .to_owned()
        }
        _ if is_etcd_error(status.message()) => return None,
        _ => of_connection(context, status).await?,
    })
}

async fn of_no_space(context: &Context) -> String {
    let status = member_status(context).await.unwrap_or_default();
    let name = context.invocation();
    if let Some(shortage) = memory_shortage(&status) {
        return format!("The member is {shortage}: {}.", quorate_doctor::cause::SHRINK_INDEX);
    }
    if let Some(shortage) = disk_shortage(&status) {
        return format!("The member is {shortage}. Run \"{name} doctor\" to check the other members.");
    }
    if let Some(cause) = status.errors.iter().find_map(|error| Cause::of_cluster_error(error)) {
        return format!("The cluster {}. Run \"{name} doctor\" to check the members.", cause.problem);
    }
    format!(
        "The storage quota is exhausted. To raise it, run \"{name} config set quota-backend-bytes=SIZE\". To free \
         space, run these commands in order: {}. \"{name} reclaim\" performs the steps after del. To see which keys use \
         the space, run \"{name} usage\".",
        free_space(status.header.map(|header| header.revision))
    )
}

fn of_prefix_quota(context: &Context) -> String {
    let name = context.invocation();
    let raise = format!("To raise the limit, run \"{name} quota set\".");
    match context.command.name {
        "undo" => format!("{raise} Then repeat this command. Do not compact, because undo needs the history."),
        _ => format!(
            "Deleted keys and old revisions count until they are compacted. To see which keys use the space, run \
             \"{name} usage PREFIX\". {raise}"
        ),
    }
}

/// Returns a hint for an error that the endpoint or the network may have caused.
async fn of_connection(context: &Context, status: &Status) -> Option<String> {
    let config = config(context, false)?;
    let mut causes = diagnose(&config, DIAGNOSIS_TIMEOUT).await;
    // The endpoint accepts connections, but its reply may still show what is wrong.
    if let ([endpoint], true) = (&config.endpoints[..], causes.is_empty()) {
        causes.extend(Cause::of_reply(status.message()).map(|cause| (endpoint.clone(), cause)));
    }
    describe(context, &causes, NEXT_LINE)
}

/// Returns the endpoints that turn out to be unusable within `limit`, each with its diagnosis.
async fn diagnose(config: &Config, limit: Duration) -> Vec<(String, Cause)> {
    // A probe explains a silent endpoint only after its dial timeout.
    let config = &Config { dial_timeout: config.dial_timeout.min(DIAGNOSIS_TIMEOUT / 2), ..config.clone() };
    let probes = config.endpoints.iter().map(|endpoint| async move {
        let cause = match probe(config, endpoint).await {
            Ok(()) => why_unhealthy(config, endpoint).await?,
            Err(cause) => cause,
        };
        Some((endpoint.clone(), cause))
    });
    let results = join_all(probes.map(|probe| timeout(limit, probe))).await;
    results.into_iter().filter_map(|result| result.ok().flatten()).collect()
}

/// Joins a sentence for each of the `causes` and one about the context, or returns `None` if there are no causes.
fn describe(context: &Context, causes: &[(String, Cause)], separator: &str) -> Option<String> {
    let sentences = causes.iter().map(|(endpoint, cause)| escape::name(format!("{endpoint} {cause}.")));
    // The endpoints may be those of the mirror's destination, which no context describes.
    let origin = context.target.explain().filter(|_| context.command.name != "make-mirror");
    (!causes.is_empty()).then(|| Vec::from_iter(sentences.chain(origin)).join(separator))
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

/// Returns a client with the command's login, whose failures are not logged.
fn silent_client(context: &Context) -> Option<Client> {
    Some(Client::create(config(context, true)?).ok()?.silent())
}

/// Lists the members by name, for an argument that names none of them.
async fn member_names(context: &Context) -> String {
    let listed = async {
        let client = silent_client(context)?;
        timeout(DIAGNOSIS_TIMEOUT, client.member_list(MemberListRequest { linearizable: false })).await.ok()?.ok()
    };
    let Some(mut list) = listed.await else {
        return format!("Run \"{} member list\" for the members' names and IDs.", context.invocation());
    };
    list.members.sort_by(|a, b| a.name.cmp(&b.name));
    let names = list.members.iter().map(|member| match (escape::name(&member.name).as_str(), member.is_learner) {
        ("", _) => format!("{:x} (not started, so it has no name yet)", member.id),
        (name, true) => format!("{name} (a learner)"),
        (name, false) => name.to_owned(),
    });
    format!("The members are {}.", Vec::from_iter(names).join(", "))
}

/// The status of one member, or `None` if the cluster does not respond in time.
async fn member_status(context: &Context) -> Option<StatusResponse> {
    let client = silent_client(context)?;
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
        let flags = [Flag::bool("prefix", ""), Flag::bool("prev-kv", ""), Flag::duration("every", "1h", "")];
        let meant = |word: &str| flag_meant(flags.iter(), &Args::parse(&flags, &[word]).unwrap_err());
        assert_eq!(meant("--prefx").unwrap(), "Did you mean --prefix?");
        assert_eq!(meant("-prefix").unwrap(), "Did you mean --prefix?");
        assert_eq!(meant("--nonsense"), None);
        let global = |line: &str| global_flag_meant(&crate::commands::program("quoratectl"), line.split(' '));
        assert_eq!(global("--debgu get a").unwrap(), "Did you mean --debug?");
        assert_eq!(global("--endpont a get b").unwrap(), "Did you mean --endpoints?");
        assert_eq!(global("--debug gte a --prefix"), None);
        assert_eq!(meant("--every=5").unwrap(), "Add a unit, for example 5s.");
    }
}
