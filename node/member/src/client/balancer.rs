//! Chooses an endpoint for each attempt.
//!
//! An open connection says little about a member, which may be cut off, paused or unable to write to its disk. The balancer
//! therefore sends *probes*, which are linearizable reads. An endpoint is *current* while it answers them in time, and calls
//! go to current endpoints. An endpoint is *behind* if its probe is overdue although another endpoint has answered a later
//! probe. Attempts leave only endpoints that are behind, so an election or a slow cluster does not multiply the load.
//!
//! Each endpoint has at most one connection attempt or probe in flight. A single endpoint is never probed.

use std::time::Duration;

use quorate_api::etcdserverpb as pb;
use quorate_core::Instant;
use quorate_core::reach;

use super::{Call, Kind, Outcome, backoff};
use crate::status::Code;

/// A probe that takes this long must be reported as [`Report::Broken`].
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(12);
/// The pause between an endpoint's answer and its next probe.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// A probe is overdue after twice the duration of the previous probe, within these bounds.
const OVERDUE_MIN: Duration = Duration::from_millis(250);
const OVERDUE_MAX: Duration = Duration::from_secs(2);
/// How long one endpoint's answer counts as evidence that other endpoints are behind.
const EVIDENCE_TIME: Duration = Duration::from_secs(3);
/// How long a sticky balancer waits for one endpoint before it also tries the next.
const HEAD_START: Duration = Duration::from_millis(100);
/// A waiting call repeats [`Balancer::choose`] at least this often.
const CHOOSE_INTERVAL: Duration = Duration::from_millis(50);
/// A sticky balancer without attempts in flight stops probing this long after the last call of [`Balancer::choose`].
const IDLE_TIME: Duration = Duration::from_secs(1);

/// The request of a probe. It needs no login, because a member refuses a linearizable read only after a quorum has confirmed
/// that its state is current. Send it with the metadata `hasleader`, so that a member without a leader fails it at once.
#[must_use]
pub fn probe_request() -> pb::RangeRequest {
    pb::RangeRequest { key: "health".into(), count_only: true, ..Default::default() }
}

/// How calls are distributed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// All calls go to one endpoint while it is current. The others are contacted only when it is not, in order.
    Sticky,
    /// Calls go to the current endpoints in turn. All endpoints are always connected and probed.
    RoundRobin,
}

/// One connection to an endpoint, or the attempt to open it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    /// The index of the endpoint.
    pub endpoint: usize,
    /// Distinguishes the connection from later ones to the same endpoint.
    generation: u64,
}

/// I/O that the balancer needs. It replaces any earlier action for the same endpoint, and ends with a [`Report`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Open a connection.
    Connect(Link),
    /// Send [`probe_request`].
    Probe(Link),
}

/// The result of an [`Action`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Report {
    /// The connection is open.
    Connected,
    /// The member has answered the probe from a current state.
    Current,
    /// The member runs, but cannot serve the probe.
    Unavailable,
    /// The connection could not be opened, or must not be used any more. This may be reported at any time.
    Broken,
}

impl Report {
    /// Classifies the error that a member has returned for a probe.
    #[must_use]
    pub fn of_status(code: Code, message: &str) -> Self {
        let is_timeout = matches!(code, Code::Unknown | Code::Cancelled | Code::DeadlineExceeded);
        let is_answer = !is_timeout && matches!(Outcome::of_status(code, message), Outcome::Rejected | Outcome::Paused);
        if is_answer { Self::Current } else { Self::Unavailable }
    }
}

/// The state of a client's endpoints. Call [`Balancer::poll`] after [`Balancer::choose`] and [`Balancer::report`].
#[derive(Debug)]
pub struct Balancer {
    mode: Mode,
    endpoints: Vec<Endpoint>,
    /// The endpoint that is considered first.
    first: usize,
    /// Calls may be waiting until this time.
    idle_at: Instant,
    /// Since when a current endpoint has been needed and missing.
    searching_since: Option<Instant>,
    /// When the newest successful probe was sent.
    evidence_sent: Instant,
    evidence_expires: Instant,
}

