//! Detects a link on which only one of the two kinds of frames, urgent or bulk, still arrives.
//!
//! If a path drops large packets, a TCP connection stops at its first large frame, while other connections continue.
//! Heartbeats or their replies would then maintain a leader that cannot commit. Consensus therefore ignores such a peer.
//!
//! A peer sends at least one message of each kind per *tick*.

/// With the default election timeout, a tick lasts 143 ms.
pub const TICKS_PER_DIAL_TIMEOUT: u32 = 14;
/// An accepted connection is closed after this many ticks of silence.
pub const DEAD_TICKS: u32 = 35;
/// A dialled connection is replaced after this many ticks of silence. etcd notices a dead one after 3.3 to 5 s.
const REDIAL_TICKS: u32 = 25;
/// Replaces [`REDIAL_TICKS`] while the whole link is down, so that there is no stall to hide. After a firewall has forgotten
/// all connections, the cluster then usually recovers before a client gives up a lease of 5 s.
const OUTAGE_REDIAL_TICKS: u32 = 18;
/// A link is stalled after this many ticks in which only one kind has arrived. That allows for three retransmissions, and
/// leaves time for an election before a new connection makes the link look healthy again.
const STALL_TICKS: u32 = 12;
/// If neither kind arrives for this many ticks, the whole link is down, and its connections may resume at different times.
const OUTAGE_TICKS: u32 = 3;

/// The recent arrivals from one peer.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stall {
    /// For each kind, the ticks since it last arrived or since the last outage.
    missed_ticks: [u32; 2],
    /// The ticks since either kind arrived.
    silent_ticks: u32,
}

impl Stall {
    /// Records of which kinds any bytes have arrived during a tick. Returns whether the link is stalled.
    pub fn tick(&mut self, has_arrived: [bool; 2]) -> bool {
        self.silent_ticks = if has_arrived.contains(&true) { 0 } else { self.silent_ticks.saturating_add(1) };
        for (missed, has_arrived) in self.missed_ticks.iter_mut().zip(has_arrived) {
            *missed = if has_arrived || self.silent_ticks >= OUTAGE_TICKS { 0 } else { missed.saturating_add(1) };
        }
        self.missed_ticks.iter().any(|missed| *missed >= STALL_TICKS)
    }

    /// Returns the ticks of silence after which a dialled connection is replaced.
    #[must_use]
    pub fn redial_ticks(self) -> u32 {
        if self.silent_ticks >= OUTAGE_TICKS { OUTAGE_REDIAL_TICKS } else { REDIAL_TICKS }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_lasts_for_an_election_before_a_redial_ends_it() {
        let (mut stalled, mut down) = (Stall::default(), Stall::default());
        for _ in 0..STALL_TICKS {
            stalled.tick([true, false]);
            down.tick([false; 2]);
        }
        // An election timeout is half of a dial timeout.
        assert!(stalled.redial_ticks() > STALL_TICKS + TICKS_PER_DIAL_TIMEOUT * 3 / 4);
        assert!(down.redial_ticks() < stalled.redial_ticks());
    }

    #[test]
    fn only_the_lasting_absence_of_one_kind_is_a_stall() {
        for one in [[true, false], [false, true]] {
            let (mut stall, both, none) = (Stall::default(), [true; 2], [false; 2]);
            let steps = [(30, none, false), (11, one, false), (9, one, true), (2, none, true), (1, both, false)];
            for (ticks, has_arrived, is_stalled) in steps {
                (0..ticks).for_each(|_| assert_eq!(stall.tick(has_arrived), is_stalled, "{ticks} of {has_arrived:?}"));
            }
        }
    }
}
