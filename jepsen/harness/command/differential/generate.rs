//! Generates scripts from seeds. The scripts mix calls and options at random, and one call in five is meant to be
//! refused.
//!
//! The generator observes etcd's answers, so that it can refer to revisions, leases and watchers that exist. A finished
//! script is plain data and can run again without the generator.

mod auth;
mod cluster;
mod draw;
mod kv;
mod lease;
mod maintenance;
mod txn;
mod watch;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_core::rng::Rng;

pub(crate) use self::auth::{HASH, HASHED_PASSWORD, password};
use crate::api::{Reply, Request};
use crate::differential::op::{Op, Outcome};

/// Generates one seed's script, step by step.
#[derive(Debug)]
pub(crate) struct Generator {
    rng: Rng,
    members: usize,
    /// The keys of this seed: few or many.
    keys: Vec<Vec<u8>>,
    /// Steps that are generated but not yet returned.
    next: VecDeque<Op>,
    revision: i64,
    /// The compacted revision: earlier ones cannot be read.
    floor: i64,
    /// Whether the script compacted at revision 0, which has no effect.
    compacted_at_zero: bool,
    leases: BTreeSet<i64>,
    /// How many leases got their IDs from the servers.
    chosen_leases: i64,
    streams: BTreeMap<usize, watch::Stream>,
    /// The member that receives the next calls.
    member: usize,
    /// The user who makes the next calls.
    user: Option<&'static str>,
    /// Whether authentication is enabled.
    enabled: bool,
    /// Whether the servers choose some lease IDs. Their stored data then differs, and so do its hashes.
    server_chooses_leases: bool,
}

/// Generates some steps. If the flag is `true`, one of them is meant to be refused.
type Kind = fn(&mut Generator, bool);

/// The kinds of steps, with their weights.
const KINDS: &[(u64, Kind)] = &[
    (260, Generator::put),
    (260, Generator::range),
    (60, Generator::delete),
    (170, Generator::txn),
    (8, Generator::compact),
    (30, Generator::lease_grant),
    (16, Generator::lease_revoke),
    (26, Generator::time_to_live),
    (8, Generator::lease_list),
    (16, Generator::keep_alive),
    (40, Generator::watch),
    (14, Generator::watch_sync),
    (8, Generator::member_list),
    (4, Generator::status),
    (8, Generator::alarm),
    (60, Generator::auth),
    (20, Generator::range_stream),
    (10, Generator::hash),
    (4, Generator::maintenance),
    (20, Generator::lock),
    (20, Generator::election),
];

impl Generator {
    /// Returns the generator of `seed` for a cluster of `members`.
    pub(crate) fn new(seed: u64, members: usize) -> Self {
        let mut rng = Rng::new(seed).split(1);
        let keys = draw::keys(&mut rng);
        Self {
            rng,
            members,
            keys,
            next: VecDeque::new(),
            revision: 1,
            floor: 0,
            compacted_at_zero: false,
            leases: BTreeSet::new(),
            chosen_leases: 0,
            streams: BTreeMap::new(),
            member: 0,
            user: None,
            enabled: false,
            server_chooses_leases: seed.is_multiple_of(2),
        }
    }

    /// Returns the next step.
    pub(crate) fn next(&mut self) -> Op {
        while self.next.is_empty() {
            if self.rng.chance(1, 4) {
                self.member = self.below(self.members);
            }
            self.user = self.caller();
            let invalid = self.rng.chance(1, 5);
            let total: u64 = KINDS.iter().map(|(weight, _)| weight).sum();
            let mut draw = self.rng.below(total);
            for (weight, kind) in KINDS {
                if draw < *weight {
                    kind(self, invalid);
                    break;
                }
                draw -= weight;
            }
        }
        self.next.pop_front().expect("it was just filled")
    }

    /// Returns whether etcd has authentication enabled.
    pub(crate) fn is_auth_enabled(&self) -> bool {
        self.enabled
    }

    /// Updates the generator's knowledge from etcd's answer.
    pub(crate) fn learn(&mut self, op: &Op, outcome: &Outcome) {
        let (Op::Call { request, .. }, Outcome::Answer(Ok(reply))) = (op, outcome) else { return };
        let mut reply = reply.clone();
        if let Some(header) = reply.header() {
            self.revision = self.revision.max(header.revision);
        }
        match (request, &reply) {
            (Request::Compact(compact), _) => {
                self.floor = self.floor.max(compact.revision);
                self.compacted_at_zero |= compact.revision == 0;
            }
            (Request::LeaseGrant(asked), Reply::LeaseGrant(granted)) => {
                self.leases.insert(granted.id);
                self.chosen_leases += i64::from(asked.id == 0);
            }
            (Request::AuthEnable(_), _) => self.enabled = true,
            (Request::AuthDisable(_), _) => self.enabled = false,
            (Request::LeaseRevoke(revoke), _) => {
                self.leases.remove(&revoke.id);
            }
            _ => {}
        }
    }

    fn call(&mut self, request: impl Into<Request>) {
        let request = request.into();
        // See "revoked-watches" in justified.rs.
        if self.may_revoke(&request) {
            self.close_streams();
        }
        self.next.push_back(Op::Call { member: self.member, user: self.user, request });
    }
}
