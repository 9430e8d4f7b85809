//! The intended differences from etcd, each with its reason. Everything else must be the same.

mod older;

use std::collections::BTreeMap;

use quorate_api::etcdserverpb::{self as pb, request_op, response_op};
use quorate_api::mvccpb::KeyValue;

use crate::api::{Reply, Request};
use crate::differential::certificates::UNNAMED;
use crate::differential::op::{Op, Outcome};

/// The minor version of the etcd that Quorate follows.
pub(crate) const CURRENT: u32 = 7;

/// How often each difference occurred, by name.
pub(crate) type Uses = BTreeMap<&'static str, u64>;

/// An intended difference.
pub(crate) struct Justified {
    pub(crate) name: &'static str,
    /// What Quorate does, what etcd does instead, and why.
    pub(crate) reason: &'static str,
    how: How,
}

/// How to make both sides equal where they differ for this reason, and only there.
enum How {
    /// Adjusts both answers to a request.
    Reply(fn(&Request, &mut Reply, &mut Reply)),
    /// Adjusts the chunks of a streamed range.
    Chunks(fn(&pb::RangeRequest, &mut [pb::RangeStreamResponse])),
    /// Scripts avoid what would show it, since the clusters would continue with different data.
    Avoided,
    /// Recognizes a pair of outcomes, etcd's and ours, that leaves both clusters with the same data.
    Pair(fn(&Op, &Outcome, &Outcome) -> bool),
    /// Recognizes the steps that neither cluster gets.
    Skipped(fn(&Op) -> bool),
}

/// The intended differences from all versions. Keep this list short.
const LIST: &[Justified] = &[
    Justified {
        name: "ties",
        reason: "among more than 12 keys, those with equal sort values are in no particular order in etcd; Quorate orders them by key",
        how: How::Reply(|request, reference, ours| {
            ranges(request, reference, &mut untie);
            ranges(request, ours, &mut untie);
        }),
    },
    Justified {
        name: "overlooked-overlaps",
        reason: "a txn that puts and deletes a key is refused; etcd overlooks it if the delete has no end or is in a later nested txn, and changes the key twice at one revision",
        how: How::Avoided,
    },
    Justified {
        name: "dead-watchers",
        reason: "a watcher that compaction cancelled is gone at once; etcd keeps its ID until the client cancels it again, and does not answer progress requests on its stream until then",
        how: How::Avoided,
    },
    Justified {
        name: "stored-hashes",
        reason: "a hash at exactly the compacted revision is computed like any other; etcd answers with the hash that it stored during the compaction; after a compaction at 0, the hash of the newest revision is that of no data",
        how: How::Avoided,
    },
    Justified {
        name: "empty-ranges",
        reason: "a range that ends before it begins needs permission for its first key; etcd may still refuse it, depending on the shape of its permission tree",
        how: How::Avoided,
    },
    Justified {
        name: "streamed-sorts",
        reason: "a range stream whose chunks are not sorted by key continues after a chunk's greatest key; etcd continues after the chunk's last key, so it repeats some keys, omits others, and miscounts the keys beyond a limit (no script asks for a second chunk)",
        how: How::Chunks(uncount),
    },
    Justified {
        name: "unnamed-callers",
        reason: "a certificate without a common name gets \"user name is empty\" for keys, after which clients log in; etcd answers \"permission denied\"",
        how: How::Pair(|op, reference, ours| {
            op.user() == Some(UNNAMED) && reference.is_error("permission denied") && ours.is_error("user name is empty")
        }),
    },
    Justified {
        name: "userless-leases",
        reason: "granting or revoking a lease needs an existing user, as in all our releases, because each member decides that when it applies the entry; etcd accepts any trusted certificate",
        how: How::Avoided,
    },
    Justified {
        name: "hashes-of-new-users",
        reason: "a new user without a plain password gets the given hash, or cannot log in; etcd gives it the empty password, with which anybody can log in",
        how: How::Avoided,
    },
    Justified {
        name: "revoked-watches",
        reason: "a watch stream ends when its user loses access; etcd keeps sending events",
        how: How::Avoided,
    },
];

/// The intended differences from [`CURRENT`] alone.
const SINCE_3_7: &[Justified] = &[
    Justified {
        name: "keys-only-leases",
        reason: "a keys-only range has the leases, as up to etcd 3.6; 3.7 drops them unless it sorts by value",
        how: How::Reply(|request, _, ours| ranges(request, ours, &mut drop_leases)),
    },
    Justified {
        name: "streamed-leases",
        reason: "a keys-only range stream has the leases too",
        how: How::Chunks(|range, chunks| {
            chunks.iter_mut().filter_map(|it| it.range_response.as_mut()).for_each(|it| drop_leases(range, it));
        }),
    },
];

/// Returns the intended differences from the etcd with this minor version.
pub(crate) fn of(minor: u32) -> impl Iterator<Item = &'static Justified> {
    let lists = [(minor <= 5, older::UP_TO_3_5), (minor <= 6, older::UP_TO_3_6), (minor >= 7, SINCE_3_7)];
    lists.into_iter().filter(|(applies, _)| *applies).flat_map(|(_, list)| list).chain(LIST)
}

