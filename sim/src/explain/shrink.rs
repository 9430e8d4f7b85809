//! Shrinks a failing run to fewer faults, fewer requests and a shorter duration that still fail the same oracle.
//!
//! The first step records the clients' actions ([`crate::plan::script`]) and the faults that were injected into
//! leaders. That turns the run into a list of independent events. Delta debugging (Zeller and Hildebrandt 2002) then
//! removes parts of the list, starting with large ones.
//!
//! Removing an event still changes the timing of members, disks and the network. Each candidate is therefore tried in
//! several variations ([`Setup::variation`]), and a variation that fails is kept. Shorter runs get more variations.
//!
//! The last step writes the run as a scenario, and tries that with other seeds. See `shrink/scenario.rs`.

use std::collections::BTreeSet;

use prost::Message as _;
use quorate_core::Revision;
use quorate_core::request::RangeRequest;
use quorate_jepsen::history::Op;
use quorate_member::rpc::Rpc;

use crate::devices::time::{MICRO, MILLI, Nanos, SECOND};
use crate::modes::report::{Recording, Report};
use crate::modes::run::cpu_seconds;
use crate::oracles::{Class, Oracle, Violation, missed_write};
use crate::plan::schedule::{AimedFault, Fault, ScheduledFault};
use crate::plan::scheduler::Scheduler;
use crate::plan::script::{ActionKind, ClientAction};
use crate::plan::swarm::{Knobs, Setup};
use crate::plan::workload::watcher::Watcher;
use crate::plan::{recorded, wire};

mod scenario;

use scenario::Scenario;

/// The shares of the CPU time by which the events, and then the settings, have been removed. The rest is for other seeds.
const EVENTS_SHARE: f64 = 0.6;
const SETTINGS_SHARE: f64 = 0.9;

/// Other seeds get at least this many CPU seconds, however short the search is.
const RECURRENCE_CPU_SECONDS: f64 = 5.0;

/// Variations in which each candidate is tried, by round.
const VARIATIONS: [u64; 5] = [1, 2, 5, 12, 30];

/// Variations in which each candidate is tried if the run has missed an expectation.
const MISS_VARIATIONS: u64 = 3;

/// A run with this many events gets no further round. It is easy to read, and the last rounds take the longest.
const EVENTS_ENOUGH: usize = 3;

/// The shortest duration of a run: a cluster needs some time to start.
const DURATION_MIN: Nanos = 2 * SECOND;

/// If at most this many writes are removed, the revisions in later events are lowered to match.
const LOWERED_MAX: usize = 8;

/// A failing run after shrinking.
#[derive(Clone, Debug)]
pub(crate) struct Shrunk {
    /// The smallest setup that still fails.
    pub setup: Setup,
    /// The violation, and the time at which it was detected.
    pub violation: (Violation, Nanos),
    /// The number of faults and client actions before.
    pub events_before: usize,
    /// The number of runs so far.
    pub runs: u64,
    /// The CPU time so far.
    pub cpu_seconds: f64,
    /// How many other seeds fail in the same way with the file, and how many were tried. It is known at the end.
    pub recurrence: Option<(u64, u64)>,
    /// The scenario from which the seed draws `setup`, once the events are removed.
    scenario: Option<Scenario>,
}

impl Shrunk {
    /// Returns the schedule file of the run.
    #[must_use]
    pub(crate) fn to_text(&self, scheduler: Scheduler) -> String {
        let ((violation, at), seed) = (&self.violation, self.setup.seed);
        let violation = violation.to_string().replace(['\n', '\r'], "\n# ");
        let mut text = format!("# Seed {seed} fails after {} ms: {violation}\n", at / MILLI);
        text.extend(
            self.recurrence.map(|(failed, tried)| format!("# {failed} of {tried} other seeds fail in the same way.\n")),
        );
        match &self.scenario {
            Some(scenario) => format!("{text}set scheduler={scheduler}\n{}", scenario.text()),
            None => text + &self.setup.to_text(Some(scheduler)),
        }
    }
}

