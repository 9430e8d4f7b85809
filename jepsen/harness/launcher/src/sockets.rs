//! Finds the process that owns a loopback connection. On other systems than Linux, it finds none.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use procfs_core::net::TcpNetEntries;
use procfs_core::{ExplicitSystemInfo, FromReadSI as _};
#[cfg(target_os = "linux")]
use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink, socket_with};

/// Returns the inode of the socket that has connected port `from` to port `to`.
pub fn inode(from: u16, to: u16) -> Option<u32> {
    #[cfg(target_os = "linux")]
    if let Some(inode) = ask_kernel(from, to) {
        return Some(inode);
    }
    read_table(from, to)
}

/// Returns whether `process` owns the socket with this inode.
pub fn owns(process: u32, inode: u32) -> bool {
    let Ok(files) = fs::read_dir(format!("/proc/{process}/fd")) else { return false };
    let socket = format!("socket:[{inode}]");
    files.flatten().any(|entry| fs::read_link(entry.path()).is_ok_and(|target| target == Path::new(&socket)))
}

/// Looks up the inode with sock_diag(7), which not every kernel supports.
#[cfg(target_os = "linux")]
fn ask_kernel(from: u16, to: u16) -> Option<u32> {
    const SOCK_DIAG_BY_FAMILY: [u8; 2] = 20_u16.to_ne_bytes();
    const NLM_F_REQUEST: [u8; 2] = 1_u16.to_ne_bytes();
    const TCP_OVER_IPV4_IN_ANY_STATE: [u8; 8] = [2, 6, 0, 0, !0, !0, !0, !0];
    const LOOPBACK: [u8; 16] = (0x7f00_0001_u128 << 96).to_be_bytes();
    const INODE_OFFSET: usize = 84;
    let header = [&72_u32.to_ne_bytes()[..], &SOCK_DIAG_BY_FAMILY, &NLM_F_REQUEST, &[0; 8]].concat();
    // On any interface, and with any cookie.
    let id = [&from.to_be_bytes()[..], &to.to_be_bytes(), &LOOPBACK, &LOOPBACK, &[0; 4], &[!0; 8]].concat();
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let kernel = socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, Some(netlink::SOCK_DIAG)).ok()?;
    rustix::io::write(&kernel, &[&header[..], &TCP_OVER_IPV4_IN_ANY_STATE, &id].concat()).ok()?;
    let mut answer = [0; INODE_OFFSET + 4];
    rustix::io::read(&kernel, &mut answer).ok()?;
    answer.last_chunk().copied().filter(|_| answer[4..6] == SOCK_DIAG_BY_FAMILY).map(u32::from_ne_bytes)
}

/// Looks up the inode in `/proc`. The kernel scans its whole socket table for this, which is too slow for many clusters.
fn read_table(from: u16, to: u16) -> Option<u32> {
    // The table's parser uses only the byte order.
    let is_little_endian = cfg!(target_endian = "little");
    let system = ExplicitSystemInfo { boot_time_secs: 0, ticks_per_second: 0, page_size: 0, is_little_endian };
    let ends = [from, to].map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    let TcpNetEntries(sockets) = TcpNetEntries::from_file("/proc/net/tcp", &system).ok()?;
    sockets.iter().find(|socket| [socket.local_address, socket.remote_address] == ends)?.inode.try_into().ok()
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_connection_leads_to_its_socket_and_process() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let [from, to] = [stream.local_addr(), stream.peer_addr()].map(|address| address.unwrap().port());
        let found = inode(from, to).unwrap();
        assert_eq!(u64::from(found), rustix::fs::fstat(&stream).unwrap().st_ino);
        assert!(owns(std::process::id(), found) && !owns(std::os::unix::process::parent_id(), found));
        assert_eq!(read_table(from, to), Some(found));
        assert_eq!(inode(from, 1), None);
    }
}
