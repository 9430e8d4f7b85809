//! A member that is short of disk space or of [memory](super::memory) steps aside, unless the cluster needs it.
//!
//! A short member repeats a [`SpaceReport`] to its leader, which answers with a [`SpaceVerdict`]:
//!
//! - While a quorum has room, the member *steps aside*: it leaves service as for a stop, and then takes no entries. It
//!   still votes and answers heartbeats. A short leader hands over first.
//! - Otherwise all members refuse the requests that add data, apart from a few small ones. Short members use their margin
//!   for the remaining entries, so that deletes and compactions still commit.
//!
//! None of this is stored or replicated. Reports and verdicts expire, so each state ends with its cause. Safety does not
//! depend on it, because Raft sees only lost messages. Earlier releases and etcd send no verdicts. Under such a leader, a
//! member continues until its disk is full.

mod small_writes;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use bincode::{Decode, Encode};

use self::small_writes::SmallWrites;
use super::io::{Input, Output};
use super::memory::{IndexMessage, Memory};
use super::{ExtensionMessage, PeerMessage, Replica};
use crate::entry::COMPRESSED_TABLES;
use crate::knob::Knob;
use crate::operation::Operation;
use crate::raft::{Body, Message};
use crate::{Instant, NodeId, Term};

/// Reports and verdicts expire after this many election timeouts.
const EXPIRY_TIMEOUTS: u32 = 2;
/// A new leader expects all reports within this many heartbeats.
const SETTLING_HEARTBEATS: u32 = 3;
/// The longest interval between reports to a leader that does not answer. Earlier releases log a warning for each one.
const REPORT_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// A member that the quorum does not need spends at most this much of its margin on catching up.
const CATCH_UP_BYTES_MAX: u64 = 32 << 20;
/// A snapshot fits if it leaves this many bytes free, or the margin of a small disk.
const SNAPSHOT_MARGIN_BYTES: u64 = 32 << 20;
/// The pause after a snapshot that did not fit, and the most times that it doubles.
const SNAPSHOT_PAUSE: Duration = Duration::from_secs(5);
const SNAPSHOT_DOUBLINGS_MAX: u32 = 6;

/// A server's highest value of [`Measurement::small_write_bytes`].
pub const SMALL_WRITE_BYTES: u64 = 2 << 20;

/// How much room a member's disk has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Room {
    /// The store can grow.
    #[default]
    Enough,
    /// Only the reserve is left, which the member needs to free the space of deleted keys.
    Short,
    /// The reserve is used up too.
    Full,
}

/// A measurement of this member's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Measurement {
    /// The room that is left.
    pub room: Room,
    /// The free space, including the member's temporary files.
    pub free_bytes: u64,
    /// The free space that [`Room::Enough`] requires.
    pub needed_bytes: u64,
    /// The logical size of the store.
    pub store_bytes: u64,
    /// A short disk would have enough room if the logical size were below this value.
    pub fitting_bytes: u64,
    /// The part of the margin that this member's clients may use for small writes while no quorum has room.
    pub small_write_bytes: u64,
    /// The part of `store_bytes` that compression saves.
    pub saved_bytes: u64,
    /// Whether the member wants the [turn](super::turn) to convert its tables.
    pub wants_turn: bool,
}

/// A follower's report about its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum SpaceReport {
    /// The follower has room again.
    Recovered,
    /// The follower is short of space, but takes entries.
    Short,
    /// The follower is short of space, and drops entries and snapshots.
    Aside,
}

/// The leader's view of the cluster's disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SpaceVerdict {
    /// Whether a shortage leaves no quorum of reachable voters with room.
    lacks_room: bool,
    /// Whether the members that are further ahead than the receiver cannot commit without it.
    is_needed: bool,
    /// The logical size of the leader's store.
    store_bytes: u64,
}

/// The consequences of the disk space for this member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpaceStatus {
    /// Whether this member lacks the disk space for its store, or for a snapshot.
    pub is_short: bool,
    /// Whether this member lacks the memory for its index, or for that of a snapshot.
    pub lacks_memory: bool,
    /// Whether this member has stepped aside.
    pub is_aside: bool,
    /// Whether requests that add data fail, because no quorum has room.
    pub refuses_growth: bool,
    /// See [`Measurement::free_bytes`].
    pub free_bytes: u64,
    /// The free space at which this member is no longer short.
    pub needed_bytes: u64,
}

