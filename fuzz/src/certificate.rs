//! The `certificate` fuzz target. `node/tls/tests/fuzz_corpus.rs` includes this file.

/// Treats `bytes` as concatenated certificates. The last is trusted, and a client presents the others. Verification
/// must not panic, and must reject the client if no certificate is trusted.
pub fn certificate(bytes: &[u8]) {
    let mut certificates = Vec::new();
    let mut rest = bytes;
    // A DER header has a tag byte, a byte that announces a two-byte length, and the length.
    while let [_, 0x82, high, low, ..] = rest {
        let end = rest.len().min(4 + (usize::from(*high) << 8 | usize::from(*low)));
        let (certificate, more) = rest.split_at(end);
        certificates.push(certificate);
        rest = more;
    }
    let Some((trusted, shown)) = certificates.split_last() else { return };
    const NOW: i64 = 1_900_000_000;
    let _ = quorate_tls::verify_client(shown, &[trusted], NOW);
    assert!(quorate_tls::verify_client(shown, &[], NOW).is_err(), "accepted without an authority");
}
