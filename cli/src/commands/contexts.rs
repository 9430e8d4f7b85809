//! `context set`, `use`, `list`, `show` and `delete`.

use std::path::Path;

use serde::Serialize;

use crate::client::address;
use crate::contexts::file::{self, Settings};
use crate::contexts::parent::{self, Parent};
use crate::contexts::store::{Store, absolute};
use crate::contexts::{ContextError, selection};
use crate::escape;
use crate::failure::{Failure, Result};
use crate::flags::{Flag, Kind};
use crate::json::{List, Map, object};
use crate::line::Context;
use crate::print::{Show, Style, Text, write_stdout};
use crate::{global, go, password_command, prompt};

pub(super) const SET_FLAGS: &[Flag] = &[
    Flag::bool("from-env", "also save the connection settings in ETCDCTL_* variables"),
    password_command::FLAG,
    Flag::bool("store-password", "save the password in plain text (prompts if none is given)"),
    Flag::strings("unset", "", "settings to remove, such as cert,key"),
];
pub(super) const USE_FLAGS: &[Flag] = &[Flag::bool("none", "use no context by default")];

/// What `show` prints instead of a password.
const HIDDEN: &str = "********";

/// `context set`.
pub(super) fn set(context: &Context) -> Result<()> {
    let name = context.only_argument("context set expects a name, and flags such as --endpoints")?;
    let store = Store::find(&context.vars)?;
    let path = store.path(name)?;
    let old = store.load(name).unwrap_or_default();
    let mut changes = given_settings(context)?;
    let omits_password = settle_password(context, &old, &mut changes)?;
    let removed = remove_stale_password(&old, &mut changes);
    if changes.is_empty() {
        return Err(Failure::bad_args("nothing to save: pass connection flags such as --endpoints, or --from-env"));
    }
    let is_new = store.update(name, &changes)?;
    say(&format!("{} the context {name} in {}.", if is_new { "Created" } else { "Updated" }, path.display()))?;
    for line in removed {
        eprintln!("{line}");
    }
    if omits_password {
        eprintln!(
            "The password was not saved, so commands ask for it. To change that, see --password-command and --store-password."
        );
    }
    if is_new { explain_use(context, name) } else { Ok(()) }
}

/// Prints how to use the new context `name`.
pub(super) fn explain_use(context: &Context, name: &str) -> Result<()> {
    say(&format!("Pass --context {name}, or run \"{} context use {name}\".", context.program.name))
}

/// Returns the settings that the flags change. An empty value removes a setting.
fn given_settings(context: &Context) -> Result<Settings> {
    let mut args = context.args.clone();
    if args.bool("from-env") {
        let mut vars = context.vars.clone();
        let is_wanted = |name: &str| file::flags().any(|it| !args.is_given(it.name) && global::variable_of(it) == name);
        vars.retain(|name, _| is_wanted(name));
        global::environment(&mut args, &[], &vars)?;
    }
    if args.is_given("auth-jwt-token") {
        return Err(Failure::bad_args("a context cannot store --auth-jwt-token, because tokens expire"));
    }
    let mut changes = Settings::new();
    for key in args.strings("unset") {
        let flag = file::flag(&key).map_err(ContextError::Unsaved)?;
        if args.is_given(flag.name) {
            return Err(Failure::bad_args(format!("--unset {key} contradicts --{key}")));
        }
        changes.insert(flag.name, String::new());
    }
    for flag in file::flags().filter(|flag| args.is_given(flag.name)) {
        let value = match args.string(flag.name) {
            path if file::PATHS.contains(&flag.name) && !path.is_empty() => existing_file(flag, path)?,
            value => value.to_owned(),
        };
        changes.insert(flag.name, value);
    }
    // SRV records take precedence, so they would hide the new endpoints.
    if changes.get("endpoints").is_some_and(|endpoints| !endpoints.is_empty()) {
        changes.entry("discovery-srv").or_default();
    }
    Ok(changes)
}

fn existing_file(flag: &Flag, path: &str) -> Result<String> {
    let why = match std::fs::metadata(path) {
        Ok(found) if found.is_file() => return Ok(absolute(Path::new(path))?),
        Ok(_) => "not a regular file".to_owned(),
        Err(error) => go::system_error(&error),
    };
    Err(Failure::bad_args(format!("--{} {}: {why}", flag.name, quorate_system::secrets::shown_path(path.as_ref()))))
}

