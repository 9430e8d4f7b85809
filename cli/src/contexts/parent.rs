//! Passes a command's cluster on to the programs that `lock` and `watch` start.
//!
//! It uses a variable of its own, because `ETCDCTL_ENDPOINTS` would make every child with `--endpoints` fail. The
//! variable holds a JSON object with the values of flags, and never a password or a token.

use std::collections::BTreeMap;

use tokio::process::Command;

use super::{file, selection};
use crate::failure::{Failure, Result};
use crate::flags::Args;
use crate::global::{CONTEXT_FLAG, QUORATECTL_FLAGS, variable_of};

pub(crate) const VARIABLE: &str = "QUORATECTL_PARENT";

/// The switches that a child needs, besides the cluster's address and the TLS files.
pub(crate) const SWITCHES: [&str; 3] = ["insecure-discovery", "insecure-skip-tls-verify", "insecure-transport"];

/// The key for the context that the shell had selected, if the parent uses another one.
const SHELL_CONTEXT: &str = "shell-context";

/// The flags with which a command reaches its cluster, by name.
#[derive(Clone, Debug)]
pub(crate) struct Parent(BTreeMap<String, String>);

impl Parent {
    /// Describes a command that uses `context`. Its variables and its context must have been applied to `args`.
    pub(crate) fn new(args: &Args, context: Option<&str>, vars: &BTreeMap<String, String>) -> Self {
        let mut flags = BTreeMap::from([(CONTEXT_FLAG.name.to_owned(), context.unwrap_or_default().to_owned())]);
        for name in selection::CLUSTER_FLAGS.into_iter().chain(SWITCHES).filter(|name| args.is_given(name)) {
            flags.insert(name.to_owned(), args.string(name).to_owned());
        }
        for name in file::PATHS {
            // The child may change its directory.
            if let Ok(path) = std::path::absolute(args.string(name)) {
                flags.insert(name.to_owned(), path.display().to_string());
            }
        }
        if let Some(name) = selection::of_shell(vars).filter(|name| context != Some(name)) {
            flags.insert(SHELL_CONTEXT.to_owned(), name.to_owned());
        }
        Self(flags)
    }

    /// Returns the command that has started this process, unless the child has chosen a context with a variable.
    pub(crate) fn find(vars: &BTreeMap<String, String>) -> Result<Option<Self>> {
        let Some(text) = vars.get(VARIABLE).filter(|text| !text.is_empty()) else { return Ok(None) };
        let parent = Self(serde_json::from_str(text).map_err(|_| invalid())?);
        Ok(selection::of_shell(vars).is_none_or(|name| parent.context() == Some(name)).then_some(parent))
    }

    pub(crate) fn context(&self) -> Option<&str> {
        self.get(CONTEXT_FLAG.name).filter(|name| !name.is_empty())
    }

    /// Returns the context that the parent has removed from the child's variables.
    pub(super) fn shell_context(&self) -> Option<&str> {
        self.get(SHELL_CONTEXT)
    }

    pub(crate) fn get(&self, flag: &str) -> Option<&str> {
        self.0.get(flag).map(String::as_str)
    }

    /// Sets the flags that a child lacks, unless the child has chosen a context or another cluster.
    pub(super) fn fill(&self, args: &mut Args) -> Result<()> {
        let differs = |name: &str| args.is_given(name) && self.get(name) != Some(args.string(name));
        if args.is_given(CONTEXT_FLAG.name) || selection::CLUSTER_FLAGS.into_iter().any(differs) {
            return Ok(());
        }
        for flag in QUORATECTL_FLAGS {
            if let Some(value) = self.get(flag.name).filter(|_| !args.is_given(flag.name)) {
                args.set(flag, value.to_owned()).map_err(|_| invalid())?;
            }
        }
        Ok(())
    }

    /// Sets the environment of `child`. The parent has `ignored` these variables, because they describe another cluster.
    pub(crate) fn pass_to(&self, child: &mut Command, ignored: &[String]) {
        for flag in QUORATECTL_FLAGS.iter().filter(|flag| ignored.contains(&variable_of(flag))) {
            match self.get(flag.name) {
                Some(value) => child.env(variable_of(flag), value),
                None => child.env_remove(variable_of(flag)),
            };
        }
        if self.shell_context().is_some() {
            child.env_remove(selection::VARIABLE);
        }
        child.env(VARIABLE, serde_json::to_string(&self.0).expect("strings are valid in JSON"));
    }
}

fn invalid() -> Failure {
    Failure::bad_args(format!("{VARIABLE} is invalid. Unset it, because only \"lock\" and \"watch\" may set it"))
}
