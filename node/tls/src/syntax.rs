//! The syntax of the names in certificates, as far as Go's `crypto/x509` checks it.

use std::net::{IpAddr, Ipv6Addr};

use crate::der::primitive;

// The tags of a GeneralName.
pub(crate) const EMAIL: u8 = primitive(1);
pub(crate) const DNS: u8 = primitive(2);
pub(crate) const URI: u8 = primitive(6);
pub(crate) const IP: u8 = primitive(7);

/// `bytes` as text, if they are ASCII.
pub(crate) fn ascii(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes).ok().filter(|text| text.is_ascii())
}

/// The address with these 4 or 16 bytes.
pub(crate) fn ip(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// Whether `text` looks like a domain; a constraint may begin with a dot. (Go: domainNameValid)
pub(crate) fn is_domain(text: &str, is_constraint: bool) -> bool {
    let labels = if is_constraint { text.strip_prefix('.').unwrap_or(text) } else { text };
    text.is_empty()
        || labels.split('.').all(|label| !label.is_empty() && label.bytes().all(|letter| letter.is_ascii_graphic()))
}

/// The local part of an e-mail address, without quotes and backslashes, and its domain. (RFC 2821)
pub(crate) fn mailbox(text: &str) -> Option<(String, &str)> {
    let (mut local, mut letters) = (String::new(), text.chars());
    if text.starts_with('"') {
        letters.next();
        loop {
            match letters.next()? {
                '"' => break,
                '\\' => local.push(letters.next().filter(|letter| !"\0\n\r".contains(*letter))?),
                '\0' | '\t' | '\n' | '\r' => return None,
                letter => local.push(letter),
            }
        }
        letters.next().filter(|letter| *letter == '@')?;
    } else {
        loop {
            match letters.next()? {
                '@' => break,
                '\\' => local.push(letters.next()?),
                letter if letter.is_ascii_alphanumeric() || "!#$%&'*+-/=?^_`{|}~.".contains(letter) => {
                    local.push(letter)
                }
                _ => return None,
            }
        }
        local.split('.').all(|atom| !atom.is_empty()).then_some(())?;
    }
    is_domain(letters.as_str(), false).then_some((local, letters.as_str()))
}

/// The host of a URI with its port, which is empty if the URI has no host. `None` if the URI is malformed. (Go:
/// url.Parse)
pub(crate) fn uri_host(uri: &str) -> Option<String> {
    let (uri, fragment) = uri.split_once('#').unwrap_or((uri, ""));
    if !has_valid_escapes(fragment) || uri.contains(|letter: char| letter.is_ascii_control()) {
        return None;
    }
    let is_scheme = |text: &str| text.starts_with(|first: char| first.is_ascii_alphabetic()) && is_made_of(text, "+-.");
    let (scheme, rest) = uri.split_once(':').filter(|(scheme, _)| is_scheme(scheme)).unwrap_or(("", uri));
    let rest = &rest[..rest.find('?').unwrap_or(rest.len())];
    if !scheme.is_empty() && !rest.starts_with('/') {
        return Some(String::new());
    }
    let Some(rest) = rest.strip_prefix("//").filter(|rest| !scheme.is_empty() || !rest.starts_with('/')) else {
        let first_segment = &rest[..rest.find('/').unwrap_or(rest.len())];
        return (has_valid_escapes(rest) && !first_segment.contains(':')).then(String::new);
    };
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    let is_valid = has_valid_escapes(path)
        && has_valid_escapes(user)
        && is_made_of(user, "-._:~!$&'()*+,;=%@")
        && is_host(host, ["http", "https"].iter().any(|it| it.eq_ignore_ascii_case(scheme)));
    is_valid.then(|| host.replace("%25", "%"))
}

/// Whether `host` is valid in a URI. Only URIs that are not HTTP may have several colons outside of brackets.
fn is_host(host: &str, is_http: bool) -> bool {
    let is_number = |port: &str| port.bytes().all(|digit| digit.is_ascii_digit());
    let has_valid_form = match host.strip_prefix('[') {
        Some(rest) => rest.rsplit_once(']').is_some_and(|(address, port)| {
            let address = address.split_once("%25").filter(|(_, zone)| !zone.is_empty()).map_or(address, |(it, _)| it);
            address.parse::<Ipv6Addr>().is_ok() && (port.is_empty() || port.strip_prefix(':').is_some_and(is_number))
        }),
        None => {
            if is_http { host.split_once(':') } else { host.rsplit_once(':') }.is_none_or(|(_, port)| is_number(port))
        }
    };
    let letters = host.strip_prefix('[').unwrap_or(host).replace("%25", "");
    has_valid_form && is_made_of(&letters, "-._~!$&'()*+,;=:]<>\"") && is_domain(host, false)
}

/// Whether `text` has only letters, digits and `others`.
fn is_made_of(text: &str, others: &str) -> bool {
    text.chars().all(|letter| letter.is_ascii_alphanumeric() || others.contains(letter))
}

fn has_valid_escapes(text: &str) -> bool {
    text.split('%').skip(1).all(|part| part.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uris_need_no_host_but_a_valid_one() {
        assert_eq!(uri_host("https://me@example.org:8443?q").unwrap(), "example.org:8443");
        for uri in ["urn:uuid:1", "relative/path", "https:///path", ""] {
            assert_eq!(uri_host(uri).unwrap(), "", "{uri}");
        }
        for uri in ["https://a b/", "https://a..b", "https://a:x", "https://a/%zz", "https://[1.2.3.4]", ":a"] {
            assert_eq!(uri_host(uri), None, "{uri}");
        }
    }

    #[test]
    fn quotes_are_not_part_of_a_mailbox() {
        assert_eq!(mailbox(r#""a b"@c.test"#), Some(("a b".to_owned(), "c.test")));
        assert_eq!(mailbox(r#""a"@c.test"#), mailbox("a@c.test"));
        for text in ["a", "@c.test", "a..b@c.test", "a@c.test.", "a b@c.test"] {
            assert_eq!(mailbox(text), None, "{text}");
        }
    }
}
