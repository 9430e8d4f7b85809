//! The algorithms for sets, FIFO queues and strings, compared with the general search.

use std::assert_matches;
use std::collections::BTreeSet;
use std::fmt::Debug;

use quorate_core::rng::Rng;
use quorate_jepsen::linearize::{Call, Counterexample, Failure, Independent, Spec, check, kv, queue, set, shorten};

const CLIENTS: usize = 5;

/// Returns a linearizable history of five clients. `execute` performs the call with the given number, and returns it with
/// its response. Each call takes effect at a random moment while it runs.
fn history<O>(rng: &mut Rng, count: usize, mut execute: impl FnMut(&mut Rng, i64) -> O) -> Vec<Call<O>> {
    let (mut calls, mut started, mut now) = (Vec::new(), 0, 0);
    let mut running = [const { None::<(u64, i64, Option<O>)> }; CLIENTS];
    while calls.len() < count {
        // Some events have the same time.
        now += u64::from(rng.chance(7, 8));
        let client = &mut running[usize::try_from(rng.below(CLIENTS as u64)).unwrap()];
        match client.take() {
            None if started == count => {}
            None => {
                *client = Some((now, i64::try_from(started).unwrap(), None));
                started += 1;
            }
            Some((invoked, number, None)) => *client = Some((invoked, number, Some(execute(rng, number)))),
            Some((invoked, _, Some(op))) => calls.push(Call { op, invoked, returned: Some(now) }),
        }
    }
    calls
}

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[usize::try_from(rng.below(choices.len() as u64)).unwrap()]
}

/// Loses, moves or cuts off some calls, so that the history may no longer be linearizable.
fn disturb<O>(rng: &mut Rng, calls: &mut Vec<Call<O>>) {
    calls.retain(|_| rng.chance(29, 30));
    let end = calls.iter().filter_map(|call| call.returned).max().unwrap_or(0);
    for call in calls {
        if rng.chance(1, 6) {
            call.invoked = rng.below(end + 1);
            call.returned = Some(call.invoked + rng.below(4));
        } else if rng.chance(1, 8) {
            call.returned = None;
        }
    }
}

/// Runs the general search, because `Independent` has no algorithm of its own.
fn search<S: Spec<Op: Clone> + Copy>(spec: S, calls: &[Call<S::Op>]) -> bool {
    let numbered = |Call { op, invoked, returned }: Call<S::Op>| Call { op: (0, op), invoked, returned };
    check(&Independent(spec), &Vec::from_iter(calls.iter().cloned().map(numbered)), u64::MAX).is_ok()
}

/// Asserts that `longest` is a linearization of the calls that have returned before the stuck one.
fn assert_partial<S: Spec<Op: Debug>>(spec: &S, calls: &[Call<S::Op>], found: &Counterexample) {
    let (mut state, mut now) = (spec.initial(), 0);
    for index in &found.longest {
        let call = &calls[*index];
        now = now.max(call.invoked);
        assert!(call.returned.is_none_or(|at| at >= now) && spec.apply(&mut state, &call.op), "{found:?} {calls:?}");
    }
    let is_earlier = |index: &usize| calls[*index].returned.is_some_and(|at| Some(at) < calls[found.stuck].returned);
    assert!((0..calls.len()).filter(is_earlier).all(|index| found.longest.contains(&index)), "{found:?} {calls:?}");
    assert!(!found.longest.contains(&found.stuck), "{found:?} {calls:?}");
}

fn compare<S: Spec<Op: Clone + Debug> + Copy>(spec: S, generate: impl Fn(&mut Rng, usize) -> Vec<Call<S::Op>>) {
    const HISTORIES: u64 = 4000;
    let mut failures = 0;
    for seed in 0..HISTORIES {
        let rng = &mut Rng::new(seed);
        let count = pick(rng, &[3, 5, 7, 9, 11]);
        let mut calls = generate(rng, count);
        assert_eq!(check(&spec, &calls, u64::MAX), Ok(()), "{calls:?}");
        disturb(rng, &mut calls);
        let verdict = check(&spec, &calls, u64::MAX);
        assert_eq!(verdict.is_ok(), search(spec, &calls), "{calls:?}");
        if let Err(Failure::NotLinearizable(found)) = verdict {
            assert_partial(&spec, &calls, &found);
            let fewer = Vec::from_iter(shorten(&spec, &calls, &found, u64::MAX).iter().map(|at| calls[*at].clone()));
            assert!(!search(spec, &fewer), "{fewer:?} of {calls:?}");
            failures += 1;
        }
    }
    assert!((HISTORIES / 10..HISTORIES * 9 / 10).contains(&failures), "{failures} histories are not linearizable");
}

