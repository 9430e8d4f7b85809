//! Reads and validates the `--discovery-*` flags.

use std::path::PathBuf;

use quorate_etcd::config_error::ConfigError;
use quorate_tls::{Files, Trust};

use super::flags::Flags;
use crate::peer::discovery::{Discovery, Registry};

/// Returns the configured discovery method, or `None` if the members come from `--initial-cluster`.
pub(super) fn discovery(flags: &Flags) -> Result<Option<Discovery>, ConfigError> {
    let (domain, token) = (flags.text("discovery-srv"), flags.text("discovery-token"));
    let endpoints = flags.list("discovery-endpoints");
    let given = [
        flags.is_set("initial-cluster") && !flags.text("initial-cluster").is_empty(),
        !domain.is_empty(),
        !endpoints.is_empty(),
    ];
    if given.iter().filter(|it| **it).count() > 1 {
        return Err(ConfigError::invalid(
            "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"discovery-endpoints\" or \
             \"discovery-srv\"",
        ));
    }
    if token.is_empty() != endpoints.is_empty() {
        return Err(ConfigError::invalid("both --discovery-token and --discovery-endpoints must be set"));
    }
    if !domain.is_empty() {
        let suffix = flags.text("discovery-srv-name").to_owned();
        return Ok(Some(Discovery::Srv { domain: domain.to_owned(), suffix }));
    }
    if endpoints.is_empty() {
        return Ok(None);
    }
    if flags.text("initial-cluster-state") == "existing" {
        return Err(ConfigError::invalid("discovery URL should not be set when joining existing initial cluster"));
    }
    let file = |name: &str| Some(PathBuf::from(flags.text(name))).filter(|path| !path.as_os_str().is_empty());
    let files =
        Files { cert: file("discovery-cert"), key: file("discovery-key"), trusted_ca: file("discovery-cacert") };
    if endpoints.iter().any(|endpoint| endpoint.contains('@')) {
        return Err(ConfigError::invalid("--discovery-endpoints takes no credentials: pass them in --discovery-user"));
    }
    let is_secure = files != Files::default() || !flags.bool("discovery-insecure-transport");
    if let Some(endpoint) = endpoints.iter().find(|it| is_secure && it.to_ascii_lowercase().starts_with("http://")) {
        let text = format!("the discovery flags ask for TLS, but {endpoint} would not use it: use an https URL");
        return Err(ConfigError::invalid(text));
    }
    let user = flags.text("discovery-user");
    let user = match (user.split_once(':'), flags.text("discovery-password")) {
        _ if user.is_empty() => None,
        (Some((name, password)), "") => Some((name.to_owned(), password.to_owned())),
        (_, password) => Some((user.to_owned(), password.to_owned())),
    };
    Ok(Some(Discovery::Token(Registry {
        token: token.to_owned(),
        endpoints,
        dial_timeout: flags.duration("discovery-dial-timeout"),
        request_timeout: flags.duration("discovery-request-timeout"),
        keepalive_time: flags.duration("discovery-keepalive-time"),
        keepalive_timeout: flags.duration("discovery-keepalive-timeout"),
        is_secure,
        files,
        trust: if flags.bool("discovery-insecure-skip-tls-verify") { Trust::Anyone } else { Trust::Verified },
        user,
    })))
}
