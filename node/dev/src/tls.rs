//! The certificates of `quorate dev --tls`.
//!
//! The members serve TLS themselves. The relay of `--chaos` has the same keys, so it can decrypt a client's connection,
//! recognize its calls, and encrypt them again for the member.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use quorate_system::private;
use quorate_tls::pki::{Authority, Profile};
use quorate_tls::{Acceptor, Connector, Files, Options, Stream, Trust};
use time::OffsetDateTime;

const DAY_SECONDS: i64 = 24 * 60 * 60;

/// Which sides of a connection present a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    Server,
    Mutual,
}

/// The files of a cluster, and both ends of the relay.
#[derive(Clone)]
pub(super) struct Tls {
    server: Files,
    client: Files,
    acceptor: Acceptor,
    connector: Connector,
}

impl Tls {
    /// Loads the certificates in `directory`, and creates them first if necessary.
    pub(super) fn open(directory: &Path, mode: Mode) -> io::Result<Self> {
        if !directory.join("ca.crt").exists() {
            create(directory)?;
        }
        let file = |name: &str| Some(directory.join(name));
        let if_mutual = |name: &str| file(name).filter(|_| mode == Mode::Mutual);
        let server = Files { cert: file("server.crt"), key: file("server.key"), trusted_ca: if_mutual("ca.crt") };
        let client = Files { cert: file("client.crt"), key: file("client.key"), trusted_ca: file("ca.crt") };
        let acceptor = Acceptor::new(&server, mode == Mode::Mutual, Options::default()).map_err(io::Error::other)?;
        let connector = Connector::new(&client, Trust::Verified, Options::default()).map_err(io::Error::other)?;
        Ok(Self { server, client, acceptor, connector })
    }

    pub(super) fn member_flags(&self) -> Vec<String> {
        let files = named(&self.server, ["--trusted-ca-file", "--cert-file", "--key-file"]);
        let flags = files.into_iter().map(|(flag, path)| format!("{flag}={path}"));
        flags.chain([format!("--client-cert-auth={}", self.server.trusted_ca.is_some())]).collect()
    }

    /// Returns the environment variables that name a client's files.
    pub(super) fn variables(&self) -> Vec<(&'static str, String)> {
        named(&self.client, ["ETCDCTL_CACERT", "ETCDCTL_CERT", "ETCDCTL_KEY"])
    }

    /// Completes a client's handshake. Returns the decrypted stream, and a connector for the same version of HTTP.
    pub(super) async fn accept(&self, client: Stream) -> Result<(Stream, Connector), Box<quorate_tls::Rejected>> {
        let (stream, connector) = (self.acceptor.accept(client, None).await?.stream, self.connector.clone());
        let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
        Ok((Box::new(stream), if is_http2 { connector } else { connector.for_http1() }))
    }
}

/// Pairs `names` with the paths of the CA, the certificate and the key.
fn named(files: &Files, names: [&'static str; 3]) -> Vec<(&'static str, String)> {
    let paths: [&Option<PathBuf>; 3] = [&files.trusted_ca, &files.cert, &files.key];
    names.into_iter().zip(paths).filter_map(|(name, path)| Some((name, path.as_ref()?.display().to_string()))).collect()
}

/// Writes the files. The CA's key is discarded, so the relay's client certificate is the only one that clients can have.
fn create(directory: &Path) -> io::Result<()> {
    private::create_directory(directory)?;
    let now = OffsetDateTime::now_utc().unix_timestamp();
    let validity = now - DAY_SECONDS..=now + 3650 * DAY_SECONDS;
    let (ca, _) = Authority::generate("quorate dev", validity.clone()).map_err(io::Error::other)?;
    let hosts = ["localhost", "127.0.0.1"].map(str::to_owned);
    for (file, profile, name, hosts) in
        [("server", Profile::Server, "dev", &hosts[..]), ("client", Profile::Client, "root", &[])]
    {
        let (cert, key) = ca.issue(profile, name, hosts, validity.clone()).map_err(io::Error::other)?;
        fs::write(directory.join(format!("{file}.crt")), cert.to_pem())?;
        private::create(&directory.join(format!("{file}.key")))?.write_all(key.as_bytes())?;
    }
    // This file marks the set as complete, so it appears last and at once.
    fs::write(directory.join("ca.new"), ca.cert().to_pem())?;
    fs::rename(directory.join("ca.new"), directory.join("ca.crt"))
}
