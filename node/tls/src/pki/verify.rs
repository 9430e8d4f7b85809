//! Predicts whether members and clients accept a certificate.
//!
//! Members follow Go's rules, and stop at the first trusted certificate authority (CA). OpenSSL continues to the root,
//! and checks some fields that Go ignores. `ci/apps/certificates.py` compares the predictions with the real libraries.

use super::{Cert, Profile};
use crate::Refusal;
use crate::certificate::{Certificate, Names};
use crate::chain::{self, Authorities, Purpose};

/// A chain is followed through at most this many CAs.
const CAS_MAX: usize = 16;

/// Who rejects a certificate, and why. Each message completes the sentence "The certificate is ...".
#[derive(Debug, thiserror::Error)]
pub enum Rejection {
    /// The certificate is invalid even if its issuer is trusted directly. Members accept it in all other variants.
    #[error("rejected by members and Go clients ({0})")]
    Members(Refusal),
    /// A CA above the issuer makes the chain invalid.
    #[error("rejected by clients that follow its chain to the CA \"{0}\" ({1})")]
    Root(String, Refusal),
    /// An authority key identifier names another certificate of the CA.
    #[error(
        "rejected by OpenSSL and Java, because its chain refers to another certificate of the CA \"{0}\" than the one \
         with the serial number {1}: repair it with \"cert renew --ca\""
    )]
    OtherIssuer(String, String),
    /// A subject violates a CA's constraints on directory names.
    #[error("rejected by OpenSSL, because the name constraints of the CA \"{0}\" do not permit the subject \"{1}\"")]
    Subject(String, String),
    /// Only `anyExtendedKeyUsage` allows the purpose.
    #[error("rejected by OpenSSL, because \"{0}\" has anyExtendedKeyUsage instead of serverAuth or clientAuth")]
    AnyUsage(String),
}

impl Cert {
    /// Returns this certificate, followed by its issuers among `cas`, up to a root or a missing issuer. Of several
    /// versions of a CA, it prefers one that is valid at the Unix time `now`.
    #[must_use]
    pub fn chain<'a>(&'a self, cas: &'a [Self], now: i64) -> Vec<&'a Self> {
        let (mut chain, mut last) = (vec![self], self);
        while !last.is_root() && chain.len() <= CAS_MAX {
            let child = last.parsed();
            let key_id = child.extensions.issuer_key_id;
            // The key identifier also finds an issuer that has signed with a rejected algorithm, such as SHA-1.
            let is_issuer =
                |ca: &&Self| last.is_issued_by(ca) || (!key_id.is_empty() && ca.parsed().extensions.key_id == key_id);
            let rank = |ca: &&Self| (ca.is_valid_at(now), child.may_refer_to(&ca.parsed()), ca.is_root(), ca.not_after);
            let named = cas.iter().filter(|ca| ca.subject == last.issuer && !chain.contains(ca));
            let Some(issuer) = named.filter(is_issuer).max_by_key(rank) else { break };
            chain.push(issuer);
            last = issuer;
        }
        chain
    }

    /// Whether this is a CA that names itself as its issuer.
    #[must_use]
    pub fn is_root(&self) -> bool {
        self.is_ca && self.subject == self.issuer
    }

    /// Whether the validity period contains the Unix time `now`.
    #[must_use]
    pub fn is_valid_at(&self, now: i64) -> bool {
        (self.not_before..=self.not_after).contains(&now)
    }

    /// Whether the name constraints of this CA permit `host`, which is a DNS name or an IP address.
    #[must_use]
    pub fn permits(&self, host: &str) -> bool {
        let mut names = Names::default();
        match host.parse() {
            Ok(ip) => names.ips.push(ip),
            Err(_) => names.dns.push(host),
        }
        self.parsed().extensions.constraints.is_none_or(|constraints| constraints.check(&names).is_ok())
    }

    /// Checks that programs that trust `cas` accept this certificate for `profile` at the Unix time `now`. Without a
    /// profile, it must be accepted from either a server or a client, unless it is not meant for TLS.
    ///
    /// # Errors
    /// See [`Rejection`].
    pub fn verify(&self, profile: Option<Profile>, cas: &[Self], now: i64) -> Result<(), Rejection> {
        let chain = self.chain(cas, now);
        let check = |purpose| check_chain(&chain, purpose, now);
        match profile {
            Some(Profile::Server) => check(Purpose::Server),
            Some(Profile::Client) => check(Purpose::Client),
            Some(Profile::Peer) => check(Purpose::Server).and_then(|()| check(Purpose::Client)),
            None if !self.is_for_servers && !self.is_for_clients => Ok(()),
            None => match check(Purpose::Server) {
                Err(Rejection::Members(Refusal::OtherPurpose)) => check(Purpose::Client),
                result => result,
            },
        }
    }
}

/// Checks `certs`, which begins with the leaf.
fn check_chain(certs: &[&Cert], purpose: Purpose, now: i64) -> Result<(), Rejection> {
    let parsed: Vec<Certificate<'_>> = certs.iter().map(|cert| cert.parsed()).collect();
    let trusting = |at: usize| {
        let mut trusted = Authorities::default();
        if let Some(ca) = certs.get(at) {
            trusted.add(ca.der.clone().into())?;
        }
        chain::verify(&certs[0].der, &parsed[0], &parsed[1..at], &trusted, purpose, now)
    };
    trusting(1).map_err(Rejection::Members)?;
    let top = certs.len() - 1;
    trusting(top).map_err(|why| Rejection::Root(certs[top].subject.clone(), why))?;
    for (at, ca) in parsed.iter().enumerate().skip(1) {
        if !parsed[at - 1].may_refer_to(ca) {
            return Err(Rejection::OtherIssuer(ca.subject_text(), certs[at].serial.clone()));
        }
        if let Some(constraints) = &ca.extensions.constraints
            && let Some(below) = parsed[..at].iter().find(|below| !constraints.permit_subject(below.subject()))
        {
            return Err(Rejection::Subject(ca.subject_text(), below.subject_text()));
        }
    }
    let unlisted = parsed.iter().find(|cert| !purpose.is_in(cert.extensions.listed_purposes));
    unlisted.map_or(Ok(()), |cert| Err(Rejection::AnyUsage(cert.subject_text())))
}
