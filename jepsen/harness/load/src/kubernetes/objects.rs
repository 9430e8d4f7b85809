//! The objects of a Kubernetes cluster as kube-apiserver stores them: their keys, sizes and mod revisions.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use quorate_api::etcdserverpb::{PutRequest, TxnRequest, TxnResponse};
use quorate_cli::failure::Failure;
use quorate_cli::progress::Progress;
use quorate_core::rng::Rng;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use crate::connection::Connection;
use crate::requests::batch;

/// The limits on one txn: operations (etcd: max-txn-ops), and bytes with a margin (etcd: max-request-bytes).
const TXN_OPERATIONS: usize = 128;
const TXN_BYTES: usize = 1 << 20;
/// How long the creation of objects is retried while the servers are overloaded, and the pause between attempts.
const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(500);
/// Namespaces of pods, events and config maps.
const NAMESPACES: u32 = 50;

/// The kinds of objects. kube-apiserver has a connection and a watch for each. They are listed in this order, the largest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// These objects only fill the store.
    ConfigMap,
    Node,
    Pod,
    Lease,
    Event,
}

impl Kind {
    pub(crate) const ALL: [Kind; 5] = [Kind::ConfigMap, Kind::Node, Kind::Pod, Kind::Lease, Kind::Event];

    /// The size of the largest new objects.
    pub(crate) const BYTES_MAX: usize = 10_000;

    /// Returns the key prefix of this kind, without the last slash.
    pub(crate) fn place(self) -> &'static str {
        match self {
            Kind::Lease => "/registry/leases",
            Kind::Node => "/registry/minions",
            Kind::Pod => "/registry/pods",
            Kind::Event => "/registry/events",
            Kind::ConfigMap => "/registry/configmaps",
        }
    }

    /// The range of all keys of this kind.
    pub(crate) fn range(self) -> (Bytes, Bytes) {
        // `0` follows `/`.
        (format!("{}/", self.place()).into(), format!("{}0", self.place()).into())
    }

    /// Returns the key of object `number`. Objects that are created consecutively do not have adjacent keys.
    pub(crate) fn key(self, number: u32) -> Bytes {
        let name = number.wrapping_mul(0x9E37_79B1);
        match self {
            Kind::Lease => format!("{}/kube-node-lease/node-{name:08x}", self.place()),
            Kind::Node => format!("{}/node-{name:08x}", self.place()),
            _ => format!("{}/namespace-{:02}/object-{name:08x}", self.place(), name % NAMESPACES),
        }
        .into()
    }

    /// Returns the size of a new object in bytes.
    fn bytes(self) -> usize {
        match self {
            Kind::Lease => 500,
            Kind::Node => Self::BYTES_MAX,
            Kind::Pod | Kind::ConfigMap => 2048,
            Kind::Event => 800,
        }
    }
}

/// Values that are cheap to produce, because they are slices of one random, incompressible buffer.
#[derive(Debug)]
pub(crate) struct Values {
    text: Bytes,
    rng: Rng,
}

impl Values {
    /// Returns a source of values of up to `longest` bytes.
    pub(crate) fn new(longest: usize) -> Self {
        let mut rng = Rng::new(1);
        let words = (longest + (1 << 20)) / 8;
        let text = (0..words).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
        Self { text, rng }
    }

    pub(crate) fn take(&mut self, bytes: usize) -> Bytes {
        let from = self.rng.below((self.text.len() - bytes) as u64);
        let from = usize::try_from(from).expect("it is less than the text's length");
        self.text.slice(from..from + bytes)
    }

    /// The value of a new object.
    pub(crate) fn fresh(&mut self, kind: Kind) -> Bytes {
        self.take(kind.bytes())
    }
}

/// A running pod.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pod {
    pub(crate) number: u32,
    pub(crate) revision: i64,
}

/// The state by which API servers agree on which of them compacts, and at which revision.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Compaction {
    /// The version of the key that coordinates compaction.
    pub(crate) version: i64,
    /// The revision to compact next.
    pub(crate) revision: i64,
}

/// kube-apiserver's view of the store: the mod revisions with which it guards its writes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Objects {
    /// The mod revision of each node's lease object.
    leases: Vec<i64>,
    /// The mod revision of each node.
    nodes: Vec<i64>,
    /// The running pods, oldest first.
    pub(crate) pods: VecDeque<Pod>,
    /// The number of pods created so far.
    pods_made: u32,
    /// The number of events created so far.
    events_made: u32,
    pub(crate) compaction: Compaction,
}

impl Objects {
    /// The mod revisions of the nodes' leases, or of the nodes themselves.
    pub(crate) fn of_nodes(&mut self, kind: Kind) -> &mut Vec<i64> {
        if kind == Kind::Lease { &mut self.leases } else { &mut self.nodes }
    }

    /// The number of a new pod.
    pub(crate) fn next_pod(&mut self) -> u32 {
        self.pods_made += 1;
        self.pods_made - 1
    }

