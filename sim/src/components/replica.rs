//! The protocol trials: check the timers and limits of replicas at their exact boundaries.

use std::time::Duration;

use super::Body::Plain;
use super::Test;

mod bootstrap;
mod events;
pub(super) mod group;
mod health;
mod lag;
mod leases;
mod members;
mod requests;
mod snapshots;
mod switch;
mod timers;
mod waits;

pub(super) const NANO: Duration = Duration::from_nanos(1);
const MILLI: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

pub(super) const TESTS: &[Test] = tests! {
    /// A sole initial member listens for peers first, and starts again if it was suspended.
    "protocol/sole-member" => Plain(bootstrap::listen),
    /// Checks the decision, and its time, for a random combination of answers.
    "protocol/bootstrap" => Plain(|rng| (0..20).try_for_each(|_| bootstrap::decide(rng))),
    /// All members stall, and only the followers recover.
    "protocol/hung-leader" => Plain(lag::hung_leader),
    /// Short lags add up, unless a prompt write separates them or the followers are equally slow.
    "protocol/slow-leader" => Plain(lag::slow_leader),
    /// A follower with a hung applier accepts 64 windows of entries, and lets the others campaign first.
    "protocol/hung-follower" => Plain(lag::hung_follower),
    /// A leader that cannot commit limits its log.
    "protocol/no-commit" => Plain(lag::no_commit),
    /// A member refuses writes at the limits on its applier's lag, and on the length and the size of its queue.
    "protocol/queue" => Plain(requests::queue),
    /// Commands are relayed at most twice, in messages of 1 MiB.
    "protocol/forwarding" => Plain(requests::forward),
    /// After a large forwarded put has timed out, others are refused until it arrives, the leader changes, a snapshot
    /// skips it, or it counts as lost.
    "protocol/stuck-proposal" => Plain(requests::stuck),
    /// A member asks for a level with a backoff that a new request or stream resets, and gives up after half the
    /// timeout.
    "protocol/feature-level" => Plain(requests::park),
    /// A strict change needs a reachable majority of the new voters.
    "protocol/strict-change" => Plain(|rng| (0..4).try_for_each(|_| requests::strict_change(rng))),
    /// Chunks grow on a fast link and shrink on a slow one.
    "protocol/chunk-size" => Plain(snapshots::pace),
    /// Both sides give up a transfer that makes no progress, and a leader that cannot read its rows hands over.
    "protocol/failed-snapshot" => Plain(snapshots::fail),
    /// A follower stores only the next chunk from its leader, and abandons a snapshot that its log has overtaken.
    "protocol/unexpected-chunk" => Plain(snapshots::receive),
    /// Compaction runs on schedule and retains the configured history.
    "protocol/compaction" => Plain(timers::compact),
    /// Follows a lease through renewals, checkpoints and changes of the leader, until it expires.
    "protocol/lease-timer" => Plain(|rng| (0..10).try_for_each(|_| timers::lease(rng))),
    /// A member remembers the latest 64 requests for hashes of unapplied entries.
    "protocol/hash" => Plain(requests::hashes),
    /// If a stall begins at a heartbeat, the handover and its retries happen at exact times.
    "protocol/handover-schedule" => Plain(lag::schedule),
    /// If no leader can commit, each one hands over only once at that commit index.
    "protocol/stalemate" => Plain(lag::stalemate),
    /// A chunk is repeated only after a probe has overtaken it.
    "protocol/lost-chunk" => Plain(snapshots::resend),
    /// Runs episodes that reuse one lease ID, so that any leftover of one episode disturbs the next.
    "protocol/keep-alive" => Plain(leases::run),
    /// The leader compares new hashes twice per second, and asks again every two seconds while a voter's hash is
    /// missing.
    "protocol/comparison" => Plain(health::compare),
    /// Defective members are excluded one at a time, once each, and only while the others form a quorum.
    "protocol/exclusion" => Plain(health::exclude),
    /// A defective leader offers the leadership to one voter per election timeout, and tries them all.
    "protocol/defective-leader" => Plain(health::step_down),
    /// A defect that no majority can repair raises one CORRUPT alarm.
    "protocol/corrupt" => Plain(health::corrupt),
    /// A snapshot repairs each defect that the leader has not heard of, and no exclusion follows.
    "protocol/repair" => Plain(health::repair),
    /// A member follows etcd unless its data rules that out.
    "protocol/following" => Plain(|rng| (0..30).try_for_each(|_| switch::start(rng))),
    /// A put goes to etcd at most once.
    "protocol/switch" => Plain(switch::switch),
    /// Read index requests arrive in any order.
    "protocol/read-order" => Plain(waits::reads),
    /// Wherever reads wait, fewer than half of those in memory have timed out.
    "protocol/abandoned-reads" => Plain(waits::abandoned_reads),
    /// Requests wait for a hung applier until their timeout.
    "protocol/timeout" => Plain(waits::timeouts),
    /// Each request for the leader is retried on its own schedule until its timeout.
    "protocol/leader-request" => Plain(waits::leader_requests),
    /// Puts wait during a transfer, until the new leader is known or a retry succeeds.
    "protocol/transfer" => Plain(waits::transfer),
    /// A member publishes only a changed name or URL.
    "protocol/publication" => Plain(members::publish),
    /// Changes are checked against current records, also on a member that lags.
    "protocol/member-change" => Plain(members::change),
    /// An upgraded cluster raises its level on demand, if all members answer within an election timeout and the same
    /// term.
    "protocol/upgrade" => Plain(members::upgrade),
    /// The statistics count the appends and their answers.
    "protocol/traffic" => Plain(members::traffic),
};
