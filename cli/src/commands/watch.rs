//! `watch`, for one watch from the command line or for many from stdin.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::sync::Arc;

use bytes::Bytes;
use quorate_api::etcdserverpb::{WatchCreateRequest, WatchResponse};
use quorate_api::mvccpb::Event;
use quorate_core::error::Error;
use quorate_member::status::COMPACTED;
use tokio::sync::mpsc;

use crate::child::{exit_text, start_text};
use crate::failure::{Failure, Result};
use crate::flags::{Args, Flag};
use crate::key_range::prefix_range;
use crate::line::Context;
use crate::line::definition::joined;
use crate::options::values::{DECODE, Decoder, MANAGED_FIELDS};
use crate::print::{WatchEvents, type_name, write_stdout};
use crate::script::{self, INPUT_MAX, Script};
use crate::tool::Tool;
use crate::watcher::{Watcher, is_compacted};
use crate::{go, words};

/// The flags of one watch.
const FLAGS: &[Flag] = &[
    Flag::bool("interactive", "read watch commands from stdin").or('i'),
    Flag::bool("prefix", "watch all keys with the given prefix"),
    Flag::bool("prev-kv", "show the previous key-value pair with each event"),
    Flag::bool("progress-notify", "request periodic progress notifications from the server"),
    Flag::int("rev", "0", "revision to start at (0 watches only new changes)"),
];

pub(super) const COMMAND_FLAGS: &[Flag] = &joined::<{ FLAGS.len() + 2 }>(FLAGS, &[DECODE, MANAGED_FIELDS]);

pub(super) const NOTES: &str = r#"A command after -- runs for each event, with the variables ETCD_WATCH_REVISION, ETCD_WATCH_EVENT_TYPE,
ETCD_WATCH_KEY and ETCD_WATCH_VALUE. As in etcdctl, the last three are in double quotes, with Go's
escapes such as \n and \xff. In a UTF-8 locale, this removes the quotes and decodes the escapes:
  quoratectl watch app/motd -- bash -c '
    text=${ETCD_WATCH_VALUE#?}; text=${text%?}; printf -- "${text//%/%%}\n"'
"#;

/// A watch, and the command to run for each of its events.
#[derive(Clone, Debug, PartialEq)]
struct Wanted {
    request: WatchCreateRequest,
    exec: Vec<OsString>,
}

/// `watch`.
pub(super) async fn watch(context: &Context) -> Result<()> {
    let interactive = context.args.bool("interactive");
    let wanted = match interactive {
        true if context.program.tool == Tool::Quoratectl && has_own_watch(&context.args) => {
            return Err(Failure::bad_args(
                "with --interactive, give the keys, flags and program of each watch on its line",
            ));
        }
        true => None,
        false => Some(wanted(&context.args, &context.vars).map_err(Failure::bad_args)?),
    };
    let decoder = Decoder::new(context)?;
    let (watcher, mut responses) = Watcher::start(Arc::new(context.client()?));
    let mut execs = Vec::new();
    if let Some(wanted) = wanted {
        watcher.create(wanted.request).await;
        execs.push(wanted.exec);
    }
    let mut lines = interactive.then(read_stdin);
    loop {
        tokio::select! {
            line = next_line(&mut lines) => match line {
                Some(line) => command(context, &watcher, &mut execs, &line?).await?,
                None => return Err(Failure::invalid_input("error reading watch request line: EOF")),
            },
            response = responses.recv() => match response {
                Some((number, response)) => {
                    let canceled = response.canceled;
                    show(context, decoder, response, &execs[number]).await?;
                    if canceled && !interactive {
                        return Err(Failure::interrupted("watch is canceled by the server"));
                    }
                }
                None => return Err(Failure::interrupted("watch is canceled by the server")),
            },
        }
    }
}

/// Whether the command line describes a watch, which `--interactive` ignores.
fn has_own_watch(args: &Args) -> bool {
    !args.words().is_empty() || FLAGS.iter().any(|flag| flag.name != "interactive" && args.is_given(flag.name))
}

/// Reads lines from stdin on a dedicated thread, because reading stdin blocks.
fn read_stdin() -> mpsc::Receiver<Result<Vec<u8>>> {
    let (sender, receiver) = mpsc::channel(1);
    std::thread::spawn(move || {
        let mut script = Script::on_stdin(INPUT_MAX);
        loop {
            // The input may be endless, so the limit applies to each line.
            script.reset_limit();
            let line = script.line();
            let has_failed = line.is_err();
            if line.as_ref().is_ok_and(Vec::is_empty) || sender.blocking_send(line).is_err() || has_failed {
                return;
            }
        }
    });
    receiver
}

async fn next_line(lines: &mut Option<mpsc::Receiver<Result<Vec<u8>>>>) -> Option<Result<Vec<u8>>> {
    match lines {
        Some(lines) => lines.recv().await,
        None => std::future::pending().await,
    }
}

/// Carries out a line of `watch -i`. As in etcdctl, a syntax error ends the program, and other mistakes are reported.
async fn command(context: &Context, watcher: &Watcher, execs: &mut Vec<Vec<OsString>>, bytes: &[u8]) -> Result<()> {
    let bytes = bytes.strip_suffix(b"\n").unwrap_or(bytes);
    let words = words::split(bytes).map_err(|error| Failure::invalid_input(error.to_string()))?;
    let line = script::shown(bytes);
    let has_key_variable = context.vars.get("ETCDCTL_WATCH_KEY").is_some_and(|key| !key.is_empty());
    match words.first().map(Vec::as_slice) {
        None => eprintln!("Invalid command: {line} (watch and progress supported)"),
        Some(b"progress") => watcher.progress().await,
        Some(b"watch") if words.len() < 2 && !has_key_variable => {
            eprintln!("Invalid command {line} (command type or key is not provided)");
        }
        Some(b"watch") => {
            let args = Args::parse(FLAGS, &words[1..]).map_err(Failure::bad_args)?;
            let (keys, exec) = args.split_at_dash();
            if keys.len() > 2 {
                return Err(Failure::bad_args("bad number of arguments (found more than a key and a range end)"));
            }
            let lacks_only_the_key = keys.is_empty() && !has_key_variable && exec.is_some_and(|exec| !exec.is_empty());
            match wanted(&args, &context.vars) {
                Ok(wanted) => {
                    execs.push(wanted.exec);
                    watcher.create(wanted.request).await;
                }
                Err(why) if why == Misuse::PrefixWithEnd || lacks_only_the_key => {
                    eprintln!("Invalid command {line} ({why})");
                }
                Err(why) => return Err(Failure::bad_args(why)),
            }
        }
        Some(_) => eprintln!("Invalid command {line} (only support watch)"),
    }
    Ok(())
}

/// Why the arguments do not describe a watch. The messages are etcdctl's.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Misuse {
    #[error("bad number of arguments (found separator --, but no commands)")]
    NoProgram,
    #[error("ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={}", go::quote(.0.as_bytes()))]
    EndWithoutKey(String),
    #[error("bad number of arguments")]
    NoKey,
    #[error("bad number of arguments (found conflicting environment key)")]
    TwoKeys,
    #[error("`range_end` and `--prefix` are mutually exclusive")]
    PrefixWithEnd,
}

