//! The `quorate` binary. See [`quorate_server::program`].

use std::process::ExitCode;

/// A put allocates in one thread and frees in another; the system's allocator spends a sixth of its CPU on that.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    quorate_system::memory::release_promptly_if_scarce();
    quorate_server::program::main()
}
