//! Writes the commands that the user can paste into a shell.

use std::env;
use std::path::Path;

/// Returns the command that starts this program with `arguments`, in the way that it was started.
pub(super) fn command(arguments: impl IntoIterator<Item = String>) -> String {
    Vec::from_iter([program()].into_iter().chain(arguments)).join(" ")
}

/// Whether `cargo run` has started this program. An installed program has no repository.
pub(super) fn is_run_by_cargo() -> bool {
    env::var_os("CARGO_PKG_NAME").is_some_and(|package| package == env!("CARGO_PKG_NAME"))
}

fn program() -> String {
    if !is_run_by_cargo() {
        return quote(Path::new(&env::args_os().next().unwrap_or_else(|| "quorate-sim".into())));
    }
    let words = [
        Some("cargo run"),
        (!cfg!(debug_assertions)).then_some("--release"),
        Some("-p quorate-sim"),
        cfg!(feature = "mutants").then_some("--features mutants"),
        cfg!(feature = "marks").then_some("--features marks"),
        Some("--"),
    ];
    Vec::from_iter(words.into_iter().flatten()).join(" ")
}

/// Returns `path` as one word of a shell command.
pub(super) fn quote(path: &Path) -> String {
    shlex::try_quote(&path.to_string_lossy()).expect("a path from the system has no NUL").into_owned()
}
