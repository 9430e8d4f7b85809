//! `cert renew`: signs certificates again, with a new validity period.
//!
//! Keys do not change, so a running member never reads a mismatched pair. Serial numbers do not change either, so a
//! revocation covers both certificates of a key. The old and the new certificate of a certificate authority (CA) verify
//! the same chains, and can be distributed in any order.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use quorate_tls::pki::{Authority, Cert, Rejection};

use super::files::{self, Access, Batch, CertFile};
use super::{CA_DAYS, CertError, DAYS, Validity, seconds};
use crate::expiry;
use crate::failure::Failure;
use crate::flags::Flag;
use crate::line::Context;
use crate::print::write_stdout;

const WITHIN: Flag = Flag::uint("within-days", "0", "renew only certificates that expire within this many days");

pub(crate) const FLAGS: &[Flag] =
    &[Flag::bool("ca", "also extend the certificate authorities (CAs), which keep their keys"), CA_DAYS, DAYS, WITHIN];

/// `cert renew`.
pub(crate) fn run(context: &Context) -> Result<(), Failure> {
    let args = &context.args;
    let [directory, paths @ ..] = args.positional() else {
        return Err(Failure::bad_args("cert renew expects the <directory> that contains the CA"));
    };
    if args.is_given(CA_DAYS.name) && !args.bool("ca") {
        return Err(Failure::bad_args("--ca-days requires --ca"));
    }
    let validity = Validity::from_flags(context)?;
    let due = if args.is_given(WITHIN.name) { Some(validity.now + seconds(context, WITHIN.name)?) } else { None };

    let _lock = files::lock(directory.as_ref())?;
    let (ca_files, cas) = find_cas(directory.as_ref())?.into_iter().unzip();
    let revoked = files::revoked(directory.as_ref())?;
    let mut renewal = Renewal { cas, validity, due, revoked, extended: Vec::new() };
    let mut targets = Vec::new();
    if args.bool("ca") {
        renewal.extend_cas()?;
        targets = ca_files;
    }
    targets.extend(files::find_all(if paths.is_empty() { args.positional() } else { paths })?);
    let trusted = renewal.trusted(&[files::find(directory.as_ref())?, targets.clone()].concat())?;
    let (mut batch, mut lines, mut seen) = (Batch::default(), String::new(), BTreeSet::new());
    for path in targets.iter().filter(|path| seen.insert(*path)) {
        lines += &renewal.renew_file(path, &trusted, &mut batch)?;
    }
    batch.commit()?;
    for ca in renewal.cas.iter().map(Authority::cert).filter(|ca| renewal.newer(ca).is_none()) {
        if let Some(warning) = expiry::warning(ca.not_after, renewal.validity.now) {
            eprintln!(
                "Warning: the CA \"{}\" {warning}. Extend it with --ca, or ask its issuer to renew it.",
                ca.subject
            );
        }
    }
    write_stdout(if lines.is_empty() { b"Nothing to renew.\n" } else { lines.as_bytes() })
}

/// Returns the CAs in `directory` whose keys are present, with the paths of their certificates.
fn find_cas(directory: &Path) -> Result<Vec<(PathBuf, Authority)>, CertError> {
    let mut found = Vec::new();
    for path in files::find(directory)? {
        let file = CertFile::read(&path)?;
        let Some(key) = file.key_path().filter(|_| file.certs[0].is_ca) else { continue };
        let key = files::read_key(&key)?;
        found.extend(file.certs.iter().filter_map(|cert| Some((path.clone(), Authority::new(cert, &key)?))));
    }
    if found.is_empty() { Err(CertError::NoCa(directory.to_owned())) } else { Ok(found) }
}

struct Renewal {
    cas: Vec<Authority>,
    validity: Validity,
    /// Only certificates that expire before this Unix time are renewed. `None` renews all.
    due: Option<i64>,
    /// The serial numbers in the revocation lists of the directory.
    revoked: BTreeSet<String>,
    /// The new certificates of the CAs.
    extended: Vec<Cert>,
}

impl Renewal {
    fn is_due(&self, cert: &Cert) -> bool {
        self.due.is_none_or(|due| cert.not_after < due)
    }

