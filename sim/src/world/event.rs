//! The events of a simulation, and the numbers of the queues that order simultaneous ones.

use bytes::Bytes;
use quorate_api::etcdserverpb as pb;
use quorate_core::{LeaseId, NodeId};
use quorate_node::applier;

use super::nemesis::FaultEnd;
use crate::env::member::{CallId, ResumedCall, Subscription};
use crate::oracles::reads::VectorClock;
use crate::plan::call::{Answer, Rpc};
use crate::plan::schedule::Fault;
use crate::plan::workload::Token;
use crate::time::Nanos;

/// An event, handled at its time.
pub(super) enum Event {
    /// A frame from another member arrives.
    Frame { from: usize, to: usize, epoch: u64, sender: NodeId, receiver: NodeId, bytes: Bytes, clock: VectorClock },
    /// The member's main thread takes a turn, if this is still the next one.
    Turn { member: usize, epoch: u64, at: Nanos },
    /// A sync of the log ends.
    Synced { member: usize, epoch: u64, at: Nanos },
    /// The member's applier takes a turn, if this is still the next one.
    Apply { member: usize, epoch: u64, at: Nanos },
    /// A member does the second part of a call.
    FinishCall { member: usize, epoch: u64, resumed: Box<ResumedCall> },
    /// A read of history for watchers has ended.
    HistoryRead { member: usize, epoch: u64, input: Box<applier::Input> },
    /// A request arrives at a member.
    Request { member: usize, call: CallId, rpc: Rpc, token: Option<Token>, bytes: Bytes },
    /// An answer arrives at a client.
    Answer { call: CallId, answer: Answer },
    /// A client stops waiting for an answer.
    RequestTimeout { call: CallId },
    /// A client of keys, or an operator, takes its next step.
    ClientStep { client: usize },
    /// A client opens a watch stream.
    Subscribe { member: usize, subscription: Subscription, token: Option<Token>, requests: Vec<pb::WatchRequest> },
    /// A request on a watch stream arrives.
    WatchRequest { member: usize, subscription: Subscription, request: Box<pb::WatchRequest> },
    /// A client has read this many bytes of a watch stream: the member may send as many again.
    WatchBytesRead { member: usize, subscription: Subscription, bytes: u64 },
    /// A client closes a watch stream.
    Unsubscribe { member: usize, subscription: Subscription },
    /// A message on a watch stream arrives at the client.
    WatchMessage { subscription: Subscription, bytes: Bytes, cost: u64 },
    /// A client learns that its watch stream has ended.
    WatchBroken { subscription: Subscription },
    /// A watch client has finished reading a message.
    WatchRead { subscription: Subscription },
    /// A watch client takes its next step.
    WatchClientStep { client: usize },
    /// A client performs this action of the script.
    ClientAction(usize),
    /// The nemesis injects this fault of the schedule.
    ScheduledFault(usize),
    /// A fault that lasted ends.
    EndFault(FaultEnd),
    /// The leader is disrupted: see [`Fault::DisruptLeaders`].
    DisruptLeader { leader: usize, epoch: u64 },
    /// The leader is isolated: see [`Fault::IsolateLeaders`].
    IsolateLeader { leader: usize, epoch: u64 },
    /// A later part of a disruption of the leader.
    LaterFault(Fault),
    /// A process is started, if the machine is still in this epoch.
    Start { member: usize, epoch: u64 },
    /// A member with the data of a former cluster takes its next step.
    FormerMemberStep,
    /// The process of a removed member ends.
    Retire { member: usize, id: NodeId },
    /// By now a member whose state diverged `since` then should have detected it.
    DivergenceDeadline { member: usize, epoch: u64, since: Nanos },
    /// A member without an applied state asks its peers whether they have excluded it.
    AskIfExcluded { member: usize, epoch: u64 },
    /// Members connect to each other.
    DialPeers,
    /// An administrator takes its next step.
    AdminStep { admin: usize },
    /// A contender or an observer takes its next step, if this is still its latest timer.
    LockClientStep { link: usize, timer: u64 },
    /// A contender renews its lease.
    RenewLease { link: usize, lease: LeaseId },
    /// A controller takes its next step, if this is still its latest timer; or a compactor does.
    ControlPlaneStep { link: usize, timer: u64 },
    /// A timer of the gRPC proxy fires.
    Proxy(super::proxy::ProxyTimer),
    /// An external watch whose stream broke is opened again.
    ReopenExternalWatch { watch: usize },
    /// The final phase takes its next step.
    FinalPhaseStep,
}

/// Each event is moved a few times, and a simulated minute has half a million of them.
const _: () = assert!(size_of::<Event>() <= 96);

/// Numbers of the queues of [`crate::time::EventQueue`]: events of different queues at the same time come in an order
/// that the seed decides.
pub(super) mod queue {
    pub(in super::super) const NEMESIS: usize = 1_000;
    pub(in super::super) fn frame(from: usize, to: usize, lane: usize) -> usize {
        (lane * 8 + from) * 8 + to
    }
    pub(in super::super) fn member(member: usize, queue: usize) -> usize {
        300 + member * 8 + queue
    }
    pub(in super::super) fn client(link: usize, direction: usize) -> usize {
        2_000 + link * 4 + direction
    }
}
