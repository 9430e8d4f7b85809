//! Generates correct histories by randomly interleaving clients of the model. Some responses are lost.
#![allow(dead_code, missing_docs, unreachable_pub)]

use quorate_core::command::Command;
use quorate_core::error::Error;
use quorate_core::request::*;
use quorate_core::rng::Rng;
use quorate_core::{Blob, LeaseId, Revision, Ttl};
use quorate_jepsen::history::{Backup, History, Observation, Op, OpId, Response};
use quorate_jepsen::model::{Change, Model};

/// The kind of histories to generate.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    pub clients: u64,
    pub operations: usize,
    pub keys: u64,
    /// Of 100 operations, how many have an unknown outcome. Half of them take effect.
    pub unknown_percent: u64,
    /// Of 100 changes, how many a watcher observes.
    pub observed_percent: u64,
    /// Whether each put writes a value of its own.
    pub unique_values: bool,
    pub leases: bool,
    pub compaction: bool,
    /// Of 100 operations, how many restore an earlier state. The outcome of a restore is always known.
    pub restore_percent: u64,
}

pub const BUSY: Shape = Shape {
    clients: 6,
    operations: 300,
    keys: 8,
    unknown_percent: 8,
    observed_percent: 30,
    unique_values: false,
    leases: true,
    compaction: true,
    restore_percent: 0,
};

/// A client's pending operation.
enum Pending {
    Idle,
    Invoked(OpId),
    Executed(OpId, Result<Response, Error>),
}

pub struct World {
    pub rng: Rng,
    pub model: Model,
    pub history: History,
    shape: Shape,
    now: u64,
    values: u64,
    /// The state that the next restore brings back.
    backup: Backup,
}

/// A correct history, with the model that made it.
pub fn history(seed: u64, shape: Shape) -> World {
    let model = Model::new(Ttl(2));
    let mut world = World {
        rng: Rng::new(seed),
        model,
        history: History::new(),
        shape,
        now: 0,
        values: 0,
        backup: Backup::default(),
    };
    let mut clients: Vec<Pending> = (0..shape.clients).map(|_| Pending::Idle).collect();
    // Operations that their clients gave up, but that will take effect.
    let mut late: Vec<OpId> = Vec::new();
    while world.history.operations().count() < shape.operations {
        world.now += world.below(3);
        let client = usize::try_from(world.below(shape.clients)).unwrap();
        clients[client] = match std::mem::replace(&mut clients[client], Pending::Idle) {
            Pending::Idle => {
                let op = world.any_op();
                Pending::Invoked(world.history.invoke(client as u64, world.now, op))
            }
            Pending::Invoked(id) if matches!(world.history.get(id).op, Op::Restore(_)) => {
                let answer = world.execute(id);
                Pending::Executed(id, answer)
            }
            Pending::Executed(id, Ok(response @ Response::Restore(_))) => {
                world.history.complete(id, world.now, response);
                Pending::Idle
            }
            Pending::Invoked(id) if world.percent(shape.unknown_percent) => {
                world.history.unknown(id);
                if world.percent(50) {
                    late.push(id);
                }
                Pending::Idle
            }
            Pending::Invoked(id) if world.percent(2) => {
                world.history.fail(id, world.now);
                Pending::Idle
            }
            Pending::Invoked(id) => {
                let answer = world.execute(id);
                Pending::Executed(id, answer)
            }
            Pending::Executed(id, answer) => {
                match answer {
                    _ if world.percent(shape.unknown_percent / 2) => world.history.unknown(id),
                    answer => world.history.answer(id, world.now, answer),
                }
                Pending::Idle
            }
        };
        if !late.is_empty() && world.percent(10) {
            let i = usize::try_from(world.below(late.len() as u64)).unwrap();
            let id = late.swap_remove(i);
            let _ = world.execute(id);
        }
        if shape.leases && world.percent(2) {
            let leases: Vec<LeaseId> = world.model.leases().keys().copied().collect();
            if let Some(lease) = world.pick(&leases) {
                world.apply(&Command::LeaseExpire(vec![lease])).unwrap();
            }
        }
    }
    for client in clients {
        match client {
            Pending::Invoked(id) if matches!(world.history.get(id).op, Op::Restore(_)) => {
                world.history.fail(id, world.now);
            }
            Pending::Executed(id, Ok(response @ Response::Restore(_))) => {
                world.history.complete(id, world.now, response)
            }
            _ => {}
        }
    }
    world
}

