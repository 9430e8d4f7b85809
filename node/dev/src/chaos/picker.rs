//! Decides which calls a random fault hits, and for how long. It has no clock and does no I/O.
//!
//! The first call of each [`Pattern`] is hit, because it may be the only one. A pattern then rests for a while. Frequent
//! calls therefore cannot shield a rare one. Two budgets limit the time that the clients lose.

use std::time::Duration;

use quorate_core::rng::Rng;
use quorate_member::rpc::Rpc;

use super::request::{Intent, Lock, Pattern, Request};
use super::schedule::{Fault, Step, draw_ms};

/// How long a call is held if nothing suggests that another client will write its keys.
const PROBE: Duration = Duration::from_millis(200);
/// Replaces [`PROBE`] after [`LONELY_MAX`] holds in a row during which no other client was active.
const LONELY_PROBE: Duration = Duration::from_millis(30);
const LONELY_MAX: u32 = 2;
/// The time that `--faults delays` leaves a call before its deadline.
const BRIEF_MARGIN: Duration = Duration::from_millis(300);
/// The size of each budget, by default and with `--faults delays`.
const BUDGET: Duration = Duration::from_secs(5);
const BRIEF_BUDGET: Duration = Duration::from_millis(1500);
/// The time in which an empty budget fills up again.
const REFILL: Duration = Duration::from_secs(30);
/// The least cost of a hold, and of an error. They limit the number of faults.
const HOLD_COST: Duration = Duration::from_millis(100);
const LOSS_COST: Duration = Duration::from_millis(400);
/// The shortest rest, for each pattern that is in use.
const REST: Duration = Duration::from_millis(400);
/// A rest as a multiple of the time that the fault has cost, for each [`Outcome`].
const REST_AFTER_HIT: u32 = 4;
const REST_AFTER_MISS: u32 = 6;
const REST_WHEN_ALONE: u32 = 15;
/// The rest after `failed-call`, as a multiple of its cost. It is long, because the same error rarely shows anything new.
const REST_AFTER_FAILURE: u32 = 8;
/// A pattern is in use for this long after a call.
const IN_USE: Duration = Duration::from_secs(3);
/// The number of calls that pass before a pattern is hit again, so that a retry can succeed.
const PASSES_MIN: u32 = 2;
/// Replaces [`PASSES_MIN`] while another fault makes calls fail, because the clients must still make progress.
const OBSTRUCTED_PASSES_MIN: u32 = 12;
/// Each event counts as a first call, until its pattern has had this many batches.
const BATCHES_MIN: u32 = 2;
/// Each new watch counts as a first call, until this many holds of its pattern have been in vain.
const WATCH_ATTEMPTS: u32 = 4;
/// The number of calls that one fault can hold at the same time.
const RUNNING_MAX: u32 = 8;
/// The number of patterns that are remembered.
const PATTERNS_MAX: usize = 256;

/// Picks the calls for one step of the schedule. Times count from the start of the random faults.
pub(super) struct Picker {
    pub(super) step: Step,
    is_brief: bool,
    /// The most recently used pattern is last.
    histories: Vec<History>,
    /// First hits have their own budget, so that repeats cannot use it up.
    first_budget: Budget,
    repeat_budget: Budget,
    /// The number of calls since the last hit.
    passes: u32,
    /// The number of holds in a row during which no other client was active.
    lonely: u32,
    running: u32,
}

struct History {
    pattern: Pattern,
    /// Each pattern has its own generator, so that it gets the same faults in a shrunk run.
    rng: Rng,
    seen: Duration,
    hits: u32,
    /// The number of hits that ended with [`Outcome::Hit`].
    successes: u32,
    has_passed: bool,
    /// Whether a call with [`Context::has_premise`] was hit.
    has_hit_gap: bool,
    /// The number of holds in a row that ended with [`Outcome::Missed`].
    misses: u32,
    /// Whether the next call continues the latest hold.
    continues: bool,
    rests_until: Duration,
}

