//! The memory of each connection, summed by client, and ordered so that the largest holder is found in O(log n).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_core::Instant;

use super::{Counts, Kind};
use crate::budget::Client;

/// A connection or a client that holds at most this many bytes is *modest*.
pub(super) const MODEST_BYTES: u64 = 256 << 10;

#[derive(Debug)]
pub(super) struct Connection {
    pub(super) handle: Client,
    /// The name of the client before it has identified itself.
    pub(super) address: Arc<str>,
    pub(super) client: Arc<str>,
    pub(super) opened: Instant,
    /// Whether the connection was accepted beyond the limit.
    pub(super) is_surplus: bool,
    pub(super) counts: Counts,
    pub(super) bytes: u64,
    /// The part of `bytes` that stands for calls other than streams.
    pub(super) call_bytes: u64,
}

/// The connection with the highest rank is closed first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    excess_bytes: u64,
    is_surplus: bool,
    is_idle: bool,
    /// Surplus connections take turns, so the oldest is first. Otherwise the newest is, because a leak is probably younger
    /// than the other programs at its address.
    order: u64,
    id: u64,
}

impl Connection {
    fn rank(&self) -> Rank {
        let (id, is_surplus) = (self.handle.id(), self.is_surplus);
        Rank {
            excess_bytes: self.bytes.saturating_sub(MODEST_BYTES),
            is_surplus,
            is_idle: is_surplus && self.counts[Kind::Stream as usize] == 0,
            order: if is_surplus { !id } else { id },
            id,
        }
    }
}

/// The sums over the connections of one client.
#[derive(Debug, Default)]
pub(super) struct Account {
    pub(super) counts: Counts,
    pub(super) bytes: u64,
    ranks: BTreeSet<Rank>,
}

#[derive(Debug, Default)]
pub(super) struct Accounts {
    connections: BTreeMap<u64, Connection>,
    clients: BTreeMap<Arc<str>, Account>,
    by_size: BTreeSet<(u64, Arc<str>)>,
    all: Account,
}

impl Account {
    fn add(&mut self, connection: &Connection) {
        self.counts.iter_mut().zip(connection.counts).for_each(|(sum, count)| *sum += count);
        self.bytes += connection.bytes;
        self.ranks.insert(connection.rank());
    }

    fn subtract(&mut self, connection: &Connection) {
        self.counts.iter_mut().zip(connection.counts).for_each(|(sum, count)| *sum -= count);
        self.bytes -= connection.bytes;
        self.ranks.remove(&connection.rank());
    }
}

impl Accounts {
    pub(super) fn insert(&mut self, connection: Connection) {
        self.book(&connection, Account::add);
        self.connections.insert(connection.handle.id(), connection);
    }

    pub(super) fn remove(&mut self, id: u64) -> Option<Connection> {
        self.connections.remove(&id).inspect(|connection| self.book(connection, Account::subtract))
    }

    /// Changes a connection, unless it has been closed.
    pub(super) fn update(&mut self, id: u64, change: impl FnOnce(&mut Connection)) {
        if let Some(mut connection) = self.remove(id) {
            change(&mut connection);
            self.insert(connection);
        }
    }

    fn book(&mut self, connection: &Connection, change: fn(&mut Account, &Connection)) {
        change(&mut self.all, connection);
        let name = &connection.client;
        let account = self.clients.entry(Arc::clone(name)).or_default();
        self.by_size.remove(&(account.bytes, Arc::clone(name)));
        change(account, connection);
        if account.ranks.is_empty() {
            self.clients.remove(name);
        } else {
            self.by_size.insert((account.bytes, Arc::clone(name)));
        }
    }

    pub(super) fn connection(&self, id: u64) -> Option<&Connection> {
        self.connections.get(&id)
    }

    pub(super) fn client(&self, name: &str) -> &Account {
        &self.clients[name]
    }

    pub(super) fn bytes(&self) -> u64 {
        self.all.bytes
    }

    /// Returns the clients, starting with the one that holds the most.
    pub(super) fn largest_first(&self) -> impl Iterator<Item = (&Arc<str>, &Account)> {
        self.by_size.iter().rev().map(|(_, name)| (name, self.client(name)))
    }

    /// Returns the connections of the largest client in the order in which to close them, or all connections if every
    /// client is modest.
    pub(super) fn victims(&self) -> impl ExactSizeIterator<Item = &Connection> {
        let largest = self.largest_first().next().map(|(_, account)| account);
        let account = largest.filter(|it| it.bytes > MODEST_BYTES).unwrap_or(&self.all);
        account.ranks.iter().rev().map(|rank| &self.connections[&rank.id])
    }
}
