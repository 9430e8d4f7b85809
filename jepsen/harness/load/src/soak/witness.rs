//! Light clients of the healthy members. They never retry, so they notice every failed or slow call.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_api::etcdserverpb::{PutRequest, RangeRequest};
use quorate_cli::failure::Failure;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::connection::{Call, Connection};

const PAUSE: Duration = Duration::from_millis(50);

/// One client per member. Each has its own thread, because injecting a fault can block the main one.
pub(super) struct Witnesses {
    threads: JoinSet<Result<Duration, Failure>>,
    is_over: Arc<AtomicBool>,
}

impl Witnesses {
    /// Starts to call each member at its endpoint. A call may take `limit`.
    pub(super) fn start(members: impl Iterator<Item = (usize, String)>, limit: Duration) -> Self {
        let mut witnesses = Self { threads: JoinSet::new(), is_over: Arc::default() };
        for (member, endpoint) in members {
            let is_over = Arc::clone(&witnesses.is_over);
            witnesses.threads.spawn_blocking(move || {
                let runtime =
                    tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(super::broken)?;
                runtime.block_on(call_until(&is_over, &endpoint, limit)).map_err(|failure| {
                    let reason = failure.message.unwrap_or_default();
                    Failure::error(format!("a call through the healthy member m{member} failed: {reason}"))
                })
            });
        }
        witnesses
    }

    /// Waits for the first failed call.
    pub(super) async fn failure(&mut self) -> Failure {
        self.next().await.and_then(Result::err).expect("a witness stops early only after a failure")
    }

    /// Stops the clients, and returns the duration of their longest call.
    pub(super) async fn finish(mut self) -> Result<Duration, Failure> {
        self.is_over.store(true, Ordering::Relaxed);
        let mut longest = Duration::ZERO;
        while let Some(outcome) = self.next().await {
            longest = longest.max(outcome?);
        }
        Ok(longest)
    }

    async fn next(&mut self) -> Option<Result<Duration, Failure>> {
        Some(self.threads.join_next().await?.expect("a witness does not panic"))
    }
}

impl Drop for Witnesses {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
    }
}

async fn call_until(is_over: &AtomicBool, endpoint: &str, limit: Duration) -> Result<Duration, Failure> {
    let calls = [
        Call::new("KV/Put", PutRequest { key: "witness".into(), ..Default::default() }),
        Call::new("KV/Range", RangeRequest { key: "witness".into(), ..Default::default() }),
    ];
    let (client, mut longest) = (Connection::open(endpoint).await?, Duration::ZERO);
    for call in calls.iter().cycle().take_while(|_| !is_over.load(Ordering::Relaxed)) {
        let began = Instant::now();
        timeout(limit, client.run(call)).await.map_err(|_| Failure::error(format!("no reply within {limit:?}")))??;
        longest = longest.max(began.elapsed());
        sleep(PAUSE).await;
    }
    Ok(longest)
}
