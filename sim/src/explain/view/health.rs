//! Divides each member's run into spans with one role, term and condition, and finds where the member is stuck.

use serde::Serialize;

use super::as_micros;
use crate::devices::time::{Nanos, SECOND, format_seconds};
use crate::env::states::{Condition, MemberState, States};

/// A member is stuck if a stage has work and makes no progress for this long. It counts as stuck from the start of that wait.
const STUCK_AFTER: Nanos = SECOND;

/// A time in which a member's role, term and condition stay the same.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Span {
    #[serde(rename = "t", serialize_with = "as_micros")]
    pub(crate) from: Nanos,
    #[serde(serialize_with = "as_micros")]
    pub(crate) until: Nanos,
    pub(crate) role: &'static str,
    pub(crate) term: u64,
    pub(crate) condition: Condition,
    /// Explains a condition whose name does not say enough.
    pub(crate) reason: Option<String>,
}

/// A step in the life of an entry on one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Sync,
    Accept,
    Apply,
    Commit,
}

/// A stage that waits explains the waits of the stages after it in this list.
const STAGES: [Stage; 4] = [Stage::Sync, Stage::Accept, Stage::Apply, Stage::Commit];

/// A time in which a stage has work, and stays at one index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Wait {
    stage: Stage,
    index: u64,
    from: Nanos,
    until: Nanos,
}

impl Stage {
    /// Returns the index that the stage has reached, if it has work. The cluster has entries up to `available`.
    fn pending(self, state: &MemberState, available: u64) -> Option<u64> {
        let (reached, goal) = match self {
            Self::Sync => (state.written, state.last),
            Self::Accept => (state.last, available),
            Self::Apply => (state.applied, state.commit),
            Self::Commit => (state.commit, state.last),
        };
        (state.process.is_some() && reached < goal).then_some(reached)
    }
}

impl Wait {
    fn describe(&self) -> String {
        let verb = match self.stage {
            Stage::Sync => "syncs",
            Stage::Accept => "accepts",
            Stage::Apply => "applies",
            Stage::Commit => "commits",
        };
        let span = format_seconds(self.until - self.from);
        format!("{verb} no entry after index {} for {span}, although more are waiting", self.index)
    }
}

/// Returns the spans of each of the `machines`, from time 0 to `end`.
pub(super) fn spans(states: &States, machines: usize, end: Nanos) -> Vec<Vec<Span>> {
    let waits = long_waits(states, machines, end);
    (0..machines).map(|member| spans_of(states, member, &waits[member], end)).collect()
}

fn spans_of(states: &States, member: usize, waits: &[Wait], end: Nanos) -> Vec<Span> {
    let changes = Vec::from_iter(states.changes.iter().filter(|change| change.member == member));
    let boundaries = waits.iter().flat_map(|wait| [wait.from, wait.until]).filter(|at| *at < end);
    let mut times = Vec::from_iter(changes.iter().map(|change| change.at).chain(boundaries).chain([0]));
    times.sort_unstable();
    times.dedup();

    let mut spans: Vec<Span> = Vec::new();
    for from in times {
        let past = &changes[..changes.partition_point(|change| change.at <= from)];
        let state = past.last().map(|change| change.state).unwrap_or_default();
        let current =
            waits.iter().filter(|wait| (wait.from..wait.until).contains(&from) || wait.until == end && from == end);
        let wait = current.min_by_key(|wait| wait.stage as u8).filter(|_| state.condition > Condition::Stuck);
        let (condition, reason) = match wait {
            Some(wait) => (Condition::Stuck, Some(wait.describe())),
            None => (state.condition, reason(state.condition).map(str::to_owned)),
        };
        let span = Span { from, until: end, role: state.role, term: state.ballot.term.0, condition, reason };
        match spans.last_mut() {
            Some(last) if (last.role, last.term) == (span.role, span.term) && last.has_condition_of(&span) => continue,
            Some(last) => last.until = from,
            None => {}
        }
        spans.push(span);
    }
    spans
}

impl Span {
    pub(super) fn has_condition_of(&self, other: &Self) -> bool {
        self.condition == other.condition && self.reason == other.reason
    }
}

impl Condition {
    pub(super) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

fn reason(condition: Condition) -> Option<&'static str> {
    match condition {
        Condition::Guest => Some("runs etcd or was forced out of a migration, so its log is not shown"),
        Condition::Diverged => Some("has applied a corrupted entry or snapshot"),
        Condition::Recovering => Some("has lost its log or its state, and waits to get it back"),
        Condition::Aside => Some("sends its clients away, because it lacks room or its disk hangs"),
        _ => None,
    }
}

/// Returns the waits of each machine that last for at least [`STUCK_AFTER`].
fn long_waits(states: &States, machines: usize, end: Nanos) -> Vec<Vec<Wait>> {
    let mut members = vec![MemberState::default(); machines];
    let mut open = vec![[None::<Wait>; STAGES.len()]; machines];
    let mut waits = vec![Vec::new(); machines];
    let is_long = |wait: &Wait| wait.until >= wait.from + STUCK_AFTER;
    for change in &states.changes {
        members[change.member] = change.state;
        let available = available(&members);
        for (member, state) in members.iter().enumerate() {
            for (stage, wait) in STAGES.into_iter().zip(&mut open[member]) {
                let pending = stage.pending(state, available);
                if pending != wait.map(|wait| wait.index) {
                    waits[member].extend(wait.map(|wait| Wait { until: change.at, ..wait }).filter(is_long));
                    *wait = pending.map(|index| Wait { stage, index, from: change.at, until: end });
                }
            }
        }
    }
    for (waits, open) in waits.iter_mut().zip(open) {
        waits.extend(open.into_iter().flatten().filter(is_long));
    }
    waits
}

/// Returns the last index that every member should get: that of the latest term's leader, or else the highest commit index.
fn available(members: &[MemberState]) -> u64 {
    let running = || members.iter().filter(|state| state.condition > Condition::Down);
    let term = running().map(|state| state.ballot.term).max();
    let offered = |state: &MemberState| {
        let leads = state.role == "Leader" && Some(state.ballot.term) == term;
        if leads { state.last.max(state.commit) } else { state.commit }
    };
    running().map(offered).max().unwrap_or(0)
}
