//! Reduces a history that is not linearizable to a short counterexample.

use super::{Call, Counterexample, Effect, Failure, Spec};

/// One attempt takes at most this part of all steps, so that an undecided attempt leaves some for the others.
const ATTEMPTS_MIN: u64 = 16;

/// Returns the indices of a subset of `calls` that is not linearizable. They are in the order of `calls`, except that
/// the stuck call comes last.
///
/// The subset is a short failing prefix of one partition, without the reads that are not needed for the failure.
/// Writes are kept, because a read of an omitted write would be wrong for another reason. All searches together take at
/// most about `steps_max` steps.
pub fn shorten<S: Spec<Op: Clone>>(
    spec: &S,
    calls: &[Call<S::Op>],
    found: &Counterexample,
    steps_max: u64,
) -> Vec<usize> {
    let partition = spec.partition(&calls[found.stuck].op);
    let others =
        (0..calls.len()).filter(|index| *index != found.stuck && spec.partition(&calls[*index].op) == partition);
    let all = Vec::from_iter(others.chain([found.stuck]));
    let mut attempts = Attempts { spec, calls, left: steps_max, steps_each: steps_max / ATTEMPTS_MIN };

    // The general search is stuck at the end of the shortest failing prefix. Another algorithm may have used later calls.
    let mut end = calls[found.stuck].returned.unwrap_or(u64::MAX);
    let mut later = Vec::from_iter(all.iter().filter_map(|index| calls[*index].returned).filter(|at| *at > end));
    later.sort_unstable();
    let prefix = |end| Vec::from_iter(all.iter().copied().filter(|index| calls[*index].invoked <= end));
    let mut count = 1;
    while end < u64::MAX && attempts.check(&prefix(end), end).is_ok() {
        end = later.get(count - 1).copied().unwrap_or(u64::MAX);
        count *= 2;
    }

    let (mut kept, reads) = (prefix(end), reads(spec, calls, found));
    // Most reads are not needed, so many are left out at once.
    let mut groups = vec![&reads[..]];
    while let Some(group) = groups.pop().filter(|group| !group.is_empty() && attempts.left > 0) {
        let fewer: Vec<usize> = kept.iter().copied().filter(|index| group.binary_search(index).is_err()).collect();
        if let Err(Failure::NotLinearizable(_)) = attempts.check(&fewer, end) {
            kept = fewer;
        } else if group.len() > 1 {
            let (earlier, later) = group.split_at(group.len() / 2);
            groups.extend([later, earlier]);
        }
    }
    kept
}

/// Checks parts of a history, within one limit on all of their steps.
struct Attempts<'c, S: Spec> {
    spec: &'c S,
    calls: &'c [Call<S::Op>],
    left: u64,
    steps_each: u64,
}

impl<S: Spec<Op: Clone>> Attempts<'_, S> {
    /// Checks the calls with these indices as they were at the time `end`.
    fn check(&mut self, indices: &[usize], end: u64) -> Result<(), Failure> {
        let as_of_end = |index: &usize| {
            let call = &self.calls[*index];
            Call { returned: call.returned.filter(|at| *at <= end), ..call.clone() }
        };
        let history = Vec::from_iter(indices.iter().map(as_of_end));
        let mut steps = self.steps_each;
        let result = self.spec.check(&history, &mut steps);
        // Preparing a call costs about as much as a step.
        self.left = self.left.saturating_sub(self.steps_each - steps + history.len() as u64);
        result
    }
}

/// The reads of the partial linearization, in ascending order.
fn reads<S: Spec>(spec: &S, calls: &[Call<S::Op>], found: &Counterexample) -> Vec<usize> {
    let (mut state, mut reads) = (spec.initial(), Vec::new());
    for &index in &found.longest {
        let op = &calls[index].op;
        let is_read = spec.is_read(op).unwrap_or_else(|| match spec.step(&state, op) {
            Effect::To(next) => {
                state = next;
                false
            }
            Effect::Same | Effect::Wrong => true,
        });
        reads.extend(is_read.then_some(index));
    }
    reads.sort_unstable();
    reads
}
