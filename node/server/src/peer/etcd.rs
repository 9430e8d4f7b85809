//! The transport to etcd members while the cluster migrates from etcd. It carries out the outputs of
//! [`quorate_etcd::adapter`], which makes all decisions. (etcd: rafthttp)
//!
//! In etcd's protocol the *receiver* dials, and messages flow in the endless body of the response. A member without
//! such a stream gets each message in a POST request instead.
//!
//! | File | Contents |
//! |---|---|
//! | `client.rs` | HTTP/1.1 requests to peer URLs |
//! | `link.rs` | the stream from one etcd, and the messages and questions to it |
//! | `routes.rs` | etcd's paths on this member's peer port |
//! | `snapshot.rs` | receiving a snapshot |
//! | `survey.rs` | inspecting a running cluster before this member starts |
//! | `unrelated.rs` | hiding a forced or restored member from etcd |

mod client;
mod error;
mod link;
mod routes;
mod snapshot;
pub(crate) mod survey;
mod unrelated;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use quorate_core::NodeId;
use quorate_etcd::adapter::Status;
use quorate_etcd::adapter::io::{Input, Output};
use quorate_etcd::peer::Program;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::{AbortHandle, JoinSet};

use self::client::Client;
pub(super) use self::client::QUORATE;
use self::link::Link;
use self::snapshot::Snapshots;
pub(crate) use self::unrelated::hide_from_unrelated_etcd;
use super::Directory;
use crate::grpc::Server;
use crate::migration::archive::Archive;
use crate::migration::{Connections, etcd_version};

/// The most requests about leases that are in flight. Each needs a connection of its own.
const LEASE_REQUESTS_MAX: usize = 64;

/// The connections between this member and the etcd members.
pub(crate) struct Transport {
    server: Arc<Server>,
    directory: Arc<Directory>,
    client: Client,
    links: Mutex<BTreeMap<NodeId, Arc<Link>>>,
    lease_requests: Semaphore,
    /// Allows one local hash at a time.
    hashing: Semaphore,
    snapshots: Snapshots,
    started: Instant,
}

impl Transport {
    /// Creates the transport of a member with the data directory `data_dir`, which must be locked.
    pub(crate) fn new(server: &Arc<Server>, directory: &Arc<Directory>, data_dir: &Path) -> Arc<Self> {
        Arc::new(Self {
            server: Arc::clone(server),
            directory: Arc::clone(directory),
            client: Client::new(directory.connector()),
            links: Mutex::default(),
            lease_requests: Semaphore::new(LEASE_REQUESTS_MAX),
            hashing: Semaphore::new(1),
            snapshots: Snapshots::new(data_dir),
            started: Instant::now(),
        })
    }

    /// Carries out the adapter's outputs. After the switch, closes all connections to etcd and deletes `archive`.
    pub(crate) async fn run(self: Arc<Self>, mut outputs: mpsc::UnboundedReceiver<Output>, archive: Arc<Archive>) {
        self.server.migration.connections.get_or_init(|| Arc::<Self>::downgrade(&self));
        let (mut tasks, mut etcds) = (JoinSet::new(), BTreeMap::new());
        while let Some(output) = outputs.recv().await {
            while tasks.try_join_next().is_some() {}
            match output {
                Output::Send(message) => self.send(&message),
                Output::Ask { to, question } => drop(tasks.spawn(Arc::clone(&self).ask(to, question))),
                Output::Hash => {
                    let transport = Arc::clone(&self);
                    tasks.spawn_blocking(move || transport.hash());
                }
                Output::SnapshotAck { snapshot, sequence, installed } => {
                    self.snapshots.acknowledge(snapshot, sequence, installed.is_some());
                }
                Output::Changed(status) => self.changed(&status, &mut etcds, &mut tasks),
                Output::Find(lookup) => {
                    let (member, archive) = (self.server.member.clone(), Arc::clone(&archive));
                    tasks
                        .spawn_blocking(move || member.receive_from_etcd([Input::Found(lookup, archive.find(lookup))]));
                }
                Output::Stalemate(stalemate) => self.server.migration.set_stalemate(stalemate),
                Output::Archive(_) => unreachable!("the driver's worker archives entries before it writes the log"),
            }
        }
        if !self.server.migration.follows_etcd() {
            tokio::task::spawn_blocking(move || archive.delete());
        }
    }

    /// Publishes `status`, and dials each member in the protocol of its program. `etcds` has the task for each etcd.
    fn changed(self: &Arc<Self>, status: &Status, etcds: &mut BTreeMap<NodeId, AbortHandle>, tasks: &mut JoinSet<()>) {
        let previous = self.server.migration.update(status);
        if status.is_switched {
            for (id, task) in std::mem::take(etcds) {
                task.abort();
                if !self.directory.runs_quorate(id) {
                    self.directory.note_disconnected(id);
                }
            }
            return self.directory.dial_all();
        }
        // The directory may already know from a peer's own stream that it runs Quorate, so pass on only changes.
        for (id, program) in status.programs.iter().filter(|(id, it)| previous.programs.get(id) != Some(it)) {
            self.directory.note_program(*id, matches!(program, Program::Quorate { .. }));
        }
        let is_etcd = |id: &NodeId| status.programs.get(id).and_then(etcd_version).is_some();
        etcds.iter().filter(|(id, _)| !is_etcd(id)).for_each(|(_, task)| task.abort());
        etcds.retain(|id, _| is_etcd(id));
        if status.cluster_version.is_some() {
            for &id in status.programs.keys().filter(|id| is_etcd(id)) {
                etcds.entry(id).or_insert_with(|| tasks.spawn(Arc::clone(self).connect(id)));
            }
        }
    }

    /// Hashes the published state. This reads all of its history.
    fn hash(&self) {
        let Ok(_turn) = self.hashing.try_acquire() else { return }; // The adapter gets the result of the earlier one.
        let published = self.server.member.published();
        if published.view.is_unloaded() {
            return;
        }
        let Ok(hash) = published.view.hash_kv(&published.rows, None) else { return };
        self.server
            .member
            .receive_from_etcd([Input::HistoryBytes(published.view.logical_bytes()), Input::Hashed(hash)]);
    }

    fn link(&self, id: NodeId) -> Arc<Link> {
        Arc::clone(self.links.lock().expect("no holder panics").entry(id).or_default())
    }
}

impl Connections for Transport {
    fn reaches(&self, peer: NodeId) -> bool {
        self.directory.is_connected(peer)
    }

    fn is_reached_by(&self, etcd: NodeId) -> bool {
        self.link(etcd).stream.is_open()
    }
}
