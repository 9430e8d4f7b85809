//! Counts the open streams of each peer, from which consensus concludes that its leader's process has exited.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::NodeId;
use quorate_core::raft::succession::Streams;
use tokio::sync::watch;

/// The side of a stream that this member is on.
#[derive(Clone, Copy, Debug)]
pub(super) enum Side {
    Dialled,
    Accepted,
}

#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    /// Indexed by [`Side`].
    open: [usize; 2],
    has_failed: bool,
    is_stalled: bool,
    election_timeout: Option<Duration>,
}

impl Counts {
    fn streams(self) -> Streams {
        let [has_dialled, has_accepted] = self.open.map(|count| count > 0);
        let Self { has_failed, is_stalled, election_timeout, .. } = self;
        if has_dialled || has_accepted {
            Streams { has_dialled, has_accepted, has_failed, is_stalled, election_timeout }
        } else {
            Streams { has_failed, ..Streams::DEAD }
        }
    }
}

/// The streams of all peers. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Presence(watch::Sender<BTreeMap<NodeId, Counts>>);

/// Counts a stream as open until it is dropped. Drop it after the stream's last frame has been delivered, because a later
/// frame would show that the peer is alive.
pub(super) struct OpenStream {
    presence: Presence,
    peer: NodeId,
    side: Side,
}

impl Presence {
    /// Records that the hello of `peer` has arrived on a new stream.
    pub(super) fn open(&self, peer: NodeId, side: Side, election_timeout: Option<Duration>) -> OpenStream {
        self.change(peer, |counts| {
            counts.open[side as usize] += 1;
            (counts.has_failed, counts.election_timeout) = (false, election_timeout);
        });
        OpenStream { presence: self.clone(), peer, side }
    }

    /// Records that an attempt to dial `peer` was refused, or closed before its hello.
    pub(super) fn note_failure(&self, peer: NodeId) {
        self.change(peer, |counts| counts.has_failed = true);
    }

    /// Returns the election timeout that `peer` has announced on its latest stream.
    pub(super) fn election_timeout(&self, peer: NodeId) -> Option<Duration> {
        self.0.borrow().get(&peer)?.election_timeout
    }

    pub(super) fn is_stalled(&self, peer: NodeId) -> bool {
        self.0.borrow().get(&peer).is_some_and(|counts| counts.streams().is_stalled)
    }

    /// Records [`Streams::is_stalled`], and returns its previous value.
    pub(super) fn replace_stalled(&self, peer: NodeId, mut is_stalled: bool) -> bool {
        self.change(peer, |counts| std::mem::swap(&mut counts.is_stalled, &mut is_stalled));
        is_stalled
    }

    fn change(&self, peer: NodeId, change: impl FnOnce(&mut Counts)) {
        self.0.send_if_modified(|peers| {
            let counts = peers.entry(peer).or_default();
            let earlier = counts.streams();
            change(counts);
            counts.streams() != earlier
        });
    }

    /// Reports the current streams of each peer, and then their changes. Changes in quick succession may be merged.
    pub(crate) async fn report(self, report: impl Fn(NodeId, Streams)) {
        let (mut changes, mut reported) = (self.0.subscribe(), BTreeMap::new());
        loop {
            let peers = changes.borrow_and_update().clone();
            for (peer, counts) in peers {
                if reported.insert(peer, counts.streams()) != Some(counts.streams()) {
                    report(peer, counts.streams());
                }
            }
            let _ = changes.changed().await; // The sender lives as long as `self`.
        }
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.presence.change(self.peer, |counts| counts.open[self.side as usize] -= 1);
    }
}
