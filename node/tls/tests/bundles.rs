//! Tests handshakes with large and concatenated certificate authority (CA) bundles.

use quorate_tls::{Acceptor, Connector, Files, Options, TlsVersion, Trust};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use tokio::net::UnixListener;
use tower_service::Service as _;

/// A CA's certificate as PEM, and the CA.
fn authority(name: &str) -> (String, Issuer<'static, KeyPair>) {
    let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    (params.self_signed(&key).unwrap().pem(), Issuer::new(params, key))
}

/// Connects a client and a server that both trust `bundle` and have a certificate from `issuer`.
async fn handshake(bundle: &str, issuer: &Issuer<'_, KeyPair>) {
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        let path = directory.path().join(name);
        std::fs::write(&path, text).unwrap();
        Some(path)
    };
    let (mut params, key) = (CertificateParams::new(["localhost".to_owned()]).unwrap(), KeyPair::generate().unwrap());
    params.distinguished_name.push(DnType::CommonName, "leaf");
    params.use_authority_key_identifier_extension = true;
    let files = Files {
        cert: write("leaf.crt", &params.signed_by(&key, issuer).unwrap().pem()),
        key: write("leaf.key", &key.serialize_pem()),
        trusted_ca: write("ca.crt", bundle),
    };
    let socket = directory.path().join("socket");
    let listener = UnixListener::bind(&socket).unwrap();
    for version in [TlsVersion::Tls12, TlsVersion::Tls13] {
        let acceptor = Acceptor::new(&files, true, Options::versions(version, version)).unwrap();
        let mut connector =
            Connector::new(&files, Trust::Verified, Options::versions(version, version)).unwrap().to_socket(&socket);
        let accept = async { acceptor.accept(Box::new(listener.accept().await.unwrap().0), None).await };
        let (accepted, connected) = tokio::join!(accept, connector.call("https://localhost".parse().unwrap()));
        connected.unwrap();
        assert_eq!(accepted.unwrap().common_name.as_deref(), Some("leaf"));
    }
}

#[tokio::test]
async fn names_of_more_than_64_kib_do_not_break_the_handshake() {
    let others: String = (0..700).map(|number| authority(&format!("{number:0100}")).0).collect();
    let (own, issuer) = authority("own");
    handshake(&(others + &own), &issuer).await;
}

#[tokio::test]
async fn the_right_ca_is_found_among_many_of_the_same_name() {
    let others: String = (0..150).map(|_| authority("kubernetes").0).collect();
    let (own, issuer) = authority("kubernetes");
    handshake(&(others + &own), &issuer).await;
}

#[tokio::test]
async fn the_second_ca_of_a_joined_file_is_trusted() {
    let ((other, _), (own, issuer)) = (authority("other"), authority("own"));
    handshake(&format!("\u{feff}{other}\u{feff}{own}"), &issuer).await;
    handshake(&format!("{}{own}", other.trim()), &issuer).await;
}
