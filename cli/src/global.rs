//! The global flags, their environment variables, and the client settings that they produce.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use quorate_system::dns::{Offer, offers};
use quorate_system::secrets::{redact, shown_value};
use quorate_tls::{Connector, Files, Options, TlsError, Trust};
use tokio::runtime::Handle;

use crate::client_config::{Config, has_user, is_plain_tcp, redacted};
use crate::failure::{Failure, Result};
use crate::flags::{Args, Flag, Kind};
use crate::json::{self, object};
use crate::tool::Tool;
use crate::{password_command, prompt, terminal};

/// The flags that every command accepts.
pub(crate) const GLOBAL_FLAGS: &[Flag] = &[
    Flag::string("auth-jwt-token", "", "JWT to authenticate with, instead of a user name and password"),
    Flag::string("cacert", "", "CA bundle file for verifying server certificates"),
    Flag::string("cert", "", "TLS client certificate file"),
    Flag::duration("command-timeout", "5s", "timeout for short-running commands"),
    Flag::bool("debug", "print debug logs to stderr"),
    Flag::duration("dial-timeout", "2s", "timeout for each connection attempt"),
    Flag::string("discovery-srv", "", "domain to query for SRV records that list the endpoints").or('d'),
    Flag::string("discovery-srv-name", "", "suffix of the service name for SRV discovery"),
    Flag::strings("endpoints", "127.0.0.1:2379", "comma-separated client endpoints of the cluster"),
    Flag::bool("hex", "show keys and values as hexadecimal escapes"),
    Flag::on("insecure-discovery", "accept SRV records for endpoints without TLS"),
    Flag::bool("insecure-skip-tls-verify", "skip verification of server certificates (insecure)"),
    Flag::on("insecure-transport", "connect without TLS, unless an endpoint's scheme or a TLS flag requires it"),
    Flag::duration("keepalive-time", "2s", "interval between keepalive pings (values below 10s are raised to 10s)"),
    Flag::duration("keepalive-timeout", "6s", "timeout for the response to a keepalive ping"),
    Flag::string("key", "", "TLS client private key file"),
    Flag::int("max-recv-bytes", "0", "maximum response size in bytes (0 means 2147483647)"),
    Flag::int("max-request-bytes", "0", "maximum request size in bytes (0 means 2 MiB)"),
    Flag::string("password", "", "password for authentication"),
    Flag::string("user", "", "name[:password] for authentication (prompts for the password if none is given)"),
    Flag::string("write-out", "simple", "output format: fields, json, protobuf, simple or table").or('w'),
];

/// The global flag that names a context. etcd's tools do not have it.
pub(crate) const CONTEXT_FLAG: Flag =
    Flag::string("context", "", "saved connection settings to use instead of the current context (\"\" uses none)");

/// The flags that every command of quoratectl accepts: etcdctl's, and `--context`.
pub(crate) const QUORATECTL_FLAGS: &[Flag] = &{
    let (mut flags, mut at) = ([CONTEXT_FLAG; GLOBAL_FLAGS.len() + 1], 0);
    while at < GLOBAL_FLAGS.len() {
        flags[at] = GLOBAL_FLAGS[at];
        at += 1;
    }
    flags
};

/// `--help`, which every command accepts.
pub(crate) const HELP_FLAG: Flag = Flag::bool("help", "show this help").or('h');

/// Variables that individual commands read, and that have no corresponding flag.
const OTHER_VARIABLES: [&str; 2] = ["ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END"];

/// Sets the global flags and the flags in `of_group` from their `ETCDCTL_*` variables. A malformed value is ignored
/// with a warning, except that it sets a boolean flag to `false`.
///
/// # Errors
/// Both a flag and its variable are set.
pub(crate) fn environment(args: &mut Args, of_group: &[Flag], vars: &BTreeMap<String, String>) -> Result<()> {
    for (variable, value) in vars.iter().filter(|(name, _)| name.starts_with("ETCDCTL_")) {
        let flag = GLOBAL_FLAGS.iter().chain(of_group).find(|flag| variable_of(flag) == *variable);
        let Some(flag) = flag else {
            let is_default_api = terminal::is_enabled() && variable == "ETCDCTL_API" && value.trim() == "3";
            if !is_default_api && !OTHER_VARIABLES.contains(&variable.as_str()) {
                log(
                    "warn",
                    "unrecognized environment variable",
                    &format!("{variable}={}", shown_value(variable, value)),
                );
            }
            continue;
        };
        if args.is_given(flag.name) && terminal::is_enabled() {
            let name = flag.name;
            return Err(Failure::error(format!(
                "both --{name} and {variable} are set: omit the flag, or unset the variable"
            )));
        }
        if args.is_given(flag.name) {
            let text = "conflicting environment variable is shadowed by corresponding command-line flag \
                        (either unset environment variable or disable flag))";
            log("fatal", text, variable);
            return Err(Failure::silent(1));
        }
        if value.is_empty() {
            continue;
        }
        // A file with Windows line ends leaves a carriage return after each value.
        let value = if matches!(flag.kind, Kind::String | Kind::Strings) { value } else { value.trim() };
        if args.set(flag, value.to_owned()).is_err() {
            log(
                "warn",
                "malformed environment variable is ignored",
                &format!("{variable}={}", shown_value(variable, value)),
            );
            if flag.kind == Kind::Bool {
                args.set(flag, "false".to_owned()).expect("it is a value of switches");
            }
        }
    }
    Ok(())
}

