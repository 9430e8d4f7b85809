//! The network between the clients and the members.
//!
//! A stalled connection keeps its bytes and delivers them later, as TCP does after an outage. A request can therefore
//! reach a member after its client has given up.

use std::collections::{BTreeSet, VecDeque};
use std::future::pending;
use std::io;
use std::sync::{Arc, Mutex, Once};

use quorate_member::rpc::Rpc;
use quorate_system::net;
use quorate_tls::{Connector, Stream};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf, split};
use tokio::net::TcpListener;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tower_service::Service as _;

use super::hits::Counter;
use super::lock;
use super::tap::Tap;
use crate::dev::note;
use crate::dev::tls::Tls;
use crate::task;

const BUFFER_BYTES: usize = 16 << 10;
/// A stalled connection accepts this many more reads from its client, so that the calls in them are counted.
const READ_AHEAD: usize = 256;
/// The number of leases among which `lease-expiry` chooses.
pub(super) const LEASES_MAX: usize = 32;

/// The relays in front of all members.
#[derive(Default)]
pub(in crate::dev) struct Relay {
    effects: watch::Sender<Vec<(Effect, Counter)>>,
    /// The number of connections so far.
    accepted: watch::Sender<u64>,
    connections: Mutex<Vec<Arc<Connection>>>,
    /// The requests to lose the reply to a write.
    traps: Mutex<Vec<(Counter, oneshot::Sender<LostReply>)>>,
    /// The leases that clients have renewed, with the latest first.
    renewed: Mutex<VecDeque<i64>>,
}

/// How a fault affects the connections.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    /// The connections deliver nothing. A connection's calls are hit once it has data to deliver.
    Stall(Stall),
    /// The member with this index is killed or paused. Its calls and its new connections are hit.
    Down(usize),
    /// The member with this index has no quorum. Its calls are hit.
    CutOff(usize),
    /// The cluster has no leader. The calls on all members are hit, but streams are not.
    Election,
}

/// Selects the connections that deliver nothing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stall {
    /// The connections up to this number.
    UpTo(u64),
    /// The connections that try to renew this lease.
    Renewing(i64),
    /// The connections with a watch stream.
    Watching,
    All,
}

/// Ends an effect when it is dropped.
pub(super) struct Applied<'a>(&'a Relay, Effect, Counter);

/// A write whose reply was dropped. Its connection stays silent, and closes when this value is dropped.
pub(super) struct LostReply {
    pub(super) rpc: Rpc,
    pub(super) member: usize,
    connection: Arc<Connection>,
}

#[derive(Default)]
struct Connection {
    number: u64,
    member: usize,
    tap: Mutex<Tap>,
    /// The leases that this connection has tried to renew during their [`Stall::Renewing`].
    renewed: Mutex<BTreeSet<i64>>,
    close: Notify,
}