/// What the recent traffic shows about a call.
#[derive(Clone, Copy, Default)]
pub(super) struct Context {
    /// The time since another call wrote any of its keys.
    pub(super) write_age: Option<Duration>,
    /// Whether its keys were read before, so that the call may rely on their state.
    pub(super) follows_read: bool,
    /// Whether other keys, which change often, were read just before. The call may rely on their state too.
    pub(super) has_premise: bool,
    /// Whether a different call on keys came before.
    pub(super) follows_other_call: bool,
    /// Whether a write or a watch is held.
    pub(super) is_racing: bool,
    /// Whether the call has no keys, or queues for a lock. Long holds of such calls would only keep the clients from working.
    pub(super) is_routine: bool,
    /// Whether another fault needs the clients to work undisturbed.
    pub(super) needs_calm: bool,
    /// Whether another fault stalls connections or members.
    pub(super) is_obstructed: bool,
    /// Whether another error could use up a client's retries.
    pub(super) is_last_attempt: bool,
}

/// The decision to hit a call.
pub(super) struct Pick {
    pub(super) step: Step,
    pattern: Pattern,
    is_first: bool,
    /// Whether the next call of the pattern continues this hold if no write comes, because the deadline has cut it short.
    pub(super) may_continue: bool,
    /// Whether the hit has lasting effects, so that its pattern gets the longest rest.
    is_costly: bool,
    pub(super) at: Duration,
}

/// How a hit has ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The call has failed, or a write has overtaken the held call.
    #[default]
    Hit,
    /// Other clients were active, but have not written the keys of the held call.
    Missed,
    /// No other client was active, so another attempt would not help.
    Alone,
}

/// A token bucket for time.
struct Budget {
    size: Duration,
    full_at: Duration,
}

impl Picker {
    pub(super) fn new(step: Step, is_brief: bool) -> Self {
        let budget = || Budget { size: if is_brief { BRIEF_BUDGET } else { BUDGET }, full_at: Duration::ZERO };
        Self {
            step,
            is_brief,
            histories: Vec::new(),
            first_budget: budget(),
            repeat_budget: budget(),
            passes: 0,
            lonely: 0,
            running: 0,
        }
    }

    /// Decides whether to hit `request`. The caller must pass the result to [`Picker::settle`].
    pub(super) fn pick(&mut self, now: Duration, request: &Request, context: Context) -> Option<Pick> {
        let mut history = self.take_history(request.pattern(), now);
        let is_first = self.is_first(request, &history, context);
        let is_due = match is_first {
            _ if self.step.fault.fails_calls() && context.is_last_attempt => false,
            _ if history.continues => context.has_premise,
            true => self.wants_first(now, request, &mut history, context),
            false => self.wants_repeat(now, request, &history, context),
        };
        let step = if is_due && self.running < RUNNING_MAX { self.draw(request, &mut history, context) } else { None };
        let pick = step.map(|step| {
            let is_cut_short = !self.is_brief && step.fault == Fault::LateRequest && step.duration == step.limit;
            let may_continue = is_cut_short && context.has_premise && !history.continues;
            // A lock can stay taken for its whole TTL, and a new watch can repair the effects of other faults.
            let is_lock_call = matches!(request.intent, Intent::Claim(Lock::Key(_), _) | Intent::Unlock);
            let is_costly = step.fault.fails_calls() && (is_lock_call || request.rpc == Rpc::Watch);
            Pick { step, pattern: history.pattern.clone(), is_first, may_continue, is_costly, at: now }
        });
        history.continues = false;
        history.has_passed = pick.is_none();
        if pick.is_some() {
            history.hits += 1;
            history.has_hit_gap |= context.has_premise;
            history.rests_until = Duration::MAX;
            self.running += 1;
            self.passes = 0;
        } else {
            self.passes = self.passes.saturating_add(1);
        }
        self.histories.push(history);
        pick
    }

