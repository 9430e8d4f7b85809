//! The table of the *kinds* of runs. A kind turns a seed into a [`Report`]. `quorate-sim --list` prints the table.

use std::convert::identity;
use std::sync::LazyLock;

use super::disasters::{self, Disaster};
use super::report::{Recording, Report};
use super::{failover, liveness};
use crate::components::Body::Plain;
use crate::components::{COMPONENTS, Test};
use crate::oracles::Verdict;
use crate::oracles::panics::{catch_panic, on_own_thread};
use crate::plan::scheduler::Scheduler;
use crate::plan::swarm::{self, Choices, Setup};

/// The group of the kinds that simulate a whole cluster.
const RUNS: &str = "runs";
/// The word that selects the tests of all components.
const COMPONENT_TESTS: &str = "components";

/// The mean CPU time of each kind in microseconds. A table keeps the side runs of a seed the same on every machine. To renew
/// a line, copy it from the `counters.txt` of `quorate-sim search KIND --seeds 0..20 --jobs 1`, with a release build.
const COSTS: &str = include_str!("side_runs/costs.txt");

/// The kinds that simulate a whole cluster, each with its name and its description.
const CLUSTERS: &[(&str, Body, &str)] = &[
    (
        "main",
        Body::Planned { setup_seed: identity, choices: identity },
        "A cluster keeps all guarantees under the workload and the faults that the seed chooses.",
    ),
    ("liveness", Body::Driven(liveness::run), "Each service makes progress while faults stay, such as a hung disk."),
    (
        "migration",
        Body::Planned { setup_seed: identity, choices: |_| Choices::migration() },
        "Model etcd members migrate to Quorate under load, or begin a migration and go back.",
    ),
    (
        "failover",
        Body::Planned { setup_seed: failover::main_seed, choices: identity },
        "quoratectl and the proxies keep working while a minority of the members stays broken.",
    ),
    (
        "space",
        Body::Planned { setup_seed: identity, choices: |choices| Choices { has_small_disks: true, ..choices } },
        "Members protect their small disks from writes and slow backups.",
    ),
    (
        "archive",
        Body::Planned { setup_seed: swarm::archive::nth_seed, choices: identity },
        "Each state that an archive advertises restores correctly, under faults of the storage and the members.",
    ),
    (
        "online-restore",
        Body::Planned { setup_seed: swarm::restores::nth_seed, choices: identity },
        "A backup replaces the data of a running cluster atomically, or founds a cluster that replaces a lost one.",
    ),
];

/// The tests that take too long to be side runs.
const LONG_TESTS: &[Test] = tests! {
    /// For a year with wrong clocks and a faulty storage, an archive has bounded costs, and each time is right or refused.
    "year" => Plain(|rng| crate::components::archive::run(365, rng)),
};

static KINDS: LazyLock<Vec<Kind>> = LazyLock::new(|| {
    let clusters = CLUSTERS.iter().map(|(name, body, about)| Kind::new(RUNS, name, about, *body));
    let groups = [(RUNS, LONG_TESTS)].into_iter().chain(COMPONENTS.iter().copied());
    let tests = groups
        .flat_map(|(group, tests)| tests.iter().map(move |it| Kind::new(group, it.name, it.about, Body::Test(it))));
    let disasters = disasters::TRIALS.iter().map(|it| Kind::new("disasters", it.name, it.about, Body::Disaster(it)));
    clusters.chain(tests).chain(disasters).collect()
});

/// A row of the table.
pub(crate) struct Kind {
    /// The component that the kind tests, or `runs` or `disasters`.
    pub(crate) group: &'static str,
    pub(crate) name: &'static str,
    /// One sentence that says what the kind checks.
    pub(crate) about: &'static str,
    /// The mean CPU time of a run, if it has been measured.
    pub(crate) cost_micros: Option<u64>,
    body: Body,
}

