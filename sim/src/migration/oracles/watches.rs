//! A watch that resumes on Quorate where it ended on etcd, or on an earlier process, has no gaps. (Invariant 7)

use std::collections::BTreeMap;

use quorate_core::{NodeId, Revision, watch};
use quorate_jepsen::model::Kv;
use quorate_jepsen::watch::{Event, Request, Response, check};

use crate::migration::clients::all_keys;
use crate::oracles::{Oracle, Verdict};

/// The streams of one watching client per member.
#[derive(Default)]
pub(crate) struct Watches {
    /// The revision at which each member's client resumes.
    next: BTreeMap<NodeId, Revision>,
    streams: Vec<(NodeId, Request, Vec<Response>)>,
    /// The position in `streams` of each member's open stream.
    open: BTreeMap<NodeId, usize>,
}

impl Watches {
    /// Notes that the client of member `id` has all events up to `revision`.
    pub(super) fn advance(&mut self, id: NodeId, revision: Revision) {
        self.next.insert(id, revision.next());
    }

    /// Opens a stream on member `id`. Returns its number and the revision at which it starts.
    pub(crate) fn open(&mut self, id: NodeId) -> (usize, Option<Revision>) {
        let (number, start) = (self.streams.len(), self.next.get(&id).copied());
        let request = Request { range: all_keys(), start, prev_kv: false, no_put: false, no_delete: false };
        self.streams.push((id, request, Vec::new()));
        self.open.insert(id, number);
        (number, start)
    }

    pub(crate) fn close(&mut self, id: NodeId) {
        self.open.remove(&id);
    }

    /// Records a response on the open stream of member `id`.
    pub(crate) fn receive(&mut self, id: NodeId, response: &watch::Response) {
        let watch::Response { created, canceled, compact_revision, .. } = *response;
        let event = |it: &watch::Delivered| Event { kv: it.event.kv.clone(), delete: it.event.deleted, prev_kv: None };
        let events: Vec<Event> = response.events.iter().map(event).collect();
        match (compact_revision, events.last()) {
            (Some(compacted), _) => _ = self.next.insert(id, compacted.next()),
            (None, Some(last)) => self.advance(id, last.kv.mod_revision),
            (None, None) => {}
        }
        let revision = response.revision.unwrap_or(Revision(0));
        self.streams[self.open[&id]].2.push(Response {
            revision,
            created,
            canceled,
            compact_revision,
            events,
            fragment: false,
        });
    }

    /// Checks all streams against the true history. The open streams of `members` must have reached `through`.
    pub(super) fn check(&self, truth: &Kv, compacted: Revision, (members, through): (&[NodeId], Revision)) -> Verdict {
        for (number, (id, request, responses)) in self.streams.iter().enumerate() {
            let through = (members.contains(id) && self.open.get(id) == Some(&number)).then_some(through);
            if let Err(violation) = check(truth, compacted, request, responses, through) {
                return Err(Oracle::Watch.violation(format!("stream {number} on member {id}: {violation}")));
            }
        }
        Ok(())
    }
}
