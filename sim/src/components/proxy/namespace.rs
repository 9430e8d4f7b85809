//! The namespace of the gRPC proxy, in front of a store.

use bytes::Bytes;
use quorate_core::Ttl;
use quorate_core::command::Command;
use quorate_core::request::{KeyRange, Lease, PutRequest, RangeRequest};
use quorate_core::rng::Rng;
use quorate_jepsen::history::Op;
use quorate_member::proxy::namespace::Namespace;

use crate::components::Outcome;
use crate::components::standalone::{Standalone, put};
use crate::components::store::keys::{LEASE, MIX, known};
use crate::components::store::replies::check_op;
use crate::plan::draw::one_of;
use crate::plan::workload::Generator;

/// Sends requests through a namespace. The client must see a store of its own, and leave the neighbouring keys alone.
pub(super) fn exercise(mut member: Standalone, rng: &mut Rng) -> Outcome {
    let (prefix, neighbours) = one_of(rng, &[("ns/", ["k001", "ns", "ns0"]), ("k", ["j", "l", "lk001"])]);
    let namespace = Namespace::new(prefix);
    member.prepare(Command::LeaseGrant(Lease { id: LEASE, ttl: Ttl(60) }))?;
    let mut own = member.model.clone();
    for key in neighbours {
        member.prepare(Command::Put(PutRequest { lease: Some(LEASE), ..put(key, "") }))?;
        // The revisions are shared. No request of the client includes this key.
        own.apply(&Command::Put(put("a", ""))).expect("the put is valid");
    }
    let outside = std::mem::replace(&mut member.model, own);
    let mut generator = Generator::new(Rng::new(rng.next_u64()), 0, 6, MIX);
    for _ in 0..60 {
        let op = generator.operation(known(&member));
        check_op(&mut member, &namespace, &op)?;
    }
    check_op(&mut member, &namespace, &Op::Put(put("", "")))?;
    let view = member.store.view();
    for key in neighbours {
        let range = RangeRequest::new(KeyRange::Key(key.into()));
        same!(
            "the neighbouring key {key}",
            view.range(&member.rows, &range).map(|it| it.kvs),
            outside.range(&range).map(|it| it.kvs)
        );
    }
    let mut leased: Vec<Bytes> = view.lease(LEASE).into_iter().flat_map(|(_, keys)| keys).map(|key| key.0).collect();
    namespace.leave_keys(&mut leased);
    same!(
        "the keys of a lease",
        leased,
        member.model.kv().attached(LEASE).map(|key| key.0.clone()).collect::<Vec<_>>()
    );
    Ok(())
}