impl Setup {
    /// Returns the number of faults and client actions.
    #[must_use]
    pub(crate) fn events(&self) -> usize {
        events(self).len()
    }
}

/// An event that can be left out.
#[derive(Clone, Debug, PartialEq)]
enum Event {
    Fault(Nanos, Fault),
    Aimed(AimedFault),
    Client(ClientAction),
}

impl Event {
    fn at(&self) -> Nanos {
        match self {
            Self::Fault(at, _) | Self::Aimed(AimedFault { at, .. }) => *at,
            Self::Client(action) => action.at,
        }
    }

    fn set_at(&mut self, at: Nanos) {
        match self {
            Self::Fault(own, _) | Self::Aimed(AimedFault { at: own, .. }) => *own = at,
            Self::Client(action) => action.at = at,
        }
    }

    /// Whether it probably creates a revision.
    fn writes(&self) -> bool {
        let Self::Client(ClientAction { kind: ActionKind::Request { rpc, .. }, .. }) = self else { return false };
        matches!(rpc, Rpc::Put | Rpc::DeleteRange | Rpc::Txn)
    }

    /// Lowers the revision that it names, if it names one.
    fn lower_revision(&mut self, by: u64) {
        let by = i64::try_from(by).expect("few changes");
        let lower = |revision: Revision| Revision((revision.0 - by).max(1));
        let Self::Client(ClientAction { kind, .. }) = self else { return };
        match kind {
            ActionKind::Request { rpc, bytes, .. } => {
                let op = match recorded::operation(*rpc, bytes) {
                    Some(Op::Compact(revision)) => Op::Compact(lower(revision)),
                    Some(Op::Range(range)) => Op::Range(RangeRequest { revision: range.revision.map(lower), ..range }),
                    _ => return,
                };
                *bytes = wire::encode(&op).1;
            }
            ActionKind::Watch { new, .. } | ActionKind::WatchMore { new } => {
                for create in new {
                    let mut watcher = Watcher::from_create(create.clone()).expect("a script is readable");
                    watcher.next = watcher.next.map(lower);
                    *create = watcher.create().encode_to_vec().into();
                }
            }
            ActionKind::CancelWatch { .. } | ActionKind::Progress => {}
        }
    }

    /// The groups of events that it belongs to. Each group can be left out as a whole.
    fn groups(&self) -> Vec<String> {
        match self {
            Self::Fault(_, fault) => {
                let name = fault.to_string();
                vec!["faults".into(), name.split(' ').next().unwrap_or_default().into()]
            }
            Self::Aimed(fault) => vec!["faults".into(), fault.name().into()],
            Self::Client(ClientAction { client, kind: ActionKind::Request { rpc, .. }, .. }) => {
                vec!["requests".into(), format!("client {client}"), format!("{rpc:?}")]
            }
            Self::Client(ClientAction { client, kind, .. }) => {
                let mut groups = vec!["watches".into(), format!("watcher {client}")];
                match kind {
                    ActionKind::CancelWatch { .. } => groups.push("cancels".into()),
                    ActionKind::Progress => groups.push("progress".into()),
                    _ => {}
                }
                groups
            }
        }
    }
}

fn events(setup: &Setup) -> Vec<Event> {
    let faults = setup.schedule.iter().map(|it| Event::Fault(it.at, it.fault));
    let client_actions = setup.script.iter().flat_map(|script| script.iter().cloned()).map(Event::Client);
    let aimed_faults = setup.aimed_faults.iter().cloned().map(Event::Aimed);
    let mut events: Vec<Event> = faults.chain(aimed_faults).chain(client_actions).collect();
    events.sort_by_key(Event::at);
    events
}

