//! Opens the connections that the links ask for.

use std::time::Duration;

use quorate_core::{Instant, NodeId};
use quorate_member::peer::link::{ATTEMPTS_MAX, DialEnd, Handshake, Kind, Link, Side, StreamId, dial_timeout};
use quorate_member::peer::seat::Objection;

use super::Peer;
use super::connection::{Connection, End, EndState, Pipe};
use crate::devices::time::Nanos;
use crate::devices::trace;
use crate::env::Env;
use crate::env::event::LinkEvent;
use crate::env::machine::Machine;

/// The handshakes of TCP and of the stream take this many round trips.
const HANDSHAKE_ROUND_TRIPS: u64 = 2;

/// An attempt to dial, or the pause before it.
#[derive(Clone, Copy)]
pub(super) struct Dial {
    /// The end of the pause.
    begins: Nanos,
    /// The time of the attempt's next event. Its other events are outdated.
    due: Nanos,
    /// The index among the peer's URLs.
    url: usize,
}

/// How a peer's address responds to a new connection.
enum Response {
    Silence,
    Refusal,
    /// The process on this machine reads the hello.
    Listens(usize),
}

impl Env {
    pub(crate) fn dial_timeout(&self) -> Duration {
        dial_timeout(Duration::from_nanos(self.setup.knobs.election))
    }

    /// Begins to dial the peers that the process on `machine` has learned of since the previous call, and passes on
    /// the changes of its own place.
    pub(crate) fn add_links(&mut self, now: Nanos, machine: usize) {
        let Machine { process: Some(process), address, .. } = &mut self.machines[machine] else { return };
        let own = process.identity().member;
        if let Some(marks) = process.follow_place() {
            address.marks = marks;
        }
        for id in process.take_new_peers() {
            let link = Link::new(own, id, self.dial_timeout());
            let Some(transport) = self.transports.processes.get_mut(&machine) else { return };
            if transport.peers.contains_key(&id) {
                continue;
            }
            let first_tick = Instant(now) + link.tick_interval();
            transport.peers.insert(id, Peer { link, streams: Vec::new(), dials: [None; 2], closes_at: None });
            self.schedule_link_event(first_tick.0, machine, id, LinkEvent::Tick(first_tick.0));
            Kind::ALL.into_iter().for_each(|kind| self.begin_dial(now, machine, id, kind, 0));
        }
    }

    /// Reports the end of an attempt or of its stream to the link, and schedules the next attempt.
    pub(super) fn redial(&mut self, now: Nanos, machine: usize, peer: NodeId, kind: Kind, end: DialEnd) {
        let urls = self.machines[machine].process.as_ref().map_or(0, |process| process.urls_of(peer).len()).max(1);
        if let Some(attempt) = self.drive(now, (machine, peer), |link, out| link.dial_ended(kind, end, urls, out)) {
            self.begin_dial((Instant(now) + attempt.pause).0, machine, peer, kind, attempt.url);
        }
    }

    /// Begins the next attempt now, unless it has begun.
    pub(super) fn end_pause(&mut self, now: Nanos, machine: usize, peer: NodeId, kind: Kind) {
        if let Some(dial) = self.dial(machine, peer, kind).filter(|dial| dial.begins > now) {
            self.begin_dial(now, machine, peer, kind, dial.url);
        }
    }

    fn dial(&mut self, machine: usize, peer: NodeId, kind: Kind) -> Option<Dial> {
        self.transports.peer(machine, peer)?.dials[kind as usize]
    }

