use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, NameConstraints, date_time_ymd,
};
use rustls::pki_types::pem::PemObject as _;

use super::*;

/// Seconds since 1970, in 2030.
const NOW: i64 = 1_900_000_000;

type Signer = Issuer<'static, KeyPair>;
type Change<'a> = &'a dyn Fn(&mut CertificateParams);

fn params(name: &str, change: Change<'_>) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    change(&mut params);
    params
}

/// A certificate that signed itself, and its owner.
fn root(name: &str, change: Change<'_>) -> (CertificateDer<'static>, Signer) {
    let (params, key) = (params(name, change), KeyPair::generate().unwrap());
    (params.self_signed(&key).unwrap().into(), Issuer::new(params, key))
}

fn signed(name: &str, issuer: &Signer, change: Change<'_>) -> (CertificateDer<'static>, Signer) {
    let (params, key) = (params(name, change), KeyPair::generate().unwrap());
    (params.signed_by(&key, issuer).unwrap().into(), Issuer::new(params, key))
}

fn authority(params: &mut CertificateParams) {
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
}

/// Whether a client may show `chain` to somebody who trusts `root`; the reason if not.
fn client(chain: &[&CertificateDer<'_>], root: &CertificateDer<'static>) -> Result<(), String> {
    let parsed: Result<Vec<_>, _> = chain.iter().map(|der| Certificate::parse(der)).collect();
    let parsed = parsed.map_err(|why| why.to_string())?;
    let mut authorities = Authorities::default();
    authorities.add(root.clone()).map_err(|why| why.to_string())?;
    verify(chain[0], &parsed[0], &parsed[1..], &authorities, Purpose::Client, NOW).map_err(|why| why.to_string())
}

#[test]
fn chains_are_accepted_as_in_go() {
    let (ca, ca_key) = root("ca", &authority);
    let (leaf, _) = signed("leaf", &ca_key, &|_| {});
    client(&[&leaf], &ca).unwrap();
    let (between, between_key) = signed("between", &ca_key, &authority);
    let (below, _) = signed("below", &between_key, &|_| {});
    client(&[&below, &leaf, &between], &ca).unwrap();
    assert!(client(&[&below], &ca).unwrap_err().contains("signed by unknown authority (issuer"));
    // Trusted for itself alone.
    let (own, own_key) = root("own", &|_| {});
    client(&[&own], &own).unwrap();
    let (child, _) = signed("child", &own_key, &|_| {});
    assert!(client(&[&child], &own).unwrap_err().contains("not authorized to sign other certificates"));
    // Of the same name, with another key.
    let (namesake, _) = root("ca", &authority);
    assert!(client(&[&leaf], &namesake).unwrap_err().contains("possibly because of"));
}

#[test]
fn authorities_and_purposes_limit_what_is_accepted() {
    let (ca, ca_key) = root("ca", &authority);
    let past: Change<'_> = &|it| it.not_after = date_time_ymd(2001, 1, 1);
    let future: Change<'_> = &|it| it.not_before = date_time_ymd(2200, 1, 1);
    let serves: Change<'_> = &|it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let any: Change<'_> = &|it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::Any];
    let critical: Change<'_> = &|it| {
        let mut unknown = CustomExtension::from_oid_content(&[1, 2, 3, 4], vec![5, 0]);
        unknown.set_criticality(true);
        it.custom_extensions.push(unknown);
    };
    for (change, reason) in [
        (past, Some("valid until 2001-01-01T00:00:00Z")),
        (future, Some("valid from 2200-01-01T00:00:00Z")),
        (serves, Some("incompatible key usage")),
        (any, None),
        (critical, Some("unhandled critical extension")),
    ] {
        let (leaf, _) = signed("leaf", &ca_key, change);
        let found = client(&[&leaf], &ca);
        assert_eq!(found.is_ok(), reason.is_none(), "{found:?}");
        assert!(found.is_ok() || found.clone().unwrap_err().contains(reason.unwrap()), "{found:?}");
    }
    // What an authority in between is allowed.
    let no_signing: Change<'_> = &|it| {
        authority(it);
        it.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    };
    let serving: Change<'_> = &|it| {
        authority(it);
        serves(it);
    };
    let last: Change<'_> = &|it| it.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    for (change, depth, is_good) in [(no_signing, 1, false), (serving, 1, false), (last, 1, true), (last, 2, false)] {
        let (first, first_key) = signed("first", &ca_key, change);
        let (second, second_key) = signed("second", &first_key, &authority);
        let (leaf, _) = signed("leaf", if depth == 1 { &first_key } else { &second_key }, &|_| {});
        let found = client(&[&leaf, &second, &first], &ca);
        assert_eq!(found.is_ok(), is_good, "{found:?}");
    }
}

#[test]
fn names_are_constrained_by_every_authority_above() {
    let constrained = |permitted: Vec<GeneralSubtree>, excluded: Vec<GeneralSubtree>| {
        root("ca", &move |it| {
            authority(it);
            let (permitted_subtrees, excluded_subtrees) = (permitted.clone(), excluded.clone());
            it.name_constraints = Some(NameConstraints { permitted_subtrees, excluded_subtrees });
        })
    };
    let dns = |name: &str| GeneralSubtree::DnsName(name.to_owned());
    let net = GeneralSubtree::IpAddress("10.0.0.0/8".parse().unwrap());
    for (permitted, excluded, names, is_good) in [
        (vec![dns("a.test")], vec![], vec!["a.test", "b.a.test"], true),
        (vec![dns("a.test")], vec![], vec!["a.test", "b.test"], false),
        (vec![dns("a.test")], vec![], vec!["10.0.0.1"], true),
        (vec![dns("a.test"), net.clone()], vec![], vec!["11.0.0.1"], false),
        (vec![], vec![net.clone()], vec!["11.0.0.1", "a.test"], true),
        (vec![], vec![net], vec!["10.0.0.1"], false),
        (vec![], vec![dns("b.a.test")], vec!["*.a.test"], false),
        (vec![dns("a.test")], vec![], vec![], true),
    ] {
        let (ca, ca_key) = constrained(permitted, excluded);
        let san = CertificateParams::new(names.iter().map(|it| (*it).to_owned()).collect::<Vec<_>>()).unwrap();
        let (leaf, _) = signed("leaf", &ca_key, &|it| it.subject_alt_names.clone_from(&san.subject_alt_names));
        let found = client(&[&leaf], &ca);
        assert_eq!(found.is_ok(), is_good, "{names:?} {found:?}");
    }
}

#[test]
fn certificates_of_version_1_are_read() {
    let read = |pem: &[u8]| CertificateDer::from_pem_slice(pem).unwrap();
    let ca = read(include_bytes!("../../testdata/version1-ca.pem"));
    let leaf = read(include_bytes!("../../testdata/version1.pem"));
    assert!(!Certificate::parse(&leaf).unwrap().is_version_3());
    client(&[&leaf], &ca).unwrap();
}
