//! Refuses a configuration that is weaker than a setting that it ignores.
//!
//! The readers of the command line, the environment and the file report each setting that they skip. The flag's row in
//! `config/table.rs` decides whether that matters.

use quorate_etcd::config_error::ConfigError;

use super::HoldsMember;
use super::definition::{Flag, Protection, Stronger};
use super::file;
use super::flags::Flags;
use super::spelling::flag_meant;
use super::strength::is_weaker;

/// A setting that was skipped, although its flag protects data or access.
#[derive(Debug)]
pub(super) struct Skipped {
    flag: &'static Flag,
    stronger: Stronger,
    value: String,
    /// The setting and the reason, as the subject of a sentence.
    source: String,
}

impl Skipped {
    /// Describes the skipped setting `name`, which may be misspelt. Returns `None` if it cannot ask for protection.
    pub(super) fn new(name: &str, value: &str, source: String) -> Option<Self> {
        let flag = flag_meant(name).filter(|_| !value.is_empty())?;
        let is_exact = name.replace('_', "-").eq_ignore_ascii_case(flag.name);
        let stronger = match flag.protection.stronger {
            Stronger::Neither => return None,
            // Scripts keep the files of etcd's clients in variables such as ETCD_CA_FILE, beside the server's own settings.
            Stronger::Same if !is_exact => Stronger::Set,
            stronger => stronger,
        };
        Some(Self { flag, stronger, value: value.to_owned(), source })
    }

    /// Returns whether the value is the flag's default.
    pub(super) fn is_default(&self) -> bool {
        self.flag.is_default(&self.value)
    }

    fn is_missed(&self, flags: &Flags, has_data: bool, holds_member: HoldsMember) -> bool {
        let Protection { alternatives, prerequisites, is_for_empty_member, .. } = self.flag.protection;
        let has_any = |names: &[&str]| names.iter().any(|name| flags.differs_from_default(name));
        let matters = (prerequisites.is_empty() || has_any(prerequisites)) && !(is_for_empty_member && has_data);
        matters && !has_any(alternatives) && is_weaker(flags, self.flag, self.stronger, &self.value, holds_member)
    }
}

/// Fails if `flags` are weaker than a setting that was skipped. `has_data` is whether their data directory holds a member.
pub(super) fn check(flags: &Flags, has_data: bool, holds_member: HoldsMember) -> Result<(), ConfigError> {
    let Some(Skipped { flag, source, .. }) =
        flags.skipped.iter().find(|it| it.is_missed(flags, has_data, holds_member))
    else {
        return Ok(());
    };
    let remedy = match flags.is_file {
        true => format!("set {} once in the configuration file", file::key_of(flag.name)),
        false => format!("pass --{} once", flag.name),
    };
    Err(ConfigError::invalid(format!("{source} asks for protection, but would be ignored: remove it, and {remedy}")))
}

#[cfg(test)]
mod tests;
