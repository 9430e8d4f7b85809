//! The faults that hit connections instead of links.

use quorate_member::peer::link::Kind;

use super::connection::{EndState, PipeState};
use crate::devices::network::LinkSelector;
use crate::devices::time::{MILLI, Nanos, long_tail};
use crate::env::Env;
use crate::env::disturbances::Disturbed;
use crate::env::event::LinkEvent;
use crate::plan::swarm::{Stream, stream};

impl Env {
    /// In three of four calls, resets the connections between `machine` and the machines that `is_hit` selects, and refuses
    /// new ones for up to `span`. A restart of a sidecar has this effect, which looks like the death of the process.
    pub(crate) fn restart_sidecar(&mut self, now: Nanos, machine: usize, span: Nanos, is_hit: impl Fn(usize) -> bool) {
        let rng = &mut stream(self.setup.seed, Stream::Extremes, 59).split(now);
        let Some(transport) = self.transports.processes.get_mut(&machine).filter(|_| rng.chance(3, 4)) else { return };
        // Some streams reopen in the middle of the election.
        let span = if rng.chance(1, 4) { span.min(rng.below(self.setup.knobs.heartbeat)) } else { span };
        for other in (0..self.machines.len()).filter(|it| is_hit(*it)) {
            transport.refused_until.insert(other, now + span);
            let link = LinkSelector { from: Some(other), to: Some(machine) };
            self.disturbances.record(now, Disturbed::Links(link), now + span);
        }
        let mut resets = Vec::new();
        for id in transport.peers.values().flat_map(|peer| &peer.streams) {
            let connection = self.transports.connections.get_mut(id).expect("an open end keeps its connection");
            let (own, far) = connection.seen_from(machine);
            if is_hit(far.machine) && far.state == EndState::Open {
                resets.extend([(machine, far.member, *id), (far.machine, own.member, *id)]);
            }
        }
        for (member, peer, id) in resets {
            self.schedule_link_event(now + 1 + long_tail(rng, MILLI), member, peer, LinkEvent::Reset(id));
        }
    }

    /// Reports to all other members that the process on `machine` is dead for `span`, although its frames still arrive. No
    /// transport does that, but consensus must be safe with any report.
    pub(crate) fn report_false_death(&mut self, now: Nanos, machine: usize, span: Nanos) {
        let Some(peer) = self.machines[machine].id else { return };
        for member in (0..self.machines.len()).filter(|member| *member != machine) {
            self.schedule_link_event(now, member, peer, LinkEvent::FalseReport);
            self.schedule_link_event(now + 1 + span, member, peer, LinkEvent::TrueReport);
        }
    }

    /// Returns whether the sidecar of `machine` refuses connections with `other`.
    pub(super) fn is_refused(&self, now: Nanos, machine: usize, other: usize) -> bool {
        let until = self.transports.processes.get(&machine).and_then(|it| it.refused_until.get(&other));
        !self.is_healed && until.is_some_and(|until| now < *until)
    }

    /// Makes a firewall drop all further packets of the open connections that `is_hit` selects by the dialling machine, the
    /// accepting machine and the kind. New connections work.
    pub(crate) fn forget_connections(&mut self, is_hit: impl Fn(usize, usize, Kind) -> bool) {
        for connection in self.transports.connections.values_mut() {
            let [dialler, acceptor] = &connection.ends;
            if is_hit(dialler.machine, acceptor.machine, connection.kind) {
                connection.ends.iter_mut().for_each(|end| end.incoming.state = PipeState::Forgotten);
            }
        }
    }
}
