//! Reads and validates the TLS flags of the client port and the peer port.

use std::path::{Path, PathBuf};

use quorate_etcd::config_error::ConfigError;
use quorate_member::url::{Address, Url};
use quorate_tls::{
    Acceptor, AllowedNames, CipherSuites, Connector, Files, Options, TlsError, TlsVersion, Trust, self_signed,
};

use super::MemberConfig;
use super::addresses::is_exposed;
use super::flags::Flags;

/// The TLS settings of the client port or the peer port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tls {
    /// The server certificate and key, and the trusted certificate authorities (CAs).
    pub files: Files,
    /// A separate certificate and key for outgoing connections, if they are set.
    pub client_files: Files,
    /// Whether clients must present a certificate. (etcd: `--client-cert-auth`)
    pub client_cert_auth: bool,
    /// TLS versions, cipher suites, allowed names and the certificate revocation list.
    pub options: Options,
    /// The settings for generating a self-signed certificate, if one is used. (etcd: `--auto-tls`)
    pub self_signed: Option<SelfSigned>,
    /// The port that these settings apply to: `client` or `peer`.
    pub endpoint: &'static str,
}

/// The settings for generating a self-signed certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SelfSigned {
    directory: PathBuf,
    hosts: Vec<String>,
    years: u64,
}

impl Tls {
    pub(super) fn of_clients(flags: &Flags, data_dir: &Path, urls: &[&[Url]]) -> Result<Self, ConfigError> {
        let allowed = allowed_names(flags.list("client-cert-allowed-cn"), flags.list("client-cert-allowed-hostname"))?;
        let self_signed = self_signed_flags(flags, "auto-tls", data_dir.join("fixtures/client"), urls)?;
        Self::new(flags, "", "client", allowed, self_signed)
    }

    pub(super) fn of_peers(flags: &Flags, data_dir: &Path, urls: &[Url]) -> Result<Self, ConfigError> {
        let allowed = allowed_names(flags.list("peer-cert-allowed-cn"), flags.list("peer-cert-allowed-hostname"))?;
        let self_signed = self_signed_flags(flags, "peer-auto-tls", data_dir.join("fixtures/peer"), &[urls])?;
        let mut this = Self::new(flags, "peer-", "peer", allowed, self_signed)?;
        this.options.is_for_peers = true;
        this.options.checks_address = !flags.bool("peer-skip-client-san-verification");
        Ok(this)
    }

    fn new(
        flags: &Flags,
        prefix: &str,
        endpoint: &'static str,
        allowed: AllowedNames,
        self_signed: Option<SelfSigned>,
    ) -> Result<Self, ConfigError> {
        let path = |flag: &str| Some(flags.text(flag)).filter(|path| !path.is_empty()).map(PathBuf::from);
        let file = |name: &str| path(&format!("{prefix}{name}"));
        let trusted_ca = file("trusted-ca-file");
        let files = Files { cert: file("cert-file"), key: file("key-file"), trusted_ca: trusted_ca.clone() };
        let client_files = Files { cert: file("client-cert-file"), key: file("client-key-file"), trusted_ca };
        if client_files.cert.is_some() != client_files.key.is_some() {
            let text = format!("--{prefix}client-cert-file and --{prefix}client-key-file must be set together");
            return Err(ConfigError::invalid(text));
        }
        let client_cert_auth = flags.bool(&format!("{prefix}client-cert-auth"));
        let (min, max) = versions(flags)?;
        let suites = flags.list("cipher-suites");
        if min == TlsVersion::Tls13 && !suites.is_empty() {
            return Err(ConfigError::invalid("cipher suites cannot be configured when only TLS1.3 is enabled"));
        }
        let (cipher_suites, _) = CipherSuites::parse(&suites).map_err(ConfigError::invalid)?;
        if max == TlsVersion::Tls12 && !cipher_suites.allow_tls12() {
            let text = format!("none of --cipher-suites={} is supported by this server", flags.text("cipher-suites"));
            return Err(ConfigError::invalid(text));
        }
        let crl = path(&format!("{endpoint}-crl-file"));
        let options = Options { cipher_suites, allowed, crl, ..Options::versions(min, max) };
        let self_signed = self_signed.filter(|_| files.is_empty());
        Ok(Self { files, client_files, client_cert_auth, options, self_signed, endpoint })
    }

