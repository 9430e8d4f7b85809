//! The small system calls that Linux has and macOS lacks, each with its substitute.
//!
//! The two modules have the same functions. [`crate::process`] has the larger mechanisms.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(not(target_os = "linux"))]
mod other;

#[cfg(target_os = "linux")]
pub use self::linux::*;
#[cfg(not(target_os = "linux"))]
pub use self::other::*;

/// Returns the name of this machine, or an empty string if it is unknown.
#[must_use]
pub fn host_name() -> String {
    dns_lookup::get_hostname().unwrap_or_default()
}
