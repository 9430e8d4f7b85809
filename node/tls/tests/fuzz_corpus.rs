//! Runs the `certificate` fuzz target on every committed input, and on small mutations of each input.
//!
//! `UPDATE=1 cargo test` rewrites the generated inputs (`made-*`), and keeps the inputs that fuzzing found.

#[allow(unreachable_pub)] // a program's module over there
#[path = "../../../fuzz/src/certificate.rs"]
mod fuzz;
#[path = "../../../core/tests/support/corpus.rs"]
mod support;

use quorate_core::rng::Rng;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, NameConstraints, SanType,
};
use support::corpus;

/// A client's certificate, `between` authorities, and the one that is trusted, with every extension that is read.
fn made(between: usize) -> Vec<u8> {
    let (mut issuer, mut all) = (None::<Issuer<'static, KeyPair>>, Vec::new());
    for level in 0..between + 2 {
        let is_leaf = level == between + 1;
        let names = ["a.test".to_owned(), "*.b.a.test".to_owned(), "10.0.0.1".to_owned()];
        let mut params = CertificateParams::new(names).unwrap();
        params.distinguished_name.push(DnType::CommonName, format!("level {level}"));
        params.subject_alt_names.push(SanType::URI("spiffe://a.test/x".try_into().unwrap()));
        params.subject_alt_names.push(SanType::Rfc822Name("x@a.test".try_into().unwrap()));
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if !is_leaf {
            params.is_ca = IsCa::Ca(BasicConstraints::Constrained(5));
            params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
            let dns = |name: &str| GeneralSubtree::DnsName(name.to_owned());
            params.name_constraints = Some(NameConstraints {
                permitted_subtrees: vec![
                    dns("a.test"),
                    GeneralSubtree::IpAddress("10.0.0.0/8".parse().unwrap()),
                    GeneralSubtree::Rfc822Name("a.test".to_owned()),
                ],
                excluded_subtrees: vec![dns("x.a.test")],
            });
        }
        let key = KeyPair::generate().unwrap();
        let certificate = match &issuer {
            Some(issuer) => params.signed_by(&key, issuer).unwrap(),
            None => params.self_signed(&key).unwrap(),
        };
        all.insert(0, certificate.der().to_vec());
        issuer = Some(Issuer::new(params, key));
    }
    let all: Vec<&[u8]> = all.iter().map(Vec::as_slice).collect();
    let (trusted, shown) = all.split_last().unwrap();
    quorate_tls::verify_client(shown, &[trusted], 1_900_000_000).unwrap();
    all.concat()
}

#[test]
fn certificates_of_the_corpus_are_judged_without_a_panic() {
    let mut rng = Rng::new(0);
    fuzz::certificate(&[]);
    for input in corpus("certificate", [0, 1, 3].into_iter().map(made).collect()) {
        fuzz::certificate(&input);
        for _ in 0..300 {
            let mut bytes = input.clone();
            for _ in 0..=rng.below(3) {
                let at = usize::try_from(rng.below(bytes.len() as u64)).unwrap();
                bytes[at] = u8::try_from(rng.below(256)).unwrap();
            }
            fuzz::certificate(&bytes);
        }
    }
}