    /// Records that a hit has ended, and lets its pattern rest.
    pub(super) fn settle(&mut self, now: Duration, pick: &Pick, outcome: Outcome) {
        self.running -= 1;
        self.lonely = if outcome == Outcome::Alone { self.lonely + 1 } else { 0 };
        let cost = (now - pick.at).max(if self.step.fault.fails_calls() { LOSS_COST } else { HOLD_COST });
        let budget = if pick.is_first { &mut self.first_budget } else { &mut self.repeat_budget };
        budget.spend(now, cost);
        // Together, the rests keep the repeats within their budget. Otherwise the most frequent call would get all of it.
        let in_use = self.histories.iter().filter(|it| it.seen + IN_USE >= pick.at).count().max(1) as u32;
        let rest = match outcome {
            _ if pick.is_costly => REFILL,
            _ if self.step.fault == Fault::FailedCall => cost * REST_AFTER_FAILURE * in_use,
            Outcome::Hit => REST.max(cost * REST_AFTER_HIT) * in_use,
            Outcome::Missed => REST.max(cost * REST_AFTER_MISS) * in_use,
            Outcome::Alone => cost.max(PROBE) * REST_WHEN_ALONE * in_use,
        };
        if let Some(history) = self.histories.iter_mut().find(|it| it.pattern == pick.pattern) {
            history.successes += u32::from(outcome == Outcome::Hit);
            history.misses = if outcome == Outcome::Missed { history.misses + 1 } else { 0 };
            history.continues = pick.may_continue && outcome != Outcome::Hit;
            history.rests_until = now + rest.min(REFILL / 2) * (50 + history.rng.below(100) as u32) / 100;
        }
    }

    fn take_history(&mut self, pattern: Pattern, now: Duration) -> History {
        if let Some(index) = self.histories.iter().rposition(|it| it.pattern == pattern) {
            return History { seen: now, ..self.histories.remove(index) };
        }
        if self.histories.len() == PATTERNS_MAX {
            self.histories.remove(0);
        }
        History {
            rng: self.step.rng().split(pattern.id()),
            pattern,
            seen: now,
            hits: 0,
            successes: 0,
            has_passed: false,
            has_hit_gap: false,
            misses: 0,
            continues: false,
            rests_until: now,
        }
    }

    /// Returns whether `request` counts as the first call of its pattern.
    fn is_first(&self, request: &Request, history: &History, context: Context) -> bool {
        let may_try_again = history.hits.saturating_sub(history.successes) < WATCH_ATTEMPTS;
        match self.step.fault {
            _ if history.hits == 0 => true,
            // The first page of a list has the pattern of the later pages, but only they follow a gap.
            Fault::LateRequest if context.has_premise && !history.has_hit_gap => true,
            Fault::LateRequest => request.is_watch_from_now() && may_try_again,
            Fault::LateEvent => {
                let is_held = history.rests_until == Duration::MAX;
                history.successes < BATCHES_MIN && may_try_again && !is_held && !context.is_routine
            }
            _ => false,
        }
    }

    fn wants_first(&self, now: Duration, request: &Request, history: &mut History, context: Context) -> bool {
        // Holding the read that begins a sequence opens no gap. It would let a rival finish before the sequence starts.
        let opens_no_gap = self.step.fault == Fault::LateRequest && request.is_prompt() && !context.follows_other_call;
        match self.first_budget.left(now) {
            Duration::ZERO => false,
            _ if self.step.fault == Fault::FailedCall && context.needs_calm => false,
            // With a low budget, different seeds reach different calls.
            left if opens_no_gap || left < self.first_budget.size / 3 => history.rng.chance(1, 6),
            // Most programs begin with such a call, and its retries would take a second from every run.
            _ if self.step.fault == Fault::FailedCall && context.is_routine && request.is_retried_by_library() => {
                history.rng.chance(1, 16)
            }
            // The client would replace its cache before it has shown the effects of the first batch.
            _ if self.step.fault == Fault::FailedCall && request.rpc == Rpc::Watch => history.rng.chance(1, 3),
            // Even a test with a single call meets a fault in every seed.
            _ if self.step.fault == Fault::LateReply => true,
            // Some seeds spare a call, because its fault could hide another bug.
            _ => history.rng.chance(15, 16),
        }
    }

