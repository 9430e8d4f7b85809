//! Describes the settings that `quoratectl config set` has put in the place of flags.

use std::time::Duration;

use quorate_core::overrides::{Overrides, Quota, Retention};
use quorate_etcd::go::format_duration;

/// Returns the name of each overridden flag, without dashes, and its value in the syntax of that flag.
pub(crate) fn overridden_flags(overrides: Overrides) -> Vec<(&'static str, String)> {
    let mut flags = Vec::new();
    if let Some(quota) = overrides.quota {
        let bytes = match quota {
            Quota::Unlimited => "-1".to_owned(),
            Quota::Bytes(bytes) => bytes.to_string(),
        };
        flags.push(("quota-backend-bytes", bytes));
    }
    if let Some(retention) = overrides.retention {
        let (mode, amount) = match retention {
            Retention::WhileRoom => ("periodic", "0".to_owned()),
            Retention::Milliseconds(count) => ("periodic", format_duration(Duration::from_millis(count.get()))),
            Retention::Revisions(count) => ("revision", count.to_string()),
        };
        flags.push(("auto-compaction-mode", mode.to_owned()));
        flags.push(("auto-compaction-retention", amount));
    }
    flags
}
