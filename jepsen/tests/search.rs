//! The search for a linearization, compared with trying every order.

use proptest::prelude::*;
use quorate_jepsen::linearize::register::{Op, Register};
use quorate_jepsen::linearize::{Call, Failure, check, kv, shorten};

fn is_linearizable(state: Option<i64>, calls: &[Call<Op>]) -> bool {
    let Some(first_return) = calls.iter().filter_map(|call| call.returned).min() else { return true };
    (0..calls.len()).filter(|next| calls[*next].invoked <= first_return).any(|next| {
        let mut rest = calls.to_vec();
        match rest.remove(next).op {
            Op::Read(found) => found == state && is_linearizable(state, &rest),
            Op::Write(value) => is_linearizable(Some(value), &rest),
            Op::Cas { from, to, held } if state == Some(from) => {
                held != Some(false) && is_linearizable(Some(to), &rest)
            }
            Op::Cas { held, .. } => held != Some(true) && is_linearizable(state, &rest),
        }
    })
}

fn any_call() -> impl Strategy<Value = Call<Op>> {
    let op = prop_oneof![
        3 => (0..2_i64).prop_map(Op::Write),
        2 => (0..2_i64).prop_map(|value| Op::Read(Some(value))),
        1 => (0..2_i64, 0..2_i64, any::<bool>()).prop_map(|(from, to, held)| Op::Cas { from, to, held: Some(held) }),
    ];
    (op, 0..12_u64, prop::option::weighted(0.6, 0..6_u64)).prop_map(|(op, invoked, took)| Call {
        op,
        invoked,
        returned: took.map(|took| invoked + took),
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(20_000))]

    #[test]
    fn verdicts_and_counterexamples_are_right(calls in prop::collection::vec(any_call(), 0..8)) {
        let verdict = check(&Register, &calls, u64::MAX);
        prop_assert_eq!(verdict.is_ok(), is_linearizable(None, &calls));
        if let Err(Failure::NotLinearizable(found)) = verdict {
            let fewer: Vec<_> = shorten(&Register, &calls, &found, u64::MAX).iter().map(|at| calls[*at].clone()).collect();
            prop_assert!(!is_linearizable(None, &fewer), "{:?}", fewer);
        }
    }
}

fn answered<O>((op, invoked, returned): (O, u64, u64)) -> Call<O> {
    Call { op, invoked, returned: Some(returned) }
}

#[test]
fn a_write_of_what_is_there_may_take_effect_after_another_write() {
    let calls = [(Op::Write(1), 0, 1), (Op::Write(1), 2, 5), (Op::Write(2), 3, 4), (Op::Read(Some(1)), 6, 7)];
    assert_eq!(check(&Register, &calls.map(answered), 1000), Ok(()));

    let op = |action| kv::Op { key: String::new(), action };
    let (put, get) = (|value: &str| op(kv::Action::Put(value.into())), op(kv::Action::Get(Some("a".into()))));
    let calls = [(put("a"), 0, 1), (put("a"), 2, 5), (put("b"), 3, 4), (get, 6, 7)];
    assert_eq!(check(&kv::Strings, &calls.map(answered), 1000), Ok(()));
}

#[test]
fn a_counterexample_has_only_the_reads_that_it_needs() {
    let read = |value, at| (Op::Read(Some(value)), at, at + 1);
    let calls =
        [(Op::Write(1), 0, 1), read(1, 2), (Op::Write(2), 4, 20), read(2, 5), read(2, 7), read(1, 9), read(2, 11)];
    let calls = calls.map(answered);
    let Err(Failure::NotLinearizable(found)) = check(&Register, &calls, 1000) else { panic!("2 came and went") };
    assert_eq!(shorten(&Register, &calls, &found, 1000), [0, 2, 4, 5]);
}
