//! Makes the requests of members and tools fail, repeat and arrive late. Each of them is rare among the frames of a link, so
//! `lossy-links` seldom hits one, and it never hits a tool.
//!
//! | Sender | Requests | Fault |
//! |---|---|---|
//! | any member | its name and URLs, alarms, steps of a restore, bumps, the archive's settings, feature levels, state hashes, read indexes, keep-alives, snapshots, reports of space, votes and handovers | `lossy-requests` |
//! | a tool | restores, changes of the membership, and the operator's calls | `lossy-requests` |
//! | the leader | lease expiries and checkpoints, automatic compactions, exclusions, feature levels, the first member records and v2 ticks | `stall-handovers` |
//! | the archiver | uploads, listings and deletions | `bucket` |
//! | the proxy | its clients' calls and watches | `break-proxy` |
//!
//! A leader's own proposals cross no network. They fail only if it loses its term, or while it hands over.

use std::collections::BTreeSet;

use quorate_core::Term;
use quorate_core::entry::Configuration;
use quorate_core::raft::{Body, Message, Role, Status};
use quorate_core::replica::PeerMessage;
use quorate_core::rng::Rng;

use self::topics::Topics;
use crate::devices::network::LinkSelector;
use crate::devices::reseed::reseeded;
use crate::devices::time::{Nanos, SECOND};
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::disturbances::Disturbed;
use crate::env::event::{Event, FrameInFlight, queue};
use crate::env::frames::Summary;
use crate::env::situations::Situation;
use crate::plan::call::CallError;
use crate::plan::schedule::{Fate, Fault, Topic};

mod topics;

/// A message is lost if it would be later than this. The oracles assume a limit for the time in transit.
const DELAY_MAX: Nanos = 10 * SECOND;

/// One [`Fault::LossyRequests`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Rule {
    pub(super) topic: Topic,
    pub(super) fate: Fate,
    pub(super) percent: u64,
    pub(super) delay_max: Nanos,
    pub(super) until: Nanos,
}

/// The state of [`Fault::LossyRequests`] and [`Fault::StallHandovers`].
pub(crate) struct LossyRequests {
    rng: Rng,
    rules: Vec<Rule>,
    /// Handovers stall until this time.
    stalls_until: Nanos,
    /// The leader has not been asked for a handover since its election, or since the fault began.
    wants_handover: bool,
    /// The messages that wait for a change of the leader or the membership, each with the time at which it was sent.
    held: Vec<(Nanos, Event)>,
    /// The link and the number of each call that was delayed. A call is hit only once.
    delayed_calls: BTreeSet<(usize, u64)>,
    /// The term and the configuration of the latest leader.
    leader: (Term, Configuration),
}

impl LossyRequests {
    pub(super) fn new(rng: Rng) -> Self {
        Self {
            rng,
            rules: Vec::new(),
            stalls_until: 0,
            wants_handover: false,
            held: Vec::new(),
            delayed_calls: BTreeSet::new(),
            leader: Default::default(),
        }
    }

    pub(super) fn reseed(&mut self, sample: u64) {
        self.rng = reseeded(&self.rng, sample);
    }

    pub(super) fn add(&mut self, rule: Rule) {
        self.rules.push(rule);
    }

    /// Stalls the handovers for `span`, and asks the leader for one.
    pub(super) fn stall_handovers(&mut self, now: Nanos, span: Nanos) {
        self.stalls_until = self.stalls_until.max(now + span);
        self.wants_handover = true;
    }

    /// Delivers the held messages if `status` shows a new leader or configuration.
    pub(crate) fn observe_status(&mut self, env: &mut Env, now: Nanos, status: &Status) {
        let (term, config) = &self.leader;
        let is_new_leader = status.term > *term;
        let is_change = is_new_leader || (status.term == *term && status.config != *config);
        if status.role != Role::Leader || !is_change {
            return;
        }
        self.leader = (status.term, status.config.clone());
        self.wants_handover |= is_new_leader;
        for (sent, message) in std::mem::take(&mut self.held) {
            let at = now + 1 + self.rng.below(2 * env.setup.knobs.heartbeat);
            let has_arrived = deliver(env, sent, at, message);
            env.situations.note_if(has_arrived, Situation::RequestAfterChange);
        }
    }

    /// Begins a wanted handover when the first acknowledgement of a voter arrives. A leader has no successor before that, and
    /// makes its first proposals just after it.
    pub(crate) fn observe_arrival(&mut self, env: &mut Env, now: Nanos, from: usize, summary: &Summary) {
        let Summary::Short(PeerMessage::Raft(message)) = summary else { return };
        if !self.wants_handover || now >= self.stalls_until {
            return;
        }
        let (term, config) = &self.leader;
        let is_reply = matches!(message.body, Body::Accepted { .. } | Body::HeartbeatReply { .. });
        let is_voter = message.is_normal && env.machines[from].id.is_some_and(|id| config.voters.contains_key(&id));
        if is_reply && is_voter && message.term == *term {
            self.wants_handover = false;
            env.events.push(now, queue::NEMESIS, Event::LaterFault(Fault::Transfer { member: from }));
        }
    }