/// A snapshot that did not fit.
#[derive(Clone, Copy, Debug)]
struct Unfit {
    /// The member tries again at this time, or once this many bytes are free.
    retry_at: Instant,
    retry_bytes: u64,
}

/// This member's knowledge of its own disk and of the others.
#[derive(Clone, Debug, Default)]
pub(super) struct Space {
    disk: Measurement,
    pub(super) memory: Memory,
    unfit: Option<Unfit>,
    /// The number of snapshots that did not fit since one was installed.
    unfit_snapshots: u32,
    /// The latest verdict and its expiry. A member keeps an expired verdict during an election.
    verdict: Option<(SpaceVerdict, Instant)>,
    /// The latest [`ExtensionMessage::SnapshotSaving`].
    snapshot_saving: u64,
    /// When the member stepped aside, and the size of its store then.
    aside_since: Option<(Instant, u64)>,
    /// Whether the member has stepped aside, and the time for its clients' last calls is over.
    pub(super) is_dropping: bool,
    small_writes: SmallWrites,
    /// The current term and leader, and since when they are known.
    leader: (Term, Option<NodeId>),
    pub(super) leader_since: Instant,
    /// The latest report to that leader, and when it is repeated.
    reported: Option<(SpaceReport, Instant)>,
    /// The time of the oldest report that the leader has not answered.
    unanswered_since: Option<Instant>,
    /// On the leader, each short follower's report and its expiry.
    reports: BTreeMap<NodeId, (SpaceReport, Instant)>,
    next_announcement: Instant,
}

impl Space {
    fn is_short(&self) -> bool {
        self.lacks_disk() || self.memory.is_short()
    }

    pub(super) fn lacks_disk(&self) -> bool {
        self.disk.room != Room::Enough || self.unfit.is_some()
    }

    /// Returns whether `follower` has reported to this leader that it is short of space.
    pub(super) fn has_reported(&self, follower: NodeId) -> bool {
        self.reports.contains_key(&follower)
    }

    fn measured(&mut self, disk: Measurement) {
        self.disk = disk;
        // The failure of a snapshot can precede the measurement that shows its cause.
        if let Some(unfit) = &mut self.unfit {
            unfit.retry_bytes = unfit.retry_bytes.min(disk.free_bytes.saturating_add(SNAPSHOT_MARGIN_BYTES));
        }
    }

    pub(super) fn snapshot_installed(&mut self) {
        self.unfit_snapshots = 0;
    }

    /// Returns the free space that a snapshot from the leader needs, or 0 if either size is unknown.
    fn snapshot_bytes(&self) -> u64 {
        let verdict = self.verdict.filter(|_| self.disk.needed_bytes > 0);
        let table_bytes = verdict.map(|(verdict, _)| verdict.store_bytes.saturating_sub(self.snapshot_saving));
        table_bytes.map_or(0, |bytes| bytes.saturating_add(SNAPSHOT_MARGIN_BYTES.min(self.disk.needed_bytes)))
    }

    /// Returns `input`, or [`Input::Wake`] in place of entries and snapshot chunks for which this member has no room.
    pub(super) fn admit(&self, input: Input) -> Input {
        match input {
            Input::Receive { message: PeerMessage::Snapshot(_), .. } if self.memory.wants_snapshot => input,
            Input::Receive {
                message: PeerMessage::Snapshot(_) | PeerMessage::Raft(Message { body: Body::Append { .. }, .. }),
                ..
            } if self.is_dropping => Input::Wake,
            input => input,
        }
    }

