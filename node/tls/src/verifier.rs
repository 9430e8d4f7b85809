//! Verifies the other side's certificate by the rules of Go, in which etcd is written. rustls' own verifier rejects
//! some certificates that work with etcd.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, PeerMisbehaved, SignatureScheme};

use crate::certificate::Certificate;
use crate::chain::{self, Authorities, Purpose};
use crate::der::{Der, SEQUENCE};
use crate::handshake::HandshakeError;
use crate::name::AllowedNames;
use crate::provider_algorithms;
use crate::refusal::Refusal;

/// The size limit of the names of certificate authorities in a handshake. TLS has room for 64 KiB, and Java accepts
/// handshake messages of 32 KiB.
const HINT_BYTES_MAX: usize = 30_000;

/// Verifies the other side's certificate.
#[derive(Debug)]
pub(crate) struct Verifier {
    /// The trusted certificates. `None` disables verification.
    authorities: Option<Authorities>,
    /// The revoked serial numbers. As in etcd, their issuer is ignored. (etcd: checkCRL)
    revoked: BTreeSet<Vec<u8>>,
    allowed: AllowedNames,
    /// The CA names that are sent to clients to help them choose a certificate.
    hints: Vec<DistinguishedName>,
    /// Whether an open connection may outlive the trust in its CA.
    spares_untrusted: bool,
}

/// What a handshake learned about the other side's certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Shown {
    /// Why the certificate was rejected.
    pub(crate) refusal: Option<Refusal>,
    pub(crate) ips: Vec<IpAddr>,
    pub(crate) dns_names: Vec<String>,
    pub(crate) common_name: Option<String>,
}

tokio::task_local! {
    /// Passes details from the verifier to [`observe`]. The rustls errors that trigger the right alerts cannot carry
    /// them.
    static SHOWN: RefCell<Shown>;
}

/// Runs `handshake`, and also returns details of the certificate that the other side presented.
pub(crate) async fn observe<T>(handshake: impl Future<Output = io::Result<T>>) -> (io::Result<T>, Shown) {
    let observed = async {
        let ended = handshake.await;
        (ended, SHOWN.with(RefCell::take))
    };
    let (ended, shown) = SHOWN.scope(RefCell::default(), observed).await;
    let ended = match &shown.refusal {
        Some(refusal) => ended.map_err(|error| io::Error::new(error.kind(), HandshakeError::Refused(refusal.clone()))),
        None => ended,
    };
    (ended, shown)
}

impl Verifier {
    pub(crate) fn new(authorities: Option<Authorities>, revoked: BTreeSet<Vec<u8>>, allowed: AllowedNames) -> Self {
        Self { authorities, revoked, allowed, hints: Vec::new(), spares_untrusted: false }
    }

