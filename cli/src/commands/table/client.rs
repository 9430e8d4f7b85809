//! The commands that set up and describe the program itself.

use std::future::ready;

use futures_util::FutureExt as _;

use super::{ALL, OWN};
use crate::commands::{completion, context_update, contexts, help};
use crate::line::definition::Argument::*;
use crate::line::definition::{Section, command};
use crate::print::Format::*;

pub(super) const CLIENT: Section = Section {
    task: "Set up this client",
    commands: &[
        command("context delete", |c| ready(contexts::delete(c)).boxed())
            .about("Deletes a context")
            .usage("<name>")
            .example("context delete staging")
            .completes(&[ContextName])
            .formats(&[Simple])
            .of(OWN),
        command("context list", |c| ready(contexts::list(c)).boxed())
            .about("Lists the contexts, and marks the current one")
            .formats(&[Json, Simple])
            .of(OWN),
        command("context set", |c| ready(contexts::set(c)).boxed())
            .about("Saves global flags such as --endpoints, --cacert and --user in a context")
            .usage("<name> [options]")
            .example("context set prod --endpoints https://10.0.0.1:2379 --cacert ca.crt --user ann")
            .flags(contexts::SET_FLAGS)
            .completes(&[ContextName])
            .formats(&[Simple])
            .of(OWN),
        command("context show", |c| ready(contexts::show(c)).boxed())
            .about("Shows the settings of a context, by default of the current one")
            .usage("[name]")
            .completes(&[ContextName])
            .formats(&[Json, Simple])
            .of(OWN),
        command("context update", |c| context_update::update(c).boxed())
            .about("Replaces the endpoints of a context with those of the cluster's current members")
            .usage("[name]")
            .completes(&[ContextName])
            .formats(&[Simple])
            .of(OWN),
        command("context use", |c| ready(contexts::switch(c)).boxed())
            .about("Makes a context the current one")
            .usage("<name> | --none")
            .example("context use prod")
            .flags(contexts::USE_FLAGS)
            .completes(&[ContextName])
            .formats(&[Simple])
            .of(OWN),
        command("completion", |c| ready(completion::completion(c)).boxed())
            .about("Prints a shell completion script")
            .epilogue(completion::installation)
            .usage("[bash|zsh|fish|powershell]")
            .example("completion bash")
            .completes(&[Shell])
            .of(ALL),
        command("version", |c| ready(help::version(&c.program)).boxed())
            .at_most(0)
            .about("Shows version information")
            .of(ALL),
        command("options", |c| ready(help::options(&c.program)).boxed())
            .at_most(0)
            .about("Lists the global flags")
            .not_in_overview(),
        command("help", |c| ready(help::of(c)).boxed())
            .about("Shows help for a command, or lists the commands")
            .usage("[command] | --all")
            .example("help get")
            .flags(help::FLAGS)
            .completes(&[Topic])
            .of(ALL)
            .not_in_overview(),
    ],
};
