//! Checks that a read under any allowance gives either the model's answer or a shortfall that leads to it.

use std::assert_matches;
use std::fmt::Debug;
use std::ops::ControlFlow;

use quorate_core::Blob;
use quorate_core::error::Error;
use quorate_core::request::{RangeRequest, RangeResult, SortTarget};
use quorate_core::rows::{MemRows, Rows};
use quorate_core::store::{Allowance, PAIR_BYTES, Shortfall, View};

/// A backend that must not be asked to wait for its disk. Only some of its rows are resident.
pub(crate) struct NoDisk<'a>(pub(crate) &'a MemRows);

impl Rows for NoDisk<'_> {
    fn get(&self, key: &[u8]) -> Option<Blob> {
        panic!("{key:?} was read from the disk")
    }

    fn get_resident(&self, key: &[u8]) -> Option<Blob> {
        self.0.get(key).filter(|value| !value.starts_with(b"z"))
    }

    fn scan(&self, from: &[u8], _: &[u8], _: &mut dyn FnMut(&[u8], Blob) -> ControlFlow<()>) {
        panic!("the disk was scanned from {from:?}")
    }
}

/// Makes the attempts that a server would make. Returns the allowance of the one that succeeded, with its size.
pub(crate) fn check<T: PartialEq + Debug>(
    rows: &MemRows,
    expected: &Result<T, Error>,
    attempt: impl Fn(&dyn Rows, &mut Allowance) -> Result<Result<T, Shortfall>, Error>,
) -> (Allowance, u64) {
    for bytes in [500, 1 << 20] {
        match attempt(&NoDisk(rows), &mut Allowance::inline(bytes)) {
            Ok(Err(_)) => {}
            built => assert_eq!(&built.map(Result::unwrap), expected, "inline"),
        }
    }
    let mut bytes = 0;
    for _ in 0..3 {
        let mut allowance = Allowance::new(bytes);
        match attempt(rows, &mut allowance) {
            Ok(Err(shortfall)) => {
                let Shortfall::Bytes(needed) = shortfall else { panic!("this attempt may block") };
                assert!(needed > bytes, "{needed} bytes are needed, although {bytes} were allowed");
                bytes = needed;
            }
            built => {
                assert_eq!(&built.map(Result::unwrap), expected, "with {bytes} bytes");
                assert!(allowance.used() <= bytes);
                return (allowance, bytes);
            }
        }
    }
    panic!("{bytes} bytes are still needed after three attempts")
}

/// Runs [`check`] for a range, and checks the sizes that it reports.
pub(crate) fn check_range(view: &View, rows: &MemRows, request: &RangeRequest, expected: &Result<RangeResult, Error>) {
    let (allowance, needed) = check(rows, expected, |rows, allowance| view.range_within(rows, request, allowance));
    let Ok(RangeResult { kvs, .. }) = expected else { return };
    let size: u64 = kvs.iter().map(|kv| PAIR_BYTES + (kv.key.len() + kv.value.len()) as u64).sum();
    assert_eq!(allowance.used(), size, "{request:?}");
    assert!(needed == size || request.sort_target == SortTarget::Value, "{needed} for {size} bytes: {request:?}");
    if let Some(less) = size.checked_sub(1) {
        let short = view.range_within(rows, request, &mut Allowance::new(less).up_to(less));
        assert_matches!(short, Ok(Err(Shortfall::Bytes(needed))) if needed > less);
    }
}
