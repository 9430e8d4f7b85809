//! `cert create`: creates the missing certificate authorities (CAs), and a directory of files for each member and client.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use quorate_tls::Timestamp;
use quorate_tls::pki::{Authority, Cert, Profile, Rejection};

use super::context::{self, Planned};
use super::files::{self, Access, Batch, CertFile};
use super::names::{self, NameError};
use super::{CA_DAYS, CertError, DAYS, Validity};
use crate::failure::Failure;
use crate::flags::{Args, Flag};
use crate::line::Context;
use crate::print::write_stdout;

pub(crate) const FLAGS: &[Flag] = &[
    CA_DAYS,
    Flag::strings("client", "", "user names to create client certificates for"),
    DAYS,
    Flag::bool("replace", "issue new keys and certificates for the given members and clients (never for a CA)"),
    context::FLAG,
];

/// A member's certificates also cover these hosts if the CA permits them, so that commands work on its own machine.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// `cert create`.
pub(crate) fn run(context: &Context) -> Result<(), Failure> {
    let clients = context.args.strings("client");
    let (directory, members) = match context.args.positional() {
        [first, rest @ ..] if !first.is_empty() && !first.contains('=') && rest.len() + clients.len() > 0 => {
            (Path::new(first), rest)
        }
        _ => return Err(Failure::bad_args("cert create expects <directory>, and then <name>=<host> or --client")),
    };
    let invalid = |error: NameError| Failure::bad_args(error.to_string());
    check_bare_names(&context.args, directory).map_err(invalid)?;
    let members = names::members(members).map_err(invalid)?;
    let clients = clients.iter().map(|name| names::name(name)).collect::<Result<BTreeSet<_>, _>>().map_err(invalid)?;
    let (validity, replaces) = (Validity::from_flags(context)?, context.args.bool("replace"));
    let now = validity.now;
    let planned = Planned::new(context, directory, &members, &clients)?;

    files::create_directory(directory, Access::Everyone)?;
    let _lock = files::lock(directory)?;
    let mut creation = Creation { directory, validity, replaces, batch: Batch::default(), report: String::new() };
    let client_ca = creation.ca("ca.crt", "Quorate client CA")?;
    if let Some(top) = client_ca.chain(now).pop().filter(|top| !top.is_root()) {
        eprintln!(
            "Warning: ca.crt does not contain the root CA, which most clients that use OpenSSL require. Append the chain \
             of \"{}\" to the CA file of those clients.",
            top.issuer
        );
    }
    if !members.is_empty() {
        let peer_ca = creation.ca("peer-ca.crt", "Quorate peer CA")?;
        if let Some(shared) = client_ca.chain(now).into_iter().find(|ca| peer_ca.trusted.contains(ca)) {
            eprintln!(
                "Warning: members will accept a client's certificate from a peer, because peer-ca.crt contains the CA \
                 \"{}\". Use a separate CA for peers, or set --peer-cert-allowed-cn.",
                shared.subject
            );
        }
        let (server_hosts, peer_hosts) = (client_ca.loopback_hosts(now), peer_ca.loopback_hosts(now));
        for names::Member { name, hosts } in &members {
            let home = directory.join("members").join(name);
            creation.leaf(&home.join("server.crt"), &client_ca, Profile::Server, name, &(hosts | &server_hosts))?;
            creation.leaf(&home.join("peer.crt"), &peer_ca, Profile::Peer, name, &(hosts | &peer_hosts))?;
        }
    }
    for name in &clients {
        let path = directory.join("clients").join(name).join("client.crt");
        creation.leaf(&path, &client_ca, Profile::Client, name, &BTreeSet::new())?;
    }
    creation.batch.commit()?;
    write_stdout(creation.report.as_bytes())?;
    planned.map_or(Ok(()), |planned| planned.save(context))
}

