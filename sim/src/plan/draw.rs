//! Random choices among a few things.

use quorate_core::rng::Rng;

/// Draws one of these choices.
pub(crate) fn one_of<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[below(rng, choices.len())]
}

/// Returns a random index below `len`.
pub(crate) fn below(rng: &mut Rng, len: usize) -> usize {
    usize::try_from(rng.below(len as u64)).expect("it is less than a length")
}