    /// Returns whether a follower steps aside. `is_leader_silent` means that no verdict is to be expected.
    fn steps_aside(&self, is_leader_silent: bool) -> bool {
        let Measurement { room, store_bytes, fitting_bytes, .. } = self.disk;
        let exceeds_memory = self.memory.is_short()
            && match self.verdict {
                Some((it, _)) => !(it.lacks_room && self.memory.can_follow(store_bytes, it.store_bytes)),
                None => is_leader_silent || self.aside_since.is_some() || self.memory.refuses_snapshot,
            };
        match self.verdict {
            _ if self.unfit.is_some() || exceeds_memory => true,
            _ if room == Room::Enough => false,
            None => room == Room::Full && (is_leader_silent || self.aside_since.is_some()),
            Some((verdict, _)) => {
                // Even a full disk can take deletes, because the log allocates its segments in advance.
                let can_help = verdict.lacks_room
                    && verdict.store_bytes <= store_bytes + Knob::CatchUpBytes.or(CATCH_UP_BYTES_MAX);
                // A member that stayed aside would never see the deletes that end its shortage.
                let would_fit = verdict.store_bytes < fitting_bytes;
                !(can_help || room == Room::Short && (verdict.is_needed || would_fit))
            }
        }
    }
}

impl Replica {
    /// Returns the consequences of the disk space for this member.
    #[must_use]
    #[doc(hidden)]
    pub fn space_status(&self) -> SpaceStatus {
        let space = &self.space;
        let for_snapshot = space.unfit.map_or(0, |unfit| unfit.retry_bytes.max(space.snapshot_bytes()));
        SpaceStatus {
            is_short: space.lacks_disk(),
            lacks_memory: space.memory.is_short(),
            is_aside: self.is_aside(),
            refuses_growth: self.refuses_growth(),
            free_bytes: space.disk.free_bytes,
            needed_bytes: space.disk.needed_bytes.max(for_snapshot),
        }
    }

    /// Returns whether this member has stepped aside for lack of disk space or memory.
    #[must_use]
    #[doc(hidden)]
    pub fn is_aside(&self) -> bool {
        self.space.aside_since.is_some()
    }

    /// Returns whether requests that add data must fail, unless they are small.
    fn refuses_growth(&self) -> bool {
        self.space.verdict.is_some_and(|(verdict, expiry)| verdict.lacks_room && self.now < expiry)
    }

    /// Returns whether there is room for a client's `operation`. If it uses the margin, it is counted.
    pub(super) fn find_room(&mut self, operation: &Operation) -> bool {
        !(self.refuses_growth() && operation.adds_data())
            || self.space.small_writes.admit(self.now, operation, self.space.disk.small_write_bytes)
    }

    /// Returns whether this leader is short of space although a quorum has room.
    pub(super) fn must_yield_for_space(&self) -> bool {
        self.space.is_short() && self.is_leader_settled() && !self.refuses_growth()
    }

    fn is_leader_settled(&self) -> bool {
        self.now >= self.space.leader_since + self.config.raft.heartbeat.saturating_mul(SETTLING_HEARTBEATS)
    }

    pub(super) fn space_ttl(&self) -> Duration {
        self.config.raft.election_timeout.saturating_mul(EXPIRY_TIMEOUTS)
    }

    /// Handles [`Input::DiskMeasured`].
    pub(super) fn disk_measured(&mut self, disk: Measurement, out: &mut Vec<Output>) {
        self.space.measured(disk);
        if !self.refuses_growth() && self.status.leader.is_some() && self.is_leader_settled() {
            self.space.small_writes = SmallWrites::default();
        }
        if disk.wants_turn {
            self.request_turn(out);
        }
    }

    /// Handles [`ExtensionMessage::SnapshotSaving`].
    pub(super) fn on_snapshot_saving(&mut self, from: NodeId, bytes: u64) {
        if self.remote_leader() == Some(from) {
            self.space.snapshot_saving = bytes;
        }
    }

    /// Handles [`ExtensionMessage::SpaceReport`].
    pub(super) fn on_space_report(&mut self, from: NodeId, report: SpaceReport, out: &mut Vec<Output>) {
        if self.raft.match_index(from).is_none() {
            return;
        }
        if report == SpaceReport::Recovered {
            self.space.reports.remove(&from);
        } else {
            self.space.reports.insert(from, (report, self.now + self.space_ttl()));
            self.send_verdict(from, out);
        }
        // A short voter stays in service for as long as no quorum has room.
        let stays = self.verdict_for(from).lacks_room && self.status.config.voters.contains_key(&from);
        let is_paused = report == SpaceReport::Aside;
        self.raft.set_room(from, is_paused || report == SpaceReport::Short && !stays, is_paused);
        if is_paused
            && self.senders.contains_key(&from)
            && !self.space.memory.has_heard(from, IndexMessage::WantSnapshot)
        {
            self.give_up_snapshot(from, "the follower is short of disk space or memory", out);
        }
    }

