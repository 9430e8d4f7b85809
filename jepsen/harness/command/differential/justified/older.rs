//! The differences from etcd 3.5 and 3.6, where Quorate does what 3.7 does. `docs/guides/migration.md` names those that a
//! client can notice.

use quorate_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_api::etcdserverpb::{self as pb, request_op};

use super::{How, Justified};
use crate::api::{Reply, Request};
use crate::differential::op::{Op, Outcome};

pub(super) const UP_TO_3_6: &[Justified] = &[
    Justified {
        name: "key-before-lease",
        reason: "a put in a txn that lacks both its key and its lease reports the lease, as in 3.7; older versions report the key",
        how: How::Pair(|op, reference, ours| {
            op.name() == "Txn" && reference.is_error("key not found") && ours.is_error("lease not found")
        }),
    },
    Justified {
        name: "range-streams",
        reason: "RangeStream is new in 3.7",
        how: How::Skipped(|op| matches!(op, Op::RangeStream { .. })),
    },
    Justified {
        name: "versions",
        reason: "Status has the versions of 3.7",
        how: How::Reply(|_, reference, ours| {
            if let (Reply::Status(reference), Reply::Status(ours)) = (reference, ours) {
                ours.version.clone_from(&reference.version);
                ours.storage_version.clone_from(&reference.storage_version);
            }
        }),
    },
    Justified {
        name: "versioned-calls",
        reason: "the valid target of a downgrade, and the version of a snapshot, follow from the server's version",
        how: How::Skipped(|op| match op {
            Op::First { path, .. } => path.ends_with("/Snapshot"),
            _ => op.name() == "Downgrade",
        }),
    },
    Justified {
        name: "auth-status",
        reason: "anyone may ask whether authentication is enabled; before 3.7, only root may",
        how: How::Pair(|op, reference, ours| op.name() == "AuthStatus" && reference.is_refusal() && !ours.is_refusal()),
    },
];

pub(super) const UP_TO_3_5: &[Justified] = &[
    Justified {
        name: "new-fields",
        reason: "Status and HashKV have the fields that 3.6 has added, which older clients ignore",
        how: How::Reply(|_, _, ours| match ours {
            Reply::Status(status) => {
                status.db_size_quota = 0;
                status.downgrade_info = None;
            }
            Reply::HashKv(hash) => hash.hash_revision = 0,
            _ => {}
        }),
    },
    Justified {
        name: "root-role",
        reason: "RoleGet shows that the role root may access all keys; 3.5 shows its granted permissions, which have no effect",
        how: How::Reply(|request, reference, ours| {
            if let (Request::RoleGet(asked), Reply::RoleGet(reference), Reply::RoleGet(ours)) =
                (request, reference, ours)
                && asked.role == "root"
            {
                ours.perm.clone_from(&reference.perm);
            }
        }),
    },
    Justified {
        name: "raw-auth-errors",
        reason: "a refused maintenance call has the usual code and text; 3.5 returns the code Unknown and its internal text",
        how: How::Pair(|_, reference, ours| {
            let internal = reference.refusal().and_then(|it| it.message.strip_prefix("auth: "));
            internal.is_some_and(|text| ours.is_error(&text.replace("user not", "user name not")))
        }),
    },
    Justified {
        name: "first-error",
        reason: "a txn with several mistakes can get the error of another one; 3.5 checks puts before ranges",
        how: How::Pair(|op, reference, ours| {
            let errors = ["key not found", "lease not found", "has been compacted", "is a future revision"];
            let is_invalid = |outcome: &Outcome| errors.iter().any(|text| outcome.is_error(text));
            op.name() == "Txn" && is_invalid(reference) && is_invalid(ours)
        }),
    },
    Justified {
        name: "unknown-sorts",
        reason: "a sort option that the API does not define is refused; 3.5 ignores it or crashes",
        how: How::Skipped(|op| match op {
            Op::Call { request: Request::Range(range), .. } => has_unknown_sort(range),
            Op::Call { request: Request::Txn(txn), .. } => has_range(txn, has_unknown_sort),
            _ => false,
        }),
    },
];

fn has_unknown_sort(range: &pb::RangeRequest) -> bool {
    SortOrder::try_from(range.sort_order).is_err() || SortTarget::try_from(range.sort_target).is_err()
}

/// Whether any branch of `txn` has a range that `matches`.
fn has_range(txn: &pb::TxnRequest, matches: fn(&pb::RangeRequest) -> bool) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
        Some(request_op::Request::RequestRange(range)) => matches(range),
        Some(request_op::Request::RequestTxn(txn)) => has_range(txn, matches),
        _ => false,
    })
}