/// `setup` with these faults and client actions instead of its own.
fn with(setup: &Setup, events: &[Event]) -> Setup {
    let mut setup = setup.clone();
    (setup.schedule, setup.aimed_faults) = (Vec::new(), Vec::new());
    for event in events {
        match *event {
            Event::Fault(at, fault) => setup.schedule.push(ScheduledFault { at, fault }),
            Event::Aimed(ref fault) => setup.aimed_faults.push(fault.clone()),
            Event::Client(_) => {}
        }
    }
    if setup.script.is_some() {
        let client_actions = events
            .iter()
            .filter_map(|event| if let Event::Client(action) = event { Some(action.clone()) } else { None });
        setup.script = Some(client_actions.collect());
    }
    setup
}

/// `setup` with at most `gap_max` between two events; with `only`, just the gap before event number `only` is
/// shortened.
fn with_shorter_gaps(setup: &Setup, gap_max: Nanos, only: Option<usize>) -> Setup {
    let mut events = events(setup);
    let (mut before, mut saved) = (0, 0);
    let mut duration = setup.duration;
    for (n, event) in events.iter_mut().enumerate() {
        let (at, gap) = (event.at(), event.at() - before);
        if only.is_none_or(|only| only == n) {
            saved += gap.saturating_sub(gap_max);
        }
        before = at;
        event.set_at((at - saved) / MICRO * MICRO);
        // Clients continue during healing, but shorter gaps there do not shorten the time before it.
        if at <= setup.duration {
            duration = setup.duration - saved;
        }
    }
    with(setup, &events).changed(|it| it.duration = duration.max(DURATION_MIN))
}

/// `setup` with a recorded script. If leaders are disrupted or isolated, there is another candidate before it, in which
/// the faults that they suffered stand in the schedule.
fn with_script(scheduler: Scheduler, setup: &Setup) -> Vec<Setup> {
    let report = scheduler.run_recorded(setup.clone(), Recording { client_actions: true, ..Recording::default() });
    let scripted = setup.changed(|it| it.script = report.client_actions.map(Into::into));
    if report.leader_faults.is_empty() {
        return vec![scripted];
    }
    let mut explicit = scripted.clone();
    explicit.schedule.retain(|it| {
        !matches!(
            it.fault,
            Fault::DisruptLeaders { .. }
                | Fault::IsolateLeaders { .. }
                | Fault::DisruptTransitions { .. }
                | Fault::LagMembers { .. }
        )
    });
    explicit.schedule.extend(report.leader_faults.into_iter().filter(|fault| fault.at <= setup.duration));
    explicit.schedule.sort_by_key(|fault| fault.at);
    vec![explicit, scripted]
}

/// Identifies a kind of failure by its oracle, its class and, for an assertion, its source location. Shrinking keeps a missed
/// write, because it is easier to understand than other anomalies of a history.
pub(crate) fn signature(violation: &Violation) -> (&'static str, Class, Option<String>) {
    let place = match violation.kind() {
        Some(Oracle::Assertion) => {
            violation.text.lines().next().and_then(|line| line.rsplit_once('(')).map(|(_, at)| at.to_owned())
        }
        Some(Oracle::History) => violation.text.starts_with(missed_write::HEADLINE).then(String::new),
        _ => None,
    };
    (violation.oracle, violation.class(), place)
}

struct Search<'a> {
    scheduler: Scheduler,
    best: Shrunk,
    began: f64,
    /// The CPU seconds at which the current step ends.
    deadline: f64,
    /// In how many variations each candidate is tried.
    variations: u64,
    tell: &'a mut dyn FnMut(&Shrunk),
}