/// Leaves a password in `changes` only with `--store-password`, and removes a saved password that a new one replaces.
/// Returns whether a given password is omitted.
fn settle_password(context: &Context, old: &Settings, changes: &mut Settings) -> Result<bool> {
    let is_set = |value: &String| !value.is_empty();
    let mut given = changes.get("password").cloned().filter(is_set);
    if let Some(user) = changes.get_mut("user")
        && let Some((name, password)) = user.clone().split_once(':')
    {
        name.clone_into(user);
        given = given.or(Some(password.to_owned()).filter(is_set));
    }
    let (stores, has_command) =
        (context.args.bool("store-password"), changes.get(password_command::FLAG.name).is_some_and(is_set));
    if stores && has_command {
        return Err(Failure::bad_args("choose either --store-password or --password-command"));
    }
    if has_command || given.is_some() {
        changes.insert("password", String::new());
    }
    if stores {
        changes.entry(password_command::FLAG.name).or_default();
    }
    if !stores {
        return Ok(given.is_some() && !has_command);
    }
    let user = changes.get("user").or(old.get("user")).filter(|user| is_set(user));
    let user = user.ok_or_else(|| Failure::bad_args("--store-password needs --user"))?;
    let password = given.map_or_else(|| prompt::password(&format!("Password of {}: ", escape::name(user))), Ok)?;
    if password.is_empty() {
        return Err(Failure::bad_args("empty password"));
    }
    changes.insert("password", password);
    Ok(false)
}

/// Removes the saved password or its command if the user or the cluster changes. Returns a line about each removal.
fn remove_stale_password(old: &Settings, changes: &mut Settings) -> Vec<String> {
    let is_other_user = changes.get("user").is_some_and(|user| old.get("user") != Some(user));
    let reason = if is_other_user {
        "the user has changed"
    } else if is_other_cluster(old, changes) {
        "none of the old endpoints remains"
    } else {
        return Vec::new();
    };
    let mut lines = Vec::new();
    for key in ["password", password_command::FLAG.name] {
        if old.contains_key(key) && !changes.contains_key(key) {
            lines.push(format!("Removed the saved {key}, because {reason}."));
        }
        // A damaged file may have a password although `old` is empty.
        if old.contains_key(key) || is_other_user {
            changes.entry(key).or_default();
        }
    }
    lines
}

/// Whether `changes` leave the context with none of its `old` endpoints.
fn is_other_cluster(old: &Settings, changes: &Settings) -> bool {
    let mut new = old.clone();
    new.extend(changes.clone());
    let [old, new] = [old, &new].map(|settings| {
        let setting = |key: &str| settings.get(key).map_or("", String::as_str);
        let addresses = setting("endpoints").split(',').filter_map(|endpoint| address(endpoint, false).ok());
        match setting("discovery-srv") {
            "" => Vec::from_iter(addresses.map(|(url, socket)| (url.authority().map(ToString::to_string), socket))),
            domain => vec![(Some(domain.to_owned()), None)],
        }
    });
    !new.iter().any(|place| old.contains(place))
}

/// `context use`.
pub(super) fn switch(context: &Context) -> Result<()> {
    let name = match (context.args.positional(), context.args.bool("none")) {
        ([name], false) => Some(name.as_str()),
        ([], true) => None,
        _ => return Err(Failure::bad_args("context use expects either a name or --none")),
    };
    let overriding = selection::overriding_variable(&context.vars, name)?;
    let is_inherited = Parent::find(&context.vars)?.is_some_and(|parent| parent.context() != name);
    Store::find(&context.vars)?.set_current(name)?;
    say(&name.map_or_else(|| "No context is current.".to_owned(), |name| format!("The current context is {name}.")))?;
    if let Some(variable) = overriding {
        let text = format!(
            "later commands in this shell would still use the cluster in {variable}: pass --context to them, or unset \
             {variable}"
        );
        // Otherwise `context use staging && del k` would delete the key in another cluster.
        if name.is_some() {
            return Err(Failure::error(text));
        }
        eprintln!("Warning: {text}.");
    } else if is_inherited {
        // A warning is enough, because those commands refuse to choose between their parent and a current context.
        eprintln!(
            "Warning: this does not switch the other children of the \"lock\" or \"watch\" that has started this \
             command: pass --context to them, or unset {}.",
            parent::VARIABLE
        );
    }
    if name.is_some() {
        warn_of_variables(context);
    }
    Ok(())
}

/// Names the variables that override the current context.
fn warn_of_variables(context: &Context) {
    let is_set = |name: &String| context.vars.get(name).is_some_and(|value| !value.is_empty());
    let names = Vec::from_iter(file::flags().map(global::variable_of).filter(is_set)).join(" ");
    if !names.is_empty() {
        eprintln!("Warning: variables override the current context in this shell. To remove them, run: unset {names}");
    }
}

/// `context delete`.
pub(super) fn delete(context: &Context) -> Result<()> {
    let name = context.only_argument("context delete expects a name")?;
    let was_current = Store::find(&context.vars)?.delete(name)?;
    say(&format!("Deleted the context {name}.{}", if was_current { " No context is current now." } else { "" }))
}