/// One call in `period` is a read, and so is the last one. Each element is added up to `repeats` times.
fn set_history(rng: &mut Rng, count: usize, period: u64, repeats: i64) -> Vec<Call<set::Op>> {
    let (mut elements, mut left) = (BTreeSet::new(), count);
    history(rng, count, |rng, number| {
        left -= 1;
        if left == 0 || rng.chance(1, period) {
            return set::Op::Read(elements.clone());
        }
        elements.insert(number / repeats);
        set::Op::Add(number / repeats)
    })
}

/// One dequeue in `period` has no response, and may have had no effect.
fn queue_history(rng: &mut Rng, count: usize, period: u64) -> Vec<Call<queue::Op>> {
    let mut items = std::collections::VecDeque::new();
    let mut calls = history(rng, count, |rng, number| {
        if rng.chance(1, 2) {
            items.push_back(number);
            queue::Op::Enqueue(number)
        } else if rng.chance(1, period) {
            if rng.chance(2, 3) {
                items.pop_front();
            }
            queue::Op::DequeueUnanswered
        } else {
            queue::Op::Dequeue(items.pop_front())
        }
    });
    calls.iter_mut().filter(|call| call.op == queue::Op::DequeueUnanswered).for_each(|call| call.returned = None);
    calls
}

/// One call in `period` is a get, and so is the last one. Puts are half as frequent.
fn string_history(rng: &mut Rng, count: usize, period: u64, text: fn(&mut Rng, i64) -> String) -> Vec<Call<kv::Op>> {
    let (mut value, mut left) = (String::new(), count);
    history(rng, count, |rng, number| {
        left -= 1;
        let text = text(rng, number);
        let action = if left == 0 || rng.chance(1, period) {
            kv::Action::Get(Some(value.clone()))
        } else if rng.chance(1, 2 * period) {
            value.clone_from(&text);
            kv::Action::Put(text)
        } else {
            value += &text;
            kv::Action::Append(text)
        };
        kv::Op { key: String::new(), action }
    })
}

#[test]
fn a_set_gets_the_verdicts_of_the_search() {
    compare(set::Set, |rng, count| {
        let repeats = pick(rng, &[1, 2]);
        set_history(rng, count, 2, repeats)
    });
}

#[test]
fn a_queue_gets_the_verdicts_of_the_search() {
    compare(queue::Ordered, |rng, count| queue_history(rng, count, 4));
}

#[test]
fn strings_get_the_verdicts_of_the_search() {
    compare(kv::Strings, |rng, count| string_history(rng, count, 3, |rng, _| pick(rng, &["", "a", "b", "ab"]).into()));
}

#[test]
fn a_queue_with_a_repeated_item_is_left_to_the_search() {
    use queue::Op::{Dequeue, Enqueue};
    let ops = [Enqueue(1), Enqueue(1), Dequeue(Some(1)), Dequeue(Some(1)), Dequeue(Some(1))];
    let calls =
        Vec::from_iter(ops.into_iter().zip(0..).map(|(op, at)| Call { op, invoked: 2 * at, returned: Some(2 * at) }));
    assert_eq!(check(&queue::Ordered, &calls[..4], 100), Ok(()));
    assert_matches!(check(&queue::Ordered, &calls, 100), Err(Failure::NotLinearizable(_)));
}

#[test]
fn long_histories_take_few_steps_per_call_and_show_a_late_violation() {
    const CALLS: usize = 5000;
    fn decide<S: Spec<Op: Clone>>(spec: &S, mut calls: Vec<Call<S::Op>>, impossible: S::Op) {
        let steps = 100 * CALLS as u64;
        assert_eq!(check(spec, &calls, steps), Ok(()));
        calls.push(Call { op: impossible, invoked: u64::MAX - 2, returned: Some(u64::MAX - 1) });
        assert_matches!(check(spec, &calls, steps), Err(Failure::NotLinearizable(found)) if found.stuck == CALLS);
    }
    let rng = &mut Rng::new(1);
    decide(&set::Set, set_history(rng, CALLS, 1000, 1), set::Op::Read(BTreeSet::new()));
    decide(&queue::Ordered, queue_history(rng, CALLS, 20), queue::Op::Dequeue(Some(-1)));
    let get = kv::Op { key: String::new(), action: kv::Action::Get(Some("never".into())) };
    decide(&kv::Strings, string_history(rng, CALLS, 1000, |_, number| format!("{number},")), get);
}
