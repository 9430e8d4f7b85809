//! Checks a watcher's responses against the store's history. Events must be ordered, unique, atomic, complete and
//! resumable, and must match the writes. (etcd: Watch) A restore has no events, so it must cancel every watcher that
//! waits for an earlier revision.
//!
//! The store's history comes from a [`Kv`] with every revision, such as the one in the [`crate::witness::Witness`] of
//! the writers' history.

use std::fmt;

use quorate_core::request::{KeyRange, KeyValue};
use quorate_core::{Blob, Revision};

use crate::history::show_kv;
use crate::model::{Change, Kv};

/// The request that created a watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The watched keys.
    pub range: KeyRange,
    /// The first revision to deliver, or `None` to start after the revision at which the watcher is created.
    pub start: Option<Revision>,
    /// Deliver each event with the previous key-value.
    pub prev_kv: bool,
    /// Deliver no puts.
    pub no_put: bool,
    /// Deliver no deletes.
    pub no_delete: bool,
}

/// One event as received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The key-value pair. A delete sets only the key and `mod_revision`.
    pub kv: KeyValue,
    /// Whether the key was deleted.
    pub delete: bool,
    /// The previous key-value pair.
    pub prev_kv: Option<KeyValue>,
}

/// A response to the watcher, or a response to the whole stream that also applies to the watcher.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Response {
    /// The value of `header.revision`, or 0 if there is no header.
    pub revision: Revision,
    /// Confirms that the watcher was created.
    pub created: bool,
    /// Whether the response cancels the watcher.
    pub canceled: bool,
    /// The compacted revision, if the watcher is cancelled because of a compaction.
    pub compact_revision: Option<Revision>,
    /// The events. A response without events is a progress notification, unless `created` or `canceled` is set.
    pub events: Vec<Event>,
    /// More fragments of this response follow.
    pub fragment: bool,
}

/// A violation of the watch guarantees.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The index of the offending response, or the number of responses if an event was never delivered.
    pub response: usize,
    /// A description of the violation.
    pub text: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "watch response {}: {}", self.response, self.text)
    }
}

impl std::error::Error for Violation {}

/// The store's history, as far as it is known.
#[derive(Clone, Copy, Debug)]
pub struct Truth<'k> {
    /// Every revision that a watcher can receive.
    pub kv: &'k Kv,
    /// The newest revision that may have been compacted by now. Previous key-values from before it may be missing.
    pub compacted: Revision,
}

/// Checks one watcher, response by response.
#[derive(Clone, Debug)]
pub struct Watcher {
    request: Request,
    /// Everything before this revision was delivered or filtered out; `None` until the watcher is created.
    next: Option<Revision>,
    canceled: bool,
    /// The events of an incomplete response.
    fragments: Vec<Event>,
    /// How many responses were received.
    received: usize,
}

/// Checks all responses to a watcher. Returns the revision at which a new watcher could resume without losing events.
///
/// `compacted` is the newest revision that may ever have been compacted, or -1 if there is none. If `through` is given
/// and the watcher was not canceled, the responses must include all events up to that revision.
///
/// # Errors
/// Returns the first violation.
pub fn check(
    truth: &Kv,
    compacted: Revision,
    request: &Request,
    responses: &[Response],
    through: Option<Revision>,
) -> Result<Option<Revision>, Violation> {
    let truth = Truth { kv: truth, compacted };
    let mut watcher = Watcher::new(request.clone());
    for response in responses {
        watcher.receive(truth, response)?;
    }
    if let Some(through) = through {
        watcher.must_have(truth, through)?;
    }
    Ok(watcher.next())
}

impl Watcher {
    /// Returns the checker for a watcher that has received nothing yet.
    #[must_use]
    pub fn new(request: Request) -> Self {
        Self { request, next: None, canceled: false, fragments: Vec::new(), received: 0 }
    }

    /// Returns the first revision that has not been delivered, which is where to resume, or `None` before the watcher
    /// is created.
    #[must_use]
    pub fn next(&self) -> Option<Revision> {
        self.next
    }

