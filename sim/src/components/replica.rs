//! The tests of the replica, which create races and delays that whole runs rarely reach.

use super::Body::{Plain, Seed};
use super::Test;

mod bottleneck;
mod causes;
mod compaction;
mod eviction;
mod handovers;
mod health;
mod leases;
mod margin;
mod members;
mod memory;
mod offers;
mod polls;
mod priority;
mod rebuild;
mod requests;
mod snapshots;
pub(super) mod steps;
mod storm;
mod switch;
mod waits;

pub(super) const TESTS: &[Test] = tests! {
    /// Clients see no anomaly in a sample of the runs of `quorate-sim explore -k 1`.
    "protocol/small-runs" => Seed(super::explore::trial),
    /// Under dense random faults, each call is linearizable and answered in time, the states agree, and all members recover.
    "protocol/storm" => Plain(storm::run),
    /// A member refuses writes beyond the configured limits on its applier's lag and on its queue.
    "protocol/queue": policy => Plain(requests::queue),
    /// A follower whose applier hangs stops taking entries, and catches up afterwards.
    "protocol/backlog": policy => Plain(requests::backlog),
    /// A follower and an applier catch up from the disk, although further entries are evicted during each read.
    "protocol/evicted-entries": policy => Plain(eviction::catch_up),
    /// A follower relays commands to its leader, but neither back to their sender nor in circles.
    "protocol/forwarding": policy => Plain(requests::relay),
    /// A large put that has timed out on its way to the leader blocks other large puts, but never forever.
    "protocol/stuck-proposal": policy => Plain(requests::stuck),
    /// Every put that a leader with slow links defers takes effect once, even if a lease expires meanwhile.
    "protocol/deferred-writes" => Plain(bottleneck::overtaken),
    /// A strict change needs a reachable majority of the new voters.
    "protocol/strict-change" => Plain(|rng| (0..4).try_for_each(|_| members::strict_change(rng))),
    /// Both sides give up a snapshot transfer that makes no progress.
    "protocol/failed-snapshot": policy => Plain(snapshots::fail),
    /// Automatic compaction retains the configured history, and at most one interval more.
    "protocol/compaction" => Plain(compaction::retention),
    /// Automatic compaction continues through frequent restarts, and under a new leader.
    "protocol/interrupted-compaction" => Plain(compaction::interruptions),
    /// Without a retention, history gives way after a minute, and only as much as the quota needs.
    "protocol/giving-way" => Plain(compaction::giving_way),
    /// History does not give way during a follower's retention, a CORRUPT alarm or a transfer.
    "protocol/kept-history" => Plain(compaction::obstacles),
    /// Without room, small writes get a limited part of the margin, and leave enough of it to record a compaction.
    "protocol/small-writes": policy => Plain(margin::small_writes),
    /// Full disks of a learner and of a minority of the voters make no put fail.
    "protocol/full-minority": policy => Plain(margin::full_minority),
    /// A member that has stepped aside serves again if it is elected, and hands over once a quorum has room.
    "protocol/aside-leader": policy => Plain(margin::aside_leader),
    /// An index stays near its limit. A small minority steps aside, a small majority refuses puts, and a compaction or more memory ends both.
    "protocol/index-limit": policy => Plain(memory::outgrow),
    /// A member without room for two copies is rebuilt once, and only while the others are healthy and the store fits.
    "protocol/rebuild" => Plain(rebuild::second_failure),
    /// A member that gets room before its rebuild has begun keeps its copy.
    "protocol/rebuild-averted" => Plain(rebuild::room_in_time),
    /// A rebuild for lack of room counts as corruption once the member finds its state damaged.
    "protocol/rebuild-damaged" => Plain(rebuild::damaged_after_all),
    /// A short disk, a large index and a hung applier overlap, and the effect of each lasts as long as its cause.
    "protocol/several-causes" => Plain(causes::overlap),
    /// A member takes no snapshot whose index would not fit.
    "protocol/large-snapshot": policy => Plain(memory::refuse_snapshot),
    /// A follower whose disk has no room for a chunk steps aside for a pause, and then takes a snapshot.
    "protocol/full-receiver": policy => Plain(snapshots::full_disk),
    /// A chunk is repeated only after a probe has overtaken it.
    "protocol/lost-chunk" => Plain(snapshots::resend),
    /// A follower that loads snapshots slowly gets no snapshot that became outdated while it waited.
    "protocol/slow-restore": policy => Plain(snapshots::slow_restore),
    /// A snapshot fills the window that its follower offers, and survives lost and reordered chunks.
    "protocol/snapshot-window" => Plain(snapshots::window),
    /// A long snapshot has no more chunks in flight than its follower can reorder.
    "protocol/widest-window" => Plain(snapshots::widest_window),
    /// A follower abandons a snapshot if it catches up through the log while it writes the last chunk.
    "protocol/overtaken-snapshot" => Plain(snapshots::overtaken),
    /// Keep-alives race with expiries, checkpoints, a slow applier and changes of the leader.
    "protocol/keep-alive" => Plain(leases::run),
    /// Defective members are excluded one at a time, once each, and only while the others form a quorum.
    "protocol/exclusion" => Plain(health::exclude),
    /// A snapshot repairs each defect that the leader has not heard of, and no exclusion follows.
    "protocol/repair" => Plain(health::repair),
    /// A member follows etcd unless its data rules that out.
    "protocol/following" => Plain(|rng| (0..30).try_for_each(|_| switch::start(rng))),
    /// A put goes to etcd at most once, and to the new leader after the switch.
    "protocol/switch" => Plain(switch::switch),
    /// Under a light load, each put and each read takes one round trip, whichever calls are in flight.
    "protocol/round-trip": policy => Plain(offers::round_trip),
    /// With four to seven voters, a read takes one round trip, also beside puts and while a minority is down.
    "protocol/poll": policy => Plain(polls::round_trip),
    /// A follower asks only its leader while it reaches no other voter, under a heavy load, and beside older builds.
    "protocol/poll-fallback" => Plain(polls::fallback),
    /// One handover reaches the highest priority, and equal priorities cause none.
    "protocol/priority": policy => Plain(priority::order),
    /// A member with a priority waits twice as long after each failure, until it has led for ten minutes.
    "protocol/probation": policy => Plain(priority::probation),
    /// A member that hangs, flaps, misses a link or lacks room does not lead, whatever its priority is.
    "protocol/sick-favourite": policy => Plain(priority::health),
    /// An offer to lead that arrives after its leader has been replaced causes no handover.
    "protocol/late-volunteer": policy => Plain(priority::late_volunteer),
    /// A leader that cannot commit repeats a failed handover, and hands over again in a later term.
    "protocol/stuck-commit": policy => Plain(handovers::stuck_commit),
    /// A burst of puts or reads is batched.
    "protocol/burst": policy => Plain(offers::burst),
    /// Reads work while syncs hang, also after the holder of an offer has died.
    "protocol/hung-syncs" => Plain(offers::hung_syncs),
    /// A leader makes offers only if all builds can decode them, and two members are a quorum.
    "protocol/offer" => Plain(offers::conditions),
    /// Wherever reads wait, fewer than half of those in memory have timed out.
    "protocol/abandoned-reads": policy => Plain(waits::abandoned_reads),
    /// Requests wait for a hung applier until their timeout.
    "protocol/timeout" => Plain(waits::timeouts),
    /// A try for a read index waits for acknowledged writes, but not without a leader or beyond an election timeout.
    "protocol/try-read-index" => Plain(waits::tries),
    /// A request for the leader is retried until its timeout, and a new leader gets it at once.
    "protocol/leader-request": policy => Plain(waits::leader_requests),
    /// Changes are checked against current records, also on a member that lags.
    "protocol/member-change" => Plain(members::change),
    /// An old cluster rises to the baseline, and no further, once its last member is upgraded.
    "protocol/baseline" => Plain(members::baseline),
    /// An upgraded cluster raises its level on request, if all members answer within an election timeout and the same
    /// term.
    "protocol/upgrade" => Plain(members::upgrade),
    /// The statistics count the appends and their answers.
    "protocol/traffic": policy => Plain(members::traffic),
    /// A member that follows etcd accepts any etcd of its cluster as its leader, and campaigns only on request.
    "raft/switch" => Plain(|rng| (0..8).try_for_each(|_| switch::campaign(rng))),
    /// While large entries delay a follower's heartbeats, urgent messages take the other stream.
    "raft/congestion": policy => Plain(requests::congest),
};
