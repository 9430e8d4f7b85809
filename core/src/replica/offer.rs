//! Sends [`Offer`]s to the followers whose clients are waiting, and receives them. See
//! `docs/internals/early-commit.md`.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::io::Output;
use super::observer::Observation;
use super::{PeerMessage, Replica};
use crate::command::Origin;
use crate::raft::{self, offer::Offer};
use crate::{BootId, LogIndex, NodeId};

/// The forwarded writes that this leader has not synced yet, by follower. Deferred writes are left out, because their
/// follower is still catching up.
#[derive(Clone, Debug, Default)]
pub(super) struct UnsyncedWrites(BTreeMap<NodeId, Writes>);

crate::at_rest! {
    UnsyncedWrites {
        temporary: 0;
    }
}

/// The range of the log that contains one follower's writes, and the process that sent the last of them.
#[derive(Clone, Debug)]
struct Writes {
    boot_id: BootId,
    first: LogIndex,
    last: LogIndex,
}

impl UnsyncedWrites {
    pub(super) fn add(&mut self, origin: Origin, index: LogIndex) {
        let boot_id = origin.boot_id;
        let writes = self.0.entry(origin.member).or_insert(Writes { boot_id, first: index, last: index });
        (writes.boot_id, writes.last) = (boot_id, index);
    }
}

impl Replica {
    /// Offers each follower those of its writes that the latest sync has made durable.
    pub(super) fn offer_synced_writes(&mut self, out: &mut Vec<Output>) {
        let Some(leading) = &mut self.leading else { return };
        let (mut unsynced, durable) = (core::mem::take(&mut leading.unsynced), self.raft.durable());
        if !self.level.has_baseline() || self.proposals.is_saturated {
            return;
        }
        for (&to, writes) in unsynced.0.iter_mut().filter(|(_, writes)| writes.first <= durable) {
            writes.first = durable.next();
            if let Some(offer) = self.raft.offer(to, writes.boot_id, writes.last) {
                self.send_offer(to, offer, None, out);
            }
        }
        unsynced.0.retain(|_, writes| writes.last > durable);
        if let Some(leading) = &mut self.leading {
            leading.unsynced = unsynced;
        }
    }

    pub(super) fn send_offer(&mut self, to: NodeId, offer: Offer, read: Option<u64>, out: &mut Vec<Output>) {
        self.notify(Observation::Offered { to, offer, answers_read: read.is_some() });
        out.push(Output::Send { to, message: PeerMessage::Offer { offer, read } });
    }

    /// Handles [`PeerMessage::Offer`]. Ignores offers to earlier processes of this member. (F4)
    pub(super) fn on_offer(&mut self, from: NodeId, offer: Offer, read: Option<u64>, out: &mut Vec<Output>) {
        if offer.boot_id != self.config.boot_id {
            return;
        }
        if let Some(read) = read {
            reach!(OfferAnswersRead);
            self.reads.answered_by_offer(read, offer.index);
            self.serve_reads(out);
        }
        self.raft.accept_offer(from, offer);
        self.consensus(raft::Input::Wake, out);
    }
}
