//! Generates the clients' operations. Each client sends one operation at a time (a closed loop). Clients share a small
//! set of keys, so that their operations conflict.

use std::collections::BTreeSet;

use quorate_core::request::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, KeyRange, PutRequest, RangeRequest, RequestOp,
    SortOrder, SortTarget, TxnRequest,
};
use quorate_core::rng::Rng;
use quorate_core::{Blob, LeaseId, Revision, Ttl};
use quorate_jepsen::history::Op;

use self::limits::TXN_OPS_MAX;
use crate::devices::reseed::reseeded;
use crate::plan::draw::below;
use crate::plan::swarm::{self, Mix};

pub(crate) mod background_task;
pub(crate) mod cache;
pub(crate) mod caller;
pub(crate) mod client;
pub(crate) mod compactor;
pub(crate) mod contender;
pub(crate) mod controller;
pub(crate) mod corrupt_alarm;
pub(crate) mod credentials;
pub(crate) mod extremes;
pub(crate) mod limits;
pub(crate) mod members;
pub(crate) mod observer;
pub(crate) mod operator;
pub(crate) mod v2;
pub(crate) mod watch_connection;
mod watch_ids;
pub(crate) mod watcher;

/// The token of an auth session, which clients send with their requests.
pub(crate) type Token = std::sync::Arc<str>;

/// The longest TTL that clients ask for.
pub(crate) const TTL_MAX: Ttl = Ttl(20);

/// A client's knowledge of the store, which its requests may refer to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Known {
    /// The highest revision seen.
    pub revision: Revision,
    /// The highest compaction asked for.
    pub compacted: Revision,
    /// A lease it holds.
    pub lease: Option<LeaseId>,
}

/// Draws operations.
#[derive(Clone, Debug)]
pub(crate) struct Generator {
    rng: Rng,
    keys: u64,
    mix: Mix,
    client: usize,
    written: u64,
    /// The key and value of the last put. Compares that use them are likely to succeed.
    last_put: (Blob, Blob),
}

impl Generator {
    /// Operations of `client` over `keys` keys.
    #[must_use]
    pub(crate) fn new(rng: Rng, client: usize, keys: u64, mix: Mix) -> Self {
        Self { rng, keys, mix, client, written: 0, last_put: ("k000".into(), Blob::EMPTY) }
    }

    /// Replaces the random stream.
    pub(crate) fn reseed(&mut self, sample: u64) {
        self.rng = reseeded(&self.rng, sample);
    }

    /// Whether this client sends only linearizable reads. Such clients are needed to detect stale reads, because a
    /// client that also writes soon blocks on a write when its member is partitioned.
    #[must_use]
    pub(crate) fn only_reads(&self) -> bool {
        self.client % 4 == 1
    }

    /// The next operation on keys.
    pub(crate) fn operation(&mut self, known: Known) -> Op {
        if self.only_reads() {
            let mut range = self.range(known);
            (range.serializable, range.revision) = (false, None);
            return Op::Range(range);
        }
        if self.rng.chance(1, 200) {
            return self.borderline(known);
        }
        let Mix { puts, ranges, deletes, txns, compactions, .. } = self.mix;
        if self.rng.chance(txns, 600) {
            return Op::Txn(self.bulk_txn(known));
        }
        match swarm::pick(&mut self.rng, &[(puts, 0), (ranges, 1), (deletes, 2), (txns, 3), (compactions, 4)]) {
            0 => Op::Put(self.put(known)),
            1 => Op::Range(self.range(known)),
            2 => Op::DeleteRange(self.delete()),
            3 => Op::Txn(self.txn(known, 2)),
            _ => Op::Compact(self.compaction(known)),
        }
    }

    /// Draws what a client's next step does with its lease: a number below 18, or 99 if the step is not about leases.
    pub(crate) fn lease_choice(&mut self) -> u64 {
        let number = self.rng.below(100);
        if self.only_reads() || number >= self.mix.leases { 99 } else { number % 18 }
    }

    /// Draws one of the shared keys. Every third key extends the previous key with bytes that are edge cases for
    /// encodings and prefix comparisons.
    pub(crate) fn key(&mut self) -> Blob {
        const SUFFIXES: [&[u8]; 5] = [b"\0", b"\xff", b"\0\xff\0", b"/a/key/that/is/longer/than/the/others", b"\x01"];
        let key = self.rng.below(self.keys);
        if key % 3 < 2 {
            return Blob::from(format!("k{key:03}").into_bytes());
        }
        let suffix = SUFFIXES[usize::try_from(key / 3).expect("few keys") % SUFFIXES.len()];
        Blob::from([format!("k{:03}", key - 1).as_bytes(), suffix].concat())
    }

    /// Some of the shared keys.
    pub(crate) fn keys(&mut self) -> KeyRange {
        match self.rng.below(10) {
            0..6 => KeyRange::Key(self.key()),
            6..9 => {
                // The range is sometimes empty: its end may come before its start.
                let (start, end) = (self.key(), self.key());
                KeyRange::Bounded { start, end }
            }
            _ => KeyRange::From(self.key()),
        }
    }