impl Relay {
    /// Relays the clients of `listener` to the member with the index `member`, which listens on `port`.
    pub(in crate::dev) async fn serve(
        self: Arc<Self>,
        listener: TcpListener,
        member: usize,
        port: u16,
        tls: Option<Tls>,
    ) {
        static WARNING: Once = Once::new();
        loop {
            let client: Stream = Box::new(net::accept(&listener).await.0);
            let (relay, tls) = (Arc::clone(&self), tls.clone());
            task::spawn(async move {
                let Some(tls) = tls else { return relay.connect(client, member, port, None).await };
                match tls.accept(client).await {
                    Ok((client, connector)) => relay.connect(client, member, port, Some(connector)).await,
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

    /// Returns the leases that clients have renewed most recently.
    pub(super) fn renewed_leases(&self) -> Vec<i64> {
        lock(&self.renewed).iter().copied().collect()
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
        if !matches!(effect, Effect::Stall(_)) {
            lock(&self.connections).iter().for_each(|connection| effect.hit(connection, hits));
        }
        self.effects.send_modify(|effects| effects.push((effect, Arc::clone(hits))));
        Applied(self, effect, Arc::clone(hits))
    }

    pub(super) fn has(&self, stall: Stall) -> bool {
        self.effects.borrow().iter().any(|(effect, _)| *effect == Effect::Stall(stall))
    }

    /// Drops the next reply to a write. Dropping the receiver cancels this.
    pub(super) fn lose_reply(&self, hits: &Counter) -> oneshot::Receiver<LostReply> {
        let (sender, receiver) = oneshot::channel();
        lock(&self.traps).push((Arc::clone(hits), sender));
        receiver
    }

    async fn connect(&self, client: Stream, member: usize, port: u16, tls: Option<Connector>) {
        self.accepted.send_modify(|count| *count += 1);
        let connection = Arc::new(Connection { number: *self.accepted.borrow(), member, ..Connection::default() });
        lock(&self.connections).push(Arc::clone(&connection));
        for (_, hits) in self.effects.borrow().iter().filter(|(effect, _)| *effect == Effect::Down(member)) {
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

    async fn forward(
        &self,
        connection: &Arc<Connection>,
        client: Stream,
        port: u16,
        tls: Option<Connector>,
    ) -> io::Result<()> {
        let member: Stream = match tls {
            Some(mut tls) => {
                tls.call(format!("https://127.0.0.1:{port}").parse().expect("it is a URL")).await?.into_inner()
            }
            None => Box::new(net::dial("127.0.0.1", port).await?),
        };
        let ((from_client, mut to_client), (from_member, to_member)) = (split(client), split(member));
        let (sender, queue) = mpsc::channel(READ_AHEAD);
        let requests = async {
            // The client may still read replies after either side has closed this direction.
            let _ = tokio::join!(
                self.read_requests(connection, from_client, sender),
                self.write_requests(connection, queue, to_member)
            );
            pending().await
        };
        let is_lost = tokio::select! {
            biased;
            is_lost = self.forward_replies(connection, from_member, &mut to_client) => is_lost?,
            never = requests => never,
        };
        if is_lost { pending().await } else { to_client.shutdown().await }
    }

    async fn read_requests(&self, connection: &Connection, mut from: ReadHalf<Stream>, queue: mpsc::Sender<Vec<u8>>) {
        let mut buffer = vec![0; BUFFER_BYTES];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            let renewals = lock(&connection.tap).request(&buffer[..length]);
            renewals.into_iter().for_each(|lease| self.note_renewal(connection, lease));
            self.count_hits(connection);
            if queue.send(buffer[..length].to_vec()).await.is_err() {
                return;
            }
        }
        // A client that has left cannot feel further faults.
        lock(&connection.tap).forget_calls();
    }

    async fn write_requests(
        &self,
        connection: &Connection,
        mut queue: mpsc::Receiver<Vec<u8>>,
        mut to: WriteHalf<Stream>,
    ) -> io::Result<()> {
        loop {
            let bytes = queue.recv().await;
            self.until_flowing(connection).await;
            let Some(bytes) = bytes else { return to.shutdown().await };
            to.write_all(&bytes).await?;
            to.flush().await?;
        }
    }

    /// Forwards until the member closes the connection or a reply is lost. Returns whether a reply is lost.
    async fn forward_replies(
        &self,
        connection: &Arc<Connection>,
        mut from: ReadHalf<Stream>,
        to: &mut WriteHalf<Stream>,
    ) -> io::Result<bool> {
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            let length = from.read(&mut buffer).await.unwrap_or(0);
            self.count_hits(connection);
            self.until_flowing(connection).await;
            if length == 0 || self.loses(connection, &buffer[..length]) {
                return Ok(length > 0);
            }
            to.write_all(&buffer[..length]).await?;
            to.flush().await?;
        }
    }

    /// Observes bytes from the member, and returns whether a trap drops them.
    fn loses(&self, connection: &Arc<Connection>, bytes: &[u8]) -> bool {
        let (mut tap, mut traps) = (lock(&connection.tap), lock(&self.traps));
        let Some(rpc) = tap.reply(bytes) else { return false };
        traps.retain(|(_, report)| !report.is_closed());
        let Some((hits, report)) = traps.pop() else { return false };
        // The tap already considers the write answered.
        lock(&hits).calls += 1;
        tap.hit(&hits, true);
        tap.forget_calls();
        report.send(LostReply { rpc, member: connection.member, connection: Arc::clone(connection) }).is_ok()
    }

    /// Records that `connection` renews `lease`. A renewal with an unknown ID counts for every stalled lease.
    fn note_renewal(&self, connection: &Connection, lease: Option<i64>) {
        if let Some(lease) = lease {
            let mut renewed = lock(&self.renewed);
            renewed.retain(|other| *other != lease);
            renewed.push_front(lease);
            renewed.truncate(LEASES_MAX);
        }
        for (effect, _) in self.effects.borrow().iter() {
            if let Effect::Stall(Stall::Renewing(stalled)) = *effect
                && lease.is_none_or(|lease| lease == stalled)
            {
                lock(&connection.renewed).insert(stalled);
            }
        }
    }

    fn count_hits(&self, connection: &Connection) {
        self.effects.borrow().iter().for_each(|(effect, hits)| effect.hit(connection, hits));
    }

    async fn until_flowing(&self, connection: &Connection) {
        let stalls = |effect: Effect| matches!(effect, Effect::Stall(stall) if stall.selects(connection));
        let _ = self.effects.subscribe().wait_for(|effects| !effects.iter().any(|(effect, _)| stalls(*effect))).await;
    }
}

impl Effect {
    /// Counts the calls in progress on `connection`, if this effect applies to it.
    fn hit(self, connection: &Connection, hits: &Counter) {
        let applies = match self {
            Self::Stall(stall) => stall.selects(connection),
            Self::Down(member) | Self::CutOff(member) => member == connection.member,
            Self::Election => true,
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
            Self::Renewing(lease) => lock(&connection.renewed).contains(&lease),
            Self::Watching => lock(&connection.tap).is_watching(),
            Self::All => true,
        }
    }
}

impl Drop for Applied<'_> {
    fn drop(&mut self) {
        self.0.effects.send_modify(|all| all.retain(|(effect, hits)| *effect != self.1 || !Arc::ptr_eq(hits, &self.2)));
    }
}

impl Drop for LostReply {
    fn drop(&mut self) {
        self.connection.close.notify_one();
    }
}
