//! Operating-system services that the server, its storage and `quoratectl` share: arguments, signals, networking, file
//! descriptor limits, thread priorities and systemd notifications. It also hides the differences between Linux and macOS.
//!
//! In a static build, this package also links `static_nss.c`, which stops glibc from loading NSS plugins. Every program that is
//! released as a static binary must therefore use this package.

pub mod access;
mod address;
pub mod argv;
pub mod bounded;
pub mod commit;
pub mod dns;
pub mod fd_limits;
pub mod heap;
pub mod memory;
pub mod net;
pub mod platform;
pub mod priority;
pub mod private;
pub mod process;
pub mod secrets;
pub mod service_manager;
pub mod signals;
pub mod task;
