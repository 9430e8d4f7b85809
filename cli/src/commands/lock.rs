//! `lock` and `elect`.

mod program;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_api::etcdserverpb::{RangeResponse, WatchCreateRequest};
use quorate_api::mvccpb::KeyValue;
use tokio::time::timeout;

use self::program::Held;
use crate::client::Client;
use crate::commands::condition::quote_start;
use crate::commands::definition::joined;
use crate::commands::{Context, Tool};
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::go;
use crate::session::{QueueEntry, Session, oldest, read};
use crate::signals::{self, interrupted};
use crate::watcher::Watcher;

pub(super) const LOCK_FLAGS: &[Flag] = &[Flag::int("ttl", "10", "TTL of the lock's lease, in seconds")];
const WAIT: Flag =
    Flag::duration("wait", "", "exit with 11 if the lock is not free within this time (0s means at once)");
/// The flags of `lock` under the name quoratectl.
pub(super) const LOCK_OWN_FLAGS: &[Flag] = &joined::<{ LOCK_FLAGS.len() + 1 }>(LOCK_FLAGS, &[WAIT]);
pub(super) const ELECT_FLAGS: &[Flag] = &[Flag::bool("listen", "observe the election instead of campaigning").or('l')];

/// The session's TTL in an election, in seconds.
const ELECTION_TTL: i64 = 60;
/// etcdctl's message for a lost lease.
const EXPIRED: &str = "session expired";

/// `lock`. A command that runs under the lock inherits stdin, except under the name etcdctl, which gives it no stdin.
pub(super) async fn lock(context: &Context) -> Result<()> {
    let Some((name, exec)) = context.args.words().split_first() else {
        return Err(Failure::bad_args("lock takes a lock name argument and an optional command to execute"));
    };
    let client = Arc::new(context.client()?);
    let session = Session::open(client.clone(), context.args.int("ttl")).await?;
    let held = async {
        if exec.is_empty() {
            return hold(context, &client, &session, name, b"").await;
        }
        let mut signals = signals::each()?;
        let owner = if context.program.tool == Tool::Quoratectl { owner() } else { String::new() };
        let entry = acquire(context, &client, &session, name, owner.as_bytes(), signals.recv()).await?;
        Held { context, client: &client, session: &session, entry: &entry }.run(exec, &mut signals).await
    };
    held.await.and(session.close().await)
}

/// Returns the value of the lock's key, which tells other clients who holds the lock.
fn owner() -> String {
    format!("process {} on {}", std::process::id(), quorate_system::platform::host_name())
}

/// Joins the queue for `name` and waits until its entry is the oldest, or until `--wait` has passed.
async fn acquire(
    context: &Context,
    client: &Arc<Client>,
    session: &Session,
    name: &[u8],
    value: &[u8],
    interrupted: impl Future,
) -> Result<QueueEntry> {
    let acquired = async {
        let entry = QueueEntry::join(client, session, name, value).await?;
        let limit = context.args.is_given(WAIT.name).then(|| context.args.duration(WAIT.name));
        match timeout(limit.unwrap_or(Duration::MAX), entry.wait_until_oldest(client)).await {
            Ok(waited) => waited?,
            // The time may also have run out during a call, so only the cluster knows whether the lock is held.
            Err(_) => match entry.holder(client).await? {
                Some(holder) if holder.create_revision < entry.revision => return Err(still_locked(&holder)),
                Some(holder) if holder.key == entry.key => {}
                _ => return Err(Failure::error(EXPIRED)),
            },
        }
        Ok(entry)
    };
    tokio::select! {
        entry = acquired => entry,
        () = session.lost() => Err(Failure::error(EXPIRED)),
        _ = interrupted => Err(Failure::error("context canceled")),
    }
}

fn still_locked(holder: &KeyValue) -> Failure {
    let owner = if holder.value.is_empty() { String::new() } else { format!("{}, with ", quote_start(&holder.value)) };
    Failure::still_locked(format!(
        "the lock is still held by {owner}the key {} and the lease {:016x}",
        go::quote(&holder.key),
        holder.lease
    ))
}

/// Waits for its turn in the queue for `name`, prints its key, and keeps that until a signal arrives.
async fn hold(context: &Context, client: &Arc<Client>, session: &Session, name: &[u8], value: &[u8]) -> Result<()> {
    let mut interrupted = Box::pin(interrupted()?);
    let entry = acquire(context, client, session, name, value, &mut interrupted).await?;
    let shown = async { context.printer.show(&client.range(read(&entry.key)).await?) };
    let deleted = async {
        shown.await?;
        // etcdctl keeps running without its key.
        if context.program.tool == Tool::Etcdctl {
            std::future::pending::<()>().await;
        }
        entry.deleted(client).await;
        Err(Failure::error(format!("{EXPIRED}: the key was deleted, so another client may have taken over")))
    };
    tokio::select! {
        biased;
        () = session.lost() => Err(Failure::error(EXPIRED)),
        failed = deleted => failed,
        _ = interrupted => Ok(()),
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
    let led = hold(context, &client, &session, name, proposal).await;
    led.and(session.close().await)
}

/// Prints the leader, which is the election's oldest key, whenever it changes or is written. Runs until interrupted.
async fn observe(context: &Context, name: &[u8]) -> Result<()> {
    let client = Arc::new(context.client()?);
    let (key, range_end) = (Bytes::from([name, b"/"].concat()), Bytes::from([name, b"0"].concat()));
    let oldest = oldest(key.clone(), range_end.clone());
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
