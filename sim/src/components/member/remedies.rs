//! The writes that a full prefix quota still takes, and those that it refuses late.

use quorate_api::etcdserverpb as pb;
use quorate_core::auth::Author;
use quorate_core::command::Command;
use quorate_core::quota::{self, Rule, Scope};
use quorate_core::replica::io::{Request, Response};
use quorate_member::service::Method as _;
use quorate_member::service::call::{Call as _, MethodCall};
use quorate_member::service::io::{Event, Step};

use crate::components::standalone::{Standalone, put};
use crate::components::{Outcome, succeeds};
use crate::plan::wire::is_prefix_refusal;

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

/// Lets several puts pass the check of a quota that has room for two, and then gives them their turns one after the other.
pub(super) fn check_delayed(member: &mut Standalone) -> Outcome {
    let rule = Rule { scope: Scope { prefix: b"a/".to_vec(), each: false }, limit_bytes: 2_500 };
    succeeds("setting a quota", member.apply(Author::Member, quota::Command::Set(rule)))?;
    let advance = |member: &Standalone, call: &mut MethodCall<pb::PutRequest>, event| {
        member.with_state(|state| call.advance(event, state, &|| Ok(Author::Nobody)))
    };
    let mut waiting = Vec::new();
    for key in ["a/1", "a/2", "a/3", "b/1"] {
        let request = pb::PutRequest { key: key.into(), value: vec![0; 1_000].into(), ..Default::default() };
        let mut call = MethodCall::new(request, true);
        let Step::Request(request) = advance(member, &mut call, Event::Received)? else {
            return Err(format!("the put of {key} is not proposed").into());
        };
        waiting.push((key, call, request));
    }
    for (key, mut call, request) in waiting {
        let step = advance(member, &mut call, Event::Delayed(Box::new(request.clone())))?;
        if key == "a/3" {
            same!("the step of a delayed put that no longer fits", step, Step::Request(Request::ReadIndex));
            let end = advance(member, &mut call, Event::Answered(Ok(Response::Readable)));
            require!(end.as_ref().is_err_and(is_prefix_refusal), "a put that no longer fits continues with {end:?}");
        } else {
            same!("the step of a delayed put that fits", step, Step::Request(request.clone()));
            member.answer(request)?;
        }
    }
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
