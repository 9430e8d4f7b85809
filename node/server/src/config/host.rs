//! The address that a member advertises when it listens on all addresses and nobody says where it is reached.

use std::net::{IpAddr, Ipv4Addr};

use quorate_member::url::{Address, Url};

/// URLs that a member listens on and those that it advertises for them.
pub(super) struct Advertised<'a> {
    pub(super) listen: &'a [Url],
    pub(super) urls: &'a mut Vec<Url>,
    /// What is advertised unless somebody says otherwise.
    pub(super) default: &'static str,
}

impl Advertised<'_> {
    /// The port that others reach at this machine's address: the member listens on all of them, and advertises the
    /// default.
    fn port(&self) -> Option<u16> {
        match self.listen.first()?.address() {
            Address::Tcp { host, port } if host == "0.0.0.0" => {
                matches!(self.urls.as_slice(), [only] if only.to_string() == self.default).then_some(*port)
            }
            _ => None,
        }
    }
}

/// Advertises this machine's address for `0.0.0.0`. Gives it if that changed anything, and an error if it should have.
/// (etcd: UpdateDefaultClusterFromName)
pub(super) fn advertise<const N: usize>(
    all: [Advertised<'_>; N],
    host: impl Fn() -> Option<Ipv4Addr>,
) -> Result<Option<Ipv4Addr>, String> {
    let mut used = None;
    for advertised in all {
        let Some(port) = advertised.port() else { continue };
        let failed = || format!("failed to detect default host: other machines do not reach {}", advertised.default);
        let host = host().ok_or_else(failed)?;
        *advertised.urls = vec![format!("http://{host}:{port}").parse().expect("a host and a port")];
        used = Some(host);
    }
    Ok(used)
}

/// This machine's address on the network that leads everywhere else. (etcd: GetDefaultHost)
pub(super) fn default_host() -> Option<Ipv4Addr> {
    let routes = std::fs::read_to_string("/proc/net/route").ok()?;
    let interface = default_interface(&routes)?;
    if_addrs::get_if_addrs().ok()?.into_iter().find_map(|found| match found.ip() {
        IpAddr::V4(address) if found.name == interface => Some(address),
        _ => None,
    })
}

/// The interface of the default route; the last one counts if there are several, as in etcd.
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
    fn the_default_route_leads_to_no_place_in_particular() {
        let header = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n";
        let local = "eth1\t0000A8C0\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0\n";
        let half = "tun0\t00000000\t00000000\t0001\t0\t0\t0\t00000080\t0\t0\t0\n";
        let default = "eth0\t00000000\t010011AC\t0003\t0\t0\t0\t00000000\t0\t0\t0\n";
        assert_eq!(default_interface(&[header, default, local, half].concat()), Some("eth0"));
        assert_eq!(default_interface(&[header, local, half].concat()), None);
    }

    #[test]
    fn only_the_default_is_replaced_and_only_for_all_addresses() {
        const DEFAULT: &str = "http://localhost:2379";
        let url = |text: &str| text.parse::<Url>().unwrap();
        let of = |listen: &str, advertised: &str, host| {
            let mut urls = vec![url(advertised)];
            let listen = [url(listen)];
            let used = advertise([Advertised { listen: &listen, urls: &mut urls, default: DEFAULT }], || host);
            used.map(|used| (used, urls[0].to_string()))
        };
        let host = Some(Ipv4Addr::new(192, 0, 2, 7));
        assert_eq!(of("https://0.0.0.0:1", DEFAULT, host), Ok((host, "http://192.0.2.7:1".to_owned())));
        assert!(of("http://0.0.0.0:1", DEFAULT, None).unwrap_err().starts_with("failed to detect default host"));
        for (listen, advertised) in [("http://0.0.0.0:1", "http://a:2379"), ("http://127.0.0.1:1", DEFAULT)] {
            assert_eq!(of(listen, advertised, host), Ok((None, advertised.to_owned())));
        }
    }
}