    fn wants_repeat(&self, now: Duration, request: &Request, history: &History, context: Context) -> bool {
        let passes_min = if context.is_obstructed { OBSTRUCTED_PASSES_MIN } else { PASSES_MIN };
        // A closed connection would discard a held write.
        let may_fail = history.has_passed && self.passes >= passes_min && !context.is_racing;
        let is_useful = match self.step.fault {
            Fault::LostReply => may_fail,
            _ if context.is_routine => false,
            Fault::FailedCall => may_fail,
            // This write may be the one that a held call or event waits for.
            Fault::LateWrite if context.is_racing => false,
            _ => !request.keys.has_revision,
        };
        is_useful && !context.needs_calm && now >= history.rests_until && !self.repeat_budget.left(now).is_zero()
    }

    /// Returns the step that hits `request`, or `None` if its deadline is too close.
    fn draw(&self, request: &Request, history: &mut History, context: Context) -> Option<Step> {
        let mut step = self.step;
        step.turn.method = Some(request.rpc);
        if step.fault == Fault::FailedCall {
            return Some(step);
        }
        if step.fault == Fault::LostReply {
            // A client usually sees a broken connection, but sometimes reaches its own timeout.
            let silence = request.timeout.map_or(step.duration, |timeout| timeout + PROBE);
            let silence = if silence <= step.limit { silence } else { step.duration };
            step.duration = if history.rng.chance(1, 8) { silence } else { Duration::ZERO };
            return Some(step);
        }
        // The call must still succeed, and may share its deadline with later calls.
        step.limit = step.limit.min(match request.time_left() {
            left if self.is_brief => left.saturating_sub(BRIEF_MARGIN) / 4,
            left if step.fault == Fault::LateWrite || self.widens_gap(request, context) => left / 4 * 3,
            left => left / 3,
        });
        step.duration = self.hold_time(request, history, context).min(step.limit);
        step.delay = if history.rng.chance(1, 3) { draw_ms(&mut history.rng, 50..400) } else { Duration::ZERO };
        (!step.duration.is_zero()).then_some(step)
    }

    /// Returns whether holding `request` separates it from an earlier read of other keys.
    fn widens_gap(&self, request: &Request, context: Context) -> bool {
        matches!(self.step.fault, Fault::LateWrite | Fault::LateRequest)
            && context.has_premise
            && !request.keys.has_revision
    }

    /// Returns how long to wait for a write that overtakes `request`.
    fn hold_time(&self, request: &Request, history: &History, context: Context) -> Duration {
        let is_lonely = self.lonely >= LONELY_MAX;
        let acts = match self.step.fault {
            Fault::LateWrite => true,
            fault => fault == Fault::LateRequest && request.is_watch_from_now(),
        };
        let probe = if is_lonely { LONELY_PROBE } else { PROBE * 2u32.saturating_pow(history.misses) };
        if context.is_routine {
            return probe;
        }
        let awaits_event = self.step.fault == Fault::LateEvent && !is_lonely;
        if awaits_event || (acts && context.follows_read) || self.widens_gap(request, context) {
            return self.step.duration;
        }
        let expected = context.write_age.filter(|_| !is_lonely).unwrap_or_default() * 2;
        // A held read gives way first, so that its client can still overtake a held write.
        probe.max(expected).min(if acts { self.step.duration } else { self.step.duration / 2 })
    }
}

impl Budget {
    fn left(&self, now: Duration) -> Duration {
        self.size.saturating_sub(self.size.mul_f64(self.full_at.saturating_sub(now).div_duration_f64(REFILL)))
    }

