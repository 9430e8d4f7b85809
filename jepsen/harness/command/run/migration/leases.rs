//! Checks by the clock that no lease ends early. The checker of the history cannot, because it only knows revisions.
//!
//! An acknowledged grant or renewal promises that the lease lives for its TTL from the time of the request. A holder
//! renews its lease at random times, often just before that promise ends.
//!
//! etcd's leader answers renewals without confirming its leadership. If it is paused or cut off, it can therefore
//! acknowledge a renewal that the new leader never sees, or miss a lease that the new leader has granted. An anomaly
//! that depends on an answer from such a period is reported as etcd's own, and does not fail the run. Nothing is
//! excused after the switch.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use quorate_core::error::Error;
use quorate_core::{LeaseId, Ttl};

use crate::run::client::{Client, Unanswered};

const TTL_SECONDS: u8 = 3;
const TTL: Duration = Duration::from_secs(TTL_SECONDS as u64);

/// The findings of all holders.
#[derive(Clone, Debug, Default)]
pub(super) struct Leases(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// Until when a deposed etcd leader may answer renewals.
    stale_until: Option<Instant>,
    is_switched: bool,
    renewals: u64,
    /// The anomalies that a deposed etcd leader explains.
    explained: Vec<String>,
    violation: Option<String>,
}

/// Until when a lease must live.
#[derive(Clone, Copy, Debug)]
struct Promise {
    /// By the answers that no deposed etcd leader can have given.
    firm: Instant,
    /// By all answers.
    any: Instant,
}

impl Leases {
    /// Notes that a deposed etcd leader may answer renewals for this long.
    pub(super) fn expect_stale_leader(&self, time: Duration) {
        self.lock().stale_until = Some(Instant::now() + time);
    }

    /// Notes that Quorate leads. A member that acknowledges a later put no longer sends renewals to etcd.
    pub(super) fn note_switch(&self) {
        self.lock().is_switched = true;
    }

    /// Fails if a lease has ended early.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        self.lock().violation.clone().map_or(Ok(()), |text| Err(anyhow::anyhow!(text)))
    }

    /// Returns the lines for the report.
    pub(super) fn notes(&self) -> Vec<String> {
        let state = self.lock();
        let explained = state.explained.iter().map(|text| format!("known anomaly of etcd: {text}"));
        explained.chain([format!("{} lease renewals were checked by the clock", state.renewals)]).collect()
    }

    /// Holds one lease after the other, until the task is aborted.
    pub(super) async fn hold(self, mut client: Client) {
        loop {
            let end = Instant::now() + TTL;
            if let Ok(lease) = client.grant(Ttl(TTL_SECONDS.into())).await {
                self.renew_until_gone(&mut client, lease, Promise { firm: end, any: end }).await;
            }
        }
    }

    async fn renew_until_gone(&self, client: &mut Client, lease: LeaseId, mut promise: Promise) {
        let key = format!("held/{}", client.number);
        loop {
            let margin = Duration::from_millis(200 + client.rng.below(2) * client.rng.below(2_500));
            tokio::time::sleep(promise.any.saturating_duration_since(Instant::now() + margin)).await;
            client.disconnect();
            let is_switched = self.lock().is_switched;
            // Unlike a renewal, a put goes through the log, so its answer is never stale.
            match client.put(&key, String::new(), Some(lease)).await {
                Err(Unanswered::Refused(Error::LeaseNotFound)) => {
                    return self.lock().gone(lease, promise, Instant::now(), false);
                }
                Err(_) => continue,
                Ok(_) => {}
            }
            let sent = Instant::now();
            let is_alive = client.keep_alive(lease).await;
            let mut state = self.lock();
            let may_be_stale = !is_switched && state.stale_until.is_some_and(|until| sent < until);
            match is_alive {
                Some(true) => {
                    state.renewals += 1;
                    promise = Promise { firm: if may_be_stale { promise.firm } else { sent + TTL }, any: sent + TTL };
                }
                // The next put shows whether the lease is really gone.
                Some(false) => state.gone(lease, promise, Instant::now(), may_be_stale),
                None => {}
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no holder panics")
    }
}

impl State {
    /// Checks an answer that did not find `lease`. It arrived at `now`, from a deposed etcd leader if `may_be_stale`.
    fn gone(&mut self, lease: LeaseId, promise: Promise, now: Instant, may_be_stale: bool) {
        if now >= promise.any {
            return;
        }
        let text = format!("lease {:x} was not found {} ms before its end", lease.0, (promise.any - now).as_millis());
        if now < promise.firm && !may_be_stale {
            self.violation.get_or_insert(text);
        } else {
            self.explained.push(format!("{text}, after a renewal while etcd's leader was paused or cut off"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_answer_of_a_deposed_etcd_leader_excuses_an_early_end() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let findings = |now, may_be_stale| {
            let mut state = State::default();
            state.gone(LeaseId(1), Promise { firm: at(3), any: at(5) }, at(now), may_be_stale);
            (state.violation.is_some(), state.explained.len())
        };
        assert_eq!(findings(2, false), (true, 0));
        assert_eq!(findings(2, true), (false, 1));
        assert_eq!(findings(4, false), (false, 1));
        assert_eq!(findings(5, false), (false, 0));
    }
}