    /// Returns whether a TLS listener with these settings requires a valid client certificate.
    pub(crate) fn verifies_clients(&self) -> bool {
        self.self_signed.is_none() && (self.client_cert_auth || self.files.trusted_ca.is_some())
    }

    /// Returns whether no server certificate is configured.
    fn is_empty(&self) -> bool {
        self.files.is_empty() && self.self_signed.is_none()
    }

    /// Refuses a TLS URL if no certificate is configured. The message is etcd's.
    pub(super) fn check_client_urls(&self, urls: &[Url]) -> Result<(), ConfigError> {
        match urls.iter().find(|url| url.is_secure() && self.is_empty()) {
            Some(url) => Err(ConfigError::invalid(format!(
                "TLS key/cert (--cert-file, --key-file) must be provided for client url {url} with HTTPS scheme"
            ))),
            None => Ok(()),
        }
    }

    /// Refuses a TLS URL if no certificate is configured. The message is etcd's.
    pub(super) fn check_peer_urls(&self, urls: &[Url]) -> Result<(), ConfigError> {
        match urls.iter().find(|url| url.is_secure() && self.is_empty()) {
            Some(url) => {
                let address = url.address();
                let text = format!("cannot listen on TLS for {address}: KeyFile and CertFile are not presented");
                Err(ConfigError::invalid(text))
            }
            None => Ok(()),
        }
    }

    /// Builds the acceptor for incoming connections. Returns `None` if none of `urls` uses TLS.
    ///
    /// # Errors
    /// A certificate, key, CA or revocation file is unreadable or invalid.
    pub fn acceptor(&self, urls: &[Url]) -> Result<Option<Acceptor>, TlsError> {
        if !urls.iter().any(Url::is_secure) {
            return Ok(None);
        }
        // With a self-signed certificate there is no CA, so client certificates are not requested, as in etcd.
        let acceptor = match &self.self_signed {
            Some(it) => Acceptor::new(&it.files()?, false, self.options.clone()),
            None => Acceptor::new(&self.files, self.client_cert_auth, self.options.clone()),
        };
        acceptor.map(Some)
    }

    /// Builds the connector for outgoing connections. It does not use TLS if no files are configured and none of
    /// `urls` uses TLS.
    ///
    /// # Errors
    /// A certificate, key, CA or revocation file is unreadable or invalid.
    pub fn connector<'a>(&self, mut urls: impl Iterator<Item = &'a Url>) -> Result<Connector, TlsError> {
        if let Some(it) = &self.self_signed {
            return Connector::new(&it.files()?, Trust::Anyone, self.options.clone());
        }
        let files = if self.client_files.is_empty() { &self.files } else { &self.client_files };
        if files == &Files::default() && !urls.any(Url::is_secure) {
            return Ok(Connector::plain());
        }
        Connector::new(files, Trust::Verified, self.options.clone())
    }
}

impl SelfSigned {
    fn files(&self) -> Result<Files, TlsError> {
        self_signed(&self.directory, &self.hosts, self.years)
    }
}

fn versions(flags: &Flags) -> Result<(TlsVersion, TlsVersion), ConfigError> {
    let version = |name: &str, default: TlsVersion| match flags.text(name) {
        "" => Ok(default),
        text => TlsVersion::parse(text).ok_or_else(|| {
            ConfigError::invalid(format!("unexpected TLS version {text:?} (must be one of: TLS1.2, TLS1.3)"))
        }),
    };
    let (min, max) = (version("tls-min-version", TlsVersion::Tls12)?, version("tls-max-version", TlsVersion::Tls13)?);
    if min > max {
        let (min, max) = (flags.text("tls-min-version"), flags.text("tls-max-version"));
        return Err(ConfigError::invalid(format!("min version ({min}) is greater than max version ({max})")));
    }
    Ok((min, max))
}