    /// Lets open connections outlive their CA if the CA of this side's `own` chain is missing too.
    pub(crate) fn sparing_unless_trusted(mut self, own: &[CertificateDer<'_>], purpose: Purpose) -> Self {
        let checked = self.check_chain(own, purpose, UnixTime::now());
        self.spares_untrusted = matches!(checked, Err(Refusal::UnknownAuthority { .. }));
        self
    }

    /// Checks whether a connection may stay open, whose `chain` an earlier verifier has accepted at `accepted_at`.
    ///
    /// A certificate may expire during a connection, and a renewed CA may be younger than the connection. It is therefore
    /// enough that the chain is valid at one of the two times.
    pub(crate) fn recheck(
        &self,
        chain: &[CertificateDer<'_>],
        purpose: Purpose,
        accepted_at: UnixTime,
    ) -> Result<(), Refusal> {
        let certificates = Vec::from_iter(chain.iter().filter_map(|der| Certificate::parse(der).ok()));
        self.check_serials(&certificates)?;
        if self.spares_untrusted {
            return Ok(());
        }
        self.check_chain(chain, purpose, accepted_at).or_else(|_| self.check_chain(chain, purpose, UnixTime::now()))
    }

    /// Checks that `chain`, leaf first, leads to a trusted certificate.
    fn check_chain(&self, chain: &[CertificateDer<'_>], purpose: Purpose, now: UnixTime) -> Result<(), Refusal> {
        let Some(authorities) = &self.authorities else { return Ok(()) };
        let certificates = chain.iter().map(|der| Certificate::parse(der)).collect::<Result<Vec<_>, _>>()?;
        let (leaf, others) = certificates.split_first().ok_or(Refusal::Malformed("no certificate"))?;
        chain::verify(&chain[0], leaf, others, authorities, purpose, seconds(now))
    }

    fn check_serials<'a>(&self, certificates: impl IntoIterator<Item = &'a Certificate<'a>>) -> Result<(), Refusal> {
        match certificates.into_iter().map(Certificate::serial).find(|serial| self.revoked.contains(*serial)) {
            Some(serial) => Err(Refusal::Revoked(hex::encode(serial))),
            None => Ok(()),
        }
    }

    /// Sends the names of the trusted CAs to clients. If the list is too long, no name is sent, so that a client offers
    /// whichever certificate it has. With a partial list it might offer none.
    pub(crate) fn with_hints(mut self) -> Self {
        let subjects: BTreeSet<_> = self.authorities.iter().flat_map(Authorities::subjects).collect();
        if subjects.iter().map(|subject| 2 + subject.len()).sum::<usize>() <= HINT_BYTES_MAX {
            let contents = subjects.into_iter().map(|name| Der(name).read(SEQUENCE).expect("it has been parsed").0);
            self.hints = contents.map(DistinguishedName::in_sequence).collect();
        }
        self
    }

    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        host: Option<&str>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let Some(authorities) = &self.authorities else { return Ok(()) };
        let mut shown = Shown::default();
        let checked = Certificate::parse(leaf).and_then(|certificate| {
            if let Some(names) = &certificate.extensions.names {
                shown.ips.clone_from(&names.ips);
                shown.dns_names = names.dns.iter().map(|name| (*name).to_owned()).collect();
            }
            shown.common_name = certificate.common_name().filter(|name| !name.is_empty()).map(str::to_owned);
            self.check(authorities, leaf, &certificate, others, host, now)
        });
        shown.refusal = checked.as_ref().err().cloned();
        let _ = SHOWN.try_with(|it| it.replace(shown)); // This fails harmlessly outside of `observe`.
        checked.map_err(|refusal| Error::InvalidCertificate((&refusal).into()))
    }

    fn check(
        &self,
        authorities: &Authorities,
        der: &[u8],
        leaf: &Certificate<'_>,
        others: &[CertificateDer<'_>],
        host: Option<&str>,
        now: UnixTime,
    ) -> Result<(), Refusal> {
        let others = others.iter().map(|other| Certificate::parse(other)).collect::<Result<Vec<_>, _>>()?;
        if let Some(host) = host {
            leaf.extensions.names.clone().unwrap_or_default().check(host)?;
        }
        let purpose = if host.is_some() { Purpose::Server } else { Purpose::Client };
        chain::verify(der, leaf, &others, authorities, purpose, seconds(now))?;
        self.allowed.check(leaf)?;
        self.check_serials(others.iter().chain([leaf]))
    }

    /// Verifies a handshake signature. Unlike rustls' own function, it accepts certificates of every X.509 version.
    fn verify_tls12(
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let certificate = Certificate::parse(certificate).map_err(|why| Error::InvalidCertificate((&why).into()))?;
        let known = provider_algorithms().mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
        let (_, algorithms) = known.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
        if algorithms.iter().any(|algorithm| certificate.has_signed(message, signed.signature(), *algorithm)) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        Err(Error::InvalidCertificate(rustls::CertificateError::BadSignature))
    }

    /// Verifies a handshake signature. Unlike rustls' own function, it accepts certificates of every X.509 version.
    fn verify_tls13(
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let certificate = Certificate::parse(certificate).map_err(|why| Error::InvalidCertificate((&why).into()))?;
        let key = SubjectPublicKeyInfoDer::from(certificate.public_key_info());
        verify_tls13_signature_with_raw_key(message, &key, signed, provider_algorithms())
    }
}

fn seconds(time: UnixTime) -> i64 {
    i64::try_from(time.as_secs()).unwrap_or(i64::MAX)
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(leaf, others, None, now).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Self::verify_tls12(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Self::verify_tls13(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider_algorithms().supported_schemes()
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(leaf, others, Some(&host.to_str()), now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Self::verify_tls12(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Self::verify_tls13(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider_algorithms().supported_schemes()
    }
}

/// Verifies a client's certificate `chain`, leaf first, against the trusted `authorities` at the Unix time `now`. All
/// certificates are DER-encoded.
///
/// # Errors
/// Go's message for the reason why the chain is rejected.
pub fn verify_client(chain: &[&[u8]], authorities: &[&[u8]], now: i64) -> Result<(), String> {
    let mut trusted = Authorities::default();
    for der in authorities {
        trusted.add(CertificateDer::from(der.to_vec())).map_err(|why| why.to_string())?;
    }
    let (leaf, others) = chain.split_first().ok_or_else(|| HandshakeError::NoCertificate.to_string())?;
    let others: Vec<_> = others.iter().map(|der| CertificateDer::from(*der)).collect();
    let now = UnixTime::since_unix_epoch(Duration::from_secs(u64::try_from(now).unwrap_or(0)));
    let verifier = Verifier::new(Some(trusted), BTreeSet::new(), AllowedNames::Any);
    let verified = Certificate::parse(leaf).and_then(|certificate| {
        let authorities = verifier.authorities.as_ref().expect("given above");
        verifier.check(authorities, leaf, &certificate, &others, None, now)
    });
    verified.map_err(|why| why.to_string())
}
