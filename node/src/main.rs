//! The `quorate` binary. It runs a member, a proxy or `quorate dev`.

use std::process::ExitCode;

use quorate_allocator::Allocator;
use quorate_dev::Inherited;
use quorate_server::program::{self, entry_point};
use quorate_server::proxy;
use quorate_system::memory::{self, Memory};
use quorate_system::platform;

/// A put allocates in one thread and frees in another; the system's allocator spends a sixth of its CPU on that.
#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> ExitCode {
    quorate_allocator::configure();
    quorate_system::commit::set(option_env!("QUORATE_COMMIT"), env!("CARGO_MANIFEST_DIR"));
    if Memory::of_process().is_tight() {
        quorate_allocator::release_promptly(memory::limit_bytes().unwrap_or(u64::MAX));
    }
    quorate_system::heap::set_collector(quorate_allocator::collect);
    if let Some(code) = entry_point::run() {
        return code;
    }
    let inherited = Inherited::read();
    // An idle member's heap is small and scattered, so huge pages would quadruple its memory use.
    platform::set_huge_pages_disabled(true);
    let args = match program::args() {
        Ok(args) => args,
        Err(code) => return code,
    };
    quorate_dev::run(&args, &inherited).or_else(|| proxy::run(&args)).unwrap_or_else(|| program::run_member(&args))
}
