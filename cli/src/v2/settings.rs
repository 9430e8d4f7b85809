//! The connection settings that the v2 global flags and their environment variables produce.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::client::Config;
use crate::contexts::parent::Parent;
use crate::contexts::selection;
use crate::failure::{self, Failure, Result};
use crate::flags::Args;
use crate::global::{GLOBAL_FLAGS, config, variable_of};
use crate::tool::Tool;
use crate::{go, prompt};

const DEFAULT_ENDPOINTS: &str = "http://127.0.0.1:2379,http://127.0.0.1:4001";

/// If one of these variables is set, the default endpoint is that of v3, which then uses TLS.
const V3_TLS_VARIABLES: [&str; 4] =
    ["ETCDCTL_CACERT", "ETCDCTL_CERT", "ETCDCTL_INSECURE_SKIP_TLS_VERIFY", "ETCDCTL_INSECURE_TRANSPORT"];

/// The settings of a v2 client.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    /// The endpoints, the TLS settings and the response size limit.
    pub(super) config: Config,
    /// `name:password` for HTTP Basic authentication.
    pub(super) credentials: Option<String>,
    /// The timeout for one endpoint to accept the connection and send the response headers.
    pub(super) header_timeout: Duration,
    /// The timeout for one request on all endpoints.
    pub(super) total_timeout: Duration,
    /// Whether requests are logged to stderr.
    pub(super) debug: bool,
    /// The cluster for the children of `exec-watch`.
    pub(super) for_children: Parent,
}

/// Builds the settings. A flag takes precedence over its variable.
///
/// The TLS settings default to the variables of v3, such as `ETCDCTL_CACERT`. Otherwise a script that sets them could
/// not reach the server to find out that its command must run as v3. For the same reason, a line that
/// `works_in_v3` accepts SRV records without TLS by default, as v3 does.
pub(super) fn read(tool: Tool, flags: &Args, vars: &BTreeMap<String, String>, works_in_v3: bool) -> Result<Settings> {
    let variable = |name: &str| vars.get(name).map(String::as_str).filter(|value| !value.is_empty());
    let setting = |name: &str| {
        let flag = super::global::GLOBAL_FLAGS.iter().find(|flag| flag.name == name)?;
        Some(flags.string(name)).filter(|value| !value.is_empty()).or_else(|| variable(&variable_of(flag)))
    };
    let may_inherit = tool == Tool::Quoratectl
        && ["discovery-srv", "endpoints", "endpoint", "peers"].into_iter().find_map(setting).is_none();
    let parent = if may_inherit { Parent::find(vars)? } else { None };
    if let Some(parent) = &parent {
        selection::check_parent(parent, vars)?;
    }
    if may_inherit && let Ok(Some(name)) = selection::chosen(&Args::default(), vars) {
        return Err(Failure::bad_args(format!(
            "Error: the commands of ETCDCTL_API=2 cannot use the context {name}: pass --endpoints, or unset ETCDCTL_API"
        )));
    }
    let default_endpoints = V3_TLS_VARIABLES.iter().all(|name| variable(name).is_none()).then_some(DEFAULT_ENDPOINTS);
    let mut v3 = Args::parse(GLOBAL_FLAGS, &[""; 0]).map_err(Failure::error)?;
    for flag in GLOBAL_FLAGS {
        let inherited = variable(&variable_of(flag));
        let inherited_bool = inherited.map(str::trim).filter(|value| go::parse_bool(value).is_ok());
        let value = match flag.name {
            "cacert" => setting("ca-file").or(inherited),
            "cert" => setting("cert-file").or(inherited),
            "key" => setting("key-file").or(inherited),
            "command-timeout" if works_in_v3 => inherited.map(str::trim).filter(|value| !value.is_empty()),
            "discovery-srv" => setting("discovery-srv"),
            "discovery-srv-name" => inherited,
            "endpoints" => ["endpoints", "endpoint", "peers"].into_iter().find_map(setting),
            "insecure-discovery" if flags.bool("insecure-discovery") => Some("true"),
            "insecure-discovery" => inherited_bool.or(Some(if works_in_v3 { "true" } else { "false" })),
            "insecure-skip-tls-verify" | "insecure-transport" => inherited_bool,
            _ => None,
        };
        let of_parent = parent.as_ref().and_then(|parent| parent.get(flag.name));
        if let Some(value) = value.or(of_parent).or(default_endpoints.filter(|_| flag.name == "endpoints")) {
            v3.set(flag, value.to_owned()).map_err(Failure::error)?;
        }
    }
    let config = config(tool, &v3).map_err(|failure| Failure { kind: failure::Kind::Error, ..failure })?;
    let credentials = match setting("username") {
        Some(name) if !name.contains(':') => Some(format!("{name}:{}", prompt::password("Password: ")?)),
        both => both.filter(|both| !both.starts_with(':')).map(str::to_owned),
    };
    Ok(Settings {
        config,
        credentials,
        // 0 is no limit.
        header_timeout: Some(flags.duration("timeout")).filter(|limit| !limit.is_zero()).unwrap_or(Duration::MAX),
        total_timeout: flags.duration("total-timeout"),
        debug: flags.bool("debug"),
        for_children: Parent::new(&v3, None, vars),
    })
}
