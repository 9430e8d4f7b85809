#![no_main]

// This module is outside the library because core's tests include the library and do not depend on `node`.
#[path = "../src/etcd_peer.rs"]
mod etcd_peer;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| etcd_peer::etcd_peer(bytes));
