//! Limits the connections, streams and watchers of clients to the memory that the rest of the process leaves.
//!
//! The measured memory decides *when* to act. The estimates below only rank the clients, and bridge the time between two
//! measurements.
//!
//! | Memory in use | Action |
//! |---|---|
//! | 90% | The largest holders get no more streams or watchers. Other clients use a reserve. |
//! | 93% | The reserve is used up. Anything new replaces a connection of the largest holder. |
//! | 94% | The member's own work needs the memory. It closes connections of the largest holder. |
//!
//! Several programs can share a name, for example behind a load balancer. A modest connection is therefore treated like
//! another client, even if it belongs to the largest holder.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quorate_core::Instant;

use super::accounts::{Accounts, Connection, MODEST_BYTES};
use super::{Counts, Kind, USABLE_PERCENT, percent, refusal, usable};
use crate::budget::Client;
use crate::status::{PROXY_SHORT_OF_MEMORY, SHORT_OF_MEMORY, Status};

/// With this share of the memory in use, anything new replaces a connection.
const REPLACING_PERCENT: u64 = 93;
/// With this share in use, the member closes connections until only `RELIEVED_PERCENT` are.
const OVERLOADED_PERCENT: u64 = 94;
const RELIEVED_PERCENT: u64 = 78;
/// Within [`RELEASE_TIME`] of an overload, only further growth by this share counts as another one.
const FURTHER_GROWTH_PERCENT: u64 = 2;
/// Clients may always hold this share. Closing their connections would not save the member.
const GUARANTEED_PERCENT: u64 = 6;
/// A client is refused if it holds this share of the largest holder's memory.
const REFUSED_HOLDER_PERCENT: u64 = 50;
/// In an overload, a client loses connections if it holds this share of the largest holder's memory.
const CLOSED_HOLDER_PERCENT: u64 = 25;

const CONNECTION_BYTES: u64 = 40 << 10;
const STREAM_BYTES: u64 = 20 << 10;
const WATCHER_BYTES: u64 = 512;
const CALL_BYTES: u64 = 4 << 10;
/// The kernel's memory for a socket, which a measurement of the process does not include.
const SOCKET_BYTES: u64 = 4 << 10;

/// A modest connection is not replaced by another from its address for this long, so that it can finish a few calls.
const GRACE: Duration = Duration::from_secs(1);
/// The most connections that are considered for a replacement. If all are within their grace, the newcomer is refused.
const CANDIDATES_MAX: usize = 4096;
/// The time that the memory of closed connections may take to disappear from the measurements.
const RELEASE_TIME: Duration = Duration::from_secs(1);
/// The limit stays lowered for this long after an overload, because the closed clients return at once.
const OVERLOAD_TIME: Duration = Duration::from_secs(30);

/// The connections, streams and watchers of the clients of one member or proxy. Clones share them.
#[derive(Clone, Debug)]
pub struct Holdings(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    accounts: Accounts,
    /// The start of the message of every refusal.
    shortage: &'static str,
    memory_bytes: u64,
    /// The memory that clients may hold, without the reserve.
    limit_bytes: u64,
    /// The time of the latest measurement.
    now: Instant,
    overload: Option<Overload>,
    sockets: u64,
}

/// A measurement that has made the member close connections.
#[derive(Clone, Copy, Debug)]
struct Overload {
    at: Instant,
    used_bytes: u64,
    limit_bytes: u64,
}

/// One connection, stream or watcher. Dropping it releases its memory.
#[derive(Debug)]
pub struct Hold {
    holdings: Holdings,
    connection: u64,
    kind: Kind,
    bytes: u64,
}

impl Holdings {
    /// Creates the holdings of a member with `memory_bytes`.
    #[must_use]
    pub fn new(memory_bytes: u64) -> Self {
        Self::with(memory_bytes, SHORT_OF_MEMORY)
    }

    /// Creates the holdings of a gRPC proxy with `memory_bytes`.
    #[must_use]
    pub fn of_proxy(memory_bytes: u64) -> Self {
        Self::with(memory_bytes, PROXY_SHORT_OF_MEMORY)
    }