fn allowed_names(common: Vec<String>, hosts: Vec<String>) -> Result<AllowedNames, ConfigError> {
    let list = |names: &[String]| names.iter().map(|name| format!("{name:?}")).collect::<Vec<_>>().join(" ");
    match (common.is_empty(), hosts.is_empty()) {
        (true, true) => Ok(AllowedNames::Any),
        (false, true) => Ok(AllowedNames::Common(common)),
        (true, false) => Ok(AllowedNames::Host(hosts)),
        (false, false) => Err(ConfigError::invalid(format!(
            "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[{}], hostnames=[{}])",
            list(&common),
            list(&hosts)
        ))),
    }
}

fn self_signed_flags(
    flags: &Flags,
    flag: &str,
    directory: PathBuf,
    urls: &[&[Url]],
) -> Result<Option<SelfSigned>, ConfigError> {
    let years = flags.uint("self-signed-cert-validity");
    if !flags.bool(flag) {
        return Ok(None);
    }
    if years == 0 {
        return Err(ConfigError::invalid("selfSignedCertValidity is invalid,it should be greater than 0"));
    }
    let host = |url: &Url| match url.address() {
        Address::Tcp { host, .. } => host.clone(),
        Address::Unix(_) => "localhost".to_owned(), // Members verify this name on a Unix socket.
    };
    let hosts = urls.iter().flat_map(|urls| *urls).map(host).collect();
    Ok(Some(SelfSigned { directory, hosts, years }))
}

/// The client port or the peer port.
struct Side<'a> {
    tls: &'a Tls,
    /// The beginning of the names of its flags.
    prefix: &'static str,
    /// The URLs that serve data. Metrics URLs are not among them, because probes cannot present a certificate.
    urls: Vec<&'a Url>,
    has_secure_metrics: bool,
}

impl<'a> Side<'a> {
    fn both(config: &'a MemberConfig) -> [Self; 2] {
        let urls = config.listen_client_urls.iter().chain(&config.listen_client_http_urls).collect();
        let has_secure_metrics = config.listen_metrics_urls.iter().any(Url::is_secure);
        let clients = Self { tls: &config.client_tls, prefix: "", urls, has_secure_metrics };
        let urls = config.listen_peer_urls.iter().collect();
        [clients, Self { tls: &config.peer_tls, prefix: "peer-", urls, has_secure_metrics: false }]
    }

    fn in_use(config: &'a MemberConfig) -> Vec<Self> {
        Self::both(config).into_iter().filter(|side| !side.is_unused_peer_port()).collect()
    }

    fn has_secure_url(&self) -> bool {
        self.urls.iter().any(|url| url.is_secure())
    }

    /// Returns whether this is the peer port of a member that no other machine can reach, and that uses no TLS.
    fn is_unused_peer_port(&self) -> bool {
        self.tls.options.is_for_peers && !self.urls.iter().any(|url| url.is_secure() || is_exposed(url))
    }

    /// Returns the reason why the certificates of the other side would not be checked as the flags ask, if there is one.
    fn unverified(&self) -> Option<String> {
        let Self { tls: Tls { files, options, endpoint, .. }, prefix, .. } = self;
        if files.trusted_ca.is_some() {
            return self.tls.self_signed.is_some().then(|| {
                format!(
                    "--{prefix}auto-tls verifies no certificates, so --{prefix}trusted-ca-file would be ignored: remove \
                     it, or use --{prefix}cert-file and --{prefix}key-file instead"
                )
            });
        }
        let flag = match options.allowed {
            _ if self.tls.client_cert_auth => format!("{prefix}client-cert-auth"),
            _ if options.crl.is_some() => format!("{endpoint}-crl-file"),
            AllowedNames::Common(_) => format!("{endpoint}-cert-allowed-cn"),
            AllowedNames::Host(_) => format!("{endpoint}-cert-allowed-hostname"),
            AllowedNames::Any => return None,
        };
        Some(match self.tls.self_signed {
            Some(_) => format!(
                "--{prefix}auto-tls verifies no certificates: remove --{flag}, or use --{prefix}cert-file, \
                 --{prefix}key-file and --{prefix}trusted-ca-file instead"
            ),
            None => {
                format!("--{flag} needs --{prefix}trusted-ca-file, with the CAs that sign the {endpoint} certificates")
            }
        })
    }

