//! Parses a command line, runs its command and reports a failure. The commands are defined in `commands/table.rs`.

mod advice;
mod api_version;
mod archive;
mod auth;
mod backup;
mod cert;
mod changes;
mod check;
mod completion;
mod condition;
mod context_update;
mod contexts;
mod definition;
mod del_preview;
mod doctor;
mod edit;
mod endpoint;
mod examine;
mod export;
mod fault;
mod find;
mod guarded;
mod help;
mod ignored;
mod invocation;
mod kubernetes;
mod kv;
mod lease;
mod lock;
mod ls;
mod maintenance;
mod member;
mod member_name;
mod migrate;
mod mirror;
mod move_leader;
mod offline;
mod one_member;
mod program;
mod put;
mod quota;
mod reclaim;
#[cfg(test)]
mod reference;
mod restore;
mod role;
mod seconds;
mod setup;
mod snapshot;
mod snapshot_keys;
mod status;
mod stray_word;
mod survivor;
pub(crate) mod table;
mod target;
mod top;
mod transfer;
mod txn;
mod undo;
mod upgrade;
mod usage;
mod user;
mod values;
mod watch;

use std::collections::BTreeMap;

pub(crate) use crate::global::GLOBAL_FLAGS;
pub use crate::global::environment;
pub use crate::program::{Program, Tool};
pub use definition::Command;

use tokio::runtime::Handle;

use crate::client::{Client, Config};
use crate::failure::{Failure, Result};
use crate::flags::{Args, Word};
use crate::print::{Format, Printer, Style, write_stdout};
use crate::prompt::{self, Fallback};
use crate::terminal::{self, Colour};
use crate::{escape, global, v2};
use api_version::Route;
use find::{Found, find};
use invocation::Invocation;
use target::Target;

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
    command: &'static Command,
    target: Target,
}

