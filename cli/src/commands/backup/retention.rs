//! Decides which backups `--keep` removes. It does no I/O.

/// What to do with the backups of one cluster ID.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Plan<'a, B, R> {
    /// The backups before the latest change of history, and the evidence for that change. They must be pinned before any
    /// backup is removed, because later backups may no longer contain the evidence.
    pub(super) pin: Option<(&'a [B], R)>,
    /// The oldest backups of the current history.
    pub(super) remove: &'a [B],
}

/// Plans for the valid `backups` that are not pinned, oldest first. `discontinuity` compares a backup with the next one,
/// and returns `None` if both have the same history.
pub(super) fn plan<B, R, E>(
    backups: &[B],
    keep: usize,
    mut discontinuity: impl FnMut(&B, &B) -> Result<Option<R>, E>,
) -> Result<Plan<'_, B, R>, E> {
    let (mut pin, mut current) = (None, backups);
    for first in (1..backups.len()).rev() {
        if let Some(reason) = discontinuity(&backups[first - 1], &backups[first])? {
            (pin, current) = (Some((&backups[..first], reason)), &backups[first..]);
            break;
        }
    }
    Ok(Plan { pin, remove: &current[..current.len().saturating_sub(keep)] })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use quorate_core::rng::Rng;

    use super::*;

    /// The process is often killed partway through a plan, and only a history's first backup shows that it is new.
    #[test]
    fn the_last_backups_of_every_history_survive() {
        for seed in 0..500 {
            let mut rng = Rng::new(seed);
            let keep = 1 + rng.below(4) as usize;
            // A backup is the number of its history, and its number within that history.
            let (mut counts, mut files, mut pinned) = (vec![0], BTreeSet::new(), BTreeSet::new());
            for _ in 0..40 {
                if rng.chance(1, 6) {
                    counts.push(0);
                }
                let history = counts.len() - 1;
                files.insert((history, counts[history]));
                counts[history] += 1;
                let backups: Vec<(usize, usize)> = files.difference(&pinned).copied().collect();
                let plan = plan(&backups, keep, |_, new| Ok::<_, ()>((new.1 == 0).then_some(()))).unwrap();
                let pin = plan.pin.unwrap_or_default().0;
                let is_killed = rng.chance(1, 3);
                let steps = if is_killed { rng.below(3) as usize } else { backups.len() };
                pinned.extend(pin.iter().take(steps));
                plan.remove.iter().take(steps.saturating_sub(pin.len())).for_each(|it| assert!(files.remove(it)));
                for (history, count) in counts.iter().enumerate() {
                    assert!((0..*count).rev().take(keep).all(|it| files.contains(&(history, it))), "seed {seed}");
                }
                assert!(is_killed || files.range((history, 0)..).count() <= keep, "seed {seed}");
            }
        }
    }
}
