//! The flags that the user passes on to the members.

use std::collections::BTreeMap;

use quorate_archive::Location;
use quorate_etcd::pflag::Args;
use quorate_server::config::CommandLine;

use super::UsageError;

/// The flags on which `quorate dev` depends, or which cannot have the same value for all members.
const RESERVED: [&str; 19] = [
    "advertise-client-urls",
    "archive",
    "auto-tls",
    "cert-file",
    "client-cert-auth",
    "config-file",
    "data-dir",
    "enable-console",
    "enable-grpc-gateway",
    "force-new-cluster",
    "initial-advertise-peer-urls",
    "initial-cluster",
    "key-file",
    "listen-client-http-urls",
    "listen-client-urls",
    "listen-peer-urls",
    "name",
    "trusted-ca-file",
    "wal-dir",
];

/// Returns the members' arguments for `--archive` and `--member-flags`.
pub(super) fn parse(args: &Args) -> Result<Vec<String>, UsageError> {
    let mut flags = Vec::new();
    if args.is_given("archive") {
        // Each member has its own working directory.
        let archive = args.string("archive").parse::<Location>()?.absolute().map_err(UsageError::WorkingDirectory)?;
        flags.push(format!("--archive={archive}"));
    }
    if !args.is_given("member-flags") {
        return Ok(flags);
    }
    // The parser joins the values of a repeated flag with commas.
    for word in args.string("member-flags").replace(",-", " -").split_whitespace() {
        let name = word.trim_start_matches('-').split('=').next().unwrap_or_default();
        if word.starts_with('-') && RESERVED.contains(&name) {
            return Err(UsageError::MemberFlags(format!("'quorate dev' controls --{name} itself")));
        }
        flags.push(word.to_owned());
    }
    // Some flags are valid only together with the TLS flags that the members will get. No file is read here.
    let (is_mutual, mut checked) = (args.bool("client-cert-auth"), flags.clone());
    if is_mutual || args.bool("tls") {
        let urls =
            ["--listen-client-urls", "--advertise-client-urls"].map(|flag| format!("{flag}=https://127.0.0.1:1"));
        let files = ["--cert-file", "--key-file"].into_iter().chain(is_mutual.then_some("--trusted-ca-file"));
        checked.splice(..0, urls.into_iter().chain(files.map(|flag| format!("{flag}=file"))));
    }
    let reason = match CommandLine::parse(&checked, &BTreeMap::new()) {
        Ok(CommandLine::Serve(_)) => return Ok(flags),
        Ok(_) => "with --help, --version or --check-config, a member would not start".to_owned(),
        Err(error) => error.message,
    };
    Err(UsageError::MemberFlags(reason))
}
