//! The state machine of one lane. It decides who is charged, who waits, and who is evicted.
//!
//! - A client is *eligible* while it holds nothing, or less than is free. One client therefore stops at about half of
//!   the lane, and n greedy clients leave about 1/(n + 1) of it free. (Dynamic thresholds, Choudhury and Hahne 1998)
//!   A client cannot make many requests wait, so it may fill seven eighths of the lane for requests.
//! - Waiting clients take turns, and the calls of one client are served in order.
//! - If the next call of an eligible client does not fit, it *blocks* the lane. No other call overtakes it, because a
//!   large call would otherwise starve.
//! - While the lane is blocked, clients that have stopped reading are evicted. If a stream blocks the lane, so are
//!   connections with streams that have been paused for long.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use quorate_core::Instant;

use super::client::Kind;
use super::{Client, Lane, Limits, Usage, most_of};

/// A client that transfers this many bytes is making progress, even if it has not finished a reply.
const PROGRESS_BYTES: u64 = 64 << 10;

/// Identifies a waiting call. Later calls have higher IDs.
pub(super) type TicketId = u64;

/// The end of a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Granted,
    Refused,
}

type Decisions = Vec<(TicketId, Decision)>;

#[derive(Debug)]
pub(super) struct Pool {
    lane: Lane,
    capacity: u64,
    /// `usage.bytes <= capacity`, except for the charges and the waiting calls from before a resize.
    usage: Usage,
    /// The clients that hold bytes or are waiting.
    accounts: BTreeMap<Client, Account>,
    /// The clients that are waiting, in the order of their turns.
    turns: VecDeque<Client>,
    blocker: Option<Blocker>,
}

quorate_core::at_rest! {
    Pool {
        temporary: turns, blocker;
        parts: accounts;
        lasting: lane, capacity, usage;
    }
}

#[derive(Debug, Default)]
struct Account {
    held: u64,
    /// The number of charges that only the client can end.
    exposed: usize,
    /// When progress was last seen, and how many bytes the connection had transferred by then.
    progress: Option<(Instant, u64)>,
    /// The first tick since the last release, and how many bytes the connection had sent by then.
    unread_since: Option<(Instant, u64)>,
    /// The first tick since the last release at which calls were waiting for the client's own share.
    starving_since: Option<Instant>,
    /// The bytes that each waiting call needs.
    waiters: BTreeMap<TicketId, u64>,
}

quorate_core::at_rest! {
    Account {
        temporary: waiters, starving_since;
        lasting: held, exposed, progress, unread_since;
    }
}

/// The call that blocks the lane.
#[derive(Debug)]
struct Blocker {
    client: Client,
    ticket: TicketId,
    /// The first tick at which it kept another call waiting.
    since: Option<Instant>,
}

impl Account {
    fn is_eligible(&self, threshold: u64) -> bool {
        self.held == 0 || self.held < threshold
    }
}

impl Pool {
    pub(super) fn new(lane: Lane, capacity: u64) -> Self {
        let (usage, accounts, turns) = Default::default();
        Self { lane, capacity, usage, accounts, turns, blocker: None }
    }

    pub(super) fn resize(&mut self, capacity: u64, decisions: &mut Decisions) {
        self.capacity = capacity;
        self.serve(decisions);
    }

    pub(super) fn usage(&self) -> Usage {
        self.usage
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.accounts.is_empty() && self.turns.is_empty() && self.blocker.is_none()
    }

    /// Returns the number of waiting calls of `client`.
    pub(super) fn waiters(&self, client: &Client) -> usize {
        self.accounts.get(client).map_or(0, |account| account.waiters.len())
    }

    /// Charges `bytes` unless the call would have to wait.
    pub(super) fn try_charge(&mut self, client: &Client, bytes: u64) -> bool {
        let (free, threshold) = (self.free(), self.threshold());
        let may_go_first = |account: &Account| account.waiters.is_empty() && account.is_eligible(threshold);
        let is_granted = self.blocker.is_none() && bytes <= free && self.accounts.get(client).is_none_or(may_go_first);
        if is_granted && bytes > 0 {
            self.accounts.entry(client.clone()).or_default().held += bytes;
            self.usage.bytes += bytes;
        }
        is_granted
    }