/// Returns the environment variable that sets `flag`.
pub(crate) fn variable_of(flag: &Flag) -> String {
    format!("ETCDCTL_{}", flag.name.to_uppercase().replace('-', "_"))
}

fn log(level: &str, text: &str, variable: &str) {
    if terminal::is_enabled() {
        eprintln!("Warning: {text}: {variable}");
        return;
    }
    let line = object! {
        level,
        ts: crate::logging::timestamp(),
        msg: text,
        #[serde(rename = "environment-variable")] variable,
    };
    eprintln!("{}", json::text(&line));
}

/// Prints each global flag as an environment variable assignment, for `--debug`.
fn show(args: &Args) {
    for flag in GLOBAL_FLAGS {
        let value = match (flag.name, flag.kind) {
            // Keep secrets out of logs.
            ("password" | "auth-jwt-token", _) if args.is_given(flag.name) => "********".to_owned(),
            ("user", _) => args.string("user").split(':').next().unwrap_or_default().to_owned(),
            (name, Kind::Strings) => {
                format!("[{}]", Vec::from_iter(args.strings(name).iter().map(|it| redacted(it))).join(","))
            }
            (name, _) => args.string(name).to_owned(),
        };
        eprintln!("{}={}", variable_of(flag), redact(&value));
    }
}

/// Builds the client settings from the global flags.
///
/// # Errors
/// The flags are invalid, a TLS file cannot be loaded, or SRV discovery fails.
pub(crate) fn config(tool: Tool, args: &Args) -> Result<Config> {
    config_asking(tool, args, &|| prompt::password("Password: "))
}

/// Builds the client settings as [`config`] does, and calls `ask` for a missing password.
pub(crate) fn config_asking(tool: Tool, args: &Args, ask: &dyn Fn() -> Result<String>) -> Result<Config> {
    if args.bool("debug") {
        show(args);
    }
    for (flag, text) in [
        ("cert", "empty string is passed to --cert option"),
        ("key", "empty string is passed to --key option"),
        ("cacert", "empty string is passed to --cacert option"),
    ] {
        if args.is_given(flag) && args.string(flag).is_empty() {
            return Err(Failure::bad_args(text));
        }
    }
    let endpoints = match args.string("discovery-srv") {
        "" => args.strings("endpoints"),
        // Block on the DNS lookup, because commands create their client synchronously.
        domain => tokio::task::block_in_place(|| Handle::current().block_on(discover(args, domain)))?,
    };
    if tool == Tool::Quoratectl {
        check_endpoints(args, &endpoints)?;
    }
    let (mut connector, is_secure) = tls(tool, args, &endpoints)?;
    if !args.bool("insecure-discovery") && !args.string("discovery-srv").is_empty() {
        connector = connector.expecting(args.string("discovery-srv"));
    }
    let size = |flag: &str, default: usize| match usize::try_from(args.int(flag)) {
        Ok(0) | Err(_) => default,
        Ok(bytes) => bytes,
    };
    Ok(Config {
        endpoints,
        // 0 is no limit.
        dial_timeout: Some(args.duration("dial-timeout")).filter(|limit| !limit.is_zero()).unwrap_or(Duration::MAX),
        command_timeout: Some(args.duration("command-timeout")),
        keepalive_time: args.duration("keepalive-time"),
        keepalive_timeout: args.duration("keepalive-timeout"),
        max_request_bytes: size("max-request-bytes", 2 << 20),
        max_recv_bytes: size("max-recv-bytes", i32::MAX as usize),
        user: user(args, ask)?,
        token: Some(args.string("auth-jwt-token").trim().to_owned()).filter(|token| !token.is_empty()),
        connector,
        is_secure,
    })
}

