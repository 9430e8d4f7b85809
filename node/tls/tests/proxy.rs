//! Tests the renewal of the certificate that a proxy presents to members.

use std::time::Duration;

use quorate_tls::{Connector, Files, Trust};
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, date_time_ymd};

#[tokio::test]
async fn a_renewal_with_a_common_name_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("proxy.pem");
    // Returns the expiry, which identifies the certificate.
    let renew = |kind: DnType, year: i32| {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(kind, "root");
        params.not_after = date_time_ymd(year, 1, 1);
        let key = KeyPair::generate().unwrap();
        std::fs::write(&path, params.self_signed(&key).unwrap().pem() + &key.serialize_pem()).unwrap();
        params.not_after.unix_timestamp()
    };
    let first = renew(DnType::OrganizationName, 2100);
    let files = Files { cert: Some(path.clone()), key: Some(path.clone()), trusted_ca: None };
    let connector = Connector::for_proxy(&files, Trust::Anyone).unwrap();
    let reloaded = async || {
        tokio::time::sleep(Duration::from_millis(300)).await;
        connector.certificates().await[0].cert.not_after
    };

    renew(DnType::CommonName, 2101);
    assert_eq!(reloaded().await, first);

    let last = renew(DnType::OrganizationName, 2102);
    let adoption = async { while reloaded().await != last {} };
    tokio::time::timeout(Duration::from_secs(30), adoption).await.expect("a renewal without a name is adopted");
}
