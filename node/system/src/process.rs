//! Finds and controls the processes of `quorate dev`.
//!
//! Each task has a mechanism for Linux, and a *portable* one for macOS:
//!
//! | Task | Linux | Portable |
//! |---|---|---|
//! | receive blocked signals | `signalfd` | a thread in `sigwait` |
//! | notice the parent's exit | a signal from the kernel | a thread that polls |
//! | find orphaned descendants | a subreaper | an environment variable |
//! | list connections | `/proc` | `lsof` |

mod blocked_signals;
mod connections;
mod group;
mod parent;
mod reaper;
mod table;

pub use self::blocked_signals::BlockedSignals;
pub use self::connections::{Connection, connections};
pub use self::group::{group_of, is_in_foreground, own_group};
pub use self::parent::signal_on_parent_exit;
pub use self::reaper::Reaper;
pub use self::table::{ProcessInfo, ancestors, descendants};

/// Returns whether the portable mechanisms are in use. Tests select them on Linux with `QUORATE_DEV_PORTABLE=1`.
#[must_use]
pub fn is_portable() -> bool {
    !cfg!(target_os = "linux") || std::env::var_os("QUORATE_DEV_PORTABLE").is_some_and(|value| value == "1")
}