/// Refuses an endpoint that has a password, which errors would quote, or that has no TLS although a flag asks for it.
// Differs from etcd: etcdctl ignores the TLS flags for an `http://` endpoint.
fn check_endpoints(args: &Args, endpoints: &[String]) -> Result<()> {
    if let Some(endpoint) = endpoints.iter().find(|endpoint| has_user(endpoint)) {
        return Err(Failure::bad_args(format!(
            "the endpoint {} must not name a user: pass --user",
            redacted(endpoint)
        )));
    }
    let consent = if args.string("discovery-srv").is_empty() { "insecure-transport" } else { "insecure-discovery" };
    let has_consent = args.is_given(consent) && args.bool(consent);
    match endpoints.iter().find(|endpoint| is_plain_tcp(endpoint, true)) {
        Some(endpoint) if is_secure(args) && !has_consent => Err(Failure::bad_args(format!(
            "TLS is configured, but {endpoint} would get passwords and data in plain text: use https://, or allow that \
             with --{consent}"
        ))),
        _ => Ok(()),
    }
}

/// Looks up the endpoints in the SRV records of `domain`. With `--insecure-discovery=false`, it drops the endpoints
/// without TLS, and falls back to `--endpoints` if none remain. Without that flag, it drops them only if
/// credentials could otherwise leave TLS.
async fn discover(args: &Args, domain: &str) -> Result<Vec<String>> {
    let (mut endpoints, mut errors) = (Vec::new(), Vec::new());
    for Offer { scheme, records, .. } in offers("etcd-client", args.string("discovery-srv-name"), domain).await {
        match records {
            Ok(records) => {
                endpoints.extend(records.iter().map(|record| format!("{scheme}://{}:{}", record.host, record.port)));
            }
            Err(error) => errors.push(error.to_string()),
        }
    }
    if endpoints.is_empty() {
        return Err(Failure::error(format!("dns lookup errors: {}", errors.join(" and "))));
    }
    let has_credentials = ["user", "auth-jwt-token"].iter().any(|flag| !args.string(flag).is_empty());
    let has_secure_record = endpoints.iter().any(|endpoint| endpoint.starts_with("https://"));
    let protects_credentials =
        has_credentials && (is_secure(args) || has_secure_record) && !args.is_given("insecure-discovery");
    if protects_credentials && !has_secure_record {
        return Err(Failure::error(format!(
            "the SRV records of {domain} have no endpoint with TLS. To send the credentials in plain text, add \
             --insecure-discovery"
        )));
    }
    if protects_credentials || !args.bool("insecure-discovery") {
        endpoints.retain(|endpoint| {
            let is_secure = endpoint.starts_with("https://");
            if !is_secure {
                eprintln!("ignoring discovered insecure endpoint {endpoint:?}");
            }
            is_secure
        });
    }
    Ok(if endpoints.is_empty() { args.strings("endpoints") } else { endpoints })
}

/// Whether endpoints without a scheme use TLS. They do if any TLS flag is set.
pub(crate) fn is_secure(args: &Args) -> bool {
    ["cacert", "cert", "key"].iter().any(|flag| !args.string(flag).is_empty())
        || !args.bool("insecure-transport")
        || args.bool("insecure-skip-tls-verify")
}

/// Returns the connector, and whether endpoints without a scheme use TLS.
fn tls(tool: Tool, args: &Args, endpoints: &[String]) -> Result<(Connector, bool)> {
    let file = |flag: &str| Some(args.string(flag)).filter(|path| !path.is_empty()).map(PathBuf::from);
    let files = Files { cert: file("cert"), key: file("key"), trusted_ca: file("cacert") };
    let trust = match args.bool("insecure-skip-tls-verify") {
        true => Trust::Anyone,
        false => Trust::Verified,
    };
    let is_secure = is_secure(args);
    if !is_secure && !endpoints.iter().any(|it| it.starts_with("https://") || it.starts_with("unixs:")) {
        return Ok((Connector::plain(), false));
    }
    match Connector::new(&files, trust, Options::default()) {
        Ok(connector) => Ok((connector, is_secure)),
        // With an empty CA file, etcdctl trusts no server and exits as for a failed call.
        Err(error @ TlsError::Empty { .. }) if files.cert.is_none() => Err(Failure::error(tls_text(tool, error))),
        Err(error) => Err(Failure::bad_args(tls_text(tool, error))),
    }
}

