//! Runs the server's [`Link`] for each process and peer, over simulated connections.
//!
//! A connection can stay slow, get stuck, go silent or be reset. In three respects it is harsher than TCP, so that
//! consensus meets everything that it must tolerate:
//!
//! - A lossy link loses, duplicates and reorders single frames, and the transport does not notice.
//! - The frames that a cut or a stuck pipe has held back are lost, even if the connection survives.
//! - Dialling needs only the dialler's direction, so a one-way cut keeps delivering the other direction's frames.

mod connection;
mod dialling;
mod faults;

use std::collections::BTreeMap;

use quorate_core::raft::succession::Streams;
use quorate_core::{Instant, NodeId};
use quorate_member::driver::Frame;
use quorate_member::peer::link::{CLOSE_DELAY, Contact, DialEnd, Link, Output, Side, StreamId};

use self::connection::{Arrival, Connection, EndState, PipeState};
use self::dialling::Dial;
use super::Env;
use super::event::{Event, LinkEvent, queue};
use crate::devices::network::{Deliveries, Flow, Lane};
use crate::devices::time::Nanos;
use crate::devices::trace::Kind;

/// The size of a keep-alive, with its headers of HTTP/2 and gRPC.
const KEEP_ALIVE_BYTES: usize = 19;

/// The transports of all processes, and the connections between them.
#[derive(Default)]
pub(crate) struct Transports {
    /// The transport of each machine whose process runs.
    processes: BTreeMap<usize, Transport>,
    /// The connections that at least one end has not closed.
    connections: BTreeMap<StreamId, Connection>,
    /// The number of connections so far.
    pub(crate) opened: u64,
    /// The number of times that a link has reported a stall.
    pub(crate) stalls: u64,
    /// The machine on which a member with the data of a former cluster runs. It has no transport.
    pub(crate) former_member: Option<usize>,
}

/// The transport of one process.
struct Transport {
    peers: BTreeMap<NodeId, Peer>,
    /// The machines with which new connections are refused, each until this time.
    refused_until: BTreeMap<usize, Nanos>,
}

/// A process's side of its link with one peer.
struct Peer {
    link: Link,
    /// The connections whose end is open here.
    streams: Vec<StreamId>,
    /// The attempt to dial each kind of stream, unless that stream is open.
    dials: [Option<Dial>; 2],
    /// When the link ends, once the peer was removed from the cluster.
    closes_at: Option<Nanos>,
}

impl Transports {
    fn peer(&mut self, machine: usize, peer: NodeId) -> Option<&mut Peer> {
        self.processes.get_mut(&machine)?.peers.get_mut(&peer)
    }

    /// Returns the link of the process on `machine` with `peer`.
    pub(crate) fn link(&self, machine: usize, peer: NodeId) -> Option<&Link> {
        Some(&self.processes.get(&machine)?.peers.get(&peer)?.link)
    }

    /// Returns the signs of life of `peer` that the process on `machine` has seen.
    pub(crate) fn contact(&self, machine: usize, peer: NodeId) -> Contact {
        self.link(machine, peer).map(Link::contact).unwrap_or_default()
    }

    /// Returns whether a process has not yet noticed that its peer has closed a connection, or has lost it in a power cut.
    pub(crate) fn has_half_open_connection(&self) -> bool {
        self.connections.values().any(|it| it.ends.iter().any(|end| end.state != EndState::Open))
    }
}

impl Env {
    /// Gives a process that has just started its transport.
    pub(crate) fn start_transport(&mut self, now: Nanos, machine: usize) {
        let transport = Transport { peers: BTreeMap::new(), refused_until: BTreeMap::new() };
        self.transports.processes.insert(machine, transport);
        self.machines[machine].is_powered = true;
        self.transports.former_member.take_if(|former| *former == machine);
        self.add_links(now, machine);
    }

    /// Ends the transport of a process that has died. Its kernel closes the connections if the machine has power.
    pub(super) fn stop_transport(&mut self, now: Nanos, machine: usize) {
        let Some(transport) = self.transports.processes.remove(&machine) else { return };
        for id in transport.peers.into_values().flat_map(|peer| peer.streams) {
            self.close_end(now, machine, id);
        }
    }

