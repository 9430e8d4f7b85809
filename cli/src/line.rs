//! The command line: how commands are defined, found and described, and what a running command receives.

mod context;
pub(crate) mod definition;
pub(crate) mod find;
pub(crate) mod help;
pub(crate) mod invocation;
mod program;
pub(crate) mod target;

pub use context::Context;
pub(crate) use context::authenticated;
pub use definition::Command;
pub use program::Program;
