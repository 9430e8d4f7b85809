//! Lets a model etcd use a process as its *frontend*, which has the request handlers, the watches and the store.
//!
//! The driver of such a process never runs. The model takes its requests, and supplies the committed entries.

use quorate_core::auth::Author;
use quorate_core::command::Command;
use quorate_core::entry::{Entry, Payload};
use quorate_core::format::codec;
use quorate_core::operation::{Proposal, Provenance};
use quorate_core::replica::io::Request;
use quorate_core::{LogIndex, RequestId, Term};
use quorate_member::applier;
use quorate_member::driver::io::Event;

use super::Process;

impl Process {
    /// Removes and returns the requests that wait for consensus. Pass each answer to [`Process::respond`].
    pub(crate) fn take_requests(&mut self) -> Vec<(RequestId, Request)> {
        let request = |event| if let Event::Request(id, request) = event { Some((id, request)) } else { None };
        self.events.drain(..).filter_map(request).collect()
    }

    /// Sets the term that `Status` reports.
    pub(crate) fn set_term(&mut self, term: Term) {
        self.status.raft.term = term;
    }

    /// Queues an entry of etcd for the applier. With `is_awaited`, the applier reports its result.
    pub(crate) fn queue_entry(
        &mut self,
        (index, term): (LogIndex, Term),
        (command, author): (Command, Author),
        is_awaited: bool,
    ) {
        let provenance = match is_awaited {
            true => Provenance::ViaEtcd { boot_id: self.boot_id, sequence: index.0 },
            false => Provenance::Followed(index),
        };
        let payload = Payload::Command(codec::encode(&Proposal::new(provenance, command, author)));
        self.applier_inputs.push_back(applier::Input::Apply(vec![Entry { term, index, payload }]));
    }
}
