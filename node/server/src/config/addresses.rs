//! Reads the URLs on which a member listens, and the URLs that it advertises.

use std::net::Ipv4Addr;
use std::path::Path;

use quorate_etcd::config_error::ConfigError;
use quorate_member::url::Url;

use super::flags::Flags;
use super::host::{self, Advertised};
use super::{DefaultHost, Tls};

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
