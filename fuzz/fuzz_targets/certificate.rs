#![no_main]

// This module is outside the library because core's tests include the library and do not depend on `quorate-tls`.
#[path = "../src/certificate.rs"]
mod certificate;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| certificate::certificate(bytes));
