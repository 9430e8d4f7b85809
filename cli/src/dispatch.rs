//! Parses a command line, runs its command and reports a failure.

mod advice;
mod api_version;
mod ignored;
mod stray_word;

use std::collections::BTreeMap;

use crate::commands::{self, completion, put};
use crate::failure::Result;
use crate::flags::{Args, ParseError, Word};
use crate::line::find::{self, Found, find};
use crate::line::target::Target;
use crate::line::{Context, Program, help};
use crate::print::{Format, Printer, Style, write_stdout};
use crate::terminal::{self, Colour};
use crate::tool::Tool;
use crate::{escape, global, v2};
use api_version::Route;

/// Runs the command line `args` as the program `name`, with the environment variables `vars`. Prints any error to
/// stderr and returns the exit code.
pub async fn run(name: &str, args: Vec<Word>, mut vars: BTreeMap<String, String>) -> u8 {
    let program = commands::program(name);
    if program.tool == Tool::Quoratectl {
        terminal::enable();
    }
    if v2::is_requested(&program, &vars)
        && let Route::V2 { parsed, works_in_v3 } = api_version::route(&program, &args, &vars)
        && let Some(code) = v2::run(&program, parsed, works_in_v3, &mut vars).await
    {
        return code;
    }
    let Err(failure) = try_run(program, args, vars).await else { return 0 };
    if let Some(message) = &failure.message {
        Colour::Red.report("Error:", &quorate_system::secrets::redact(message));
    }
    if terminal::is_read_on(&std::io::stderr()) {
        failure.hints.iter().for_each(|hint| Colour::Cyan.report("Hint:", &escape::lines(hint.as_str())));
    }
    failure.code()
}

async fn try_run(program: Program, raw: Vec<Word>, vars: BTreeMap<String, String>) -> Result<()> {
    match raw.split_first() {
        Some((first, words)) if first == b"__complete" => {
            return completion::complete(&program, words, &vars, true).await;
        }
        Some((first, words)) if first == b"__completeNoDesc" => {
            return completion::complete(&program, words, &vars, false).await;
        }
        _ => {}
    }
    let (found, rest) =
        find(&program, raw.clone()).map_err(|failure| advice::of_unknown_command(failure, &program, &raw))?;
    let own = if matches!(found, Found::Nothing) { program.own_flags() } else { found.flags(program.tool) };
    let flags = || own.iter().chain(program.global_flags()).chain([&global::HELP_FLAG]);
    let mut args = Args::parse(flags(), &rest).map_err(|error| {
        let is_put = matches!(found, Found::Command(command) if command.name == "put");
        let shown = match (&error, put::hide_value(&error).filter(|_| is_put)) {
            (_, Some(hidden)) => hidden.to_owned(),
            // The rest of such a word may be a password, as in `-uroot:secret`.
            (ParseError::UnknownShorthand(letter, _), None) if program.tool == Tool::Quoratectl => {
                format!("unknown shorthand flag: '{letter}'")
            }
            _ => error.to_string(),
        };
        advice::of_flag(program.misuse(&shown, &found), flags(), &error)
    })?;
    if let (Found::Group(group), Some(typed), false) = (&found, args.positional().first(), args.bool("help")) {
        stray_word::check(&program, group, typed)?;
    }
    // An empty word, or any word after `--`, is not taken for a command.
    if let (Found::Nothing, Some(typed), Tool::Quoratectl) = (&found, args.positional().first(), program.tool) {
        let more = format!("Run '{} --help' for usage.", program.name);
        return Err(program.refuse(&format!("unknown command {typed:?} for {:?}", program.name), &more));
    }
    let is_context_group = matches!(&found, Found::Group(group) if group.name == "context");
    if is_context_group && args.is_given(global::CONTEXT_FLAG.name) && !args.bool("help") {
        let advice = format!("Did you mean \"{} context use\"?", program.name);
        return Err(program.refuse("--context does not change the current context", &advice));
    }
    let command = match found {
        Found::Command(command) if !args.bool("help") => command,
        Found::Nothing if args.is_given("version") && args.bool("version") => {
            return commands::help::version(&program);
        }
        _ => return write_stdout(help::text(&program, &found).as_bytes()),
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
        target = Target::choose(&program, Some(command), &mut args, &vars).map_err(|failure| failure.hint(advice))?;
        if args.bool("debug") {
            crate::logging::enable_debug();
        }
        style.hex = args.bool("hex");
    }
    let format = Format::parse(args.string("write-out"));
    let format = format.map_err(|failure| failure.hint(advice::of_format(command)))?;
    let context = Context { program, command, args, vars, printer: Printer { format, style }, target };
    let Err(failure) = (command.handler)(&context).await else { return Ok(()) };
    Err(advice::explain(&context, failure).await)
}