/// Builds the watch from the arguments and the environment.
fn wanted(args: &Args, vars: &BTreeMap<String, String>) -> std::result::Result<Wanted, Misuse> {
    let var = |name: &str| vars.get(name).map_or("", String::as_str);
    let (env_key, env_end) = (var("ETCDCTL_WATCH_KEY"), var("ETCDCTL_WATCH_RANGE_END"));
    let (words, exec) = args.split_at_dash();
    if exec.is_some_and(<[_]>::is_empty) {
        return Err(Misuse::NoProgram);
    }
    if env_key.is_empty() && !env_end.is_empty() {
        return Err(Misuse::EndWithoutKey(env_end.to_owned()));
    }
    let (key, end) = match words {
        [] if !env_key.is_empty() => (env_key.as_bytes(), env_end.as_bytes()),
        [] => return Err(Misuse::NoKey),
        _ if !env_key.is_empty() => return Err(Misuse::TwoKeys),
        [key] => (key.as_slice(), &b""[..]),
        [key, end, ..] => (key.as_slice(), end.as_slice()),
    };
    let (key, range_end) = match args.bool("prefix") {
        true if words.len() == 2 || !end.is_empty() => return Err(Misuse::PrefixWithEnd),
        true => prefix_range(key),
        false => (Bytes::copy_from_slice(key), Bytes::copy_from_slice(end)),
    };
    let request = WatchCreateRequest {
        key,
        range_end,
        start_revision: args.int("rev"),
        progress_notify: args.bool("progress-notify"),
        prev_kv: args.bool("prev-kv"),
        ..WatchCreateRequest::default()
    };
    let exec = exec.unwrap_or_default().iter().cloned().map(OsString::from_vec).collect();
    Ok(Wanted { request, exec })
}

