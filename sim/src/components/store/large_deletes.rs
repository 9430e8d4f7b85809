//! The prediction with which a member that is short of memory recognizes a large delete before it applies it.

use quorate_core::auth::{AuthCommand, Author};
use quorate_core::command::Command;
use quorate_core::request::{DeleteRangeRequest, KeyRange, Lease, PutRequest, RequestOp, TxnRequest};
use quorate_core::rng::Rng;
use quorate_core::store::{Allowance, Shortfall};
use quorate_core::{LeaseId, Ttl};

use crate::components::standalone::{Standalone, put};
use crate::components::{Outcome, succeeds};

const LEASE: LeaseId = LeaseId(1);

/// Each way to delete all keys counts as large, unless it is certain to be refused. The delete of a few keys does not.
pub(super) fn exercise(mut member: Standalone, rng: &mut Rng) -> Outcome {
    member.prepare(Command::LeaseGrant(Lease { id: LEASE, ttl: Ttl(60) }))?;
    for number in 0..500 + rng.below(500) {
        member.prepare(Command::Put(PutRequest { lease: Some(LEASE), ..put(format!("k/{number:03}"), "") }))?;
    }
    check_lease_measurement(&member)?;
    let few = KeyRange::Bounded { start: "k/100".into(), end: "k/102".into() };
    for command in [KeyRange::Key("k/100".into()), few].into_iter().flat_map(deletes) {
        require!(!is_large(&member, &Author::Nobody, vec![command.clone()]), "{command:?} counts as large");
    }
    let all = [KeyRange::From("k".into()), KeyRange::Bounded { start: "k".into(), end: "l".into() }];
    let large = Vec::from_iter(all.into_iter().flat_map(deletes).chain([Command::LeaseRevoke(LEASE)]));
    for command in large.iter().chain([&Command::LeaseExpire(vec![LEASE])]) {
        require!(is_large(&member, &Author::Member, vec![command.clone()]), "{command:?} counts as small");
    }

    enable_authentication(&mut member)?;
    require!(!is_large(&member, &Author::Nobody, large.clone()), "deletes without a permission count as large");
    let after_change = Vec::from_iter([Command::Auth(AuthCommand::Disable)].into_iter().chain(large));
    require!(is_large(&member, &Author::Nobody, after_change), "deletes after a change of permissions count as small");
    Ok(())
}

/// A thread that must not block stops measuring the keys of a large lease early.
fn check_lease_measurement(member: &Standalone) -> Outcome {
    let (mut whole, mut inline) = (Allowance::unlimited(), Allowance::inline(u64::MAX));
    member.store.view().measure_lease(LEASE, &mut whole);
    member.store.view().measure_lease(LEASE, &mut inline);
    same!("the shortfall of an inline attempt", inline.shortfall(), Some(Shortfall::WouldBlock));
    require!(inline.used() < whole.used() / 2, "an inline attempt visits most keys of a large lease");
    Ok(())
}

/// Returns commands that delete `range`: directly, in a txn, and in the other branch of a nested txn.
fn deletes(range: KeyRange) -> [Command; 3] {
    let delete = DeleteRangeRequest { range, prev_kv: false };
    let ops = vec![RequestOp::Put(put("a", "")), RequestOp::DeleteRange(delete.clone())];
    let txn = TxnRequest { success: ops, ..TxnRequest::default() };
    let nested = TxnRequest { failure: vec![RequestOp::Txn(txn.clone())], ..TxnRequest::default() };
    [Command::DeleteRange(delete), Command::Txn(txn), Command::Txn(nested)]
}

/// Returns whether a batch of `commands` is predicted to copy more than a tenth of the index.
fn is_large(member: &Standalone, author: &Author, commands: Vec<Command>) -> bool {
    let view = member.store.view();
    view.deletes_copy_more_than(&member.entries(&member.proposals(author, commands)), view.index_bytes() / 10)
}

fn enable_authentication(member: &mut Standalone) -> Outcome {
    let changes = [
        AuthCommand::UserAdd { name: "root".into(), password: None, no_password: true },
        AuthCommand::UserGrantRole { name: "root".into(), role: "root".into() },
        AuthCommand::Enable,
    ];
    for change in changes {
        succeeds("enabling authentication", member.apply(Author::Member, Command::Auth(change)))?;
    }
    Ok(())
}