    fn with(memory_bytes: u64, shortage: &'static str) -> Self {
        let (accounts, limit_bytes) = (Accounts::default(), usable(memory_bytes));
        let state =
            State { accounts, shortage, memory_bytes, limit_bytes, now: Instant(0), overload: None, sockets: 0 };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Changes the memory of the process. The next measurement acts on it.
    pub fn resize(&self, memory_bytes: u64) {
        let mut state = self.state();
        state.memory_bytes = memory_bytes;
        state.overload = None;
    }

    /// Admits a connection, whose client is known by its `address` so far. It must be closed once `handle`
    /// [is evicted](Client::is_evicted).
    ///
    /// # Errors
    /// The memory is used up, and this address keeps opening connections.
    pub fn connect(&self, handle: &Client, address: &str) -> Result<Hold, Status> {
        let (mut state, address) = (self.state(), Arc::<str>::from(address));
        let connection = Connection {
            handle: handle.clone(),
            client: Arc::clone(&address),
            address,
            opened: state.now,
            is_surplus: state.accounts.bytes() + CONNECTION_BYTES > state.limit_bytes,
            counts: Counts::default(),
            bytes: 0,
            call_bytes: 0,
        };
        state.accounts.insert(connection);
        let id = handle.id();
        state.take(id, Kind::Connection, CONNECTION_BYTES).inspect_err(|_| drop(state.accounts.remove(id)))?;
        state.sockets += 1;
        Ok(Hold { holdings: self.clone(), connection: id, kind: Kind::Connection, bytes: CONNECTION_BYTES })
    }

    /// Attributes a connection to the client with this `name`.
    pub fn identify(&self, handle: &Client, name: &str) {
        self.state().accounts.update(handle.id(), |connection| connection.client = name.into());
    }

    /// Admits a stream on a connection.
    ///
    /// # Errors
    /// The memory is used up, and this client is among the largest holders.
    pub fn open_stream(&self, handle: &Client) -> Result<Hold, Status> {
        self.take(handle, Kind::Stream, STREAM_BYTES)
    }

    /// Admits a watcher whose range has `key_bytes`.
    ///
    /// # Errors
    /// The memory is used up, and this client is among the largest holders.
    pub fn add_watcher(&self, handle: &Client, key_bytes: usize) -> Result<Hold, Status> {
        self.take(handle, Kind::Watcher, watcher_bytes(key_bytes))
    }

    /// Like [`Holdings::add_watcher`], for a proxy's watcher that needs its own stream to a member.
    pub(crate) fn add_unshared_watcher(&self, handle: &Client, key_bytes: usize) -> Result<Hold, Status> {
        self.take(handle, Kind::Watcher, watcher_bytes(key_bytes) + STREAM_BYTES)
    }

    fn take(&self, handle: &Client, kind: Kind, bytes: u64) -> Result<Hold, Status> {
        self.state().take(handle.id(), kind, bytes)?;
        Ok(Hold { holdings: self.clone(), connection: handle.id(), kind, bytes })
    }

    /// Adapts the limit to the memory that the process uses, or is about to use. Returns whether that has closed connections.
    pub fn measured(&self, now: Instant, process_bytes: u64) -> bool {
        let state = &mut *self.state();
        let memory = state.memory_bytes;
        let held = state.accounts.bytes();
        let used_bytes = process_bytes + state.sockets * SOCKET_BYTES;
        state.now = now;
        state.overload.take_if(|it| now >= it.at + OVERLOAD_TIME);
        let growth_bytes = percent(memory, FURTHER_GROWTH_PERCENT);
        if state.overload.is_some_and(|it| now < it.at + RELEASE_TIME && used_bytes <= it.used_bytes + growth_bytes) {
            return false;
        }
        let room = (usable(memory) + held).saturating_sub(used_bytes);
        let is_overloaded = held > room.max(state.floor()) + percent(memory, OVERLOADED_PERCENT - USABLE_PERCENT);
        if is_overloaded {
            let limit_bytes = room.saturating_sub(percent(memory, USABLE_PERCENT - RELIEVED_PERCENT));
            state.overload = Some(Overload { at: now, used_bytes, limit_bytes });
        }
        state.limit_bytes = state.overload.map_or(room, |it| it.limit_bytes.min(room)).max(state.floor());
        if is_overloaded {
            state.shed();
        }
        is_overloaded
    }

    /// Returns the memory that clients hold, and the amount from which the largest holder is refused.
    #[must_use]
    pub fn usage(&self) -> (u64, u64) {
        let state = self.state();
        (state.accounts.bytes(), state.limit_bytes)
    }

    /// Returns whether clients hold so much that a measurement could close connections.
    #[must_use]
    pub fn are_large(&self) -> bool {
        let state = self.state();
        state.accounts.bytes() > state.floor()
    }

    /// Returns the `count` clients that hold the most.
    #[must_use]
    pub fn largest(&self, count: usize) -> Vec<(Arc<str>, Counts)> {
        self.state().accounts.largest_first().take(count).map(|(name, it)| (Arc::clone(name), it.counts)).collect()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no holder panics")
    }
}

fn watcher_bytes(key_bytes: usize) -> u64 {
    // A key keeps the buffer in which it has arrived.
    WATCHER_BYTES + 3 * key_bytes as u64
}

impl State {
    /// Returns the memory that clients may always hold.
    fn floor(&self) -> u64 {
        percent(self.memory_bytes, GUARANTEED_PERCENT)
    }

