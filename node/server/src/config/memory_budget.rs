//! The value of `--memory-budget-bytes`.

use quorate_etcd::config_error::ConfigError;
use quorate_member::sizing::BUDGET_BYTES_MIN as BYTES_MIN;
use quorate_system::memory::Memory;

use super::flags::Flags;
use super::memory_limit::limits_of;

/// The size of a member's memory budget. The default depends on the machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemoryBudget(pub(crate) Option<u64>);

impl MemoryBudget {
    pub(super) fn from_flags(flags: &Flags) -> Self {
        Self::new(flags.uint("memory-budget-bytes"))
    }

    /// Returns the budget for this value of the flag.
    pub(crate) fn new(bytes: u64) -> Self {
        Self(Some(bytes).filter(|bytes| *bytes > 0))
    }

    pub(crate) fn check(self) -> Result<(), ConfigError> {
        let Some(bytes @ ..BYTES_MIN) = self.0 else { return Ok(()) };
        Err(ConfigError::invalid(format!("--memory-budget-bytes={bytes} must be 0 or at least {BYTES_MIN}")))
    }

    /// Returns the configured size, or else a quarter of the memory that the process may use. A process
    /// survives a moment above `memory.high`, so the default can reach half of that limit.
    #[must_use]
    pub(crate) fn bytes(self) -> u64 {
        limits_of(Memory::of_process()).budget_bytes(self.0)
    }
}
