//! The inputs and outputs of one turn of the archiver.

use quorate_core::{ClusterId, Instant, Term};

use super::Config;
use super::backlog::Backlog;
use super::lane::Outbox;
use super::object::{Id, Point};
use super::successor::Uptime;
use crate::applier::Published;

pub(super) struct Turn<'a, S> {
    pub(super) config: &'a Config,
    /// The IDs under which empty members could found this cluster again.
    pub(super) clusters: &'a [ClusterId],
    pub(super) backlog: &'a Backlog,
    pub(super) state: &'a Published<S>,
    /// The term in which this member leads, or has led.
    pub(super) term: Term,
    /// False while a former or stopping leader finishes its uploads.
    pub(super) leads: bool,
    pub(super) is_stopping: bool,
    pub(super) uptime: Uptime,
    pub(super) outbox: Outbox<'a>,
}

impl<S> Turn<'_, S> {
    /// Describes the published state.
    pub(super) fn point(&self) -> Point {
        let Published { applied, view, hash, .. } = self.state;
        Point { index: *applied, revision: view.revision(), time: self.backlog.now(), hash: *hash }
    }

    /// Returns the timeline in the replicated state.
    pub(super) fn timeline(&self) -> Option<Id> {
        self.state.view.archive().timeline.map(Id)
    }

    pub(super) fn now(&self) -> Instant {
        self.outbox.now
    }
}
