//! The value of `--memory-limit-bytes`, and the sizes that follow from a member's memory.

use quorate_etcd::config_error::ConfigError;
use quorate_member::sizing::{self, MEMORY_BYTES_MIN as BYTES_MIN, Sizing};
use quorate_member::wal;
use quorate_system::memory::Memory;

use super::MemberConfig;
use super::flags::Flags;

/// The memory from which a member derives the limits of its index and its clients. 0 means the memory of the process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemoryLimit(pub(crate) u64);

impl MemoryLimit {
    pub(super) fn from_flags(flags: &Flags) -> Self {
        Self(flags.uint("memory-limit-bytes"))
    }

    /// Returns the memory from which the limits of this process follow.
    pub(crate) fn bytes(self) -> u64 {
        limits_of(Memory::of_process()).limit_bytes(Some(self.0).filter(|bytes| *bytes > 0))
    }

    pub(crate) fn check(self) -> Result<(), ConfigError> {
        let bytes @ 1..BYTES_MIN = self.0 else { return Ok(()) };
        Err(ConfigError::invalid(format!("--memory-limit-bytes={bytes} must be 0 or at least {BYTES_MIN}")))
    }
}

impl MemberConfig {
    /// Returns the settings from which the member's sizes follow, if its disk allows a log with these options.
    pub(crate) fn sizing(&self, log: wal::Options) -> Sizing {
        Sizing {
            budget_bytes: self.budget.0,
            memory_limit_bytes: Some(self.memory_limit.0).filter(|bytes| *bytes > 0),
            message_bytes_max: self.limits.message_bytes_max(),
            segment_bytes: log.segment_bytes,
        }
    }
}

pub(super) fn limits_of(memory: Memory) -> sizing::Memory {
    sizing::Memory { bytes: memory.bytes(), hard_bytes: memory.hard_bytes() }
}

/// Returns the sizes of a member in a process with `memory`.
pub(crate) fn sizes(sizing: Sizing, memory: Memory) -> sizing::Sizes {
    sizing.sizes(limits_of(memory), |full_bytes| memory.scale(full_bytes))
}
