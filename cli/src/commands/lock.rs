//! `lock` and `elect`.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::process::Stdio;
use std::sync::Arc;

use bytes::Bytes;
use quorate_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_api::etcdserverpb::{RangeRequest, RangeResponse, WatchCreateRequest};
use tokio::signal::unix::SignalKind;

use crate::child::{exit_code, exit_text, start_text};
use crate::client::Client;
use crate::commands::{Context, Tool};
use crate::escape;
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::session::{QueueEntry, Session, read};
use crate::signals::interrupted;
use crate::terminal::{self, Colour};
use crate::watcher::Watcher;

pub(super) const LOCK_FLAGS: &[Flag] = &[Flag::int("ttl", "10", "TTL of the lock's lease, in seconds")];
pub(super) const ELECT_FLAGS: &[Flag] = &[Flag::bool("listen", "observe the election instead of campaigning").or('l')];

/// The session's TTL in an election, in seconds.
const ELECTION_TTL: i64 = 60;

/// `lock`. A command that runs under the lock inherits stdin, except under the name etcdctl, which gives it no stdin.
pub(super) async fn lock(context: &Context) -> Result<()> {
    let Some((name, exec)) = context.args.words().split_first() else {
        return Err(Failure::bad_args("lock takes a lock name argument and an optional command to execute"));
    };
    let client = Arc::new(context.client()?);
    let session = Session::open(client.clone(), context.args.int("ttl")).await?;
    let mut interrupted = Box::pin(interrupted()?);
    let entry = match acquire(&client, &session, name, b"", &mut interrupted).await {
        Ok(entry) => entry,
        Err(failure) => return session.close().await.and(Err(failure)),
    };
    let held = match exec.split_first() {
        None => match context.printer.show(&client.range(read(&entry.key)).await?) {
            Ok(()) => hold(&session, interrupted).await,
            failed => failed,
        },
        Some((program, args)) => {
            let stdin = if context.program.tool == Tool::Etcdctl { Stdio::null() } else { Stdio::inherit() };
            let running = context
                .target
                .child(&context.args, &context.vars, OsStr::from_bytes(program))
                .args(args.iter().map(|word| OsStr::from_bytes(word)))
                .env("ETCD_LOCK_KEY", OsStr::from_bytes(&entry.key))
                .env("ETCD_LOCK_REV", entry.revision.to_string())
                .stdin(stdin)
                .status();
            match warn_if_lost(&session, name, program, running).await {
                Ok(status) if status.success() => Ok(()),
                Ok(status) => Err(Failure { code: exit_code(status), message: Some(exit_text(status)) }),
                Err(error) => Err(Failure::error(start_text(&String::from_utf8_lossy(program), &error))),
            }
        }
    };
    let closed = session.close().await;
    held.and(closed)
}

/// Waits for `program` to exit. Warns if the lock is lost in the meantime, because the exit status does not show that.
async fn warn_if_lost<T>(session: &Session, name: &[u8], program: &[u8], running: impl Future<Output = T>) -> T {
    let mut running = std::pin::pin!(running);
    tokio::select! {
        biased;
        ended = &mut running => return ended,
        () = session.lost(), if terminal::is_enabled() => {}
    }
    let (name, program) = (escape::name(name), escape::name(program));
    let text = format!(
        "the lease of lock {name} has expired: another client can acquire the lock while {program} is still running"
    );
    Colour::Red.report("Warning:", &text);
    running.await
}

/// Joins the queue for `name` and waits until its entry is the oldest.
async fn acquire(
    client: &Arc<Client>,
    session: &Session,
    name: &[u8],
    value: &[u8],
    interrupted: impl Future<Output = SignalKind>,
) -> Result<QueueEntry> {
    let acquired = async {
        let entry = QueueEntry::join(client, session, name, value).await?;
        entry.wait_until_oldest(client).await?;
        Ok(entry)
    };
    tokio::select! {
        entry = acquired => entry,
        () = session.lost() => Err(Failure::error("session expired")),
        _ = interrupted => Err(Failure::error("context canceled")),
    }
}

/// Keeps the session until a signal arrives.
async fn hold(session: &Session, interrupted: impl Future<Output = SignalKind>) -> Result<()> {
    tokio::select! {
        _ = interrupted => Ok(()),
        () = session.lost() => Err(Failure::error("session expired")),
    }
}

/// `elect`.
pub(super) async fn elect(context: &Context) -> Result<()> {
    let listen = context.args.bool("listen");
    match context.args.words() {
        [name] if listen => observe(context, name).await,
        [_] => Err(Failure::bad_args("no proposal argument but -l not set")),
        [_, _] if listen => Err(Failure::bad_args("proposal given but -l is set")),
        [name, proposal] => campaign(context, name, proposal).await,
        _ => Err(Failure::bad_args("elect takes one election name argument and an optional proposal argument")),
    }
}

async fn campaign(context: &Context, name: &[u8], proposal: &[u8]) -> Result<()> {
    let client = Arc::new(context.client()?);
    let session = Session::open(client.clone(), ELECTION_TTL).await?;
    let mut interrupted = Box::pin(interrupted()?);
    let led = match acquire(&client, &session, name, proposal, &mut interrupted).await {
        Ok(entry) => match context.printer.show(&client.range(read(&entry.key)).await?) {
            Ok(()) => hold(&session, interrupted).await,
            failed => failed,
        },
        Err(failure) => Err(failure),
    };
    let closed = session.close().await;
    led.and(closed)
}

/// Prints the leader, which is the election's oldest key, whenever it changes or is written. Runs until interrupted.
async fn observe(context: &Context, name: &[u8]) -> Result<()> {
    let client = Arc::new(context.client()?);
    let (key, range_end) = (Bytes::from([name, b"/"].concat()), Bytes::from([name, b"0"].concat()));
    let oldest = RangeRequest {
        key: key.clone(),
        range_end: range_end.clone(),
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..Default::default()
    };
    let first = client.range(oldest.clone()).await?;
    let start_revision = first.header.as_ref().map_or(0, |h| h.revision) + 1;
    let (watcher, mut changes) = Watcher::start(client.clone());
    watcher.create(WatchCreateRequest { key, range_end, start_revision, ..Default::default() }).await;
    let mut shown = show_leader(context, first, 0)?;
    let mut interrupted = Box::pin(interrupted()?);
    loop {
        tokio::select! {
            change = changes.recv() => match change {
                Some((_, response)) if !response.canceled => {
                    shown = show_leader(context, client.range(oldest.clone()).await?, shown)?;
                }
                _ => return Err(Failure::error("elect: observer lost")),
            },
            _ = &mut interrupted => return Ok(()),
        }
    }
}

/// Prints the leader unless its revision is `shown`. Returns the revision that was printed last.
fn show_leader(context: &Context, response: RangeResponse, shown: i64) -> Result<i64> {
    let revision = response.kvs.first().map_or(shown, |kv| kv.mod_revision);
    if revision != shown {
        context.printer.show(&response)?;
    }
    Ok(revision)
}
