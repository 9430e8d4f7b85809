//! Finds this machine's address in the kernel's routing table.

use std::net::{IpAddr, Ipv4Addr};

use procfs_core::FromRead as _;
use procfs_core::net::RouteEntries;

/// Returns the IPv4 address of the interface that has the default route. (etcd: GetDefaultHost)
pub(super) fn default_host() -> Option<Ipv4Addr> {
    let interface = default_interface(RouteEntries::from_file("/proc/net/route").ok()?)?;
    if_addrs::get_if_addrs().ok()?.into_iter().find_map(|found| match found.ip() {
        IpAddr::V4(address) if found.name == interface => Some(address),
        _ => None,
    })
}

/// Finds the interface of the default route. If there are several, the last wins, as in etcd.
fn default_interface(routes: RouteEntries) -> Option<String> {
    let default = routes.0.into_iter().rfind(|route| route.destination.is_unspecified() && route.mask.is_unspecified());
    default.map(|route| route.iface)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_route_has_a_zero_destination_and_mask() {
        let header = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n";
        let local = "eth1\t0000A8C0\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0\n";
        let half = "tun0\t00000000\t00000000\t0001\t0\t0\t0\t00000080\t0\t0\t0\n";
        let default = "eth0\t00000000\t010011AC\t0003\t0\t0\t0\t00000000\t0\t0\t0\n";
        let find = |lines: &[&str]| default_interface(RouteEntries::from_read(lines.concat().as_bytes()).unwrap());
        assert_eq!(find(&[header, default, local, half]).as_deref(), Some("eth0"));
        assert_eq!(find(&[header, local, half]), None);
    }
}