/// The message for a TLS error. Under the name etcdctl it omits the file name, because scripts match etcdctl's
/// messages.
fn tls_text(tool: Tool, error: TlsError) -> String {
    match error {
        error if tool != Tool::Etcdctl => error.to_string(),
        TlsError::Mismatch { .. } => "tls: private key does not match public key".to_owned(),
        TlsError::Encrypted(_) => "tls: failed to parse private key".to_owned(),
        TlsError::Empty { what, .. } => format!("tls: failed to find any PEM data in {what} input"),
        TlsError::Unusable { error, .. } => error,
        error => error.to_string(),
    }
}

/// Returns the user name and password, and prompts for a missing password. Returns `None` if either is empty.
fn user(args: &Args, ask: &dyn Fn() -> Result<String>) -> Result<Option<(String, String)>> {
    let (user, password) = (args.string("user"), args.string("password"));
    let (name, password) = match user.split_once(':') {
        _ if user.is_empty() => return Ok(None),
        _ if !password.is_empty() => (user, password.to_owned()),
        Some((name, password)) => (name, password.to_owned()),
        None if args.is_given(password_command::FLAG.name) => {
            (user, password_command::password(args.string(password_command::FLAG.name))?)
        }
        None => (user, ask()?),
    };
    Ok(Some((name.to_owned(), password)).filter(|(name, password)| !name.is_empty() && !password.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(raw: &[&str], vars: &[(&str, &str)]) -> Result<Args> {
        let raw: Vec<String> = raw.iter().map(|w| (*w).to_owned()).collect();
        let mut args = Args::parse(GLOBAL_FLAGS, &raw).unwrap();
        let vars = vars.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        environment(&mut args, &[], &vars).map(|()| args)
    }

    #[test]
    fn variables_stand_for_flags_that_are_not_given() {
        let args = with(&["--hex"], &[("ETCDCTL_ENDPOINTS", "a:1,b:2"), ("ETCDCTL_API", "3")]).unwrap();
        assert_eq!(args.strings("endpoints"), ["a:1", "b:2"]);
        assert_eq!(config(Tool::Etcdctl, &args).unwrap().command_timeout, Some(Duration::from_secs(5)));
        assert_eq!(with(&["--endpoints", "a:1"], &[("ETCDCTL_ENDPOINTS", "b:2")]).unwrap_err(), Failure::silent(1));
        let args = with(&[], &[("ETCDCTL_DIAL_TIMEOUT", "x"), ("ETCDCTL_INSECURE_TRANSPORT", "x")]).unwrap();
        assert_eq!((args.string("dial-timeout"), args.bool("insecure-transport")), ("2s", false));
    }

    #[test]
    fn flags_that_cannot_be_satisfied_are_refused() {
        for raw in [&["--cert="][..], &["--cacert", "/no/such"], &["--cert", "f"]] {
            assert_eq!(config(Tool::Etcdctl, &with(raw, &[]).unwrap()).unwrap_err().code(), 128, "{raw:?}");
        }
    }

    #[test]
    fn plain_text_needs_consent_once_a_flag_asks_for_tls() {
        let check = |line: &str| {
            let args = with(&Vec::from_iter(line.split(' ')), &[]).unwrap();
            check_endpoints(&args, &args.strings("endpoints")).map_err(|failure| failure.message.unwrap())
        };
        for tls in ["--cacert=ca", "--cert=c", "--insecure-transport=false", "--insecure-skip-tls-verify"] {
            let refusal = check(&format!("{tls} --endpoints=https://a:1,HTTP://b:1")).unwrap_err();
            assert!(refusal.contains("HTTP://b:1") && refusal.ends_with("--insecure-transport"), "{refusal}");
            assert_eq!(check(&format!("{tls} --endpoints=https://a:1,b:1,unix://c")), Ok(()));
        }
        assert_eq!(check("--cacert=ca --endpoints=http://a:1 --insecure-transport"), Ok(()));
        assert_eq!(check("--endpoints=http://a:1"), Ok(()));
        assert!(!check("--endpoints=https://root:secret@a:1").unwrap_err().contains("secret"));
    }

    #[test]
    fn users_without_a_password_are_not_authenticated() {
        let user = |flag| config(Tool::Etcdctl, &with(&["--user", flag], &[]).unwrap()).unwrap().user;
        assert_eq!(user("root:pa:ss"), Some(("root".to_owned(), "pa:ss".to_owned())));
        assert_eq!((user("root:"), user(":pw")), (None, None));
    }
}
