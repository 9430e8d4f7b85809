//! A full prefix quota leaves room for the write with which Kubernetes begins a compaction.

use quorate_api::etcdserverpb as pb;
use quorate_core::auth::Author;
use quorate_core::command::Command;
use quorate_core::quota::{self, Rule, Scope};
use quorate_member::service::Method as _;

use crate::components::standalone::{Standalone, put};
use crate::components::{Outcome, succeeds};

/// Fills a quota for the empty prefix and one for `a/`, and counts the writes that each key still gets.
pub(super) fn check_compactor(member: &mut Standalone) -> Outcome {
    for prefix in ["", "a/"] {
        let rule = Rule { scope: Scope { prefix: prefix.as_bytes().to_vec(), each: false }, limit_bytes: 100 };
        succeeds("setting a quota", member.apply(Author::Member, quota::Command::Set(rule)))?;
    }
    member.prepare(Command::Put(put("a/full", [0; 1_000])))?;
    same!("the writes of another key", count_writes(member, "other", "1")?, 0);
    same!("the writes of a long value", count_writes(member, "compact_rev_key", "12345678901234567890")?, 0);
    for key in ["a/compact_rev_key", "compact_rev_key"] {
        let writes = count_writes(member, key, "12345")?;
        require!((100..1_000).contains(&writes), "a full quota allows {writes} writes of {key}");
    }
    same!("the writes in an invented namespace", count_writes(member, "b/compact_rev_key", "1")?, 0);
    Ok(())
}

/// Puts `value` until a quota forbids it, but at most 1,000 times.
fn count_writes(member: &mut Standalone, key: &'static str, value: &'static str) -> Outcome<u32> {
    let request = pb::PutRequest { key: key.into(), value: value.into(), ..Default::default() };
    let mut writes = 0;
    while writes < 1_000 && request.overrun(&member.store.view()).is_none() {
        member.prepare(Command::Put(put(key, value)))?;
        writes += 1;
    }
    Ok(writes)
}