    /// Checks the next response. `truth` must contain every revision that the response can refer to.
    ///
    /// # Errors
    /// Returns the violation in the response.
    pub fn receive(&mut self, truth: Truth<'_>, response: &Response) -> Result<(), Violation> {
        if self.canceled {
            return self.violation("a response after the last one");
        }
        if response.created {
            self.created(truth, response)?;
        } else if self.next.is_none() {
            return self.violation("a response before the watcher was created");
        }
        if response.canceled {
            self.canceled(truth, response)?;
        } else if !response.events.is_empty() || response.fragment {
            self.events(truth, response)?;
        } else if !response.created {
            self.progress(truth, response.revision)?;
        }
        self.received += 1;
        Ok(())
    }

    /// Checks that all events up to revision `through` were delivered.
    ///
    /// # Errors
    /// Returns a violation that describes what is missing.
    pub fn must_have(&self, truth: Truth<'_>, through: Revision) -> Result<(), Violation> {
        if self.canceled {
            return Ok(());
        }
        let Some(next) = self.next else { return self.violation("the watcher was never created") };
        match self.expected(truth, next, through).next() {
            Some(change) => self.violation(&format!("never delivered: {}", show(change))),
            None => self.check_not_restored(truth, next, through),
        }
    }

    /// Checks that a watcher that waits for revision `next` can reach `through` without passing a restore.
    fn check_not_restored(&self, truth: Truth<'_>, next: Revision, through: Revision) -> Result<(), Violation> {
        match truth.kv.restored_by(through).filter(|restored| *restored > next) {
            Some(restored) => self.violation(&format!("not canceled by the restore at {restored}, waiting for {next}")),
            None => Ok(()),
        }
    }

    fn created(&mut self, truth: Truth<'_>, response: &Response) -> Result<(), Violation> {
        if self.next.is_some() {
            return self.violation("created twice");
        }
        if !response.events.is_empty() {
            return self.violation("created with events");
        }
        // Otherwise nothing up to that revision would be expected of it.
        if response.revision > truth.kv.revision() {
            return self.violation(&format!("created at {}, which does not exist", response.revision));
        }
        self.next = Some(self.request.start.unwrap_or(Revision(response.revision.0 + 1)));
        Ok(())
    }

    fn canceled(&mut self, truth: Truth<'_>, response: &Response) -> Result<(), Violation> {
        self.canceled = true;
        if !self.fragments.is_empty() {
            return self.violation("canceled amid the parts of a response");
        }
        match (response.compact_revision, self.next) {
            // Clients do not cancel the watchers that are checked here.
            (None, _) => self.violation("canceled for no reason"),
            (Some(floor), _) if floor > truth.compacted => {
                self.violation(&format!("canceled since {floor} was compacted, which it was not"))
            }
            (Some(floor), Some(next)) if next >= floor => {
                self.violation(&format!("canceled since {floor} was compacted, but it had come to {next}"))
            }
            _ => Ok(()),
        }
    }

    fn events(&mut self, truth: Truth<'_>, response: &Response) -> Result<(), Violation> {
        self.fragments.extend_from_slice(&response.events);
        if response.fragment {
            return Ok(());
        }
        let events = std::mem::take(&mut self.fragments);
        let Some((next, last)) = self.next.zip(events.last().map(|event| event.kv.mod_revision)) else {
            return self.violation("parts without an event");
        };
        if last > response.revision || last > truth.kv.revision() {
            return self.violation(&format!("an event of revision {last}, which does not exist"));
        }
        self.check_not_restored(truth, next, last)?;
        // The response must have all events from `next` to its last revision.
        let mut received = events.iter();
        for expected in self.expected(truth, next, last) {
            match received.next() {
                Some(event) => self.compare(truth, event, expected)?,
                None => return self.violation(&format!("missing: {}", show(expected))),
            }
        }
        if let Some(event) = received.next() {
            let what = format!("not expected at {next} and above: {} at {}", show_kv(&event.kv), event.kv.mod_revision);
            return self.violation(&what);
        }
        self.next = Some(Revision(last.0 + 1));
        Ok(())
    }

