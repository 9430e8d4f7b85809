//! The events of a simulation, and the queue numbers that order simultaneous events.

use bytes::Bytes;
use quorate_api::etcdserverpb as pb;
use quorate_core::{LeaseId, NodeId};
use quorate_member::applier;
use quorate_member::archive::{Reply, Ticket};
use quorate_member::peer::link::{Kind, StreamId};
use quorate_member::rpc::Rpc;

use super::archive::StorageRequest;
use super::member::{CallId, ResumedCall, Subscription, v2};
use super::migration;
use crate::devices::time::Nanos;
use crate::plan::call::Answer;
use crate::plan::schedule::Fault;
use crate::plan::workload::Token;

/// For each machine, the latest time on that machine that can have influenced a frame or a member.
pub(crate) type VectorClock = Box<[Nanos]>;

/// Something that happens at a point in simulated time.
pub(crate) enum Event {
    /// A frame from another member arrives.
    Frame { from: usize, to: usize, epoch: u64, sender: NodeId, receiver: NodeId, bytes: Bytes, clock: VectorClock },
    /// Something happens to the member's link with `peer`.
    Link { member: usize, epoch: u64, peer: NodeId, event: LinkEvent },
    /// The member's main thread takes a turn, unless the turn was rescheduled.
    Turn { member: usize, epoch: u64, at: Nanos },
    /// A sync of the log ends.
    Synced { member: usize, epoch: u64, at: Nanos },
    /// The member's applier takes a turn, unless the turn was rescheduled.
    Apply { member: usize, epoch: u64, at: Nanos },
    /// A scrub of the member's applied state ends.
    Scrubbed { member: usize, epoch: u64 },
    /// A small disk is measured, and its member acts on the result.
    CheckDisk { member: usize },
    /// A member resumes a call.
    FinishCall { member: usize, epoch: u64, resumed: Box<ResumedCall> },
    /// A read of history for watchers has ended.
    HistoryRead { member: usize, epoch: u64, input: Box<applier::Input> },
    /// A request arrives at a member.
    Request { member: usize, call: CallId, rpc: Rpc, token: Option<Token>, bytes: Bytes },
    /// An answer arrives at a client.
    Answer { call: CallId, answer: Answer },
    /// A client stops waiting for an answer.
    RequestTimeout { call: CallId },
    /// The client on `link` takes its next step. A client that replaces its timers numbers them with `timer`.
    ClientStep { link: usize, timer: u64 },
    /// A client opens a watch stream.
    Subscribe { member: usize, subscription: Subscription, token: Option<Token>, requests: Vec<pb::WatchRequest> },
    /// A request on a watch stream arrives.
    WatchRequest { member: usize, subscription: Subscription, request: Box<pb::WatchRequest> },
    /// A client has read this many bytes of a watch stream, so the member may send that many more.
    WatchBytesRead { member: usize, subscription: Subscription, bytes: u64 },
    /// A client closes a watch stream.
    Unsubscribe { member: usize, subscription: Subscription },
    /// A message on a watch stream arrives at the client.
    WatchMessage { subscription: Subscription, bytes: Bytes, cost: u64 },
    /// A client learns that its watch stream has ended.
    WatchBroken { subscription: Subscription },
    /// A watch client has finished reading a message.
    WatchRead { subscription: Subscription },
    /// A task of the v2 API runs on a member.
    V2Task { member: usize, epoch: u64, task: Box<v2::Task> },
    /// A reply of the v2 API, or a line of a v2 watch, arrives at the client.
    V2Reply { call: CallId, received: Box<v2::Received> },

    /// A client performs this action of the script.
    ClientAction(usize),
    /// The nemesis injects this fault of the schedule.
    ScheduledFault(usize),
    /// The nemesis looks for the members of this fault, which names a role.
    AimedFault(usize),
    /// The faults and the oracles that poll take their next step.
    Tick,
    /// A fault with a duration ends.
    EndFault(FaultEnd),
    /// The leader is disrupted. See [`Fault::DisruptLeaders`].
    DisruptLeader { leader: usize, epoch: u64 },
    /// The leader is isolated. See [`Fault::IsolateLeaders`].
    IsolateLeader { leader: usize, epoch: u64 },
    /// A fault begins that a nemesis drew earlier.
    LaterFault(Fault),
    /// The operator asks this member to finalize an upgrade.
    Finalize { member: usize },
    /// A process is started, if the machine is still in this epoch.
    Start { member: usize, epoch: u64 },
    /// A member with the data of a former cluster takes its next step.
    FormerMemberStep,
    /// The process of a removed member exits.
    Retire { member: usize, id: NodeId },
    /// The deadline for a member to detect that its state diverged at time `since`.
    DivergenceDeadline { member: usize, epoch: u64, since: Nanos },
    /// A member without an applied state asks its peers whether they have excluded it.
    AskIfExcluded { member: usize, epoch: u64 },

