//! Issues the certificate with which members and clients authenticate each other.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_cli::failure::Failure;
use quorate_tls::{Connector, Files, Options, Trust};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

/// The files of a certificate authority (CA), and of one ECDSA P-256 certificate that all members and clients share.
#[derive(Debug)]
pub(crate) struct Certificates {
    pub(crate) ca: PathBuf,
    pub(crate) cert: PathBuf,
    pub(crate) key: PathBuf,
}

impl Certificates {
    /// Creates `dir` and writes new files into it.
    pub(crate) fn issue(dir: &Path) -> Result<Self, Failure> {
        let files = Self { ca: dir.join("ca.pem"), cert: dir.join("cert.pem"), key: dir.join("key.pem") };
        let write = || -> Result<(), Box<dyn std::error::Error>> {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, "quorate-load");
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            let (ca, key) = (CertifiedIssuer::self_signed(params, KeyPair::generate()?)?, KeyPair::generate()?);
            let cert = CertificateParams::new(["127.0.0.1".to_owned()])?.signed_by(&key, &ca)?;
            fs::create_dir_all(dir)?;
            fs::write(&files.ca, ca.pem())?;
            fs::write(&files.cert, cert.pem())?;
            Ok(fs::write(&files.key, key.serialize_pem())?)
        };
        write().map_err(|error| Failure::error(format!("cannot create certificates in {}: {error}", dir.display())))?;
        Ok(files)
    }

    /// Returns the arguments that make a member require certificates from both its clients and its peers.
    pub(crate) fn server_arguments(&self) -> Vec<String> {
        let arguments = |prefix| {
            [
                format!("--{prefix}cert-file={}", self.cert.display()),
                format!("--{prefix}key-file={}", self.key.display()),
                format!("--{prefix}trusted-ca-file={}", self.ca.display()),
                format!("--{prefix}client-cert-auth"),
            ]
        };
        ["", "peer-"].into_iter().flat_map(arguments).collect()
    }

    /// Returns a connector that presents the certificate.
    pub(crate) fn connector(&self) -> Result<Connector, Failure> {
        let files =
            Files { cert: Some(self.cert.clone()), key: Some(self.key.clone()), trusted_ca: Some(self.ca.clone()) };
        Connector::new(&files, Trust::Verified, Options::default()).map_err(|error| Failure::error(error.to_string()))
    }
}
