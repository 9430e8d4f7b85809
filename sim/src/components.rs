//! Component tests, which run one part of a member on generated inputs, without a cluster or an event queue.
//!
//! In the main run, few queues reach their limits, and a store has few keys. A component test reaches such situations.
//! It compares the component with an independent model, or states one of its promises, because a test that copies the
//! product's formula agrees with a wrong rule. `cargo test` runs each test with a few seeds, and `quorate-sim` with any
//! number of them:
//!
//! ```sh
//! quorate-sim search components --seeds 0..1000   # all component tests
//! quorate-sim search store --minutes 1            # the tests of one component
//! quorate-sim --seed 7 log                        # one test with one seed
//! ```
//!
//! To add a test, add it to `TESTS` in the file of its component. Search it with a release build, and copy its line
//! from `counters.txt` to `modes/side_runs/costs.txt`. A failure is a contradiction, unless the check uses
//! `suspect_unless!` or the table marks the whole test as a `policy`.

use std::fmt::{Debug, Display};

use quorate_core::rng::Rng;

use self::standalone::Standalone;
use crate::devices::name::Roster;
use crate::oracles::panics::catch_panic;
use crate::oracles::{Class, Oracle, Verdict, Violation};
pub(crate) use crate::plan::draw::below;
use crate::plan::swarm::named_stream;

/// Fails the test with this message unless the condition holds.
macro_rules! require {
    ($condition:expr, $($message:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err(format!($($message)+).into());
        }
    };
}

/// Fails the test with a mere suspicion unless the condition holds. Use it only for a deadline or the model of a policy.
macro_rules! suspect_unless {
    ($condition:expr, $($message:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err($crate::oracles::class::Suspicion(format!($($message)+)).into());
        }
    };
}

/// Fails the test unless `found` equals `expected`. `what` is a format string.
macro_rules! same {
    ($what:literal, $found:expr, $expected:expr) => {
        match ($found, $expected) {
            (found, expected) if found == expected => {}
            (found, expected) => {
                return Err($crate::components::difference(&format_args!($what), &found, &expected).into());
            }
        }
    };
}

/// Builds a table of [`Test`]s. The comment above an entry is its description in the manual. Write `"name": policy` to
/// set [`Test::is_policy`].
macro_rules! tests {
    (@flag) => { false };
    (@flag policy) => { true };
    ($($(#[doc = $about:literal])* $name:literal $(: $policy:ident)? => $body:expr,)*) => {
        &[$($crate::components::Test {
            name: $name,
            about: concat!($($about),*),
            is_policy: tests!(@flag $($policy)?),
            body: $body,
        },)*]
    };
}

pub(crate) mod archive;
mod budget;
pub(crate) mod explore;
pub(crate) mod in_memory;
pub(crate) mod member;
mod proxy;
mod raft;
mod replica;
mod standalone;
pub(crate) mod store;
mod v2;
mod watch;

/// Each component, with its tests.
pub(crate) const COMPONENTS: &[(&str, &[Test])] = &[
    ("raft", raft::TESTS),
    ("replica", replica::TESTS),
    ("store", store::TESTS),
    ("watch", watch::TESTS),
    ("member", member::TESTS),
    ("budget", budget::TESTS),
    ("proxy", proxy::TESTS),
    ("v2", v2::TESTS),
];

/// The result of a test, or of one of its steps. Any error is a violation.
pub(crate) type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// A test that `quorate-sim` can select.
pub(crate) struct Test<B = Body> {
    pub(crate) name: &'static str,
    /// One sentence that says what the test checks.
    pub(crate) about: &'static str,
    /// Whether the test checks nothing but deadlines and policies, so that each failure is only a suspicion.
    pub(crate) is_policy: bool,
    pub(crate) body: B,
}

/// The code of a test.
#[derive(Clone, Copy)]
pub(crate) enum Body {
    /// Needs only random numbers.
    Plain(fn(&mut Rng) -> Outcome),
    /// Receives the request handlers of a leader with an empty store.
    OnStore(fn(Standalone, &mut Rng) -> Outcome),
    /// Receives the seed, for example to run a whole simulation.
    Seed(fn(u64) -> Verdict),
}

impl<B> Test<B> {
    /// Returns the violation that reports an error of this test.
    pub(crate) fn failure(&self, error: &(dyn std::error::Error + 'static)) -> Violation {
        let class = if self.is_policy { Class::Suspicion } else { Class::of(error) };
        Oracle::Standalone.violation(format!("trial {}: {error}", self.name)).with_class(class)
    }
}

impl Test {
    /// Runs the test with the inputs of `seed`.
    pub(crate) fn run(&self, seed: u64) -> Verdict {
        let rng = &mut named_stream(seed, self.name);
        let failure = |error: Box<dyn std::error::Error>| self.failure(&*error);
        let verdict = catch_panic(|| match self.body {
            Body::Plain(test) => test(rng).map_err(failure),
            Body::OnStore(test) => test(Standalone::new(), rng).map_err(failure),
            Body::Seed(test) => test(seed),
        });
        verdict.map_err(|violation| violation.redescribed(|text| Roster::default().rename(text)))
    }
}

/// Describes two values that differ. Long values are shown from shortly before their first difference.
pub(crate) fn difference(what: &dyn Display, found: &dyn Debug, expected: &dyn Debug) -> String {
    let (found, expected) = (format!("{found:?}"), format!("{expected:?}"));
    let skipped = found.chars().zip(expected.chars()).take_while(|(a, b)| a == b).count().saturating_sub(200);
    let excerpt = |text: &str| text.chars().skip(skipped).take(600).collect::<String>();
    format!("{:.2000}: found {}, expected {}", what.to_string(), excerpt(&found), excerpt(&expected))
}

/// Fails the test if the step `what` has failed.
fn succeeds<T>(what: &str, result: Result<T, impl Debug>) -> Outcome<T> {
    result.map_err(|error| format!("{what} fails: {error:?}").into())
}
