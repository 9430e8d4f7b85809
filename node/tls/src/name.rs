//! Matches the names in certificates against hosts, allow lists and peer addresses.

use std::fmt::Write as _;
use std::net::IpAddr;

use quorate_system::net;
use tokio::task::JoinSet;

use crate::certificate::{Certificate, Names};
use crate::refusal::Refusal;

/// The common name in a DER-encoded certificate, if it is not empty: the last, if its subject has several, as Go reads
/// them.
#[must_use]
pub fn common_name(certificate: &[u8]) -> Option<String> {
    let certificate = Certificate::parse(certificate).ok()?;
    certificate.common_name().filter(|name| !name.is_empty()).map(str::to_owned)
}

/// An allow list for certificate names, which is checked after the chain is verified. (etcd: `--peer-cert-allowed-cn`,
/// `--peer-cert-allowed-hostname`)
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AllowedNames {
    /// Any name is allowed.
    #[default]
    Any,
    /// The certificate must have one of these common names.
    Common(Vec<String>),
    /// The certificate must cover one of these host names or addresses.
    Host(Vec<String>),
}

impl AllowedNames {
    pub(crate) fn check(&self, certificate: &Certificate<'_>) -> Result<(), Refusal> {
        let names = certificate.extensions.names.clone().unwrap_or_default();
        let refuse = |text| Err(Refusal::NotAllowed(text));
        match self {
            Self::Any => Ok(()),
            Self::Common(allowed) => {
                let name = certificate.common_name().unwrap_or_default();
                if allowed.iter().any(|it| it == name) {
                    return Ok(());
                }
                refuse(format!("common name {name:?} is not one of {allowed:?}"))
            }
            Self::Host(allowed) => {
                if allowed.iter().any(|host| names.are_for(host)) {
                    return Ok(());
                }
                refuse(format!("the certificate is valid for {}, not for any of {allowed:?}", names.list()))
            }
        }
    }
}

impl Names<'_> {
    /// Whether a certificate with these names is for `host`, a name or an address. (Go: Certificate.VerifyHostname)
    pub(crate) fn are_for(&self, host: &str) -> bool {
        let address = host.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(host);
        if let Ok(ip) = address.parse::<IpAddr>() {
            return self.ips.iter().any(|it| it.to_canonical() == ip.to_canonical());
        }
        self.dns.iter().any(|pattern| is_match(pattern, host))
    }

    /// Checks that these names cover `host`.
    pub(crate) fn check(&self, host: &str) -> Result<(), Refusal> {
        if self.are_for(host) {
            return Ok(());
        }
        Err(Refusal::OtherName { names: self.list(), host: host.to_owned() })
    }

    /// Formats the names for an error message.
    fn list(&self) -> String {
        const SHOWN: usize = 20;
        let all = self.ips.iter().map(IpAddr::to_string).chain(self.dns.iter().map(|name| (*name).to_owned()));
        let mut list = all.take(SHOWN).collect::<Vec<_>>().join(", ");
        match self.ips.len() + self.dns.len() {
            0 => list.push_str("no names (the common name is ignored)"),
            count if count > SHOWN => drop(write!(list, " and {} more", count - SHOWN)),
            _ => {}
        }
        list
    }
}

/// Whether the DNS name `pattern` from a certificate matches `host`.
fn is_match(pattern: &str, host: &str) -> bool {
    let is_host = |text: &str| {
        let is_letter =
            |at: usize, letter: u8| letter.is_ascii_alphanumeric() || letter == b'_' || (letter == b'-' && at > 0);
        let is_label =
            |label: &str| !label.is_empty() && label.bytes().enumerate().all(|(at, letter)| is_letter(at, letter));
        text.split('.').all(is_label)
    };
    let short = host.strip_suffix('.').unwrap_or(host);
    let rest = pattern.strip_prefix("*.");
    if !is_host(short) || !is_host(rest.unwrap_or(pattern)) {
        return !host.is_empty() && host != "." && host.eq_ignore_ascii_case(pattern);
    }
    match (rest, short.split_once('.')) {
        (Some(rest), Some((_, parent))) => parent.eq_ignore_ascii_case(rest),
        (Some(_), None) => false,
        (None, _) => short.eq_ignore_ascii_case(pattern),
    }
}