impl World {
    pub fn below(&mut self, n: u64) -> u64 {
        self.rng.next_u64() % n.max(1)
    }

    pub fn percent(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    fn pick<T: Copy>(&mut self, of: &[T]) -> Option<T> {
        if of.is_empty() { None } else { Some(of[usize::try_from(self.below(of.len() as u64)).unwrap()]) }
    }

    fn apply(&mut self, command: &Command) -> Result<quorate_core::command::Outcome, Error> {
        let before = self.model.revision();
        let outcome = self.model.apply(command);
        for revision in before.0 + 1..=self.model.revision().0 {
            let changed = self.model.kv().changes(Revision(revision)).to_vec();
            if self.shape.observed_percent == 100 {
                let changes = u32::try_from(changed.len()).unwrap();
                self.history.observe(self.now, Observation::ChangeCount { revision: Revision(revision), changes });
            }
            for change in changed {
                if self.percent(self.shape.observed_percent) {
                    let observation = match change {
                        Change::Put { kv, .. } => Observation::Put(kv),
                        Change::Delete { revision, prev } => Observation::Delete { key: prev.key, revision },
                    };
                    self.history.observe(self.now, observation);
                }
            }
        }
        outcome
    }

    fn execute(&mut self, id: OpId) -> Result<Response, Error> {
        let command = match self.history.get(id).op.clone() {
            Op::Range(range) => {
                // A serializable read may be of any earlier state.
                let now = self.model.revision().0;
                let lag = if range.serializable { self.below(4) as i64 } else { 0 };
                let at = Revision((now - lag).max(self.model.compacted().0).max(1));
                self.model.kv().check_range(&range, at, self.model.compacted())?;
                return Ok(Response::Range(self.model.kv().range(&range, at)));
            }
            Op::Put(put) => Command::Put(put),
            Op::DeleteRange(delete) => Command::DeleteRange(delete),
            Op::Txn(txn) => Command::Txn(txn),
            Op::Compact(revision) => Command::Compact { revision },
            Op::LeaseGrant { id, ttl } => {
                let id = id.unwrap_or_else(|| LeaseId(1000 + self.below(1 << 40) as i64));
                Command::LeaseGrant(Lease { id, ttl })
            }
            Op::LeaseRevoke(id) => Command::LeaseRevoke(id),
            Op::Restore(backup) => {
                let jump = if self.percent(50) { 2 } else { 1 << 40 };
                self.model.restore(&backup, Revision(self.model.revision().0 + jump));
                return Ok(Response::Restore(self.model.revision()));
            }
        };
        self.apply(&command).map(|outcome| Response::of(outcome).unwrap())
    }

    /// Returns the keys and leases of the model.
    pub fn state(&self) -> Backup {
        let keys = self.model.range(&RangeRequest::new(KeyRange::From(Blob::copy(&[0])))).unwrap().kvs;
        Backup { keys, leases: self.model.leases().iter().map(|(&id, &ttl)| Lease { id, ttl }).collect() }
    }

    pub fn any_op(&mut self) -> Op {
        if self.shape.restore_percent > 0 && self.percent(self.shape.restore_percent) {
            let state = self.state();
            return Op::Restore(std::mem::replace(&mut self.backup, state).into());
        }
        match self.below(20) {
            0..6 => Op::Put(self.put()),
            6..9 => Op::DeleteRange(DeleteRangeRequest { range: self.range(), prev_kv: self.percent(50) }),
            9..12 => Op::Txn(self.txn(2)),
            12..17 => Op::Range(self.range_request()),
            17 if self.shape.compaction => Op::Compact(Revision(self.model.revision().0 - self.below(9) as i64 + 1)),
            18 if self.shape.leases => {
                let id = LeaseId(1 + self.below(4) as i64);
                let id = self.percent(80).then_some(id);
                Op::LeaseGrant { id, ttl: Ttl(self.below(5) as i64) }
            }
            19 if self.shape.leases => Op::LeaseRevoke(self.lease()),
            _ => Op::Put(self.put()),
        }
    }

    fn key(&mut self) -> Blob {
        Blob::copy(format!("k{}", self.below(self.shape.keys)).as_bytes())
    }

    /// A lease with an ID that clients choose, or one from a list, whose grant may not have been answered.
    fn lease(&mut self) -> LeaseId {
        let listed: Vec<LeaseId> = self.model.leases().keys().copied().collect();
        let listed = if self.percent(30) { self.pick(&listed) } else { None };
        listed.unwrap_or_else(|| LeaseId(1 + self.below(4) as i64))
    }

    fn value(&mut self) -> Blob {
        self.values += 1;
        let value = if self.shape.unique_values { self.values } else { self.below(3) };
        Blob::copy(format!("v{value}").as_bytes())
    }

    fn range(&mut self) -> KeyRange {
        match self.below(4) {
            0 => KeyRange::Bounded { start: self.key(), end: self.key() },
            1 if self.percent(30) => KeyRange::From(self.key()),
            _ => KeyRange::Key(self.key()),
        }
    }

    fn put(&mut self) -> PutRequest {
        let lease = self.shape.leases && self.percent(25);
        let lease = lease.then(|| self.lease());
        let ignore_value = self.percent(5);
        let ignore_lease = lease.is_none() && self.percent(5);
        let value = if ignore_value { Blob::EMPTY } else { self.value() };
        PutRequest { key: self.key(), value, lease, prev_kv: self.percent(50), ignore_value, ignore_lease }
    }

    fn range_request(&mut self) -> RangeRequest {
        let now = self.model.revision().0;
        let mut request = RangeRequest::new(self.range());
        request.limit = if self.percent(30) { self.below(4) } else { 0 };
        request.revision = self.percent(20).then(|| Revision((now - self.below(12) as i64 + 2).max(1)));
        request.sort_order = self.pick(&[SortOrder::None, SortOrder::Ascend, SortOrder::Descend]).unwrap();
        let targets = [SortTarget::Key, SortTarget::Version, SortTarget::Create, SortTarget::Mod, SortTarget::Value];
        request.sort_target = self.pick(&targets).unwrap();
        request.serializable = self.percent(20);
        request.keys_only = self.percent(10);
        request.count_only = self.percent(10);
        if self.percent(10) {
            request.min_mod_revision = Revision(self.below(now as u64) as i64);
        }
        if self.percent(10) {
            request.max_create_revision = Revision(self.below(now as u64) as i64);
        }
        request
    }

    fn txn(&mut self, depth: u32) -> TxnRequest {
        let compare = (0..self.below(3)).map(|_| self.compare()).collect();
        // Two puts of one key in one txn are refused before they reach the store.
        let mut keys = Vec::new();
        let success = self.ops(depth, &mut keys);
        keys.clear();
        let failure = self.ops(depth, &mut keys);
        TxnRequest { compare, success, failure }
    }

    fn ops(&mut self, depth: u32, keys: &mut Vec<Blob>) -> Vec<RequestOp> {
        let mut ops = Vec::new();
        for _ in 0..self.below(4) {
            match self.below(6) {
                0 | 1 => {
                    let put = self.put();
                    if !keys.contains(&put.key) {
                        keys.push(put.key.clone());
                        ops.push(RequestOp::Put(put));
                    }
                }
                2 => {
                    let key = self.key();
                    if !keys.contains(&key) {
                        keys.push(key.clone());
                        let prev_kv = self.percent(50);
                        ops.push(RequestOp::DeleteRange(DeleteRangeRequest { range: KeyRange::Key(key), prev_kv }));
                    }
                }
                3 if depth > 0 => {
                    let compare = (0..self.below(2)).map(|_| self.compare()).collect();
                    let success = self.ops(depth - 1, keys);
                    let failure = self.ops(depth - 1, keys);
                    ops.push(RequestOp::Txn(TxnRequest { compare, success, failure }));
                }
                _ => ops.push(RequestOp::Range(self.range_request())),
            }
        }
        ops
    }

    fn compare(&mut self) -> Compare {
        let results = [CompareResult::Equal, CompareResult::Greater, CompareResult::Less, CompareResult::NotEqual];
        let number = self.below(4) as i64;
        let target = match self.below(5) {
            0 => CompareTarget::Version(number),
            1 => CompareTarget::Create(Revision(number)),
            2 => CompareTarget::Mod(Revision(self.model.revision().0 - number)),
            3 => CompareTarget::Value(self.value()),
            _ => CompareTarget::Lease(number),
        };
        Compare { range: self.range(), result: self.pick(&results).unwrap(), target }
    }
}
