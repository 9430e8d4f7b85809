//! The start and the stop of a simulated process. The server's own `quorate_member::lifecycle` decides on both.

use quorate_core::request::Member;
use quorate_core::rng::Rng;
use quorate_core::{NodeId, replica};
use quorate_member::driver::io::Event;
use quorate_member::lifecycle::{Admission, Gate, handover_timeout};

use super::Process;

impl Process {
    /// What the member does with clients.
    #[must_use]
    pub fn gate(&self) -> Gate {
        self.driver.gate()
    }

    /// Whether a client can open a stream. A client of a starting or draining member turns to another member.
    #[must_use]
    pub fn accepts_streams(&self) -> bool {
        self.gate().admit(false) == Admission::Serve && !self.gate().turns_clients_away()
    }

    /// The process receives SIGTERM.
    pub fn stop(&mut self) {
        self.driver.stop(handover_timeout(self.settings.election_timeout));
        self.wake();
    }

    /// The last client of the stopping process has disconnected.
    pub fn clients_gone(&mut self) {
        self.driver.clients_gone();
        self.wake();
    }

    /// The stream to `to` has been opened again.
    pub fn stream_opened(&mut self, to: NodeId) {
        self.driver.stream_opened(to);
        self.wake();
    }

    /// The name and URLs that the process was started with.
    #[must_use]
    pub fn own_record(&self) -> &Member {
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
    Member { name, client_urls: vec![format!("http://m{machine}:{port}")], ..usual }
}