/// Checks that a peer whose certificate has `ips` and `names` may connect from `address`. The address must be one of
/// `ips`, or match one of `names` by forward or reverse DNS. A certificate with no names and no addresses is accepted.
/// (etcd: checkCertSAN)
pub(crate) async fn check_address(ips: &[IpAddr], names: &[String], address: IpAddr) -> Result<(), Refusal> {
    let address = address.to_canonical();
    if (ips.is_empty() && names.is_empty()) || ips.iter().any(|ip| ip.to_canonical() == address) {
        return Ok(());
    }
    if names.is_empty() {
        return Err(Refusal::OtherName { names: format!("{ips:?}"), host: address.to_string() });
    }
    match is_in_dns(names, address).await {
        true => Ok(()),
        false => Err(Refusal::OtherAddress { address, names: names.to_vec() }),
    }
}

/// Whether forward or reverse DNS links `address` to one of `names`. The lookups run concurrently, because name servers
/// often leave queries for foreign zones unanswered.
async fn is_in_dns(names: &[String], address: IpAddr) -> bool {
    const LOOKUPS_MAX: usize = 16;
    let (mut lookups, patterns) = (JoinSet::new(), names.to_vec());
    lookups.spawn(async move { net::names_of(address).await.iter().any(|host| is_named(host, &patterns)) });
    let mut waiting = names.iter().filter(|name| !name.starts_with("*.")).cloned().collect::<Vec<_>>().into_iter();
    loop {
        for name in waiting.by_ref().take(LOOKUPS_MAX - lookups.len()) {
            lookups.spawn(async move {
                net::resolve(&name, 0).await.is_ok_and(|found| found.iter().any(|it| it.ip().to_canonical() == address))
            });
        }
        match lookups.join_next().await {
            Some(Ok(true)) => return true,
            Some(_) => {}
            None => return false,
        }
    }
}

/// Whether `host`, the result of a reverse lookup, matches one of `names`. Here a wildcard matches any number of
/// labels.
fn is_named(host: &str, names: &[String]) -> bool {
    names.iter().any(|name| match name.strip_prefix('*') {
        Some(rest) if rest.starts_with('.') => host.ends_with(rest),
        _ => !host.is_empty() && host == name,
    })
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};

    use super::*;

    fn name_in(names: &[&str]) -> Option<String> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        names.iter().for_each(|name| params.distinguished_name.push(DnType::CommonName, *name));
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        common_name(certificate.der())
    }

    #[test]
    fn the_common_name_is_read_if_there_is_one() {
        assert_eq!(name_in(&["alice"]).as_deref(), Some("alice"));
        assert_eq!(name_in(&[]), None);
        assert_eq!(name_in(&[""]), None);
        assert_eq!(common_name(b"no certificate"), None);
    }

    #[test]
    fn hosts_match_as_in_go() {
        for (pattern, host, expected) in [
            ("example.com", "EXAMPLE.com.", true),
            ("*.example.com", "a.example.com", true),
            ("*.example.com", "a.b.example.com", false),
            ("*.example.com", "example.com", false),
            ("a*.example.com", "ab.example.com", false),
            ("*", "a", false),
            ("under_score.example", "under_score.example", true),
            ("", "", false),
            ("not a host", "not a host", true),
        ] {
            assert_eq!(is_match(pattern, host), expected, "{pattern:?} {host:?}");
        }
    }

    #[tokio::test]
    async fn a_peer_connects_from_an_address_of_its_certificate() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let (here, there) = (ip("127.0.0.1"), ip("192.0.2.1"));
        let localhost = ["localhost".to_owned()];
        check_address(&[], &[], there).await.unwrap();
        check_address(&[there, here], &[], ip("::ffff:127.0.0.1")).await.unwrap();
        check_address(&[there], &localhost, here).await.unwrap();
        let error = check_address(&[there], &[], here).await.unwrap_err();
        assert_eq!(error.to_string(), "x509: certificate is valid for [192.0.2.1], not 127.0.0.1");
        check_address(&[there], &["no such name.invalid".to_owned()], here).await.unwrap_err();
    }

    #[test]
    fn wildcards_stand_for_names_that_dns_gives() {
        let names = ["*.example.com".to_owned(), "one.test".to_owned()];
        assert!(is_named("a.b.example.com", &names) && is_named("one.test", &names));
        assert!(!is_named("example.com", &names) && !is_named("two.test", &names) && !is_named("", &names));
    }
}
