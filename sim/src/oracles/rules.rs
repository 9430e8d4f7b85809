//! `rules`: each step of a member follows the protocol. `docs/internals/rules.md` gives an overview.
//!
//! A broken rule often harms clients only after a rare coincidence, or only delays them. This oracle needs neither,
//! because it compares the outputs of each step with the member's earlier inputs and outputs. All times are on the
//! member's own clock, so the rules hold under every fault.
//!
//! A rule that is stated with [`require`] is a contradiction if it is broken. Use [`Policies::expect`] only for a deadline, or
//! for a policy on which no guarantee depends. A step that misses one of those is a suspicion, and all rules are still checked.
//!
//! If a Raft timer and a message share a step, the rules for granting votes and adopting terms skip that step.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_core::replica::io::Input;
use quorate_core::replica::observer::{Observation, Observer};
use quorate_core::replica::{PeerMessage, Replica};
use quorate_core::rng::Rng;
use quorate_core::store::LeaseRecord;
use quorate_core::{Instant, LogIndex};

use super::evidence::Clue;
use super::reference::Reference;
use super::{Class, Oracle, Verdict};
use crate::devices::name::Name;
use crate::env::member::{BrokenRule, Process};

mod calls;
mod lifecycle;
mod raft;
mod replica;

pub(super) use raft::size;

/// The most characters of an input or of a list of outputs that a violation shows.
const SHOWN_MAX: usize = 600;

/// A member's decisions about calls are checked at least once in this many entries. The first entries are checked more
/// often, because a shrunk run has only a few.
const CALLS_CHECKED_EVERY: u64 = 64;

static IS_IGNORED: AtomicBool = AtomicBool::new(false);

/// Switches this oracle off for the whole process, so that a test can show what the other oracles detect.
#[cfg(all(test, feature = "mutants"))]
pub(crate) fn ignore_rules() {
    IS_IGNORED.store(true, Ordering::Relaxed);
}

/// The result of checking a step. The error is the rule that the step breaks.
type Check = Result<(), &'static str>;

fn require(holds: bool, rule: &'static str) -> Check {
    if holds { Ok(()) } else { Err(rule) }
}

fn abridged(value: &impl Debug) -> String {
    let text = format!("{value:?}");
    let ellipsis = (text.chars().count() > SHOWN_MAX).then_some('…');
    text.chars().take(SHOWN_MAX).chain(ellipsis).collect()
}

