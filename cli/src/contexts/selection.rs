//! Decides which context a command uses, and combines its settings with flags and variables.

use std::collections::BTreeMap;

use super::ContextError;
use super::file::{self, Settings};
use super::parent::Parent;
use super::store::Store;
use crate::client::{address, uses_tls};
use crate::failure::{Failure, Result};
use crate::flags::Args;
use crate::global::{CONTEXT_FLAG, QUORATECTL_FLAGS, environment, is_secure, variable_of};
use crate::password_command;

/// The variable that names the current context for one shell.
pub(crate) const VARIABLE: &str = "QUORATECTL_CONTEXT";

/// The global flags that select a cluster.
pub(crate) const CLUSTER_FLAGS: [&str; 3] = ["endpoints", "discovery-srv", "discovery-srv-name"];

/// The flag with which the `kubernetes` commands select their cluster. They ignore the endpoints.
const DOMAIN_FLAG: &str = "domain";

/// Variables that seem to name endpoints, but have no effect on a v3 command.
const MISNAMED_ENDPOINTS: [&str; 4] =
    ["ETCDCTL_ENDPOINT", "ETCDCTL_PEERS", "QUORATECTL_ENDPOINT", "QUORATECTL_ENDPOINTS"];

/// Variables that seem to name a context, but have no effect.
const MISNAMED_CONTEXTS: [&str; 2] = ["ETCDCTL_CONTEXT", "QUORATE_CONTEXT"];

/// The variables that select a cluster.
const CLUSTER_VARIABLES: [&str; 3] = ["ETCDCTL_ENDPOINTS", "ETCDCTL_DISCOVERY_SRV", "ETCDCTL_DISCOVERY_SRV_NAME"];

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
    CLUSTER_VARIABLES.into_iter().find(|name| vars.get(*name).is_some_and(|it| !it.is_empty()))
}

/// Whether `vars` were set up for a particular cluster, even if the variable with its endpoints is misnamed.
pub(crate) fn has_cluster_variable(vars: &BTreeMap<String, String>) -> bool {
    let is_set = |name: &str| vars.get(name).is_some_and(|value| !value.trim().is_empty());
    endpoint_variable(vars).is_some() || MISNAMED_ENDPOINTS.into_iter().any(is_set)
}

/// Returns the variable that would keep commands on another cluster if `current` became the current context.
pub(crate) fn overriding_variable(
    vars: &BTreeMap<String, String>,
    current: Option<&str>,
) -> Result<Option<&'static str>> {
    if of_shell(vars).is_some_and(|name| current != Some(name)) {
        return Ok(Some(VARIABLE));
    }
    let Some((name, variable)) = current.zip(endpoint_variable(vars)) else { return Ok(None) };
    let settings = Store::find(vars)?.load(name)?;
    let mut selectors = vars.clone();
    selectors.retain(|name, _| CLUSTER_VARIABLES.contains(&name.as_str()));
    let mut args = Args::parse(QUORATECTL_FLAGS.iter(), &Vec::<&str>::new()).expect("an empty command line is valid");
    environment(&mut args, &[], &selectors)?;
    Ok((!is_same_cluster(&args, &settings)).then_some(variable))
}