    /// Returns whether a frame that is being sent takes its usual way.
    pub(super) fn passes_frame(&mut self, env: &mut Env, frame: &FrameInFlight, summary: &Summary) -> bool {
        let FrameInFlight { at: now, from, to, .. } = *frame;
        if now < self.stalls_until
            && matches!(summary, Summary::Short(PeerMessage::Raft(Message { body: Body::TimeoutNow, .. })))
        {
            env.situations.note(Situation::StalledHandover);
            return false;
        }
        if self.rules.is_empty() {
            return true;
        }
        let topics = Topics::of_frame(summary, &frame.bytes);
        let Some(rule) = self.draw_rule(now, topics) else { return true };
        env.trace.event(now, Kind::Fault, from, rule.fate as u64, &[], || {
            format!("its next frame meets the fate {}", rule.fate)
        });
        // The original of a duplicate arrives on time.
        if rule.fate != Fate::Duplicate && topics.concern_recovery() {
            let link = Disturbed::Links(LinkSelector { from: Some(from), to: Some(to) });
            env.disturbances.record(now, link, (now + env.setup.knobs.election).min(rule.until));
        }
        match rule.fate {
            Fate::Drop => env.situations.note(Situation::LostRequest),
            Fate::Refuse => env.restart_sidecar(now, to, env.setup.knobs.heartbeat, |member| member == from),
            Fate::Duplicate => {
                env.situations.note(Situation::RepeatedRequest);
                self.delay(env, now, rule, frame.clone().into());
            }
            Fate::Delay => {
                env.situations.note(Situation::LateRequest);
                self.delay(env, now, rule, frame.clone().into());
            }
        }
        rule.fate == Fate::Duplicate
    }

    /// Returns `event`, unless it is a tool's call or the answer to one, and is hit. `tool_on` returns the topic of the tool
    /// that uses a link.
    pub(crate) fn pass_call(
        &mut self,
        env: &mut Env,
        now: Nanos,
        event: Event,
        tool_on: impl FnOnce(usize) -> Option<Topic>,
    ) -> Option<Event> {
        let (call, is_answer) = match &event {
            Event::Request { call, .. } => (*call, false),
            Event::Answer { call, .. } => (*call, true),
            _ => return Some(event),
        };
        let key = (call.client, call.call);
        let topic = tool_on(call.client).filter(|_| !self.delayed_calls.contains(&key));
        let Some(rule) = self.draw_rule(now, Topics::from_iter(topic)) else { return Some(event) };
        let passed = match rule.fate {
            // No connection repeats a call. The tool does that itself, if the call has an effect but no answer.
            Fate::Duplicate if !is_answer => return Some(event),
            Fate::Drop | Fate::Duplicate => None,
            Fate::Refuse => {
                let error = if is_answer { CallError::Broken } else { CallError::Refused };
                Some(Event::Answer { call, answer: Err(error) })
            }
            Fate::Delay => {
                self.delayed_calls.insert(key);
                self.delay(env, now, rule, event);
                None
            }
        };
        env.trace.event(now, Kind::Client, call.client, call.call, &[], || {
            format!("{call:?}: its {} meets the fate {}", if is_answer { "answer" } else { "request" }, rule.fate)
        });
        env.situations.note(Situation::DisturbedTool);
        passed
    }

    /// Returns the rule that hits a message with these topics, if one does.
    fn draw_rule(&mut self, now: Nanos, topics: Topics) -> Option<Rule> {
        if topics.is_empty() {
            return None;
        }
        self.rules.retain(|rule| now < rule.until);
        let mut rules = self.rules.iter().filter(|rule| rule.topic == Topic::All || topics.contains(rule.topic));
        rules.find(|rule| self.rng.chance(rule.percent, 100)).copied()
    }

    /// Delivers `message` after a random time, or else after the next change.
    fn delay(&mut self, env: &mut Env, now: Nanos, rule: Rule, message: Event) {
        if self.rng.chance(1, 3) {
            self.held.retain(|(sent, _)| now < sent + DELAY_MAX);
            self.held.push((now, message));
        } else {
            deliver(env, now, now + 1 + self.rng.below(rule.delay_max.max(1)), message);
        }
    }
}

/// Schedules the arrival of `message` and returns true, unless it would be too late or would outlast the faults.
fn deliver(env: &mut Env, sent: Nanos, at: Nanos, message: Event) -> bool {
    if env.is_healed || at >= env.setup.duration.min(sent + DELAY_MAX) {
        return false;
    }
    env.events.push(at, queue::NEMESIS, message);
    true
}