/// Shrinks `setup`, whose run on `scheduler` produced `report`, using at most about `cpu_seconds_max` of CPU time.
/// Calls `tell` after each successful step. Returns `None` if the run had no violation.
pub(crate) fn shrink(
    scheduler: Scheduler,
    setup: Setup,
    report: &Report,
    cpu_seconds_max: f64,
    tell: &mut dyn FnMut(&Shrunk),
) -> Option<Shrunk> {
    let violation = report.violation.clone()?;
    let began = cpu_seconds();
    let is_miss = violation.0.class() == Class::MissedExpectation;
    let scripted = if setup.script.is_some() || is_miss { vec![setup.clone()] } else { with_script(scheduler, &setup) };
    let events_before = scripted.first().map_or(0, |setup| events(setup).len());
    let best = Shrunk { setup, violation, events_before, runs: 1, cpu_seconds: 0.0, recurrence: None, scenario: None };
    let mut search = Search { scheduler, best, began, deadline: EVENTS_SHARE * cpu_seconds_max, variations: 8, tell };
    if is_miss {
        return Some(search.shrink_faults(cpu_seconds_max));
    }
    // If no scripted run fails, clients stay random and only faults are removed.
    let _ = scripted.iter().any(|scripted| search.fails(scripted));
    for variations in VARIATIONS {
        search.variations = variations;
        loop {
            let before = search.size();
            search.end_earlier();
            search.drop_groups();
            search.simplify_settings();
            search.drop_events();
            search.drop_clients();
            search.drop_admins();
            search.drop_contenders();
            search.drop_controllers();
            search.shorten_gaps();
            search.drop_watchers();
            search.drop_thresholds();
            if search.size() >= before || search.is_over() {
                break;
            }
        }
        if search.best.setup.script.is_some() && search.best.setup.events() <= EVENTS_ENOUGH {
            break;
        }
    }
    search.deadline = SETTINGS_SHARE * cpu_seconds_max;
    search.make_scenario();
    search.deadline = cpu_seconds_max.max(search.best.cpu_seconds + RECURRENCE_CPU_SECONDS);
    search.count_recurrence();
    Some(search.best)
}