/// Returns the variables that apply to a command with the flags `args`.
///
/// If the variables choose a cluster, `--context` replaces them all. Otherwise `--context staging del k` could delete
/// the key in the cluster that the shell was set up for.
pub(crate) fn applicable(args: &Args, vars: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let is_replaced =
        args.is_given(CONTEXT_FLAG.name) && !args.string(CONTEXT_FLAG.name).is_empty() && has_cluster_variable(vars);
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

/// Returns the name of the context that `--context`, the variable, a parent command or `context use` has chosen.
pub(crate) fn chosen(
    args: &Args,
    vars: &BTreeMap<String, String>,
) -> std::result::Result<Option<String>, ContextError> {
    if args.is_given(CONTEXT_FLAG.name) {
        return Ok(Some(args.string(CONTEXT_FLAG.name).to_owned()).filter(|name| !name.is_empty()));
    }
    if let Ok(Some(parent)) = Parent::find(vars)
        && !names_cluster(args)
    {
        return Ok(parent.context().map(str::to_owned));
    }
    match of_shell(vars) {
        Some(name) => Ok(Some(name.to_owned())),
        None => Store::find(vars).map_or(Ok(None), |store| store.current()),
    }
}

/// Returns the name in [`VARIABLE`].
pub(super) fn of_shell(vars: &BTreeMap<String, String>) -> Option<&str> {
    vars.get(VARIABLE).map(|name| name.trim()).filter(|name| !name.is_empty())
}

/// Sets the flags that `args` lacks from the chosen context. The variables must have been applied to `args`.
pub(crate) fn apply(args: &mut Args, vars: &BTreeMap<String, String>) -> Result<Selection> {
    let parent = if args.is_given(DOMAIN_FLAG) { None } else { Parent::find(vars)? };
    // These checks come first, because a parent's flags would look like the user's own choice.
    if !args.is_given(CONTEXT_FLAG.name) && !names_cluster(args) {
        if let Some(name) = chosen(args, vars)? {
            check_misnamed(vars, &name)?;
        }
        parent.as_ref().map_or(Ok(()), |parent| check_parent(parent, vars))?;
    }
    if let Some(parent) = parent {
        parent.fill(args)?;
    }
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
        if !names_address(args) {
            return Err(Failure::bad_args(format!(
                "--discovery-srv-name does not name the cluster of the context {name}: add --discovery-srv, or \
                 --context {name} to use its settings"
            )));
        }
        return Ok(Selection::Bypassed(name));
    }
    let settings = loaded?;
    fill(args, &settings);
    if leaves_tls(args, &settings) {
        return Err(Failure::bad_args(format!(
            "the user of the context {name} logs in over TLS, but an endpoint has no TLS: use https://, or pass \
             --context \"\" and --user"
        )));
    }
    Ok(Selection::Used(name))
}

/// Refuses to run a child of `lock` or `watch` that names no cluster, if its parent's cluster is not the current context's. A
/// script may mean either one, for example to copy each change from one to the other.
pub(crate) fn check_parent(parent: &Parent, vars: &BTreeMap<String, String>) -> Result<()> {
    let Ok(store) = Store::find(vars) else { return Ok(()) };
    let current = match of_shell(vars).or(parent.shell_context()) {
        Some(name) => Some(name.to_owned()),
        None => store.current()?,
    };
    let Some(current) = current.filter(|name| parent.context() != Some(name)) else { return Ok(()) };
    let mut args = Args::parse(QUORATECTL_FLAGS.iter(), &Vec::<&str>::new()).expect("an empty command line is valid");
    parent.fill(&mut args)?;
    if names_address(&args) && store.load(&current).is_ok_and(|settings| is_same_cluster(&args, &settings)) {
        return Ok(());
    }
    let for_parent = parent.context().map_or("the same --endpoints".to_owned(), |name| format!("--context {name}"));
    Err(Failure::bad_args(format!(
        "the \"lock\" or \"watch\" that has started this command uses another cluster than the current context: pass \
         {for_parent} for its cluster, or --context {current}"
    )))
}

/// Refuses a variable with which the user has tried to select a cluster other than the `chosen` context.
fn check_misnamed(vars: &BTreeMap<String, String>, chosen: &str) -> Result<()> {
    let value = |name: &str| vars.get(name).map(|value| value.trim()).filter(|value| !value.is_empty());
    let context = MISNAMED_CONTEXTS.into_iter().find(|it| value(it).is_some_and(|name| name != chosen));
    let endpoints = MISNAMED_ENDPOINTS.into_iter().find(|it| value(it).is_some());
    match context.zip(Some(VARIABLE)).or(endpoints.zip(Some("ETCDCTL_ENDPOINTS"))) {
        Some((wrong, right)) => Err(Failure::bad_args(format!(
            "{wrong} has no effect, so the command would use the context {chosen}: rename the variable to {right}, or \
             unset it"
        ))),
        None => Ok(()),
    }
}

fn names_cluster(args: &Args) -> bool {
    names_address(args) || args.is_given("discovery-srv-name")
}

/// Whether `args` are enough to find a cluster.
fn names_address(args: &Args) -> bool {
    args.is_given("endpoints")
        || args.is_given(DOMAIN_FLAG)
        || args.is_given("discovery-srv") && !args.string("discovery-srv").is_empty()
}

