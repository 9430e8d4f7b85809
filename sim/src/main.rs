//! The `quorate-sim` program.

use std::process::ExitCode;

/// A run makes millions of small allocations, and this allocator makes it 7% faster.
#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    // If the library read this variable, each commit would recompile it.
    quorate_sim::main(option_env!("QUORATE_COMMIT"))
}
