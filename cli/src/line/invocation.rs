//! Builds the start of every command that quoratectl suggests, so that the command reaches the same cluster.
//!
//! The user may run it later or in another shell, when the variables or the current context have changed. So it names the
//! context, and repeats each connection setting that the context lacks. It never has a password or a token.

use std::fmt;

use quorate_system::secrets;

use crate::contexts::file::{PATHS, Settings};
use crate::contexts::parent::SWITCHES;
use crate::contexts::selection::{CLUSTER_FLAGS, has_cluster_variable};
use crate::contexts::store::Store;
use crate::flags::Flag;
use crate::global::{CONTEXT_FLAG, GLOBAL_FLAGS, variable_of};
use crate::line::Context;
use crate::shell;

/// The program and its connection flags, as words for a shell. Each flag starts with a space.
pub(crate) struct Invocation {
    /// The program's name, and `--context` if it is needed.
    program: String,
    has_context: bool,
    /// The flags that select the cluster.
    cluster: String,
    /// The TLS flags and the user.
    access: String,
}

impl Invocation {
    /// Describes how the command of `context` connects.
    pub(crate) fn of(context: &Context) -> Self {
        let name = context.target.used();
        let mut program = shell::word(&context.program.name);
        let given = context.args.is_given(CONTEXT_FLAG.name).then(|| context.args.string(CONTEXT_FLAG.name));
        if let Some(name) = name.or(given).or(context.target.is_bypassed().then_some("")) {
            program += &format!(" --{} {}", CONTEXT_FLAG.name, shell::word(name));
        }
        let saved = name.and_then(|name| Store::find(&context.vars).ok()?.load(name).ok()).unwrap_or_default();
        let repeat = |names: &[&str]| {
            let flags = GLOBAL_FLAGS.iter().filter(|flag| names.contains(&flag.name));
            flags.filter_map(|flag| repeated(context, flag, &saved)).collect()
        };
        Self {
            program,
            has_context: name.is_some(),
            cluster: repeat(&CLUSTER_FLAGS),
            access: repeat(&[&PATHS[..], &SWITCHES, &["user"]].concat()),
        }
    }

    /// Returns the start of a command for one `endpoint` of the cluster. Without a context it sets the variable, because
    /// `--endpoints` would conflict with an exported one.
    pub(crate) fn at(&self, endpoint: &str) -> String {
        let Self { program, access, .. } = self;
        let endpoint = shell::word(endpoint);
        match self.has_context {
            true => format!("{program}{access} --endpoints {endpoint}"),
            false => format!("ETCDCTL_ENDPOINTS={endpoint} {program}{access}"),
        }
    }
}

impl fmt::Display for Invocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}{}", self.program, self.cluster, self.access)
    }
}

/// Returns `flag` with its value, unless it is not set, or has that value in the `saved` context.
fn repeated(context: &Context, flag: &Flag, saved: &Settings) -> Option<String> {
    let value = context.args.is_given(flag.name).then(|| context.args.string(flag.name))?;
    if saved.get(flag.name).is_some_and(|saved| saved == value) {
        return None;
    }
    let shown = match (flag.name, value.split_once(':')) {
        // The flag without the password would conflict with its variable.
        ("user", Some(_)) if has_variable(context, flag) => return None,
        ("user", Some((name, _))) => name.to_owned(),
        _ => secrets::redact(value),
    };
    Some(format!(" --{}={}", flag.name, shell::word(&shown)))
}

/// Whether the variable of `flag` would apply to a suggested command. `--context` replaces the variables of a cluster.
fn has_variable(context: &Context, flag: &Flag) -> bool {
    let is_replaced = context.target.used().is_some() && has_cluster_variable(&context.vars);
    !is_replaced && context.vars.contains_key(&variable_of(flag))
}