fn setting<'a>(settings: &'a Settings, key: &str) -> &'a str {
    settings.get(key).map_or("", String::as_str)
}

/// Whether the context reaches endpoints without a scheme over TLS, as [`is_secure`] decides for flags.
fn has_tls_settings(settings: &Settings) -> bool {
    let is_set = |key: &str, value: bool| crate::go::parse_bool(setting(settings, key)) == Ok(value);
    file::PATHS.iter().any(|key| settings.contains_key(key))
        || is_set("insecure-transport", false)
        || is_set("insecure-skip-tls-verify", true)
}

/// Whether the cluster that `args` names is certainly the one in `settings`.
fn is_same_cluster(args: &Args, settings: &Settings) -> bool {
    let is_equal = |key: &str| args.string(key) == setting(settings, key);
    let is_secure = has_tls_settings(settings);
    let own = Vec::from_iter(setting(settings, "endpoints").split(',').filter_map(|it| address(it, is_secure).ok()));
    if args.is_given(DOMAIN_FLAG) {
        let mut domains = own.iter().filter_map(|(url, _)| Some(url.host()?.split_once('.')?.1));
        domains.any(|domain| domain == args.string(DOMAIN_FLAG))
    } else if !args.string("discovery-srv").is_empty() {
        is_equal("discovery-srv") && is_equal("discovery-srv-name")
    } else if args.is_given("endpoints") {
        args.strings("endpoints").iter().all(|it| address(it, is_secure).is_ok_and(|it| own.contains(&it)))
    } else {
        is_equal("discovery-srv-name")
    }
}

/// Whether the context's user would log in without TLS, at an endpoint that a context with TLS does not list.
fn leaves_tls(args: &Args, settings: &Settings) -> bool {
    let has_tls = match settings.get("endpoints") {
        Some(own) => own.split(',').any(|endpoint| uses_tls(endpoint, has_tls_settings(settings))),
        None => has_tls_settings(settings),
    };
    let listed = Vec::from_iter(
        setting(settings, "endpoints").split(',').filter_map(|it| address(it, has_tls_settings(settings)).ok()),
    );
    let is_unsafe = |endpoint: &String| {
        address(endpoint, is_secure(args)).is_ok_and(|it| !listed.contains(&it)) && !uses_tls(endpoint, is_secure(args))
    };
    has_tls
        && settings.get("user").is_some_and(|user| user == args.string("user"))
        && args.is_given("endpoints")
        && args.strings("endpoints").iter().any(is_unsafe)
}