    fn begin_dial(&mut self, begins: Nanos, machine: usize, peer: NodeId, kind: Kind, url: usize) {
        let round_trip = |to| self.network.delay_min(machine, to) + self.network.delay_min(to, machine);
        let due = begins + HANDSHAKE_ROUND_TRIPS * self.machine_of(peer).map_or(0, round_trip);
        self.schedule_dial(machine, peer, kind, Dial { begins, due, url });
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
        let Some(dialler) = &self.machines[machine].process else { return false };
        let own = dialler.identity().member;
        // A member without records dials the URL in its flags, which the simulator does not spell out.
        let urls = dialler.urls_of(peer);
        let url = urls.get(dial.url).or(urls.first()).map_or("", String::as_str);
        let response = self.response(now, machine, peer, url);
        let end = match response {
            Response::Silence if Instant(now) < Instant(dial.begins) + self.dial_timeout() => {
                let due = (Instant(now) + self.dial_timeout() / ATTEMPTS_MAX).0;
                self.schedule_dial(machine, peer, kind, Dial { due, ..dial });
                return false;
            }
            Response::Silence => DialEnd::Failed,
            Response::Refusal => DialEnd::Refused,
            Response::Listens(to) if self.machines[to].process.as_ref().is_some_and(|it| it.refuses(own)) => {
                self.redial(now, machine, peer, kind, DialEnd::Failed);
                return true;
            }
            Response::Listens(to) => {
                if self.exchange_hellos(now, url, (machine, own), (to, peer)) {
                    self.connect(now, kind, (machine, own), (to, peer));
                } else {
                    self.redial(now, machine, peer, kind, DialEnd::Failed);
                }
                return false;
            }
        };
        if let Some(dialler) = &mut self.machines[machine].process {
            dialler.roster().not_found(peer, url);
        }
        self.redial(now, machine, peer, kind, end);
        false
    }

    /// Lets two processes, each given by its machine and its member, decide about each other. Returns whether both agree.
    fn exchange_hellos(
        &mut self,
        now: Nanos,
        url: &str,
        (from, own): (usize, NodeId),
        (to, peer): (usize, NodeId),
    ) -> bool {
        let views = [(from, peer), (to, own)];
        let contacts = views.map(|(machine, peer)| self.transports.contact(machine, peer));
        let [dialler, acceptor] = self.machines.get_disjoint_mut([from, to]).expect("no member dials itself");
        let (Some(dialler), Some(acceptor)) = (&mut dialler.process, &mut acceptor.process) else { return false };
        let holders = [dialler.roster().holder(peer), acceptor.roster().holder(own)];
        let verdict = match acceptor.admit(&dialler.hello(peer, Some(url)), contacts[1]) {
            Ok(()) => {
                acceptor.accept_stream(dialler);
                dialler.answered(url, &acceptor.hello(own, None), contacts[0])
            }
            Err(objection) => {
                dialler.roster().found(peer, url, acceptor.roster().process());
                if objection == Objection::Duplicate {
                    dialler.roster().unmasked(peer);
                }
                Err(objection)
            }
        };
        let has_new_holder = [dialler.roster().holder(peer) != holders[0], acceptor.roster().holder(own) != holders[1]];
        if let Err(objection) = verdict {
            self.trace.event(now, trace::Kind::Network, from, peer.0, &[], || format!("dials {url}: {objection:?}"));
        }
        for ((machine, peer), has_new_holder) in views.into_iter().zip(has_new_holder) {
            let ousted = self.transports.peer(machine, peer).filter(|_| has_new_holder).map(|it| it.streams.clone());
            ousted.into_iter().flatten().for_each(|stream| self.close_stream(now, machine, peer, stream));
            self.add_links(now, machine);
        }
        verdict.is_ok()
    }

    fn response(&self, now: Nanos, from: usize, peer: NodeId, url: &str) -> Response {
        let is_reached = |to: &usize| self.machines[*to].is_powered && self.network.is_open(from, *to);
        match self.machine_of(peer) {
            // In half of the runs, an address that a member has left drops all packets.
            Some(to) if self.machines[to].address.url.as_ref().is_some_and(|own| own != url) => {
                if self.setup.seed.is_multiple_of(2) { Response::Silence } else { Response::Refusal }
            }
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