    fn progress(&mut self, truth: Truth<'_>, revision: Revision) -> Result<(), Violation> {
        if !self.fragments.is_empty() {
            return self.violation("progress amid the parts of a response");
        }
        if revision > truth.kv.revision() {
            return self.violation(&format!("progress to {revision}, which does not exist"));
        }
        let Some(next) = self.next else { return Ok(()) };
        if let Some(change) = self.expected(truth, next, revision).next() {
            return self.violation(&format!("progress to {revision} without {}", show(change)));
        }
        self.check_not_restored(truth, next, revision)?;
        self.next = Some(next.max(Revision(revision.0 + 1)));
        Ok(())
    }

    /// The changes of `from..=through` that the watcher must receive.
    fn expected<'k>(
        &self,
        truth: Truth<'k>,
        from: Revision,
        through: Revision,
    ) -> impl Iterator<Item = &'k Change> + use<'k> {
        let Request { range, no_put, no_delete, .. } = self.request.clone();
        truth.kv.revisions(from.max(Revision(2))..=through).flat_map(move |revision| truth.kv.changes(revision)).filter(
            move |change| {
                let dropped = match change {
                    Change::Put { .. } => no_put,
                    Change::Delete { .. } => no_delete,
                };
                !dropped && range.contains(change.key())
            },
        )
    }

    fn compare(&self, truth: Truth<'_>, event: &Event, expected: &Change) -> Result<(), Violation> {
        let (kv, delete, prev) = match expected {
            Change::Put { kv, prev } => (kv.clone(), false, prev.as_ref()),
            Change::Delete { revision, prev } => (tombstone(&prev.key, *revision), true, Some(prev)),
        };
        if (event.delete, &event.kv) != (delete, &kv) {
            let word = if event.delete { "a delete" } else { "a put" };
            return self.violation(&format!("{word} of {}, expected {}", show_kv(&event.kv), show(expected)));
        }
        // The previous key-value is read at the revision before, which may have been compacted.
        let is_compacted = kv.mod_revision <= truth.compacted;
        let is_right = match (&event.prev_kv, self.request.prev_kv) {
            (None, true) => prev.is_none() || is_compacted,
            (given, true) => given.as_ref() == prev,
            (given, false) => given.is_none(),
        };
        if is_right { Ok(()) } else { self.violation(&format!("{} before {}", show_prev(event), show(expected))) }
    }

    fn violation<T>(&self, what: &str) -> Result<T, Violation> {
        Err(Violation { response: self.received, text: format!("{what} (watching {:?})", self.request) })
    }
}

impl Event {
    /// Returns the event for `change`, with the previous key-value if `prev_kv` is set.
    #[must_use]
    pub fn of(change: &Change, prev_kv: bool) -> Self {
        let (kv, delete, prev) = match change {
            Change::Put { kv, prev } => (kv.clone(), false, prev.clone()),
            Change::Delete { revision, prev } => (tombstone(&prev.key, *revision), true, Some(prev.clone())),
        };
        Self { kv, delete, prev_kv: prev.filter(|_| prev_kv) }
    }
}

fn tombstone(key: &Blob, revision: Revision) -> KeyValue {
    KeyValue {
        key: key.clone(),
        create_revision: Revision(0),
        mod_revision: revision,
        version: 0,
        value: Blob::EMPTY,
        lease: None,
    }
}

fn show(change: &Change) -> String {
    match change {
        Change::Put { kv, .. } => format!("the put {}", show_kv(kv)),
        Change::Delete { revision, prev } => format!("the delete at {revision} of {}", show_kv(prev)),
    }
}

fn show_prev(event: &Event) -> String {
    event
        .prev_kv
        .as_ref()
        .map_or_else(|| "no previous state".to_owned(), |kv| format!("previous state {}", show_kv(kv)))
}
