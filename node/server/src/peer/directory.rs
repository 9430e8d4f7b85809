//! Tracks the other members' URLs and the streams to them as the membership changes.

mod links;
mod seats;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use prometheus::{IntCounter, IntGauge};
use quorate_core::raft::succession::Streams;
use quorate_core::request::Member;
use quorate_core::store::Members;
use quorate_core::{LogIndex, NodeId};
use quorate_member::driver::Frame;
use quorate_member::peer::link::{CLOSE_DELAY, Kind, Link, StreamId};
use quorate_member::peer::place::Progress;
use quorate_member::peer::roster::Roster;
use quorate_member::peer::seat::{Objection, ProcessId};
use quorate_member::url::Url;
use quorate_tls::Connector;
use tokio::runtime::Handle;
use tokio::sync::{Notify, broadcast, watch};
use tokio::task::AbortHandle;
use tonic::metadata::MetadataMap;
use tracing::{info, warn};

use self::links::Pipe;
use super::dial::Dial;
use super::failure::Failure;
use super::round_trips::RoundTrips;
use super::{ELECTION_TIMEOUT, Identity, REMOVED, Refusal, SPARE, Trust};
use crate::inline;
use crate::lasting::Lasting;
use crate::listener::Pulse;
use crate::telemetry::metrics::{Metrics, observe};

/// How many announcements of opened streams may wait for a subscriber.
const OPENED_MAX: usize = 64;

/// The description of a stalled link.
const STALLED: &str = "one connection has timed out while another works; check the network's MTU and packet loss";

/// Passes a peer's frames to the member.
type Receiver = Box<dyn Fn(NodeId, Vec<Bytes>) + Send + Sync>;

/// Returns the member's applied index, unless it has stopped.
type Applied = Box<dyn Fn() -> Option<LogIndex> + Send + Sync>;

/// The URL that was dialled, and the reason why the stream failed.
#[derive(Clone)]
pub(crate) struct DialFailure {
    pub(crate) url: Url,
    pub(crate) kind: Failure,
    pub(crate) reason: String,
    /// The reason without names and addresses, if it is known in that form.
    pub(crate) public_reason: Option<String>,
}

/// This member's view of its peers.
pub struct Directory {
    identity: Identity,
    connector: Connector,
    metrics: Arc<Metrics>,
    runtime: Handle,
    state: Mutex<State>,
    /// Whether another member has reported that this member was removed.
    is_removed: watch::Sender<bool>,
    /// Announces the peers to which a stream has been opened.
    opened: broadcast::Sender<NodeId>,
    /// While this member follows etcd, the peers that run Quorate. Only those are dialled.
    quorate_peers: watch::Sender<Option<BTreeSet<NodeId>>>,
    round_trips: Mutex<BTreeMap<NodeId, RoundTrips>>,
    /// Unless this is set, frames flow only from the dialling side.
    trust: OnceLock<Trust>,
    election_timeout: OnceLock<Duration>,
    status: OnceLock<watch::Receiver<quorate_core::raft::Status>>,
    receiver: OnceLock<Receiver>,
    applied: OnceLock<Applied>,
    /// The latest report of each link, from which consensus concludes that its leader has exited.
    streams: watch::Sender<BTreeMap<NodeId, Streams>>,
    /// The result of the latest attempt to dial each peer.
    dials: Mutex<BTreeMap<NodeId, Option<DialFailure>>>,
    /// The latest [`Roster::progress`].
    place: watch::Sender<Option<Progress>>,
}

struct State {
    peers: BTreeMap<NodeId, Peer>,
    roster: Roster,
    is_closed: bool,
}

