//! Certificates for tests.

use std::path::{Path, PathBuf};

use quorate_tls::{Connector, Files, Options, Trust};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationList, CertificateRevocationListParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, RevocationReason, RevokedCertParams, SerialNumber,
    date_time_ymd,
};

/// A certificate authority with a folder of its own.
pub(crate) struct Authority {
    pub(crate) folder: PathBuf,
    pub(crate) issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    pub(crate) fn new(folder: &Path, name: &str) -> Self {
        let folder = folder.join(name);
        std::fs::create_dir(&folder).unwrap();
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        std::fs::write(folder.join("ca.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
        Self { folder, issuer: Issuer::new(params, key) }
    }

    /// A certificate for 127.0.0.1 that serves and connects, in files named for its owner.
    pub(crate) fn sign(&self, name: &str, change: impl FnOnce(&mut CertificateParams)) -> Files {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(["127.0.0.1".to_owned(), "localhost".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        change(&mut params);
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let (cert, key_file) = (self.folder.join(format!("{name}.pem")), self.folder.join(format!("{name}.key")));
        std::fs::write(&cert, certificate.pem()).unwrap();
        std::fs::write(&key_file, key.serialize_pem()).unwrap();
        Files { cert: Some(cert), key: Some(key_file), trusted_ca: Some(self.folder.join("ca.pem")) }
    }

    /// The list of revoked certificates, which are those with these numbers.
    pub(crate) fn revoke(&self, serials: &[u64]) -> CertificateRevocationList {
        let revoked_certs = serials.iter().map(|serial| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: date_time_ymd(2024, 1, 1),
            reason_code: Some(RevocationReason::KeyCompromise),
            invalidity_date: None,
        });
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2024, 1, 1),
            next_update: date_time_ymd(2100, 1, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: revoked_certs.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.issuer).unwrap()
    }
}

/// The flags that make `files` those of the port that `prefix` names.
pub(crate) fn flags(prefix: &'static str, files: &Files, client_auth: bool) -> Vec<(&'static str, String)> {
    let [cert, key, ca, auth] = match prefix {
        "" => ["--cert-file", "--key-file", "--trusted-ca-file", "--client-cert-auth"],
        _ => ["--peer-cert-file", "--peer-key-file", "--peer-trusted-ca-file", "--peer-client-cert-auth"],
    };
    let text = |path: &Option<PathBuf>| path.as_ref().unwrap().display().to_string();
    let mut flags = vec![(cert, text(&files.cert)), (key, text(&files.key))];
    if client_auth {
        flags.extend([(ca, text(&files.trusted_ca)), (auth, String::new())]);
    }
    flags
}

pub(crate) fn connector(files: &Files) -> Connector {
    Connector::new(files, Trust::Verified, Options::default()).unwrap()
}
