//! The results of applying entries that clients do not see: reports, reads, shared buffers and limits.

use quorate_core::auth::Author;
use quorate_core::blob::NESTING_MAX;
use quorate_core::command::Command;
use quorate_core::entry::{FEATURE_LEVEL, Payload};
use quorate_core::format::codec::{self, CodecError};
use quorate_core::operation::{Operation, OperationResult, Proposal, Provenance};
use quorate_core::request::{DeleteRangeRequest, KeyRange, Lease, PutRequest, RequestOp, TxnRequest};
use quorate_core::rng::Rng;
use quorate_core::store::{PAIR_BYTES, ReplyLimits, TooNew};
use quorate_core::{FeatureLevel, LeaseId, LogIndex, Revision, Ttl, v2};

use super::backup::check_history;
use super::observed::{Observed, RECORD, Reads};
use crate::components::standalone::{Standalone, put, txn_of};
use crate::components::{Checked, require, same, succeeds};

pub(super) fn exercise(mut member: Standalone, rng: &mut Rng) -> Checked {
    check_compaction(&mut member, rng)?;
    check_floor(&mut member)?;
    check_reports(&mut member, rng)?;
    check_reply_limits(&mut member, rng)?;
    check_buffers(&mut member, rng)?;
    check_decoding(rng)
}

/// A slice removes at most four revisions per key, keeps the pinned revision, and writes nothing once it has finished.
fn check_compaction(member: &mut Standalone, rng: &mut Rng) -> Checked {
    let versions = 1 + rng.below(20) as usize;
    (0..versions).try_for_each(|_| member.prepare(Command::Put(put("k", ""))))?;
    member.prepare(Command::Compact { revision: member.model.revision() })?;
    let (unpinned, keys) = (rng.below(versions as u64) as usize, 1 + rng.below(2) as usize);
    let mut removed = 0;
    for (pin, goal) in [(Some(Revision(2 + unpinned as i64)), unpinned), (None, versions - 1)] {
        for _ in 0..5 {
            let slice = member.store.compact_slice(&member.rows, keys, pin);
            member.rows.write(&slice.writes);
            removed = goal.min(removed + 4 * keys);
            let records = member.rows.iter().filter(|(key, _)| key[0] == RECORD).count();
            same("the records after a slice", (records, slice.finished), (versions - removed, records == 1))?;
        }
    }
    member.load(&member.rows.clone())?;
    same("the writes of a finished compaction", member.store.compact_slice(&member.rows, 1, None).writes, Vec::new())
}

/// An export omits a change that the compacted revision itself has replaced, even while its row exists.
fn check_floor(member: &mut Standalone) -> Checked {
    let delete = DeleteRangeRequest { range: KeyRange::From("k".into()), prev_kv: false };
    let success = vec![RequestOp::DeleteRange(delete), RequestOp::Put(put("k", ""))];
    member.prepare(Command::Txn(TxnRequest { success, ..TxnRequest::default() }))?;
    member.prepare(Command::Compact { revision: member.model.revision() })?;
    check_history(&member.store.view(), &member.rows, &member.model).map(drop)
}

/// A batch counts the leases that have expired, and stops before an entry that needs a newer build.
fn check_reports(member: &mut Standalone, rng: &mut Rng) -> Checked {
    let (granted, level) = (rng.below(4), FeatureLevel(FEATURE_LEVEL.0 + 1));
    let grants = (1..=granted).map(|id| Command::LeaseGrant(Lease { id: LeaseId(id.cast_signed()), ttl: Ttl(60) }));
    let expiry = Command::LeaseExpire([1, 2, 3, 1].map(LeaseId).into());
    let commands = grants.chain([expiry, Command::RaiseFeatureLevel(level), Command::Put(put("k", ""))]);
    let last = LogIndex(member.store.applied().0.0 + granted + 1);
    let batch = member.execute(&member.proposals(&Author::Member, commands));
    let found = (batch.applied.leases_expired, batch.applied.index, batch.too_new);
    same("the report of a batch", found, (granted, last, Some(TooNew { level, supported: FEATURE_LEVEL })))
}