    /// Takes `cost` from the budget. One long fault takes half of it at most, so that others can follow.
    fn spend(&mut self, now: Duration, cost: Duration) {
        self.full_at = self.full_at.max(now) + REFILL.mul_f64(cost.min(self.size / 2).div_duration_f64(self.size));
    }
}

#[cfg(test)]
mod tests {
    use super::super::schedule::Plan;
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(10);

    /// Sends a put of each key, from a single client. Returns which puts were hit, and the total time.
    fn run(fault: Fault, seed: u64, keys: &[String]) -> (Vec<bool>, Duration) {
        let mut picker = Picker::new(Plan::with(&[fault]).steps(seed, 3).next().unwrap(), false);
        let mut now = Duration::ZERO;
        let send = |key: &String| {
            now += INTERVAL;
            let Some(pick) = picker.pick(now, &Request::put(key), Context::default()) else { return false };
            now += pick.step.duration;
            picker.settle(now, &pick, if fault == Fault::LostReply { Outcome::Hit } else { Outcome::Alone });
            true
        };
        (keys.iter().map(send).collect(), now)
    }

    #[test]
    fn frequent_calls_do_not_shield_a_rare_one() {
        let mut keys = vec!["heartbeat".to_owned(); 1000];
        keys.push("rare".to_owned());
        for fault in [Fault::LostReply, Fault::LateWrite] {
            let runs: Vec<Vec<bool>> = (0..20).map(|seed| run(fault, seed, &keys).0).collect();
            for position in [0, 1000] {
                assert!(runs.iter().filter(|hits| hits[position]).count() >= 16, "{fault:?} {position}");
            }
        }
    }

    #[test]
    fn many_replies_are_lost_but_not_that_of_a_retry() {
        let keys = vec!["order".to_owned(); 3000];
        let runs: Vec<Vec<bool>> = (0..10).map(|seed| run(Fault::LostReply, seed, &keys).0).collect();
        assert!(runs.iter().flatten().filter(|is_hit| **is_hit).count() >= 80);
        assert!(!runs.iter().flat_map(|hits| hits.windows(2)).any(|pair| pair == [true, true]));
    }

    #[test]
    fn a_single_client_loses_little_time_even_if_every_call_is_new() {
        let letters = |number: u32| number.to_string().bytes().map(|digit| char::from(digit - b'0' + b'a')).collect();
        let (_, total) = run(Fault::LateWrite, 0, &(0..3000).map(letters).collect::<Vec<_>>());
        assert!(total < INTERVAL * 3600, "{total:?}");
    }

    #[test]
    fn a_gap_between_reads_stays_open_for_longer_than_one_deadline() {
        let mut picker = Picker::new(Plan::with(&[Fault::LateRequest]).steps(0, 3).next().unwrap(), false);
        let context = Context { has_premise: true, follows_other_call: true, ..Context::default() };
        let mut now = Duration::ZERO;
        for _page in 0..10 {
            let request = Request::new(Rpc::Range, Some(Duration::from_secs(1)));
            if let Some(pick) = picker.pick(now, &request, context) {
                now += pick.step.duration;
                picker.settle(now, &pick, Outcome::Alone);
            }
        }
        assert!((1000..1400).contains(&now.as_millis()), "{now:?}");
    }

    #[test]
    fn brief_holds_never_use_up_a_deadline_that_many_calls_share() {
        let mut left = Duration::from_secs(1);
        for seed in 0..100 {
            let mut picker = Picker::new(Plan::with(&[Fault::LateWrite]).steps(seed, 3).next().unwrap(), true);
            let mut request = Request::put("key");
            request.timeout = Some(left);
            left -=
                picker.pick(Duration::ZERO, &request, Context::default()).map_or(Duration::ZERO, |it| it.step.limit);
        }
        assert!((BRIEF_MARGIN..BRIEF_MARGIN * 2).contains(&left), "{left:?}");
    }
}
