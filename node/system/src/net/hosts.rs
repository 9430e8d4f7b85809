//! Reads `/etc/hosts`. The C library reports only the first name of an address. Without `multi on` in `/etc/host.conf`,
//! it also reports only the first address of a name.

use std::fs::File;
use std::io::{BufRead, BufReader, Read as _};
use std::net::SocketAddr;

use crate::address::literal;

const PATH: &str = "/etc/hosts";
/// Beyond this offset, only the C library reads the file.
const BYTES_MAX: u64 = 64 << 20;

/// One name of one address.
pub(super) struct Entry {
    /// The address, with port 0.
    pub(super) address: SocketAddr,
    /// The name, without a trailing dot.
    pub(super) name: String,
}

/// Returns the entries in the order of the file. An unreadable file has none.
pub(super) fn entries() -> impl Iterator<Item = Entry> {
    File::open(PATH).into_iter().flat_map(|file| parse(BufReader::new(file.take(BYTES_MAX))))
}

/// Skips invalid lines, as all other programs that share the file do.
fn parse(file: impl BufRead) -> impl Iterator<Item = Entry> {
    file.split(b'\n').map_while(Result::ok).filter_map(|line| parse_line(&String::from_utf8_lossy(&line))).flatten()
}

fn parse_line(line: &str) -> Option<Vec<Entry>> {
    let mut words = line.split('#').next()?.split_ascii_whitespace();
    let address = literal(words.next()?, 0).ok()??;
    Some(words.map(|name| Entry { address, name: name.trim_end_matches('.').to_owned() }).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_on_a_valid_line_counts() {
        let text = b"# caf\xe9\n10.0.0.1\ta b.test. # c\r\n\nnonsense d\n10.0.0.2\n  fe80::1%lo a";
        let found: Vec<_> = parse(&text[..]).map(|entry| format!("{} {}", entry.address, entry.name)).collect();
        assert_eq!(found, ["10.0.0.1:0 a", "10.0.0.1:0 b.test", "[fe80::1%1]:0 a"]);
    }
}
