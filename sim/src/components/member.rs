//! The member trials: run the log, the applier and the start of one member on generated inputs, and compare each result
//! with the documented one.

use std::time::Duration;

use quorate_core::auth::Author;
use quorate_core::command::Origin;
use quorate_core::entry::{Entry, FEATURE_LEVEL, Payload};
use quorate_core::format::codec;
use quorate_core::operation::{Operation, Proposal, Provenance};
use quorate_core::rng::Rng;
use quorate_core::{Incarnation, LogIndex, NodeId, Term, watch};
use quorate_member::applier::{Config, Slices};
use quorate_member::driver::Driver;
use quorate_member::lifecycle::Gate;

use super::Body::Plain;
use super::{Outcome, Test, below};

mod applier;
mod boot;
mod files;
mod format;
mod log;
pub(crate) mod log_model;
pub(crate) mod segments;
mod startup;

pub(super) const TESTS: &[Test] = tests! {
    /// The log trial: cuts the power before every file operation of the write-ahead log.
    "log" => Plain(log::run),
    /// Checks that a segment has the documented layout, which other releases must be able to read.
    "member/frames" => Plain(|rng| (0..10).try_for_each(|_| format::frames(rng))),
    /// Checks that impossible checkpoints and records are refused although their checksums are right, and that missing
    /// entries are named.
    "member/records" => Plain(|rng| (0..40).try_for_each(|_| format::records(rng))),
    /// Damages older segments.
    "member/salvage" => Plain(|rng| (0..30).try_for_each(|_| format::salvage(rng))),
    /// Checks that the log uses no more segments, space or syncs than it needs.
    "member/segments" => Plain(files::segments_and_reserve),
    /// A converted log may replace the same member's log only if that cannot lose a promise or a client's write.
    "member/conversion" => Plain(|rng| (0..10).try_for_each(|_| files::conversion(rng))),
    /// Replaces the state of a busy applier by a snapshot.
    "member/transfer" => Plain(applier::transfer),
    /// Checks what starts a defragmentation, and that one which frees less than a quarter is repeated after growing
    /// pauses.
    "member/defragmentation" => Plain(applier::defragmentation),
    /// Starts a member from generated logs, states and flags, and compares its decision with the table in
    "member/boot" => Plain(|rng| (0..25).try_for_each(|_| boot::decide(rng))),
    /// The logins in the log of a starting member open no sessions, but those that a leader puts in their place do.
    "member/sessions" => Plain(startup::sessions),
    /// A log must be refused if the stamp or the state is of another disk, or is ahead of it.
    "member/stamp" => Plain(|rng| (0..60).try_for_each(|_| startup::stamp(rng))),
    /// A member accepts a stream only if it is meant for that member, and has a protocol version in common with it.
    "member/hello" => Plain(|rng| (0..20).try_for_each(|_| startup::hello(rng))),
    /// A driver that wakes exactly at its deadlines must not spin while it waits for peers, with or without a state.
    "member/deadlines" => Plain(startup::deadlines),
};

/// The ID of the member under test.
const OWN: NodeId = NodeId(1);
const SECOND: Duration = Duration::from_secs(1);

/// Returns the gate of a member that has just started.
pub(super) fn starting_gate(rng: &mut Rng) -> Outcome<Gate> {
    Ok(Driver::new(boot::Case::new(rng).start(&mut drop)??.replica).gate())
}

/// Returns an entry of the first term.
fn entry(index: u64, payload: Payload) -> Entry {
    Entry { term: Term(1), index: LogIndex(index), payload }
}

fn proposal(index: u64, author: Author, operation: impl Into<Operation>) -> Entry {
    let origin = Provenance::Quorate(Origin { member: OWN, incarnation: Incarnation(1), sequence: index });
    entry(index, Payload::Command(codec::encode(&Proposal::new(origin, operation, author))))
}

fn applier_config(rng: &mut Rng) -> Config {
    let ([stream_bytes_max, ring_bytes_max, history_bytes_max], seed) = ([1 << 20; 3], rng.next_u64());
    let progress_interval = 100 * SECOND;
    Config {
        member: OWN,
        watch: watch::Config { progress_interval, stream_bytes_max, ring_bytes_max, history_bytes_max, seed },
        flush_entries: 2 + rng.below(10),
        session_ttl: SECOND,
        sessions_since: LogIndex(0),
        slices: Slices { chunk_bytes: 1 + below(rng, 80), batch_entries: 2 + below(rng, 3), compaction_keys: 2 },
        feature_level_max: FEATURE_LEVEL,
    }
}
