//! The settings that are not fields of [`Config`](super::Config), because a new field would break programs that
//! construct one.

use quorate_etcd::config_error::ConfigError;

use super::MemoryBudget;
use super::flags::Flags;
use crate::migration::MigrationFlags;

/// The settings of a member in addition to its [`Config`](super::Config).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Extras {
    /// The memory for replies and watch events. (`--memory-budget-bytes`)
    pub budget: MemoryBudget,
    /// Whether the web console is served. (`--enable-console`)
    pub has_console: bool,
    /// Whether etcd's v2 API is served. (`--enable-v2`)
    pub has_v2: bool,
    /// Whether the user has chosen the format of the log. (`--log-format`)
    pub has_log_format: bool,
    /// The flags for a move from a running etcd.
    pub migration: MigrationFlags,
}

impl Extras {
    pub(super) fn from_flags(flags: &Flags) -> Result<Self, ConfigError> {
        let has_console = flags.bool("enable-console");
        if has_console && !flags.bool("enable-grpc-gateway") {
            return Err(ConfigError::invalid(
                "--enable-console needs the JSON gateway: remove --enable-grpc-gateway=false".to_owned(),
            ));
        }
        let has_log_format = flags.is_set("log-format") && !flags.text("log-format").is_empty();
        let migration = MigrationFlags {
            forbids_unplanned_switch: flags.bool("forbid-unplanned-switch"),
            learner_serves_all: flags.bool("learner-serves-all"),
        };
        let (budget, has_v2) = (MemoryBudget::from_flags(flags)?, flags.bool("enable-v2"));
        Ok(Self { budget, has_console, has_v2, has_log_format, migration })
    }
}