    /// Handles [`ExtensionMessage::SpaceVerdict`].
    pub(super) fn on_space_verdict(&mut self, from: NodeId, verdict: SpaceVerdict) {
        if self.remote_leader() == Some(from) {
            (self.space.verdict, self.space.unanswered_since) = (Some((verdict, self.now + self.space_ttl())), None);
        }
    }

    /// Tells a follower the size of a large snapshot, so that it need not fill its disk to find that it has no room.
    pub(super) fn announce_snapshot(&self, to: NodeId, out: &mut Vec<Output>) {
        if self.space.disk.store_bytes > Knob::AnnouncedSnapshotBytes.or(SNAPSHOT_MARGIN_BYTES) {
            self.send_verdict(to, out);
        }
    }

    /// Abandons the incoming snapshot for lack of space, and takes no other for a while.
    pub(super) fn reject_snapshot(&mut self, out: &mut Vec<Output>) {
        self.abandon_snapshot("the disk is full", out);
        self.note_unfit_snapshot();
    }

    fn note_unfit_snapshot(&mut self) {
        let space = &mut self.space;
        if space.unfit.is_none() {
            reach!(SnapshotUnfit);
            let retry_at = self.now + SNAPSHOT_PAUSE * (1 << space.unfit_snapshots);
            let retry_bytes = space.disk.free_bytes.saturating_add(SNAPSHOT_MARGIN_BYTES);
            space.unfit = Some(Unfit { retry_at, retry_bytes });
            space.unfit_snapshots = SNAPSHOT_DOUBLINGS_MAX.min(space.unfit_snapshots + 1);
        }
    }

    /// Acts on the latest measurement, reports and verdict. It needs no timer, because measurements arrive periodically.
    pub(super) fn run_space(&mut self, out: &mut Vec<Output>) {
        let (space, leader) = (&mut self.space, (self.status.term, self.status.leader));
        if space.leader != leader {
            (space.leader, space.leader_since, space.reported, space.unanswered_since) = (leader, self.now, None, None);
            space.reports.clear();
        }
        let is_involved = space.verdict.is_some() || space.reported.is_some() || space.aside_since.is_some();
        if !is_involved && !space.is_short() && space.reports.is_empty() {
            return;
        }
        if self.leads() { self.lead_space(out) } else { self.follow_space(out) }
    }

    /// Expires the followers' reports, and tells all members whether a quorum has room.
    fn lead_space(&mut self, out: &mut Vec<Output>) {
        reach!(AsideMemberLeads if self.is_aside());
        (self.space.aside_since, self.space.is_dropping, self.space.unfit) = (None, false, None);
        self.space.reports.retain(|follower, (_, expiry)| {
            if self.now >= *expiry {
                reach!(SpaceReportExpired);
                self.raft.set_room(*follower, false, false);
            }
            self.now < *expiry
        });
        let verdict = self.verdict_for(self.member);
        let is_new = verdict.lacks_room != self.space.verdict.is_some_and(|(earlier, _)| earlier.lacks_room);
        self.space.verdict = verdict.lacks_room.then(|| (verdict, self.now + self.space_ttl()));
        if is_new || verdict.lacks_room && self.now >= self.space.next_announcement {
            self.space.next_announcement = self.now + self.config.raft.election_timeout / 2;
            self.peers().into_iter().for_each(|to| self.send_verdict(to, out));
        }
    }

