//! Shrinks a failing run to fewer faults, fewer requests and a shorter duration that still fail the same oracle.
//!
//! The first step records the clients' actions ([`crate::plan::script`]) and the faults that were injected into
//! leaders. That turns the run into a list of independent events. Delta debugging (Zeller and Hildebrandt 2002) then
//! removes parts of the list, starting with large ones.
//!
//! Removing an event still changes the timing of members, disks and the network. Each candidate is therefore tried in
//! several variations ([`Setup::variation`]), and a variation that fails is kept. Shorter runs get more variations.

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
use crate::plan::planned::Planned;
use crate::plan::run_plan::RunPlan;
use crate::plan::schedule::{Fault, ScheduledFault};
use crate::plan::scheduler::Scheduler;
use crate::plan::script::{ActionKind, ClientAction};
use crate::plan::swarm::{Knobs, Setup};
use crate::plan::workload::watcher::Watcher;
use crate::plan::{recorded, wire};

/// Variations in which each candidate is tried, by round.
const VARIATIONS: [u64; 5] = [1, 2, 5, 12, 30];

/// A run with this many events gets no further round. It is easy to read, and the last rounds take the longest.
const EVENTS_ENOUGH: usize = 3;

/// The shortest duration of a run: a cluster needs some time to start.
const DURATION_MIN: Nanos = 2 * SECOND;

/// If at most this many writes are removed, the revisions in later events are lowered to match.
const LOWERED_MAX: usize = 8;

/// A failing run after shrinking.
#[derive(Clone, Debug)]
pub struct Shrunk {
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
}

impl Shrunk {
    /// The number of faults and client actions that are left.
    #[must_use]
    pub fn events(&self) -> usize {
        RunPlan::from(self.setup.clone()).events()
    }
}

impl RunPlan {
    /// Returns the number of listed faults and client actions.
    #[must_use]
    pub fn events(&self) -> usize {
        events(self).len()
    }
}

/// An event that can be left out.
#[derive(Clone, Debug, PartialEq)]
enum Event {
    Fault(Nanos, Planned),
    Client(ClientAction),
}

impl Event {
    fn at(&self) -> Nanos {
        match self {
            Self::Fault(at, _) => *at,
            Self::Client(action) => action.at,
        }
    }

