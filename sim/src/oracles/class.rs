//! What a violation proves, and the record that lets a run continue after a violation that proves nothing.

use std::cell::RefCell;
use std::error::Error;
use std::fmt;

use super::{Oracle, Verdict, Violation};
use crate::devices::time::Nanos;

/// What a [`Violation`] proves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Class {
    /// The run is wrong at any speed. Clients saw something impossible, data was lost, a member took an unsafe step or
    /// panicked, or the cluster never recovered although the faults and the load had ended.
    Contradiction,
    /// A member missed a deadline, or differed from the model of a policy. The deadline or the model may be wrong.
    Suspicion,
    /// The cluster exceeded a bound in an `expect` line of its scenario.
    MissedExpectation,
}

impl Class {
    /// Returns one sentence that explains the class.
    #[must_use]
    pub fn meaning(self) -> &'static str {
        match self {
            Self::Contradiction => "This is wrong at any speed.",
            Self::Suspicion => {
                "A member missed a deadline or differed from the model of a policy, which does not prove a bug."
            }
            Self::MissedExpectation => {
                "The cluster exceeded a bound that the scenario sets, which does not prove a bug."
            }
        }
    }
}

impl fmt::Display for Class {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Contradiction => "contradiction",
            Self::Suspicion => "suspicion",
            Self::MissedExpectation => "missed expectation",
        })
    }
}

impl Oracle {
    /// Returns a violation of this oracle's promise that is only a [suspicion](Class::Suspicion).
    pub(crate) fn suspicion(self, text: impl Into<String>) -> Violation {
        self.violation(text).with_class(Class::Suspicion)
    }
}

impl Violation {
    /// Returns what the violation proves.
    #[must_use]
    pub fn class(&self) -> Class {
        self.class
    }

    /// Returns what happened.
    #[must_use]
    pub fn description(&self) -> &str {
        &self.text
    }

    pub(crate) fn with_class(self, class: Class) -> Self {
        Self { class, ..self }
    }

    /// Returns the same violation with another description, which `describe` derives from the present one.
    pub(crate) fn redescribed(self, describe: impl FnOnce(&str) -> String) -> Self {
        Self { text: describe(&self.text), ..self }
    }
}

/// The error of a test's check of a deadline or a policy. Any other error of a test is a contradiction.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Suspicion(pub(crate) String);

impl Class {
    /// Returns the class of a test's error.
    pub(crate) fn of(error: &(dyn Error + 'static)) -> Self {
        if error.is::<Suspicion>() { Self::Suspicion } else { Self::Contradiction }
    }

    /// Returns a test's error of this class.
    pub(crate) fn error(self, text: String) -> Box<dyn Error> {
        match self {
            Self::Contradiction | Self::MissedExpectation => text.into(),
            Self::Suspicion => Suspicion(text).into(),
        }
    }
}

/// The violations after which a run continues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Tolerance {
    /// Each violation stops the run, because another program drives it and expects the error at once.
    #[default]
    None,
    /// The run continues after a suspicion, and reports the first one unless it finds a contradiction.
    Suspicions,
    /// The members do not sync, so no check of their internals applies. The run ignores what these checks find.
    Internals,
}

/// The first suspicion of a run. Recording needs no `&mut`, so a check can borrow other oracles meanwhile.
#[derive(Debug, Default)]
pub(crate) struct Suspicions {
    pub(crate) tolerance: Tolerance,
    /// The suspicion, and its time once [`Suspicions::take_new`] has returned it.
    first: RefCell<Option<(Violation, Option<Nanos>)>>,
}

impl Suspicions {
    /// Returns `verdict`, unless the run continues after it.
    ///
    /// Pass only the verdict of a check that leaves its oracle consistent when it fails. Otherwise a false suspicion
    /// could lead to a false contradiction.
    pub(crate) fn tolerate(&self, verdict: Verdict) -> Verdict {
        match (verdict, self.tolerance) {
            (Err(_), Tolerance::Internals) => Ok(()),
            (Err(violation), Tolerance::Suspicions) if violation.class() == Class::Suspicion => {
                self.first.borrow_mut().get_or_insert((violation, None));
                Ok(())
            }
            (verdict, _) => verdict,
        }
    }

    /// Returns the `verdict` of a check of internals that cannot continue after a violation, unless no such check applies.
    pub(crate) fn of_internals(&self, verdict: Verdict) -> Verdict {
        if self.tolerance == Tolerance::Internals { Ok(()) } else { verdict }
    }

    /// Records `suspicion` if the run continues after it, and otherwise returns it as an error.
    pub(crate) fn raise(&self, suspicion: Violation) -> Verdict {
        self.tolerate(Err(suspicion))
    }

    /// Whether the run has continued after a suspicion.
    pub(crate) fn has_any(&self) -> bool {
        self.first.borrow().is_some()
    }

    /// Returns the first suspicion if it is new, and records `now` as its time.
    pub(crate) fn take_new(&mut self, now: Nanos) -> Option<&Violation> {
        let (violation, at) = self.first.get_mut().as_mut().filter(|(_, at)| at.is_none())?;
        *at = Some(now);
        Some(violation)
    }

    /// Returns the violation that a run reports if it has ended with `verdict` at this time. That is its contradiction,
    /// or else its first suspicion.
    pub(crate) fn conclude(&mut self, verdict: Verdict, now: Nanos) -> Option<(Violation, Nanos)> {
        let first = self.first.get_mut().take().map(|(violation, at)| (violation, at.unwrap_or(now)));
        match verdict {
            Err(violation) if violation.class() == Class::Contradiction || first.is_none() => Some((violation, now)),
            _ => first,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_class_belongs_to_the_violation_and_survives_a_new_description() {
        let late = Oracle::Watch.suspicion("late").redescribed(|text| format!("in a drill: {text}"));
        assert_eq!((late.class(), late.to_string().as_str()), (Class::Suspicion, "watch: in a drill: late"));
        assert_eq!(Oracle::Watch.violation("a gap").class(), Class::Contradiction);
    }

    #[test]
    fn a_run_reports_its_contradiction_or_else_its_first_suspicion() {
        let (first, second) = (Oracle::Rules.suspicion("first"), Oracle::Idle.suspicion("second"));
        let contradiction = Oracle::History.violation("lost");
        let conclude = |verdict: Verdict| {
            let mut suspicions = Suspicions { tolerance: Tolerance::Suspicions, ..Suspicions::default() };
            assert_eq!((suspicions.raise(first.clone()), suspicions.take_new(1)), (Ok(()), Some(&first)));
            assert_eq!((suspicions.raise(second.clone()), suspicions.take_new(2)), (Ok(()), None));
            assert_eq!(suspicions.raise(contradiction.clone()), Err(contradiction.clone()));
            suspicions.conclude(verdict, 3)
        };
        assert_eq!(conclude(Ok(())), Some((first.clone(), 1)));
        assert_eq!(conclude(Err(second.clone())), Some((first.clone(), 1)));
        assert_eq!(conclude(Err(contradiction.clone())), Some((contradiction.clone(), 3)));
        assert_eq!(Suspicions::default().raise(first.clone()), Err(first));
    }
}