    fn schedule_link_event(&mut self, at: Nanos, member: usize, peer: NodeId, event: LinkEvent) {
        let epoch = self.machines[member].epoch;
        self.events.push(at, queue::member(member, 7), Event::Link { member, epoch, peer, event });
    }

    /// Passes an input to the link of `machine` with `peer`, and performs the outputs. Returns `None` without such a link.
    fn drive<T>(
        &mut self,
        now: Nanos,
        (machine, peer): (usize, NodeId),
        input: impl FnOnce(&mut Link, &mut Vec<Output>) -> T,
    ) -> Option<T> {
        let mut outputs = Vec::new();
        let result = input(&mut self.transports.peer(machine, peer)?.link, &mut outputs);
        for output in outputs {
            if !matches!(output, Output::KeepAlive { .. }) {
                self.trace
                    .event(now, Kind::Network, machine, peer.0, &[], || format!("link with {peer:?}: {output:?}"));
            }
            match output {
                Output::KeepAlive { stream, is_spare } => _ = self.write(now, machine, stream, None, is_spare),
                Output::Close(stream) => self.close_stream(now, machine, peer, stream),
                Output::DialNow(kind) => self.end_pause(now, machine, peer, kind),
                Output::Resend => self.with_process(now, machine, |process| process.stream_opened(peer)),
                Output::Report(streams) => {
                    self.transports.stalls += u64::from(streams.is_stalled);
                    self.with_process(now, machine, |process| process.streams_changed(peer, streams));
                }
            }
        }
        Some(result)
    }

    /// Ends a tick of the link of `machine` with `id`, and schedules the next.
    pub(crate) fn tick_link(&mut self, now: Nanos, due: Nanos, machine: usize, id: NodeId) {
        let Some(process) = &self.machines[machine].process else { return };
        let (leader, is_removed) = (process.status().leader, process.refuses(id));
        let Transports { processes, connections, .. } = &mut self.transports;
        let Some(peer) = processes.get_mut(&machine).and_then(|it| it.peers.get_mut(&id)) else { return };
        if is_removed && now >= *peer.closes_at.get_or_insert((Instant(now) + CLOSE_DELAY).0) {
            return self.remove_link(now, machine, id);
        }
        let mut refused = Vec::new();
        for stream in &peer.streams {
            let (own, _) = connections.get_mut(stream).expect("an open end keeps its connection").seen_from(machine);
            if let Some(is_spare) = own.incoming.take_arrivals(now) {
                peer.link.arrived(*stream, is_spare);
            }
            // The peer dials again, and then learns that it was removed.
            refused.extend((is_removed && own.side == Side::Accepted).then_some(*stream));
        }
        peer.link.delayed(Instant(now).since(Instant(due)));
        let next = Instant(now) + peer.link.tick_interval();
        self.schedule_link_event(next.0, machine, id, LinkEvent::Tick(next.0));
        refused.into_iter().for_each(|stream| self.close_stream(now, machine, id, stream));
        self.drive(now, (machine, id), |link, out| link.tick(leader, |_| true, out));
    }

    fn remove_link(&mut self, now: Nanos, machine: usize, id: NodeId) {
        let Some(peer) = self.transports.processes.get_mut(&machine).and_then(|it| it.peers.remove(&id)) else {
            return;
        };
        peer.streams.into_iter().for_each(|stream| self.close_end(now, machine, stream));
        self.with_process(now, machine, |process| process.streams_changed(id, Streams::default()));
    }

    /// Sends a frame on the streams that its link chooses. Returns the network's queue and the arrivals for each of them.
    pub(crate) fn transmit(
        &mut self,
        now: Nanos,
        (from, to): (usize, usize),
        frame: &Frame,
    ) -> [Option<(Flow, Deliveries)>; 2] {
        let bytes = frame.bytes.len();
        // These programs are models, or run outside the event queue.
        if self.machines[to].has_guest || self.transports.former_member.is_some_and(|it| it == from || it == to) {
            let lane = if frame.bulk { Lane::Snapshot } else { Lane::Frames };
            return [Some((lane.into(), self.network.send(now, from, to, lane, bytes))), None];
        }
        let route = self.transports.peer(from, frame.to).map(|peer| peer.link.route(frame)).unwrap_or_default();
        [
            route.main.and_then(|stream| self.write(now, from, stream, Some(bytes), false)),
            route.spare.and_then(|stream| self.write(now, from, stream, Some(bytes), true)),
        ]
    }