/// The first deadline or policy that a step has missed.
#[derive(Debug, Default)]
pub(crate) struct Policies(OnceCell<&'static str>);

impl Policies {
    fn expect(&self, holds: bool, rule: &'static str) {
        if !holds {
            self.0.get_or_init(|| rule);
        }
    }

    /// Returns the rule that `check` has found broken, or else the missed policy. `describe` adds the circumstances.
    fn judge(&self, check: Check, describe: impl FnOnce(&str) -> String) -> Result<(), Breach> {
        match (check, self.0.get()) {
            (Err(rule), _) => Err(Breach { class: Class::Contradiction, text: describe(rule) }),
            (Ok(()), Some(rule)) => Err(Breach { class: Class::Suspicion, text: describe(rule) }),
            (Ok(()), None) => Ok(()),
        }
    }
}

/// A broken rule, with its circumstances.
#[derive(Debug)]
pub(crate) struct Breach {
    class: Class,
    text: String,
}

fn report(member: usize, class: Class, rule: &str) -> Verdict {
    if IS_IGNORED.load(Ordering::Relaxed) {
        return Ok(());
    }
    Err(Oracle::Rules
        .violation(format!("{member} breaks the rule that {rule}", member = Name(member)))
        .with_class(class)
        .involving([Clue::Member(member)]))
}

fn verdict(member: usize, check: Check) -> Verdict {
    check.or_else(|rule| report(member, Class::Contradiction, rule))
}

/// Checks the rules that apply between turns, and reports those that a step has broken.
#[derive(Debug, Default)]
pub(crate) struct Rules {
    lifecycles: BTreeMap<usize, lifecycle::Lifecycle>,
    /// The first member that publishes this index has its decisions about calls checked.
    next_calls: LogIndex,
}

impl Rules {
    pub(crate) fn observe_start(&mut self, member: usize) {
        self.lifecycles.remove(&member);
    }

    /// Checks a turn of the driver that ran at time `now` of the member's clock.
    pub(crate) fn check_turn(&mut self, member: usize, now: Instant, process: &Process) -> Verdict {
        let policies = Policies::default();
        verdict(member, self.lifecycles.entry(member).or_default().check(now, process, &policies))?;
        process.broken_rule.check(member)?;
        policies.0.get().map_or(Ok(()), |rule| report(member, Class::Suspicion, rule))
    }

    /// Checks the decisions that follow from a published state that has not diverged.
    pub(crate) fn check_published(
        &mut self,
        member: usize,
        process: &Process,
        reference: Option<&Reference>,
    ) -> Verdict {
        let (state, applied) = (process.server_state(), process.published().applied);
        if applied < self.next_calls || process.is_learner() || state.status.is_diverged || process.withholds_data() {
            return Ok(());
        }
        self.next_calls = LogIndex(applied.0 + (applied.0 / 8).clamp(1, CALLS_CHECKED_EVERY));
        let rng = &mut Rng::new(process.published().hash);
        let check = if state.view.auth().is_enabled() {
            reference.map_or(Ok(()), |reference| calls::check_permissions(state.view, reference, applied, rng))
        } else {
            calls::check_admission(&state, rng)
        };
        verdict(member, check)
    }
}

/// Checks a process whose applier has just installed the snapshot at `index`, and may have applied later entries.
pub(crate) fn check_restored(member: usize, process: &Process, index: LogIndex) -> Verdict {
    let published = process.published();
    let sessions = published.sessions.lock().expect("no holder panics").len() as u64;
    verdict(member, require(index.0 + sessions <= published.applied.0, "a snapshot closes all sessions"))
}

impl BrokenRule {
    /// Returns the broken rule as a violation by `member`.
    pub(crate) fn check(&self, member: usize) -> Verdict {
        match (self.unsafe_step.get(), self.missed_policy.get()) {
            (Some(rule), _) => report(member, Class::Contradiction, rule),
            (None, Some(rule)) => report(member, Class::Suspicion, rule),
            (None, None) => Ok(()),
        }
    }

    /// Starts to check a replica that has taken no step yet. `leases` are those of its applied state.
    pub(crate) fn attach(replica: &mut Replica, leases: &[LeaseRecord]) -> Self {
        let broken = Self::default();
        let mut raft = raft::RaftRules::new(replica.raft(), replica.config().raft.clone(), replica.applied_index());
        raft.assume_committed(replica::etcd::implied_commit(replica));
        let rules = Some((raft, replica::ReplicaRules::new(replica, leases)));
        if !IS_IGNORED.load(Ordering::Relaxed) {
            replica.set_observer(Box::new(Checker { rules, broken: broken.clone() }));
        }
        broken
    }
}

#[derive(Debug)]
struct Checker {
    /// `None` after a contradiction.
    rules: Option<(raft::RaftRules, replica::ReplicaRules)>,
    broken: BrokenRule,
}

impl Observer for Checker {
    fn observe(&mut self, now: Instant, member: &Replica, observation: Observation<'_>) {
        let Some((raft, replica)) = &mut self.rules else { return };
        let result = match observation {
            Observation::Input(input) => {
                if let Input::Receive { from, message: PeerMessage::Offer { offer, .. } } = *input
                    && offer.boot_id == member.config().boot_id
                {
                    raft.observe_offer(member.raft(), from, offer);
                }
                return replica.begin(now, member, input);
            }
            Observation::Offered { to, offer, answers_read } => {
                raft.check_offer(member.raft(), to, offer, answers_read).map_err(|rule| Breach {
                    class: Class::Contradiction,
                    text: format!("{rule}\n  state: {:?}\n  output: to {to:?}: {offer:?}", member.raft().status()),
                })
            }
            Observation::Polled { read, index } => return replica.reads.confirm(read, index),
            Observation::BallotsLate => return replica.reads.observe_late_ballots(),
            Observation::LeaderStreamOpened => return replica.observe_reconnection(),
            Observation::RaftInput(input) => return raft.begin(now, member.raft(), input, replica.context(member)),
            Observation::RaftOutputs(outputs) => raft
                .finish(member.raft(), outputs, |step| replica.check_raft_step(member, step))
                .and_then(|()| raft.try_rare_inputs(now, member.raft())),
            Observation::Outputs(outputs) => replica.finish(now, member, outputs),
        };
        match result {
            Ok(()) => {}
            Err(Breach { class: Class::Suspicion, text }) => _ = self.broken.missed_policy.set(text),
            Err(Breach { class: Class::Contradiction | Class::MissedExpectation, text }) => {
                _ = self.broken.unsafe_step.set(text);
                self.rules = None;
            }
        }
    }
}
