//! Finds expiring certificates: in the members' metrics, in their handshakes, and in the client's own files.

use std::collections::BTreeSet;

use quorate_tls::pki::{InUse, Kind};

use crate::kind;
use crate::page::Series;
use crate::{Finding, Page, expiry};

/// A certificate in use. The fields are the labels and the value of [`InUse::METRIC`].
#[derive(Clone, Debug, PartialEq, Eq)]
struct Sample {
    usage: String,
    kind: String,
    /// Empty if the certificate is known only from a handshake.
    file: String,
    subject: String,
    serial: String,
    not_after: i64,
}

impl Sample {
    fn new(usage: &str, InUse { kind, file, cert, .. }: &InUse) -> Self {
        Self {
            usage: usage.to_owned(),
            kind: kind.label().to_owned(),
            file: file.as_ref().map(|file| file.display().to_string()).unwrap_or_default(),
            subject: cert.subject.clone(),
            serial: cert.serial.clone(),
            not_after: cert.not_after,
        }
    }

    fn of_series(series: &Series<'_>) -> Self {
        let [usage, kind, file, subject, serial] =
            ["usage", "kind", "file", "subject", "serial"].map(|name| series.label(name).to_owned());
        Self { usage, kind, file, subject, serial, not_after: series.value as i64 }
    }

    fn identity(&self) -> (String, String, i64) {
        (self.subject.clone(), self.serial.clone(), self.not_after)
    }

    fn is_of_connected_client(&self) -> bool {
        self.usage == "client" && self.file.is_empty()
    }

    fn finding(&self, who: &str, now: i64) -> Option<Finding> {
        let Self { usage, kind, file, subject, not_after, .. } = self;
        let warning = expiry::warning(*not_after, now)?;
        let (what, advice) = if self.is_of_connected_client() {
            ("has a client with a certificate".to_owned(), "renew the certificate, and make the client reconnect")
        } else if kind == Kind::Ca.label() {
            ("trusts a CA".to_owned(), "extend the CA (cert renew --ca), replace it, or remove it if it is unused")
        } else if kind == Kind::Intermediate.label() {
            ("presents an intermediate CA".to_owned(), "put a renewed intermediate CA into the certificate file")
        } else {
            (format!("has a {usage} certificate"), "renew the certificate")
        };
        let place = if file.is_empty() { String::new() } else { format!(" in {file}") };
        let problem = format!("{what} that {warning}: \"{subject}\"{place}");
        Some(Finding { subject: who.to_owned(), kind: kind::CERTIFICATE, problem, advice: advice.to_owned() })
    }
}

/// The certificates of one member.
pub struct Observed {
    member: String,
    /// The chain that the member presents to clients.
    chain: Vec<InUse>,
    samples: Vec<Sample>,
}

impl Observed {
    /// Combines the certificates in a member's `metrics` with the `chain` that it presents to clients.
    pub fn new(member: String, metrics: Option<&Page>, chain: Vec<InUse>) -> Self {
        let samples = metrics.into_iter().flat_map(|page| page.series(InUse::METRIC)).map(|it| Sample::of_series(&it));
        let samples = samples.chain(chain.iter().map(|it| Sample::new("server", it))).collect();
        Self { member, chain, samples }
    }

    /// Whether the metrics list no certificates, as in etcd. [`add_peer_chain`](Self::add_peer_chain) then helps.
    pub fn lacks_metric(&self) -> bool {
        self.samples.len() == self.chain.len()
    }

    /// Adds the chain that the member presents to its peers.
    pub fn add_peer_chain(&mut self, chain: &[InUse]) {
        self.samples.splice(..0, chain.iter().map(|it| Sample::new("peer", it)));
    }

    /// Removes the leaf that the member presents to clients, and returns the Unix time of its expiry. This is for a
    /// browser, which cannot see the handshake.
    pub fn take_leaf(&mut self) -> Option<i64> {
        let leaf = self.samples.iter().find(|it| it.usage == "server" && it.kind == Kind::Leaf.label())?.clone();
        self.samples.retain(|it| it.identity() != leaf.identity());
        Some(leaf.not_after)
    }
}

/// Reports all expiring certificates except the leaf of each endpoint, which [`crate::diagnose`] reports. `own` has the
/// certificates in `--cert` and `--cacert`.
pub(crate) fn check(members: &[Observed], own: &[InUse], now: i64) -> Vec<Finding> {
    let mut found = Vec::new();
    let own_chain = own.iter().filter(|it| it.kind != Kind::Ca);
    let mut seen_clients: BTreeSet<_> = own_chain.map(|it| Sample::new("client", it).identity()).collect();
    for Observed { member, chain, samples } in members {
        let mut seen = BTreeSet::from_iter(chain.first().map(|leaf| Sample::new("server", leaf).identity()));
        for sample in samples {
            let seen = if sample.is_of_connected_client() { &mut seen_clients } else { &mut seen };
            found.extend(sample.finding(member, now).filter(|_| seen.insert(sample.identity())));
        }
    }
    // `--cacert` may be a bundle with many CAs that are unrelated to this cluster.
    let is_needed = |ca: &InUse| {
        members.is_empty() || members.iter().flat_map(|it| &it.chain).any(|it| it.cert.is_issued_by(&ca.cert))
    };
    let own = own.iter().filter(|it| it.kind != Kind::Ca || is_needed(it));
    found.extend(own.filter_map(|it| Sample::new("client", it).finding("this client", now)));
    found
}
