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
    // A seed has the same trace under every profile, so the command names the one that is quickest after an edit.
    match (cfg!(feature = "mutants"), cfg!(feature = "marks")) {
        (false, false) => "cargo sim",
        (true, false) => "cargo sim-mutants",
        (false, true) => "cargo run --profile optimised -p quorate-sim --features marks --",
        (true, true) => "cargo run --profile optimised -p quorate-sim --features mutants,marks --",
    }
    .to_owned()
}

/// Returns `path` as one word of a shell command.
pub(super) fn quote(path: &Path) -> String {
    shlex::try_quote(&path.to_string_lossy()).expect("a path from the system has no NUL").into_owned()
}
