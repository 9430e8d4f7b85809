//! Chooses the address to advertise when a member listens on `0.0.0.0` and its advertised URL is the default.

use std::net::Ipv4Addr;

use quorate_member::url::{Address, Url};

/// The listen URLs and the advertised URLs of the client port or the peer port.
pub(super) struct Advertised<'a> {
    pub(super) listen: &'a [Url],
    pub(super) urls: &'a mut Vec<Url>,
    /// The default value of the flag for the advertised URLs.
    pub(super) default: &'static str,
}

/// The machine has no default route, or no IPv4 address on it. The field is the URL that remains advertised.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("failed to detect default host: advertising {0}, which other machines cannot reach")]
pub(super) struct NoDefaultHost(&'static str);

impl Advertised<'_> {
    /// Returns the listen port, if the member listens on `0.0.0.0` and advertises the default URL.
    fn port(&self) -> Option<u16> {
        match self.listen.first()?.address() {
            Address::Tcp { host, port } if host == "0.0.0.0" => {
                matches!(self.urls.as_slice(), [only] if only.to_string() == self.default).then_some(*port)
            }
            _ => None,
        }
    }
}

/// Replaces the default advertised URL of each `0.0.0.0` listener with the address from `host`. Returns that address
/// if it was used. (etcd: UpdateDefaultClusterFromName)
pub(super) fn advertise<const N: usize>(
    all: [Advertised<'_>; N],
    host: impl Fn() -> Option<Ipv4Addr>,
) -> Result<Option<Ipv4Addr>, NoDefaultHost> {
    let mut used = None;
    for advertised in all {
        let Some(port) = advertised.port() else { continue };
        let host = host().ok_or(NoDefaultHost(advertised.default))?;
        *advertised.urls = vec![format!("http://{host}:{port}").parse().expect("a host and a port")];
        used = Some(host);
    }
    Ok(used)
}

#[cfg(test)]
mod tests {
    use super::*;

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
        assert!(
            of("http://0.0.0.0:1", DEFAULT, None).unwrap_err().to_string().starts_with("failed to detect default host")
        );
        for (listen, advertised) in [("http://0.0.0.0:1", "http://a:2379"), ("http://127.0.0.1:1", DEFAULT)] {
            assert_eq!(of(listen, advertised, host), Ok((None, advertised.to_owned())));
        }
    }
}
