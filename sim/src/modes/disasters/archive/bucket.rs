//! The simulated storage of an archive.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_core::rng::Rng;
use quorate_member::archive::{Action, Reply, Request, Source, Ticket};

use crate::devices::time::{Nanos, SECOND};

/// The members may not read this object of another cluster.
pub(super) const UNREADABLE_HEAD: &str = "heads/8000000000000000";

/// How the storage treats new requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Condition {
    #[default]
    Healthy,
    /// Each request fails at once.
    Down,
    /// No request has an effect or a reply.
    Hung,
    /// Each request takes this long.
    Slow(Nanos),
    /// Each listing of a timeline takes this long.
    SlowToList(Nanos),
    /// Deletions are refused.
    Locked,
    /// Listings are empty, and other requests fail.
    Unmounted,
    /// Some requests fail or get no reply, with or without their effect.
    Flaky,
    /// Some requests take effect after their timeout, some puts are dropped, and some listings omit the latest objects.
    Inconsistent,
}

/// The stored objects, by name.
#[derive(Clone, Default)]
pub(super) struct Objects(pub(super) BTreeMap<String, Bytes>);

impl Objects {
    fn names(&self, directory: &str) -> Vec<String> {
        self.0.keys().rev().filter(|name| name.starts_with(directory)).cloned().collect()
    }
}

impl Source for Objects {
    fn list(&mut self, directory: &str) -> Result<Vec<String>, String> {
        Ok(self.names(directory))
    }

    fn get(&mut self, name: &str) -> Result<Option<Bytes>, String> {
        Ok(self.0.get(name).cloned())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Succeeds,
    Fails,
    FailsAfterEffect,
    LosesReply,
    Misleads,
    FindsNothing,
}

#[derive(Default)]
pub(super) struct Bucket {
    pub(super) condition: Condition,
    pub(super) objects: Objects,
    pending: Vec<(Nanos, Fate, Request)>,
    /// The names of all puts so far.
    written: Vec<String>,
}

impl Bucket {
    pub(super) fn receive(&mut self, now: Nanos, request: Request, rng: &mut Rng) {
        let lists_timeline = matches!(&request.action, Action::List(directory) if !directory.starts_with("heads"));
        let (delay, fate) = match (self.condition, rng.below(12)) {
            (Condition::Hung, _) => return,
            (Condition::Unmounted, _) if matches!(request.action, Action::List(_)) => (0, Fate::FindsNothing),
            (Condition::Down | Condition::Unmounted, _) | (Condition::Flaky, 0) => (0, Fate::Fails),
            (Condition::Locked, _) if matches!(request.action, Action::Delete(_)) => (0, Fate::Fails),
            (Condition::Slow(delay), _) => (delay, Fate::Succeeds),
            (Condition::SlowToList(delay), _) if lists_timeline => (delay, Fate::Succeeds),
            (Condition::Flaky, 1 | 2) => (0, Fate::FailsAfterEffect),
            (Condition::Flaky, 3) => (0, Fate::LosesReply),
            (Condition::Inconsistent, 0) => (rng.below(12 * SECOND), Fate::Succeeds),
            (Condition::Inconsistent, 1 | 2) => (0, Fate::Misleads),
            _ => (0, Fate::Succeeds),
        };
        self.pending.push((now + delay, fate, request));
    }

    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    pub(super) fn is_deleting(&self) -> bool {
        self.pending.iter().any(|(.., request)| matches!(request.action, Action::Delete(_)))
    }

    /// Carries out the requests that are due, and returns their replies.
    pub(super) fn advance(&mut self, now: Nanos) -> Vec<(Ticket, Reply)> {
        let due = Vec::from_iter(self.pending.extract_if(.., |(at, ..)| *at <= now));
        due.into_iter()
            .filter_map(|(_, fate, request)| Some((request.ticket, self.answer(request.action, fate)?)))
            .collect()
    }

    fn answer(&mut self, action: Action, fate: Fate) -> Option<Reply> {
        let failure = Reply::Failed("injected failure".into());
        let reply = match (action, fate) {
            (_, Fate::Fails) => return Some(failure),
            (_, Fate::FindsNothing) => Reply::Names(Vec::new()),
            (Action::Get(name), _) if name == UNREADABLE_HEAD => return Some(failure),
            (Action::Put(..), Fate::Misleads) => Reply::Done,
            (Action::Put(name, object), _) => {
                self.written.push(name.clone());
                self.objects.0.insert(name, object);
                Reply::Done
            }
            (Action::Get(name), _) => Reply::Object(self.objects.0.get(&name).cloned()),
            (Action::List(directory), _) => {
                let mut names = self.objects.names(&directory);
                names.retain(|name| fate != Fate::Misleads || self.written.iter().rev().take(3).all(|it| it != name));
                Reply::Names(names)
            }
            (Action::Delete(name), _) => {
                self.objects.0.remove(&name);
                Reply::Done
            }
        };
        (fate != Fate::LosesReply).then_some(if fate == Fate::FailsAfterEffect { failure } else { reply })
    }
}
