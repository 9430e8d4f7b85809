#![no_main]

// This module is outside the library because core's tests include the library and do not depend on `node`.
#[path = "../src/snapshot.rs"]
mod snapshot;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| snapshot::snapshot(bytes));
