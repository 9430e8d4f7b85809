//! The last line that a starting member shows on a terminal: its endpoint, and a command to try.

use quorate_member::url::{Address, Url};

use crate::config::MemberConfig;

/// The URLs that `quoratectl` reaches without `--endpoints`.
const DEFAULT_URLS: [&str; 2] = ["http://localhost:2379", "http://127.0.0.1:2379"];

/// Returns the line for a member with this configuration.
pub(super) fn line(config: &MemberConfig) -> String {
    let Some((endpoint, is_secure)) = endpoint(config) else { return "Ready.".to_owned() };
    let mut command = "quoratectl".to_owned();
    if !DEFAULT_URLS.contains(&endpoint.as_str()) {
        command += &format!(" --endpoints={endpoint}");
    }
    let tls = &config.client_tls;
    if is_secure {
        command += if tls.self_signed.is_some() { " --insecure-skip-tls-verify" } else { " --cacert=FILE" };
        if tls.client_cert_auth || tls.files.trusted_ca.is_some() {
            command += " --cert=FILE --key=FILE";
        }
    }
    format!("Ready at {endpoint}. In another terminal, run: {command} status")
}

/// Returns a client URL of the member, and whether it needs TLS. An advertised URL is preferred, because a certificate
/// covers its name. It is not used if its port is not the member's, as with a default that the user has not changed.
fn endpoint(config: &MemberConfig) -> Option<(String, bool)> {
    let is_served = |url: &&Url| {
        config.listen_client_urls.iter().any(|listen| match (listen.address(), url.address()) {
            _ if listen.is_secure() != url.is_secure() => false,
            (Address::Tcp { port, .. }, Address::Tcp { port: advertised, .. }) => port == advertised,
            (listen, advertised) => listen == advertised,
        })
    };
    let url = config.advertise_client_urls.iter().find(is_served).or(config.listen_client_urls.first())?;
    let text = match url.address() {
        Address::Tcp { host, port } if ["", "0.0.0.0", "::"].contains(&host.as_str()) => {
            format!("{}://localhost:{port}", if url.is_secure() { "https" } else { "http" })
        }
        _ => url.to_string(),
    };
    Some((text, url.is_secure()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::CommandLine;

    fn command(listen: &str, advertise: &str, more: &[&str]) -> String {
        let urls = ["--listen-client-urls", listen, "--advertise-client-urls", advertise];
        let args: Vec<String> = urls.iter().chain(more).map(|&arg| arg.to_owned()).collect();
        let Ok(CommandLine::Serve(config)) = CommandLine::parse(&args, &[].into()) else { panic!("{args:?}") };
        line(&config).split_once("run: ").unwrap().1.to_owned()
    }

    #[test]
    fn the_command_reaches_the_member() {
        assert_eq!(command("http://localhost:2379", "http://localhost:2379", &[]), "quoratectl status");
        assert_eq!(command("http://0.0.0.0:1", "http://a:1", &[]), "quoratectl --endpoints=http://a:1 status");
        assert_eq!(command("http://0.0.0.0:1", "http://a:2", &[]), "quoratectl --endpoints=http://localhost:1 status");
        assert_eq!(
            command("https://0.0.0.0:1", "https://a:1", &["--auto-tls"]),
            "quoratectl --endpoints=https://a:1 --insecure-skip-tls-verify status"
        );
        assert_eq!(
            command("https://0.0.0.0:1", "https://a:1", &["--cert-file=c", "--key-file=k", "--trusted-ca-file=ca"]),
            "quoratectl --endpoints=https://a:1 --cacert=FILE --cert=FILE --key=FILE status"
        );
    }
}