    fn verdict_for(&self, member: NodeId) -> SpaceVerdict {
        let Self { space, raft, .. } = self;
        let has_room = |id| if id == self.member { !space.is_short() } else { !space.has_reported(id) };
        // A new leader keeps its predecessor's verdict until the reports have arrived. A silent voter may be down.
        let is_confirmed = || {
            let heard = raft.recently_active_members();
            self.is_leader_settled() && raft.is_active_quorum(|id| heard.contains(&id) && has_room(id))
        };
        let lacks_room = !raft.is_active_quorum(has_room) && raft.is_active_quorum(|_| true)
            || space.verdict.is_some_and(|(earlier, _)| earlier.lacks_room) && !is_confirmed();
        let rank = |id| (raft.match_index(id), id);
        let commits = |id| {
            space.reports.get(&id).is_none_or(|(report, _)| *report == SpaceReport::Short && rank(id) > rank(member))
        };
        let is_needed =
            lacks_room && !raft.is_active_quorum(commits) && self.status.config.voters.contains_key(&member);
        SpaceVerdict { lacks_room, is_needed, store_bytes: space.disk.store_bytes }
    }

    fn send_verdict(&self, to: NodeId, out: &mut Vec<Output>) {
        if self.level.active() >= COMPRESSED_TABLES {
            let message = ExtensionMessage::SnapshotSaving(self.space.disk.saved_bytes);
            out.push(Output::SendExtension { to, message });
        }
        out.push(Output::SendExtension { to, message: ExtensionMessage::SpaceVerdict(self.verdict_for(to)) });
    }

    /// Steps aside or returns, and reports to the leader.
    fn follow_space(&mut self, out: &mut Vec<Output>) {
        let (now, disk) = (self.now, self.space.disk);
        let silence = self.space.unanswered_since.map_or(Duration::ZERO, |since| now.since(since));
        let is_leader_silent = silence >= self.space_ttl() || self.follows_etcd();
        if is_leader_silent || !self.space.is_short() && self.status.leader.is_some() {
            self.space.verdict.take_if(|(_, expiry)| now >= *expiry);
        }

        let snapshot_fits = disk.room != Room::Full && disk.free_bytes >= self.space.snapshot_bytes();
        if snapshot_fits {
            self.space.unfit.take_if(|unfit| now >= unfit.retry_at || disk.free_bytes >= unfit.retry_bytes);
        } else if self.receiver.is_some() {
            self.note_unfit_snapshot();
        }

        let space = &mut self.space;
        space.aside_since =
            space.steps_aside(is_leader_silent).then(|| space.aside_since.unwrap_or((now, disk.store_bytes)));
        // Calls may arrive until the clients have seen GOAWAY. They get a moment to finish, because their outcome would
        // otherwise be unknown. Heavy writes end that moment early, because they would use up the margin.
        let is_over = space.unfit.is_some() || space.is_dropping || space.memory.is_urgent();
        let grace = if is_over { Duration::ZERO } else { self.config.raft.election_timeout };
        space.is_dropping = space.aside_since.is_some_and(|(since, store_bytes)| {
            now >= since + grace || disk.store_bytes > store_bytes + disk.needed_bytes / 8
        });
        if space.is_dropping {
            self.refuse_waiting(out);
            // A receiver has no deadline while the applier works for it.
            if self.receiver_deadline() != Instant::FAR && !self.space.memory.wants_snapshot {
                self.abandon_snapshot("this member is short of disk space or memory", out);
            }
        }
        self.report_space(if is_leader_silent { silence / 4 } else { Duration::ZERO }, out);
    }

    /// Sends a report if it has changed or is due. The next one is due after `backoff`, or after a heartbeat.
    fn report_space(&mut self, backoff: Duration, out: &mut Vec<Output>) {
        let Some(to) = self.remote_leader().filter(|_| !self.follows_etcd()) else { return };
        let (space, now) = (&mut self.space, self.now);
        let report = if space.is_short() {
            let report = if space.is_dropping { SpaceReport::Aside } else { SpaceReport::Short };
            if space.reported.is_some_and(|(earlier, due)| earlier == report && now < due) {
                return;
            }
            space.reported = Some((report, now + backoff.min(REPORT_INTERVAL_MAX).max(self.config.raft.heartbeat)));
            space.unanswered_since.get_or_insert(now);
            report
        } else if space.reported.take().is_some() {
            space.unanswered_since = None;
            SpaceReport::Recovered
        } else {
            return;
        };
        out.push(Output::SendExtension { to, message: ExtensionMessage::SpaceReport(report) });
    }
}
