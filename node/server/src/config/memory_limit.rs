//! The value of `--memory-limit-bytes`.

use quorate_etcd::config_error::ConfigError;
use quorate_member::memory::Limits;
use quorate_system::memory::Memory;

use super::flags::Flags;

const BYTES_MIN: u64 = 32 << 20;

/// The memory from which a member derives the limits of its index and its clients. 0 means the memory of the process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemoryLimit(u64);

impl MemoryLimit {
    pub(super) fn from_flags(flags: &Flags) -> Self {
        Self(flags.uint("memory-limit-bytes"))
    }

    pub(super) fn check(self) -> Result<(), ConfigError> {
        let bytes @ 1..BYTES_MIN = self.0 else { return Ok(()) };
        Err(ConfigError::invalid(format!("--memory-limit-bytes={bytes} must be 0 or at least {BYTES_MIN}")))
    }

    /// Returns the limits. Nothing is limited if the memory is unknown.
    pub(crate) fn limits(self) -> Limits {
        let bytes = Some(self.0).filter(|bytes| *bytes > 0).or(Memory::of_process().bytes());
        Limits::new(bytes.unwrap_or(u64::MAX).max(BYTES_MIN))
    }
}