impl Context {
    /// Rejects an unsupported `--write-out` before the command does any work.
    fn check_format(&self) -> Result<()> {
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
    fn config(&self) -> Result<Config> {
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
    fn invocation(&self) -> String {
        Invocation::of(self).to_string()
    }

    /// Prints `error` and the command's usage, and returns the failure to exit with.
    fn misuse(&self, error: &str) -> Failure {
        self.program.misuse(error, &Found::Command(self.command))
    }

    /// Checks that `flags` were given.
    fn require(&self, flags: &[&str]) -> Result<()> {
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

/// Creates a client without connecting. On a terminal it does not log failed calls, because hints replace those logs.
fn client_of(config: Config) -> Result<Client> {
    let client = Client::create(config)?;
    let is_logged = !terminal::is_read_on(&std::io::stderr()) || crate::logging::debug_enabled();
    Ok(if is_logged { client } else { client.silent() })
}

fn authenticated(config: Config) -> Result<Client> {
    let has_user = config.user.is_some();
    let client = client_of(config)?.explaining();
    if has_user {
        // Block here, because commands create their client synchronously.
        tokio::task::block_in_place(|| Handle::current().block_on(client.connect()))?;
    }
    Ok(client)
}

/// A failure, with an optional hint for the user.
struct Failed {
    failure: Failure,
    advice: Option<String>,
}

impl From<Failure> for Failed {
    fn from(failure: Failure) -> Self {
        Self { failure, advice: None }
    }
}

/// Runs the command line `args` as the program `name`, with the environment variables `vars`. Prints any error to
/// stderr and returns the exit code.
pub async fn run(name: &str, args: Vec<Word>, mut vars: BTreeMap<String, String>) -> u8 {
    let program = Program::named(name);
    if program.tool == Tool::Quoratectl {
        terminal::enable();
    }
    if v2::is_requested(&program, &vars)
        && let Route::V2 { parsed, works_in_v3 } = api_version::route(&program, &args, &vars)
        && let Some(code) = v2::run(&program, parsed, works_in_v3, &mut vars).await
    {
        return code;
    }
    let Err(Failed { failure, advice }) = try_run(program, args, vars).await else { return 0 };
    if let Some(message) = failure.message {
        Colour::Red.report("Error:", &quorate_system::secrets::redact(&message));
    }
    match advice.as_deref().map(escape::lines) {
        Some(advice) if terminal::is_read_on(&std::io::stderr()) => Colour::Cyan.report("Hint:", &advice),
        Some(suggestion) => eprintln!("{suggestion}"),
        None => {}
    }
    failure.code
}

async fn try_run(program: Program, raw: Vec<Word>, vars: BTreeMap<String, String>) -> std::result::Result<(), Failed> {
    match raw.split_first() {
        Some((first, words)) if first == b"__complete" => {
            return Ok(completion::complete(&program, words, &vars, true).await?);
        }
        Some((first, words)) if first == b"__completeNoDesc" => {
            return Ok(completion::complete(&program, words, &vars, false).await?);
        }
        _ => {}
    }
    let (found, rest) = find(&program, raw.clone())
        .map_err(|failure| Failed { failure, advice: advice::of_unknown_command(&program, &raw) })?;
    let own = if matches!(found, Found::Nothing) { program.own_flags() } else { found.flags(program.tool) };
    let flags = || own.iter().chain(program.global_flags()).chain([&global::HELP_FLAG]);
    let mut args = Args::parse(flags(), &rest).map_err(|error| {
        let message = error.to_string();
        let advice = advice::of_flag(flags(), &message);
        let is_put = matches!(found, Found::Command(command) if command.name == "put");
        let shown = put::hide_value(&error).filter(|_| is_put).unwrap_or(&message);
        Failed { failure: program.misuse(shown, &found), advice }
    })?;
    if let (Found::Group(group), Some(typed), false) = (&found, args.positional().first(), args.bool("help")) {
        stray_word::check(&program, group, typed)?;
    }
    // An empty word, or any word after `--`, is not taken for a command.
    if let (Found::Nothing, Some(typed), Tool::Quoratectl) = (&found, args.positional().first(), program.tool) {
        let more = format!("Run '{} --help' for usage.", program.name);
        return Err(program.refuse(&format!("unknown command {typed:?} for {:?}", program.name), &more).into());
    }
    let is_context_group = matches!(&found, Found::Group(group) if group.name == "context");
    if is_context_group && args.is_given(global::CONTEXT_FLAG.name) && !args.bool("help") {
        let advice = format!("Did you mean \"{} context use\"?", program.name);
        return Err(program.refuse("--context does not change the current context", &advice).into());
    }
    let command = match found {
        Found::Command(command) if !args.bool("help") => command,
        Found::Nothing if args.is_given("version") && args.bool("version") => return Ok(help::version(&program)?),
        _ => return Ok(write_stdout(help::text(&program, &found).as_bytes())?),
    };
    find::check_text_arguments(command, args.words())?;
    if program.tool == Tool::Quoratectl {
        if command.has_strict_values {
            ignored::check_values(&Vec::from_iter(flags()), &rest)?;
        }
        ignored::check_arguments(command, &args)?;
        ignored::check_variables(command, &args, &vars)?;
    }
    let mut style = Style { hex: false, value_only: false };
    let mut target = Target::default();
    if program.tool != Tool::Etcdutl {
        let advice = advice::of_conflict(&args, &vars);
        target = Target::choose(program.tool, Some(command), &mut args, &vars)
            .map_err(|failure| Failed { failure, advice })?;
        if args.bool("debug") {
            crate::logging::enable_debug();
        }
        style.hex = args.bool("hex");
    }
    let format = Format::parse(args.string("write-out"));
    let format = format.map_err(|failure| Failed { failure, advice: advice::of_format(command) })?;
    let context = Context { program, command, args, vars, printer: Printer { format, style }, target };
    let Err(failure) = (command.handler)(&context).await else { return Ok(()) };
    let advice = match &failure.message {
        Some(message) => advice::of_failure(&context, message).await,
        None => None,
    };
    Err(Failed { failure, advice })
}
