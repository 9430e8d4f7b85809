//! Checks whether the etcd members on this machine have room for their conversion. etcd does not report its free space.

use std::net::UdpSocket;
use std::path::PathBuf;

use quorate_member::url::{Address, Url};
use quorate_storage::conversion;
use quorate_storage::room::Room;
use quorate_system::net;
use serde_json::Value;

use crate::client::Config;
use crate::migration::{Disk, Member};
use crate::web;

/// Checks the disk of the etcd `member`, which serves HTTP at `url`. Without a `given` data directory, this works only if
/// the member runs on this machine, with an absolute `--data-dir` on its command line.
pub(super) async fn check(config: &Config, member: &Member, url: &str, given: Option<PathBuf>) -> Disk {
    let is_local = tokio::time::timeout(config.dial_timeout, is_local(member)).await.unwrap_or(false);
    let page = if is_local { web::get(config, url, "/debug/vars").await.ok() } else { None };
    let page: Value = page.and_then(|page| serde_json::from_str(&page.text).ok()).unwrap_or_default();
    let words: Vec<&str> = page["cmdline"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    // A path in a container may mean another directory here, so etcd must hold its lock.
    let found = || path_flag(&words, "data-dir").filter(|path| conversion::is_in_use(path));
    let Some(data_dir) = given.or_else(found) else { return Disk::Unchecked };
    let room = Room::at(&data_dir, path_flag(&words, "wal-dir").as_deref());
    room.shortage_for_conversion(member.bytes_in_use).map_or(Disk::Sufficient, Disk::Short)
}

/// Returns whether one of the member's peer URLs has an address of this machine.
async fn is_local(member: &Member) -> bool {
    for url in member.peer_urls.iter().filter_map(|url| url.parse::<Url>().ok()) {
        if let Address::Tcp { host, port } = url.address()
            && let Ok(addresses) = net::resolve(host, *port).await
            && addresses.iter().any(|address| UdpSocket::bind((address.ip(), 0)).is_ok())
        {
            return true;
        }
    }
    false
}

/// Returns the last value of the flag `name` in a command line, if it is an absolute path.
fn path_flag(words: &[&str], name: &str) -> Option<PathBuf> {
    let value = |at: usize| match words[at].strip_prefix('-')?.trim_start_matches('-').strip_prefix(name)? {
        "" => words.get(at + 1).copied(),
        rest => rest.strip_prefix('='),
    };
    (0..words.len()).rev().find_map(value).map(PathBuf::from).filter(|path| path.is_absolute())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_found_in_each_spelling_of_its_flag() {
        let find = |line: &str| path_flag(&Vec::from_iter(line.split(' ')), "data-dir");
        for line in ["etcd --data-dir=/a", "etcd -data-dir /a --name b", "etcd --data-dir /b --data-dir=/a"] {
            assert_eq!(find(line), Some("/a".into()), "{line}");
        }
        for line in ["etcd --data-dir", "etcd --data-dir=a", "etcd --data-dirs=/a", "etcd --name data-dir /a"] {
            assert_eq!(find(line), None, "{line}");
        }
    }
}
