//! The inputs of a running command, and the client that they describe.

use std::collections::BTreeMap;

use tokio::runtime::Handle;

use crate::client::{Client, Config};
use crate::failure::{Failure, Result};
use crate::flags::Args;
use crate::line::find::Found;
use crate::line::invocation::Invocation;
use crate::line::target::Target;
use crate::line::{Command, Program};
use crate::print::Printer;
use crate::prompt::{self, Fallback};
use crate::{global, terminal};

/// The inputs of a running command.
#[derive(Debug)]
pub struct Context {
    /// The program that the binary is acting as.
    pub program: Program,
    /// The command's flags and arguments.
    pub args: Args,
    /// The process's environment.
    pub vars: BTreeMap<String, String>,
    /// Prints responses in the format that `--write-out` selects.
    pub printer: Printer,
    pub(crate) command: &'static Command,
    pub(crate) target: Target,
}

impl Context {
    /// Rejects an unsupported `--write-out` before the command does any work.
    pub(crate) fn check_format(&self) -> Result<()> {
        match self.printer.format {
            format if self.command.formats.contains(&format) => Ok(()),
            format => Err(Failure::bad_feature(format!("{} not supported as output format", format.name()))),
        }
    }

    /// Creates a client from the global flags. As in etcdctl, it logs in immediately if a user is given.
    ///
    /// # Errors
    /// The flags are invalid, or the login fails.
    pub fn client(&self) -> Result<Client> {
        authenticated(self.config()?)
    }

    /// The connection settings from the global flags, their variables and the named context.
    pub(crate) fn config(&self) -> Result<Config> {
        self.target.check()?;
        if self.command.is_destructive {
            self.target.announce(&self.args);
        }
        global::config_asking(self.program.tool, &self.args, &|| self.ask_password())
    }

    /// Asks for the user's password, without mixing the prompt or the answer with the command's data.
    fn ask_password(&self) -> Result<String> {
        let default = if self.command.is_own() { Fallback::Silent } else { Fallback::Stdout };
        let fallback = (self.command.prompt)(&self.args).unwrap_or(default);
        let is_for_person = fallback == Fallback::Terminal || terminal::is_read_on(&std::io::stdin());
        // The prompt ends as etcdctl's does, because scripts wait for that text.
        match self.target.used().filter(|_| is_for_person) {
            Some(name) => prompt::ask(&format!("(context {name}) Password: "), fallback),
            None => prompt::ask("Password: ", fallback),
        }
    }

    /// Creates a client whose calls have no timeout unless `--command-timeout` is given.
    ///
    /// # Errors
    /// The flags are invalid, or the login fails.
    pub(crate) fn client_without_timeout(&self) -> Result<Client> {
        let mut config = self.config()?;
        config.command_timeout = config.command_timeout.filter(|_| self.args.is_given("command-timeout"));
        authenticated(config)
    }

    /// Returns how a suggested command starts, with the flags that make it reach the same cluster.
    pub(crate) fn invocation(&self) -> String {
        Invocation::of(self).to_string()
    }

    /// Prints `error` and the command's usage, and returns the failure to exit with.
    pub(crate) fn misuse(&self, error: &str) -> Failure {
        self.program.misuse(error, &Found::Command(self.command))
    }

    /// Checks that `flags` were given.
    pub(crate) fn require(&self, flags: &[&str]) -> Result<()> {
        let missing = flags.iter().filter(|flag| !self.args.is_given(flag)).map(|flag| format!("{flag:?}"));
        match missing.collect::<Vec<_>>().join(", ") {
            missing if missing.is_empty() => Ok(()),
            missing => Err(self.misuse(&format!("required flag(s) {missing} not set"))),
        }
    }

    /// Checks that there are no arguments.
    ///
    /// # Errors
    /// A usage error with `message` if there are arguments.
    pub(crate) fn no_arguments(&self, message: &str) -> Result<()> {
        if self.args.positional().is_empty() { Ok(()) } else { Err(Failure::bad_args(message)) }
    }

    /// Returns the command's only argument.
    ///
    /// # Errors
    /// A usage error with `message` unless there is exactly one argument.
    pub(crate) fn only_argument(&self, message: &str) -> Result<&str> {
        match self.args.positional() {
            [word] => Ok(word),
            _ => Err(Failure::bad_args(message)),
        }
    }
}

pub(crate) fn authenticated(config: Config) -> Result<Client> {
    let has_user = config.user.is_some();
    let client = Client::create(config)?.explaining();
    if has_user {
        // Block here, because commands create their client synchronously.
        tokio::task::block_in_place(|| Handle::current().block_on(client.connect()))?;
    }
    Ok(client)
}