/// Refuses a member without `NAME=` if the command line or `directory` suggests that a user was meant. A member's
/// certificate would give that user access to the peer port, which checks no permissions.
fn check_bare_names(args: &Args, directory: &Path) -> Result<(), NameError> {
    for (index, argument) in args.positional().iter().enumerate().skip(1) {
        let follows_a_list = args.follows(index, "client") || args.positional()[index - 1].contains('=');
        // Programs that act as clients are often named after their hosts.
        let follows_hosts =
            args.follows(index, "client") && args.strings("client").iter().any(|it| names::is_qualified(it));
        for name in names::bare(argument) {
            let has = |kind: &str, file: &str| directory.join(kind).join(name).join(file).exists();
            let is_only_a_client = has("clients", "client.crt") && !has("members", "peer.crt");
            if (follows_a_list && !names::is_qualified(name)) || follows_hosts || is_only_a_client {
                return Err(NameError::Ambiguous(name.to_owned()));
            }
        }
    }
    Ok(())
}

/// Why an existing file cannot serve as the requested certificate.
#[derive(Debug, thiserror::Error)]
pub(super) enum Conflict {
    #[error("its certificate is missing")]
    NoCertificate,
    #[error("its key is missing or does not match")]
    Key,
    #[error("another CA has signed it")]
    Issuer,
    #[error("it has expired")]
    Expired,
    #[error("it is for {}", .0.join(", "))]
    Hosts(Vec<String>),
    #[error("it is {0}")]
    Rejected(Box<Rejection>),
}

/// A CA, and the file that makes members and clients trust it.
struct Ca {
    authority: Authority,
    file_name: &'static str,
    trusted: Vec<Cert>,
}

impl Ca {
    fn chain(&self, now: i64) -> Vec<&Cert> {
        self.authority.cert().chain(&self.trusted, now)
    }

    /// Returns the CAs between a certificate and the root as PEM. They follow the certificate in its file, because the
    /// other side of a connection may know only the root.
    fn intermediates(&self, now: i64) -> String {
        self.chain(now).into_iter().filter(|ca| !ca.is_root()).map(Cert::to_pem).collect()
    }

    /// Returns the [`LOOPBACK`] hosts that this CA may sign, and warns about the others.
    fn loopback_hosts(&self, now: i64) -> BTreeSet<String> {
        let chain = self.chain(now);
        let (permitted, omitted): (Vec<&str>, Vec<&str>) =
            LOOPBACK.into_iter().partition(|host| chain.iter().all(|ca| ca.permits(host)));
        if !omitted.is_empty() {
            let (file, hosts) = (self.file_name, omitted.join(", "));
            eprintln!("Warning: because of the name constraints in {file}, its certificates do not cover {hosts}.");
        }
        permitted.into_iter().map(str::to_owned).collect()
    }
}

struct Creation<'a> {
    directory: &'a Path,
    validity: Validity,
    replaces: bool,
    batch: Batch,
    report: String,
}