#[derive(Clone, Debug, Default)]
struct Endpoint {
    generation: u64,
    is_connected: bool,
    /// A connection has broken, and the member has not answered a probe since.
    is_down: bool,
    /// When the action in flight began.
    busy_since: Option<Instant>,
    /// When the next action may begin.
    due: Instant,
    /// Failures since the endpoint was last current.
    failures: u32,
    current_until: Instant,
    /// When the first action after the last successful probe began.
    asked: Option<Instant>,
    behind_since: Option<Instant>,
    attempts_in_flight: usize,
}

impl Endpoint {
    fn is_current(&self, now: Instant) -> bool {
        now < self.current_until
    }

    fn overdue_at(&self) -> Instant {
        self.asked.map_or(Instant::FAR, |asked| self.current_until.max(asked + OVERDUE_MIN))
    }

    fn fail(&mut self, now: Instant) {
        (self.current_until, self.due) = (now, now + backoff(self.failures));
        self.failures = self.failures.saturating_add(1);
    }
}

impl Balancer {
    /// Creates a balancer for endpoints that are numbered from 0.
    #[must_use]
    pub fn new(mode: Mode, endpoints: usize) -> Self {
        Self {
            mode,
            endpoints: vec![Endpoint::default(); endpoints],
            first: 0,
            idle_at: Instant(0),
            searching_since: None,
            evidence_sent: Instant(0),
            evidence_expires: Instant(0),
        }
    }

    /// Chooses the connection for the next attempt at `call`. Pass it to [`Balancer::release`] when the attempt has ended.
    /// A caller that rotates through the endpoints by itself passes its own counter as `turn`.
    ///
    /// # Errors
    /// The call must wait. Try again after the next report, or at the returned time.
    pub fn choose(&mut self, now: Instant, call: &Call, turn: Option<u64>) -> Result<Link, Instant> {
        self.idle_at = now + IDLE_TIME;
        let current = self.pick(turn, |it| it.is_current(now));
        let endpoint = current.or_else(|| self.fall_back(now, call, turn)).ok_or(now + CHOOSE_INTERVAL)?;
        if turn.is_none() {
            self.first = (endpoint + usize::from(self.mode == Mode::RoundRobin)) % self.endpoints.len();
        }
        self.endpoints[endpoint].attempts_in_flight += 1;
        Ok(Link { endpoint, generation: self.endpoints[endpoint].generation })
    }

    /// Picks an endpoint that is not current. Some calls work without a quorum, and the others should fail with a member's
    /// own error.
    fn fall_back(&mut self, now: Instant, call: &Call, turn: Option<u64>) -> Option<usize> {
        let searched = now.since(*self.searching_since.get_or_insert(now));
        if searched < call.search_time() {
            return None;
        }
        // An endpoint that has not failed may only be slow.
        let may_be_slow = |it: &Endpoint| it.failures == 0 && it.behind_since.is_none();
        let is_last_resort = searched >= call.search_time_max() || !self.endpoints.iter().any(may_be_slow);
        // After a long search, silent members have probably hung. A member without a leader can still serve some reads.
        let responds = |it: &Endpoint| it.is_connected && !it.is_down && it.failures > 0;
        reach!(LastResortEndpoint if is_last_resort);
        self.pick(turn, |it| is_last_resort && call.kind != Kind::Write && responds(it))
            .or_else(|| self.pick(turn, |it| it.is_connected && may_be_slow(it)))
            .or_else(|| self.pick(turn, |it| it.is_connected && is_last_resort))
    }

    fn pick(&self, turn: Option<u64>, fits: impl Fn(&Endpoint) -> bool) -> Option<usize> {
        let fits = |&endpoint: &usize| fits(&self.endpoints[endpoint]);
        let Some(turn) = turn else { return self.in_order().find(fits) };
        let mut candidates = (0..self.endpoints.len()).filter(fits);
        let position = turn.checked_rem(candidates.clone().count() as u64)?;
        candidates.nth(position as usize)
    }

    fn in_order(&self) -> impl Iterator<Item = usize> + use<> {
        (self.first..self.endpoints.len()).chain(0..self.first)
    }

    /// Records the end of an attempt.
    pub fn release(&mut self, link: Link) {
        self.endpoints[link.endpoint].attempts_in_flight -= 1;
    }

