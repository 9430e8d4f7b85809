//! The network interface of one machine, whose bandwidth all of its connections share.
//!
//! Each connection with a backlog gets an equal share, as under TCP's congestion control. A message's departure is
//! computed when it is sent, so later traffic on other connections delays only the messages after it.

use crate::devices::time::{Nanos, SECOND};

/// The payload of a full TCP segment on Ethernet.
const PACKET_PAYLOAD_BYTES: usize = 1_448;
/// The headers of Ethernet, IP and TCP.
const PACKET_HEADER_BYTES: usize = 66;

/// An uplink with limited bandwidth. It queues without loss.
#[derive(Clone, Debug)]
pub(super) struct Uplink {
    /// In bytes per second.
    bandwidth: u64,
    /// For each connection, the time that its queued packets would need at the full bandwidth.
    backlogs: Vec<Nanos>,
    /// The time at which the backlogs were last updated.
    updated: Nanos,
}

impl Uplink {
    pub(super) fn new(bandwidth: u64, connections: usize) -> Self {
        assert!(bandwidth > 0, "an uplink needs some bandwidth");
        Self { bandwidth, backlogs: vec![0; connections], updated: 0 }
    }

    /// Queues a message, and returns the time at which its last packet leaves.
    pub(super) fn send(&mut self, now: Nanos, connection: usize, bytes: usize) -> Nanos {
        self.drain(now);
        let packets = bytes.div_ceil(PACKET_PAYLOAD_BYTES).max(1);
        self.backlogs[connection] += (bytes + packets * PACKET_HEADER_BYTES) as u64 * SECOND / self.bandwidth;
        let own = self.backlogs[connection];
        now + self.backlogs.iter().map(|backlog| own.min(*backlog)).sum::<Nanos>()
    }

    /// Divides the time since the last update among the connections.
    fn drain(&mut self, now: Nanos) {
        let mut elapsed = now.saturating_sub(self.updated);
        self.updated = self.updated.max(now);
        while elapsed > 0 {
            let waiting = self.backlogs.iter().copied().filter(|backlog| *backlog > 0);
            let Some(shortest) = waiting.clone().min() else { return };
            let count = waiting.count() as u64;
            let share = shortest.min(elapsed.div_ceil(count));
            self.backlogs.iter_mut().for_each(|backlog| *backlog = backlog.saturating_sub(share));
            elapsed = elapsed.saturating_sub(share * count);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::devices::time::MILLI;

    /// A full packet takes a millisecond.
    const BANDWIDTH: u64 = 1_000 * (PACKET_PAYLOAD_BYTES + PACKET_HEADER_BYTES) as u64;

    #[test]
    fn connections_share_the_bandwidth_and_a_short_message_overtakes_their_backlogs() {
        let mut uplink = Uplink::new(BANDWIDTH, 3);
        assert_eq!(uplink.send(0, 0, 1_000 * PACKET_PAYLOAD_BYTES), SECOND);
        assert_eq!(uplink.send(0, 1, 1_000 * PACKET_PAYLOAD_BYTES), 2 * SECOND);
        assert_eq!(uplink.send(SECOND, 2, PACKET_PAYLOAD_BYTES), SECOND + 3 * MILLI);
        assert_eq!(uplink.send(SECOND, 0, PACKET_PAYLOAD_BYTES), 2 * SECOND + 2 * MILLI);
        assert_eq!(uplink.send(3 * SECOND, 1, PACKET_PAYLOAD_BYTES), 3 * SECOND + MILLI);
    }

    #[test]
    fn an_empty_message_costs_its_headers() {
        assert_eq!(Uplink::new(PACKET_HEADER_BYTES as u64, 1).send(0, 0, 0), SECOND);
    }
}
