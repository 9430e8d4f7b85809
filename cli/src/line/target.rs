//! Chooses the cluster that a command connects to, from flags, variables and contexts, and tells a person about it.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::Path;
use std::sync::Once;

use crate::client_config::redacted;
use crate::contexts::parent::Parent;
use crate::contexts::selection::{self, Selection};
use crate::escape;
use crate::failure::Result;
use crate::flags::Args;
use crate::global::{GLOBAL_FLAGS, environment, variable_of};
use crate::line::{Command, Program};
use crate::terminal::{Colour, is_read_on};
use crate::tool::Tool;

/// The origin of a command's connection settings.
#[derive(Debug)]
pub(crate) struct Target {
    /// An invalid context fails only the commands that connect.
    selection: Result<Selection>,
    /// The variables that `--context` has replaced.
    ignored: Vec<String>,
    /// Whether a flag or a variable has set the user or the password.
    has_own_login: bool,
    announced: Once,
    /// `watch` starts a child for each event, but warns about etcdctl only once.
    warned: Once,
}

impl Default for Target {
    fn default() -> Self {
        Self {
            selection: Ok(Selection::None),
            ignored: Vec::new(),
            has_own_login: false,
            announced: Once::new(),
            warned: Once::new(),
        }
    }
}

impl Target {
    /// Adds the settings from variables and from the context to the `args` of `command`, or of a completion.
    pub(crate) fn choose(
        program: &Program,
        command: Option<&Command>,
        args: &mut Args,
        vars: &BTreeMap<String, String>,
    ) -> Result<Self> {
        let of_group = command.and_then(|it| program.group(it.first_word())).map_or(&[][..], |group| group.flags);
        if program.tool != Tool::Quoratectl {
            return environment(args, of_group, vars).map(|()| Self::default());
        }
        // The flags of these commands describe a context, so the shell's connection variables are ignored.
        if command.is_some_and(|it| it.first_word() == "context") || args.is_given("save-context") {
            return environment(args, of_group, &selection::without_connection(vars)).map(|()| Self::default());
        }
        let mut applicable = selection::applicable(args, vars);
        let ignored = vars.keys().filter(|name| !applicable.contains_key(*name)).cloned().collect();
        // Differs from etcd: a flag may repeat the value of its variable, as the commands that we suggest do.
        for flag in GLOBAL_FLAGS.iter().filter(|flag| args.is_given(flag.name)) {
            applicable.retain(|name, value| *name != variable_of(flag) || value != args.string(flag.name));
        }
        environment(args, of_group, &applicable)?;
        let has_own_login = args.is_given("user") || args.is_given("password");
        Ok(Self { selection: selection::apply(args, vars), ignored, has_own_login, ..Self::default() })
    }

    /// Fails if the chosen context cannot be used.
    pub(crate) fn check(&self) -> Result<()> {
        let hint = "Run \"context list\" to check the contexts, or pass --context \"\" to use none.";
        self.selection.clone().map(drop).map_err(|failure| failure.hint(hint.to_owned()))
    }

    /// Returns the name of the context that the command uses.
    pub(crate) fn used(&self) -> Option<&str> {
        if let Ok(Selection::Used(name)) = &self.selection { Some(name) } else { None }
    }

    /// Returns the name of the context from which the command has its login.
    pub(crate) fn of_login(&self) -> Option<&str> {
        self.used().filter(|_| !self.has_own_login)
    }

    /// Whether a context is chosen, but the command has other endpoints.
    pub(crate) fn is_bypassed(&self) -> bool {
        matches!(self.selection, Ok(Selection::Bypassed(_)))
    }

    /// Returns a command for `program`, in which quoratectl uses the cluster of this command by default.
    pub(crate) fn child(
        &self,
        args: &Args,
        vars: &BTreeMap<String, String>,
        program: &OsStr,
    ) -> tokio::process::Command {
        if let Some(name) = self.used()
            && Path::new(program).ends_with("etcdctl")
            && vars.get("ETCDCTL_ENDPOINTS").is_none_or(String::is_empty)
        {
            self.warned.call_once(|| {
                eprintln!(
                    "Warning: etcdctl ignores the context {name}. Pass it --endpoints, or run quoratectl instead."
                );
            });
        }
        let mut child = tokio::process::Command::new(program);
        Parent::new(args, self.used(), vars).pass_to(&mut child, &self.ignored);
        child
    }

    /// Names the context on a terminal, before `status` or a destructive command connects.
    pub(crate) fn announce(&self, args: &Args) {
        let endpoints = Vec::from_iter(args.strings("endpoints").iter().map(|endpoint| redacted(endpoint)));
        let place = match (args.string("discovery-srv"), &endpoints[..]) {
            ("", [first, more @ ..]) if !more.is_empty() => format!("{first} and {} more", more.len()),
            ("", endpoints) => endpoints.concat(),
            (domain, _) => domain.to_owned(),
        };
        let text = match &self.selection {
            Ok(Selection::Used(name)) => format!("{name} ({place})"),
            Ok(Selection::Bypassed(name)) => format!("none ({place} is used instead of {name})"),
            Ok(Selection::None) | Err(_) => return,
        };
        if is_read_on(&std::io::stderr()) {
            self.announced.call_once(|| Colour::Cyan.report("Context:", &escape::name(text)));
        }
    }

    /// Returns a sentence about the context, for the hint after a failed connection.
    pub(crate) fn explain(&self) -> Option<String> {
        match self.selection.as_ref().ok()? {
            Selection::None => None,
            Selection::Used(name) => Some(format!("The context is {name}. Change it with \"context set {name}\".")),
            Selection::Bypassed(name) => Some(format!(
                "The context {name} was not used, because these endpoints are not among its own. To use it, add \
                 --context {name}."
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn no_command_has_a_flag_that_hides_the_context() {
        for command in crate::commands::program("quoratectl").commands() {
            assert!(command.flags.iter().all(|flag| flag.name != crate::global::CONTEXT_FLAG.name), "{}", command.name);
        }
    }
}