    /// The number of a new event.
    pub(crate) fn next_event(&mut self) -> u32 {
        self.events_made += 1;
        self.events_made - 1
    }

    /// Creates the objects that a cluster of `nodes` still lacks. Returns their number.
    pub(crate) async fn grow(
        &mut self,
        connections: &[Connection],
        nodes: u32,
        pods_per_node: u32,
        progress: &Progress,
    ) -> Result<usize, Failure> {
        let mut created = 0;
        for kind in [Kind::Lease, Kind::Node] {
            let known = u32::try_from(self.of_nodes(kind).len()).expect("nodes are counted in 32 bits");
            let revisions = create(connections, kind, known..nodes, None, progress).await?;
            created += revisions.len();
            self.of_nodes(kind).extend(revisions);
        }
        let running = u32::try_from(self.pods.len()).expect("pods are counted in 32 bits");
        let missing = nodes.saturating_mul(pods_per_node).saturating_sub(running);
        let missing = self.pods_made..self.pods_made + missing;
        self.pods_made = missing.end;
        let revisions = create(connections, Kind::Pod, missing.clone(), None, progress).await?;
        created += revisions.len();
        self.pods.extend(missing.zip(revisions).map(|(number, revision)| Pod { number, revision }));
        Ok(created)
    }

    /// Renews the leases of all nodes. In a real cluster no lease is older than ten seconds, so the store has them in
    /// its cache.
    pub(crate) async fn renew_leases(
        &mut self,
        connections: &[Connection],
        progress: &Progress,
    ) -> Result<(), Failure> {
        let nodes = u32::try_from(self.leases.len()).expect("nodes are counted in 32 bits");
        self.leases = create(connections, Kind::Lease, 0..nodes, None, progress).await?;
        Ok(())
    }
}

/// Writes objects in large, concurrent txns, and returns their mod revisions. `bytes` overrides their usual size.
pub(crate) async fn create(
    connections: &[Connection],
    kind: Kind,
    numbers: Range<u32>,
    bytes: Option<usize>,
    progress: &Progress,
) -> Result<Vec<i64>, Failure> {
    let bytes = bytes.unwrap_or(kind.bytes());
    let mut values = Values::new(bytes);
    create_from(connections, numbers, |number| (kind.key(number), values.take(bytes)), progress).await
}

/// Writes the keys and values that `object` returns in large, concurrent txns, and returns their mod revisions.
pub(crate) async fn create_from(
    connections: &[Connection],
    numbers: Range<u32>,
    mut object: impl FnMut(u32) -> (Bytes, Bytes),
    progress: &Progress,
) -> Result<Vec<i64>, Failure> {
    let mut revisions = vec![0; numbers.len()];
    let mut rest = numbers.clone().map(&mut object).peekable();
    let mut running = JoinSet::new();
    progress.set_total(numbers.len() as u64);
    let (mut txns, mut sent, mut created) = (0, 0, 0);
    loop {
        while rest.peek().is_some() && running.len() < 2 * connections.len() {
            let (mut puts, mut bytes) = (Vec::new(), 0);
            while puts.len() < TXN_OPERATIONS
                && let Some((key, value)) = rest.next_if(|(_, value)| bytes == 0 || bytes + value.len() <= TXN_BYTES)
            {
                bytes += value.len();
                puts.push(PutRequest { key, value, ..Default::default() });
            }
            let connection = connections[txns % connections.len()].clone();
            let (first, count) = (sent, puts.len());
            txns += 1;
            sent += count;
            running.spawn(async move { (first, count, insist(&connection, batch(puts)).await) });
        }
        let Some(done) = running.join_next().await else { break };
        let (first, count, response) = done.map_err(Failure::error)?;
        let revision = response?.header.unwrap_or_default().revision;
        revisions[first..first + count].fill(revision);
        created += count as u64;
        progress.set(created);
    }
    Ok(revisions)
}

/// Sends an idempotent txn, and retries it while the servers are overloaded.
async fn insist(connection: &Connection, request: TxnRequest) -> Result<TxnResponse, Status> {
    let is_busy =
        |status: &Status| status.code() == Code::Unavailable || status.message().contains("too many requests");
    let begun = Instant::now();
    loop {
        match connection.txn(request.clone()).await {
            Err(status) if is_busy(&status) && begun.elapsed() < PATIENCE => sleep(PAUSE).await,
            response => return response,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_different_and_within_their_range() {
        for kind in Kind::ALL {
            let (from, to) = kind.range();
            let keys: std::collections::BTreeSet<Bytes> = (0..10_000).map(|number| kind.key(number)).collect();
            assert_eq!(keys.len(), 10_000);
            assert!(keys.iter().all(|key| (&from..&to).contains(&key)), "{kind:?}");
        }
    }

    #[test]
    fn values_have_their_length_and_differ() {
        let mut values = Values::new(3 << 20);
        assert_eq!(values.take(3 << 20).len(), 3 << 20);
        assert_eq!(values.fresh(Kind::Lease).len(), 500);
        assert_ne!(values.take(100), values.take(100));
    }
}
