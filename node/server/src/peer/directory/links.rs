//! Drives the [`Link`](quorate_member::peer::link::Link) to each peer: passes it the streams' events, and performs its outputs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_core::NodeId;
use quorate_core::raft::succession::Streams;
use quorate_member::driver::Frame;
use quorate_member::peer::link::{Attempt, DialEnd, Handshake, Kind, Output, Side, StreamId};
use tracing::{info, warn};

use super::{Directory, Peer, STALLED};
use crate::lasting::Lasting;
use crate::listener::Pulse;
use crate::peer::{Lane, SPARE};

/// The two directions of an open stream.
pub(super) struct Pipe {
    lane: Arc<Lane>,
    pulse: Arc<Pulse>,
    /// The pulse's count at the latest tick.
    reads: u64,
}

impl Pipe {
    pub(super) fn close(&self) {
        self.pulse.declare_dead();
    }
}

/// Keeps a stream in its link until it is dropped. Drop it after the stream's last frame has been delivered.
pub(in crate::peer) struct OpenStream {
    directory: Arc<Directory>,
    peer: NodeId,
    id: StreamId,
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.directory.drive(self.peer, |peer, out| {
            peer.pipes.remove(&self.id);
            peer.link.closed(self.id, out);
        });
    }
}

impl Directory {
    /// Adds a stream on which the hello of `from` has arrived. Returns `None` if this member sends nothing to that peer.
    pub(in crate::peer) fn open_stream(
        self: &Arc<Self>,
        from: NodeId,
        handshake: Handshake,
        lane: &Arc<Lane>,
        pulse: &Arc<Pulse>,
    ) -> Option<OpenStream> {
        let id = self.drive(from, |peer, out| {
            peer.opened_streams += 1;
            let id = StreamId(peer.opened_streams);
            peer.pipes.insert(id, Pipe { lane: Arc::clone(lane), pulse: Arc::clone(pulse), reads: 0 });
            peer.link.opened(id, handshake, out);
            id
        })?;
        Some(OpenStream { directory: Arc::clone(self), peer: from, id })
    }

    /// Records the end of an attempt to dial `id`. Returns the next attempt, or `None` if that member is no peer any more.
    pub(in crate::peer) fn dial_ended(&self, id: NodeId, kind: Kind, end: DialEnd) -> Option<Attempt> {
        self.drive(id, |peer, out| peer.link.dial_ended(kind, end, peer.urls.len(), out))
    }

    /// Runs the ticks of the link to `id`.
    pub(super) async fn keep_ticking(self: Arc<Self>, id: NodeId, mut interval: Duration) {
        loop {
            let due = tokio::time::Instant::now() + interval;
            tokio::time::sleep_until(due).await;
            let Some(next) = self.tick(id, due.elapsed()) else { return };
            interval = next;
        }
    }

    /// Ends a tick of the link to `id` that is late by `delay`, and returns the duration of the next.
    fn tick(&self, id: NodeId, delay: Duration) -> Option<Duration> {
        let leader = self.status.get().and_then(|status| status.borrow().leader);
        self.drive(id, |Peer { link, pipes, urls, .. }, out| {
            for (id, pipe) in pipes {
                let is_spare = pipe.pulse.take_spare();
                let reads = pipe.pulse.reads();
                if std::mem::replace(&mut pipe.reads, reads) != reads || is_spare {
                    link.arrived(*id, is_spare);
                }
            }
            link.delayed(delay);
            link.tick(leader, |has_tls| self.trust().is_some_and(|it| it.sends_on_accepted(has_tls, urls)), out);
            link.tick_interval()
        })
    }

