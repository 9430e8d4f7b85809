//! Renews the certificates for connections between members, and checks that the members present them.

use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_launcher::{Authority, Identity, Member};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, ClientConnection, RootCertStore};

/// Issues the members' certificates.
#[derive(Debug)]
pub(crate) struct Certificates {
    authority: Authority,
    issued: u64,
}

/// One certificate of a member.
#[derive(Debug)]
pub(crate) struct Certificate {
    pub(crate) identity: Identity,
    /// A host name that only this certificate has.
    name: String,
}

impl Certificates {
    pub(crate) fn new(dir: &Path) -> anyhow::Result<Self> {
        Ok(Self { authority: Authority::new(dir)?, issued: 0 })
    }

    /// Gives `member` a new key and certificate, which replace its previous ones.
    pub(crate) fn issue(&mut self, member: &Member) -> anyhow::Result<Certificate> {
        self.issued += 1;
        let (name, address) = (format!("certificate-{}.test", self.issued), member.peer_address());
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        Ok(Certificate { identity: self.authority.issue(&member.name, None, &[host, &name])?, name })
    }
}

impl Certificate {
    /// Fails unless the member at `host:port` presents this certificate. Blocks the thread.
    pub(crate) fn verify(&self, address: &str) -> anyhow::Result<()> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(&self.identity.ca_file)?)?;
        let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(Duration::from_secs(5)))?;
        // In TLS 1.3 the client completes its handshake before the server notices that the client has no certificate.
        ClientConnection::new(Arc::new(config), self.name.clone().try_into()?)?.complete_io(&mut stream)?;
        Ok(())
    }
}
