//! `watch`: a watcher receives the correct events, even across reconnections. This file passes each response to
//! `quorate_jepsen::watch`, which compares it with the history. It checks nine guarantees:
//! - *ordered*, *unique*, *atomic* and *reliable*: events arrive once and in order, and all events of a revision are in
//!   one response. No event is missing during the run (`Watcher::events`) or at its end ([`check_complete`]).
//! - *resumable*: a watcher that reconnects at the revision after its last event receives all later events. If that
//!   revision is compacted, it receives a compaction error instead (`Watcher::canceled`). [`check_notifications`]
//!   creates a new checker for the reconnected watcher.
//! - *bookmarkable*: a progress notification follows all events up to its revision (`Watcher::progress`), and never
//!   moves a watcher backwards (`plan/workload/watcher.rs`). The separate `progress` oracle checks that idle watchers
//!   receive such notifications (`Actor::check_progress`).
//! - *prev_kv*: an event includes the previous key-value pair exactly if it was requested (`Watcher::compare`).
//! - *is-create*: an event's create revision and version match the store (`Watcher::compare`).
//! - *filter*: a watcher receives exactly the events in its range that pass its filters (`Watcher::expected`).
//!
//! `check_boundaries` checks that a watcher that keeps up gets one revision per response.
//!
//! The actors that read the responses report protocol errors under the same oracle name. An example is a response for a
//! watcher that is not on the stream.

use quorate_api::mvccpb;
use quorate_core::Revision;
use quorate_jepsen::watch::{self, Truth};

use super::evidence::Clue;
use super::{Oracle, Verdict, Violation};
use crate::devices::name::Name;
use crate::plan::wire;
pub(crate) use crate::plan::workload::watcher::WatchChecker;
use crate::plan::workload::watcher::{Notification, WatchOptions, Watcher};

/// Compares the notifications that `watcher` got since the last check with the history, and forgets them. Returns their
/// number.
///
/// # Errors
/// The first difference.
pub(crate) fn check_notifications(watcher: &mut Watcher, truth: Truth<'_>) -> Result<u64, Violation> {
    let all = std::mem::take(&mut watcher.notifications);
    for notification in &all {
        if let Notification::Created { from, member, .. } = notification {
            watcher.checker.watcher = Some(watch::Watcher::new(request(watcher, *from)));
            watcher.checker.member = *member;
        }
        let WatchChecker { watcher: checker, member, announced, recent } = &mut watcher.checker;
        let Some(checker) = checker else {
            return Err(Oracle::Watch.violation(format!("notified before it was created: {}", brief(notification))));
        };
        check_boundaries(notification, announced)
            .map_err(|violation| attribute(violation, &watcher.options, *member))?;
        let verdict = checker.receive(truth, &response(notification));
        if recent.len() == 4 {
            recent.pop_front();
        }
        recent.push_back(brief(notification));
        verdict.map_err(|violation| {
            let recent: Vec<&str> = recent.iter().map(String::as_str).collect();
            let text = format!("{}\n  before: {}", violation.text, recent.join("; "));
            attribute(Oracle::Watch.violation(text).involving([clue(notification)]), &watcher.options, *member)
        })?;
    }
    Ok(all.len() as u64)
}

/// Checks that several revisions share a response only if this header, or the `announced` one before it, is ahead of them.
fn check_boundaries(notification: &Notification, announced: &mut Revision) -> Verdict {
    let (header, events) = match notification {
        Notification::Created { header, .. } => (*header, &[][..]),
        Notification::Events { header, events } => (*header, &events[..]),
        Notification::Progress(_) | Notification::Compacted(_) => return Ok(()),
    };
    let before = std::mem::replace(announced, header);
    let [first, last] = [events.first(), events.last()].map(|it| Some(Revision(it?.kv.as_ref()?.mod_revision)));
    if first > Some(before) && first < last && last == Some(header) {
        return Err(Oracle::Watch
            .violation(format!("a watcher that keeps up gets {}", brief(notification)))
            .involving([clue(notification)]));
    }
    Ok(())
}

/// Checks that a watcher, unless it has ended, got all events up to `last`. Its notifications must have been checked
/// before.
///
/// # Errors
/// An event is missing.
pub(crate) fn check_complete(watcher: &Watcher, truth: Truth<'_>, last: Revision) -> Verdict {
    let checker = watcher.checker.watcher.as_ref().filter(|_| !watcher.finished);
    let verdict = checker.map_or(Ok(()), |checker| checker.must_have(truth, last));
    verdict.map_err(|violation| {
        let violation = Oracle::Watch.violation(violation.text).involving([Clue::Revision(last)]);
        attribute(violation, &watcher.options, watcher.checker.member)
    })
}

