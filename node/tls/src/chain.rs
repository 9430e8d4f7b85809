//! Builds and verifies certificate chains by the rules of Go's `crypto/x509`.

use std::collections::BTreeSet;

use rustls::pki_types::CertificateDer;

use crate::certificate::{Certificate, Purposes, constraints, policy};
use crate::refusal::{Refusal, Timestamp};

#[cfg(test)]
mod tests;

/// How many issuers are tried at most. (Go: maxChainSignatureChecks)
const ISSUERS_MAX: u32 = 100;

/// The trusted certificates: certificate authorities (CAs), and leaf certificates that are trusted directly.
#[derive(Debug, Default)]
pub(crate) struct Authorities {
    /// Each certificate with its subject's encoded name, in the order of the file.
    list: Vec<(CertificateDer<'static>, Vec<u8>)>,
    encodings: BTreeSet<Vec<u8>>,
}

impl Authorities {
    /// Trusts `der` as well. A repeated certificate counts once.
    pub(crate) fn add(&mut self, der: CertificateDer<'static>) -> Result<(), Refusal> {
        let subject = Certificate::parse(&der)?.subject().to_vec();
        if self.encodings.insert(der.to_vec()) {
            self.list.push((der, subject));
        }
        Ok(())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// The encoded subject names of all trusted certificates.
    pub(crate) fn subjects(&self) -> impl Iterator<Item = &[u8]> {
        self.list.iter().map(|(_, subject)| subject.as_slice())
    }
}

/// The role in which a certificate is presented.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Server,
    Client,
}

impl Purpose {
    fn is_allowed(self, certificate: &Certificate<'_>) -> bool {
        self.is_in(certificate.extensions.purposes)
    }

    /// Whether `purposes` includes this purpose. `None` includes all.
    pub(crate) fn is_in(self, purposes: Option<Purposes>) -> bool {
        purposes.is_none_or(|Purposes { server, client }| match self {
            Self::Server => server,
            Self::Client => client,
        })
    }
}

/// Checks that `leaf`, whose encoding is `der`, chains to one of `authorities` at the Unix time `now`. `others` are the
/// available intermediates. (Go: Certificate.Verify)
pub(crate) fn verify(
    der: &[u8],
    leaf: &Certificate<'_>,
    others: &[Certificate<'_>],
    authorities: &Authorities,
    purpose: Purpose,
    now: i64,
) -> Result<(), Refusal> {
    check_certificate(leaf, now)?;
    if authorities.encodings.contains(der) {
        return if purpose.is_allowed(leaf) { Ok(()) } else { Err(Refusal::OtherPurpose) };
    }
    let is_wanted = |subject: &[u8]| leaf.issuer() == subject || others.iter().any(|other| other.issuer() == subject);
    let trusted = authorities.list.iter().filter(|(_, subject)| is_wanted(subject));
    let trusted = trusted.map(|(der, _)| Certificate::parse(der)).collect::<Result<Vec<_>, _>>()?;
    let mut search =
        Search { trusted: &trusted, others, purpose, now, tried: 0, hint: None, refused: None, invalid: None };
    if search.extend(&mut vec![leaf]) {
        return Ok(());
    }
    let unknown = || Refusal::UnknownAuthority { issuer: leaf.issuer_text(), because: search.hint };
    Err(search.refused.or(search.invalid).unwrap_or_else(unknown))
}

/// Checks the critical extensions and the validity period, which applies to every certificate in a chain.
fn check_certificate(certificate: &Certificate<'_>, now: i64) -> Result<(), Refusal> {
    if certificate.extensions.has_unknown_critical {
        return Err(Refusal::UnknownCriticalExtension);
    }
    let (first, last) = certificate.validity();
    if now < first {
        return Err(Refusal::NotYetValid(Timestamp(first)));
    }
    if now > last {
        return Err(Refusal::Expired(Timestamp(last)));
    }
    Ok(())
}

/// Looks for a chain, depth first.
struct Search<'a> {
    trusted: &'a [Certificate<'a>],
    others: &'a [Certificate<'a>],
    purpose: Purpose,
    now: i64,
    /// The number of candidate issuers tried so far.
    tried: u32,
    /// Why the first candidate with a matching name was not the issuer, and that candidate's name.
    hint: Option<(Box<Refusal>, String)>,
    /// Why the first chain that reached a trusted certificate was refused.
    refused: Option<Refusal>,
    /// Why a CA that signed a certificate cannot be used, for example because it has expired.
    invalid: Option<Refusal>,
}

