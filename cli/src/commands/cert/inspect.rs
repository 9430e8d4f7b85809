//! `cert inspect`: shows certificates and their problems.

use std::os::unix::fs::MetadataExt as _;

use quorate_tls::pki::Cert;
use quorate_tls::{Timestamp, TlsError};
use serde::Serialize;

use super::files::{self, CertFile};
use crate::expiry;
use crate::failure::{Failure, Result};
use crate::json::{List, object};
use crate::line::Context;
use crate::print::{Show, Style, Text};
use crate::table::Table;

/// `cert inspect`. Exits with code 1 if a file cannot be read or a certificate has a problem.
pub(crate) fn run(context: &Context) -> Result<()> {
    if context.args.positional().is_empty() {
        return Err(Failure::bad_args("cert inspect expects at least one file or directory"));
    }
    let paths = files::find_all(context.args.positional())?;
    let read = paths.iter().map(|path| CertFile::read(path).inspect_err(|error| eprintln!("Error: {error}")));
    let files: Vec<CertFile> = read.flatten().collect();
    let cas: Vec<Cert> = files.iter().flat_map(|file| &file.certs).filter(|cert| cert.is_ca).cloned().collect();
    let (mut entries, now) = (Vec::new(), expiry::now());
    for file in &files {
        let mut key_problem = key_problem(file);
        for cert in &file.certs {
            let problems = problems(cert, &cas, now).chain(key_problem.take()).collect();
            entries.push(Entry { file: file.path.display().to_string(), cert, problems });
        }
    }
    let is_healthy = files.len() == paths.len() && entries.iter().all(|entry| entry.problems.is_empty());
    context.printer.show(&Inspection(entries))?;
    if is_healthy { Ok(()) } else { Err(Failure::silent(1)) }
}

/// Checks the validity period of `cert`, and its chain if any CAs are being inspected with it.
fn problems(cert: &Cert, cas: &[Cert], now: i64) -> impl Iterator<Item = String> {
    let issuer_end = cas.iter().filter(|ca| cert.is_issued_by(ca)).map(|ca| ca.not_after).max();
    let of_issuer = match issuer_end {
        _ if cert.is_ca || cas.is_empty() => None,
        Some(not_after) => expiry::warning(not_after, now).map(|warning| format!("its CA {warning}")),
        None => Some("is not signed by any of these CAs".to_owned()),
    };
    let early = (now < cert.not_before).then(|| "is not valid yet".to_owned());
    // Verification would only repeat that a certificate has expired or has no issuer.
    let is_verifiable = !cert.is_ca && cert.is_valid_at(now) && issuer_end.is_some_and(|end| now <= end);
    let of_chain = if is_verifiable { cert.verify(None, cas, now).err().map(|why| format!("is {why}")) } else { None };
    [early, expiry::warning(cert.not_after, now), of_issuer, of_chain].into_iter().flatten()
}

fn key_problem(file: &CertFile) -> Option<String> {
    const READABLE_BY_OTHERS: u32 = 0o004;
    let path = file.key_path()?;
    let is_public = path.metadata().is_ok_and(|about| about.mode() & READABLE_BY_OTHERS != 0);
    match files::read_key(&path) {
        Ok(key) if !file.certs.iter().any(|cert| key.belongs_to(cert)) => {
            Some(format!("does not match the key in {}", path.display()))
        }
        Ok(_) => is_public.then(|| format!("all users may read {}", path.display())),
        // Inspecting a certificate does not require access to its key.
        Err(TlsError::Open { .. } | TlsError::Encrypted(_)) => None,
        Err(error) => Some(error.to_string()),
    }
}

struct Entry<'a> {
    file: String,
    cert: &'a Cert,
    problems: Vec<String>,
}

impl Entry<'_> {
    fn usages(&self) -> Vec<&'static str> {
        let Cert { is_ca, is_for_servers, is_for_clients, .. } = *self.cert;
        let all = [("ca", is_ca), ("server", is_for_servers && !is_ca), ("client", is_for_clients && !is_ca)];
        all.into_iter().filter_map(|(name, applies)| applies.then_some(name)).collect()
    }

    fn status(&self) -> String {
        if self.problems.is_empty() { "ok".to_owned() } else { self.problems.join("; ") }
    }
}

/// The output of `cert inspect`.
struct Inspection<'a>(Vec<Entry<'a>>);

impl Show for Inspection<'_> {
    fn simple(&self, _style: Style, out: &mut Text) {
        for entry @ Entry { file, cert, .. } in &self.0 {
            out.line(file);
            let fields = [
                ("Subject:", cert.subject.clone()),
                ("Issuer:", cert.issuer.clone()),
                ("Serial:", cert.serial.clone()),
                ("Usage:", entry.usages().join(", ")),
                ("Hosts:", cert.hosts.join(", ")),
                ("Valid:", format!("{} to {}", Timestamp(cert.not_before), Timestamp(cert.not_after))),
                ("Status:", entry.status()),
            ];
            for (name, value) in fields.iter().filter(|(_, value)| !value.is_empty()) {
                out.line(format!("  {name:9}{value}"));
            }
        }
    }

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        Some(List(self.0.iter().map(|entry @ Entry { file, cert, problems }| {
            object! {
                file,
                subject: &cert.subject,
                issuer: &cert.issuer,
                serial: &cert.serial,
                usages: entry.usages(),
                hosts: &cert.hosts,
                not_before: Timestamp(cert.not_before).to_string(),
                not_after: Timestamp(cert.not_after).to_string(),
                problems,
            }
        })))
    }

    fn table(&self, _style: Style) -> Option<String> {
        let mut table = Table::new(&["FILE", "SUBJECT", "EXPIRES", "STATUS"]).left();
        for entry @ Entry { file, cert, .. } in &self.0 {
            table.row(vec![file.clone(), cert.subject.clone(), Timestamp(cert.not_after).to_string(), entry.status()]);
        }
        Some(table.render())
    }
}
