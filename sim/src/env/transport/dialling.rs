//! Opens the connections that the links ask for.

use std::time::Duration;

use quorate_core::{Instant, NodeId};
use quorate_member::peer::link::{ATTEMPTS_MAX, DialEnd, Handshake, Kind, Link, Side, StreamId, dial_timeout};

use super::Peer;
use super::connection::{Connection, End, EndState, Pipe};
use crate::devices::time::Nanos;
use crate::env::Env;
use crate::env::event::LinkEvent;

/// The handshakes of TCP and of the stream take this many round trips.
const HANDSHAKE_ROUND_TRIPS: u64 = 2;

/// An attempt to dial, or the pause before it.
#[derive(Clone, Copy)]
pub(super) struct Dial {
    /// The end of the pause.
    begins: Nanos,
    /// The time of the attempt's next event. Its other events are outdated.
    due: Nanos,
}

/// How a peer's address responds to a new connection.
enum Response {
    Silence,
    Refusal,
    /// The process on this machine reads the hello.
    Listens(usize),
}

impl Env {
    fn dial_timeout(&self) -> Duration {
        dial_timeout(Duration::from_nanos(self.setup.knobs.election))
    }

    /// Begins to dial the peers that the process on `machine` has learned of since the previous call.
    pub(crate) fn add_links(&mut self, now: Nanos, machine: usize) {
        let Some(process) = &mut self.machines[machine].process else { return };
        let own = process.identity().member;
        for id in process.take_new_peers() {
            let link = Link::new(own, id, self.dial_timeout());
            let Some(transport) = self.transports.processes.get_mut(&machine) else { return };
            if transport.peers.contains_key(&id) {
                continue;
            }
            let first_tick = Instant(now) + link.tick_interval();
            transport.peers.insert(id, Peer { link, streams: Vec::new(), dials: [None; 2], closes_at: None });
            self.schedule_link_event(first_tick.0, machine, id, LinkEvent::Tick(first_tick.0));
            Kind::ALL.into_iter().for_each(|kind| self.begin_dial(now, machine, id, kind));
        }
    }

    /// Reports the end of an attempt or of its stream to the link, and schedules the next attempt.
    pub(super) fn redial(&mut self, now: Nanos, machine: usize, peer: NodeId, kind: Kind, end: DialEnd) {
        if let Some(attempt) = self.drive(now, (machine, peer), |link, out| link.dial_ended(kind, end, 1, out)) {
            self.begin_dial((Instant(now) + attempt.pause).0, machine, peer, kind);
        }
    }

    /// Begins the next attempt now, unless it has begun.
    pub(super) fn end_pause(&mut self, now: Nanos, machine: usize, peer: NodeId, kind: Kind) {
        if self.dial(machine, peer, kind).is_some_and(|dial| dial.begins > now) {
            self.begin_dial(now, machine, peer, kind);
        }
    }

    fn dial(&mut self, machine: usize, peer: NodeId, kind: Kind) -> Option<Dial> {
        self.transports.peer(machine, peer)?.dials[kind as usize]
    }

    fn begin_dial(&mut self, begins: Nanos, machine: usize, peer: NodeId, kind: Kind) {
        let round_trip = |to| self.network.delay_min(machine, to) + self.network.delay_min(to, machine);
        let due = begins + HANDSHAKE_ROUND_TRIPS * self.machine_of(peer).map_or(0, round_trip);
        self.schedule_dial(machine, peer, kind, Dial { begins, due });
    }

    fn schedule_dial(&mut self, machine: usize, peer: NodeId, kind: Kind, dial: Dial) {
        if let Some(state) = self.transports.peer(machine, peer) {
            state.dials[kind as usize] = Some(dial);
            self.schedule_link_event(dial.due, machine, peer, LinkEvent::Dial(kind));
        }
    }

    /// Continues an attempt if it is due. Returns whether the peer has answered that the dialling member was removed.
    pub(crate) fn continue_dial(&mut self, now: Nanos, machine: usize, peer: NodeId, kind: Kind) -> bool {
        let Some(dial) = self.dial(machine, peer, kind).filter(|dial| dial.due <= now) else { return false };
        match self.response(now, machine, peer) {
            Response::Silence if Instant(now) < Instant(dial.begins) + self.dial_timeout() => {
                let due = (Instant(now) + self.dial_timeout() / ATTEMPTS_MAX).0;
                self.schedule_dial(machine, peer, kind, Dial { due, ..dial });
            }
            Response::Silence => self.redial(now, machine, peer, kind, DialEnd::Failed),
            Response::Refusal => self.redial(now, machine, peer, kind, DialEnd::Refused),
            Response::Listens(to) => {
                let [dialler, acceptor] =
                    self.machines.get_disjoint_mut([machine, to]).expect("no member dials itself");
                let (Some(dialler), Some(acceptor)) = (&dialler.process, &mut acceptor.process) else { return false };
                let own = dialler.identity().member;
                if !acceptor.admit(own, &dialler.announced_urls()) {
                    self.redial(now, machine, peer, kind, DialEnd::Failed);
                    return true;
                }
                acceptor.accept_stream(dialler);
                self.add_links(now, to);
                self.connect(now, kind, (machine, own), (to, peer));
            }
        }
        false
    }

    fn response(&self, now: Nanos, from: usize, peer: NodeId) -> Response {
        let is_reached = |to: &usize| self.machines[*to].is_powered && self.network.is_open(from, *to);
        match self.machine_of(peer) {
            Some(to) if self.is_refused(now, from, to) || self.is_refused(now, to, from) => Response::Refusal,
            Some(to) if !is_reached(&to) || self.machines[to].paused => Response::Silence,
            Some(to) if self.transports.processes.contains_key(&to) => Response::Listens(to),
            _ => Response::Refusal,
        }
    }

    /// Opens a connection between two processes, each of which is given by its machine and its member.
    fn connect(&mut self, now: Nanos, kind: Kind, dialler: (usize, NodeId), acceptor: (usize, NodeId)) {
        self.transports.opened += 1;
        let id = StreamId(self.transports.opened);
        let election_timeout = Some(Duration::from_nanos(self.setup.knobs.election));
        let views = [(Side::Dialled, dialler, acceptor.1), (Side::Accepted, acceptor, dialler.1)];
        let ends = views.map(|(side, (machine, member), peer)| {
            let state = self.transports.peer(machine, peer).expect("a member dials each peer that it admits");
            state.streams.push(id);
            state.dials[kind as usize].take_if(|_| side == Side::Dialled);
            End { machine, member, side, state: EndState::Open, incoming: Pipe::default() }
        });
        self.transports.connections.insert(id, Connection { kind, opened: now, ends });
        for (side, (machine, _), peer) in views {
            let handshake = Handshake { kind, side, is_duplex: true, has_tls: false, election_timeout };
            self.drive(now, (machine, peer), |link, out| link.opened(id, handshake, out));
        }
        self.schedule_turns(now, acceptor.0);
    }
}
