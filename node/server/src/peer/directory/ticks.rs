//! The periodic work on the link to one peer: keep-alives, the choice of streams, and the detection of a stall.

use std::sync::Arc;

use quorate_core::NodeId;
use quorate_member::peer::pace::Pace;
use quorate_member::peer::stall::{Stall, TICKS_PER_DIAL_TIMEOUT};
use quorate_tls::Connector;
use tracing::{info, warn};

use super::{Directory, Kind, Peer, Routes, STALLED};
use crate::peer::routes::Change;

impl Directory {
    pub(super) async fn keep_choosing_routes(self: Arc<Self>, id: NodeId) {
        let (mut stall, mut pace) = (Stall::default(), Pace::default());
        loop {
            // Both members tick at the faster one's pace. Older builds do not, so their silence proves no stall.
            let own = self.connector.dial_timeout();
            let theirs = self.presence.election_timeout(id).map(Connector::peer_dial_timeout);
            tokio::time::sleep(theirs.map_or(own, |theirs| theirs.min(own)) / TICKS_PER_DIAL_TIMEOUT).await;
            match self.status.get().filter(|_| theirs.is_some()) {
                Some(status) => pace.tick([self.identity.member, id], status.borrow().leader),
                None => pace = Pace::default(),
            }
            self.choose_route(id, Kind::Urgent, (pace, stall));
            self.choose_route(id, Kind::Bulk, (pace, stall));
            let has_arrived = self.state().peers.get(&id).map(|peer| peer.routes.each_ref().map(Routes::is_receiving));
            let is_stalled = stall.tick(has_arrived.unwrap_or_default()) && theirs.is_some();
            if !self.presence.replace_stalled(id, is_stalled) && is_stalled {
                let peer = format!("{:x}", id.0);
                warn!(peer, reason = STALLED, "ignoring a peer");
            }
        }
    }

    /// Runs one tick of the streams of `kind` to `id`, and reports a change.
    fn choose_route(&self, id: NodeId, kind: Kind, link: (Pace, Stall)) {
        let mut state = self.state();
        let Some(Peer { routes, urls, .. }) = state.peers.get_mut(&id) else { return };
        let routes = &mut routes[kind as usize];
        let is_trusted = |has_tls| self.trust().is_some_and(|trust| trust.sends_on_accepted(has_tls, urls));
        let Some(change) = routes.tick(kind, link, is_trusted) else { return };
        let is_detour = routes.detour().is_some();
        if !is_detour && routes.dialled.is_none() {
            return self.note_closed(id, kind);
        }
        // This repeats all proposals. They take the bulk stream, and urgent messages have their own retries.
        if change == Change::Closed || (change, kind) == (Change::Silent, Kind::Bulk) {
            self.note_opened(id, kind);
        }
        drop(state);
        let peer = format!("{:x}", id.0);
        match kind {
            Kind::Urgent if is_detour => {
                warn!(peer, "cannot reach a peer at its URLs; using the peer's own connection")
            }
            Kind::Urgent => info!(peer, "reached a peer at its URLs again"),
            Kind::Bulk => {}
        }
    }
}