    fn set_at(&mut self, at: Nanos) {
        match self {
            Self::Fault(own, _) => *own = at,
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

fn events(setup: &RunPlan) -> Vec<Event> {
    let own = setup.extras.iter().flat_map(|it| &it.faults).map(|(at, fault)| Event::Fault(*at, *fault));
    let faults = setup.schedule.iter().map(|it| Event::Fault(it.at, it.fault.into())).chain(own);
    let client_actions = setup.script.iter().flat_map(|script| script.iter().cloned()).map(Event::Client);
    let mut events: Vec<Event> = faults.chain(client_actions).collect();
    events.sort_by_key(Event::at);
    events
}

/// `setup` with these faults and client actions instead of its own.
fn with(setup: &RunPlan, events: &[Event]) -> RunPlan {
    let mut setup = setup.clone();
    setup.schedule.clear();
    setup.extras.iter_mut().for_each(|extras| extras.faults.clear());
    for event in events {
        match *event {
            Event::Fault(at, Planned::Released(fault)) => setup.schedule.push(ScheduledFault { at, fault }),
            Event::Fault(at, fault) => setup.extras.get_or_insert_default().faults.push((at, fault)),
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
fn with_shorter_gaps(setup: &RunPlan, gap_max: Nanos, only: Option<usize>) -> RunPlan {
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
fn with_script(scheduler: Scheduler, setup: &RunPlan) -> Vec<RunPlan> {
    let report = scheduler.run_recorded(setup.clone(), Recording { client_actions: true, ..Recording::default() });
    let scripted = setup.changed(|it| it.script = report.client_actions.map(Into::into));
    if report.leader_faults.is_empty() {
        return vec![scripted];
    }
    let mut explicit = scripted.clone();
    explicit.schedule.retain(|it| {
        !matches!(
            it.fault,
            Fault::DisruptLeaders { .. } | Fault::IsolateLeaders { .. } | Fault::DisruptTransitions { .. }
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
    /// The whole plan of `best`.
    plan: RunPlan,
    began: f64,
    cpu_seconds_max: f64,
    /// In how many variations each candidate is tried.
    variations: u64,
    tell: &'a mut dyn FnMut(&Shrunk, &RunPlan),
}

/// Shrinks `setup`, whose run produced `report`, using at most about `cpu_seconds_max` of CPU time. Calls `tell` after
/// each successful step. Returns `None` if the run had no violation.
pub fn shrink(
    scheduler: Scheduler,
    setup: RunPlan,
    report: &Report,
    cpu_seconds_max: f64,
    tell: &mut dyn FnMut(&Shrunk, &RunPlan),
) -> Option<(Shrunk, RunPlan)> {
    let violation = report.violation.clone()?;
    let began = cpu_seconds();
    let scripted = if setup.script.is_some() { vec![setup.clone()] } else { with_script(scheduler, &setup) };
    let events_before = scripted.first().map_or(0, |setup| events(setup).len());
    let best = Shrunk { setup: setup.setup.clone(), violation, events_before, runs: 1, cpu_seconds: 0.0 };
    let mut search = Search { scheduler, best, plan: setup, began, cpu_seconds_max, variations: 8, tell };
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
        if search.plan.script.is_some() && search.plan.events() <= EVENTS_ENOUGH {
            break;
        }
    }
    Some((search.best, search.plan))
}

impl Search<'_> {
    fn is_over(&self) -> bool {
        self.best.cpu_seconds >= self.cpu_seconds_max
    }

    fn size(&self) -> (usize, usize, Nanos) {
        let Setup { script, clients, watchers, duration, .. } = &*self.plan;
        let unscripted = if script.is_some() { 0 } else { clients + watchers };
        let setup = &self.plan;
        let never_scripted = setup.admins() + setup.contenders() + setup.controllers();
        (self.plan.events(), unscripted + never_scripted, *duration)
    }

    /// Returns whether `candidate` fails in the same way. If so, it becomes the best setup.
    fn fails(&mut self, candidate: &RunPlan) -> bool {
        for attempt in 0..self.variations {
            if self.is_over() {
                return false;
            }
            let variation = if attempt == 0 { candidate.variation } else { self.best.runs + 1 };
            let setup = candidate.changed(|it| it.variation = variation);
            self.best.runs += 1;
            let violation = self.scheduler.run(setup.clone(), false).violation;
            self.best.cpu_seconds = cpu_seconds() - self.began;
            match violation {
                Some(violation) if signature(&violation.0) == signature(&self.best.violation.0) => {
                    (self.best.setup, self.best.violation, self.plan) = (setup.setup.clone(), violation, setup);
                    (self.tell)(&self.best, &self.plan);
                    return true;
                }
                _ => {}
            }
        }
        false
    }

    /// The best setup with its first `count` events only, which ends soon after them.
    fn prefix(&self, count: usize) -> RunPlan {
        let events = events(&self.plan);
        let mut setup = with(&self.plan, &events[..count]);
        let last = events[..count].last().map_or(0, Event::at);
        setup.duration = ((last + SECOND) / MILLI * MILLI).max(DURATION_MIN).min(setup.duration);
        setup.clients_from = setup.clients_from.min(setup.duration);
        setup
    }

    /// Removes the end of the run. Nothing after the violation matters, and a shorter prefix often fails earlier.
    fn end_earlier(&mut self) {
        let at = self.best.violation.1;
        let until = |setup: &RunPlan| events(setup).iter().filter(|event| event.at() <= at).count();
        let (mut low, mut high) = (0, until(&self.plan));
        if self.plan.script.is_none() {
            // Clients without a script run until the end, so only events after the violation can be removed.
            let mut candidate = self.prefix(high);
            candidate.duration = ((at + SECOND) / MILLI * MILLI).max(DURATION_MIN).min(self.plan.duration);
            if candidate != self.plan {
                self.fails(&candidate);
            }
            return;
        }
        let whole = self.prefix(high);
        if whole != self.plan && !self.fails(&whole) {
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
        let groups: BTreeSet<String> = events(&self.plan).iter().flat_map(Event::groups).collect();
        for group in groups {
            let all = events(&self.plan);
            let rest: Vec<Event> = all.iter().filter(|event| !event.groups().contains(&group)).cloned().collect();
            if rest.len() < all.len() && !self.is_over() {
                self.fails(&with(&self.plan, &rest));
            }
        }
    }

    /// Leaves out parts of the list: first halves, last single events.
    fn drop_events(&mut self) {
        let mut size = events(&self.plan).len().div_ceil(2);
        while size > 0 && !self.is_over() {
            let mut end = events(&self.plan).len();
            let before = end;
            // From the end: later events depend on earlier ones.
            while end > 0 && !self.is_over() {
                let mut rest = events(&self.plan);
                let from = end.saturating_sub(size);
                let writes = rest.drain(from..end).filter(Event::writes).count();
                if !self.fails(&with(&self.plan, &rest)) && (1..=LOWERED_MAX).contains(&writes) {
                    // Later events that name a revision mean the same write, which has a lower revision now.
                    rest[from..].iter_mut().for_each(|event| event.lower_revision(writes as u64));
                    self.fails(&with(&self.plan, &rest));
                }
                end = from;
            }
            let after = events(&self.plan).len();
            if size == 1 && after == before {
                return;
            }
            size = if size == 1 { 1 } else { size.div_ceil(2).min(after.div_ceil(2)).max(1) };
        }
    }

    /// Changes settings so that rare events need fewer other events before them.
    fn simplify_settings(&mut self) {
        let knobs = self.plan.knobs;
        for simpler in [Knobs { catchup_entries: 1, ..knobs }, Knobs { flush_batches: 1, ..knobs }] {
            if simpler != self.plan.knobs {
                self.fails(&self.plan.changed(|it| it.knobs = simpler));
            }
        }
    }

    /// Returns the thresholds to the server's values: all at once, or else one by one.
    fn drop_thresholds(&mut self) {
        for only in [None].into_iter().chain(self.plan.extras().thresholds.into_iter().map(Some)) {
            let mut candidate = self.plan.clone();
            candidate
                .extras
                .iter_mut()
                .for_each(|extras| extras.thresholds.retain(|it| only.is_some_and(|only| only != *it)));
            if candidate != self.plan {
                self.fails(&candidate);
            }
        }
    }

    /// Tries fewer clients, if they have no script.
    fn drop_clients(&mut self) {
        if self.plan.script.is_some() {
            return;
        }
        for _ in 0..8 {
            let Setup { clients, watchers, .. } = *self.plan;
            let fewer = [(clients / 2, watchers), (clients.saturating_sub(1), watchers), (clients, watchers / 2)];
            let smaller = fewer.into_iter().filter(|fewer| *fewer != (clients, watchers)).any(|(clients, watchers)| {
                let candidate = self.plan.changed(|it| (it.clients, it.watchers) = (clients, watchers));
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
            if self.plan.admins() > admins {
                let mut candidate = self.plan.clone();
                candidate.churn.iter_mut().for_each(|churn| churn.admins = admins);
                self.fails(&candidate);
            }
        }
    }

    /// Tries fewer contenders. They have no script, since what they do depends on who is before them in the queue.
    fn drop_contenders(&mut self) {
        for contenders in [0, 1, 2, 3] {
            if self.plan.contenders() > contenders {
                let mut candidate = self.plan.clone();
                candidate.contest.iter_mut().for_each(|contest| contest.contenders = contenders);
                self.fails(&candidate);
            }
        }
    }

    /// Tries fewer controllers. They have no script, since what they do depends on the responses that they get.
    fn drop_controllers(&mut self) {
        for controllers in [0, 1, 2] {
            if self.plan.controllers() > controllers {
                let mut candidate = self.plan.clone();
                candidate.control_plane.iter_mut().for_each(|plane| plane.controllers = controllers);
                self.fails(&candidate);
            }
        }
    }

    /// Shortens the time between events.
    fn shorten_gaps(&mut self) {
        if self.plan.script.is_none() {
            return;
        }
        let all = [SECOND / 5, SECOND, 4 * SECOND].map(|gap| (gap, None));
        let single = (0..self.plan.events().min(40)).map(|n| (SECOND / 2, Some(n)));
        for (gap, only) in all.into_iter().chain(single) {
            let candidate = with_shorter_gaps(&self.plan, gap, only);
            if candidate.duration + SECOND / 2 <= self.plan.duration {
                self.fails(&candidate);
            }
        }
    }

    /// Tries fewer watchers on each stream.
    fn drop_watchers(&mut self) {
        for number in 0..self.plan.events() {
            let mut left = usize::MAX;
            while !self.is_over() {
                let mut events = events(&self.plan);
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
                self.fails(&with(&self.plan, &events));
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
        let setup = Setup { script: Some(script), schedule: Vec::new(), ..Setup::draw_with(0, Some(20 * SECOND)) };
        let setup = RunPlan::from(setup);
        let times = |setup: &RunPlan| events(setup).iter().map(|event| event.at() / MILLI).collect::<Vec<_>>();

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
