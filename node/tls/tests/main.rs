//! Tests of handshakes and certificates. They form one binary, because linking takes longer than they do.

mod bundles;
mod fuzz_corpus;
mod proxy;
