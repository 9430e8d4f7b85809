//! A job scheduler. Each process is a worker, and the elected one also assigns the jobs to the live workers.
//!
//! Decisions come from a cache that may be stale, so each write checks that its job has not changed.

mod cache;

use std::time::Duration;

use etcd_client::{Client, Compare, CompareOp, KeyValue, PutOptions, Txn, TxnOp};
use tokio::time::{sleep, timeout};

use self::cache::Cache;

pub type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The prefix of the open jobs. A job's value is the key of its worker, or empty.
pub const JOBS: &str = "scheduler/jobs/";
/// The prefix of the finished jobs.
pub const RESULTS: &str = "results/";
const WORKERS: &str = "scheduler/workers/";

const TTL_SECONDS: i64 = 3;
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const INTERVAL: Duration = Duration::from_millis(250);

/// Runs one process until a call fails or its lease expires.
pub async fn serve(mut client: Client) -> Result<()> {
    let lease = timeout(CALL_TIMEOUT, client.lease_grant(TTL_SECONDS, None)).await??.id();
    let worker = format!("{WORKERS}{lease:x}");
    timeout(CALL_TIMEOUT, client.put(&*worker, "", Some(PutOptions::new().with_lease(lease)))).await??;
    let cache = Cache::start(client.clone(), "scheduler/");
    tokio::select! {
        biased;
        result = keep_alive(client.clone(), lease) => result,
        result = lead(client.clone(), lease, &cache) => result,
        result = work(client, &worker, &cache) => result,
    }
}

async fn keep_alive(mut client: Client, lease: i64) -> Result<()> {
    let (mut keeper, mut replies) = timeout(CALL_TIMEOUT, client.lease_keep_alive(lease)).await??;
    loop {
        sleep(3 * INTERVAL).await;
        keeper.keep_alive().await?;
        if timeout(CALL_TIMEOUT, replies.message()).await??.is_none_or(|reply| reply.ttl() <= 0) {
            return Err("the lease has expired".into());
        }
    }
}

/// Waits to be elected, and then assigns each job that has no live worker.
async fn lead(mut client: Client, lease: i64, cache: &Cache) -> Result<()> {
    let leader = client.campaign("election", "", lease).await?.take_leader().ok_or("the reply has no leader")?;
    tracing::info!("elected");
    loop {
        let workers = cache.list(WORKERS);
        let orphans = cache.list(JOBS).into_iter().filter(|job| workers.iter().all(|it| it.key() != job.value()));
        for job in orphans.filter(|_| !workers.is_empty()) {
            let worker = &workers[job.mod_revision() as usize % workers.len()];
            let still_leads = Compare::create_revision(leader.key(), CompareOp::Equal, leader.rev());
            let assign = Txn::new().when([still_leads, is_unchanged(&job)]).and_then([TxnOp::put(
                job.key(),
                worker.key(),
                None,
            )]);
            timeout(CALL_TIMEOUT, client.txn(assign)).await??;
        }
        sleep(INTERVAL).await;
    }
}

/// Finishes the jobs that are assigned to `worker`.
async fn work(mut client: Client, worker: &str, cache: &Cache) -> Result<()> {
    loop {
        for job in cache.list(JOBS).iter().filter(|job| job.value() == worker.as_bytes()) {
            let name = &job.key_str()?[JOBS.len()..];
            sleep(INTERVAL).await; // Computes the result.
            let writes = [TxnOp::delete(job.key(), None), TxnOp::put(format!("{RESULTS}{name}"), worker, None)];
            let finish = Txn::new().when([is_unchanged(job)]).and_then(writes);
            if timeout(CALL_TIMEOUT, client.txn(finish)).await??.succeeded() {
                tracing::info!(job = name, "finished");
            }
        }
        sleep(INTERVAL).await;
    }
}

fn is_unchanged(job: &KeyValue) -> Compare {
    Compare::mod_revision(job.key(), CompareOp::Equal, job.mod_revision())
}
