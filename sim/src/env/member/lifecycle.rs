//! The start and the stop of a simulated process. The server's own `quorate_member::lifecycle` decides on both.

use std::io;

use quorate_core::request::Member;
use quorate_core::rng::Rng;
use quorate_core::{NodeId, replica};
use quorate_member::boot::Stamp;
use quorate_member::driver::io::Event;
use quorate_member::lifecycle::{Admission, Gate, handover_timeout};
use quorate_member::peer::Identity;
use quorate_member::service::check_restored;

use super::Process;
use crate::devices::backend::SimBackends;
use crate::devices::name::Name;

impl Process {
    /// What the member does with clients.
    #[must_use]
    pub(crate) fn gate(&self) -> Gate {
        self.driver.gate()
    }

    /// Whether a client can open a stream. A client of a starting or draining member turns to another member.
    #[must_use]
    pub(crate) fn accepts_streams(&self) -> bool {
        self.gate().admit(false) == Admission::Serve && !self.gate().turns_clients_away()
    }

    /// Whether it refuses watches and reads, because its cluster awaits a restore or is paused for one.
    #[must_use]
    pub(crate) fn withholds_data(&self) -> bool {
        check_restored(&self.published.view).is_err()
    }

    /// The process receives SIGTERM.
    pub(crate) fn stop(&mut self) {
        self.driver.stop(handover_timeout(self.settings.election_timeout));
        self.wake();
    }

    /// The last client of the stopping process has disconnected.
    pub(crate) fn clients_gone(&mut self) {
        self.driver.clients_gone();
        self.wake();
    }

    /// Closes the log and updates its stamp in `backends`, as a server does before it exits.
    pub(crate) fn close(&mut self, backends: &SimBackends) -> io::Result<()> {
        self.log.close()?;
        let (incarnation, commit) = Stamp::position_of(self.replica().raft());
        if let Some(stamp) = backends.inventory().stamp.and_then(|stamp| stamp.advanced(incarnation, commit)) {
            backends.set_stamp(stamp);
        }
        Ok(())
    }

    /// Returns the identity that it presents to its peers.
    pub(crate) fn identity(&self) -> Identity {
        super::peers::identity(self.replica().raft())
    }

    /// Accepts a stream that `peer` has opened to this member.
    pub(crate) fn accept_stream(&mut self, peer: &Self) {
        let hello = peer.identity().hello(self.identity().member, &peer.own_record().peer_urls);
        self.identity().check_hello(&hello).expect("a member accepts the streams of its own cluster");
        let from = NodeId(hello.member_id);
        self.events.push(Event::Input(replica::io::Input::PeerConnected { from }));
    }

    /// Reports that the streams with `peer` have changed.
    pub(crate) fn streams_changed(&mut self, peer: NodeId, streams: quorate_core::raft::succession::Streams) {
        self.events.push(Event::Input(replica::io::Input::Streams { peer, streams }));
    }

    /// The stream to `to` has been opened again.
    pub(crate) fn stream_opened(&mut self, to: NodeId) {
        self.driver.stream_opened(to);
        self.wake();
    }

    /// The name and URLs that the process was started with.
    #[must_use]
    pub(crate) fn own_record(&self) -> &Member {
        self.replica().config().publish.as_ref().expect("every simulated member publishes itself")
    }

    fn wake(&mut self) {
        self.events.push(Event::Input(replica::io::Input::Wake));
    }
}

/// Draws the name and the client URL of a process on `machine`. Some starts change them, as an operator may.
pub(super) fn draw_own_record(machine: usize, usual: Member, process_rng: &Rng) -> Member {
    let rng = &mut process_rng.split(0x9B15);
    let name = if rng.chance(1, 8) { format!("{}-renamed", usual.name) } else { usual.name.clone() };
    let port = if rng.chance(1, 4) { 12379 } else { 2379 };
    Member { name, client_urls: vec![format!("http://{}:{port}", Name(machine))], ..usual }
}
