//! The simulated storage of an archive.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use bytes::Bytes;
use quorate_core::LogIndex;
use quorate_core::rng::Rng;
use quorate_member::archive::{Action, Failure, Reply, Source, holds_data, wrap_ciphertext};

use crate::devices::time::{MILLI, Nanos, SECOND};

/// The members may not read this object of another cluster.
pub(crate) const UNREADABLE_HEAD: &str = "heads/8000000000000000";

/// A stale listing omits the objects of this many latest puts.
const STALE_PUTS: usize = 3;

/// How the storage treats new requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Condition {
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
    /// Each request for the heads takes this long.
    SlowHeads(Nanos),
    /// Deletions are refused.
    Locked,
    /// Deletions are refused for the objects that start at this index or later.
    LockedFrom(LogIndex),
    /// Reads fail for the objects in this directory.
    Unreadable(&'static str),
    /// There is no room for the parts of a base.
    Full,
    /// No object but a head can be stored.
    HeadsOnly,
    /// Each put takes effect and fails, and no object can be replaced.
    WriteOnce,
    /// Listings are empty, and other requests fail.
    Unmounted,
    /// Some requests fail or get no reply, with or without their effect. Some listings include a foreign file.
    Flaky,
    /// Some requests take effect after their timeout, some puts are dropped, and some listings omit the latest objects.
    /// Some reads miss their object, or find it damaged.
    Inconsistent,
}

/// The stored objects by name, and the names of the objects and directories that exist but cannot be read.
#[derive(Clone, Default)]
pub(crate) struct Objects(pub(crate) BTreeMap<String, Bytes>, pub(crate) BTreeSet<String>);

impl Objects {
    fn names(&self, directory: &str) -> Vec<String> {
        self.0.keys().rev().filter(|name| name.starts_with(directory)).cloned().collect()
    }
}

impl Source for Objects {
    fn list(&mut self, directory: &str) -> Result<Vec<String>, String> {
        if self.1.contains(directory) { Err("permission denied".into()) } else { Ok(self.names(directory)) }
    }

    fn get(&mut self, name: &str) -> Result<Option<Bytes>, String> {
        if self.1.contains(name) { Err("the object is in cold storage".into()) } else { Ok(self.0.get(name).cloned()) }
    }
}

/// The outcome of one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Succeeds,
    Fails,
    FailsAfterEffect,
    LosesReply,
    /// A put is acknowledged and dropped, a listing is stale, or a read misses its object.
    Misleads,
    FindsNothing,
    /// A read returns no bytes, as the real storage does for an object that it cannot decompress.
    FindsDamage,
    /// A listing includes a file that another program has left.
    FindsForeignFile,
}

impl Fate {
    /// Whether `action` changes the stored objects.
    pub(crate) fn changes_objects(self, action: &Action) -> bool {
        match action {
            Action::Put(..) => !matches!(self, Self::Fails | Self::Misleads),
            Action::Delete(_) => self != Self::Fails,
            Action::Get(_) | Action::List(_) | Action::Page { .. } => false,
        }
    }
}

#[derive(Default)]
pub(crate) struct Bucket {
    pub(crate) condition: Condition,
    pub(crate) objects: Objects,
    /// The number of requests that were accepted and not yet carried out.
    pending: usize,
    latest_puts: VecDeque<String>,
    /// The objects that were sent for public keys. They are stored as plaintext, so that the oracles can read them.
    encrypted: BTreeSet<String>,
}

