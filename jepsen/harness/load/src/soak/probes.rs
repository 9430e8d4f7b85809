//! Checks that fixed calls cost no more CPU time on an aged store than on a new one.

use std::time::Duration;

use quorate_api::etcdserverpb::{PutRequest, RangeRequest};
use quorate_cli::failure::Failure;
use tokio::time::sleep;

use super::store::{Area, Store};
use crate::cluster::Cluster;

/// The number of calls in one measurement.
const CALLS: u64 = 50;
/// A call may cost this multiple of its first cost, plus a margin for cold caches and the CPU clock's resolution.
const GROWTH_MAX: u64 = 3;
const MARGIN_MICROS: u64 = 1000;
/// A measurement includes the members' background work, so one that exceeds its limit is repeated after a pause.
const ATTEMPTS: u32 = 5;
const PAUSE: Duration = Duration::from_secs(2);

/// A call whose response has the same size throughout the test.
#[derive(Clone, Copy, Debug)]
enum Probe {
    Get,
    ListHotKeys,
    ListQueue,
    FirstInQueue,
    Put,
}

impl Probe {
    /// Returns the members' CPU time per call, in microseconds.
    async fn measure(self, cluster: &Cluster, store: &Store) -> Result<u64, Failure> {
        let (client, before) = (store.client(), cluster.cpu_micros());
        for _ in 0..CALLS {
            match self {
                Self::Get => drop(client.range(RangeRequest { key: Area::Hot.key(0), ..Default::default() }).await?),
                Self::ListHotKeys => drop(client.range(Area::Hot.list()).await?),
                Self::ListQueue => drop(client.range(Area::Queue.list()).await?),
                Self::FirstInQueue => drop(client.range(RangeRequest { limit: 1, ..Area::Queue.list() }).await?),
                Self::Put => drop(client.put(PutRequest { key: "probe".into(), ..Default::default() }).await?),
            }
        }
        Ok(cluster.cpu_micros().saturating_sub(before) / CALLS)
    }
}

/// The cost of each probe on the new store, in microseconds.
pub(super) struct Probes(Vec<(Probe, u64)>);

impl Probes {
    pub(super) async fn measure(cluster: &Cluster, store: &Store) -> Result<Self, Failure> {
        let mut costs = Vec::new();
        for probe in [Probe::Get, Probe::ListHotKeys, Probe::ListQueue, Probe::FirstInQueue, Probe::Put] {
            costs.push((probe, probe.measure(cluster, store).await?));
        }
        Ok(Self(costs))
    }

    /// Fails if the cost of a probe has grown.
    pub(super) async fn check(&self, cluster: &Cluster, store: &Store) -> Result<(), Failure> {
        for &(probe, first) in &self.0 {
            for attempt in 1..=ATTEMPTS {
                let cost = probe.measure(cluster, store).await?;
                if cost <= GROWTH_MAX * first + MARGIN_MICROS {
                    break;
                }
                if attempt == ATTEMPTS {
                    return Err(Failure::error(format!("the CPU time of {probe:?} grew from {first} to {cost} µs")));
                }
                sleep(PAUSE).await;
            }
        }
        Ok(())
    }
}