fn fill(args: &mut Args, settings: &Settings) {
    let has_address = names_address(args);
    let has_token = !args.string("auth-jwt-token").is_empty();
    let is_other_user = args.is_given("user") && settings.get("user").is_none_or(|user| user != args.string("user"));
    for flag in file::flags() {
        let is_overridden = match flag.name {
            "endpoints" | "discovery-srv" => has_address,
            "user" => has_token,
            name if name == "password" || name == password_command::FLAG.name => has_token || is_other_user,
            _ => false,
        };
        // An empty domain names no cluster, and would send the context's password to the default endpoint.
        let is_missing = !args.is_given(flag.name) || flag.name == "discovery-srv";
        if let Some(value) = settings.get(flag.name).filter(|_| !is_overridden && is_missing) {
            args.set(flag, value.clone()).expect("the value was checked when the file was parsed");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the selection and the connection flags for a command line. The current context is `prod`.
    fn select(line: &str, variables: &[(&str, &str)]) -> String {
        let directory = tempfile::tempdir().unwrap();
        let mut vars = BTreeMap::from_iter(variables.iter().map(|(name, it)| ((*name).to_owned(), (*it).to_owned())));
        vars.insert("HOME".to_owned(), directory.path().display().to_string());
        let store = Store::find(&vars).unwrap();
        let prod = [("endpoints", "https://a:1,b:1"), ("cacert", "/ca"), ("user", "ann"), ("password", "pw")];
        let named = [("discovery-srv", "d"), ("discovery-srv-name", "eu"), ("user", "ann")];
        let mixed = [("endpoints", "https://a:1,http://b:1"), ("user", "ann")];
        for (name, settings) in
            [("prod", &prod[..]), ("dns", &[("discovery-srv", "d")]), ("eu", &named), ("mix", &mixed)]
        {
            store.update(name, &settings.iter().map(|(key, value)| (*key, (*value).to_owned())).collect()).unwrap();
        }
        store.set_current(Some("prod")).unwrap();
        let domain = crate::flags::Flag::string(DOMAIN_FLAG, "", "");
        let mut args =
            Args::parse(QUORATECTL_FLAGS.iter().chain([&domain]), &Vec::from_iter(line.split_whitespace())).unwrap();
        let applicable = applicable(&args, &vars);
        environment(&mut args, &[], &applicable).unwrap();
        let selection = match apply(&mut args, &vars) {
            Ok(selection) => selection,
            Err(failure) => return failure.message.unwrap(),
        };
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
    fn every_way_to_select_another_cluster_excludes_the_context() {
        let eu = [(VARIABLE, "eu")];
        assert_eq!(select("--discovery-srv d --discovery-srv-name eu", &eu), "Used(eu) d eu ann");
        assert_eq!(select("--discovery-srv-name eu", &eu), "Used(eu) d eu ann");
        assert_eq!(select("--discovery-srv d --discovery-srv-name us", &eu), "Bypassed(eu) d us");
        assert_eq!(select("--discovery-srv d", &eu), "Bypassed(eu) d");
        assert_eq!(select("--context eu --discovery-srv d", &[]), "Used(eu) d eu ann");
        assert_eq!(select("--discovery-srv=", &eu), "Used(eu) d eu ann");
        assert_eq!(select("--context eu", &[("ETCDCTL_DISCOVERY_SRV_NAME", "us")]), "Used(eu) d eu ann");
        assert_eq!(select("--domain members.svc", &[]), "Bypassed(prod) ");
        for variables in [&eu[..], &[]] {
            assert!(select("--discovery-srv-name us", variables).contains("add --discovery-srv"));
        }
        for name in MISNAMED_ENDPOINTS.into_iter().chain(MISNAMED_CONTEXTS) {
            assert!(name.starts_with("ETCDCTL_") || crate::contexts::VARIABLES.contains(&name));
            let parent = (crate::contexts::parent::VARIABLE, r#"{"context":"dns"}"#);
            assert!(select("", &[parent, (name, "other")]).contains("would use the context dns"));
            assert!(select("", &[(name, "other")]).starts_with(&format!("{name} has no effect")));
            assert_eq!(select("--context dns", &[(name, "other")]), "Used(dns) d");
        }
    }

    #[test]
    fn a_misnamed_variable_is_ignored_without_a_current_context() {
        let directory = tempfile::tempdir().unwrap();
        for name in MISNAMED_ENDPOINTS.into_iter().chain(MISNAMED_CONTEXTS) {
            let vars = [("HOME", directory.path().to_str().unwrap()), (name, "other")];
            let vars = BTreeMap::from(vars.map(|(name, value)| (name.to_owned(), value.to_owned())));
            let mut args = Args::parse(QUORATECTL_FLAGS.iter(), &[""; 0]).unwrap();
            assert_eq!(apply(&mut args, &vars), Ok(Selection::None), "{name}");
        }
    }

    #[test]
    fn the_user_of_a_context_with_tls_never_logs_in_without_it() {
        assert!(select("--context mix --endpoints http://c:1", &[]).contains("has no TLS"));
        assert_eq!(select("--context mix --endpoints b:1", &[]), "Used(mix) b:1 ann");
        assert!(select("--context prod --endpoints http://a:1", &[]).contains("has no TLS"));
        assert_eq!(select("--context prod --endpoints http://a:1 --user bob", &[]), "Used(prod) /ca http://a:1 bob");
    }

    #[test]
    fn the_flag_replaces_the_variables_of_another_cluster() {
        let misnamed = [("ETCDCTL_ENDPOINT", "c:1"), ("ETCDCTL_USER", "bob:x")];
        assert_eq!(select("--context dns", &misnamed), "Used(dns) d");
        let other = [("ETCDCTL_ENDPOINTS", "c:1"), ("ETCDCTL_CERT", "/c"), ("ETCDCTL_USER", "bob:x")];
        assert_eq!(select("--context prod", &other), "Used(prod) /ca https://a:1,b:1 pw ann");
    }
}
