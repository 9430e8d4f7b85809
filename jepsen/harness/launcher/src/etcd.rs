//! Finds or builds the real etcd programs that tests compare Quorate with.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::{Error, Result};

/// Returns the path of `program`, such as `etcdctl`, in the directory that `QUORATE_ETCD` names. Any version is accepted.
pub fn configured(program: &str) -> Option<PathBuf> {
    let path = Path::new(&std::env::var_os("QUORATE_ETCD")?).join(program);
    path.is_file().then_some(path)
}

/// Returns etcd 3.7 if it is in `QUORATE_ETCD`. Otherwise builds it if `QUORATE_CI` is set, or returns `None`.
pub fn server_3_7() -> Result<Option<PathBuf>> {
    find_or_build("etcd", configured("etcd"), "--version", "etcd Version: 3.7.")
}

/// Returns etcdctl 3.7 if it is in `QUORATE_ETCD`, or in `PATH` if that variable is not set. Otherwise builds it if
/// `QUORATE_CI` is set, or returns `None`.
pub fn etcdctl_3_7() -> Result<Option<PathBuf>> {
    let directories = std::env::var_os("QUORATE_ETCD").or_else(|| std::env::var_os("PATH")).unwrap_or_default();
    let candidates = std::env::split_paths(&directories).map(|directory| directory.join("etcdctl"));
    find_or_build("etcdctl", candidates, "version", "etcdctl version: 3.7.")
}

fn find_or_build(
    program: &str,
    candidates: impl IntoIterator<Item = PathBuf>,
    version_argument: &str,
    version_prefix: &str,
) -> Result<Option<PathBuf>> {
    let is_3_7 = |path: &PathBuf| {
        let mut command = Command::new(path);
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"ETCDCTL_")) {
            command.env_remove(name);
        }
        command.arg(version_argument).output().is_ok_and(|output| output.stdout.starts_with(version_prefix.as_bytes()))
    };
    match candidates.into_iter().find(is_3_7) {
        None if std::env::var_os("QUORATE_CI").is_some() => build(program).map(Some),
        found => Ok(found),
    }
}

fn build(program: &str) -> Result<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    let script = root.join("ci/lib/etcd.sh");
    let output = Command::new(&script).args(["3.7", program]).output();
    let output = output.map_err(|error| Error::Start { program: script, error })?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        return Err(Error::BuildEtcd { program: program.to_owned(), stderr });
    }
    // The script prints a directory, which may be relative to the repository.
    Ok(root.join(String::from_utf8_lossy(&output.stdout).trim()).join(program))
}
