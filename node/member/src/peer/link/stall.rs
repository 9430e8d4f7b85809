//! Detects a link on which only one of the two kinds of frames, urgent or bulk, still arrives.
//!
//! If a path drops large packets, a TCP connection stops at its first large frame, while other connections continue.
//! Heartbeats or their replies would then maintain a leader that cannot commit. Consensus therefore ignores such a peer.
//!
//! A follower loses a stalled leader after another half of an election timeout, and a leader without a quorum of
//! working links steps down. Its pre-vote requests then describe an empty log, so that the followers lose it as their
//! leader, but do not postpone their campaigns for a member that would ignore their votes.
//!
//! Lease renewals continue across a stalled link, because they take the unused direction of a connection
//! (`node/member/src/peer/link.rs`). A member without a leader sends its renewals to each stalled peer, because one of
//! those peers may be the leader. If many renewals share a packet that exceeds the path's MTU, they block that
//! direction too.

use super::Kind;
use super::pace::Pace;

/// An accepted connection is closed after this many ticks of silence.
pub(super) const DEAD_TICKS: u32 = 35;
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
pub(super) struct Stall {
    /// For each kind, the ticks since it last arrived or since the last outage.
    missed_ticks: [u32; 2],
    /// The ticks since either kind arrived.
    silent_ticks: u32,
}

impl Stall {
    /// Records of which kinds any bytes have arrived during a tick. Returns whether the link is stalled.
    pub(super) fn tick(&mut self, has_arrived: [bool; 2], pace: Pace) -> bool {
        self.silent_ticks = if has_arrived.contains(&true) { 0 } else { self.silent_ticks.saturating_add(1) };
        let is_down = self.is_down();
        for (missed, has_arrived) in self.missed_ticks.iter_mut().zip(has_arrived) {
            *missed = if has_arrived || is_down { 0 } else { missed.saturating_add(1) };
        }
        let [urgent, bulk] = &mut self.missed_ticks;
        let bulk_ticks = STALL_TICKS + Pace::leader_skips(Kind::Bulk);
        // Two followers exchange no bulk frames, and their slow keep-alives would delay a detour until after a stall.
        if pace.is_quiet && *bulk < bulk_ticks {
            *bulk = 0;
        }
        *urgent >= STALL_TICKS || *bulk >= bulk_ticks
    }

    /// Returns the ticks of silence after which a dialled connection is replaced.
    pub(super) fn redial_ticks(self) -> u32 {
        if self.is_down() { OUTAGE_REDIAL_TICKS } else { REDIAL_TICKS }
    }

    /// Returns whether the silence is too long to be a gap between two keep-alives of the bulk stream.
    fn is_down(self) -> bool {
        self.silent_ticks >= OUTAGE_TICKS + Pace::leader_skips(Kind::Bulk)
    }
}
