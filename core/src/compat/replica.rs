//! The interface of [`Replica`] in release 0.1.0.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Applied;
use super::command::Convert as _;
use crate::auth::Author;
use crate::command::{Command, Outcome};
use crate::entry::{Entry, Record};
use crate::error::Error;
use crate::replica::{PeerMessage, Replica, SnapshotId, io};
use crate::request::Alarm;
use crate::store::{LeaseRecord, Members};
use crate::{
    Blob, FeatureLevel, Generation, Instant, LeaseId, LogIndex, NodeId, RequestId, Revision, Term, Ttl, WriteId, raft,
    released,
};

released! {
    #[derive(Clone, Debug, PartialEq, Eq)]
    enum Request for io::Request {
        Command(command: Command = command.convert()),
        CommandBy(author: Author, command: Command = command.convert()),
        ReadIndex,
        KeepAlive(lease: LeaseId),
        TimeToLive(lease: LeaseId),
        Transfer(to: NodeId),
    } except io::Request::TryReadIndex
}

released! {
    #[derive(Clone, Debug, PartialEq, Eq)]
    enum Response for io::Response {
        Outcome(outcome: Outcome = outcome.convert()),
        Readable,
        KeptAlive(ttl: Option<Ttl>),
        TimeToLive(ttls: Option<(Ttl, Ttl)>),
        Transferred,
    }
}

released! {
    #[derive(Clone, Debug, PartialEq, Eq)]
    enum Input for io::Input {
        Receive { from: NodeId, message: PeerMessage },
        PeerConnected { from: NodeId },
        Requests(all: Vec<(RequestId, Request)> = all.into_iter().map(|(id, it)| (id, it.into())).collect()),
        Persisted { write: WriteId },
        Applied { applied: Applied = applied.into(), durable: LogIndex },
        Restored {
            index: LogIndex,
            leases: Vec<LeaseRecord>,
            hash: u64 = hash.into(),
            revision: Revision,
            alarms: Vec<Alarm>,
            members: Arc<Members>,
            level: FeatureLevel,
        },
        SnapshotRead {
            snapshot: SnapshotId, to: NodeId, index: LogIndex, term: Term, rows: Vec<(Blob, Blob)>, last: bool
        },
        SnapshotWritten { snapshot: SnapshotId, sequence: u64, generation: Generation },
        StepDown,
        Damaged,
        Wake,
    } except io::Input::EtcdFound | io::Input::ReceiveExtension { .. } | io::Input::LogRead { .. }
        | io::Input::DiskMeasured(_) | io::Input::SnapshotOutOfSpace | io::Input::Streams { .. }
        | io::Input::IndexMeasured(_) | io::Input::LogMemoryChanged(_) | io::Input::Abandoned(_)
}

released! {
    #[derive(Clone, Debug, PartialEq, Eq)]
    enum Output for io::Output {
        Send { to: NodeId, message: PeerMessage },
        Persist { write: WriteId, records: Vec<Record> },
        Apply { entries: Vec<Entry> },
        Restore { index: LogIndex, generation: Generation },
        ReadSnapshot { snapshot: SnapshotId, to: NodeId },
        DropSnapshot { snapshot: SnapshotId },
        WriteSnapshot { snapshot: SnapshotId, sequence: u64, rows: Vec<(Blob, Blob)>, last: bool },
        AbandonSnapshot { snapshot: SnapshotId },
        Respond { id: RequestId, result: Result<Response, Error> = result.map(Into::into) },
        Changed(status: raft::Status),
        Members(members: Arc<Members>),
        MemberRemoved(id: NodeId),
        Removed,
        Diverged { index: LogIndex, ours: u64, theirs: u64 },
        Repaired,
        Excluded,
        OtherCluster { leader: NodeId },
    } except io::Output::SendExtension { .. } | io::Output::ReadLog(_) | io::Output::Transfer(_)
}

impl Replica {
    /// Calls [`Replica::handle`] with the types of release 0.1.0. As in that release, the feature level then rises without
    /// a request.
    pub fn step(&mut self, now: Instant, input: Input, out: &mut Vec<Output>) {
        self.raise_level_eagerly();
        collect(out, |out| self.handle(now, input.into(), out));
    }

    /// Makes a member that has not taken a step yet follow etcd, if its log comes from etcd and it has not seen the
    /// switch. `state_hash` is the hash of its applied state.
    pub fn follow_etcd(&mut self, state_hash: u64, derive: raft::DeriveIncarnation) {
        self.start_following(state_hash.into(), derive);
    }

    /// Starts a campaign among the Quorate members, without a pre-vote if `is_transfer` is set. Returns false and does
    /// nothing while a committed change of members is not applied.
    pub fn campaign_for_switch(&mut self, now: Instant, is_transfer: bool, out: &mut Vec<Output>) -> bool {
        collect(out, |out| self.try_switch(now, is_transfer, out))
    }

    /// Sets whether this member refuses clients because it cannot vouch for its state. A snapshot ends the refusal.
    pub fn set_fenced(&mut self, is_fenced: bool, out: &mut Vec<Output>) {
        collect(out, |out| self.fence(is_fenced, out));
    }
}

/// Appends the outputs of `step` to `out`.
fn collect<R>(out: &mut Vec<Output>, step: impl FnOnce(&mut Vec<io::Output>) -> R) -> R {
    let mut outputs = Vec::new();
    let result = step(&mut outputs);
    outputs.retain(|output| !matches!(output, io::Output::SendExtension { .. } | io::Output::Transfer(_)));
    out.extend(outputs.into_iter().map(Output::from));
    result
}
