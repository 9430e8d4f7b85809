//! Reads the version of an etcd binary.

use std::path::Path;
use std::process::Command;

use anyhow::Context as _;

/// Returns the minor version and the patch release of `etcd`, such as `(5, 21)` for 3.5.21.
pub(crate) fn of(etcd: &Path) -> anyhow::Result<(u32, u32)> {
    let output =
        Command::new(etcd).arg("--version").output().with_context(|| format!("starting {}", etcd.display()))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let numbers = text.lines().find_map(|line| line.strip_prefix("etcd Version: 3.")?.split_once('.'));
    let numbers = numbers.and_then(|(minor, rest)| minor.parse().ok().zip(rest.split('-').next()?.parse().ok()));
    numbers.with_context(|| format!("{} prints no version of etcd: {text:?}", etcd.display()))
}
