//! Writes and compactions that the applier queues while another thread has the watch hub.

use std::collections::VecDeque;

use quorate_core::command::Command;
use quorate_core::request::KeyRange;
use quorate_core::rng::Rng;
use quorate_core::watch::{self, Create, Response};
use quorate_core::{Instant, Revision, StreamId};
use quorate_member::applier::io::Effects;
use quorate_member::applier::{HistoryRead, Input, KEPT_STATES_MAX};

use super::applier::{Subject, put};
use crate::components::{Outcome, below};
use crate::devices::backend::SimSnapshot;

/// The stream of the watcher under test, which is up to date when the hub is lent.
const LIVE: StreamId = StreamId(1);

pub(super) fn run(rng: &mut Rng) -> Outcome {
    for (writes, compacts) in [(50 + below(rng, 30), false), (KEPT_STATES_MAX, true)] {
        let responses = responses_after(writes, compacts, rng)?;
        let events = responses.iter().flat_map(|response| &response.events);
        let sizes =
            events.map(|it| (it.prev_kv.as_ref().map(|previous| previous.value.len()), it.event.kv.value.len()));
        let expected = Vec::from_iter((0..writes).map(|size| (Some(size), size + 1)));
        same!("the previous and new sizes of {writes} queued writes", Vec::from_iter(sizes), expected);
        require!(responses.iter().all(|response| !response.canceled), "{writes} queued writes cancel a watcher");
    }
    let responses = responses_after(KEPT_STATES_MAX + 1, true, rng)?;
    let is_compacted = responses.last().is_some_and(|last| last.canceled && last.compact_revision.is_some());
    require!(is_compacted, "the queue keeps the states from before any number of compactions");
    Ok(())
}

/// Returns the responses of the live watcher to `writes` queued puts. Each put makes the value one byte longer.
fn responses_after(writes: usize, compacts: bool, rng: &mut Rng) -> Outcome<Vec<Response>> {
    let mut subject = Subject::new(rng)?;
    (0..2).try_for_each(|_| subject.apply(put(b"k", 0)).map(drop))?;
    subject.turn(create(LIVE, None))?;
    let lent = lend_hub(&mut subject)?;
    for size in 1..=writes {
        subject.apply(put(b"k", size))?;
        if compacts {
            subject.apply(Command::Compact { revision: subject.applier.published().view.revision() })?;
        }
    }
    let mut responses = subject.turn([lent.run()])?.watch;
    for _ in 0..5 {
        responses.extend(subject.turn([])?.watch);
    }
    Ok(responses.into_iter().filter(|it| it.0 == LIVE).map(|it| it.1).collect())
}

fn create(stream: StreamId, start: Option<Revision>) -> [Input; 2] {
    let create = Create {
        range: Some(KeyRange::Key("k".into())),
        start,
        id: None,
        progress_notify: false,
        no_put: false,
        no_delete: false,
        prev_kv: true,
        fragment: false,
    };
    [watch::Input::Open(stream), watch::Input::Create(stream, create)].map(Input::Watch)
}

/// Adds a watcher that needs past previous values, and returns the read that borrows the hub for them.
fn lend_hub(subject: &mut Subject) -> Outcome<HistoryRead<SimSnapshot>> {
    let mut inputs = VecDeque::from(create(StreamId(2), Some(Revision(2))));
    for _ in 0..5 {
        let mut effects = Effects::default();
        subject.applier.run_inputs(Instant(0), &mut inputs, &mut effects)?;
        match effects.history.pop() {
            Some(read) if read.holds_watch_hub() => return Ok(read),
            read => inputs.extend(read.map(HistoryRead::run)),
        }
    }
    Err("the applier reads past previous values itself".into())
}