    /// A contender renews its lease.
    RenewLease { link: usize, lease: LeaseId },
    /// The clients of the Lock and Election services take their next steps.
    ServiceClientsTick,
    /// The timer of the failover client on `link` fires.
    FailoverTimer { link: usize },

    /// A process receives a packet of etcd's protocol, or a model etcd works.
    Migration { member: usize, work: migration::Work },
    /// A timer of a migration fires.
    MigrationTimer(migration::Timer),

    /// The archiver that started in `epoch` takes a turn, for a reply or else for its tick.
    ArchiverTurn { member: usize, epoch: u64, reply: Option<Box<(Ticket, Reply)>> },
    /// The archive's storage carries out a request.
    StorageRequest(Box<StorageRequest>),
    /// A fault of the archive's storage may have ended.
    StorageFault,

    /// A timer of the gRPC proxy fires.
    Proxy(ProxyTimer),

    /// The final phase takes its next step.
    FinalPhaseStep,
}

impl Event {
    /// Returns the machine whose process handles this event.
    pub(crate) fn receiver(&self) -> Option<usize> {
        match self {
            Self::Frame { to, .. } => Some(*to),
            Self::Turn { member, .. }
            | Self::Synced { member, .. }
            | Self::Apply { member, .. }
            | Self::Scrubbed { member, .. }
            | Self::Link { member, .. }
            | Self::FinishCall { member, .. }
            | Self::HistoryRead { member, .. }
            | Self::Request { member, .. }
            | Self::Subscribe { member, .. }
            | Self::WatchRequest { member, .. }
            | Self::WatchBytesRead { member, .. }
            | Self::V2Task { member, .. }
            | Self::ArchiverTurn { member, .. }
            | Self::Migration { member, .. }
            | Self::Unsubscribe { member, .. } => Some(*member),
            _ => None,
        }
    }
}

/// An event of a process's link with one peer.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LinkEvent {
    /// The tick ends that was due at this time.
    Tick(Nanos),
    /// An attempt to dial the stream of this kind may get its answer.
    Dial(Kind),
    /// The process learns that this connection is closed.
    Reset(StreamId),
    /// Consensus gets a false report that the peer has died.
    FalseReport,
    /// Consensus gets the true state of the streams again.
    TrueReport,
}

/// A frame on its way. It becomes an [`Event::Frame`] when it arrives.
#[derive(Clone)]
pub(crate) struct FrameInFlight {
    /// The time of its arrival.
    pub(crate) at: Nanos,
    /// Its [`queue`] number.
    pub(crate) queue: usize,
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) epoch: u64,
    pub(crate) sender: NodeId,
    pub(crate) receiver: NodeId,
    pub(crate) bytes: Bytes,
    pub(crate) clock: VectorClock,
}

impl From<FrameInFlight> for Event {
    fn from(FrameInFlight { from, to, epoch, sender, receiver, bytes, clock, .. }: FrameInFlight) -> Self {
        Self::Frame { from, to, epoch, sender, receiver, bytes, clock }
    }
}

/// Events are moved several times each, and a simulated minute has half a million, so they must stay small.
const _: () = assert!(size_of::<Event>() <= 96);

/// The end of a fault that has a duration.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FaultEnd {
    /// The partition around the members in this bit mask ends.
    Partition(u64),
    /// The link works again.
    Cut(usize, usize),
    /// The links from this machine pass large packets again.
    BlackHole(usize),
    /// The machine's memory has no limit any more.
    Memory(usize),
    /// The machine's uplink has no limit any more.
    Uplink(usize),
    /// The degradation of links with this number ends.
    Links(u64),
    /// The leader that was isolated at this time is connected again.
    LeaderIsolation(Nanos),
    /// The process is resumed, if this is still its epoch.
    Pause(usize, u64),
    /// The disk is as fast as before.
    SlowDisk(usize, u64),
    /// The disk has room again.
    Full(usize),
    /// The applier is as fast as before.
    SlowApply(usize, u64),
}

/// A timer of the proxy.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ProxyTimer {
    Tick,
    /// The deadline of the watch state machine. It is ignored if the deadline has moved.
    Wake,
}

/// Queue numbers for [`crate::devices::time::EventQueue`]. The seed decides the order of simultaneous events in different
/// queues.
pub(crate) mod queue {
    pub(crate) const NEMESIS: usize = 1_000;
    /// The scheduled faults have their own number, so that adding a fault does not reorder earlier events.
    pub(crate) const SCHEDULE: usize = 999;
    pub(crate) const TICKS: usize = 997;
    pub(crate) const ARCHIVE: usize = 971;
    pub(crate) fn frame(from: usize, to: usize, lane: usize) -> usize {
        (lane * 8 + from) * 8 + to
    }
    pub(crate) fn member(member: usize, queue: usize) -> usize {
        300 + member * 8 + queue
    }
    pub(crate) fn client(link: usize, direction: usize) -> usize {
        2_000 + link * 4 + direction
    }
}