    fn value(&mut self) -> Blob {
        self.written += 1;
        let mut value = format!("{}.{}", self.client, self.written).into_bytes();
        if self.rng.chance(1, 20) {
            let padding = self.rng.below(3_000);
            value.resize(value.len() + usize::try_from(padding).expect("small values"), b'.');
        }
        Blob::from(value)
    }

    fn put(&mut self, known: Known) -> PutRequest {
        let lease = if self.rng.chance(1, 4) { known.lease } else { None };
        let mut put = PutRequest { lease, ..PutRequest::new(self.key(), self.value()) };
        put.prev_kv = self.rng.chance(1, 3);
        match self.rng.below(20) {
            0 => (put.ignore_value, put.value) = (true, Blob::EMPTY),
            1 => (put.ignore_lease, put.lease) = (true, None),
            2 if self.rng.chance(1, 3) => put.value = Blob::EMPTY,
            // Writing the same value again must still create a revision.
            2 => (put.key, put.value) = self.last_put.clone(),
            _ => {}
        }
        self.last_put = (put.key.clone(), put.value.clone());
        put
    }

    /// A request that is invalid, or almost.
    fn borderline(&mut self, known: Known) -> Op {
        let (put, no_key) = (self.put(known), KeyRange::Key(Blob::EMPTY));
        let op = match self.rng.below(6) {
            0 => RequestOp::Put(PutRequest { key: Blob::EMPTY, ..put }),
            1 => RequestOp::Put(PutRequest { ignore_value: true, ..put }),
            2 => RequestOp::Put(PutRequest { ignore_lease: true, lease: known.lease, ..put }),
            3 => RequestOp::Range(RangeRequest::new(no_key)),
            4 => RequestOp::DeleteRange(DeleteRangeRequest { range: no_key, prev_kv: false }),
            _ => {
                let compare = vec![self.compare(known); TXN_OPS_MAX - 1 + below(&mut self.rng, 3)];
                RequestOp::Txn(TxnRequest { compare, success: vec![RequestOp::Put(put)], failure: Vec::new() })
            }
        };
        match op {
            op if self.rng.chance(1, 3) => Op::Txn(TxnRequest { success: vec![op], ..TxnRequest::default() }),
            RequestOp::Put(put) => Op::Put(put),
            RequestOp::Range(range) => Op::Range(range),
            RequestOp::DeleteRange(delete) => Op::DeleteRange(delete),
            RequestOp::Txn(txn) => Op::Txn(txn),
        }
    }

    fn delete(&mut self) -> DeleteRangeRequest {
        let range = if self.rng.chance(4, 5) { KeyRange::Key(self.key()) } else { self.keys() };
        DeleteRangeRequest { range, prev_kv: self.rng.chance(1, 3) }
    }

    /// Draws a revision close to the known ones. Occasionally it does not exist yet, or has been compacted.
    fn revision(&mut self, known: Known) -> Revision {
        let newest = u64::try_from(known.revision.0.max(1)).expect("revisions are positive");
        let back = if self.rng.chance(1, 5) { self.rng.below(newest + 1) } else { self.rng.below(20.min(newest)) };
        let ahead = if self.rng.chance(1, 20) { 1_000 } else { 0 };
        Revision(i64::try_from(newest - back.min(newest - 1) + ahead).expect("small revisions"))
    }

    fn range(&mut self, known: Known) -> RangeRequest {
        let mut range = RangeRequest::new(self.keys());
        let rng = &mut self.rng;
        range.serializable = rng.chance(1, 4);
        range.keys_only = rng.chance(1, 10);
        range.count_only = rng.chance(1, 10);
        if rng.chance(1, 4) {
            range.limit = rng.below(5);
        }
        if rng.chance(1, 4) {
            range.sort_order = [SortOrder::None, SortOrder::Ascend, SortOrder::Descend][below(rng, 3)];
            let targets =
                [SortTarget::Key, SortTarget::Mod, SortTarget::Value, SortTarget::Create, SortTarget::Version];
            range.sort_target = targets[below(rng, targets.len())];
        }
        if rng.chance(1, 4) {
            range.revision = Some(self.revision(known));
        }
        while self.rng.chance(1, 8) {
            let bound = self.revision(known);
            match self.rng.below(4) {
                0 => range.min_mod_revision = bound,
                1 => range.max_mod_revision = bound,
                2 => range.min_create_revision = bound,
                _ => range.max_create_revision = bound,
            }
        }
        range
    }

