//! Chooses the part of a long run that its page shows, so that the page's size does not grow with the run.

use std::collections::BTreeSet;

use crate::devices::time::Nanos;

/// How many items of a list a page keeps.
pub(super) struct Quota {
    /// The items around the anchors, without gaps.
    pub(super) near: usize,
    /// The notable items, spread evenly if there are more.
    pub(super) notable: usize,
    /// Items that are spread evenly over the whole list.
    pub(super) spread: usize,
}

impl Quota {
    /// Returns the positions of the items to keep. `describe` returns an item's time and whether it is notable. The items
    /// must ascend by time.
    pub(super) fn choose<T>(
        &self,
        items: &[T],
        anchors: &[Nanos],
        describe: impl Fn(&T) -> (Nanos, bool),
    ) -> BTreeSet<usize> {
        let mut all = Vec::from_iter(0..items.len());
        if items.len() <= self.near + self.notable + self.spread {
            return all.into_iter().collect();
        }
        let notable = Vec::from_iter(all.iter().copied().filter(|position| describe(&items[*position]).1));
        let mut kept = BTreeSet::from_iter(evenly(&notable, self.notable).chain(evenly(&all, self.spread)));
        let centers = Vec::from_iter(anchors.iter().map(|at| items.partition_point(|item| describe(item).0 < *at)));
        let distance = |position: &usize| centers.iter().map(|center| center.abs_diff(*position)).min();
        kept.extend(&*all.select_nth_unstable_by_key(self.near, distance).0);
        kept
    }
}

fn evenly(positions: &[usize], count_max: usize) -> impl Iterator<Item = usize> {
    positions.iter().copied().step_by(positions.len().div_ceil(count_max).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_keeps_the_surroundings_of_its_anchors_and_its_notable_items() {
        let quota = Quota { near: 10, notable: 2, spread: 4 };
        let choose = |count: u64| quota.choose(&Vec::from_iter(0..count), &[100, 900], |at| (*at, *at == 333));
        assert_eq!(choose(16).len(), 16);
        let expected = [0, 98, 99, 100, 101, 102, 250, 333, 500, 750, 898, 899, 900, 901, 902];
        assert_eq!(Vec::from_iter(choose(1_000)), expected);
    }
}
