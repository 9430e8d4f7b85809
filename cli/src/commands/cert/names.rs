//! Parses the members and clients that `cert create` is asked for.

use std::collections::BTreeSet;
use std::net::IpAddr;

/// The length limit of a common name. (RFC 5280: ub-common-name)
const NAME_CHARS_MAX: usize = 64;
const HOST_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

/// Why an argument is invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum NameError {
    #[error(
        "invalid name {0:?}: use up to {NAME_CHARS_MAX} letters, digits and \"-_.:@\", and do not start with a dot"
    )]
    Name(String),
    #[error("invalid host {0:?}: expected an IP address, an ASCII host name, or a wildcard such as *.example.com")]
    Host(String),
    #[error("{0} is only an address to listen on: give the addresses that clients and peers connect to")]
    Unspecified(IpAddr),
    #[error("{0:?} could be a user or a member: write \"--client {0}\" for a user, or \"{0}=<host>\" for a member")]
    Ambiguous(String),
}

/// A member, and the host names and IP addresses at which it is reached.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Member {
    pub(super) name: String,
    pub(super) hosts: BTreeSet<String>,
}

/// Parses arguments of the form `NAME=HOST,HOST` or `HOST`. The value of `--initial-cluster` is also a valid argument.
pub(super) fn members(arguments: &[String]) -> Result<Vec<Member>, NameError> {
    let mut members: Vec<Member> = Vec::new();
    for argument in arguments {
        let mut current = None;
        for item in argument.split(',').map(str::trim) {
            let (given, address) = item.split_once('=').map_or((None, item), |(name, rest)| (Some(name), rest));
            current = given.or(current);
            let host = host(address.trim())?;
            let name = name(current.unwrap_or(&host))?;
            let at = members.iter().position(|member| member.name == name).unwrap_or_else(|| {
                members.push(Member { name, hosts: BTreeSet::new() });
                members.len() - 1
            });
            members[at].hosts.insert(host);
        }
    }
    Ok(members)
}

/// Returns the hosts in `argument` that have no `NAME=` before them, and that could also be the names of users.
pub(super) fn bare(argument: &str) -> impl Iterator<Item = &str> {
    let unnamed = argument.split(',').map(str::trim).take_while(|item| !item.contains('='));
    let is_machine = |host: String| host == "localhost" || host.parse::<IpAddr>().is_ok();
    unnamed.filter(move |item| name(item).is_ok() && !host(item).is_ok_and(is_machine))
}

/// Returns whether `name` is a host name with a domain, unlike `bob`, `bob.q.smith`, `team1.reader` or `bob@example.com`.
pub(super) fn is_qualified(name: &str) -> bool {
    const DOMAINS: [&str; 9] = ["com", "internal", "io", "lan", "local", "localdomain", "net", "org", "test"];
    let Some((first, domain)) = name.split_once('.') else { return false };
    let is_numbered = first.ends_with(|c: char| c.is_ascii_digit());
    let has_domain = match domain.rsplit_once('.') {
        // The domain of a country has two letters, but so do some surnames.
        Some((middle, last)) => is_numbered || DOMAINS.contains(&last) || (last.len() == 2 && middle.len() > 1),
        None => DOMAINS.contains(&domain),
    };
    !name.contains('@') && host(name).is_ok() && has_domain
}

/// Checks the name of a member or a user, which also names a directory.
pub(super) fn name(text: &str) -> Result<String, NameError> {
    let name = text.trim();
    let is_valid = (1..=NAME_CHARS_MAX).contains(&name.chars().count())
        && !name.starts_with('.')
        && name.chars().all(|c| c.is_alphanumeric() || "-_.:@".contains(c));
    if is_valid { Ok(name.to_owned()) } else { Err(NameError::Name(text.to_owned())) }
}

/// Returns the canonical form of the host in `text`, which may have a scheme and a port.
fn host(text: &str) -> Result<String, NameError> {
    let address = text.split_once("://").map_or(text, |(_, rest)| rest.trim_end_matches('/'));
    let host = match address.rsplit_once(':') {
        Some((host, port)) if port.parse::<u16>().is_ok() && (host.ends_with(']') || !host.contains(':')) => host,
        _ => address,
    };
    let literal = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
    // A certificate cannot contain the zone of a link-local address.
    if let Ok(ip) = literal.split_once('%').map_or(literal, |(ip, _)| ip).parse::<IpAddr>() {
        return if ip.is_unspecified() { Err(NameError::Unspecified(ip)) } else { Ok(ip.to_canonical().to_string()) };
    }
    let host = host.strip_suffix('.').unwrap_or(host);
    let is_label = |label: &str| {
        (1..=LABEL_BYTES_MAX).contains(&label.len())
            && !label.starts_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let is_mistyped_ip = host.rsplit('.').next().is_some_and(|last| last.bytes().all(|byte| byte.is_ascii_digit()));
    let is_name = host.len() <= HOST_BYTES_MAX && host.strip_prefix("*.").unwrap_or(host).split('.').all(is_label);
    if is_name && !is_mistyped_ip { Ok(host.to_ascii_lowercase()) } else { Err(NameError::Host(text.to_owned())) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Vec<Member>, NameError> {
        members(&line.split(' ').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn members_can_be_written_in_several_ways() {
        let expected = parse("a=10.0.0.1,a.example b=fe80::1").unwrap();
        assert_eq!(Vec::from_iter(&expected[0].hosts), ["10.0.0.1", "a.example"]);
        let initial_cluster = "a=https://10.0.0.1:2380,b=https://[fe80::1%25eth0]:2380/,a=https://A.example.:2380";
        assert_eq!(parse(initial_cluster).unwrap(), expected);
        assert_eq!(parse("a,b c").unwrap(), parse("a=a b=b c=c").unwrap());
        assert!(parse("a=*.example").unwrap()[0].hosts.contains("*.example"));
    }

    #[test]
    fn addresses_and_named_members_cannot_be_users() {
        assert_eq!(Vec::from_iter(bare("localhost,10.0.0.1,::1,https://a,bob,m=b,c")), ["bob"]);
    }

    #[test]
    fn mistakes_are_rejected() {
        for wrong in "a= =b ..=b a/b=c a=b,,c a=10.0.0.256 a=10.0.0.0/8 a=b;c a=b.*.c a=é a=0.0.0.0 a=[::]:1".split(' ')
        {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
