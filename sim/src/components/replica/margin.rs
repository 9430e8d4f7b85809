//! Small writes while no quorum has room.

use quorate_core::command::Command;
use quorate_core::error::Error;
use quorate_core::replica::io::Input;
use quorate_core::replica::space::{Measurement, Room};
use quorate_core::request::{Compare, CompareResult, CompareTarget, KeyRange, PutRequest, RequestOp, TxnRequest};
use quorate_core::rng::Rng;

use super::steps::ONE;
use crate::components::in_memory::fixtures::{MILLI, SECOND, command, put_request};
use crate::components::in_memory::replica::Cluster;
use crate::components::{Outcome, below};

fn guarded(put: PutRequest) -> Command {
    let (range, target) = (KeyRange::Key(put.key.clone()), CompareTarget::Value("1".into()));
    let compare = vec![Compare { range, result: CompareResult::Equal, target }];
    Command::Txn(TxnRequest { compare, success: vec![RequestOp::Put(put)], failure: Vec::new() })
}

/// Clients write until they are refused. kube-apiserver then records a compaction.
pub(super) fn small_writes(rng: &mut Rng) -> Outcome {
    let mut cluster = Cluster::elect(1, SECOND, rng, |_, _| {});
    let small_write_bytes = (129 + rng.below(8)) << 10;
    let disk = Measurement { room: Room::Short, small_write_bytes, ..Measurement::default() };
    cluster.step(ONE, Input::DiskMeasured(disk));
    let mut perform = |request| {
        let id = cluster.ask(ONE, command(request));
        cluster.run(50 * MILLI);
        cluster.answer(id).map(|answer| answer.clone().map(drop))
    };
    let (accepted, refused) = (Some(Ok(())), Some(Err(Error::NoSpace)));
    let copy = PutRequest { ignore_value: true, ..put_request("k", "") };
    for large in [Command::Put(put_request("k", vec![0; 5_000])), Command::Put(copy.clone()), guarded(copy)] {
        same!("the answer to a write that may be large", &perform(large), &refused);
    }
    let answers = Vec::from_iter((0..50).map(|_| perform(Command::Put(put_request("k", vec![0; below(rng, 200)])))));
    same!("the first and the last answer to small puts", (&answers[0], &answers[49]), (&accepted, &refused));
    same!("the record of a compaction", perform(guarded(put_request("compact_rev_key", "123456789"))), accepted);
    Ok(())
}
