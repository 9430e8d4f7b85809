//! Decides which context a command uses, and combines its settings with flags and variables.

use std::collections::BTreeMap;

use super::ContextError;
use super::file::{self, Settings};
use super::store::Store;
use crate::client::address;
use crate::failure::{Failure, Result};
use crate::flags::Args;
use crate::global::{CONTEXT_FLAG, variable_of};
use crate::password_command;

/// The variable that names the current context for one shell.
pub(crate) const VARIABLE: &str = "QUORATECTL_CONTEXT";

/// The part that contexts play in a command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Selection {
    #[default]
    None,
    /// The command uses the context with this name.
    Used(String),
    /// The current context has this name. It is not used, because flags or variables name other endpoints.
    Bypassed(String),
}

/// Returns the name of the variable in `vars` that chooses a cluster, if there is one.
pub(crate) fn endpoint_variable(vars: &BTreeMap<String, String>) -> Option<&'static str> {
    ["ETCDCTL_ENDPOINTS", "ETCDCTL_DISCOVERY_SRV"]
        .into_iter()
        .find(|name| vars.get(*name).is_some_and(|it| !it.is_empty()))
}

/// Returns the variables that apply to a command with the flags `args`.
///
/// If the variables choose a cluster, `--context` replaces them all. Otherwise `--context staging del k` could delete
/// the key in the cluster that the shell was set up for.
pub(crate) fn applicable(args: &Args, vars: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let is_replaced = args.is_given(CONTEXT_FLAG.name)
        && !args.string(CONTEXT_FLAG.name).is_empty()
        && endpoint_variable(vars).is_some();
    if is_replaced { without_connection(vars) } else { vars.clone() }
}

/// Returns `vars` without the variables that describe a connection.
pub(crate) fn without_connection(vars: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let mut vars = vars.clone();
    for name in file::flags().map(variable_of).chain(["ETCDCTL_AUTH_JWT_TOKEN".to_owned()]) {
        vars.remove(&name);
    }
    vars
}

/// Returns the name of the context that `--context`, the variable or `context use` has chosen.
pub(crate) fn chosen(
    args: &Args,
    vars: &BTreeMap<String, String>,
) -> std::result::Result<Option<String>, ContextError> {
    if args.is_given(CONTEXT_FLAG.name) {
        return Ok(Some(args.string(CONTEXT_FLAG.name).to_owned()).filter(|name| !name.is_empty()));
    }
    match of_shell(vars) {
        Some(name) => Ok(Some(name.to_owned())),
        None => Store::find(vars).map_or(Ok(None), |store| store.current()),
    }
}

/// Returns the name in [`VARIABLE`].
fn of_shell(vars: &BTreeMap<String, String>) -> Option<&str> {
    vars.get(VARIABLE).map(|name| name.trim()).filter(|name| !name.is_empty())
}

/// Sets the flags that `args` lacks from the chosen context. The variables must have been applied to `args`.
pub(crate) fn apply(args: &mut Args, vars: &BTreeMap<String, String>) -> Result<Selection> {
    // A script that names its cluster must not get another cluster's TLS settings, or send it that cluster's password.
    let is_optional = !args.is_given(CONTEXT_FLAG.name) && names_cluster(args);
    let name = match chosen(args, vars) {
        Ok(Some(name)) => name,
        Err(error) if !is_optional => return Err(error.into()),
        Ok(None) | Err(_) => return Ok(Selection::None),
    };
    let loaded = Store::find(vars).and_then(|store| store.load(&name));
    if is_optional && !loaded.as_ref().is_ok_and(|settings| is_same_cluster(args, settings)) {
        // Either variable may be left over from earlier work, so neither can take precedence.
        if let Some(other) = endpoint_variable(vars).filter(|_| of_shell(vars).is_some()) {
            loaded?;
            return Err(Failure::bad_args(format!(
                "{VARIABLE} selects the context {name}, but {other} names other endpoints: unset one of the variables"
            )));
        }
        return Ok(Selection::Bypassed(name));
    }
    fill(args, &loaded?);
    Ok(Selection::Used(name))
}

fn names_cluster(args: &Args) -> bool {
    args.is_given("endpoints") || !args.string("discovery-srv").is_empty()
}

/// Whether the cluster that `args` names is certainly the one in `settings`.
fn is_same_cluster(args: &Args, settings: &Settings) -> bool {
    let setting = |key: &str| settings.get(key).map_or("", String::as_str);
    if !args.string("discovery-srv").is_empty() {
        return args.string("discovery-srv") == setting("discovery-srv");
    }
    // An endpoint without a scheme uses TLS as in `global::tls`.
    let is_set = |key: &str, value: bool| crate::go::parse_bool(setting(key)) == Ok(value);
    let is_secure = file::PATHS.iter().any(|key| settings.contains_key(key))
        || is_set("insecure-transport", false)
        || is_set("insecure-skip-tls-verify", true);
    let own = Vec::from_iter(setting("endpoints").split(',').filter_map(|it| address(it, is_secure).ok()));
    args.strings("endpoints").iter().all(|it| address(it, is_secure).is_ok_and(|it| own.contains(&it)))
}