#[derive(Clone, Copy)]
enum Body {
    /// Generates a [`Setup`] and simulates it, so the run has a schedule that can be edited and shrunk.
    Planned {
        setup_seed: fn(u64) -> u64,
        choices: fn(Choices) -> Choices,
    },
    /// Drives a simulated cluster from the outside.
    Driven(fn(u64, Recording) -> Report),
    Test(&'static Test),
    Disaster(&'static Test<Disaster>),
}

impl PartialEq for Kind {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Kind {
    fn new(group: &'static str, name: &'static str, about: &'static str, body: Body) -> Self {
        let cost_micros = COSTS.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
        Self { group, name, about: about.trim(), cost_micros, body }
    }

    pub(crate) fn is_main(&self) -> bool {
        self == main()
    }

    /// Whether the kind tests one component, without a cluster.
    pub(crate) fn is_component_test(&self) -> bool {
        COMPONENTS.iter().any(|(component, _)| *component == self.group)
    }

    /// Whether a run has events, and therefore a trace hash, a log and a timeline.
    pub(crate) fn has_trace(&self) -> bool {
        matches!(self.body, Body::Planned { .. } | Body::Driven(_))
    }

    /// Returns the arguments of [`Setup::generate`] for `seed`, or `None` if the kind has no schedule.
    pub(crate) fn inputs(&self, seed: u64, chosen: Choices) -> Option<(u64, Choices)> {
        let Body::Planned { setup_seed, choices } = self.body else { return None };
        Some((setup_seed(seed), choices(chosen)))
    }

    /// Runs `seed`, which makes all choices. A cluster runs on [`Scheduler::Queue`].
    pub(crate) fn run(&self, seed: u64, recording: Recording) -> Report {
        match self.body {
            Body::Planned { setup_seed, choices } => {
                Scheduler::Queue.run_recorded(Setup::generate(setup_seed(seed), choices(Choices::default())), recording)
            }
            Body::Driven(run) => run(seed, recording),
            Body::Test(test) => run_test(seed, move || test.run(seed)),
            Body::Disaster(trial) => run_test(seed, move || disasters::run_alone(trial, seed)),
        }
    }
}

fn run_test(seed: u64, test: impl FnOnce() -> Verdict + Send + 'static) -> Report {
    let violation = on_own_thread(|| catch_panic(test)).err();
    Report { seed, violation: violation.map(|violation| (violation, 0)), ..Report::default() }
}

/// Returns all kinds, group by group.
pub(crate) fn all() -> impl Iterator<Item = &'static Kind> {
    KINDS.iter()
}

/// Returns the kind with this name.
///
/// # Panics
/// There is no such kind.
pub(crate) fn named(name: &str) -> &'static Kind {
    all().find(|kind| kind.name == name).expect("the table has this kind")
}

pub(crate) fn main() -> &'static Kind {
    named("main")
}

/// Returns the kinds that `words` select. A word is the name of a kind, or else a group or the beginning of names.
pub(crate) fn select(words: &[String]) -> Result<Vec<&'static Kind>, String> {
    let selects = |word: &str, kind: &Kind| match word {
        _ if all().any(|kind| kind.name == word) => kind.name == word,
        COMPONENT_TESTS => kind.is_component_test(),
        _ => kind.group == word || (word.contains('/') && kind.name.starts_with(word)),
    };
    if let Some(unknown) = words.iter().find(|word| !all().any(|kind| selects(word, kind))) {
        let kinds = Vec::from_iter(CLUSTERS.iter().map(|(name, ..)| *name)).join(", ");
        return Err(format!(
            "{unknown:?} is not a kind of run. Name {kinds}, {COMPONENT_TESTS}, or a group or a test from `--list`. For \
             seeds, write `--seeds A..B`"
        ));
    }
    Ok(all().filter(|kind| words.iter().any(|word| selects(word, kind))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(words: &[&str]) -> Vec<&'static str> {
        let words = Vec::from_iter(words.iter().map(|word| word.to_string()));
        select(&words).unwrap().iter().map(|kind| kind.name).collect()
    }

    #[test]
    fn each_name_selects_only_its_own_kind() {
        for kind in all() {
            assert_eq!(names(&[kind.name]), [kind.name]);
            assert!(all().all(|other| other.group != kind.name), "{} is also a group", kind.name);
            assert!(kind.about.ends_with('.'), "{} is not described by a sentence", kind.name);
        }
    }

    #[test]
    fn a_group_or_a_beginning_selects_each_of_its_kinds_once() {
        assert_eq!(names(&["budget/le", "budget/leaks"]), ["budget/leaks", "budget/leases"]);
        assert_eq!(names(&["disasters"]).len(), disasters::TRIALS.len());
        assert_eq!(names(&["components"]).len(), COMPONENTS.iter().map(|(_, tests)| tests.len()).sum::<usize>());
    }
}
