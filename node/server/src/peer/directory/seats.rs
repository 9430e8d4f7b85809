//! Passes the hellos and the results of dialling to the [`Roster`], which decides which process counts as each peer.

use std::sync::Arc;
use std::time::Instant;

use prometheus::IntCounter;
use quorate_api::quorate::peer::v1 as pb;
use quorate_core::{LogIndex, NodeId};
use quorate_member::peer::place::Progress;
use quorate_member::peer::roster::{Circumstances, Roster};
use quorate_member::url::Url;
use tokio::sync::watch;
use tracing::warn;

use super::{Applied, Directory, Pipe};
use crate::peer::{DUPLICATE, OBJECTION_PAUSE_MAX, Refusal, objector};

impl Directory {
    /// Builds the first message of a stream with `to`. `dialled` is the URL if this member has dialled.
    pub(in crate::peer) fn hello(&self, to: NodeId, dialled: Option<&Url>) -> pb::Message {
        let (dialled, commit) = (dialled.map(Url::to_string), self.commit());
        let hello = self.state().roster.hello(to, dialled.as_deref(), commit);
        pb::Message { message: Some(pb::message::Message::Hello(hello)) }
    }

    /// Accepts a stream if [`Roster::admit`] does. Returns the counter for the bytes received from its sender.
    pub(in crate::peer) fn admit(self: &Arc<Self>, hello: &pb::Hello) -> Result<IntCounter, Refusal> {
        let from = NodeId(hello.member_id);
        if self.is_removed(from) {
            return Err(Refusal::Removed);
        }
        self.note_program(from, true);
        self.decide(from, |roster, circumstances| {
            let by = roster.process();
            roster.admit(hello, circumstances).map_err(|why| Refusal::Misplaced { member: from, why, by })
        })?;
        self.dial(from);
        Ok(self.received_bytes(from))
    }

    /// Keeps the stream that this member has dialled at `url` if [`Roster::answered`] does.
    pub(in crate::peer) fn answered(&self, url: &Url, hello: &pb::Hello) -> Result<(), Refusal> {
        let member = NodeId(hello.member_id);
        self.decide(member, |roster, circumstances| {
            let by = roster.process();
            roster.answered(&url.to_string(), hello, circumstances).map_err(|why| Refusal::Misplaced {
                member,
                why,
                by,
            })
        })
    }

    /// Records an attempt to dial `id` at `url` that has opened no stream. `status` is the error of the call, if it came to one.
    pub(in crate::peer) fn not_opened(&self, id: NodeId, url: &Url, status: Option<&tonic::Status>) {
        self.decide(id, |roster, _| {
            match status.and_then(objector) {
                Some(process) => roster.found(id, &url.to_string(), process),
                None => roster.not_found(id, &url.to_string()),
            }
            if status.is_some_and(|status| status.metadata().contains_key(DUPLICATE)) {
                roster.unmasked(id);
            }
        });
    }

    /// Logs that this member has refused a stream from `address`. Each restart of a peer may cause a few objections, so those are
    /// logged only if they last.
    pub(in crate::peer) fn log_refusal(&self, address: Option<&str>, refusal: &Refusal) {
        if let Refusal::Misplaced { member, .. } = refusal {
            let mut state = self.state();
            let objections = state.peers.get_mut(member).map(|peer| &mut peer.objections);
            if !objections.is_some_and(|it| it.observe(Instant::now(), OBJECTION_PAUSE_MAX)) {
                return;
            }
        }
        warn!(address, reason = refusal.to_string(), "refused a peer's stream");
    }

    /// Subscribes to [`Roster::progress`].
    pub(crate) fn place_changes(&self) -> watch::Receiver<Option<Progress>> {
        self.place.subscribe()
    }

    /// Returns whether this member's flags give it other peer URLs than the member list.
    pub(crate) fn is_displaced(&self) -> bool {
        self.state().roster.standing() != pb::Standing::Home
    }

    /// Tells the subscribers if the progress of `roster` has changed.
    pub(super) fn report_place(&self, roster: &Roster) {
        let progress = roster.progress();
        self.place.send_if_modified(|reported| std::mem::replace(reported, progress.clone()) != progress);
    }

    /// Lets the roster decide about `id`, and closes the streams of a process that has lost its seat.
    fn decide<T>(&self, id: NodeId, decision: impl FnOnce(&mut Roster, Circumstances) -> T) -> T {
        let commit = self.commit();
        let mut state = self.state();
        let contact = state.peers.get(&id).map(|peer| peer.link.contact()).unwrap_or_default();
        let holder = state.roster.holder(id);
        let result = decision(&mut state.roster, Circumstances { commit, contact });
        if let Some(peer) = state.peers.get(&id).filter(|_| state.roster.holder(id) != holder) {
            peer.pipes.values().for_each(Pipe::close);
        }
        self.report_place(&state.roster);
        result
    }

    /// Sets the source of the applied index.
    pub(in crate::peer) fn follow_applied(&self, applied: Applied) {
        self.applied.get_or_init(|| applied);
    }

    /// Returns the highest index that is known to be committed. The status is published only after an election or a similar change.
    fn commit(&self) -> LogIndex {
        let applied = self.applied.get().and_then(|applied| applied());
        self.status.get().map(|status| status.borrow().commit).max(applied).unwrap_or(LogIndex(0))
    }
}
