//! Compares the verifier and the PEM reader with Go's `crypto/x509` and `encoding/pem`, on the generated cases of the
//! program in `testdata/reference`.
//!
//! `QUORATE_SEEDS=1000..5000` chooses the cases.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::{CertificateDer, UnixTime};

use crate::chain::Authorities;
use crate::verifier::Verifier;

/// The time at which the reference program verifies chains, in seconds since 1970.
const NOW: u32 = 1_900_000_000;

/// Runs `check` on the fields of each case of `kind`. `check` returns whether the case was valid, or the difference.
fn compare(kind: &str, check: impl Fn([&str; 5]) -> Result<bool, String>) {
    let seeds = std::env::var("QUORATE_SEEDS").unwrap_or_else(|_| "0..3000".to_owned());
    let version = include_str!("../testdata/reference/go.mod").lines().find_map(|line| line.strip_prefix("go "));
    let mut go = Command::new("go");
    // Otherwise Go would also accept any newer version.
    go.env("GOTOOLCHAIN", format!("go{}", version.unwrap()));
    go.args(["run", ".", kind, &seeds]).current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/reference"));
    let mut child = go.stdout(Stdio::piped()).spawn().expect("this test needs go in PATH");
    let (mut different, mut count, mut valid) = (Vec::new(), 0, 0);
    for line in BufReader::new(child.stdout.take().unwrap()).lines() {
        let line = line.unwrap();
        let (seed, fields) = line.split_once(' ').unwrap();
        let mut fields = fields.splitn(5, ' ');
        count += 1;
        match check(std::array::from_fn(|_| fields.next().unwrap_or_default())) {
            Ok(is_valid) => valid += usize::from(is_valid),
            Err(difference) => different.push(format!("seed {seed}: {difference}")),
        }
    }
    assert!(child.wait().unwrap().success());
    assert!(different.is_empty(), "{} of {count} cases differ:\n{}", different.len(), different.join("\n"));
    assert!(valid >= count / 5, "only {valid} of {count} cases were valid");
}

fn bytes(text: &str) -> Vec<u8> {
    hex::decode(text).unwrap()
}

fn list(field: &str) -> Vec<CertificateDer<'static>> {
    field.split_terminator(',').map(|hex| bytes(hex).into()).collect()
}

/// Verifies the chain of the server `host`, or of a client if `host` is empty.
fn verify(host: &str, chain: &[CertificateDer<'_>], trusted: Vec<CertificateDer<'static>>) -> Result<(), String> {
    if host.is_empty() {
        let [chain, trusted] = [chain, &trusted].map(|list| list.iter().map(|der| &der[..]).collect::<Vec<_>>());
        return crate::verify_client(&chain, &trusted, NOW.into());
    }
    let mut authorities = Authorities::default();
    trusted.into_iter().try_for_each(|der| authorities.add(der)).map_err(|why| why.to_string())?;
    let verifier = Verifier::new(Some(authorities), [].into(), crate::AllowedNames::Any);
    let now = UnixTime::since_unix_epoch(std::time::Duration::from_secs(NOW.into()));
    let verified = verifier.verify_server_cert(&chain[0], &chain[1..], &host.try_into().unwrap(), &[], now);
    verified.map(drop).map_err(|why| why.to_string())
}

#[test]
#[ignore = "needs go"]
fn chains_get_gos_verdict_and_common_name() {
    compare("chains", |[host, chain, trusted, verdict, detail]| {
        let chain = list(chain);
        let ours = verify(host, &chain, list(trusted)).map(|()| crate::common_name(&chain[0]).unwrap_or_default());
        match (&ours, verdict) {
            (Ok(name), "accepted") if name.as_bytes() == bytes(detail) => Ok(true),
            (Err(_), "refused") => Ok(false),
            _ => Err(format!("Go {verdict} {detail}, we have {ours:?}")),
        }
    });
}

/// Go skips the blocks that it cannot read. We must read all that Go reads, and must not skip any.
#[test]
#[ignore = "needs go"]
fn pem_files_are_read_whole_or_refused() {
    compare("pem", |[text, meant, found_by_go, is_damaged, _]| {
        let (text, meant, found_by_go) = (bytes(text), list(meant), list(found_by_go));
        match crate::files::certificates("file".as_ref(), &text) {
            Ok(ours) if ours == meant && found_by_go.iter().all(|der| ours.contains(der)) => Ok(true),
            Err(_) if is_damaged == "true" || meant.is_empty() => Ok(false),
            ours => {
                let (ours, go, text) = (ours.map(|ours| ours.len()), found_by_go.len(), text.escape_ascii());
                Err(format!("of {} certificates Go finds {go}, we find {ours:?}: {text}", meant.len()))
            }
        }
    });
}
