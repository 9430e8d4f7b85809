//! Names the setting of a systemd unit that would fix an error. The unit's sandbox causes errors that an operator cannot
//! reproduce in a shell.
//!
//! No function returns advice unless systemd has started this process.

use std::io::ErrorKind;
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;
use std::{env, fs};

/// The directories that `ProtectHome=` hides.
const HOMES: [&str; 3] = ["/home", "/root", "/run/user"];

/// Returns advice for a file or a directory that cannot be used.
pub(crate) fn file_advice(path: &Path, kind: ErrorKind) -> Option<String> {
    advice(file_change(path, kind)?)
}

/// Returns advice if the unit hides one of the files that a part of the member has failed to load.
pub(crate) fn input_advice<'a>(paths: impl IntoIterator<Item = &'a Path>) -> Option<String> {
    let mut in_homes = paths.into_iter().filter(|path| is_in_home(path));
    in_homes.find_map(|path| file_advice(path, fs::metadata(path).err()?.kind()))
}

/// Returns advice for an `address`, such as `tcp localhost:2379`, that cannot be bound.
pub(crate) fn listener_advice(address: &str, kind: ErrorKind) -> Option<String> {
    advice(listener_change(address, kind)?)
}

/// Returns advice for a failure of `--memory-mlock`.
pub(crate) fn locked_memory_advice() -> Option<String> {
    advice("add LimitMEMLOCK=infinity to the unit")
}

fn advice(change: &str) -> Option<String> {
    // The children of a service, such as a terminal's, inherit both variables. Before version 248, systemd sets only one.
    let is_inherited = env::var("SYSTEMD_EXEC_PID").is_ok_and(|pid| pid != std::process::id().to_string());
    let is_service = env::var_os("INVOCATION_ID").is_some() && !is_inherited;
    is_service.then(|| format!("Under systemd, {change}. See docs/operations/systemd.md."))
}

fn is_in_home(path: &Path) -> bool {
    HOMES.iter().any(|home| path.starts_with(home))
}

fn file_change(path: &Path, kind: ErrorKind) -> Option<&'static str> {
    let is_standard_stream = ["/dev/stdout", "/dev/stderr"].map(Path::new).contains(&path);
    Some(match kind {
        ErrorKind::PermissionDenied if is_in_home(path) => {
            "a path in a home directory may need ProtectHome=no in the unit"
        }
        ErrorKind::ReadOnlyFilesystem => {
            "ProtectSystem= may have made the directory read-only. If so, create it and add it to the unit's ReadWritePaths="
        }
        ErrorKind::PermissionDenied | ErrorKind::NotFound if path.starts_with("/var/log") => {
            "add LogsDirectory=quorate to the unit, and put the file in /var/log/quorate"
        }
        _ if is_standard_stream && fs::metadata(path).is_ok_and(|found| found.file_type().is_socket()) => {
            "the standard streams are sockets, which cannot be opened by path. Add LogsDirectory=quorate to the unit, and \
             use a file in /var/log/quorate"
        }
        _ => return None,
    })
}

fn listener_change(address: &str, kind: ErrorKind) -> Option<&'static str> {
    match (address.strip_prefix("unix ").map(Path::new), kind) {
        (None, ErrorKind::PermissionDenied) => Some(
            "a port below 1024 needs AmbientCapabilities=CAP_NET_BIND_SERVICE and \
             CapabilityBoundingSet=CAP_NET_BIND_SERVICE in the unit",
        ),
        (Some(path), ErrorKind::PermissionDenied) if is_in_home(path) => file_change(path, kind),
        (Some(_), ErrorKind::PermissionDenied | ErrorKind::NotFound) => {
            Some("add RuntimeDirectory=quorate to the unit, and put the socket in /run/quorate")
        }
        (path, _) => file_change(path?, kind),
    }
}