/// `context list`. Exits with code 1 if a context is invalid.
pub(super) fn list(context: &Context) -> Result<()> {
    context.no_arguments("context list does not accept arguments")?;
    context.check_format()?;
    let (store, current) = (Store::find(&context.vars)?, selection::chosen(&context.args, &context.vars)?);
    let mut names = store.names()?;
    names.extend(current.clone().filter(|current| !names.contains(current)));
    let load =
        |name: &String| Entry::load(&store, name, current.as_deref()).inspect_err(|it| eprintln!("Error: {it}")).ok();
    let entries = Vec::from_iter(names.iter().filter_map(load));
    let is_complete = entries.len() == names.len();
    if names.is_empty() {
        eprintln!(
            "There are no contexts. Create one with \"{} context set NAME --endpoints URL\".",
            context.program.name
        );
    }
    context.printer.show(&Listing(entries))?;
    if current.is_some() {
        warn_of_variables(context);
    }
    if is_complete { Ok(()) } else { Err(Failure::silent(1)) }
}

/// `context show`.
pub(super) fn show(context: &Context) -> Result<()> {
    let current = selection::chosen(&context.args, &context.vars)?;
    let name = named_or_current(context, current.as_deref())?;
    let entry = Entry::load(&Store::find(&context.vars)?, name, current.as_deref())?;
    context.printer.show(&entry)?;
    if entry.is_current {
        warn_of_variables(context);
    }
    Ok(())
}

/// Returns the name in the command's only argument, or else the `current` context.
pub(super) fn named_or_current<'a>(context: &'a Context, current: Option<&'a str>) -> Result<&'a str> {
    match context.args.positional() {
        [name] => Ok(name),
        [] => current.ok_or_else(|| Failure::error("no context is current: name one, or run \"context use\"")),
        _ => Err(Failure::bad_args(format!("{} expects at most one name", context.command.name))),
    }
}

pub(super) fn say(line: &str) -> Result<()> {
    write_stdout((escape::on_stdout(line) + "\n").as_bytes())
}

/// A context without its password.
struct Entry {
    name: String,
    file: String,
    is_current: bool,
    settings: Settings,
}

impl Entry {
    fn load(store: &Store, name: &str, current: Option<&str>) -> std::result::Result<Self, ContextError> {
        let (mut settings, file) = (store.load(name)?, store.path(name)?.display().to_string());
        settings.entry("password").and_modify(|password| HIDDEN.clone_into(password));
        Ok(Self { name: name.to_owned(), file, is_current: current == Some(name), settings })
    }

    fn values(&self) -> impl Iterator<Item = (&'static Flag, &str)> + Clone {
        file::flags().filter_map(|flag| Some((flag, self.settings.get(flag.name)?.as_str())))
    }
}

impl Show for Entry {
    fn simple(&self, _style: Style, out: &mut Text) {
        out.line(format!("# {}{}, in {}", self.name, if self.is_current { " (current)" } else { "" }, self.file));
        self.values().for_each(|(flag, value)| out.line(format!("{} = {}", flag.name, file::literal(flag, value))));
    }

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        let settings = self.values().filter_map(|(flag, value)| match flag.kind {
            Kind::Strings => Some((flag.name, Vec::from_iter(value.split(',')).into())),
            _ => (!value.is_empty()).then(|| (flag.name, file::literal(flag, value))),
        });
        Some(object! { name: &self.name, current: self.is_current, file: &self.file, settings: Map(settings) })
    }
}

/// The output of `context list`.
struct Listing(Vec<Entry>);

impl Show for Listing {
    fn simple(&self, _style: Style, out: &mut Text) {
        let rows = self.0.iter().map(|Entry { name, is_current, settings, .. }| {
            let srv = settings.get("discovery-srv").map(|domain| format!("SRV records of {domain}"));
            let endpoints = srv.or_else(|| settings.get("endpoints").cloned()).unwrap_or_default();
            let fallback = if settings.contains_key("cert") { "(certificate)" } else { "-" };
            let user = settings.get("user").map_or(fallback, String::as_str);
            (if *is_current { '*' } else { ' ' }, name.as_str(), user, endpoints)
        });
        let header = (!self.0.is_empty()).then(|| (' ', "NAME", "USER", "ENDPOINTS".to_owned()));
        let rows = Vec::from_iter(header.into_iter().chain(rows));
        let names = rows.iter().map(|row| row.1.len()).max().unwrap_or(0);
        let users = rows.iter().map(|row| row.2.chars().count()).max().unwrap_or(0).min(64);
        for (mark, name, user, endpoints) in rows {
            out.line(format!("{mark} {name:names$}  {user:users$}  {endpoints}"));
        }
    }

    fn json(&self, style: Style) -> Option<impl Serialize> {
        Some(object! { contexts: List(self.0.iter().map(move |entry| entry.json(style))) })
    }
}
