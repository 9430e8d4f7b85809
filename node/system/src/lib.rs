//! Operating-system services that the server, its storage and `quoratectl` share: arguments, signals, networking, file
//! descriptor limits, thread priorities and systemd notifications. It also hides the differences between Linux and macOS.
//!
//! In a static build, this package also links `static_nss.c`, which stops glibc from loading NSS plugins. Every program that is
//! released as a static binary must therefore use this package.

mod address;
pub mod argv;
pub mod bounded;
#[doc(hidden)]
pub mod commit;
pub mod dns;
pub mod fd_limits;
#[doc(hidden)]
pub mod heap;
pub mod memory;
#[doc(hidden)]
pub mod net;
#[doc(hidden)]
pub mod platform;
pub mod priority;
pub mod private;
#[doc(hidden)]
pub mod process;
#[doc(hidden)]
pub mod secrets;
pub mod service_manager;
pub mod signals;
#[doc(hidden)]
pub mod task;