impl Search<'_> {
    /// Shrinks a run that has missed an expectation. Only faults are removed, because other times, settings or clients would
    /// answer another question than the user's.
    fn shrink_faults(mut self, cpu_seconds_max: f64) -> Shrunk {
        self.variations = MISS_VARIATIONS;
        self.deadline = SETTINGS_SHARE * cpu_seconds_max;
        self.drop_events();
        self.make_plain_scenario();
        self.deadline = cpu_seconds_max.max(self.best.cpu_seconds + RECURRENCE_CPU_SECONDS);
        self.count_recurrence();
        self.best
    }

    fn is_over(&self) -> bool {
        self.best.cpu_seconds >= self.deadline
    }

    fn size(&self) -> (usize, usize, Nanos) {
        let Setup { script, clients, watchers, duration, .. } = &self.best.setup;
        let unscripted = if script.is_some() { 0 } else { clients + watchers };
        let setup = &self.best.setup;
        let never_scripted = setup.admins() + setup.contenders() + setup.controllers();
        (self.best.setup.events(), unscripted + never_scripted, *duration)
    }

    /// Returns whether `candidate` fails in the same way. If so, it becomes the best setup.
    fn fails(&mut self, candidate: &Setup) -> bool {
        for attempt in 0..self.variations {
            if self.is_over() {
                return false;
            }
            let variation = if attempt == 0 { candidate.variation } else { self.best.runs + 1 };
            let setup = candidate.changed(|it| it.variation = variation);
            if let Some(violation) = self.run(&setup) {
                (self.best.setup, self.best.violation) = (setup, violation);
                (self.tell)(&self.best);
                return true;
            }
        }
        false
    }

    /// Runs `setup`, and returns its violation if it is of the kind that is being shrunk.
    fn run(&mut self, setup: &Setup) -> Option<(Violation, Nanos)> {
        self.best.runs += 1;
        let violation = self.scheduler.run(setup.clone(), false).violation;
        self.best.cpu_seconds = cpu_seconds() - self.began;
        violation.filter(|(violation, _)| signature(violation) == signature(&self.best.violation.0))
    }

    /// The best setup with its first `count` events only, which ends soon after them.
    fn prefix(&self, count: usize) -> Setup {
        let events = events(&self.best.setup);
        let mut setup = with(&self.best.setup, &events[..count]);
        let last = events[..count].last().map_or(0, Event::at);
        setup.duration = ((last + SECOND) / MILLI * MILLI).max(DURATION_MIN).min(setup.duration);
        setup.clients_from = setup.clients_from.min(setup.duration);
        setup
    }

    /// Removes the end of the run. Nothing after the violation matters, and a shorter prefix often fails earlier.
    fn end_earlier(&mut self) {
        let at = self.best.violation.1;
        let until = |setup: &Setup| events(setup).iter().filter(|event| event.at() <= at).count();
        let (mut low, mut high) = (0, until(&self.best.setup));
        if self.best.setup.script.is_none() {
            // Clients without a script run until the end, so only events after the violation can be removed.
            let mut candidate = self.prefix(high);
            candidate.duration = ((at + SECOND) / MILLI * MILLI).max(DURATION_MIN).min(self.best.setup.duration);
            if candidate != self.best.setup {
                self.fails(&candidate);
            }
            return;
        }
        let whole = self.prefix(high);
        if whole != self.best.setup && !self.fails(&whole) {
            return;
        }
        while low < high && !self.is_over() {
            let middle = low + (high - low) / 2;
            if self.fails(&self.prefix(middle)) {
                high = middle;
            } else {
                low = middle + 1;
            }
        }
    }

    /// Leaves out all events of one kind or of one client.
    fn drop_groups(&mut self) {
        let groups: BTreeSet<String> = events(&self.best.setup).iter().flat_map(Event::groups).collect();
        for group in groups {
            let all = events(&self.best.setup);
            let rest: Vec<Event> = all.iter().filter(|event| !event.groups().contains(&group)).cloned().collect();
            if rest.len() < all.len() && !self.is_over() {
                self.fails(&with(&self.best.setup, &rest));
            }
        }
    }

    /// Leaves out parts of the list: first halves, last single events.
    fn drop_events(&mut self) {
        let mut size = events(&self.best.setup).len().div_ceil(2);
        while size > 0 && !self.is_over() {
            let mut end = events(&self.best.setup).len();
            let before = end;
            // From the end: later events depend on earlier ones.
            while end > 0 && !self.is_over() {
                let mut rest = events(&self.best.setup);
                let from = end.saturating_sub(size);
                let writes = rest.drain(from..end).filter(Event::writes).count();
                if !self.fails(&with(&self.best.setup, &rest)) && (1..=LOWERED_MAX).contains(&writes) {
                    // Later events that name a revision mean the same write, which has a lower revision now.
                    rest[from..].iter_mut().for_each(|event| event.lower_revision(writes as u64));
                    self.fails(&with(&self.best.setup, &rest));
                }
                end = from;
            }
            let after = events(&self.best.setup).len();
            if size == 1 && after == before {
                return;
            }
            size = if size == 1 { 1 } else { size.div_ceil(2).min(after.div_ceil(2)).max(1) };
        }
    }

    /// Changes settings so that rare events need fewer other events before them.
    fn simplify_settings(&mut self) {
        let knobs = self.best.setup.knobs;
        for simpler in [Knobs { catchup_entries: 1, ..knobs }, Knobs { flush_batches: 1, ..knobs }] {
            if simpler != self.best.setup.knobs {
                self.fails(&self.best.setup.changed(|it| it.knobs = simpler));
            }
        }
    }

    /// Returns the thresholds to the server's values: all at once, or else one by one.
    fn drop_thresholds(&mut self) {
        for only in [None].into_iter().chain(self.best.setup.thresholds.clone().into_iter().map(Some)) {
            let candidate =
                self.best.setup.changed(|it| it.thresholds.retain(|it| only.is_some_and(|only| only != *it)));
            if candidate != self.best.setup {
                self.fails(&candidate);
            }
        }
    }

    /// Tries fewer clients, if they have no script.
    fn drop_clients(&mut self) {
        if self.best.setup.script.is_some() {
            return;
        }
        for _ in 0..8 {
            let Setup { clients, watchers, .. } = self.best.setup;
            let fewer = [(clients / 2, watchers), (clients.saturating_sub(1), watchers), (clients, watchers / 2)];
            let smaller = fewer.into_iter().filter(|fewer| *fewer != (clients, watchers)).any(|(clients, watchers)| {
                let candidate = self.best.setup.changed(|it| (it.clients, it.watchers) = (clients, watchers));
                self.fails(&candidate)
            });
            if !smaller {
                return;
            }
        }
    }

    /// Tries fewer administrators. They have no script, since what they may do depends on the state of the cluster.
    fn drop_admins(&mut self) {
        for admins in [0, 1] {
            if self.best.setup.admins() > admins {
                let mut candidate = self.best.setup.clone();
                candidate.churn.iter_mut().for_each(|churn| churn.admins = admins);
                self.fails(&candidate);
            }
        }
    }

    /// Tries fewer contenders. They have no script, since what they do depends on who is before them in the queue.
    fn drop_contenders(&mut self) {
        for contenders in [0, 1, 2, 3] {
            if self.best.setup.contenders() > contenders {
                let mut candidate = self.best.setup.clone();
                candidate.contest.iter_mut().for_each(|contest| contest.contenders = contenders);
                self.fails(&candidate);
            }
        }
    }

    /// Tries fewer controllers. They have no script, since what they do depends on the responses that they get.
    fn drop_controllers(&mut self) {
        for controllers in [0, 1, 2] {
            if self.best.setup.controllers() > controllers {
                let mut candidate = self.best.setup.clone();
                candidate.control_plane.iter_mut().for_each(|plane| plane.controllers = controllers);
                self.fails(&candidate);
            }
        }
    }

    /// Shortens the time between events.
    fn shorten_gaps(&mut self) {
        if self.best.setup.script.is_none() {
            return;
        }
        let all = [SECOND / 5, SECOND, 4 * SECOND].map(|gap| (gap, None));
        let single = (0..self.best.setup.events().min(40)).map(|n| (SECOND / 2, Some(n)));
        for (gap, only) in all.into_iter().chain(single) {
            let candidate = with_shorter_gaps(&self.best.setup, gap, only);
            if candidate.duration + SECOND / 2 <= self.best.setup.duration {
                self.fails(&candidate);
            }
        }
    }

    /// Tries fewer watchers on each stream.
    fn drop_watchers(&mut self) {
        for number in 0..self.best.setup.events() {
            let mut left = usize::MAX;
            while !self.is_over() {
                let mut events = events(&self.best.setup);
                let Some(Event::Client(ClientAction { kind: ActionKind::Watch { new, .. }, .. })) =
                    events.get_mut(number)
                else {
                    break;
                };
                if new.len() < 2 || left == 0 {
                    break;
                }
                left = left.min(new.len()) - 1;
                new.remove(left);
                self.fails(&with(&self.best.setup, &events));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shorter_gaps_during_healing_do_not_shorten_the_time_before() {
        let action = |at| ClientAction { at, client: 0, kind: ActionKind::Progress };
        let script = [SECOND, 2 * SECOND, 20 * SECOND, 34 * SECOND].map(action).into();
        let setup = Setup { script: Some(script), schedule: Vec::new(), ..Setup::draw(0, Some(20 * SECOND)) };
        let times = |setup: &Setup| events(setup).iter().map(|event| event.at() / MILLI).collect::<Vec<_>>();

        let shorter = with_shorter_gaps(&setup, SECOND / 5, None);
        assert_eq!(times(&shorter), [200, 400, 600, 800]);
        assert_eq!(shorter.duration, DURATION_MIN);
        let shorter = with_shorter_gaps(&setup, SECOND / 2, Some(2));
        assert_eq!(times(&shorter), [1_000, 2_000, 2_500, 16_500]);
        assert_eq!(shorter.duration, 2_500 * MILLI);
        let shorter = with_shorter_gaps(&setup, SECOND / 2, Some(3));
        assert_eq!(times(&shorter), [1_000, 2_000, 20_000, 20_500]);
        assert_eq!(shorter.duration, setup.duration);
    }
}
