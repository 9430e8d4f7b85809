//! The types and functions of release 0.1.0 that the server no longer uses. They never change, and are exported at their
//! released paths.

use std::mem;

use bytes::Bytes;
use quorate_core::command::Envelope;
use quorate_core::replica::{Replica, SnapshotChunk, SnapshotId};
use quorate_core::store::KvHash;
use quorate_core::{Instant, LogIndex, NodeId, released};
use quorate_member::driver::{Driver, Effects, Event};

use crate::adapter::{Adapter, Config, Status, io};
use crate::peer::{Answer, Message, Question, Version, proposal};

released! {
    #[derive(Clone, Debug, PartialEq, Eq)]
    enum Input for io::Input {
        Message(message: Message),
        Answer { from: NodeId, question: Question, answer: Option<Answer> },
        Hashed(hash: KvHash),
        Snapshot(chunk: SnapshotChunk),
        Unsupported(reason: String),
    } except io::Input::HistoryBytes(_) | io::Input::Found(..)
}

released! {
    #[derive(Clone, Debug, PartialEq, Eq)]
    enum Output for io::Output {
        Send(message: Message),
        Ask { to: NodeId, question: Question },
        Hash,
        SnapshotAck { snapshot: SnapshotId, sequence: u64 = sequence.into(), installed: Option<LogIndex> },
        Changed(status: Status),
    } except io::Output::Archive(_) | io::Output::Find(_) | io::Output::Stalemate(_)
}

impl Adapter {
    /// Makes `replica` follow etcd, before its first step. `state_hash` is the hash of its applied state.
    ///
    /// Returns `None` if the member's log does not come from etcd, or if the member has seen the switch.
    #[must_use]
    pub fn new(config: Config, replica: &mut Replica, state_hash: u64, now: Instant) -> Option<Self> {
        Self::start(config, replica, state_hash.into(), None, now)
    }

    /// Runs [`Driver::turn`] with `events`, and processes `inputs`. Appends the results to `effects` and `out`.
    pub fn turn(
        &mut self,
        now: Instant,
        driver: &mut Driver,
        (events, inputs): (&mut Vec<Event>, &mut Vec<Input>),
        (effects, out): (&mut Effects, &mut Vec<Output>),
    ) {
        let mut events = events.drain(..).map(Into::into).collect();
        let mut inputs = inputs.drain(..).map(Into::into).collect();
        let (mut current, mut outputs) = (mem::take(effects).into(), Vec::new());
        loop {
            self.run_turn(now, driver, (&mut events, &mut inputs), (&mut current, &mut outputs));
            for output in outputs.drain(..) {
                match output {
                    io::Output::Archive(run) => self.memory_archive.add(run),
                    io::Output::Find(lookup) => {
                        inputs.push(io::Input::Found(lookup, self.memory_archive.find(lookup)));
                    }
                    io::Output::Stalemate(_) => {}
                    io::Output::Send(_)
                    | io::Output::Ask { .. }
                    | io::Output::Hash
                    | io::Output::SnapshotAck { .. }
                    | io::Output::Changed(_) => out.push(output.into()),
                }
            }
            if inputs.is_empty() {
                break;
            }
        }
        *effects = current.into();
    }
}

/// Returns the data of the entry that proposes `envelope` to etcd.
///
/// Returns `None` unless its command [is supported](proposal::is_supported). It also returns `None` for the grant of
/// lease 0, and for the publication of another member.
#[must_use]
pub fn encode(envelope: &Envelope, version: Version) -> Option<Bytes> {
    proposal::encode_command(envelope.origin, &envelope.command, &envelope.author, version)
}
