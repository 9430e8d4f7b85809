//! Searches for the maximum number of nodes that a server supports.

/// Doubles the number of nodes until a trial fails, and then bisects.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Search {
    /// The first number to try.
    first: u32,
    /// The greatest number that passed.
    carried: Option<u32>,
    /// The smallest number that failed.
    refused: Option<u32>,
}

impl Search {
    /// Begins with `first` nodes.
    pub(crate) fn new(first: u32) -> Self {
        Self { first: first.max(1), carried: None, refused: None }
    }

    /// Returns the number to try next, or `None` once the maximum is known to within 10%.
    pub(crate) fn next(&self) -> Option<u32> {
        let (carried, refused) = match (self.carried, self.refused) {
            (None, None) => return Some(self.first),
            (Some(carried), None) => return carried.checked_mul(2),
            (carried, Some(refused)) => (carried.unwrap_or(0), refused),
        };
        let between = refused - carried;
        (between > (carried / 10).max(1)).then(|| round(carried + between / 2, between))
    }

    /// Records whether the trial with `nodes` passed.
    pub(crate) fn tell(&mut self, nodes: u32, is_carried: bool) {
        match is_carried {
            true => self.carried = self.carried.max(Some(nodes)),
            false => self.refused = Some(self.refused.map_or(nodes, |refused| refused.min(nodes))),
        }
    }

    /// Returns the greatest number that passed, or 0 if none did.
    pub(crate) fn greatest(&self) -> u32 {
        self.carried.unwrap_or(0)
    }
}

/// Rounds `nodes` as much as a gap of `between` allows, because more digits would not be significant.
fn round(nodes: u32, between: u32) -> u32 {
    let unit = 10u32.pow(between.ilog10().saturating_sub(1));
    nodes / unit * unit
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns all steps of the search for a server that supports `limit` nodes.
    fn steps(first: u32, limit: u32) -> (Vec<u32>, u32) {
        let (mut search, mut tried) = (Search::new(first), Vec::new());
        while let Some(nodes) = search.next() {
            assert!(!tried.contains(&nodes), "{nodes} again after {tried:?}");
            tried.push(nodes);
            search.tell(nodes, nodes <= limit);
        }
        (tried, search.greatest())
    }

    #[test]
    fn the_greatest_number_is_found_to_a_tenth_in_few_steps() {
        assert_eq!(steps(1000, 13_000), (vec![1000, 2000, 4000, 8000, 16_000, 12_000, 14_000, 13_000], 13_000));
        for limit in [0, 1, 2, 7, 60, 999, 1000, 1001, 31_999, 54_321, 900_000] {
            let (tried, found) = steps(1000, limit);
            assert!(found <= limit && limit - found <= (found / 10).max(1), "{limit}: {found}");
            assert!(tried.len() <= 16, "{limit}: {tried:?}");
        }
    }
}