    /// Returns the reason why a URL without TLS defeats the flags, if one does.
    fn unencrypted(&self) -> Option<String> {
        let Self { tls, prefix, .. } = self;
        if tls.verifies_clients() {
            // Beside a URL with TLS, one for this machine alone is a deliberate exception.
            let url = self.urls.iter().find(|url| !self.has_secure_url() || is_exposed(url))?;
            return Some(format!("--{prefix}trusted-ca-file requires certificates, but {url} would serve anybody"));
        }
        let flag = if tls.self_signed.is_some() { "auto-tls" } else { "cert-file" };
        let is_unused = !tls.is_empty() && !self.has_secure_url() && !self.has_secure_metrics;
        self.exposed_url()
            .filter(|_| is_unused)
            .map(|url| format!("--{prefix}{flag} is set, but {url} would not use TLS"))
    }

    fn exposed_url(&self) -> Option<&Url> {
        self.urls.iter().copied().find(|url| is_exposed(url))
    }

    /// Returns the refusal of this side's URLs for `reason`.
    fn refuse_urls(&self, reason: &str) -> ConfigError {
        let prefix = self.prefix;
        let files = if self.tls.is_empty() {
            format!(" with --{prefix}cert-file and --{prefix}key-file")
        } else {
            String::new()
        };
        ConfigError::invalid(format!(
            "{reason}: listen on https URLs{files}, or pass --allow-plaintext-urls if you mean it"
        ))
    }
}

/// Refuses TLS flags that would not protect the member.
pub(super) fn check(config: &MemberConfig, flags: &Flags) -> Result<(), ConfigError> {
    if let Some(reason) = Side::in_use(config).iter().find_map(Side::unverified) {
        return Err(ConfigError::invalid(reason));
    }
    if flags.bool("allow-plaintext-urls") { Ok(()) } else { check_urls(config) }
}

/// Refuses a URL without TLS that defeats a TLS flag.
pub(super) fn check_urls(config: &MemberConfig) -> Result<(), ConfigError> {
    let sides = Side::in_use(config);
    let has_tls = sides.iter().any(|side| side.has_secure_url() || side.has_secure_metrics);
    for side in &sides {
        if let Some(reason) = side.unencrypted() {
            return Err(side.refuse_urls(&reason));
        }
        if !has_tls && side.tls.options.min == TlsVersion::Tls13 && side.exposed_url().is_some() {
            return Err(side.refuse_urls("--tls-min-version is set, but no URL uses TLS"));
        }
    }
    Ok(())
}

/// Returns warnings about TLS flags that have no effect in this configuration.
pub(super) fn warnings(config: &MemberConfig, flags: &Flags) -> Vec<String> {
    let mut warnings = Vec::new();
    for Side { tls, prefix, urls, .. } in Side::both(config) {
        for url in urls.iter().filter(|url| !url.is_secure()) {
            if !tls.files.is_empty() {
                warnings.push(format!("key and cert files are present and ignored because {url} is not an https URL"));
            }
            if tls.client_cert_auth {
                warnings.push(format!("--{prefix}client-cert-auth is ignored because {url} is not an https URL"));
            }
        }
    }
    for (flag, tls) in [("auto-tls", &config.client_tls), ("peer-auto-tls", &config.peer_tls)] {
        if flags.bool(flag) && tls.self_signed.is_none() {
            warnings.push(format!("--{flag} is ignored because certificate files are set"));
        }
    }
    if let Ok((_, missing)) = CipherSuites::parse(&flags.list("cipher-suites"))
        && !missing.is_empty()
    {
        warnings.push(format!("ignoring unsupported cipher suites: {}", missing.join(", ")));
    }
    warnings
}
