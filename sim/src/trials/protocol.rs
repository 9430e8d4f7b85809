//! The protocol trials: check the timers and limits of replicas at their exact boundaries.

use std::time::Duration;

use super::Body::Plain;
use super::Trial;

mod bootstrap;
mod events;
pub(super) mod group;
mod health;
mod lag;
mod leases;
mod members;
pub(super) mod raft;
mod requests;
mod snapshots;
mod switch;
mod timers;
mod waits;

const NANO: Duration = Duration::from_nanos(1);
const MILLI: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

pub(super) const TRIALS: &[Trial] = &[
    ("protocol/sole-member", 4, Plain(bootstrap::listen)),
    ("protocol/bootstrap", 4, Plain(|rng| (0..20).try_for_each(|_| bootstrap::decide(rng)))),
    ("protocol/hung-leader", 4, Plain(lag::hung_leader)),
    ("protocol/slow-leader", 4, Plain(lag::slow_leader)),
    ("protocol/hung-follower", 4, Plain(lag::hung_follower)),
    ("protocol/no-commit", 4, Plain(lag::no_commit)),
    ("protocol/queue", 4, Plain(requests::queue)),
    ("protocol/forwarding", 4, Plain(requests::forward)),
    ("protocol/stuck-proposal", 4, Plain(requests::stuck)),
    ("protocol/feature-level", 4, Plain(requests::park)),
    ("protocol/strict-change", 4, Plain(|rng| (0..4).try_for_each(|_| requests::strict_change(rng)))),
    ("protocol/chunk-size", 4, Plain(snapshots::pace)),
    ("protocol/failed-snapshot", 4, Plain(snapshots::fail)),
    ("protocol/unexpected-chunk", 4, Plain(snapshots::receive)),
    ("protocol/compaction", 4, Plain(timers::compact)),
    ("protocol/lease-timer", 4, Plain(|rng| (0..10).try_for_each(|_| timers::lease(rng)))),
    ("protocol/hash", 4, Plain(requests::hashes)),
    ("protocol/handover-schedule", 4, Plain(lag::schedule)),
    ("protocol/stalemate", 8, Plain(lag::stalemate)),
    ("protocol/lost-chunk", 4, Plain(snapshots::resend)),
    ("protocol/keep-alive", 2, Plain(leases::run)),
    ("protocol/comparison", 4, Plain(health::compare)),
    ("protocol/exclusion", 4, Plain(health::exclude)),
    ("protocol/defective-leader", 4, Plain(health::step_down)),
    ("protocol/corrupt", 4, Plain(health::corrupt)),
    ("protocol/repair", 4, Plain(health::repair)),
    ("protocol/following", 4, Plain(|rng| (0..30).try_for_each(|_| switch::start(rng)))),
    ("protocol/switch", 4, Plain(switch::switch)),
    ("protocol/read-order", 4, Plain(waits::reads)),
    ("protocol/abandoned-reads", 4, Plain(waits::abandoned_reads)),
    ("protocol/timeout", 4, Plain(waits::timeouts)),
    ("protocol/leader-request", 4, Plain(waits::leader_requests)),
    ("protocol/transfer", 4, Plain(waits::transfer)),
    ("protocol/publication", 4, Plain(members::publish)),
    ("protocol/member-change", 4, Plain(members::change)),
    ("protocol/upgrade", 4, Plain(members::upgrade)),
    ("protocol/traffic", 4, Plain(members::traffic)),
];
