//! The steps of which the replica's tests consist. Each step delivers the messages that it causes.

use std::time::Duration;

use quorate_core::auth::Author;
use quorate_core::command::Command;
use quorate_core::entry::Payload;
use quorate_core::error::Error;
use quorate_core::format::codec;
use quorate_core::operation::{Operation, Proposal, Provenance};
use quorate_core::replica::io::{Input, Output, Request, Response};
use quorate_core::replica::{Config, PeerMessage};
use quorate_core::request::PutRequest;
use quorate_core::rng::Rng;
use quorate_core::{Blob, BootId, NodeId, RequestId, v2};

use crate::components::Outcome;
use crate::components::in_memory::fixtures::{self, SECOND, command, record};
use crate::components::in_memory::replica::{Cluster, RESTORES};

/// The first leader.
pub(super) const ONE: NodeId = NodeId(1);
pub(super) const TWO: NodeId = NodeId(2);
pub(super) const THREE: NodeId = NodeId(3);
pub(super) const NANO: Duration = Duration::from_nanos(1);
/// The `catchup_bytes` of a cluster that uses [`Cluster::send_snapshot`].
pub(super) const SHORT_LOG: u64 = 1_000;

/// Returns settings with five heartbeats per election timeout.
pub(crate) fn config(election_timeout: Duration, rng: &mut Rng) -> Config {
    let mut config = Config { boot_id: BootId(rng.next_u64() >> 1), read_retry: SECOND / 5, ..fixtures::config(0) };
    (config.raft.heartbeat, config.raft.election_timeout) = (election_timeout / 5, election_timeout);
    config.raft.seed = rng.next_u64();
    config
}

pub(crate) fn put(bytes: usize) -> Command {
    Command::Put(PutRequest::new("k", vec![0; bytes]))
}

pub(super) fn v2_command() -> Operation {
    v2::Command::Replay { index: 1, effect: v2::Replayed::Nothing }.into()
}

pub(super) fn proposal(provenance: Provenance, operation: impl Into<Operation>) -> Blob {
    codec::encode(&Proposal::new(provenance, operation, Author::Member))
}

/// Draws one of the members 1 to `count`.
pub(super) fn any_member(rng: &mut Rng, count: u64) -> NodeId {
    NodeId(1 + rng.below(count))
}

impl Cluster {
    /// Runs a new cluster for six election timeouts, and makes [`ONE`] its leader. `adjust` changes a member's settings.
    pub(super) fn elect(size: u64, election: Duration, rng: &mut Rng, adjust: impl Fn(NodeId, &mut Config)) -> Self {
        let mut cluster = Self::with(size, |member| {
            let mut config = Config { initial_members: (1..=size).map(record).collect(), ..config(election, rng) };
            adjust(NodeId(member), &mut config);
            config
        });
        cluster.run(5 * election);
        cluster.request(cluster.leader(), Request::Transfer(ONE));
        cluster.run(election);
        assert_eq!(cluster.leader(), ONE, "a healthy cluster keeps its leader");
        cluster
    }

    pub(super) fn receive(&mut self, at: NodeId, from: NodeId, message: PeerMessage) {
        self.step(at, Input::Receive { from, message });
        self.deliver();
    }

    pub(super) fn request(&mut self, at: NodeId, request: Request) -> RequestId {
        let id = self.ask(at, request);
        self.deliver();
        id
    }

    /// Submits a command, and returns its error if it fails at once.
    pub(super) fn submit(&mut self, at: NodeId, submitted: Command) -> Option<Error> {
        let id = self.request(at, command(submitted));
        self.result(id)?.err()
    }

    /// Returns a copy of the answer to a request, or `None` while the request waits.
    pub(super) fn result(&self, id: RequestId) -> Option<Result<Response, Error>> {
        self.answer(id).cloned()
    }

    /// Returns whether a request has succeeded, without its response, or `None` while the request waits.
    pub(super) fn outcome(&self, id: RequestId) -> Option<Result<(), Error>> {
        self.result(id).map(|result| result.map(drop))
    }

    /// Transfers the leadership to `member`.
    pub(super) fn appoint(&mut self, member: NodeId) -> Outcome {
        self.request(self.leader(), Request::Transfer(member));
        same!("the leader after a transfer", self.find_leader(), Some(member));
        Ok(())
    }

    /// Lets heartbeat intervals pass until `event` has happened, but at most 50 of them.
    pub(super) fn wait_for(&mut self, event: &str, has_happened: impl Fn(&Self) -> bool) -> Outcome {
        for _ in 0..50 {
            if has_happened(self) {
                return Ok(());
            }
            self.run(self[ONE].config.raft.heartbeat);
        }
        Err(format!("timed out waiting for {event}").into())
    }

    /// Cuts [`ONE`] off until the others have elected a leader, and lets it catch up.
    pub(super) fn depose(&mut self) -> Outcome {
        self.cut_off.insert(ONE);
        self.wait_for("an election", |cluster| cluster.find_leader().is_some())?;
        self.cut_off.remove(&ONE);
        self.wait_for("the former leader", |cluster| cluster.status(ONE).commit == cluster.status(TWO).commit)
    }

    /// Submits `count` puts of this many bytes to [`ONE`].
    pub(super) fn submit_puts(&mut self, count: usize, bytes: usize) {
        for _ in 0..count {
            self.submit(ONE, put(bytes));
        }
    }

    /// Makes `member` miss `count` puts of this many bytes.
    pub(super) fn leave_behind(&mut self, member: NodeId, count: usize, bytes: usize) {
        self.cut_off.insert(member);
        self.submit_puts(count, bytes);
        self.cut_off.remove(&member);
    }

    /// Makes `member` miss more entries than [`ONE`] keeps, and runs until it has restored a snapshot.
    pub(super) fn send_snapshot(&mut self, member: NodeId) -> Outcome {
        self.leave_behind(member, 6, 1_000);
        let earlier = self[member].count(RESTORES);
        self.wait_for("a snapshot", |cluster| cluster[member].count(RESTORES) > earlier)?;
        same!("the restored index", self[member].replica.applied_index(), self[member].store.applied().0);
        Ok(())
    }

    /// Returns the v3 commands that a member has handed to its applier.
    pub(super) fn commands(&self, at: NodeId) -> impl Iterator<Item = Command> {
        self.operations(at).filter_map(|operation| match operation {
            Operation::V3(command) => Some(command),
            _ => None,
        })
    }

    /// Returns the operations that a member has handed to its applier.
    pub(super) fn operations(&self, at: NodeId) -> impl Iterator<Item = Operation> {
        let entries = self[at].journal.iter().flat_map(|(_, output)| match output {
            Output::Apply { entries } => entries.as_slice(),
            _ => &[],
        });
        entries.filter_map(|entry| {
            let Payload::Command(bytes) = &entry.payload else { return None };
            Some(codec::decode::<Proposal>(bytes.0.clone()).ok()?.operation)
        })
    }
}