struct Peer {
    urls: Vec<Url>,
    link: Link,
    /// The open streams, which include all that `link` knows.
    pipes: BTreeMap<StreamId, Pipe>,
    /// The number of streams so far.
    opened_streams: u64,
    /// Wakes the task that dials each [`Kind`].
    dial_now: [Arc<Notify>; 2],
    sent_bytes: IntCounter,
    dropped: IntCounter,
    /// The tasks that keep the streams open, and that run the ticks.
    tasks: Vec<AbortHandle>,
    /// How long the urgent frames have taken a stream that the peer has dialled.
    detour: Lasting,
    /// How long this member has refused a process with the peer's ID.
    objections: Lasting,
}

/// The handle through which the driver sends frames to peers.
pub struct Network(Arc<Directory>);

impl Directory {
    /// Creates an empty directory. Its tasks run on the current tokio runtime and stop with it.
    #[must_use]
    pub fn new(roster: Roster, connector: Connector, metrics: &Arc<Metrics>) -> Arc<Self> {
        Arc::new(Self {
            identity: roster.identity(),
            place: watch::Sender::new(roster.progress()),
            connector,
            metrics: Arc::clone(metrics),
            runtime: Handle::current(),
            state: Mutex::new(State { peers: BTreeMap::new(), roster, is_closed: false }),
            is_removed: watch::Sender::new(false),
            opened: broadcast::Sender::new(OPENED_MAX),
            quorate_peers: watch::Sender::new(None),
            round_trips: Mutex::default(),
            trust: OnceLock::new(),
            election_timeout: OnceLock::new(),
            status: OnceLock::new(),
            receiver: OnceLock::new(),
            applied: OnceLock::new(),
            streams: watch::Sender::default(),
            dials: Mutex::default(),
        })
    }

    /// Makes the streams that are opened from now on duplex, as far as `trust` allows.
    pub(crate) fn allow_duplex(&self, trust: Trust) {
        self.trust.get_or_init(|| trust);
    }

    /// Sets the election timeout that this member announces to its peers.
    pub(crate) fn set_election_timeout(&self, timeout: Duration) {
        self.election_timeout.get_or_init(|| timeout);
    }

    /// Sets the source of the leader, which decides the pace of each link.
    pub(crate) fn follow_status(&self, status: watch::Receiver<quorate_core::raft::Status>) {
        self.status.get_or_init(|| status);
    }