    /// Records the result of an action. Returns false and does nothing if `link` has already broken.
    pub fn report(&mut self, now: Instant, link: Link, report: Report) -> bool {
        let count = self.endpoints.len();
        let it = &mut self.endpoints[link.endpoint];
        if it.generation != link.generation {
            return false;
        }
        let sent = it.busy_since.take().unwrap_or(now);
        match report {
            Report::Connected if count == 1 => {
                (it.is_connected, it.is_down, it.failures) = (true, false, 0);
                (it.current_until, it.due) = (Instant::FAR, Instant::FAR);
            }
            Report::Connected => it.is_connected = true,
            Report::Current => {
                (it.is_down, it.failures, it.asked, it.due) = (false, 0, None, now + PROBE_INTERVAL);
                it.current_until = it.due + (2 * now.since(sent)).clamp(OVERDUE_MIN, OVERDUE_MAX);
                (self.evidence_sent, self.evidence_expires) = (self.evidence_sent.max(sent), now + EVIDENCE_TIME);
            }
            Report::Unavailable => {
                it.is_down = false;
                it.fail(now);
            }
            Report::Broken => {
                if it.is_connected && self.first == link.endpoint {
                    self.first = (self.first + 1) % count;
                }
                (it.is_connected, it.is_down, it.generation) = (false, true, it.generation + 1);
                it.fail(now);
            }
        }
        true
    }

    /// Appends the actions that are due, and returns when to poll again.
    pub fn poll(&mut self, now: Instant, out: &mut Vec<Action>) -> Instant {
        let is_needed = self.mode == Mode::RoundRobin
            || now < self.idle_at
            || self.endpoints.iter().any(|it| it.attempts_in_flight > 0);
        let is_searching = is_needed && !self.endpoints.iter().any(|it| it.is_current(now));
        self.searching_since = is_searching.then(|| self.searching_since.unwrap_or(now));
        self.find_endpoints_behind(now);
        if !is_needed {
            return Instant::FAR;
        }
        let upcoming = |time: Instant| if time > now { time } else { Instant::FAR };
        let mut wake = upcoming(self.evidence_expires).min(upcoming(self.idle_at));
        let mut search_reaches = self.searching_since.unwrap_or(Instant::FAR);
        for endpoint in self.in_order() {
            let it = &mut self.endpoints[endpoint];
            let is_in_use = self.mode == Mode::RoundRobin || endpoint == self.first || it.attempts_in_flight > 0;
            let due = if is_in_use { it.due } else { it.due.max(search_reaches) };
            if it.busy_since.is_none() && due <= now {
                (it.busy_since, it.asked) = (Some(now), it.asked.or(Some(now)));
                let link = Link { endpoint, generation: it.generation };
                out.push(if it.is_connected { Action::Probe(link) } else { Action::Connect(link) });
            }
            if it.failures == 0 {
                search_reaches = search_reaches + HEAD_START;
            }
            wake = [due, it.current_until, it.overdue_at()].into_iter().map(upcoming).fold(wake, Instant::min);
        }
        wake
    }

    fn find_endpoints_behind(&mut self, now: Instant) {
        let is_any_up = self.endpoints.iter().any(|it| it.is_connected && !it.is_down);
        for it in &mut self.endpoints {
            let is_overtaken = now < self.evidence_expires && it.asked.is_some_and(|asked| asked <= self.evidence_sent);
            // Without a quorum no probe succeeds, but a member that runs is still better than one that does not.
            let is_lost = it.is_down && !it.is_connected && is_any_up;
            let is_behind = now >= it.overdue_at() && (is_overtaken || is_lost);
            it.behind_since = is_behind.then(|| it.behind_since.unwrap_or(now));
        }
    }

    /// Since when `endpoint` has been behind another endpoint, as of the last poll.
    #[must_use]
    pub fn behind_since(&self, endpoint: usize) -> Option<Instant> {
        self.endpoints[endpoint].behind_since
    }

    /// Whether a connection to every endpoint has failed, and no member has answered since.
    #[must_use]
    pub fn is_unreachable(&self) -> bool {
        self.endpoints.iter().all(|it| it.is_down)
    }
}
