//! The network between the clients and the members.
//!
//! A stalled connection keeps its bytes and delivers them later, as TCP does after an outage. A request can therefore
//! reach a member after its client has given up.

use std::future::pending;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quorate_member::rpc::Rpc;
use quorate_system::net;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, oneshot, watch};

use super::tap::Tap;
use crate::task;

const BUFFER_BYTES: usize = 16 << 10;

/// The relays in front of all members.
pub(in crate::dev) struct Relay {
    stall: watch::Sender<Option<Stall>>,
    /// The number of connections so far.
    accepted: watch::Sender<u64>,
    connections: Mutex<Vec<Arc<Connection>>>,
    /// A request to lose the next reply to a write: how long its connection then stays open, and where to report it.
    trap: Mutex<Option<(Duration, oneshot::Sender<LostReply>)>>,
}

/// Selects the connections that deliver nothing.
#[derive(Clone, Copy)]
pub(super) enum Stall {
    /// The connections up to this number.
    UpTo(u64),
    /// The connections that try to renew this lease.
    Renewing(i64),
    /// The connections with a watch stream.
    Watching,
    All,
}

/// Ends a stall when it is dropped.
pub(super) struct Stalled<'a>(&'a Relay);

/// A write whose reply was dropped.
pub(super) struct LostReply {
    pub(super) rpc: Rpc,
    pub(super) member: usize,
}

#[derive(Default)]
struct Connection {
    number: u64,
    member: usize,
    tap: Mutex<Tap>,
    /// The lease that this connection has tried to renew during a [`Stall::Renewing`].
    renewed: Mutex<Option<i64>>,
    close: Notify,
}

impl Relay {
    pub(in crate::dev) fn new() -> Arc<Self> {
        let (stall, accepted) = (watch::Sender::new(None), watch::Sender::new(0));
        Arc::new(Self { stall, accepted, connections: Mutex::default(), trap: Mutex::default() })
    }

    /// Relays the clients of `listener` to the member with the index `member`, which listens on `port`.
    pub(in crate::dev) async fn serve(self: Arc<Self>, listener: TcpListener, member: usize, port: u16) {
        loop {
            let (client, _) = net::accept(&listener).await;
            self.accepted.send_modify(|count| *count += 1);
            let connection = Arc::new(Connection { number: *self.accepted.borrow(), member, ..Connection::default() });
            lock(&self.connections).push(Arc::clone(&connection));
            let relay = Arc::clone(&self);
            task::spawn(async move {
                // After an error, the client sees its connection close.
                let _ = relay.forward(&connection, client, port).await;
                lock(&relay.connections).retain(|other| other.number != connection.number);
            });
        }
    }

    pub(in crate::dev) fn has_had_clients(&self) -> bool {
        *self.accepted.borrow() > 0
    }

    pub(super) async fn until_first_client(&self) {
        let _ = self.accepted.subscribe().wait_for(|count| *count > 0).await;
    }

    /// Returns the number of the newest open connection.
    pub(super) fn newest_connection(&self) -> Option<u64> {
        lock(&self.connections).last().map(|connection| connection.number)
    }

    /// Returns how many of the open connections `stall` selects.
    pub(super) fn count(&self, stall: Stall) -> usize {
        lock(&self.connections).iter().filter(|connection| stall.selects(connection)).count()
    }

    /// Closes the connections that `stall` selects, and discards their undelivered bytes.
    pub(super) fn close(&self, stall: Stall) {
        for connection in lock(&self.connections).iter().filter(|connection| stall.selects(connection)) {
            connection.close.notify_one();
        }
    }

    /// Replaces the current stall, if there is one.
    #[must_use]
    pub(super) fn stall(&self, stall: Stall) -> Stalled<'_> {
        self.stall.send_replace(Some(stall));
        Stalled(self)
    }

    /// Drops the next reply to a write, and closes its connection after `silence`. Dropping the receiver cancels this.
    pub(super) fn lose_reply(&self, silence: Duration) -> oneshot::Receiver<LostReply> {
        let (sender, receiver) = oneshot::channel();
        *lock(&self.trap) = Some((silence, sender));
        receiver
    }

    async fn forward(&self, connection: &Connection, mut client: TcpStream, port: u16) -> io::Result<()> {
        let mut member = net::dial("127.0.0.1", port).await?;
        let ((from_client, to_client), (from_member, to_member)) = (client.split(), member.split());
        let requests = async {
            // The client may still read replies after either side has closed this direction.
            let _ = self.forward_requests(connection, from_client, to_member).await;
            pending().await
        };
        let silence = tokio::select! {
            biased;
            () = connection.close.notified() => Duration::ZERO,
            silence = self.forward_replies(connection, from_member, to_client) => silence?,
            never = requests => never,
        };
        tokio::time::sleep(silence).await;
        Ok(())
    }

    async fn forward_requests(
        &self,
        connection: &Connection,
        mut from: ReadHalf<'_>,
        mut to: WriteHalf<'_>,
    ) -> io::Result<()> {
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            let length = from.read(&mut buffer).await.unwrap_or(0);
            let renewals = lock(&connection.tap).request(&buffer[..length]);
            if let Some(Stall::Renewing(lease)) = *self.stall.borrow()
                && renewals.iter().any(|id| id.is_none_or(|id| id == lease))
            {
                *lock(&connection.renewed) = Some(lease);
            }
            self.until_flowing(connection).await;
            if length == 0 {
                return to.shutdown().await;
            }
            to.write_all(&buffer[..length]).await?;
        }
    }

    /// Forwards until the member closes the connection or a reply is lost. Returns how long the connection stays open.
    async fn forward_replies(
        &self,
        connection: &Connection,
        mut from: ReadHalf<'_>,
        mut to: WriteHalf<'_>,
    ) -> io::Result<Duration> {
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            let length = from.read(&mut buffer).await.unwrap_or(0);
            self.until_flowing(connection).await;
            if length == 0 {
                return Ok(Duration::ZERO);
            }
            if let Some(rpc) = lock(&connection.tap).reply(&buffer[..length])
                && let Some((silence, report)) = lock(&self.trap).take()
                && report.send(LostReply { rpc, member: connection.member }).is_ok()
            {
                return Ok(silence);
            }
            to.write_all(&buffer[..length]).await?;
        }
    }

    async fn until_flowing(&self, connection: &Connection) {
        let _ = self.stall.subscribe().wait_for(|stall| !stall.is_some_and(|stall| stall.selects(connection))).await;
    }
}

impl Stall {
    fn selects(self, connection: &Connection) -> bool {
        match self {
            Self::UpTo(number) => connection.number <= number,
            Self::Renewing(lease) => *lock(&connection.renewed) == Some(lease),
            Self::Watching => lock(&connection.tap).is_watching(),
            Self::All => true,
        }
    }
}

impl Drop for Stalled<'_> {
    fn drop(&mut self) {
        self.0.stall.send_replace(None);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no holder panics")
}
