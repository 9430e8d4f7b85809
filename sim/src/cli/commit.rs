//! Finds the commit that results belong to.

use std::path::Path;
use std::process::Command;

use super::shell;

/// Returns the commit that the build was given, or else that of the clone in which the program was compiled.
pub(super) fn describe(given: Option<&str>) -> String {
    match (given.filter(|given| !given.is_empty()).map(str::to_owned)).or_else(of_clone) {
        Some(commit) => commit,
        None => format!("unknown, version {}", env!("CARGO_PKG_VERSION")),
    }
}

fn of_clone() -> Option<String> {
    let clone = Path::new(env!("CARGO_MANIFEST_DIR")).parent()?;
    // Without `--git-dir`, Git could find another repository above a copy of the source.
    let arguments = ["--git-dir=.git", "describe", "--always", "--exclude=*", "--abbrev=40", "--dirty"];
    let output = Command::new("git").current_dir(clone).args(arguments).output().ok()?;
    let commit = String::from_utf8(output.stdout).ok().filter(|_| output.status.success())?;
    let caveat = if shell::is_run_by_cargo() { "" } else { " (of the clone, which may have changed since the build)" };
    Some(format!("{}{caveat}", commit.trim()))
}