impl Creation<'_> {
    /// Loads a CA, or generates it if no file shows that it has existed.
    fn ca(&mut self, file_name: &'static str, name: &str) -> Result<Ca, CertError> {
        let home = self.directory.join("ca");
        let cert = home.join(file_name);
        let key = cert.with_extension("key");
        match (exists(&cert), exists(&key)) {
            (true, true) => {
                let (certs, private) = (CertFile::read(&cert)?.certs, files::read_key(&key)?);
                let matching = certs.iter().filter_map(|cert| Authority::new(cert, &private));
                let authority = matching.max_by_key(|it| it.cert().not_after).ok_or(CertError::NotCa { cert, key })?;
                Ok(Ca { authority, file_name, trusted: certs })
            }
            (true, false) => Err(CertError::MissingCa { missing: key, found: cert }),
            (false, true) => Err(CertError::MissingCa { missing: cert, found: key }),
            (false, false) => {
                if let Some(found) = self.copy_of(file_name)? {
                    return Err(CertError::MissingCa { missing: cert, found });
                }
                let (authority, key) = Authority::generate(name, self.validity.until(self.validity.ca_end))?;
                files::create_directory(&home, Access::Owner)?;
                self.add(&cert, authority.cert(), "", &key)?;
                Ok(Ca { trusted: vec![authority.cert().clone()], authority, file_name })
            }
        }
    }

    /// Finds a file of trusted CAs that this command or another tool has written.
    fn copy_of(&self, file_name: &str) -> Result<Option<PathBuf>, CertError> {
        let find = |name| files::find(&self.directory.join(name));
        let candidates = [find(file_name)?, find("members")?, find("clients")?].concat();
        Ok(candidates.into_iter().find(|path| path.ends_with(file_name) && exists(path)))
    }

    /// Provides the certificate at `path`, with its key and its CA's certificate next to it.
    fn leaf(
        &mut self,
        path: &Path,
        ca: &Ca,
        profile: Profile,
        name: &str,
        hosts: &BTreeSet<String>,
    ) -> Result<(), CertError> {
        let intermediates = ca.intermediates(self.validity.now);
        if !self.replaces
            && let Some(cert) = self.existing(path, ca, profile, hosts)?
        {
            self.report += &format!("Kept {}, valid until {}\n", path.display(), Timestamp(cert.not_after));
            self.complete_chain(path, &intermediates)?;
        } else {
            let validity = self.validity.within(ca.authority.cert(), self.validity.leaf_end)?;
            let (cert, key) = ca.authority.issue(profile, name, &Vec::from_iter(hosts.clone()), validity)?;
            let verdict = cert.verify(Some(profile), &ca.trusted, self.validity.now);
            verdict.map_err(|why| CertError::Rejected(path.to_owned(), why.into()))?;
            files::create_directory(path.parent().expect("the path is in a directory"), Access::Everyone)?;
            self.add(path, &cert, &intermediates, &key)?;
        }
        let trusted = path.with_file_name(ca.file_name);
        let pem: String = ca.trusted.iter().map(Cert::to_pem).collect();
        if !exists(&trusted) {
            return self.batch.add(&trusted, pem.as_bytes(), Access::Everyone);
        }
        // Keep the CAs that the file already has, because others may still use them.
        let CertFile { text, certs, .. } = CertFile::read(&trusted)?;
        if certs.contains(ca.authority.cert()) {
            return Ok(());
        }
        self.batch.add(&trusted, &[text.trim_ascii_end(), b"\n", pem.as_bytes()].concat(), Access::Everyone)
    }

    /// Returns the certificate at `path` if there is one. Fails if it is not the requested one.
    fn existing(
        &self,
        path: &Path,
        ca: &Ca,
        profile: Profile,
        hosts: &BTreeSet<String>,
    ) -> Result<Option<Cert>, CertError> {
        let key = path.with_extension("key");
        if !exists(path) {
            return if exists(&key) { Err(CertError::Exists(key, Conflict::NoCertificate)) } else { Ok(None) };
        }
        let cert = CertFile::read(path)?.certs.swap_remove(0);
        let conflict = if !exists(&key) || !files::read_key(&key)?.belongs_to(&cert) {
            Conflict::Key
        } else if !cert.is_issued_by(ca.authority.cert()) {
            Conflict::Issuer
        } else if cert.not_after < self.validity.now {
            Conflict::Expired
        } else if let Err(why) = cert.verify(Some(profile), &ca.trusted, self.validity.now) {
            Conflict::Rejected(why.into())
        } else if BTreeSet::from_iter(cert.hosts.clone()) != *hosts {
            Conflict::Hosts(cert.hosts)
        } else {
            return Ok(Some(cert));
        };
        Err(CertError::Exists(path.to_owned(), conflict))
    }

    /// Appends `intermediates` to a file that has only its own certificate, as earlier releases wrote it.
    fn complete_chain(&mut self, path: &Path, intermediates: &str) -> Result<(), CertError> {
        let CertFile { text, certs, .. } = CertFile::read(path)?;
        if certs.len() > 1 || intermediates.is_empty() {
            return Ok(());
        }
        self.report += &format!("Added the intermediate CA to {}\n", path.display());
        self.batch.add(path, &[text.trim_ascii_end(), b"\n", intermediates.as_bytes()].concat(), Access::Everyone)
    }

    fn add(&mut self, path: &Path, cert: &Cert, intermediates: &str, key: &str) -> Result<(), CertError> {
        self.report += &format!("Created {}, {}\n", path.display(), self.validity.describe(cert));
        self.batch.add(&path.with_extension("key"), key.as_bytes(), Access::Owner)?;
        self.batch.add(path, (cert.to_pem() + intermediates).as_bytes(), Access::Everyone)
    }
}

/// Returns false only if `path` is certainly absent. A link to a volume that is not mounted exists.
fn exists(path: &Path) -> bool {
    !path.symlink_metadata().is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound)
}