    fn compare(&mut self, known: Known) -> Compare {
        let range = match self.rng.below(10) {
            0 => self.keys(),
            1..4 => KeyRange::Key(self.last_put.0.clone()),
            _ => KeyRange::Key(self.key()),
        };
        let target = match self.rng.below(7) {
            0 => CompareTarget::Version(i64::try_from(self.rng.below(4)).expect("small")),
            1 => CompareTarget::Create(self.revision(known)),
            2 => CompareTarget::Mod(self.revision(known)),
            3 => CompareTarget::Value(Blob::from(format!("{}.", self.rng.below(10)).into_bytes())),
            4 => CompareTarget::Value(self.last_put.1.clone()),
            // Whether the key exists.
            5 if self.rng.chance(1, 2) => CompareTarget::Create(Revision(0)),
            5 => CompareTarget::Mod(Revision(0)),
            _ => CompareTarget::Lease(known.lease.map_or(0, |lease| lease.0)),
        };
        let result = match self.rng.below(4) {
            0 => CompareResult::Equal,
            1 => CompareResult::Greater,
            2 => CompareResult::Less,
            _ => CompareResult::NotEqual,
        };
        Compare { range, result, target }
    }

    fn txn(&mut self, known: Known, nesting: u32) -> TxnRequest {
        let reads_only = self.rng.chance(1, 5);
        let compares = self.rng.below(3);
        TxnRequest {
            compare: (0..compares).map(|_| self.compare(known)).collect(),
            success: self.branch(known, nesting, reads_only),
            failure: self.branch(known, nesting, reads_only),
        }
    }

    /// Draws a transaction that deletes or fills several adjacent ranges in any order, and reads in between and at the end.
    fn bulk_txn(&mut self, known: Known) -> TxnRequest {
        let keys = Vec::from_iter((0..12).map(|_| self.key()).collect::<BTreeSet<_>>());
        let mut success = Vec::new();
        for part in keys.chunks(2 + below(&mut self.rng, 4)) {
            let range = KeyRange::Bounded { start: part[0].clone(), end: part[part.len() - 1].clone() };
            let mut ops = match self.rng.below(5) {
                0 => vec![RequestOp::Range(RangeRequest { serializable: false, ..self.range(known) })],
                1 | 2 => vec![RequestOp::DeleteRange(DeleteRangeRequest { range, ..self.delete() })],
                _ => {
                    part.iter().map(|key| RequestOp::Put(PutRequest { key: key.clone(), ..self.put(known) })).collect()
                }
            };
            if self.rng.chance(1, 2) {
                std::mem::swap(&mut success, &mut ops);
            }
            success.append(&mut ops);
        }
        success.push(RequestOp::Range(RangeRequest::new(KeyRange::Bounded { start: "k".into(), end: "l".into() })));
        TxnRequest { success, ..TxnRequest::default() }
    }

    /// Draws one branch of a transaction. It rarely writes after a delete or a nested transaction, because the store
    /// rejects a transaction that may write a key twice.
    fn branch(&mut self, known: Known, nesting: u32, reads_only: bool) -> Vec<RequestOp> {
        let mut branch = Vec::new();
        let mut has_written = false;
        for _ in 0..self.rng.below(4) {
            has_written &= self.rng.chance(2, 3);
            let op = match self.rng.below(10) {
                0..4 if !reads_only && !has_written => RequestOp::Put(self.put(known)),
                4 | 5 if !reads_only && !has_written => {
                    has_written = true;
                    RequestOp::DeleteRange(self.delete())
                }
                6 if !reads_only && nesting > 0 && !has_written => {
                    has_written = true;
                    RequestOp::Txn(self.txn(known, nesting - 1))
                }
                _ => {
                    let mut range = self.range(known);
                    if !reads_only {
                        range.serializable = false;
                    }
                    if matches!(branch.last(), Some(RequestOp::Put(_))) && self.rng.chance(1, 2) {
                        // Read the key that the transaction has just written, at the current revision or near the
                        // previous one.
                        range.range = KeyRange::Key(self.last_put.0.clone());
                        range.revision = self
                            .rng
                            .chance(1, 2)
                            .then(|| Revision(known.revision.0.max(1) + self.rng.below(4).cast_signed()));
                    }
                    RequestOp::Range(range)
                }
            };
            branch.push(op);
        }
        branch
    }

    fn compaction(&mut self, known: Known) -> Revision {
        // Mostly a revision that can be compacted.
        let newest = known.revision.0.max(1);
        let oldest = known.compacted.0.clamp(0, newest);
        let span = u64::try_from(newest - oldest).expect("ordered");
        let ahead = self.rng.below(span + 1) * self.rng.below(4) / 3;
        Revision(oldest + i64::try_from(ahead).expect("small revisions"))
    }

    /// A TTL to ask for.
    pub(crate) fn ttl(&mut self) -> Ttl {
        Ttl([1, 2, 3, 5, 10][below(&mut self.rng, 5)])
    }

    /// A TTL much longer than the shortest interval of lease checkpoints.
    pub(crate) fn long_ttl(&mut self) -> Ttl {
        Ttl([6, 12, TTL_MAX.0][below(&mut self.rng, 3)])
    }

    /// The random stream.
    pub(crate) fn rng(&mut self) -> &mut Rng {
        &mut self.rng
    }

    /// True with this probability.
    pub(crate) fn chance(&mut self, numerator: u64, denominator: u64) -> bool {
        self.rng.chance(numerator, denominator)
    }

    /// A number below `bound`.
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.rng.below(bound)
    }
}
