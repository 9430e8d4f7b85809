//! The compaction of the log.

use quorate_core::LogIndex;
use quorate_core::raft::{Config, Input};
use quorate_core::rng::Rng;

use super::solo::{ENTRY_BYTES, Solo, between, heartbeat, log, settings, voters};
use crate::components::Outcome;
use crate::plan::workload::caller::one_of;

/// The log keeps the configured number or size of applied entries, and all entries whose effects are not durable.
pub(super) fn compact(rng: &mut Rng) -> Outcome {
    let kept = one_of(rng, &[0, 3, 10, 20]);
    let (catchup_entries, catchup_bytes) = one_of(rng, &[(kept, 1 << 20), (1_000, kept * ENTRY_BYTES)]);
    let mut solo = Solo::start(Config { catchup_entries, catchup_bytes, ..settings(rng) }, log(voters(0..3), 0, 30));
    solo.hear(1, heartbeat(30));
    let mut durable = 0;
    for applied in 1..=30_u64 {
        durable = between(rng, durable.max(applied.saturating_sub(6)), applied);
        solo.step(Input::Applied { index: LogIndex(applied), durable: LogIndex(durable) });
        let (start, dispensable) = (solo.log_start().0, durable.min(applied.saturating_sub(kept)));
        require!(start <= dispensable, "the log starts after {start}, but only {dispensable} entries are dispensable");
        require!(dispensable - start <= kept / 5, "the log starts after {start}, long before {dispensable}");
    }
    Ok(())
}
