//! The rows trial: damages single rows of the main run's final state, and requires that the store refuses to load them.
//!
//! The storage engine's checksums detect flipped bits. This trial covers the damage that the store detects itself.
//! `quorate_core::store::rows` describes the layout.

use std::ops::ControlFlow;

use quorate_core::parallel::Sequential;
use quorate_core::rng::Rng;
use quorate_core::rows::{MemRows, RowWrite, Rows as _};
use quorate_core::store::Store;
use quorate_core::{Blob, NodeId};

use super::{Outcome, below};
use crate::env::member::Process;

const TOTALS: u8 = 0x01;
const LEASE: u8 = 0x03;
const MEMBER: u8 = 0x04;
const ALARM: u8 = 0x0a;
const RECORD: u8 = 0x10;

pub(super) fn run(process: &Process, rng: &mut Rng) -> Outcome {
    let (view, mut all, mut rows) = (&process.published().view, Vec::new(), MemRows::default());
    // A load reads no values, which follow the records.
    process.published().rows.scan(&[], &[RECORD + 1], &mut |key, value| {
        all.push(RowWrite { key: Blob::copy(key), value: Some(value) });
        ControlFlow::Continue(())
    });
    rows.write(&all);
    // A simulated upgrade may have raised the feature level beyond this build's.
    let load = |rows: &MemRows| Store::load_as(NodeId(0), view.feature_level(), rows, &Sequential);
    load(&rows)?;
    let check = |how: &str, key: &[u8], value: Option<Blob>| -> Outcome {
        let mut damaged = rows.clone();
        damaged.write(&[RowWrite { key: Blob::copy(key), value }]);
        require!(load(&damaged).is_err(), "a store loads although row {key:02x?} is {how}");
        Ok(())
    };
    check("missing", &[TOTALS], None)?;
    for kind in all.chunk_by(|a, b| a.key[0] == b.key[0]).filter(|kind| kind[0].key[0] != ALARM) {
        let RowWrite { key, value } = &kind[below(rng, kind.len())];
        check("empty", key, Some(Blob::EMPTY))?;
        if key[0] == MEMBER {
            check("misplaced", &[MEMBER; 9], value.clone())?;
        }
    }
    if let Some(lease) = view.lease_ids().into_iter().find(|id| view.lease(*id).is_some_and(|it| !it.1.is_empty())) {
        check("missing", &[&[LEASE][..], &lease.0.to_be_bytes()].concat(), None)?;
    }
    let record = |main: i64| [&[RECORD][..], &main.to_be_bytes(), &[0; 4]].concat();
    let (floor, newest) = (view.compacted().0.max(1), view.revision().0);
    if floor < newest {
        check("missing", &record(newest), None)?;
        check("missing", &record(floor + 1 + rng.below((newest - floor).cast_unsigned()).cast_signed()), None)?;
        check("misplaced", &record(if rng.chance(1, 2) { 1 } else { newest + 1 }), rows.get(&record(newest)))?;
    }
    Ok(())
}
