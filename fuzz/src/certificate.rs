//! The body of target `certificate`. `node/tls/tests/fuzz_corpus.rs` includes this file, as core's test does with `lib.rs`.

/// `bytes` are certificates, one behind the other: a client shows all but the last, which is trusted. Whatever they are,
/// the client is accepted or refused; and never if nothing is trusted.
pub fn certificate(bytes: &[u8]) {
    let mut certificates = Vec::new();
    let mut rest = bytes;
    // As in DER: a byte for the kind, one that says that two follow, and two for the length.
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