    /// Passes an input to the link to `id`, and performs the outputs. Returns `None` if there is no such link.
    fn drive<T>(&self, id: NodeId, input: impl FnOnce(&mut Peer, &mut Vec<Output>) -> T) -> Option<T> {
        let mut state = self.state();
        let peer = state.peers.get_mut(&id)?;
        let was_stalled = peer.link.streams().is_stalled;
        let earlier_side = peer.link.urgent_side();
        let mut outputs = Vec::new();
        let result = input(peer, &mut outputs);
        outputs.into_iter().for_each(|output| self.perform(id, peer, output));
        let is_stalled = peer.link.streams().is_stalled;
        let side = peer.link.urgent_side();
        match side {
            _ if side == earlier_side => {}
            Some(_) => self.note_connected(id),
            None => self.note_disconnected(id),
        }
        // Each start and each exit of the peer causes a brief detour.
        let had_detour = peer.detour.has_lasted();
        let has_new_detour = side == Some(Side::Accepted) && peer.detour.observe(Instant::now(), Duration::MAX);
        if side != Some(Side::Accepted) {
            peer.detour = Lasting::default();
        }
        // A log that blocks must not hold up the frames.
        drop(state);
        let peer = || format!("{:x}", id.0);
        if is_stalled && !was_stalled {
            warn!(peer = peer(), reason = STALLED, "ignoring a peer");
        }
        if has_new_detour {
            warn!(peer = peer(), "cannot reach a peer at its URLs; using the peer's own connection");
        } else if had_detour && side == Some(Side::Dialled) {
            info!(peer = peer(), "reached a peer at its URLs again");
        }
        Some(result)
    }

    fn perform(&self, id: NodeId, peer: &Peer, output: Output) {
        match output {
            Output::KeepAlive { stream, is_spare } => peer.pipes[&stream].lane.keep_alive(is_spare),
            Output::Close(stream) => peer.pipes[&stream].close(),
            Output::DialNow(kind) => peer.dial_now[kind as usize].notify_one(),
            Output::Resend => _ = self.opened.send(id), // There may be no subscriber.
            Output::Report(streams) => self.publish(id, streams),
        }
    }

    pub(super) fn publish(&self, id: NodeId, streams: Streams) {
        self.streams.send_modify(|peers| _ = peers.insert(id, streams));
    }

    /// Reports the current streams of each peer, and then their changes. Changes in quick succession may be merged.
    pub(crate) async fn report_streams(self: Arc<Self>, report: impl Fn(NodeId, Streams)) {
        let mut changes = self.streams.subscribe();
        let mut reported = BTreeMap::new();
        loop {
            let peers = changes.borrow_and_update().clone();
            for (peer, streams) in peers {
                if reported.insert(peer, streams) != Some(streams) {
                    report(peer, streams);
                }
            }
            let _ = changes.changed().await; // The sender lives as long as `self`.
        }
    }

    /// Queues each frame on the streams that its link chooses, in one batch per stream.
    pub(super) fn send(&self, frames: impl Iterator<Item = Frame>) {
        let mut state = self.state();
        // The keys are the peer, the stream, and whether the stream is spare.
        let mut batches: BTreeMap<(NodeId, Option<StreamId>, bool), Vec<Bytes>> = BTreeMap::new();
        for frame in frames {
            let Some(route) = state.peers.get_mut(&frame.to).map(|peer| peer.link.route(&frame)) else { continue };
            if route.spare.is_some() {
                batches.entry((frame.to, route.spare, true)).or_default().push(frame.bytes.clone());
            }
            if route.main.is_some() || route.spare.is_none() {
                batches.entry((frame.to, route.main, false)).or_default().push(frame.bytes);
            }
        }
        for ((to, stream, is_spare), mut batch) in batches {
            let peer = &state.peers[&to];
            let count = batch.len() as u64;
            batch.extend(is_spare.then_some(Bytes::from_static(SPARE)));
            let bytes = batch.iter().map(Bytes::len).sum();
            if stream.is_some_and(|stream| peer.pipes[&stream].lane.send(batch, bytes)) {
                peer.sent_bytes.inc_by(bytes as u64);
            } else if self.runs_quorate(to) {
                peer.dropped.inc_by(count);
            }
        }
    }
}
