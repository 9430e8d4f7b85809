//! Client requests that wait for a higher feature level.
//!
//! The member asks the leader for that level, and resumes the requests once it has applied the raise. The leader sends no
//! reply, so a request is refused if the level has not risen within half of the request timeout. Only the operator's
//! request to finalize an upgrade may ask for a level above the [`BASELINE`].

use alloc::vec::Vec;
use core::time::Duration;

use crate::entry::BASELINE;
use crate::error::Error;
use crate::replica::client_write::ClientWrite;
use crate::replica::io::Output;
use crate::replica::queue::{Queue, WAITING_BYTES_MAX, Write};
use crate::replica::{PeerMessage, Replica};
use crate::{FeatureLevel, Instant};

/// The requests that wait for one level.
#[derive(Clone, Debug)]
pub(super) struct Parked {
    requests: Queue<ParkedRequest>,
    /// The time at which the leader is asked next.
    ask_at: Instant,
    /// The pause after that attempt. It doubles until another request arrives.
    pause: Duration,
}

#[derive(Clone, Debug)]
struct ParkedRequest {
    write: ClientWrite,
    refuse_at: Instant,
}

impl Write for ParkedRequest {
    fn bytes(&self) -> u64 {
        self.write.bytes()
    }
}

impl Parked {
    pub(super) fn deadline(&self) -> Instant {
        self.requests.front().map_or(Instant::FAR, |first| first.refuse_at.min(self.ask_at))
    }
}

impl Replica {
    /// Holds a client's request until the cluster has risen to `level`, or refuses it if that cannot happen.
    pub(in crate::replica) fn park(&mut self, write: ClientWrite, level: FeatureLevel, out: &mut Vec<Output>) {
        let may_raise = write.operation().finalizes_upgrade() || level <= BASELINE;
        if !may_raise || level > self.config.raft.feature_level_max || self.follows_etcd() {
            return self.respond(write.id(), Err(Error::FeatureLevelTooLow), out);
        }
        let (now, pause) = (self.now, self.config.read_retry);
        let parked =
            self.level.parked.entry(level).or_insert(Parked { requests: Queue::default(), ask_at: now, pause });
        if parked.requests.bytes() >= WAITING_BYTES_MAX {
            return self.respond(write.id(), Err(Error::TooManyRequests), out);
        }
        (parked.ask_at, parked.pause) = (parked.ask_at.min(now + pause), pause);
        reach!(RequestParked);
        let refuse_at = now + self.config.request_timeout / 2;
        parked.requests.push_back(ParkedRequest { write, refuse_at });
    }

    /// Resumes or refuses the parked requests that are due, and asks the leader for the levels that the others need.
    pub(in crate::replica) fn run_parked(&mut self, out: &mut Vec<Output>) {
        for (level, mut parked) in core::mem::take(&mut self.level.parked) {
            let is_active = level <= self.level.active;
            while parked.requests.front().is_some_and(|first| is_active || first.refuse_at <= self.now) {
                let ParkedRequest { write, .. } = parked.requests.pop_front().expect("it has a front");
                let id = write.id();
                if is_active && self.waiting.contains(id) {
                    self.admit(write, out);
                } else {
                    let error = if self.status.leader.is_some() { Error::FeatureLevelTooLow } else { Error::NoLeader };
                    self.respond(id, Err(error), out);
                }
            }
            if parked.requests.is_empty() {
                continue;
            }
            if parked.ask_at <= self.now {
                (parked.ask_at, parked.pause) = (self.now + parked.pause, parked.pause * 2);
                match self.remote_leader() {
                    Some(to) => out.push(Output::Send { to, message: PeerMessage::WantLevel(level) }),
                    None => self.on_want_level(level),
                }
            }
            self.level.parked.insert(level, parked);
        }
    }

    /// Makes the next step ask the leader again, because it is new or may have missed a message.
    pub(in crate::replica) fn resubmit_parked(&mut self) {
        for parked in self.level.parked.values_mut() {
            (parked.ask_at, parked.pause) = (self.now, self.config.read_retry);
        }
    }
}