impl Bucket {
    /// Accepts a request, and returns the delay after which to call [`Bucket::carry_out`]. A hung storage returns `None`.
    pub(crate) fn accept(&mut self, action: &Action, rng: &mut Rng) -> Option<(Nanos, Fate)> {
        let lists_timeline = matches!(action, Action::Page { .. });
        let is_put = matches!(action, Action::Put(..));
        let (delay, fate) = match (self.condition, rng.below(12)) {
            (Condition::Hung, _) => return None,
            (Condition::Unmounted, _) if lists_timeline || matches!(action, Action::List(_)) => (0, Fate::FindsNothing),
            (Condition::Down | Condition::Unmounted, _) | (Condition::Flaky, 0) => (0, Fate::Fails),
            (Condition::Locked, _) if matches!(action, Action::Delete(_)) => (0, Fate::Fails),
            (Condition::LockedFrom(index), _) if matches!(action, Action::Delete(name) if name.rsplit('/').next() >= Some(&format!("{index:020}"))) => {
                (0, Fate::Fails)
            }
            (Condition::Unreadable(directory), _) if matches!(action, Action::Get(name) if name.contains(directory)) => {
                (0, Fate::Fails)
            }
            (Condition::Full, _) if is_put && action.name().contains("/base/") => (0, Fate::Fails),
            (Condition::HeadsOnly, _) if is_put && !action.name().starts_with("heads") => (0, Fate::Fails),
            (Condition::WriteOnce, _) if is_put && self.objects.0.contains_key(action.name()) => (0, Fate::Fails),
            (Condition::WriteOnce, _) if is_put => (0, Fate::FailsAfterEffect),
            (Condition::Slow(delay), _) => (delay, Fate::Succeeds),
            (Condition::SlowToList(delay), _) if lists_timeline => (delay, Fate::Succeeds),
            (Condition::SlowHeads(delay), _) if action.name().starts_with("heads") => (delay, Fate::Succeeds),
            (Condition::Flaky, 1 | 2) => (0, Fate::FailsAfterEffect),
            (Condition::Flaky, 3) => (0, Fate::LosesReply),
            (Condition::Flaky, 4 | 5) => (0, Fate::FindsForeignFile),
            (Condition::Inconsistent, 0) => (rng.below(12 * SECOND), Fate::Succeeds),
            (Condition::Inconsistent, 1 | 2) => (0, Fate::Misleads),
            (Condition::Inconsistent, 3) => (0, Fate::FindsDamage),
            _ => (0, Fate::Succeeds),
        };
        self.pending += 1;
        Some((delay + MILLI + rng.below(2 * MILLI), fate))
    }

    /// Notes that `action` is sent for public keys. A member has no private key, so it reads such an object as ciphertext.
    pub(crate) fn encrypt(&mut self, action: &Action) {
        if matches!(action, Action::Put(name, _) if holds_data(name)) {
            self.encrypted.insert(action.name().to_owned());
        }
    }

    /// Whether all accepted requests were carried out.
    pub(crate) fn is_idle(&self) -> bool {
        self.pending == 0
    }

    /// Carries out an accepted request, and returns its reply unless that is lost.
    pub(crate) fn carry_out(&mut self, action: Action, fate: Fate) -> Option<Reply> {
        self.pending -= 1;
        let failure = Reply::failed("injected failure");
        let reply = match (action, fate) {
            (_, Fate::Fails) => return Some(failure),
            (_, Fate::FindsNothing) => Reply::Names(Vec::new()),
            (Action::Get(name), _) if name == UNREADABLE_HEAD => return Some(failure),
            (Action::Put(..), Fate::Misleads) => Reply::Done,
            (Action::Put(name, object), _) => {
                self.latest_puts.push_front(name.clone());
                self.latest_puts.truncate(STALE_PUTS);
                self.objects.0.insert(name, object);
                Reply::Done
            }
            (Action::Get(name), _) => match self.objects.get(&name) {
                Err(reason) => Reply::Failed(Failure { reason, is_cold: true, file: None }),
                Ok(_) if fate == Fate::Misleads => Reply::Object(None),
                Ok(Some(_)) if fate == Fate::FindsDamage => Reply::Object(Some(Bytes::new())),
                Ok(Some(object)) if self.encrypted.contains(&name) => {
                    Reply::Object(Some(wrap_ciphertext(&name, &object)))
                }
                Ok(object) => Reply::Object(object),
            },
            (Action::Page { directory, after, limit }, _) => {
                let later = self.objects.0.range((Bound::Excluded(after), Bound::Unbounded)).map(|(name, _)| name);
                let shown = later.filter(|name| fate != Fate::Misleads || !self.latest_puts.contains(name));
                let mut names =
                    Vec::from_iter(shown.take_while(|name| name.starts_with(&directory)).take(limit).cloned());
                names.extend(foreign_file(&names, fate));
                names.sort();
                names.truncate(limit);
                Reply::Names(names)
            }
            (Action::List(directory), _) => {
                let mut names = self.objects.names(&directory);
                names.retain(|name| fate != Fate::Misleads || !self.latest_puts.contains(name));
                names.extend(foreign_file(&names, fate));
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

/// Returns the name of a foreign file beside the first of `names`, if the listing has that fate.
fn foreign_file(names: &[String], fate: Fate) -> Option<String> {
    names.first().filter(|_| fate == Fate::FindsForeignFile).map(|name| format!("{name}.tmp"))
}