    pub(super) fn announce_timeout(&self, headers: &mut MetadataMap) {
        if let Some(timeout) = self.election_timeout.get() {
            headers.insert(ELECTION_TIMEOUT, u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX).into());
        }
    }

    pub(super) fn trust(&self) -> Option<Trust> {
        self.trust.get().copied()
    }

    /// Sets the receiver of all incoming frames. Earlier frames are dropped.
    pub(super) fn deliver_to(&self, receiver: Receiver) {
        self.receiver.get_or_init(|| receiver);
    }

    /// Passes `frames` to the member, and counts their bytes in `received`. Fails if their sender was removed, or if another
    /// process has taken its place.
    pub(super) fn deliver(
        &self,
        (from, process): (NodeId, ProcessId),
        mut frames: Vec<Bytes>,
        pulse: &Pulse,
        received: &IntCounter,
    ) -> Result<(), Refusal> {
        frames.extract_if(.., |frame| frame[..] == SPARE[..]).for_each(|_| pulse.note_spare());
        let Some(receiver) = self.receiver.get().filter(|_| !frames.is_empty()) else { return Ok(()) };
        let state = self.state();
        if state.roster.is_removed(from) {
            return Err(Refusal::Removed);
        }
        if state.roster.holder(from).is_some_and(|holder| holder != process) {
            return Err(Refusal::Misplaced { member: from, why: Objection::Taken, by: state.roster.process() });
        }
        drop(state);
        received.inc_by(frames.iter().map(Bytes::len).sum::<usize>() as u64);
        receiver(from, frames);
        Ok(())
    }

    /// Returns the handle for sending frames.
    #[must_use]
    pub fn network(self: &Arc<Self>) -> Network {
        Network(Arc::clone(self))
    }

    /// Opens streams to `id` at `urls`, replacing streams to any previous URLs.
    pub fn connect(self: &Arc<Self>, id: NodeId, urls: &[Url]) {
        let mut state = self.state();
        if state.is_closed || urls.is_empty() || !state.roster.may_dial(id) {
            return;
        }
        if state.peers.get(&id).is_some_and(|peer| peer.urls == urls) {
            return;
        }
        let label = format!("{:x}", id.0);
        let peer = state.peers.entry(id).or_insert_with(|| Peer {
            urls: Vec::new(),
            link: Link::new(self.identity.member, id, self.connector.dial_timeout()),
            pipes: BTreeMap::new(),
            opened_streams: 0,
            dial_now: Default::default(),
            sent_bytes: self.metrics.peer_sent_bytes.with_label_values(&[&label]),
            dropped: self.metrics.peer_sent_failures.with_label_values(&[&label]),
            tasks: Vec::new(),
            detour: Lasting::default(),
            objections: Lasting::default(),
        });
        peer.stop();
        peer.urls = urls.to_vec();
        peer.link.urls_changed();
        let dial = |kind| {
            let dial_now = Arc::clone(&peer.dial_now[kind as usize]);
            let dial = Dial { directory: Arc::clone(self), to: id, dial_now, kind };
            self.runtime.spawn(inline::task(&self.runtime, Box::pin(dial.run(urls.to_vec())))).abort_handle()
        };
        let ticks = self.runtime.spawn(Arc::clone(self).keep_ticking(id, peer.link.tick_interval())).abort_handle();
        peer.tasks = vec![dial(Kind::Urgent), dial(Kind::Bulk), ticks];
    }

    /// Dials a peer only once it is known to run Quorate, until [`Directory::dial_all`].
    pub(crate) fn dial_only_quorate(&self) {
        self.quorate_peers.send_replace(Some(BTreeSet::new()));
    }

    /// Dials all peers, whatever program they were last seen with.
    pub(super) fn dial_all(&self) {
        self.quorate_peers.send_replace(None);
    }

    /// Records whether `id` runs Quorate or etcd.
    pub(super) fn note_program(&self, id: NodeId, is_quorate: bool) {
        self.quorate_peers.send_if_modified(|peers| {
            peers.as_mut().is_some_and(|peers| if is_quorate { peers.insert(id) } else { peers.remove(&id) })
        });
    }

    /// Returns whether this member still follows etcd.
    pub(super) fn follows_etcd(&self) -> bool {
        self.quorate_peers.borrow().is_some()
    }

    /// Returns whether the streams that this member dials to `id` are open.
    pub(super) fn is_connected(&self, id: NodeId) -> bool {
        let has_lanes = self.state().peers.get(&id).is_some_and(|peer| peer.link.has_dialled_both());
        self.active(id).get() == 1 && (has_lanes || !self.runs_quorate(id))
    }

    /// Returns whether `id` is known or assumed to run Quorate.
    pub(super) fn runs_quorate(&self, id: NodeId) -> bool {
        self.quorate_peers.borrow().as_ref().is_none_or(|peers| peers.contains(&id))
    }

    /// Returns once `id` [runs Quorate](Directory::runs_quorate).
    pub(super) async fn wait_until_dialled(&self, id: NodeId) {
        let mut changes = self.quorate_peers.subscribe();
        while !self.runs_quorate(id) {
            let _ = changes.changed().await; // The sender lives as long as `self`.
        }
    }

    /// Returns the peer URLs of `id`.
    pub(super) fn urls_of(&self, id: NodeId) -> Vec<Url> {
        self.state().peers.get(&id).map(|peer| peer.urls.clone()).unwrap_or_default()
    }

    /// Returns the peer URLs of all other members.
    pub(crate) fn others(&self) -> Vec<Url> {
        self.state().peers.values().flat_map(|peer| peer.urls.clone()).collect()
    }

    /// Returns the members to which no stream is open.
    #[must_use]
    pub fn unreachable(&self) -> Vec<NodeId> {
        let ids: Vec<NodeId> = self.state().peers.keys().copied().collect();
        ids.into_iter().filter(|id| self.active(*id).get() == 0).collect()
    }

    /// Records that the urgent stream that this member dials to `id` has opened, or why it has failed.
    pub(super) fn note_dial_result(&self, id: NodeId, failure: Option<DialFailure>) {
        let mut dials = self.dials.lock().expect("no holder panics");
        // The attempts go round the peer's URLs. An old URL at which nothing answers must not hide the error at the new one.
        if let (Some(Some(earlier)), Some(failure)) = (dials.get(&id), &failure)
            && earlier.url != failure.url
            && earlier.kind.is_rejection()
            && !failure.kind.is_rejection()
        {
            return;
        }
        dials.insert(id, failure);
    }

    /// Returns the members that have been dialled, each with the failure of the latest attempt or of a stalled link.
    pub(crate) fn dials(&self) -> BTreeMap<NodeId, Option<DialFailure>> {
        let mut dials = self.dials.lock().expect("no holder panics").clone();
        dials.retain(|id, _| !self.is_removed(*id));
        let is_stalled = |id| self.streams.borrow().get(&id).is_some_and(|streams| streams.is_stalled);
        for (id, failure) in dials.iter_mut().filter(|(id, _)| is_stalled(**id)) {
            let url = self.urls_of(*id).into_iter().next();
            *failure = url.map(|url| DialFailure {
                url,
                kind: Failure::Timeout,
                reason: STALLED.to_owned(),
                public_reason: None,
            });
        }
        dials
    }

    /// Returns whether there are other members.
    pub fn has_others(&self) -> bool {
        !self.state().peers.is_empty()
    }

    /// Closes all outgoing streams permanently.
    pub fn close(&self) {
        let mut state = self.state();
        state.is_closed = true;
        for (id, peer) in std::mem::take(&mut state.peers) {
            self.disconnect(id, &peer);
        }
    }

    /// Closes the dialled streams of a peer that is no longer in the state.
    fn disconnect(&self, id: NodeId, peer: &Peer) {
        peer.stop();
        self.active(id).set(0);
        self.publish(id, Streams::default());
    }

    /// Updates the peers from the committed membership.
    pub fn update(self: &Arc<Self>, members: &Members) {
        self.record(members.iter());
    }

    fn record<'a>(self: &Arc<Self>, members: impl Iterator<Item = &'a Member>) {
        let mut state = self.state();
        state.roster.record(members);
        self.report_place(&state.roster);
        let ids = Vec::from_iter(state.roster.members());
        drop(state);
        for id in ids {
            self.known(id).set(1);
            self.dial(id);
        }
    }

    /// Dials `id` at its URLs in the membership and at the URLs that it has announced.
    fn dial(self: &Arc<Self>, id: NodeId) {
        let urls = self.state().roster.urls_of(id);
        self.connect(id, &parsed(&urls));
    }

    /// Handles the removal of `id` from the cluster. Its frames are ignored from now on, and the streams to it are
    /// closed after a delay.
    pub fn remove(self: &Arc<Self>, id: NodeId) {
        self.known(id).set(0);
        let mut state = self.state();
        if !state.roster.remove(id) || !state.peers.contains_key(&id) {
            return;
        }
        drop(state);
        info!(peer = format!("{:x}", id.0), "removed a peer; its streams will be closed shortly");
        let directory = Arc::clone(self);
        self.runtime.spawn(async move {
            tokio::time::sleep(CLOSE_DELAY).await;
            let mut state = directory.state();
            if let Some(peer) = state.peers.remove(&id) {
                directory.disconnect(id, &peer);
            }
        });
    }

    /// Returns the counter for the bytes received from `id`.
    pub(super) fn received_bytes(&self, id: NodeId) -> IntCounter {
        self.metrics.peer_received_bytes.with_label_values(&[&format!("{:x}", id.0)])
    }

    /// Records the peer URLs that `id` has announced, and uses them in addition to those in the membership.
    pub(super) fn announce(self: &Arc<Self>, id: NodeId, urls: Vec<String>) {
        self.state().roster.announce(id, urls);
        self.dial(id);
    }

    /// Returns whether `id` was removed from the cluster.
    pub(super) fn is_removed(&self, id: NodeId) -> bool {
        self.state().roster.is_removed(id)
    }

    /// Records that this member was removed from the cluster.
    pub(crate) fn note_own_removal(&self) {
        if !self.is_removed.send_replace(true) {
            warn!(error = REMOVED, "server error");
        }
    }

    /// Returns once `Directory::note_own_removal` has been called.
    pub async fn removed(&self) {
        let mut is_removed = self.is_removed.subscribe();
        let _ = is_removed.wait_for(|is_removed| *is_removed).await;
    }

    pub(super) fn identity(&self) -> Identity {
        self.identity
    }

    /// How to connect to a peer.
    pub(crate) fn connector(&self) -> &Connector {
        &self.connector
    }

    /// Returns this member's peer URLs from the membership and from its flags, which may be newer.
    pub(super) fn urls(&self) -> Vec<String> {
        self.state().roster.own_urls()
    }

    /// Returns the gauge that shows whether a stream to `id` is open.
    pub(super) fn active(&self, id: NodeId) -> IntGauge {
        let labels = [format!("{:x}", self.identity.member.0), format!("{:x}", id.0)];
        self.metrics.active_peers.with_label_values(&[&labels[0], &labels[1]])
    }

    /// Subscribes to the peers to which a stream is opened from now on.
    pub(crate) fn opened_streams(&self) -> broadcast::Receiver<NodeId> {
        self.opened.subscribe()
    }

    /// Records that the urgent stream to `id` has opened.
    pub(super) fn note_connected(&self, id: NodeId) {
        self.active(id).set(1);
    }

    /// Records that the urgent stream to `id` has closed, if it was open.
    pub(super) fn note_disconnected(&self, id: NodeId) {
        let active = self.active(id);
        if active.get() == 1 {
            active.set(0);
            let labels = [format!("{:x}", self.identity.member.0), format!("{:x}", id.0)];
            self.metrics.disconnected_peers.with_label_values(&[&labels[0], &labels[1]]).inc();
        }
    }

    /// Records the round-trip time of a request to member `id`.
    pub(super) fn note_round_trip(&self, id: NodeId, time: Duration) {
        observe(&self.metrics.peer_round_trip.with_label_values(&[&format!("{:x}", id.0)]), time);
        self.round_trips.lock().expect("no holder panics").entry(id).or_default().add(time);
    }

    /// Returns the summary of the round-trip times to member `id`.
    pub(crate) fn round_trips(&self, id: NodeId) -> RoundTrips {
        self.round_trips.lock().expect("no holder panics").get(&id).copied().unwrap_or_default()
    }

    /// Returns the gauge that shows whether `id` belongs to the cluster.
    fn known(&self, id: NodeId) -> IntGauge {
        let labels = [format!("{:x}", self.identity.member.0), format!("{:x}", id.0)];
        self.metrics.known_peers.with_label_values(&[&labels[0], &labels[1]])
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }
}

/// Parses `urls`, skipping invalid ones. Invalid URLs are already rejected when they are proposed.
fn parsed(urls: &[String]) -> Vec<Url> {
    urls.iter().filter_map(|url| url.parse().ok()).collect()
}

impl Peer {
    /// Ends the tasks, which closes the streams that they have dialled.
    fn stop(&self) {
        self.tasks.iter().for_each(AbortHandle::abort);
    }
}

impl crate::runtime::Peers for Network {
    fn send(&mut self, frames: &mut Vec<Frame>) {
        self.0.send(frames.drain(..));
    }

    fn update(&mut self, members: &Members) {
        self.0.update(members);
    }

    fn remove(&mut self, id: NodeId) {
        self.0.remove(id);
    }
}

#[cfg(test)]
mod tests;
