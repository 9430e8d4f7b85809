//! Restores an earlier state into the running cluster, while members are killed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use prost::Message;
use quorate_api::quorate::restore::v1::{
    BeginRestoreRequest, CommitRestoreRequest, Phase, RestoreResponse, RestoreStatusRequest, StageRestoreRequest,
};
use quorate_core::format::codec;
use quorate_core::request::{KeyRange, Lease, RangeRequest};
use quorate_core::restore::{Chunk, Item};
use quorate_core::{Revision, Ttl};
use quorate_jepsen::history::{Backup, Op, Response};
use quorate_jepsen::wire;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::record::Event;
use crate::run::client::{Client, TIMEOUT};
use crate::run::cluster::Cluster;
use crate::run::connection::Connection;
use crate::run::nemesis::RECOVERY_MAX;

const BEGIN: &str = "/quorate.restore.v1.Restore/BeginRestore";
const STAGE: &str = "/quorate.restore.v1.Restore/StageRestore";
const COMMIT: &str = "/quorate.restore.v1.Restore/CommitRestore";
const STATUS: &str = "/quorate.restore.v1.Restore/RestoreStatus";

/// The keys of one chunk. They are few, so that a small store has many chunks.
const CHUNK_KEYS: usize = 20;
/// The TTL of the restored leases.
const TTL: Ttl = Ttl(3);
/// More bytes than a key or a lease of any workload needs in the store, or in its index.
const ITEM_BYTES_MAX: u64 = 4_096;
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The calls of one restore.
struct Restore<'a> {
    operator: &'a mut Client,
    members: Vec<Connection>,
    id: u64,
    /// The number of calls after which members are killed. `None` kills them during the commit.
    calls_before_kill: Option<u64>,
    kill: &'a Notify,
}

/// Reads all keys, and restores them after `pause`. During the restore, `victim` or all members are killed.
pub(super) async fn inflict(
    cluster: &mut Cluster,
    operator: &mut Client,
    victim: usize,
    pause: Duration,
) -> anyhow::Result<String> {
    let (backup, revision) = timeout(RECOVERY_MAX, read_backup(operator)).await.context("reading all keys")?;
    sleep(pause).await;

    let (numbers, rng, kill) = (cluster.numbers(), &mut operator.rng, Notify::new());
    let (victims, names) = if rng.chance(1, 4) {
        (numbers.clone(), "all members".to_owned())
    } else {
        (vec![victim], format!("m{victim}"))
    };
    let calls_before_kill = rng.chance(1, 3).then(|| rng.below(2 + (backup.keys.len() / CHUNK_KEYS) as u64));
    let (delay, down) = (Duration::from_micros(rng.below(10_000)), Duration::from_millis(rng.below(1_000)));
    // `quoratectl` asks for a far higher revision. Without that, the cluster takes the lowest one that is safe.
    let revision_min = if rng.chance(1, 2) { Revision(revision.0 + (1 << 32)) } else { Revision(0) };
    let (id, members) = (rng.next_u64().max(1), numbers.iter().map(|&number| cluster.connection(number)).collect());

    let restore = Restore { operator, members, id, calls_before_kill, kill: &kill }.run(backup, revision_min);
    let restore = async { timeout(RECOVERY_MAX, restore).await.context("restoring")? };
    let crash = async {
        kill.notified().await;
        sleep(delay).await;
        victims.iter().for_each(|&number| cluster.kill(number));
        sleep(down).await;
        victims.iter().try_for_each(|&number| cluster.spawn(number))
    };
    let (restored, ()) = tokio::try_join!(restore, crash)?;
    let step = if calls_before_kill.is_some() { "the transfer" } else { "the commit" };
    Ok(format!("revision {revision} restored as {restored}, {names} killed during {step}"))
}

/// Returns all keys with their leases, and their revision. The checker verifies this read like any other.
async fn read_backup(operator: &mut Client) -> (Arc<Backup>, Revision) {
    loop {
        if let Ok(Response::Range(all)) =
            operator.execute(Op::Range(RangeRequest::new(KeyRange::From("\0".into())))).await
        {
            let leases = BTreeSet::from_iter(all.kvs.iter().filter_map(|kv| kv.lease));
            let leases = leases.into_iter().map(|id| Lease { id, ttl: TTL }).collect();
            return (Arc::new(Backup { keys: all.kvs, leases }), all.revision);
        }
    }
}

impl Restore<'_> {
    /// Transfers and commits `backup`, and returns the new revision.
    async fn run(mut self, backup: Arc<Backup>, revision_min: Revision) -> anyhow::Result<Revision> {
        let (id, bytes) = (self.id, ITEM_BYTES_MAX * (1 + backup.keys.len() + backup.leases.len()) as u64);
        let mut reply = self.call(BEGIN, BeginRestoreRequest { id, bytes, index_bytes: bytes }).await?;
        while reply.phase() == Phase::Checking {
            sleep(RETRY_PAUSE).await;
            reply = self.call(STATUS, RestoreStatusRequest { id }).await?;
        }

        let keys = backup.keys.chunks(CHUNK_KEYS).map(|keys| Chunk { keys: keys.to_vec(), items: Vec::new() });
        let leases = Chunk { keys: Vec::new(), items: backup.leases.iter().copied().map(Item::Lease).collect() };
        let mut chunks = 0;
        for chunk in keys.chain([leases]) {
            self.call(STAGE, StageRestoreRequest { id, sequence: chunks, chunk: codec::encode(&chunk).0 }).await?;
            chunks += 1;
        }

        // Only the commit changes what clients see.
        let (op, recorder) = (Op::Restore(backup), Arc::clone(&self.operator.recorder));
        let (invoked, operation) =
            (recorder.now(), recorder.invoke(self.operator.number, wire::path(&op), wire::encode(&op)));
        self.kill.notify_one();
        let commit = CommitRestoreRequest { id, chunks, revision: revision_min.0, replaces_users: false };
        let reply = self.call(COMMIT, commit).await?;
        anyhow::ensure!(reply.phase() == Phase::Done, "the commit of a complete backup leaves it {:?}", reply.phase());
        recorder.end(invoked, Event::Answer { operation, reply: reply.encode_to_vec().into() });
        Ok(Revision(reply.revision))
    }

    /// Repeats a call on random members until one of them replies. No fault of this test justifies a failed restore.
    async fn call(&mut self, path: &'static str, request: impl Message + Clone) -> anyhow::Result<RestoreResponse> {
        if self.calls_before_kill == Some(0) {
            self.kill.notify_one();
        }
        self.calls_before_kill = self.calls_before_kill.and_then(|calls| calls.checked_sub(1));
        loop {
            let member = &self.members[usize::try_from(self.operator.rng.below(self.members.len() as u64))?];
            match member.ask::<RestoreResponse>(path, request.clone(), TIMEOUT).await {
                Ok(reply) if matches!(reply.phase(), Phase::Unknown | Phase::Failed) => {
                    bail!("{path} returned {reply:?}")
                }
                Ok(reply) => return Ok(reply),
                Err(_) => sleep(RETRY_PAUSE).await,
            }
        }
    }
}
