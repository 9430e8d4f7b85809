//! Names the setting of a systemd unit that would fix an error. The unit's sandbox causes errors that an operator cannot
//! reproduce in a shell.

use std::env;

/// The directories that `ProtectHome=` hides.
const HOMES: [&str; 3] = ["/home/", "/root/", "/run/user/"];

/// Returns advice for `error` if systemd has started this process, and a setting of the unit may be the cause.
pub(crate) fn advice(error: &str) -> Option<String> {
    // The children of a service, such as a terminal's, inherit both variables. Before version 248, systemd sets only one.
    let is_inherited = env::var("SYSTEMD_EXEC_PID").is_ok_and(|pid| pid != std::process::id().to_string());
    let change = change(error).filter(|_| env::var_os("INVOCATION_ID").is_some() && !is_inherited)?;
    Some(format!("Under systemd, {change}. See docs/operations/systemd.md."))
}

/// Reads the text of the error, because most errors about files keep only etcd's wording of their cause.
fn change(error: &str) -> Option<&'static str> {
    let error = error.to_lowercase();
    let is_under = |directory: &str| error.split([' ', '"']).any(|word| word.starts_with(directory));
    let is_denied = error.contains("permission denied");
    Some(if is_denied && HOMES.into_iter().any(is_under) {
        "a path in a home directory may need ProtectHome=no in the unit"
    } else if error.contains("read-only file system") {
        "ProtectSystem= may have made the directory read-only. If so, create it and add it to the unit's ReadWritePaths="
    } else if is_denied && error.starts_with("listen tcp") {
        "a port below 1024 needs AmbientCapabilities=CAP_NET_BIND_SERVICE and \
         CapabilityBoundingSet=CAP_NET_BIND_SERVICE in the unit"
    } else if error.starts_with("listen unix") && (is_denied || error.contains("no such file")) {
        "add RuntimeDirectory=quorate to the unit, and put the socket in /run/quorate"
    } else if is_under("/var/log/") && (is_denied || error.contains("no such file")) {
        "add LogsDirectory=quorate to the unit, and put the file in /var/log/quorate"
    } else if is_under("/dev/std") && error.contains("no such device") {
        "the standard streams are sockets, which cannot be opened by path. Add LogsDirectory=quorate to the unit, and \
         use a file in /var/log/quorate"
    } else if error.starts_with("--memory-mlock") {
        "add LimitMEMLOCK=infinity to the unit"
    } else {
        return None;
    })
}