    /// Adds `bytes` to connection `id`. An unknown connection is the member itself, or is being closed.
    fn take(&mut self, id: u64, kind: Kind, bytes: u64) -> Result<(), Status> {
        let reserve = percent(self.memory_bytes, REPLACING_PERCENT - USABLE_PERCENT);
        // Each newcomer makes room only for itself.
        let bytes_max = self.accounts.bytes().max(self.limit_bytes + reserve);
        while self.accounts.bytes() + bytes > self.limit_bytes
            && let Some(connection) = self.accounts.connection(id)
        {
            let account = self.accounts.client(&connection.client);
            let refuse = || refusal(self.shortage, &connection.client, kind, account.counts[kind as usize]);
            let largest = self.accounts.largest_first().next().map_or(0, |(_, it)| it.bytes);
            if connection.bytes + bytes > MODEST_BYTES
                && account.bytes + bytes > percent(largest, REFUSED_HOLDER_PERCENT)
            {
                return Err(refuse());
            }
            if self.accounts.bytes() + bytes <= bytes_max {
                break;
            }
            let victim = self.replaced_by(connection).ok_or_else(refuse)?;
            self.close(victim);
        }
        self.accounts.update(id, |connection| {
            connection.counts[kind as usize] += 1;
            connection.bytes += bytes;
        });
        Ok(())
    }

    /// Returns the connection that must make room for `newcomer`.
    fn replaced_by(&self, newcomer: &Connection) -> Option<u64> {
        let yields = |it: &&Connection| {
            let is_other_holder =
                it.address != newcomer.address && self.accounts.client(&it.client).bytes > MODEST_BYTES;
            it.handle != newcomer.handle
                && (is_other_holder || it.bytes > MODEST_BYTES || self.now >= it.opened + GRACE)
        };
        // The older half is spared, because it includes the programs that were there before a leak.
        let victims = self.accounts.victims();
        let count = victims.len().div_ceil(2).min(CANDIDATES_MAX);
        victims.take(count).find(yields).map(|it| it.handle.id())
    }

    /// Closes connections of the largest holders down to the limit. Much smaller holders are left to a later measurement,
    /// because the closed connections may free more than their estimate.
    fn shed(&mut self) {
        let largest =
            |accounts: &Accounts| accounts.largest_first().next().map(|(name, it)| (Arc::clone(name), it.bytes));
        let (first, first_bytes) = largest(&self.accounts).expect("a client holds the memory");
        while self.accounts.bytes() > self.limit_bytes
            && largest(&self.accounts)
                .is_some_and(|(name, bytes)| name == first || bytes > percent(first_bytes, CLOSED_HOLDER_PERCENT))
        {
            let victim = self.accounts.victims().next().expect("a client has a connection").handle.id();
            self.close(victim);
        }
    }

    fn close(&mut self, id: u64) {
        self.accounts.remove(id).expect("a victim is open").handle.evict();
    }
}

impl Hold {
    /// Returns the reason if the connection was evicted to free its holdings.
    #[must_use]
    pub fn revocation(&self) -> Option<&'static str> {
        let state = self.holdings.state();
        state.accounts.connection(self.connection).is_none().then_some(state.shortage)
    }

    /// Reports how many tasks run for the connection's calls. A stream has two. The others are unary calls, which are not
    /// admitted one by one, but still count towards their client's memory.
    pub fn report_tasks(&self, tasks: usize) {
        self.holdings.state().accounts.update(self.connection, |it| {
            let bytes = (tasks as u64).saturating_sub(2 * it.counts[Kind::Stream as usize]) * CALL_BYTES;
            it.bytes = it.bytes + bytes - std::mem::replace(&mut it.call_bytes, bytes);
        });
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        // After a panic under the lock, a second one would abort the process and hide the first.
        let Ok(mut state) = self.holdings.0.lock() else { return };
        if self.kind == Kind::Connection {
            state.sockets -= 1;
            state.accounts.remove(self.connection);
        } else {
            state.accounts.update(self.connection, |connection| {
                connection.counts[self.kind as usize] -= 1;
                connection.bytes -= self.bytes;
            });
        }
    }
}