/// Returns whether `op` cannot be compared with this minor version of etcd, and counts it if so.
pub(crate) fn is_skipped(minor: u32, op: &Op, uses: &mut Uses) -> bool {
    let reason = of(minor).find(|it| matches!(it.how, How::Skipped(applies) if applies(op)));
    reason.inspect(|it| *uses.entry(it.name).or_default() += 1).is_some()
}

/// Applies the adjustments in the list one by one until both outcomes are equal. Returns whether they are.
pub(crate) fn outcome(minor: u32, op: &Op, reference: &mut Outcome, ours: &mut Outcome, uses: &mut Uses) -> bool {
    for justified in of(minor) {
        let before = (reference.clone(), ours.clone());
        match (&justified.how, op, &mut *reference, &mut *ours) {
            (
                How::Reply(adjust),
                Op::Call { request, .. },
                Outcome::Answer(Ok(reference)),
                Outcome::Answer(Ok(ours)),
            ) => {
                adjust(request, reference, ours);
            }
            (
                How::Chunks(adjust),
                Op::RangeStream { range, .. },
                Outcome::Chunks(Ok(reference)),
                Outcome::Chunks(Ok(ours)),
            ) => {
                adjust(range, reference);
                adjust(range, ours);
            }
            (How::Pair(applies), _, reference, ours) if applies(op, reference, ours) => ours.clone_from(reference),
            _ => {}
        }
        if before != (reference.clone(), ours.clone()) {
            *uses.entry(justified.name).or_default() += 1;
        }
        if reference == ours {
            return true;
        }
    }
    false
}

/// Calls `see` with every range of a request and its answer.
fn ranges(request: &Request, reply: &mut Reply, see: &mut dyn FnMut(&pb::RangeRequest, &mut pb::RangeResponse)) {
    match (request, reply) {
        (Request::Range(range), Reply::Range(reply)) => see(range, reply),
        (Request::Txn(txn), Reply::Txn(reply)) => txn_ranges(txn, reply, see),
        _ => {}
    }
}

fn txn_ranges(
    txn: &pb::TxnRequest,
    reply: &mut pb::TxnResponse,
    see: &mut dyn FnMut(&pb::RangeRequest, &mut pb::RangeResponse),
) {
    let ops = if reply.succeeded { &txn.success } else { &txn.failure };
    for (op, response) in ops.iter().zip(&mut reply.responses) {
        match (&op.request, &mut response.response) {
            (Some(request_op::Request::RequestRange(range)), Some(response_op::Response::ResponseRange(reply))) => {
                see(range, reply);
            }
            (Some(request_op::Request::RequestTxn(txn)), Some(response_op::Response::ResponseTxn(reply))) => {
                txn_ranges(txn, reply, see);
            }
            _ => {}
        }
    }
}

fn drop_leases(range: &pb::RangeRequest, reply: &mut pb::RangeResponse) {
    if range.keys_only && range.sort_target() != pb::range_request::SortTarget::Value {
        reply.kvs.iter_mut().for_each(|kv| kv.lease = 0);
    }
}

/// Clears the count if a limit truncated a result that was not sorted by key.
fn uncount(range: &pb::RangeRequest, chunks: &mut [pb::RangeStreamResponse]) {
    let last = chunks.last_mut().and_then(|chunk| chunk.range_response.as_mut());
    if let Some(last) = last.filter(|last| last.more && range.sort_order <= 0 && range.sort_target > 0) {
        last.count = 0;
    }
}

/// Sorts ties by key. If a limit may have truncated a group of ties, only its size is compared.
fn untie(range: &pb::RangeRequest, reply: &mut pb::RangeResponse) {
    use pb::range_request::SortTarget;
    /// Go sorts up to this many items by insertion, which keeps ties in key order.
    const STABLE_MAX: i64 = 12;
    if reply.count <= STABLE_MAX {
        return;
    }
    let tie = |kv: &KeyValue| match SortTarget::try_from(range.sort_target) {
        Ok(SortTarget::Version) => kv.version.to_be_bytes().to_vec(),
        Ok(SortTarget::Create) => kv.create_revision.to_be_bytes().to_vec(),
        Ok(SortTarget::Mod) => kv.mod_revision.to_be_bytes().to_vec(),
        Ok(SortTarget::Value) => kv.value.to_vec(),
        _ => kv.key.to_vec(),
    };
    let cut = reply.more.then(|| reply.kvs.last().map(&tie)).flatten();
    for run in reply.kvs.chunk_by_mut(|a, b| tie(a) == tie(b)) {
        run.sort_by(|a, b| a.key.cmp(&b.key));
    }
    if let Some(cut) = cut {
        for kv in reply.kvs.iter_mut().filter(|kv| tie(kv) == cut) {
            *kv = KeyValue::default();
        }
    }
}
