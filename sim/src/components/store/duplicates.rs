//! Commits proposals repeatedly and out of order. A short run has too few proposals to fill a deduplication window.

use std::collections::BTreeSet;

use quorate_core::auth::Author;
use quorate_core::command::{Command, Origin};
use quorate_core::operation::{Proposal, Provenance};
use quorate_core::rng::Rng;
use quorate_core::{BootId, store};

use crate::components::Outcome;
use crate::components::standalone::{ID, Standalone, put};
use crate::plan::draw::one_of;

/// A proposal that is this far behind the newest one of its process is never applied.
const WINDOW: u64 = 1_024;
/// A member has this many processes with a window, and this many retired ones whose proposals are refused.
const BOOTS: (usize, usize) = (8, 256);

/// Commits a proposal, and returns whether it was applied.
fn commit(member: &mut Standalone, boot: u64, sequence: u64) -> bool {
    let origin = Provenance::Quorate(Origin { member: ID, boot_id: BootId(boot), sequence });
    !member.execute(&[Proposal::new(origin, Command::Put(put("key", "value")), Author::Member)]).events.is_empty()
}

pub(super) fn exercise(mut member: Standalone, rng: &mut Rng) -> Outcome {
    let mut applied = BTreeSet::<u64>::new();
    for _ in 0..400 {
        let highest = applied.last().copied().unwrap_or(0);
        let distance = one_of(rng, &[1, 1, 2, 7, 63, 128, WINDOW - 1]) + rng.below(3);
        let sequence = match rng.below(4) {
            0 => highest + distance,
            1 => highest.saturating_sub(distance),
            _ => applied.range(highest.saturating_sub(distance)..).next().copied().unwrap_or(1),
        };
        let is_new = sequence + WINDOW > highest && applied.insert(sequence);
        let is_applied = commit(&mut member, 1, sequence);
        same!("whether proposal {sequence} is applied after proposal {highest}", is_applied, is_new);
        if rng.chance(1, 20) {
            member.load(&member.rows.clone())?;
        }
    }
    Ok(())
}

/// Commits proposals of many processes. The process whose last new proposal is the oldest must lose its window.
pub(super) fn exercise_boots(mut member: Standalone, rng: &mut Rng) -> Outcome {
    let (mut active, mut retired) = (Vec::<(u64, BTreeSet<u64>)>::new(), Vec::new());
    let restarts = one_of(rng, &[6, 6, 6, 260]);
    for step in 1..restarts + 60 {
        let boot = match rng.below(4) {
            _ if step <= restarts => step,
            0 => step,
            1 => 1 + rng.below(12),
            _ => active[rng.below(active.len() as u64) as usize].0,
        };
        let (sequence, known) = (1 + rng.below(4), active.iter().position(|(it, _)| *it == boot));
        let is_retired = retired.iter().rev().take(BOOTS.1).any(|it| *it == boot);
        let is_new = !is_retired && known.is_none_or(|at| active[at].1.insert(sequence));
        if is_new {
            let window = known.map_or((boot, [sequence].into()), |at| active.remove(at));
            active.push(window);
            retired.extend(active.drain(..active.len().saturating_sub(BOOTS.0)).map(|(boot, _)| boot));
        }
        same!("whether proposal {sequence} of boot {boot} is applied", commit(&mut member, boot, sequence), is_new);
        if step > restarts && rng.chance(1, 12) {
            let stored = Vec::from_iter(store::recent_boots(&member.rows).iter().map(|boot| boot.0));
            same!("the stored boots", stored, active.iter().map(|(boot, _)| *boot).collect::<Vec<_>>());
            member.load(&member.rows.clone())?;
        }
    }
    Ok(())
}
