//! Issues certificates for members and clients.
//!
//! This does not use Quorate's own issuer, so that the servers are tested with certificates from another tool.

use std::fs;
use std::path::{Path, PathBuf};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, IsCa, KeyPair};

use crate::{Error, Result};

/// A certificate authority (CA) that keeps its certificates in one directory. All keys are ECDSA P-256.
#[derive(Debug)]
pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    file: PathBuf,
}

/// The files with which a member or a client proves who it is, and verifies the other side.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The certificate and its key. They share one file, so that a renewal changes both atomically.
    pub file: PathBuf,
    /// The certificate of the CA.
    pub ca_file: PathBuf,
}

/// One of the two ports of a member.
#[derive(Clone, Copy, Debug)]
pub enum Port {
    /// The port for clients.
    Client,
    /// The port for other members.
    Peer,
}

impl Authority {
    /// Generates a CA, and writes its certificate to `ca.pem` in `dir`. Creates `dir` if necessary.
    pub fn new(dir: &Path) -> Result<Self> {
        let mut params = CertificateParams::default();
        params.distinguished_name = subject(Some("Test CA"));
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let (issuer, file) = (CertifiedIssuer::self_signed(params, KeyPair::generate()?)?, dir.join("ca.pem"));
        fs::create_dir_all(dir).map_err(|error| Error::Create { path: dir.to_owned(), error })?;
        replace(&file, &issuer.pem())?;
        Ok(Self { issuer, file })
    }

    /// Writes a new key and a certificate for `hosts` to the file `<name>.pem`, which may exist already.
    pub fn issue(&self, name: &str, common_name: Option<&str>, hosts: &[&str]) -> Result<Identity> {
        let mut params = CertificateParams::new(Vec::from_iter(hosts.iter().map(ToString::to_string)))?;
        params.distinguished_name = subject(common_name);
        let (key, file) = (KeyPair::generate()?, self.file.with_file_name(format!("{name}.pem")));
        replace(&file, &(params.signed_by(&key, &self.issuer)?.pem() + &key.serialize_pem()))?;
        Ok(Identity { file, ca_file: self.file.clone() })
    }
}

impl Identity {
    /// Returns the arguments that make a member present this identity on `port`, and require a certificate from the same CA.
    pub fn flags(&self, port: Port) -> [String; 4] {
        let prefix = match port {
            Port::Client => "",
            Port::Peer => "peer-",
        };
        [
            format!("--{prefix}cert-file={}", self.file.display()),
            format!("--{prefix}key-file={}", self.file.display()),
            format!("--{prefix}trusted-ca-file={}", self.ca_file.display()),
            format!("--{prefix}client-cert-auth"),
        ]
    }
}

fn subject(common_name: Option<&str>) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::OrganizationName, "quorate-launcher");
    if let Some(name) = common_name {
        subject.push(DnType::CommonName, name);
    }
    subject
}

/// Writes a file atomically, because a running member may read it at any time.
fn replace(path: &Path, text: &str) -> Result<()> {
    let new = path.with_extension("new");
    let written = fs::write(&new, text).and_then(|()| fs::rename(&new, path));
    written.map_err(|error| Error::Create { path: path.to_owned(), error })
}
