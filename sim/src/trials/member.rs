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

use super::Body::{OnCluster, Plain};
use super::{Trial, below};

mod applier;
mod boot;
mod files;
mod format;
mod startup;

pub(super) const TRIALS: &[Trial] = &[
    ("member/frames", 4, Plain(|rng| (0..10).try_for_each(|_| format::frames(rng)))),
    ("member/records", 4, Plain(|rng| (0..40).try_for_each(|_| format::records(rng)))),
    ("member/salvage", 4, Plain(|rng| (0..30).try_for_each(|_| format::salvage(rng)))),
    ("member/segments", 4, Plain(files::segments_and_reserve)),
    ("member/conversion", 4, Plain(|rng| (0..10).try_for_each(|_| files::conversion(rng)))),
    ("member/transfer", 4, Plain(applier::transfer)),
    ("member/defragmentation", 4, Plain(applier::defragmentation)),
    ("member/boot", 2, Plain(|rng| (0..25).try_for_each(|_| boot::decide(rng)))),
    ("member/sessions", 4, Plain(startup::sessions)),
    ("member/stamp", 4, Plain(|rng| (0..60).try_for_each(|_| startup::stamp(rng)))),
    ("member/hello", 4, Plain(|rng| (0..20).try_for_each(|_| startup::hello(rng)))),
    ("member/deadlines", 4, Plain(startup::deadlines)),
    ("member/readiness", 8, OnCluster(startup::readiness)),
];

/// The ID of the member under test.
const OWN: NodeId = NodeId(1);
const SECOND: Duration = Duration::from_secs(1);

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
