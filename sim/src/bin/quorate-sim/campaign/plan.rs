//! Splits a range of seeds into pieces, and assigns the pieces to shards.

use crate::seeds::Seeds;
use crate::shard::Shard;

/// The seeds in a full piece. An interrupted campaign loses little work, and a piece still keeps every core busy.
const PIECE_SEEDS: u64 = 50;

/// Returns the pieces of `seeds` that belong to `shard`, in ascending order.
///
/// Pieces are cut at multiples of [`PIECE_SEEDS`], wherever the range starts. Overlapping ranges therefore share their
/// full pieces, and can reuse each other's results.
pub(super) fn pieces(seeds: Seeds, shard: Shard) -> impl Iterator<Item = Seeds> {
    let numbers = seeds.from / PIECE_SEEDS..seeds.to.div_ceil(PIECE_SEEDS);
    numbers.filter(move |number| shard.has(*number)).map(move |number| {
        let start = number * PIECE_SEEDS;
        Seeds { from: start.max(seeds.from), to: start.saturating_add(PIECE_SEEDS).min(seeds.to) }
    })
}

/// Returns the number of seeds in [`pieces`].
pub(super) fn count(seeds: Seeds, shard: Shard) -> u64 {
    let below = |end: u64| {
        let rest = if shard.has(end / PIECE_SEEDS) { end % PIECE_SEEDS } else { 0 };
        shard.count_in(Seeds { from: 0, to: end / PIECE_SEEDS }) * PIECE_SEEDS + rest
    };
    below(seeds.to) - below(seeds.from)
}

/// Returns the seeds of `piece` that are checked for determinism: the first tenth, rounded up.
pub(super) fn determinism_sample(piece: Seeds) -> Seeds {
    Seeds { from: piece.from, to: piece.from + piece.count().div_ceil(10) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn planned(seeds: &str, shard: &str) -> Vec<String> {
        pieces(seeds.parse().unwrap(), shard.parse().unwrap()).map(|piece| piece.to_string()).collect()
    }

    #[test]
    fn pieces_are_cut_at_multiples_of_fifty() {
        assert_eq!(planned("0..100", "0/1"), ["0..50", "50..100"]);
        assert_eq!(planned("49..101", "0/1"), ["49..50", "50..100", "100..101"]);
        assert_eq!(planned("7..9", "0/1"), ["7..9"]);
    }

    #[test]
    fn a_piece_belongs_to_the_same_shard_in_every_range() {
        assert_eq!(planned("0..260", "1/2"), ["50..100", "150..200", "250..260"]);
        assert_eq!(planned("60..200", "1/2"), ["60..100", "150..200"]);
        assert!(planned("0..50", "1/2").is_empty());
    }

    #[test]
    fn the_shards_together_run_each_seed_once() {
        for (from, to) in [(0, 1), (3, 777), (50, 400), (u64::MAX - 120, u64::MAX)] {
            for count in [1, 2, 3, 8, 100] {
                let all = (0..count).flat_map(|index| pieces(Seeds { from, to }, Shard { index, count }));
                let mut seeds: Vec<u64> = all.flat_map(|piece| piece.from..piece.to).collect();
                seeds.sort_unstable();
                let (range, last) = (Seeds { from, to }, Shard { index: count - 1, count });
                assert_eq!(super::count(range, last), pieces(range, last).map(Seeds::count).sum::<u64>());
                assert!(seeds.into_iter().eq(from..to), "{from}..{to} in {count} shards");
            }
        }
    }

    #[test]
    fn a_tenth_of_each_piece_is_checked_for_determinism() {
        let sample = |piece: &str| determinism_sample(piece.parse().unwrap()).to_string();
        assert_eq!(["50..100", "49..50", "0..10", "0..11"].map(sample), ["50..55", "49..50", "0..1", "0..2"]);
    }
}
