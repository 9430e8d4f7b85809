//! Finds the programs that tests need, and runs them without the user's environment.
//!
//! A test that needs a program is marked `#[ignore = "needs ..."]`. It runs only on request, so it panics if the program is
//! missing.

use std::env;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The variables that a program needs to run on this machine, or to report coverage and panics.
const INHERITED: [&str; 5] = ["PATH", "TMPDIR", "LD_LIBRARY_PATH", "LLVM_PROFILE_FILE", "RUST_BACKTRACE"];

/// Returns a command that does not inherit the user's settings, such as `ETCD_*`, proxies, the locale or the time zone.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.env_clear().envs(INHERITED.iter().filter_map(|name| Some((name, env::var_os(name)?))));
    command
}

/// Returns the path of `etcd`, `etcdctl` or `etcdutl` in the directory that `QUORATE_ETCD` names. It may have any version.
pub fn etcd(program: &str) -> PathBuf {
    configured(program).unwrap_or_else(|| panic!("this test needs {program}: set QUORATE_ETCD=$(ci/lib/etcd.sh)"))
}

/// Returns the path of `etcd`, `etcdctl` or `etcdutl` of one minor version, such as `3.7`.
///
/// The program is in `$QUORATE_ETCD_VERSIONS/<version>`, or in `QUORATE_ETCD` if that has the right version.
pub fn etcd_release(version: &str, program: &str) -> PathBuf {
    let argument = if program == "etcd" { "--version" } else { "version" };
    let has_version = |path: &PathBuf| {
        let output = command(path).arg(argument).output().map(|output| output.stdout).unwrap_or_default();
        String::from_utf8_lossy(&output).to_lowercase().starts_with(&format!("{program} version: {version}."))
    };
    let listed = env::var_os("QUORATE_ETCD_VERSIONS").map(|all| Path::new(&all).join(version).join(program));
    listed.into_iter().chain(configured(program)).find(has_version).unwrap_or_else(|| {
        panic!(
            "this test needs {program} {version}: set QUORATE_ETCD=$(ci/lib/etcd.sh {version}) or QUORATE_ETCD_VERSIONS"
        )
    })
}

/// Returns the path of `program` in the directory that `QUORATE_ETCD` names, if it exists.
fn configured(program: &str) -> Option<PathBuf> {
    let path = Path::new(&env::var_os("QUORATE_ETCD")?).join(program);
    path.is_file().then_some(path)
}
