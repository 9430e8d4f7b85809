//! Gives the members of an in-memory cluster uplinks with a limited bandwidth, and links that can be cut one by one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use quorate_core::NodeId;
use quorate_core::format::codec;
use quorate_core::replica::io::Output;

use crate::support::Cluster;

/// The sender, the receiver, and whether it is the bulk stream.
type Stream = (NodeId, NodeId, bool);

#[derive(Default)]
pub(crate) struct Links {
    /// The bytes per second that each member can send. The others have no limit.
    pub(crate) uplinks: BTreeMap<NodeId, usize>,
    /// The senders and receivers of the links that lose everything.
    pub(crate) broken: BTreeSet<(NodeId, NodeId)>,
    /// The queued messages, each with the number of its bytes that have not left yet.
    queues: BTreeMap<Stream, VecDeque<(Output, usize)>>,
}

pub(crate) fn is_message(output: &Output) -> bool {
    matches!(output, Output::Send { .. })
}

impl Links {
    /// Takes over the messages that `from` holds, and delivers those that its uplink carries in `span`.
    pub(crate) fn carry(&mut self, cluster: &mut Cluster, from: NodeId, span: Duration) {
        let (messages, others): (Vec<_>, Vec<_>) = cluster[from].held.drain(..).partition(is_message);
        for output in messages {
            let Output::Send { to, ref message } = output else { unreachable!("it is a message") };
            let (is_bulk, bytes) = (cluster[from].replica.takes_bulk_stream(to, message), codec::encode(message).len());
            if !self.broken.contains(&(from, to)) {
                self.queues.entry((from, to, is_bulk)).or_default().push_back((output, bytes));
            }
        }
        cluster[from].held = self.depart(from, span);
        cluster.release(from);
        cluster[from].held.splice(..0, others);
    }

    /// Shares the bandwidth of `from` equally among its streams, and returns the messages that have left completely.
    fn depart(&mut self, from: NodeId, span: Duration) -> Vec<Output> {
        const PACKET_BYTES: usize = 500;
        let mut budget = self.uplinks.get(&from).map_or(usize::MAX, |rate| rate * span.as_millis() as usize / 1_000);
        let mut departed = Vec::new();
        while budget > 0 && self.queues.keys().any(|stream| stream.0 == from) {
            for (_, queue) in self.queues.iter_mut().filter(|(stream, _)| stream.0 == from) {
                let bytes = queue[0].1.min(PACKET_BYTES);
                budget = budget.saturating_sub(bytes);
                queue[0].1 -= bytes;
                if queue[0].1 == 0 {
                    departed.extend(queue.pop_front().map(|(output, _)| output));
                }
            }
            self.queues.retain(|_, queue| !queue.is_empty());
        }
        departed
    }
}