async fn show(context: &Context, decoder: Decoder, response: WatchResponse, exec: &[OsString]) -> Result<()> {
    if response.canceled {
        let reason = match (response.cancel_reason.as_str(), response.compact_revision) {
            ("", 0) => Error::FutureRevision.to_string(),
            _ if is_compacted(&response) => COMPACTED.to_string(),
            (reason, _) => reason.to_owned(),
        };
        eprintln!("watch was canceled ({reason})");
    }
    let revision = response.header.as_ref().map_or(0, |h| h.revision);
    let quiet = response.events.is_empty() && !response.canceled && !response.created;
    if quiet && response.compact_revision == 0 && revision != 0 {
        write_stdout(format!("progress notify: {revision}\n").as_bytes())?;
    }
    // The user's command gets the original values.
    let events = if exec.is_empty() { Vec::new() } else { response.events.clone() };
    let mut response = WatchEvents(response);
    decoder
        .replace(response.0.events.iter_mut().flat_map(|event| event.kv.iter_mut().chain(&mut event.prev_kv)), false);
    context.printer.show(&response)?;
    if let Some((program, args)) = exec.split_first() {
        for event in &events {
            run(context, program, args, exec, revision, event).await?;
        }
    }
    Ok(())
}

/// Runs the user's command for one event, and passes the event in environment variables.
async fn run(
    context: &Context,
    program: &OsStr,
    args: &[OsString],
    exec: &[OsString],
    revision: i64,
    event: &Event,
) -> Result<()> {
    let kv = event.kv.clone().unwrap_or_default();
    let status = context
        .target
        .child(&context.args, &context.vars, program)
        .args(args)
        .env("ETCD_WATCH_REVISION", revision.to_string())
        .env("ETCD_WATCH_EVENT_TYPE", go::quote(type_name(event).as_bytes()))
        .env("ETCD_WATCH_KEY", go::quote(&kv.key))
        .env("ETCD_WATCH_VALUE", go::quote(&kv.value))
        .status()
        .await;
    let error = match status {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => exit_text(status),
        Err(error) => start_text(&program.to_string_lossy(), &error),
    };
    let exec: Vec<String> = exec.iter().map(|word| go::quote(word.as_bytes())).collect();
    eprintln!("command [{}] error ({error})", exec.join(" "));
    Err(Failure::silent(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(words: &[&str], vars: &[(&str, &str)]) -> Result<Wanted> {
        let words: Vec<String> = words.iter().map(|w| (*w).to_owned()).collect();
        let vars = vars.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        wanted(&Args::parse(FLAGS, &words).unwrap(), &vars).map_err(Failure::bad_args)
    }

    #[test]
    fn keys_come_from_arguments_or_environment() {
        let keys = |w: Wanted| (w.request.key.to_vec(), w.request.range_end.to_vec(), w.exec);
        let none: Vec<OsString> = vec![];
        assert_eq!(keys(parse(&["a"], &[]).unwrap()), (b"a".to_vec(), vec![], none.clone()));
        let echo = vec![OsString::from("echo"), OsString::from("--rev")];
        let found = parse(&["a", "b", "--rev", "3", "--", "echo", "--rev"], &[]).unwrap();
        assert_eq!(found.request.start_revision, 3);
        assert_eq!(keys(found), (b"a".to_vec(), b"b".to_vec(), echo.clone()));
        let vars = [("ETCDCTL_WATCH_KEY", "k"), ("ETCDCTL_WATCH_RANGE_END", "z")];
        assert_eq!(keys(parse(&["--", "echo", "--rev"], &vars).unwrap()), (b"k".to_vec(), b"z".to_vec(), echo));
        assert_eq!(keys(parse(&["", "--prefix"], &[]).unwrap()), (vec![0], vec![0], none));
    }

    #[test]
    fn keys_from_both_or_neither_are_refused() {
        let message = |words: &[&str], vars: &[(&str, &str)]| parse(words, vars).unwrap_err().message.unwrap();
        assert_eq!(message(&[], &[]), "bad number of arguments");
        let conflict = "bad number of arguments (found conflicting environment key)";
        assert_eq!(message(&["x"], &[("ETCDCTL_WATCH_KEY", "k")]), conflict);
        let end = r#"ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END="z""#;
        assert_eq!(message(&["x"], &[("ETCDCTL_WATCH_RANGE_END", "z")]), end);
    }
}
