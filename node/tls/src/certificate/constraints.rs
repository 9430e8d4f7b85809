//! Name constraints, which limit the names that a certificate authority (CA) may sign. The rules are those of Go's
//! `crypto/x509`. They follow RFC 5280, with one addition: the constraint `.example.com` matches names below
//! `example.com`, but not that name itself.

use std::net::IpAddr;

use super::{Certificate, Names, attributes};
use crate::der::{Der, SEQUENCE, constructed};
use crate::refusal::Refusal;
use crate::syntax::{self, DNS, EMAIL, IP, URI, is_domain, mailbox};

/// The maximum number of name comparisons per chain. It prevents denial of service with crafted certificates.
const COMPARISONS_MAX: usize = 250_000;
/// The tag of a directory name.
const DIRECTORY: u8 = constructed(4);

/// The name constraints of one certificate.
pub(crate) struct Constraints<'a> {
    permitted: Subtrees<'a>,
    excluded: Subtrees<'a>,
}

/// A list of constraints, by their kind of name.
#[derive(Default)]
struct Subtrees<'a> {
    dns: Vec<&'a str>,
    emails: Vec<&'a str>,
    uris: Vec<&'a str>,
    ips: Vec<Range>,
    /// Encoded directory names, which Go does not check.
    subjects: Vec<&'a [u8]>,
    /// The number of constraints, including those of other kinds.
    count: usize,
    has_other_kinds: bool,
}

impl<'a> Constraints<'a> {
    /// Reads the value of the extension. `None` if it is malformed or empty.
    pub(crate) fn parse(mut value: Der<'a>) -> Option<Self> {
        let mut fields = value.read(SEQUENCE)?;
        let permitted = Subtrees::parse(fields.read_or_empty(constructed(0))?)?;
        let excluded = Subtrees::parse(fields.read_or_empty(constructed(1))?)?;
        let this = Self { permitted, excluded };
        (value.is_empty() && fields.is_empty() && this.count() > 0).then_some(this)
    }

    /// Whether all constraints are of kinds that are checked.
    pub(crate) fn are_all_known(&self) -> bool {
        [&self.permitted, &self.excluded].iter().all(|list| !list.has_other_kinds && list.subjects.is_empty())
    }

    fn count(&self) -> usize {
        self.permitted.count + self.excluded.count
    }

    /// Whether the constraints on directory names permit the encoded name `subject`. (RFC 5280 §4.2.1.10)
    pub(crate) fn permit_subject(&self, subject: &[u8]) -> bool {
        let subject = canonical(subject);
        let matches = |base: &&[u8], _: bool| subject.starts_with(&canonical(base));
        subject.is_empty() || check_name("", "", &self.permitted.subjects, &self.excluded.subjects, matches).is_ok()
    }

    /// Checks the alternative names of one certificate.
    pub(crate) fn check(&self, names: &Names<'_>) -> Result<(), Refusal> {
        let Self { permitted, excluded } = self;
        for ip in &names.ips {
            // An IPv6 range permits an IPv4-mapped address only if the range is IPv4-mapped too.
            let matches = |range: &Range, excludes| {
                range.contains(*ip) && (excludes || ip.to_canonical() == *ip || range.is_mapped())
            };
            check_name("IP address", &ip.to_string(), &permitted.ips, &excluded.ips, matches)?;
        }
        for name in &names.dns {
            if !is_domain(name, false) {
                return Err(Refusal::Constraint(format!("cannot parse dnsName {name:?}")));
            }
            check_name("DNS name", name, &permitted.dns, &excluded.dns, |it, excludes| covers(it, name, excludes))?;
        }
        for uri in &names.uris {
            let host = uri_host(uri)
                .ok_or_else(|| Refusal::Constraint(format!("URI {uri:?} has no host name, and cannot be matched")))?;
            check_name("URI", uri, &permitted.uris, &excluded.uris, |it, excludes| covers(it, &host, excludes))?;
        }
        for email in &names.emails {
            let (local, host) =
                mailbox(email).ok_or_else(|| Refusal::Constraint(format!("cannot parse rfc822Name {email:?}")))?;
            let matches = |constraint: &&str, excludes| match mailbox(constraint) {
                Some((only, at)) => only == local && at.eq_ignore_ascii_case(host),
                None => covers(constraint, host, excludes),
            };
            check_name("email address", email, &permitted.emails, &excluded.emails, matches)?;
        }
        Ok(())
    }
}