impl<'a> Search<'a> {
    /// Whether `chain` can be extended to a valid chain that ends in a trusted certificate.
    fn extend(&mut self, chain: &mut Vec<&'a Certificate<'a>>) -> bool {
        let child = *chain.last().expect("a chain begins with the leaf");
        let trusted = self.trusted.iter().map(|issuer| (issuer, true));
        let all = trusted.chain(self.others.iter().map(|issuer| (issuer, false)));
        let mut issuers: Vec<_> = all.filter(|(issuer, _)| issuer.subject() == child.issuer()).collect();
        // More issuers than are tried may share a name, so the ones with the right key identifier come first.
        issuers.sort_by_key(|(issuer, is_trusted)| {
            let (id, wanted) = (issuer.extensions.key_id, child.extensions.issuer_key_id);
            (!is_trusted, id != wanted, !id.is_empty() && !wanted.is_empty())
        });
        for (issuer, is_trusted) in issuers {
            self.tried += 1;
            if self.tried > ISSUERS_MAX {
                return false;
            }
            if !issuer.has_known_key() || chain.iter().any(|other| other.is_same_entity(issuer)) {
                continue;
            }
            if let Err(why) = check_signature(issuer, child, is_trusted) {
                self.hint.get_or_insert_with(|| (Box::new(why), issuer.subject_text()));
                continue;
            }
            if let Err(why) = check_issuer(issuer, chain.len() - 1, self.now) {
                self.invalid = Some(why);
                continue;
            }
            chain.push(issuer);
            if (is_trusted && self.is_good(chain)) || (!is_trusted && self.extend(chain)) {
                return true;
            }
            chain.pop();
        }
        false
    }

    /// Checks the policies, key usages and name constraints of a complete chain.
    fn is_good(&mut self, chain: &[&Certificate<'_>]) -> bool {
        let found = if !policy::are_valid(chain) {
            Err(Refusal::Policy)
        } else if !chain.iter().all(|certificate| self.purpose.is_allowed(certificate)) {
            Err(Refusal::OtherPurpose)
        } else {
            constraints::check(chain)
        };
        found.map_err(|why| self.refused.get_or_insert(why)).is_ok()
    }
}

/// Checks whether `issuer` may sign certificates, and has signed `child`.
fn check_signature(issuer: &Certificate<'_>, child: &Certificate<'_>, is_trusted: bool) -> Result<(), Refusal> {
    let is_authority = match issuer.extensions.basic_constraints {
        Some((is_authority, _)) => is_authority,
        // Versions 1 and 2 have no basic constraints, so such a certificate is a CA only if it is trusted directly.
        None => is_trusted && !issuer.is_version_3(),
    };
    if !is_authority || issuer.extensions.forbids_signing {
        return Err(Refusal::NoAuthority);
    }
    if child.is_signed_by(issuer) { Ok(()) } else { Err(Refusal::WrongSignature) }
}

/// Checks that `issuer` is valid with `between` intermediate CAs between it and the leaf.
fn check_issuer(issuer: &Certificate<'_>, between: usize, now: i64) -> Result<(), Refusal> {
    check_certificate(issuer, now)?;
    match issuer.extensions.basic_constraints {
        Some((_, Some(most))) if between as u64 > most => Err(Refusal::TooLong),
        _ => Ok(()),
    }
}
