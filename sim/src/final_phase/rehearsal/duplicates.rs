//! Commits proposals repeatedly and out of order. A short run has too few proposals to fill a deduplication window.

use std::collections::BTreeSet;

use quorate_core::Incarnation;
use quorate_core::auth::Author;
use quorate_core::command::{Command, Origin};
use quorate_core::rng::Rng;

use super::standalone::{ID, Standalone, put};
use super::{Checked, same};
use crate::plan::workload::caller::one_of;

/// A proposal that is this far behind the newest one of its process is never applied.
const WINDOW: u64 = 1_024;

pub(super) fn exercise(mut member: Standalone, rng: &mut Rng) -> Checked {
    let mut applied = BTreeSet::<u64>::new();
    for _ in 0..400 {
        let highest = applied.last().copied().unwrap_or(0);
        let distance = one_of(rng, &[1, 1, 2, 7, 63, 128, WINDOW - 1]) + rng.below(3);
        let sequence = match rng.below(4) {
            0 => highest + distance,
            1 => highest.saturating_sub(distance),
            _ => applied.range(highest.saturating_sub(distance)..).next().copied().unwrap_or(1),
        };
        let before = member.store.view().revision();
        let origin = Origin { member: ID, incarnation: Incarnation(1), sequence };
        member.apply_from(origin, Author::Member, Command::Put(put("key", "value")));
        let is_new = sequence + WINDOW > highest && applied.insert(sequence);
        let is_applied = member.store.view().revision() > before;
        same(format_args!("whether proposal {sequence} is applied after proposal {highest}"), is_applied, is_new)?;
        if rng.chance(1, 20) {
            member.load(&member.rows.clone())?;
        }
    }
    Ok(())
}