impl<'a> Subtrees<'a> {
    fn parse(list: Der<'a>) -> Option<Self> {
        let bases = list.all(|list| list.read(SEQUENCE)?.any())?;
        let mut this = Self { count: bases.len(), ..Self::default() };
        for (tag, base) in bases {
            let domain = || syntax::ascii(base).filter(|text| is_domain(text, true));
            match tag {
                DNS => this.dns.push(domain()?),
                EMAIL if base.contains(&b'@') => {
                    this.emails.push(syntax::ascii(base).filter(|it| mailbox(it).is_some())?)
                }
                EMAIL => this.emails.push(domain()?),
                URI => this.uris.push(domain().filter(|text| text.parse::<IpAddr>().is_err())?),
                IP => this.ips.push(Range::read(base)?),
                DIRECTORY => this.subjects.push(base),
                _ => this.has_other_kinds = true,
            }
        }
        Some(this)
    }
}

/// Checks the names of each certificate in `chain`, which begins with the leaf, by the constraints of all that follow.
pub(crate) fn check(chain: &[&Certificate<'_>]) -> Result<(), Refusal> {
    let mut budget = COMPARISONS_MAX;
    for (at, authority) in chain.iter().enumerate() {
        let Some(constraints) = &authority.extensions.constraints else { continue };
        for names in chain[..at].iter().filter_map(|certificate| certificate.extensions.names.as_ref()) {
            budget = budget
                .checked_sub(constraints.count().saturating_mul(names.count()))
                .ok_or_else(|| Refusal::Constraint("too many constraints".to_owned()))?;
            constraints.check(names)?;
        }
    }
    Ok(())
}

/// Checks one name by the constraints of its kind. `matches` is also told whether the constraint excludes names.
fn check_name<T>(
    kind: &str,
    name: &str,
    permitted: &[T],
    excluded: &[T],
    matches: impl Fn(&T, bool) -> bool,
) -> Result<(), Refusal> {
    if !permitted.is_empty() && !permitted.iter().any(|constraint| matches(constraint, false)) {
        return Err(Refusal::Constraint(format!("{kind} {name:?} is not permitted by any constraint")));
    }
    if excluded.iter().any(|constraint| matches(constraint, true)) {
        return Err(Refusal::Constraint(format!("{kind} {name:?} is excluded by a constraint")));
    }
    Ok(())
}

/// Returns the attributes of an encoded name, without differences of case, spacing and string type.
fn canonical(name: &[u8]) -> Vec<(&[u8], String)> {
    let fold = |text: String| Vec::from_iter(text.split_ascii_whitespace()).join(" ").to_ascii_lowercase();
    attributes(name).unwrap_or_default().into_iter().map(|(oid, text)| (oid, fold(text))).collect()
}

/// An IP address range, as an address and a mask.
struct Range {
    address: Vec<u8>,
    mask: Vec<u8>,
}

impl Range {
    fn read(bytes: &[u8]) -> Option<Self> {
        let (address, mask) = bytes.split_at(bytes.len() / 2);
        // All ones come first.
        let mut rest = mask.iter().skip_while(|byte| **byte == 0xff);
        let is_mask =
            rest.next().is_none_or(|byte| byte.leading_ones() == byte.count_ones()) && rest.all(|byte| *byte == 0);
        (matches!(bytes.len(), 8 | 32) && is_mask).then(|| Self { address: address.to_vec(), mask: mask.to_vec() })
    }

    fn is_mapped(&self) -> bool {
        syntax::ip(&self.address).is_some_and(|ip| ip.to_canonical() != ip)
    }

    fn contains(&self, ip: IpAddr) -> bool {
        let bytes = match ip {
            IpAddr::V4(ip) => ip.octets().to_vec(),
            IpAddr::V6(ip) => ip.octets().to_vec(),
        };
        let pairs = bytes.iter().zip(&self.address).zip(&self.mask);
        bytes.len() == self.address.len() && pairs.into_iter().all(|((a, b), mask)| a & mask == b & mask)
    }
}

/// Whether the constraint `domain` applies to `name`. A wildcard is excluded if any name that it stands for is.
fn covers(domain: &str, name: &str, excludes: bool) -> bool {
    is_below(domain, name) || (excludes && wildcard_covers(name, domain))
}

/// Whether `name` is `domain` or a name in it.
fn is_below(domain: &str, name: &str) -> bool {
    let Some(start) = name.len().checked_sub(domain.len()) else { return false };
    let begins_a_label =
        domain.is_empty() || domain.starts_with('.') || start == 0 || name.as_bytes()[start - 1] == b'.';
    begins_a_label && name.as_bytes()[start..].eq_ignore_ascii_case(domain.as_bytes())
}

/// Whether the wildcard `name` stands for `domain` too.
fn wildcard_covers(name: &str, domain: &str) -> bool {
    let parent = |name: &str| name.find('.').map(|dot| name[dot..].to_ascii_lowercase());
    name.starts_with('*') && parent(name).is_some_and(|below| Some(below) == parent(domain))
}

/// The name of a URI's host, without the port. `None` if the URI has no host, or an address as its host.
fn uri_host(uri: &str) -> Option<String> {
    let authority = syntax::uri_host(uri).filter(|host| !host.is_empty() && !host.starts_with('['))?;
    let host = match authority.rsplit_once(':') {
        Some((host, _)) if host.contains([':', ']']) => return None,
        Some((host, _)) => host,
        None => &authority,
    };
    (host.parse::<IpAddr>().is_err() && is_domain(host, false)).then(|| host.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_domain_holds_itself_and_what_is_below() {
        for (domain, name, expected) in [
            ("", "example.com", true),
            ("example.com", "Example.COM", true),
            ("example.com", "a.example.com", true),
            ("example.com", "aexample.com", false),
            (".example.com", "example.com", false),
            (".example.com", "a.b.example.com", true),
            ("a.example.com", "example.com", false),
        ] {
            assert_eq!(is_below(domain, name), expected, "{domain} {name}");
        }
        assert!(wildcard_covers("*.example.com", "a.example.com"));
        assert!(!wildcard_covers("*.example.com", "a.b.example.com"));
    }

    #[test]
    fn ranges_of_addresses_have_masks() {
        let range = Range::read(&[10, 1, 0, 0, 255, 254, 0, 0]).unwrap();
        assert!(range.contains("10.0.2.3".parse().unwrap()) && !range.contains("10.2.0.0".parse().unwrap()));
        assert!(!range.contains("::1".parse().unwrap()));
        assert!(Range::read(&[0; 8]).unwrap().contains("1.2.3.4".parse().unwrap()));
        for mask in [[255, 0, 255, 0], [254, 128, 0, 0], [127, 0, 0, 0]] {
            assert!(Range::read(&[&[10, 0, 0, 0], &mask[..]].concat()).is_none(), "{mask:?}");
        }
        assert!(Range::read(&[0; 6]).is_none());
    }

    #[test]
    fn hosts_of_uris_are_names() {
        assert_eq!(uri_host("spiffe://example.org/ns/default").as_deref(), Some("example.org"));
        assert_eq!(uri_host("https://me@example.org:8443?q").as_deref(), Some("example.org"));
        for uri in ["urn:uuid:1", "https://10.0.0.1/", "https://[::1]:80/", "https:///path"] {
            assert_eq!(uri_host(uri), None, "{uri}");
        }
    }
}
