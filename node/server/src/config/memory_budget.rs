//! The value of `--memory-budget-bytes`.

use quorate_etcd::config_error::ConfigError;
use quorate_system::memory::Memory;

use super::flags::Flags;

const BYTES_MIN: u64 = 1 << 20;
/// The default if the amount of memory is unknown.
const BYTES_FALLBACK: u64 = 1 << 30;

/// The size of a member's memory budget. The default depends on the machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryBudget(Option<u64>);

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
    pub fn bytes(self) -> u64 {
        let memory = Memory::of_process();
        let default =
            || memory.bytes().zip(memory.hard_bytes()).map_or(BYTES_FALLBACK, |(soft, hard)| (soft / 2).min(hard / 4));
        self.0.unwrap_or_else(default).max(BYTES_MIN)
    }
}
