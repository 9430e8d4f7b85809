#![no_main]

// This module is outside the library because core's tests include the library and do not depend on `node`.
#[path = "../src/etcd.rs"]
mod etcd;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| etcd::etcd(bytes));
