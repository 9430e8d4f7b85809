//! Starts leadership transfers, for a client or for this member itself.

use alloc::vec::Vec;

use super::Replica;
use super::io::{Output, Response};
use crate::error::Error;
use crate::{NodeId, RequestId, raft};

impl Replica {
    /// Handles [`super::io::Request::Transfer`]. Only one client's transfer can be in progress at a time.
    pub(super) fn start_transfer(&mut self, id: RequestId, to: NodeId, out: &mut Vec<Output>) {
        let refused = if !self.leads() {
            Some(Err(Error::NotLeader))
        } else if to == self.member {
            Some(Ok(Response::Transferred))
        } else if !self.status.config.voters.contains_key(&to) {
            Some(Err(Error::BadLeaderTransferee))
        } else if self.transfer.is_some() {
            Some(Err(Error::TimeoutLeaderTransfer))
        } else {
            None
        };
        match refused {
            Some(result) => self.respond(id, result, out),
            None => {
                self.transfer = Some((id, to));
                self.begin_transfer(Some(to), out);
            }
        }
    }

    /// Starts a leadership transfer. The deferred removals enter the log first, because a member submits a command to
    /// the next leader only if its client still waits.
    pub(super) fn begin_transfer(&mut self, to: Option<NodeId>, out: &mut Vec<Output>) {
        let has_successor = self.raft.successor(to).is_some();
        if self.capacity.has_bottleneck() && has_successor && self.raft.transfer_target().is_none() {
            self.release_removals();
            if self.proposals.held_bytes() > 0 {
                self.propose_held(out);
            }
        }
        self.consensus(raft::Input::Transfer { to }, out);
    }
}
