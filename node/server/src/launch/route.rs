//! Finds this machine's address in the kernel's routing table.

use std::net::{IpAddr, Ipv4Addr};

/// Returns the IPv4 address of the interface that has the default route. (etcd: GetDefaultHost)
pub(super) fn default_host() -> Option<Ipv4Addr> {
    let routes = std::fs::read_to_string("/proc/net/route").ok()?;
    let interface = default_interface(&routes)?;
    if_addrs::get_if_addrs().ok()?.into_iter().find_map(|found| match found.ip() {
        IpAddr::V4(address) if found.name == interface => Some(address),
        _ => None,
    })
}

/// Finds the interface of the default route in `/proc/net/route`. If there are several, the last wins, as in etcd.
fn default_interface(routes: &str) -> Option<&str> {
    let found = routes.lines().skip(1).filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        // The destination and its mask.
        (fields.get(1) == Some(&"00000000") && fields.get(7) == Some(&"00000000")).then_some(fields[0])
    });
    found.last()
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
        assert_eq!(default_interface(&[header, default, local, half].concat()), Some("eth0"));
        assert_eq!(default_interface(&[header, local, half].concat()), None);
    }
}