    /// Adds a waiting call.
    pub(super) fn enqueue(&mut self, client: &Client, ticket: TicketId, bytes: u64, decisions: &mut Decisions) {
        let account = self.accounts.entry(client.clone()).or_default();
        if account.waiters.is_empty() {
            self.turns.push_back(client.clone());
        }
        account.waiters.insert(ticket, bytes);
        self.usage.waiting += 1;
        self.serve(decisions);
    }

    /// Removes a waiting call.
    pub(super) fn cancel(&mut self, client: &Client, ticket: TicketId, decisions: &mut Decisions) {
        let account = self.accounts.get_mut(client).expect("a waiting client has an account");
        account.waiters.remove(&ticket).expect("the call is waiting");
        self.usage.waiting -= 1;
        if account.waiters.is_empty() {
            self.turns.retain(|other| other != client);
        }
        self.release(client, 0, decisions);
    }

    /// Returns `bytes` that `client` holds, and serves the waiting calls that fit now.
    pub(super) fn release(&mut self, client: &Client, bytes: u64, decisions: &mut Decisions) {
        if let Some(account) = self.accounts.get_mut(client) {
            account.held -= bytes;
            self.usage.bytes -= bytes;
            account.unread_since.take_if(|_| bytes > 0);
            account.starving_since.take_if(|_| bytes > 0);
            if account.held == 0 && account.exposed == 0 && account.waiters.is_empty() {
                self.accounts.remove(client);
            }
        }
        self.serve(decisions);
    }

    /// Records that a charge has begun or ceased to wait for the client. The latter counts as progress.
    pub(super) fn set_exposed(&mut self, client: &Client, is_exposed: bool) {
        let account = self.accounts.entry(client.clone()).or_default();
        if is_exposed {
            account.exposed += 1;
        } else {
            account.exposed -= 1;
            account.progress = None;
        }
    }

    /// Returns the clients that have exposed charges, and have made no progress for [`Limits::stall_timeout`].
    pub(super) fn stalled(&mut self, now: Instant, limits: &Limits) -> Vec<Client> {
        let grace = if self.lane == Lane::Requests { limits.request_grace } else { Duration::ZERO };
        let timeout = limits.stall_timeout + grace;
        let mut stalled = Vec::new();
        for (client, account) in self.accounts.iter_mut().filter(|(_, account)| account.exposed > 0) {
            // Sending more requests is no progress for a client that must read its replies.
            let bytes = if self.lane == Lane::Requests { client.transferred_bytes() } else { client.sent_bytes() };
            account.progress.take_if(|(_, before)| bytes - *before >= PROGRESS_BYTES || client.is_delayed());
            if now >= account.progress.get_or_insert((now, bytes)).0 + timeout {
                stalled.push(client.clone());
            }
        }
        stalled
    }

    /// Returns the connections whose streams have waited for `timeout`, because paused streams of the same connection hold
    /// its whole share.
    pub(super) fn starved(&mut self, now: Instant, timeout: Duration) -> Vec<Client> {
        let (mut starved, threshold) = (Vec::new(), self.threshold());
        for (client, account) in self.accounts.iter_mut().filter(|(client, _)| client.kind() == Kind::Streams) {
            if account.waiters.is_empty() || account.is_eligible(threshold) || client.is_delayed() {
                account.starving_since = None;
            } else if now >= *account.starving_since.get_or_insert(now) + timeout {
                starved.push(client.clone());
            }
        }
        starved
    }