/// The v2 and v3 replies of a batch share its limit.
fn check_reply_limits(member: &mut Standalone, rng: &mut Rng) -> Checked {
    let (value, path) = ("v".repeat(rng.below(500) as usize), succeeds("a path", v2::Path::parse("/k"))?);
    let set = v2::Write { path, value: value.as_str().into(), ..Default::default() };
    let swap = v2::Write { previous_value: Some("x".into()), ..set.clone() };
    let kinds: [(Operation, usize); 3] = [
        (Command::Put(PutRequest { prev_kv: true, ..put("k", &value) }).into(), PAIR_BYTES as usize + 1 + value.len()),
        (v2::Command::Write(set).into(), 2 * ("/k".len() + value.len())),
        (v2::Command::Write(swap).into(), "[x != ]".len() + value.len()),
    ];
    member.execute(&member.proposals(&Author::Member, kinds.iter().map(|it| it.0.clone())));
    let chosen = [(); 4].map(|()| &kinds[rng.below(3) as usize]);
    for missing in [0, 1] {
        let batch = chosen.iter().map(|it| it.1 as u64).sum::<u64>() - missing;
        member.store.limit_replies(ReplyLimits { each: 0, batch, pair: 0, reserve: 0 });
        let results = member.execute(&member.proposals(&Author::Member, chosen.map(|it| it.0.clone()))).applied.results;
        let dropped = results.iter().position(|(_, result)| *result == Ok(OperationResult::TooLarge));
        same("the first reply beyond the limit of its batch", dropped, (missing > 0).then_some(3))?;
    }
    member.store.limit_replies(ReplyLimits::NONE);
    Ok(())
}

/// A value keeps its entry in memory only if it fills about half of it. A reply for another member is not read.
fn check_buffers(member: &mut Standalone, rng: &mut Rng) -> Checked {
    let foreign = |command: Command| [Proposal::new(Provenance::Followed(LogIndex(1)), command, Author::Member)];
    let bytes = 1 + rng.below(100) as usize;
    let padded = |padding| foreign(txn_of([put("k", vec![1; bytes]), put("padding", vec![2; padding])]));
    let room = 2 * bytes + "k".len() + 128 - codec::encoded_len(&padded(0)[0]);
    for beyond in [0, 1] {
        let entries = member.entries(&padded(room + beyond));
        let batch = member.store.execute(&entries, &member.rows);
        member.rows.write(&batch.writes);
        let value = batch.events[0].events[0].kv.value.as_ptr();
        let is_shared = matches!(&entries[0].payload, Payload::Command(it) if it.as_ptr_range().contains(&value));
        same("whether a value shares the buffer of its entry", is_shared, beyond == 0)?;
    }
    let replace = Command::Put(PutRequest { prev_kv: true, ..put("k", "") });
    let delete = Command::DeleteRange(DeleteRangeRequest { range: KeyRange::From("k".into()), prev_kv: true });
    let (rows, entries) = (Observed::new(&member.rows), member.entries(&[foreign(replace), foreign(delete)].concat()));
    member.rows.write(&member.store.execute(&entries, &rows).writes);
    same("the reads for another member's replies", rows.take(), Reads::default())
}

/// The depth of a txn is limited, but its width is not. An encoded value must fill its buffer.
fn check_decoding(rng: &mut Rng) -> Checked {
    let wrap = |inner| {
        let (success, failure) = (vec![RequestOp::Txn(inner)], vec![RequestOp::Txn(TxnRequest::default())]);
        TxnRequest { compare: Vec::new(), success, failure }
    };
    let deepest = (1..NESTING_MAX).fold(TxnRequest::default(), |inner, _| wrap(inner));
    let (bytes, extra, decode) =
        (codec::encode(&deepest), 1 + rng.below(9) as usize, codec::decode_copying::<TxnRequest>);
    require(decode(&bytes).as_ref() == Ok(&deepest), "the deepest txn is not decoded")?;
    require(decode(&codec::encode(&wrap(deepest))).is_err(), "a txn that is too deep is decoded")?;
    same("trailing bytes", decode(&[&bytes[..], &bytes[..extra]].concat()).err(), Some(CodecError::Trailing(extra)))
}