fn fill(args: &mut Args, settings: &Settings) {
    let has_cluster = names_cluster(args);
    let has_token = !args.string("auth-jwt-token").is_empty();
    let is_other_user = args.is_given("user") && settings.get("user").is_none_or(|user| user != args.string("user"));
    for flag in file::flags() {
        let is_overridden = match flag.name {
            "endpoints" | "discovery-srv" => has_cluster,
            "user" => has_token,
            name if name == "password" || name == password_command::FLAG.name => has_token || is_other_user,
            _ => false,
        };
        if let Some(value) = settings.get(flag.name).filter(|_| !is_overridden && !args.is_given(flag.name)) {
            args.set(flag, value.clone()).expect("the value was checked when the file was parsed");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::global::{QUORATECTL_FLAGS, environment};

    /// Returns the selection and the connection flags for a command line. The current context is `prod`.
    fn select(line: &str, variables: &[(&str, &str)]) -> String {
        let directory = tempfile::tempdir().unwrap();
        let mut vars = BTreeMap::from_iter(variables.iter().map(|(name, it)| ((*name).to_owned(), (*it).to_owned())));
        vars.insert("HOME".to_owned(), directory.path().display().to_string());
        let store = Store::find(&vars).unwrap();
        let prod = [("endpoints", "https://a:1,b:1"), ("cacert", "/ca"), ("user", "ann"), ("password", "pw")];
        for (name, settings) in [("prod", &prod[..]), ("dns", &[("discovery-srv", "d")])] {
            store.update(name, &settings.iter().map(|(key, value)| (*key, (*value).to_owned())).collect()).unwrap();
        }
        store.set_current(Some("prod")).unwrap();
        let mut args = Args::parse(QUORATECTL_FLAGS, &Vec::from_iter(line.split_whitespace())).unwrap();
        let applicable = applicable(&args, &vars);
        environment(&mut args, &[], &applicable).unwrap();
        let selection = apply(&mut args, &vars).unwrap();
        let given = file::flags().filter(|flag| args.is_given(flag.name)).map(|flag| args.string(flag.name));
        format!("{selection:?} {}", Vec::from_iter(given).join(" ")).replace('"', "")
    }

    #[test]
    fn flags_and_variables_override_single_settings() {
        assert_eq!(select("", &[]), "Used(prod) /ca https://a:1,b:1 pw ann");
        assert_eq!(select("--cacert /x", &[("ETCDCTL_PASSWORD", "y")]), "Used(prod) /x https://a:1,b:1 y ann");
        assert_eq!(select("--context prod", &[("ETCDCTL_CACERT", "/x")]), "Used(prod) /x https://a:1,b:1 pw ann");
        assert_eq!(select("--context dns --endpoints c:1", &[]), "Used(dns) c:1");
        assert_eq!(select("", &[(VARIABLE, "dns")]), "Used(dns) d");
        assert_eq!(select("--context=", &[(VARIABLE, "dns")]), "None ");
    }

    #[test]
    fn a_password_goes_only_with_its_user() {
        assert_eq!(select("--user ann", &[]), "Used(prod) /ca https://a:1,b:1 pw ann");
        assert_eq!(select("--user ann:new", &[]), "Used(prod) /ca https://a:1,b:1 ann:new");
        assert_eq!(select("--user bob", &[]), "Used(prod) /ca https://a:1,b:1 bob");
        assert_eq!(select("--auth-jwt-token t", &[]), "Used(prod) /ca https://a:1,b:1");
    }

    #[test]
    fn the_current_context_applies_only_to_its_own_endpoints() {
        assert_eq!(select("--endpoints a:1,https://b:1/", &[]), "Used(prod) /ca a:1,https://b:1/ pw ann");
        for other in ["c:1", "a:1,c:1", "http://a:1"] {
            assert_eq!(select("", &[("ETCDCTL_ENDPOINTS", other)]), format!("Bypassed(prod) {other}"));
        }
        assert_eq!(select("--discovery-srv d", &[]), "Bypassed(prod) d");
        assert_eq!(select("--endpoints c:1", &[(VARIABLE, "missing")]), "Bypassed(missing) c:1");
        assert_eq!(select("--context prod --endpoints c:1", &[]), "Used(prod) /ca c:1 pw ann");
    }

    #[test]
    fn the_flag_replaces_the_variables_of_another_cluster() {
        let other = [("ETCDCTL_ENDPOINTS", "c:1"), ("ETCDCTL_CERT", "/c"), ("ETCDCTL_USER", "bob:x")];
        assert_eq!(select("--context prod", &other), "Used(prod) /ca https://a:1,b:1 pw ann");
    }
}
