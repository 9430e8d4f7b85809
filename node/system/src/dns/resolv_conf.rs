//! `/etc/resolv.conf`, read by the rules of Go's resolver, which etcd uses.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use crate::{address, bounded};

const PATH: &str = "/etc/resolv.conf";
/// The size limit of the file in MiB.
const MEBIBYTES_MAX: u32 = 1;
/// Name servers after this many are ignored. (resolv.conf(5))
const SERVERS_MAX: usize = 3;
const NDOTS_MAX: u32 = 15;
const PORT: u16 = 53;

/// Which name servers to query, for which names, and how.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ResolvConf {
    /// One to three name servers.
    pub(super) servers: Vec<SocketAddr>,
    /// The search domains, without trailing dots.
    pub(super) search: Vec<String>,
    /// A name with at least this many dots is tried as it is before the search domains, not after them.
    pub(super) ndots: u32,
    /// The time limit of one query.
    pub(super) timeout: Duration,
    /// How often each server is queried.
    pub(super) attempts: u32,
    /// Whether successive queries begin with different servers.
    pub(super) rotates: bool,
    /// Whether queries use TCP from the start.
    pub(super) uses_tcp: bool,
}

impl ResolvConf {
    /// Reads the system's file. A missing file is the same as an empty one.
    pub(super) fn read() -> io::Result<Self> {
        let bytes = match bounded::read(Path::new(PATH), MEBIBYTES_MAX) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(error) => return Err(io::Error::new(error.kind(), format!("read {PATH}: {error}"))),
        };
        // Comments may be in any encoding.
        Ok(Self::parse(&String::from_utf8_lossy(&bytes), &crate::platform::host_name()))
    }

    /// Parses the file's text. Other programs share the file, so lines that only they understand are skipped.
    pub(super) fn parse(text: &str, hostname: &str) -> Self {
        let mut conf = Self {
            servers: Vec::new(),
            search: Vec::new(),
            ndots: 1,
            timeout: Duration::from_secs(5),
            attempts: 2,
            rotates: false,
            uses_tcp: false,
        };
        for line in text.lines() {
            match line.split_ascii_whitespace().collect::<Vec<_>>().as_slice() {
                ["nameserver", address, ..] => conf.servers.extend(address::literal(address, PORT).unwrap_or_default()),
                ["domain", domain, ..] => conf.search = domains(&[domain]),
                ["search", list @ ..] => conf.search = domains(list),
                ["options", options @ ..] => options.iter().for_each(|option| conf.set_option(option)),
                _ => {}
            }
        }
        conf.servers.truncate(SERVERS_MAX);
        if conf.servers.is_empty() {
            conf.servers = vec![(Ipv4Addr::LOCALHOST, PORT).into(), (Ipv6Addr::LOCALHOST, PORT).into()];
        }
        if conf.search.is_empty()
            && let Some((_, domain)) = hostname.split_once('.')
        {
            conf.search = domains(&[domain]);
        }
        conf
    }

    fn set_option(&mut self, option: &str) {
        match (option, option.split_once(':')) {
            (_, Some(("ndots", value))) => self.ndots = leading_number(value).min(NDOTS_MAX),
            (_, Some(("timeout", value))) => self.timeout = Duration::from_secs(leading_number(value).max(1).into()),
            (_, Some(("attempts", value))) => self.attempts = leading_number(value).max(1),
            ("rotate", _) => self.rotates = true,
            ("use-vc" | "usevc" | "tcp", _) => self.uses_tcp = true,
            _ => {}
        }
    }

    /// The full names to try for `name`, in order and without trailing dots. A `name` that ends with a dot is already full.
    pub(super) fn candidates(&self, name: &str) -> Vec<String> {
        if let Some(full) = name.strip_suffix('.') {
            return vec![full.to_owned()];
        }
        let mut names: Vec<String> = self.search.iter().map(|domain| format!("{name}.{domain}")).collect();
        let has_enough_dots = name.matches('.').count() >= self.ndots as usize;
        names.insert(if has_enough_dots { 0 } else { names.len() }, name.to_owned());
        names
    }
}

/// Removes trailing dots, and with them the root domain, which systemd-resolved writes as `search .`.
fn domains(list: &[&str]) -> Vec<String> {
    let domains = list.iter().map(|domain| domain.strip_suffix('.').unwrap_or(domain));
    domains.filter(|domain| !domain.is_empty()).map(str::to_owned).collect()
}

/// The number that `text` begins with, or 0. Go and glibc both read options this way.
fn leading_number(text: &str) -> u32 {
    let digits = text.chars().map_while(|digit| digit.to_digit(10));
    digits.fold(0, |number: u32, digit| number.saturating_mul(10).saturating_add(digit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_three_valid_name_servers_count() {
        let servers = |text: &str| -> Vec<String> {
            ResolvConf::parse(text, "").servers.iter().map(SocketAddr::to_string).collect()
        };
        let text = "# nameserver 10.0.0.9\n;nameserver 10.0.0.8\nnameserver10.0.0.7\nnameserver\nnameserver ?\n  \
                    nameserver 10.0.0.1 # ours\r\nnameserver\t::1\nnameserver fe80::1%7\nnameserver 10.0.0.4";
        assert_eq!(servers(text), ["10.0.0.1:53", "[::1]:53", "[fe80::1%7]:53"]);
        assert_eq!(servers(""), ["127.0.0.1:53", "[::1]:53"]);
    }

    #[test]
    fn ndots_decides_whether_search_domains_come_first() {
        let cases: [(&str, &str, &[&str]); 8] = [
            ("search x y.", "a.b", &["a.b", "a.b.x", "a.b.y"]),
            ("search x y\noptions ndots:2", "a.b", &["a.b.x", "a.b.y", "a.b"]),
            ("search x\noptions ndots:5", "a.b.", &["a.b"]),
            ("search x\noptions ndots:0", "a", &["a", "a.x"]),
            ("search x\ndomain y z", "a", &["a.y", "a"]),
            ("domain y\nsearch . x", "a", &["a.x", "a"]),
            ("search .", "a", &["a.of.host", "a"]),
            ("", "a", &["a.of.host", "a"]),
        ];
        for (text, name, expected) in cases {
            assert_eq!(ResolvConf::parse(text, "name.of.host").candidates(name), expected, "{text:?}");
        }
    }

    #[test]
    fn options_accumulate_and_are_clamped() {
        let options = |text: &str| {
            let conf = ResolvConf::parse(text, "");
            (conf.ndots, conf.timeout.as_secs(), conf.attempts, conf.rotates, conf.uses_tcp)
        };
        assert_eq!(options("options edns0 trust-ad"), (1, 5, 2, false, false));
        assert_eq!(options("options ndots:3 rotate\noptions timeout:2s attempts:4 use-vc"), (3, 2, 4, true, true));
        assert_eq!(options("options ndots:99999999999 timeout:0 attempts:-1"), (15, 1, 1, false, false));
    }
}