    /// Returns the CA that has signed `cert`, with the latest version of the CA's certificate.
    fn issuer(&self, cert: &Cert) -> Option<(&Authority, &Cert)> {
        let ca = self.cas.iter().filter(|ca| cert.is_issued_by(ca.cert())).max_by_key(|ca| ca.cert().not_after)?;
        Some((ca, self.newer(ca.cert()).unwrap_or(ca.cert())))
    }

    /// Returns the latest version of `ca`, or `None` if there is no later one.
    fn newer(&self, ca: &Cert) -> Option<&Cert> {
        let known = self.cas.iter().map(Authority::cert).chain(&self.extended);
        known.filter(|it| it.supersedes(ca)).max_by_key(|it| it.not_after)
    }

    /// Extends the CAs that are due. It never shortens one.
    fn extend_cas(&mut self) -> Result<(), CertError> {
        let mut due: Vec<Cert> = self.cas.iter().map(|ca| ca.cert().clone()).filter(|ca| self.is_due(ca)).collect();
        // Issuers come first, because they limit the validity of the CAs below them.
        due.sort_by_cached_key(|ca| {
            let above = |ca: &&Cert| Some(self.issuer(ca).filter(|_| !ca.is_issued_by(ca))?.1);
            std::iter::successors(Some(ca), above).take(self.cas.len()).count()
        });
        for old in due {
            let Some((signer, issuer)) = self.issuer(&old) else {
                eprintln!("Warning: the CA \"{}\" can only be extended by its issuer \"{}\".", old.subject, old.issuer);
                continue;
            };
            let end = self.validity.ca_end;
            let end = if old.is_issued_by(&old) { end } else { *self.validity.within(issuer, end)?.end() };
            self.extended.push(signer.sign(&old, old.not_before..=end)?);
        }
        Ok(())
    }

    /// Returns the latest version of each CA in the files at `paths`, including the CAs whose keys are elsewhere.
    fn trusted(&self, paths: &[PathBuf]) -> Result<Vec<Cert>, CertError> {
        let mut trusted = Vec::new();
        for path in paths {
            for ca in CertFile::read(path)?.certs.iter().filter(|cert| cert.is_ca) {
                let latest = self.newer(ca).unwrap_or(ca);
                if !trusted.contains(latest) {
                    trusted.push(latest.clone());
                }
            }
        }
        Ok(trusted)
    }

    /// Adds the new content of the file at `path` to `batch`. Returns a line for each certificate that changes.
    fn renew_file(&self, path: &Path, trusted: &[Cert], batch: &mut Batch) -> Result<String, CertError> {
        let CertFile { mut text, certs, .. } = CertFile::read(path)?;
        let mut lines = String::new();
        for old in &certs {
            let Some(new) = self.replacement(path, old)? else { continue };
            if !new.is_ca
                && let Err(why) = new.verify(None, trusted, self.validity.now)
            {
                if matches!(why, Rejection::Members(_)) {
                    return Err(CertError::Rejected(path.to_owned(), why.into()));
                }
                // A cluster may be working with this certificate, and a refusal would let it expire.
                eprintln!("Warning: {} is {why}.", path.display());
            }
            text = old.replace_in(&text, &new);
            // RSA and Ed25519 give the same certificate again if it is renewed within the same second.
            if new != *old && Cert::from_pem(path, &text)?.contains(old) {
                return Err(CertError::Label(path.to_owned()));
            }
            lines += &format!("Renewed {}, {}\n", path.display(), self.validity.describe(&new));
        }
        if !lines.is_empty() {
            batch.add(path, &text, Access::Everyone)?;
        }
        Ok(lines)
    }

    fn replacement(&self, path: &Path, old: &Cert) -> Result<Option<Cert>, CertError> {
        if old.is_ca || !self.is_due(old) {
            return Ok(self.newer(old).cloned());
        }
        if self.revoked.contains(&old.serial) {
            eprintln!(
                "{} is revoked, so it is not renewed. To replace it, run \"cert create --replace\".",
                path.display()
            );
            return Ok(None);
        }
        let unknown = || CertError::UnknownIssuer(path.to_owned(), old.issuer.clone());
        let (signer, issuer) = self.issuer(old).ok_or_else(unknown)?;
        Ok(Some(signer.sign(old, self.validity.within(issuer, self.validity.leaf_end)?)?))
    }
}
