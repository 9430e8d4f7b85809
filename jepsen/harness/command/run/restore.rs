//! Restores an earlier state into the running cluster, while members are killed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use prost::Message as _;
use quorate_api::quorate::restore::v1::{Phase, RestoreResponse};
use quorate_core::request::{KeyRange, Lease, RangeRequest};
use quorate_core::restore::{Chunk, Item, Size, restored_lease};
use quorate_core::{Instant, Revision, Ttl};
use quorate_jepsen::history::{Backup, Op};
use quorate_jepsen::wire;
use quorate_member::client::restore::{self, Action, Ending, Pause, Plan, Request};
use quorate_member::rpc::Rpc;
use quorate_member::status::{Code, Status};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::record::Event;
use crate::run::client::{Client, TIMEOUT};
use crate::run::cluster::Cluster;
use crate::run::connection::Connection;
use crate::run::nemesis::RECOVERY_MAX;

/// The keys of one chunk. They are few, so that a small store has many chunks.
const CHUNK_KEYS: usize = 20;
/// The TTL of the restored leases.
const TTL: Ttl = Ttl(3);
/// More bytes than a key or a lease of any workload needs in the store, or in its index.
const ITEM_BYTES_MAX: u64 = 4_096;
/// The longest pause. It is short, so that clients are still active when the data changes.
const PAUSE_MILLIS_MAX: u64 = 500;

/// The calls of one restore.
struct Restore<'a> {
    operator: &'a mut Client,
    members: Vec<Connection>,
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
    // `quoratectl` may ask for a far higher revision. Without that, the cluster takes the lowest one that is safe.
    let lowest_revision = if rng.chance(1, 2) { Revision(revision.0 + (1 << 32)) } else { Revision(0) };
    let pause = Duration::from_millis(rng.below(PAUSE_MILLIS_MAX));
    let bytes = ITEM_BYTES_MAX * (1 + backup.keys.len() + backup.leases.len()) as u64;
    let plan = Plan {
        id: rng.next_u64().max(1),
        size: Size { bytes, index_bytes: bytes },
        only_checks: false,
        needs_awaiting: false,
        lowest_revision,
        replaces_users: false,
        saves: false,
        pause: Pause::fixed(pause),
        call_timeout: RECOVERY_MAX,
    };
    let members = numbers.iter().map(|&number| cluster.connection(number)).collect();

    let restore = Restore { operator, members, calls_before_kill, kill: &kill }.run(backup, plan);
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
async fn read_backup(operator: &mut Client) -> (Backup, Revision) {
    loop {
        if let Ok(all) = operator.range(RangeRequest::new(KeyRange::From("\0".into()))).await {
            let leases = BTreeSet::from_iter(all.kvs.iter().filter_map(|kv| kv.lease));
            let leases = leases.into_iter().map(|id| Lease { id, ttl: TTL }).collect();
            return (Backup { keys: all.kvs, leases }, all.revision);
        }
    }
}

impl Restore<'_> {
    /// Transfers and commits `backup`, and returns the new revision. No fault of this test justifies a failed restore.
    async fn run(mut self, backup: Backup, plan: Plan) -> anyhow::Result<Revision> {
        let keys = backup.keys.chunks(CHUNK_KEYS).map(|keys| Chunk { keys: keys.to_vec(), items: Vec::new() });
        let leases = Chunk { keys: Vec::new(), items: backup.leases.iter().copied().map(Item::Lease).collect() };
        let mut chunks = keys.chain([leases]);
        let recorder = Arc::clone(&self.operator.recorder);
        let began = tokio::time::Instant::now();
        let now = || Instant(0) + began.elapsed();
        let mut restore = restore::Restore::new(now(), plan);
        let mut commit = None;
        let ending = loop {
            match restore.poll(now()) {
                Some(Action::Call(request)) => {
                    // Only the commit changes what clients see.
                    if matches!(request, Request::Commit(_)) && commit.is_none() {
                        let op = Op::Restore(Arc::new(backup.with_leases(|lease| restored_lease(plan.id, lease))));
                        let invoked = recorder.now();
                        commit =
                            Some((invoked, recorder.invoke(self.operator.number, wire::path(&op), wire::encode(&op))));
                        self.kill.notify_one();
                    }
                    let answer = self.call(&request).await;
                    restore.answered(now(), request.step(), answer);
                }
                Some(Action::ReadChunk { .. }) => restore.chunk_read(now(), chunks.next()),
                Some(Action::Announce(_) | Action::Save) => {}
                None => match restore.ending() {
                    Some(ending) => break ending,
                    None => sleep(restore.deadline().since(now())).await,
                },
            }
        };
        let (&Ending::Done { revision, .. }, Some((invoked, operation))) = (ending, commit) else {
            bail!("the restore has ended with {ending:?}")
        };
        let reply = RestoreResponse { phase: Phase::Done.into(), revision: revision.0, ..RestoreResponse::default() };
        recorder.end(invoked, Event::Answer { operation, reply: reply.encode_to_vec().into() });
        Ok(revision)
    }

    /// Makes one attempt at a call, on a random member.
    async fn call(&mut self, request: &Request) -> Result<RestoreResponse, Status> {
        if self.calls_before_kill == Some(0) {
            self.kill.notify_one();
        }
        self.calls_before_kill = self.calls_before_kill.and_then(|calls| calls.checked_sub(1));
        let position = usize::try_from(self.operator.rng.below(self.members.len() as u64)).expect("few members");
        let reply = self.members[position].ask_encoded(Rpc::from(request).path(), request.encode(), TIMEOUT).await;
        reply.map_err(|error| Status::new(Code::Unavailable, error.to_string()))
    }
}
