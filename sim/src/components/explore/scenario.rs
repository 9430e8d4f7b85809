//! The text form of a small run. `scenarios.txt` describes the syntax, and has the prepared scenarios.

use std::fmt;

use quorate_core::raft::Body;
use quorate_core::replica::PeerMessage;
use quorate_core::replica::io::Input;
use quorate_core::replica::poll::{PollBody, PollMessage};

use crate::plan::words::words;

words! {
    /// An action that concerns one member.
    pub(crate) Verb: Put "put", Read "read", Renew "renew", Crash "crash", Wipe "wipe", Timer "timer", Suspect "suspect",
    Snapshot "snapshot", Transfer "transfer", Remove "remove", Cut "cut", Join "join", Revoke "revoke"
}

words! {
    /// The treatment of some events.
    pub(crate) Fate: Hold "hold", Lose "lose", Repeat "repeat", Allow "allow", Resume "resume"
}

words! {
    /// The kind of an event.
    pub(crate) Kind: Sync "sync", Apply "apply", Message "any", PreVote "pre-vote", Vote "vote", Voted "voted", Append "append",
    Accepted "accepted", Heartbeat "heartbeat", Alive "alive", Commit "commit", Offer "offer", Forward "forward",
    Ballot "ballot"
}

words! {
    /// An action without an argument.
    pub(crate) Simple: Add "add", Heal "heal", Explore "explore", End "end", Delay "delay"
}

impl Kind {
    pub(super) fn of_message(input: &Input) -> Self {
        match input {
            Input::Receive { message: PeerMessage::Raft(message), .. } => match message.body {
                Body::PreVote { .. } => Self::PreVote,
                Body::Vote { .. } => Self::Vote,
                Body::VoteReply { .. } => Self::Voted,
                Body::Append { .. } => Self::Append,
                Body::Accepted { .. } => Self::Accepted,
                Body::Heartbeat { .. } => Self::Heartbeat,
                Body::HeartbeatReply { .. } => Self::Alive,
                Body::Commit { .. } => Self::Commit,
                _ => Self::Message,
            },
            Input::Receive { message: PeerMessage::Forward { .. }, .. } => Self::Forward,
            Input::Receive { message: PeerMessage::Offer { .. }, .. } => Self::Offer,
            Input::Receive { message: PeerMessage::Poll(PollMessage { body: PollBody::Ballot(_), .. }), .. } => {
                Self::Ballot
            }
            _ => Self::Message,
        }
    }

    pub(super) fn is_local(self) -> bool {
        matches!(self, Self::Sync | Self::Apply)
    }
}

/// Stands for every member in a [`Route`].
pub(super) const ANY: usize = 0;

/// The sender, the receiver and the kind of an event, or a pattern for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Route(pub(super) usize, pub(super) usize, pub(super) Kind);

impl Route {
    pub(super) fn matches(self, Self(from, to, kind): Self) -> bool {
        let is_kind = self.2 == kind || (self.2 == Kind::Message && !kind.is_local());
        is_kind && [ANY, from].contains(&self.0) && [ANY, to].contains(&self.1)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Plain(Simple),
    At(Verb, usize),
    Rule(Fate, Route),
    /// Holds, loses or repeats only the next message.
    Next(Fate),
    /// Lets this many milliseconds pass.
    Wait(u16),
}

impl Step {
    fn parse(text: &str, members: usize) -> Option<Self> {
        let member = |text: &str| text.parse().ok().filter(|member| (1..=members).contains(member));
        let end = |text: &str| if text == "*" { Some(ANY) } else { member(text) };
        let Some((verb, argument)) = text.trim().split_once(' ') else {
            return text.trim().parse().ok().map(Self::Plain);
        };
        let (link, kind) = argument.split_once(':').unwrap_or((argument, "any"));
        let kind: Kind = kind.parse().ok()?;
        Some(match (verb.parse(), link.split_once('>')) {
            (Err(_), _) if verb == "wait" => Self::Wait(argument.parse().ok()?),
            (Err(_), _) => Self::At(verb.parse().ok()?, member(argument)?),
            (Ok(fate @ (Fate::Hold | Fate::Lose | Fate::Repeat)), _) if argument == "next" => Self::Next(fate),
            (Ok(fate @ (Fate::Hold | Fate::Resume)), None) if kind.is_local() => {
                Self::Rule(fate, Route(end(link)?, end(link)?, kind))
            }
            (Ok(fate), Some((from, to))) if !kind.is_local() => Self::Rule(fate, Route(end(from)?, end(to)?, kind)),
            _ => return None,
        })
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let end = |member: usize| if member == ANY { "*".into() } else { member.to_string() };
        match *self {
            Self::Plain(word) => write!(f, "{word}"),
            Self::At(verb, member) => write!(f, "{verb} {member}"),
            Self::Rule(fate, Route(at, _, kind)) if kind.is_local() => write!(f, "{fate} {}:{kind}", end(at)),
            Self::Rule(fate, Route(from, to, kind)) => write!(f, "{fate} {}>{}:{kind}", end(from), end(to)),
            Self::Next(fate) => write!(f, "{fate} next"),
            Self::Wait(millis) => write!(f, "wait {millis}"),
        }
    }
}

/// The steps that prepare a state, the steps from which the search deviates, and the deviations so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Scenario {
    /// The name that selects it.
    pub name: String,
    /// The number of initial members.
    pub voters: usize,
    pub(super) lines: Vec<Vec<Step>>,
    /// Each deviation with the number of its point, in ascending order.
    pub(super) deviations: Vec<(u32, Step)>,
}

impl Scenario {
    /// Returns the scenarios that CI explores.
    #[must_use]
    pub(crate) fn prepared() -> Vec<Self> {
        Self::parse(include_str!("scenarios.txt")).expect("the prepared scenarios are valid")
    }

    /// Reads the scenarios in `text`.
    ///
    /// # Errors
    /// Names the first invalid line.
    pub(crate) fn parse(text: &str) -> Result<Vec<Self>, String> {
        let mut all = Vec::new();
        for (number, line) in (1..).zip(text.lines()) {
            Self::add_line(&mut all, line)
                .ok_or_else(|| format!("line {number} is not valid in a scenario: {line:.80}"))?;
        }
        Ok(all)
    }

    fn add_line(all: &mut Vec<Self>, line: &str) -> Option<()> {
        let line = line.split('#').next()?.trim();
        match (&Vec::from_iter(line.splitn(3, ' '))[..], all.last_mut()) {
            ([""], _) => {}
            (["scenario", name, voters], _) => {
                let voters = voters.strip_prefix("voters=")?.parse().ok().filter(|it| (2..=7).contains(it))?;
                all.push(Self { name: (*name).into(), voters, ..Self::default() });
            }
            (["at", point, step], Some(it)) => {
                let point = point
                    .parse()
                    .ok()
                    .filter(|point| *point > 0 && it.deviations.iter().all(|(other, _)| other < point))?;
                it.deviations.push((point, Step::parse(step, it.voters + 1)?));
            }
            (_, Some(it)) => {
                it.lines.push(line.split(',').map(|step| Step::parse(step, it.voters + 1)).collect::<Option<_>>()?)
            }
            (_, None) => return None,
        }
        Some(())
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "scenario {} voters={}", self.name, self.voters)?;
        for line in &self.lines {
            writeln!(f, "{}", Vec::from_iter(line.iter().map(Step::to_string)).join(", "))?;
        }
        self.deviations.iter().try_for_each(|(point, step)| writeln!(f, "at {point} {step}"))
    }
}
