//! `lock` and `elect`.

mod program;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_api::etcdserverpb::{RangeResponse, WatchCreateRequest};
use quorate_api::mvccpb::KeyValue;
use signal_hook::consts::SIGWINCH;
use tokio::time::timeout;

use self::program::Held;
use crate::client::Client;
use crate::failure::{Failure, Kind, Result};
use crate::flags::Flag;
use crate::go;
use crate::line::Context;
use crate::options::condition::quote_start;
use crate::options::seconds;
use crate::session::{Loss, QueueEntry, Session, oldest, read};
use crate::signals::{self, interrupted};
use crate::terminal::may_show_values;
use crate::tool::Tool;
use crate::watcher::Watcher;

pub(super) const LOCK_FLAGS: &[Flag] = &[Flag::int("ttl", "10", "TTL of the lock's lease, in seconds")];
/// The default outlasts an election of 10 s, which is the longest with an election timeout of 5 s and no split vote.
const TTL: Flag = Flag::string("ttl", "15", "TTL of the lock's lease, in seconds or as a time such as 2m");
const WAIT: Flag = Flag::string("wait", "", "exit with 11 if the lock is not free within this time (0 means at once)");
/// The flags of `lock` under the name quoratectl.
pub(super) const LOCK_OWN_FLAGS: &[Flag] = &[TTL, WAIT];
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
    let args = &context.args;
    let ttl = if context.program.tool == Tool::Etcdctl { args.int(TTL.name) } else { seconds::ttl(args, TTL.name)? };
    let wait = args.is_given(WAIT.name).then(|| seconds::duration(args, WAIT.name)).transpose()?;
    let client = Arc::new(context.client()?);
    let session = Session::open(client.clone(), ttl).await?;
    let candidate = Candidate { client: &client, session: &session, name, wait };
    let held = async {
        if exec.is_empty() {
            return candidate.hold(context, b"").await;
        }
        let mut signals = signals::each().map_err(Failure::error)?;
        let owner = if context.program.tool == Tool::Quoratectl { owner() } else { String::new() };
        let interrupted = async { while signals.recv().await == Some(SIGWINCH) {} };
        let entry = candidate.acquire(owner.as_bytes(), interrupted).await?;
        Held { context, client: &client, session: &session, claim: &entry.claim }.run(exec, &mut signals).await
    };
    held.await.and(session.close().await)
}

/// Returns the value of the lock's key, which tells other clients who holds the lock.
fn owner() -> String {
    format!("process {} on {}", std::process::id(), quorate_system::platform::host_name())
}

/// Whether `value` has the form of [`owner`]. Any other value under the lock's name could be a secret.
fn is_owner(value: &[u8]) -> bool {
    let words = Vec::from_iter(value.split(u8::is_ascii_whitespace));
    matches!(words[..], [b"process", id, b"on", _] if id.iter().all(u8::is_ascii_digit))
}

/// A session that competes for the lock or the election `name`.
struct Candidate<'a> {
    client: &'a Client,
    session: &'a Session,
    name: &'a [u8],
    /// The longest wait in the queue.
    wait: Option<Duration>,
}

impl Candidate<'_> {
    /// Joins the queue, and waits until its entry is the oldest.
    async fn acquire(&self, value: &[u8], interrupted: impl Future) -> Result<QueueEntry> {
        let acquired = async {
            let entry = QueueEntry::join(self.session, self.name, value).await?;
            match timeout(self.wait.unwrap_or(Duration::MAX), entry.wait_until_oldest(self.session)).await {
                Ok(waited) => waited?,
                // The time may also have run out during a call, so only the cluster knows whether the lock is held.
                Err(_) => match entry.holder(self.client).await? {
                    Some(holder) if holder.create_revision < entry.claim.revision => return Err(still_locked(&holder)),
                    Some(holder) if holder.key == entry.claim.key => {}
                    _ => return Err(Failure::error(EXPIRED)),
                },
            }
            Ok(entry)
        };
        tokio::select! {
            entry = acquired => entry,
            _ = self.session.lost(None) => Err(Failure::error(EXPIRED)),
            _ = interrupted => Err(Failure::error("context canceled")),
        }
    }

    /// Waits for its turn, prints its key, and keeps that until a signal arrives.
    async fn hold(&self, context: &Context, value: &[u8]) -> Result<()> {
        let mut interrupted = Box::pin(interrupted()?);
        let claim = self.acquire(value, &mut interrupted).await?.claim;
        let shown = async {
            let response = self.session.across_failover(|| self.client.range(read(&claim.key))).await?;
            context.printer.show(&response)?;
            std::future::pending().await
        };
        // etcdctl keeps running without its key.
        let watched = (context.program.tool != Tool::Etcdctl).then_some(&claim);
        tokio::select! {
            biased;
            loss = self.session.lost(watched) => Err(Failure::error(match loss {
                Loss::Key => format!("{EXPIRED}: {loss}, so another client may have taken over"),
                Loss::NotRenewed | Loss::Ended => EXPIRED.to_owned(),
            })),
            failed = shown => failed,
            _ = interrupted => Ok(()),
        }
    }
}

fn still_locked(holder: &KeyValue) -> Failure {
    let is_shown = is_owner(&holder.value) || !holder.value.is_empty() && may_show_values();
    let owner = if is_shown { format!("{}, with ", quote_start(&holder.value)) } else { String::new() };
    Failure::new(
        Kind::StillLocked,
        format!(
            "the lock is still held by {owner}the key {} and the lease {:016x}",
            go::quote(&holder.key),
            holder.lease
        ),
    )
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
    let led = Candidate { client: &client, session: &session, name, wait: None }.hold(context, proposal).await;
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