    /// Returns the accounts of streams that have finished no message for `timeout`, although their connection has read
    /// more than they hold. Returns none unless a stream blocks the lane, because other calls have deadlines.
    pub(super) fn paused(&mut self, now: Instant, timeout: Duration) -> BTreeSet<Client> {
        let mut unread = Vec::new();
        for (client, account) in self.accounts.iter_mut().filter(|(client, _)| client.kind() != Kind::Calls) {
            account.unread_since.take_if(|_| account.exposed == 0 || client.is_delayed());
            let (since, before) = *account.unread_since.get_or_insert((now, client.sent_bytes()));
            if now >= since + timeout && self.blocker.as_ref().is_some_and(|it| it.client.kind() == Kind::Streams) {
                unread.push((client.clone(), client.sent_bytes() - before));
            }
        }
        let held = |client| self.accounts.get(&client).map_or(0, |account| account.held);
        // A huge revision is larger than its charge, so its reader may still be busy with it.
        unread.retain(|(client, sent)| {
            held(client.streams()) + held(client.backlogs()) < most_of(self.capacity).min(*sent)
        });
        unread.into_iter().map(|(client, _)| client).collect()
    }

    /// Chooses the `stalled` clients to evict, largest first, until each waiting client's next call would fit. Chooses
    /// none unless the lane is blocked.
    pub(super) fn victims(&self, stalled: &BTreeSet<Client>) -> Vec<Client> {
        if self.blocker.is_none() {
            return Vec::new();
        }
        let next_calls = self.accounts.values().filter_map(|account| account.waiters.values().next());
        let mut missing = next_calls.sum::<u64>().saturating_sub(self.free());
        let holders = stalled.iter().filter_map(|client| Some((self.accounts.get(client)?.held, client)));
        let mut holders: Vec<_> = holders.filter(|(held, _)| *held > 0).collect();
        holders.sort_by_key(|(held, _)| Reverse(*held));
        let mut victims = Vec::new();
        for (held, client) in holders {
            if missing == 0 {
                break;
            }
            missing = missing.saturating_sub(held);
            victims.push(client.clone());
        }
        victims
    }

    /// Refuses the blocking call if it delays another call now, and first did so at least `timeout` ago. This happens if
    /// the memory that it needs is held by clients that read slowly, or that read only some of their streams.
    pub(super) fn expire(&mut self, now: Instant, timeout: Duration, decisions: &mut Decisions) {
        if self.usage.waiting == 1 {
            return;
        }
        let expired = self.blocker.take_if(|blocker| now >= *blocker.since.get_or_insert(now) + timeout);
        if let Some(Blocker { client, ticket, .. }) = expired {
            decisions.push((ticket, Decision::Refused));
            // The client's next call must not block the lane again before the other clients have had a turn.
            self.turns.retain(|other| *other != client);
            self.turns.push_back(client.clone());
            self.cancel(&client, ticket, decisions);
        }
    }

    fn free(&self) -> u64 {
        self.capacity.saturating_sub(self.usage.bytes)
    }

    /// Returns the number of bytes at which a client stops being eligible.
    fn threshold(&self) -> u64 {
        if self.lane == Lane::Requests { self.free().saturating_mul(7) } else { self.free() }
    }

    /// Grants waiting calls until no client is eligible or the lane is blocked.
    fn serve(&mut self, decisions: &mut Decisions) {
        let previous = self.blocker.take();
        loop {
            let (free, threshold) = (self.free(), self.threshold());
            let Some(turn) = self.turns.iter().position(|client| self.accounts[client].is_eligible(threshold)) else {
                return;
            };
            let account = self.accounts.get_mut(&self.turns[turn]).expect("a waiting client has an account");
            let (&ticket, &bytes) = account.waiters.first_key_value().expect("only waiting clients have a turn");
            // A call that has outgrown the lane during its wait gets the whole lane.
            if bytes.min(self.capacity) > free {
                let since = previous.filter(|previous| previous.ticket == ticket).and_then(|previous| previous.since);
                self.blocker = Some(Blocker { client: self.turns[turn].clone(), ticket, since });
                return;
            }
            account.waiters.remove(&ticket);
            account.held += bytes;
            self.usage.bytes += bytes;
            self.usage.waiting -= 1;
            decisions.push((ticket, Decision::Granted));
            let client = self.turns.remove(turn);
            self.turns.extend(client.filter(|_| !account.waiters.is_empty()));
        }
    }
}
