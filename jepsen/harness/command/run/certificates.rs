//! Issues the certificates for connections between members, all from one certificate authority (CA).

use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::{ClientConfig, ClientConnection, RootCertStore};

/// A CA that keeps its certificates in one directory.
#[derive(Debug)]
pub(crate) struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    dir: PathBuf,
    issued: u64,
}

impl Authority {
    pub(crate) fn new(dir: &Path) -> anyhow::Result<Self> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "quorate-jepsen");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate()?)?;
        fs::write(dir.join("ca.pem"), issuer.pem())?;
        Ok(Self { issuer, dir: dir.to_owned(), issued: 0 })
    }

    /// Returns the path of a member's key and certificate. They share one file, so that both change atomically.
    fn file(&self, member: usize) -> PathBuf {
        self.dir.join(format!("m{member}.pem"))
    }

    /// Returns the flags that make a member use its certificate and require one from its peers.
    pub(crate) fn flags(&self, member: usize) -> [String; 4] {
        let (own, trusted) = (self.file(member), self.dir.join("ca.pem"));
        [
            format!("--peer-cert-file={}", own.display()),
            format!("--peer-key-file={}", own.display()),
            format!("--peer-trusted-ca-file={}", trusted.display()),
            "--peer-client-cert-auth".to_owned(),
        ]
    }

    /// Gives the member at `host:port` a new key and certificate. Returns a name that only this certificate has.
    pub(crate) fn issue(&mut self, member: usize, address: &str) -> anyhow::Result<String> {
        self.issued += 1;
        let name = format!("certificate-{}.test", self.issued);
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let key = KeyPair::generate()?;
        let certificate = CertificateParams::new([host.to_owned(), name.clone()])?.signed_by(&key, &self.issuer)?;
        let new = self.dir.join("new.pem");
        fs::write(&new, certificate.pem() + &key.serialize_pem())?;
        fs::rename(new, self.file(member))?;
        Ok(name)
    }

    /// Fails unless the member at `host:port` presents the certificate with this name. Blocks the thread.
    pub(crate) fn verify(&self, address: &str, name: &str) -> anyhow::Result<()> {
        let mut roots = RootCertStore::empty();
        roots.add(self.issuer.der().clone())?;
        let config = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(Duration::from_secs(5)))?;
        // In TLS 1.3 the client completes its handshake before the server notices that the client has no certificate.
        ClientConnection::new(Arc::new(config), name.to_owned().try_into()?)?.complete_io(&mut stream)?;
        Ok(())
    }
}