    /// Writes a frame of `frame_bytes`, or else a keep-alive. Returns `None` unless a frame enters the network.
    fn write(
        &mut self,
        now: Nanos,
        from: usize,
        id: StreamId,
        frame_bytes: Option<usize>,
        is_spare: bool,
    ) -> Option<(Flow, Deliveries)> {
        let connection = self.transports.connections.get_mut(&id)?;
        let flow = connection.flow(from);
        let (_, far) = connection.seen_from(from);
        let to = far.machine;
        if far.state == EndState::Closed {
            self.send_reset(now, to, id);
            return None;
        }
        let pipe = &mut far.incoming;
        pipe.state = match (pipe.state, self.network.black_hole(from, to)) {
            (PipeState::Stuck, None) => PipeState::Open,
            (PipeState::Open, Some(bytes_max)) if frame_bytes > Some(bytes_max) => PipeState::Stuck,
            (state, _) => state,
        };
        if pipe.state != PipeState::Open {
            return None;
        }
        let sent = frame_bytes.map(|bytes| (flow, self.network.send_on(now, from, to, flow, bytes)));
        if self.network.is_open(from, to) {
            if sent.is_none() {
                self.network.occupy_uplink(now, from, to, flow, KEEP_ALIVE_BYTES);
            }
            let delay = self.network.delay_min(from, to);
            let last_byte = self.network.drained_at(from, to, flow).max(now) + delay;
            pipe.arrivals.push(Arrival { first_byte: now + delay, last_byte, is_spare });
        }
        sent
    }

    /// Makes a process close one of its streams, and dial again if it had dialled that stream.
    pub(crate) fn close_stream(&mut self, now: Nanos, machine: usize, peer: NodeId, id: StreamId) {
        let Some(state) = self.transports.peer(machine, peer).filter(|it| it.streams.contains(&id)) else { return };
        state.streams.retain(|stream| *stream != id);
        let connection = self.transports.connections.get_mut(&id).expect("an open end keeps its connection");
        let Connection { kind, opened, .. } = *connection;
        let side = connection.seen_from(machine).0.side;
        self.close_end(now, machine, id);
        self.drive(now, (machine, peer), |link, out| link.closed(id, out));
        if side == Side::Dialled {
            self.redial(now, machine, peer, kind, DialEnd::Closed(Instant(now).since(Instant(opened))));
        }
    }

    /// Closes the socket on `machine`.
    fn close_end(&mut self, now: Nanos, machine: usize, id: StreamId) {
        let Some((own, far)) = self.transports.connections.get_mut(&id).map(|it| it.seen_from(machine)) else { return };
        own.state = EndState::Closed;
        if far.state == EndState::Closed {
            self.transports.connections.remove(&id);
        } else {
            self.send_reset(now, machine, id);
        }
    }

    /// Notifies the other end that `from` has no socket, if a packet gets through. Each later write causes another attempt.
    fn send_reset(&mut self, now: Nanos, from: usize, id: StreamId) {
        let Some(connection) = self.transports.connections.get_mut(&id) else { return };
        let flow = connection.flow(from);
        let (own, far) = connection.seen_from(from);
        let (peer, to) = (own.member, far.machine);
        let gets_through = self.network.is_open(from, to) && far.incoming.state != PipeState::Forgotten;
        if gets_through && self.machines[from].is_powered && far.state == EndState::Open {
            far.state = EndState::Resetting;
            // A stream closes after its last frame has arrived.
            let at = self.network.last_in_order(from, to, flow).max(now + self.network.delay_min(from, to)) + 1;
            self.schedule_link_event(at, to, peer, LinkEvent::Reset(id));
        }
    }
}
