//! Finds expiring certificates: in the members' metrics, in their handshakes, and in this command's own files.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use quorate_tls::pki::{InUse, Kind};
use quorate_tls::{Connector, Files, TlsVersion, Trust};
use tokio::time::timeout;

use crate::client::Config;
use crate::commands::examine::Records;
use crate::doctor::{Examined, Finding};
use crate::{expiry, web};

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

    /// Parses a line of metrics. Returns `None` if it is not a sample of [`InUse::METRIC`].
    fn parse(line: &str) -> Option<Self> {
        let (mut rest, value) = line.strip_prefix(InUse::METRIC)?.strip_prefix('{')?.rsplit_once("} ")?;
        let mut labels = BTreeMap::new();
        while let Some((name, quoted)) = rest.split_once("=\"") {
            let (mut text, mut chars) = (String::new(), quoted.chars());
            loop {
                text.push(match chars.next()? {
                    '"' => break,
                    '\\' => chars.next().map(|escaped| if escaped == 'n' { '\n' } else { escaped })?,
                    other => other,
                });
            }
            labels.insert(name.trim_start_matches(','), text);
            rest = chars.as_str();
        }
        let [usage, kind, file, subject, serial] =
            ["usage", "kind", "file", "subject", "serial"].map(|name| labels.remove(name).unwrap_or_default());
        Some(Self { usage, kind, file, subject, serial, not_after: value.parse::<f64>().ok()? as i64 })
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
        Some(Finding { subject: who.to_owned(), kind: "certificate", problem, advice: advice.to_owned() })
    }
}

/// The certificates of one member.
struct Observed {
    member: String,
    /// The chain that the member presents to clients.
    chain: Vec<InUse>,
    samples: Vec<Sample>,
}

/// Reports all expiring certificates except the leaf of each endpoint, which [`crate::doctor::diagnose`] reports.
pub(super) async fn findings(config: &Config, examined: &Examined, records: &Records) -> Vec<Finding> {
    let members = examined.clusters.iter().flat_map(|cluster| {
        cluster.members.iter().filter_map(|member| {
            let peer_urls = &records.get(&(cluster.id, member.id))?.peer_ur_ls;
            Some(observe(config, member.label(), &member.answer.as_ref().ok()?.endpoint, peer_urls))
        })
    });
    check(&join_all(members).await, &config.connector.certificates().await, expiry::now())
}

async fn observe(config: &Config, member: String, endpoint: &str, peer_urls: &[String]) -> Observed {
    let (page, chain) = tokio::join!(web::get(config, endpoint, "/metrics"), presented(config, endpoint));
    let mut samples: Vec<_> = page.iter().flat_map(|page| page.text.lines()).filter_map(Sample::parse).collect();
    // etcd lacks the metric, but its peer port presents a chain before it rejects the connection. The chain is not
    // verified, because peers may have their own CA and nothing is sent.
    if samples.is_empty()
        && let Some(url) = peer_urls.iter().find(|url| url.starts_with("https://"))
        && let Ok(connector) = Connector::new(&Files::default(), Trust::Anyone, TlsVersion::Tls12, TlsVersion::Tls13)
    {
        let peer_chain = presented(&Config { connector: connector.for_http1(), ..config.clone() }, url).await;
        samples.extend(peer_chain.iter().map(|it| Sample::new("peer", it)));
    }
    samples.extend(chain.iter().map(|it| Sample::new("server", it)));
    Observed { member, chain, samples }
}

/// Returns the chain that `endpoint` presents, or nothing if there is no handshake.
async fn presented(config: &Config, endpoint: &str) -> Vec<InUse> {
    let Ok((uri, connector)) = config.target(endpoint) else { return Vec::new() };
    let limit = config.command_timeout.unwrap_or(config.dial_timeout);
    timeout(limit, connector.server_certificates(uri)).await.ok().and_then(Result::ok).unwrap_or_default()
}

/// Derives the findings. `own` has the certificates in `--cert` and `--cacert`.
fn check(members: &[Observed], own: &[InUse], now: i64) -> Vec<Finding> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_may_contain_any_character() {
        let line = InUse::METRIC.to_owned() + r#"{file="a\\b\n",kind="ca",subject="O=\"x\", CN=} ,kind="} 1.7e9"#;
        let Sample { file, kind, subject, not_after, .. } = Sample::parse(&line).unwrap();
        assert_eq!([file, kind, subject], ["a\\b\n", "ca", "O=\"x\", CN=} ,kind="]);
        assert_eq!(not_after, 1_700_000_000);
        assert_eq!(Sample::parse("other{kind=\"ca\"} 1"), None);
    }
}
