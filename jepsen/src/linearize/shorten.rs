//! Reduces a history that is not linearizable to a short counterexample.

use super::{Call, Counterexample, Effect, Failure, Spec, check};

/// Returns the indices of a subset of `calls` that is not linearizable. They are in the order of `calls`, except that
/// the stuck call comes last.
///
/// The subset is the shortest failing prefix of one partition, without the reads that are not needed for the failure.
/// Writes are kept, because a read of an omitted write would be wrong for another reason. All searches together take at
/// most about `steps_max` steps.
pub fn shorten<S: Spec<Op: Clone>>(
    spec: &S,
    calls: &[Call<S::Op>],
    found: &Counterexample,
    steps_max: u64,
) -> Vec<usize> {
    let stuck = &calls[found.stuck];
    let (partition, end) = (spec.partition(&stuck.op), stuck.returned.unwrap_or(u64::MAX));
    let is_relevant = |index: &usize| calls[*index].invoked <= end && spec.partition(&calls[*index].op) == partition;
    let mut kept: Vec<usize> = (0..calls.len()).filter(|index| *index != found.stuck).filter(is_relevant).collect();
    kept.push(found.stuck);

    let reads = reads(spec, calls, found);
    let steps = steps_max / (reads.len() as u64).max(1);
    // Most reads are not needed, so many are left out at once.
    let mut groups = vec![&reads[..]];
    while let Some(group) = groups.pop() {
        let fewer: Vec<usize> = kept.iter().copied().filter(|index| group.binary_search(index).is_err()).collect();
        let as_of_end = |index: &usize| {
            let call = &calls[*index];
            Call { returned: call.returned.filter(|at| *at <= end), ..call.clone() }
        };
        let history: Vec<_> = fewer.iter().map(as_of_end).collect();
        if let Err(Failure::NotLinearizable(_)) = check(spec, &history, steps) {
            kept = fewer;
        } else if group.len() > 1 {
            let (earlier, later) = group.split_at(group.len() / 2);
            groups.extend([later, earlier]);
        }
    }
    kept
}

/// The reads of the longest partial linearization, in ascending order.
fn reads<S: Spec>(spec: &S, calls: &[Call<S::Op>], found: &Counterexample) -> Vec<usize> {
    let (mut state, mut reads) = (spec.initial(), Vec::new());
    for &index in &found.longest {
        match spec.step(&state, &calls[index].op) {
            Effect::To(next) => state = next,
            Effect::Same | Effect::Wrong => reads.push(index),
        }
    }
    reads.sort_unstable();
    reads
}
