//! The interface of [`Applier`] in release 0.1.0.

use std::collections::VecDeque;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

use quorate_core::store::RevisionEvents;
use quorate_core::{Instant, Revision, StreamId, released, replica, watch};

use super::with_current;
use crate::applier::{Applier, Figures, HistoryRead, Input, OpenError, Published, Snap, io};
use crate::backend::{BackendError, Backends, Defragmentation, Verification};

released! {
    struct Effects<S> for io::Effects<S> {
        published: Option<Arc<Published<S>>>,
        driver: Vec<replica::Input> = driver.into_iter().map(Into::into).collect(),
        watch: Vec<(StreamId, watch::Response)>,
        history: Vec<HistoryRead<S>>,
        compacted: Option<Revision>,
        defragment: Option<Defragmentation>,
        verify: Option<Verification>,
        figures: Figures,
        changes: Option<Vec<RevisionEvents>>,
    }
}

released! {
    enum Output<S> for io::Output<S> {
        Publish(state: Arc<Published<S>>),
        Respond(stream: StreamId, response: watch::Response),
        Report(input: replica::Input = input.into()),
        Compacted(revision: Revision),
    }
}

impl<S> Default for Effects<S> {
    fn default() -> Self {
        io::Effects::default().into()
    }
}

impl<S> Effects<S> {
    /// Removes the results that clients can observe. The caller carries them out in the order given.
    pub fn outputs(&mut self) -> impl Iterator<Item = Output<S>> {
        with_current(self, |it: &mut io::Effects<S>| Vec::from_iter(it.outputs())).into_iter().map(Into::into)
    }
}

impl<B: Backends> Applier<B> {
    /// Calls [`Applier::run_turn`] with the types of release 0.1.0.
    pub fn turn(
        &mut self,
        now: Instant,
        inputs: &mut VecDeque<Input>,
        effects: &mut Effects<Snap<B>>,
    ) -> Result<(), OpenError> {
        with_current(effects, |effects| self.run_turn(now, inputs, effects).and(fail_if_full(effects)))
    }

    /// Calls [`Applier::run_inputs`] with the types of release 0.1.0.
    pub fn take(
        &mut self,
        now: Instant,
        inputs: &mut VecDeque<Input>,
        effects: &mut Effects<Snap<B>>,
    ) -> Result<(), OpenError> {
        with_current(effects, |effects| self.run_inputs(now, inputs, effects).and(fail_if_full(effects)))
    }

    /// Calls [`Applier::run_compaction`] with the types of release 0.1.0.
    pub fn compact(&mut self, effects: &mut Effects<Snap<B>>) -> Result<(), OpenError> {
        with_current(effects, |effects| self.run_compaction(effects))
    }
}

/// Turns the report of a snapshot that does not fit into an error, because the released inputs cannot express it.
fn fail_if_full<S>(effects: &mut io::Effects<S>) -> Result<(), OpenError> {
    let reports = effects.driver.extract_if(.., |it| matches!(it, replica::io::Input::SnapshotOutOfSpace)).count();
    if reports == 0 { Ok(()) } else { Err(BackendError::out_of_space("cannot store a snapshot").into()) }
}

// Release 3284556 had these auto traits, which private fields have since removed.
impl<B: Backends> UnwindSafe for Applier<B> {}
impl<B: Backends> RefUnwindSafe for Applier<B> {}
