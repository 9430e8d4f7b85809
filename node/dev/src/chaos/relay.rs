//! The network between the clients and the members.
//!
//! A stalled connection keeps its bytes and delivers them later, as TCP does after an outage. A request can therefore
//! reach a member after its client has given up.

mod forward;
mod trap;

use std::collections::VecDeque;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, Once};
use std::time::Duration;

use quorate_system::{net, task};
use quorate_tls::{Connector, Stream};
use tokio::net::TcpListener;
use tokio::sync::{Notify, watch};

pub(super) use self::trap::Held;
use self::trap::Traps;
use super::hits::Counter;
use super::lock;
use super::request::Request;
use super::tap::Tap;
use super::traffic::Traffic;
use crate::note;
use crate::tls::Tls;

/// The relays in front of all members.
#[derive(Default)]
pub(crate) struct Relay {
    effects: watch::Sender<Vec<(Effect, Counter)>>,
    /// The number of connections so far.
    accepted: watch::Sender<u64>,
    connections: Mutex<Vec<Arc<Connection>>>,
    traps: Mutex<Traps>,
    traffic: Mutex<Traffic>,
}

/// How a fault affects the connections.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    /// The connections deliver nothing. A connection's calls are hit once it has data to deliver.
    Stall(Stall),
    /// All data arrives this much later.
    Delay(Duration),
    /// Watches receive nothing. When this effect ends, the connections that have missed data are closed.
    MuteWatches,
    /// The member with this index is killed or paused. Its calls and its new connections are hit.
    Down(usize),
    /// The member with this index has no quorum. Its calls are hit.
    CutOff(usize),
    /// The cluster has no leader. The calls on all members are hit, but streams are not.
    Election,
}

/// Selects the connections to stall or to close.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stall {
    /// The connections up to this number.
    UpTo(u64),
    /// The connections with a watch stream.
    Watching,
    /// The connections on which a watch has missed data.
    Muted,
    All,
}

/// Ends an effect when it is dropped.
pub(super) struct Applied<'a>(&'a Relay, Effect, Counter);

/// Identifies a call or stream that was in progress.
pub(super) struct OpenCall {
    pub(super) connection: u64,
    pub(super) member: usize,
    number: u64,
    pub(super) request: Request,
}

/// A client's end of a connection.
#[derive(Clone)]
pub(super) struct Socket {
    /// The client's port and the relay's port.
    pub(super) ports: (u16, u16),
    pub(super) leases: VecDeque<i64>,
}

#[derive(Default)]
struct Connection {
    number: u64,
    member: usize,
    tap: Mutex<Tap>,
    ports: (u16, u16),
    /// The leases that this connection has renewed, or has used for a lock.
    leases: Mutex<VecDeque<i64>>,
    /// Signals that a held request may continue.
    request_released: Notify,
    /// Signals that a held reply may continue.
    reply_released: Notify,
    /// Whether the replies of several calls are waiting.
    has_backlog: watch::Sender<bool>,
    /// The watch streams whose waiting events are to be batched.
    batched: Mutex<Vec<u32>>,
    /// Whether a reply is lost. The client then receives nothing more.
    is_silent: AtomicBool,
    /// Signals that the tap may have frames to add to the requests.
    added: Notify,
    close: Notify,
}

impl Relay {
    /// Relays the clients of `listener` to the member with the index `member`, which listens on `port`.
    pub(crate) async fn serve(self: Arc<Self>, listener: TcpListener, member: usize, port: u16, tls: Option<Tls>) {
        static WARNING: Once = Once::new();
        loop {
            let (client, address) = net::accept(&listener).await;
            let ports = (address.port(), client.local_addr().map_or(0, |own| own.port()));
            let (client, connection): (Stream, _) =
                (Box::new(client), Connection { member, ports, ..Connection::default() });
            let (relay, tls) = (Arc::clone(&self), tls.clone());
            task::spawn(async move {
                let Some(tls) = tls else { return relay.connect(client, connection, port, None).await };
                match tls.accept(client).await {
                    Ok((client, connector)) => relay.connect(client, connection, port, Some(connector)).await,
                    Err(error) if error.is_closed => {}
                    Err(error) => WARNING.call_once(|| note(&format!("Warning: rejected a client: {}", error.reason))),
                }
            });
        }
    }

    pub(super) fn has_had_clients(&self) -> bool {
        *self.accepted.borrow() > 0
    }

    pub(super) async fn until_first_client(&self) {
        let _ = self.accepted.subscribe().wait_for(|count| *count > 0).await;
    }

    /// Returns the number of the newest open connection.
    pub(super) fn newest_connection(&self) -> Option<u64> {
        lock(&self.connections).last().map(|connection| connection.number)
    }

