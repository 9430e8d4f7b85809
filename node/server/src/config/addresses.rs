//! Reads the URLs on which a member listens, and the URLs that it advertises.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use quorate_etcd::config_error::ConfigError;
use quorate_member::url::{Address, Url};

use super::flags::Flags;
use super::host::{self, Advertised};
use super::{DefaultHost, Tls};

/// Makes the default client URL use TLS if the flags give a certificate that no other URL uses. Returns a warning if it does.
///
// Differs from etcd, which ignores the certificate.
pub(super) fn default_to_https(flags: &mut Flags) -> Option<String> {
    const URL: &str = "https://localhost:2379";
    let has_secure = |name| flags.urls(name).iter().any(Url::is_secure);
    let has_certificate = flags.differs_from_default("cert-file") || flags.bool("auto-tls");
    let is_used = has_secure("listen-client-http-urls") || has_secure("listen-metrics-urls");
    let is_advertised = flags.is_set("advertise-client-urls");
    let wants_http = flags.bool("allow-plaintext-urls") || (is_advertised && !has_secure("advertise-client-urls"));
    if flags.is_set("listen-client-urls") || !has_certificate || is_used || wants_http {
        return None;
    }
    flags.set("listen-client-urls", URL).expect("the URL is valid");
    flags.copy_unless_set("listen-client-urls", "advertise-client-urls");
    Some(format!("listening for clients on {URL} instead of http, because a certificate is set"))
}

/// Returns whether other machines can connect to `url` without TLS.
pub(super) fn is_exposed(url: &Url) -> bool {
    let Address::Tcp { host, .. } = url.address() else { return false };
    !url.is_secure() && !is_loopback(host)
}

/// Returns whether only programs on this machine can connect to `host`.
pub(crate) fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// The URLs on which a member listens.
pub(super) struct Listening {
    pub(super) client_urls: Vec<Url>,
    pub(super) peer_urls: Vec<Url>,
    pub(super) http_urls: Vec<Url>,
    pub(super) metrics_urls: Vec<Url>,
}

impl Listening {
    pub(super) fn from_flags(flags: &Flags) -> Result<Self, ConfigError> {
        let client_urls = flags.urls("listen-client-urls");
        let peer_urls = flags.urls("listen-peer-urls");
        let (http_urls, metrics_urls) = (flags.urls("listen-client-http-urls"), flags.urls("listen-metrics-urls"));
        for url in [&client_urls, &peer_urls, &http_urls, &metrics_urls].into_iter().flatten() {
            url.check_bindable().map_err(ConfigError::invalid)?;
        }
        // As in etcd, a configuration file can omit the advertised URLs.
        if !flags.is_file && flags.is_set("listen-client-urls") && !flags.is_set("advertise-client-urls") {
            let text = "--advertise-client-urls is required when --listen-client-urls is set explicitly";
            return Err(ConfigError::invalid(text));
        }
        Ok(Self { client_urls, peer_urls, http_urls, metrics_urls })
    }

    /// Returns the TLS settings for clients and for peers. Fails if a secure URL has no certificate.
    pub(super) fn tls(&self, flags: &Flags, data_dir: &Path) -> Result<(Tls, Tls), ConfigError> {
        let client_tls = Tls::of_clients(flags, data_dir, &[&self.client_urls, &self.http_urls])?;
        let peer_tls = Tls::of_peers(flags, data_dir, &self.peer_urls)?;
        client_tls.check_client_urls(&self.client_urls)?;
        client_tls.check_client_urls(&self.http_urls)?;
        client_tls.check_client_urls(&self.metrics_urls).map_err(|_| {
            let text = "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url";
            ConfigError::invalid(format!("{text}: --listen-metrics-urls={}", flags.text("listen-metrics-urls")))
        })?;
        peer_tls.check_peer_urls(&self.peer_urls)?;
        Ok((client_tls, peer_tls))
    }
}

/// The URLs that a member advertises.
pub(super) struct Advertising {
    pub(super) client_urls: Vec<Url>,
    pub(super) peer_urls: Vec<Url>,
    /// This machine's address, if it has replaced the host of a default URL.
    pub(super) default_host: Option<Ipv4Addr>,
}

impl Advertising {
    pub(super) fn from_flags(
        flags: &Flags,
        listening: &Listening,
        detect: DefaultHost,
        warnings: &mut Vec<String>,
    ) -> Self {
        let mut peer_urls = flags.urls("initial-advertise-peer-urls");
        let mut client_urls = flags.urls("advertise-client-urls");
        let peers = Advertised { listen: &listening.peer_urls, urls: &mut peer_urls, default: "http://localhost:2380" };
        let clients =
            Advertised { listen: &listening.client_urls, urls: &mut client_urls, default: "http://localhost:2379" };
        let default_host = host::advertise([peers, clients], detect).unwrap_or_else(|warning| {
            warnings.push(warning.to_string());
            None
        });
        Self { client_urls, peer_urls, default_host }
    }
}