/// Adds the watcher's options, and the member that has served it, to `violation`.
fn attribute(violation: Violation, options: &WatchOptions, member: usize) -> Violation {
    violation
        .redescribed(|text| format!("{text}\n  watcher on {}: {options:?}", Name(member)))
        .involving([Clue::Member(member)])
}

fn request(watcher: &Watcher, start: Option<Revision>) -> watch::Request {
    let options = &watcher.options;
    let (no_put, no_delete) = (options.no_put, options.no_delete);
    watch::Request { range: options.range.clone(), start, prev_kv: options.prev_kv, no_put, no_delete }
}

fn response(notification: &Notification) -> watch::Response {
    let none = watch::Response::default();
    match notification {
        Notification::Created { header, .. } => watch::Response { revision: *header, created: true, ..none },
        Notification::Events { header, events } => {
            watch::Response { revision: *header, events: events.iter().map(event).collect(), ..none }
        }
        Notification::Progress(revision) => watch::Response { revision: *revision, ..none },
        Notification::Compacted(at) => watch::Response { canceled: true, compact_revision: Some(*at), ..none },
    }
}

fn event(event: &mvccpb::Event) -> watch::Event {
    watch::Event {
        kv: wire::key_value(event.kv.clone().unwrap_or_default()),
        delete: event.r#type == mvccpb::event::EventType::Delete as i32,
        prev_kv: event.prev_kv.clone().map(wire::key_value),
    }
}

/// Returns the first revision that a notification tells about.
fn clue(notification: &Notification) -> Clue {
    Clue::Revision(match notification {
        Notification::Events { header, events } => {
            events.first().and_then(|event| event.kv.as_ref()).map_or(*header, |kv| Revision(kv.mod_revision))
        }
        Notification::Created { header: revision, .. }
        | Notification::Progress(revision)
        | Notification::Compacted(revision) => *revision,
    })
}

/// A notification as short text, without keys and values.
fn brief(notification: &Notification) -> String {
    match notification {
        Notification::Created { from, header, .. } => format!("created at {header}, from {from:?}"),
        Notification::Events { header, events } => {
            let revisions: Vec<i64> = events.iter().filter_map(|e| Some(e.kv.as_ref()?.mod_revision)).collect();
            format!("events of {revisions:?} at {header}")
        }
        Notification::Progress(revision) => format!("progress {revision}"),
        Notification::Compacted(at) => format!("compacted {at}"),
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::request::{KeyRange, PutRequest};
    use quorate_jepsen::model::Kv;

    use super::*;
    use crate::oracles::fixtures::event;

    fn store() -> Kv {
        let mut kv = Kv::default();
        for value in ["1", "2", "3"] {
            kv.put(&PutRequest::new("a", value));
        }
        kv
    }

    fn verdict(revisions: &[i64], last: Option<Revision>) -> Verdict {
        let kv = store();
        let options = WatchOptions {
            range: KeyRange::Key("a".into()),
            no_put: false,
            no_delete: false,
            prev_kv: false,
            progress_notify: false,
        };
        let mut notifications = vec![Notification::Created { from: Some(Revision(2)), header: Revision(4), member: 0 }];
        let events =
            revisions.iter().map(|&at| Notification::Events { header: Revision(4), events: vec![event(&kv, at)] });
        notifications.extend(events);
        let (mut watcher, truth) = (Watcher::of(options, notifications), Truth { kv: &kv, compacted: Revision(-1) });
        check_notifications(&mut watcher, truth)?;
        last.map_or(Ok(()), |last| check_complete(&watcher, truth, last))
    }

    #[test]
    fn missing_repeated_and_reordered_events_are_violations() {
        assert_eq!(verdict(&[2, 3, 4], Some(Revision(4))), Ok(()));
        assert_eq!(verdict(&[2, 3], None), Ok(()));
        assert!(verdict(&[2, 3], Some(Revision(4))).is_err());
        assert!(verdict(&[2, 4], None).is_err());
        assert!(verdict(&[2, 2, 3], None).is_err());
        assert!(verdict(&[3, 2], None).is_err());
    }
}