    pub(super) fn traffic(&self) -> MutexGuard<'_, Traffic> {
        lock(&self.traffic)
    }

    /// Returns the selected calls and streams that are in progress.
    pub(super) fn open_calls(&self, is_selected: impl Fn(&Request) -> bool) -> Vec<OpenCall> {
        let mut calls = Vec::new();
        for connection in lock(&self.connections).iter() {
            for (number, request) in lock(&connection.tap).open_calls().filter(|(_, request)| is_selected(request)) {
                calls.push(OpenCall {
                    connection: connection.number,
                    member: connection.member,
                    number,
                    request: request.clone(),
                });
            }
        }
        calls
    }

    pub(super) fn sockets(&self) -> Vec<Socket> {
        lock(&self.connections).iter().map(|it| Socket { ports: it.ports, leases: lock(&it.leases).clone() }).collect()
    }

    /// Counts the calls and streams that are in progress on `socket`.
    pub(super) fn hit(&self, socket: &Socket, hits: &Counter) {
        lock(&self.connections)
            .iter()
            .filter(|it| it.ports == socket.ports)
            .for_each(|it| lock(&it.tap).hit(hits, true));
    }

    /// Returns the leases that clients keep alive on open gRPC streams.
    pub(super) fn sessions(&self) -> Vec<i64> {
        let mut leases = Vec::new();
        lock(&self.connections).iter().for_each(|connection| leases.extend(lock(&connection.tap).sessions()));
        leases
    }

    /// Sends the next renewal of `lease` now, on each open stream that has renewed it.
    pub(super) fn repeat_renewal(&self, lease: i64) {
        for connection in lock(&self.connections).iter() {
            lock(&connection.tap).renewals_to_repeat.push(lease);
            connection.added.notify_one();
        }
    }

    /// Returns whether an open watch may receive the writes with which a compaction advances the revision.
    pub(super) fn is_scratch_key_watched(&self) -> bool {
        lock(&self.connections).iter().any(|connection| lock(&connection.tap).watches_scratch_key())
    }

    pub(super) fn has_muted_events(&self) -> bool {
        lock(&self.connections).iter().any(|connection| lock(&connection.tap).has_muted_events)
    }

    /// Returns how many of the open connections `stall` selects.
    pub(super) fn count(&self, stall: Stall) -> usize {
        lock(&self.connections).iter().filter(|connection| stall.selects(connection)).count()
    }

    /// Closes the connections that `stall` selects, and discards their undelivered bytes.
    pub(super) fn close(&self, stall: Stall, hits: &Counter) {
        for connection in lock(&self.connections).iter().filter(|connection| stall.selects(connection)) {
            lock(&connection.tap).hit(hits, true);
            connection.close.notify_one();
        }
    }

    /// Adds `effect` to those of the other faults, and counts its hits.
    #[must_use]
    pub(super) fn apply(&self, effect: Effect, hits: &Counter) -> Applied<'_> {
        if !matches!(effect, Effect::Stall(_) | Effect::Delay(_)) {
            lock(&self.connections).iter().for_each(|connection| effect.hit(connection, hits));
        }
        self.effects.send_modify(|effects| effects.push((effect, Arc::clone(hits))));
        Applied(self, effect, Arc::clone(hits))
    }

    /// Returns whether a fault may be keeping the clients from writing.
    pub(super) fn is_obstructed(&self) -> bool {
        self.effects.borrow().iter().any(|(effect, _)| !matches!(effect, Effect::Delay(_) | Effect::MuteWatches))
    }

    fn has(&self, effect: Effect) -> bool {
        self.effects.borrow().iter().any(|(other, _)| *other == effect)
    }

    async fn connect(&self, client: Stream, connection: Connection, port: u16, tls: Option<Connector>) {
        self.accepted.send_modify(|count| *count += 1);
        let connection = Arc::new(Connection { number: *self.accepted.borrow(), ..connection });
        lock(&self.connections).push(Arc::clone(&connection));
        for (_, hits) in self.effects.borrow().iter().filter(|(effect, _)| *effect == Effect::Down(connection.member)) {
            lock(hits).dials += 1;
        }
        tokio::select! {
            biased;
            () = connection.close.notified() => {}
            // After an error, the client sees its connection close.
            _ = self.forward(&connection, client, port, tls) => {}
        }
        lock(&self.connections).retain(|other| other.number != connection.number);
    }
}

impl PartialEq for OpenCall {
    fn eq(&self, other: &Self) -> bool {
        self.connection == other.connection && self.number == other.number
    }
}

impl Effect {
    /// Counts the calls in progress on `connection`, if this effect applies to it.
    fn hit(self, connection: &Connection, hits: &Counter) {
        let applies = match self {
            Self::Stall(stall) => stall.selects(connection),
            Self::Down(member) | Self::CutOff(member) => member == connection.member,
            Self::Election | Self::Delay(_) => true,
            Self::MuteWatches => false,
        };
        if applies {
            lock(&connection.tap).hit(hits, self != Self::Election);
        }
    }
}

impl Stall {
    fn selects(self, connection: &Connection) -> bool {
        match self {
            Self::UpTo(number) => connection.number <= number,
            Self::Muted => lock(&connection.tap).is_muted,
            Self::Watching => lock(&connection.tap).is_watching(),
            Self::All => true,
        }
    }
}

impl Drop for Applied<'_> {
    fn drop(&mut self) {
        self.0.effects.send_modify(|all| all.retain(|(effect, hits)| *effect != self.1 || !Arc::ptr_eq(hits, &self.2)));
        if self.1 == Effect::MuteWatches {
            self.0.close(Stall::Muted, &self.2);
        }
    }
}
