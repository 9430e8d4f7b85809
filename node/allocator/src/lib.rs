//! The server's allocator, mimalloc. This package is internal to Quorate.
//!
//! It contains Quorate's only `unsafe` call. mimalloc reads its environment variables before `main` runs, and has no safe
//! function that sets an option afterwards.

use std::ffi::{c_int, c_long};

#[doc(hidden)]
pub use mimalloc::MiMalloc as Allocator;

/// The value of `mi_option_purge_delay` in `mimalloc.h`. The Rust bindings do not have it.
const PURGE_DELAY: c_int = 15;

/// Makes the allocator return free memory to the system after 10 ms, unless `MIMALLOC_PURGE_DELAY` is set. By default it
/// waits for a second, in which a member with 256 MiB can allocate another 50 MiB.
///
/// Call this before the process starts a thread, because mimalloc does not synchronize its options.
#[doc(hidden)]
#[expect(unsafe_code)]
pub fn release_promptly() {
    const MILLISECONDS: c_long = 10;
    unsafe extern "C" {
        fn mi_option_set_default(option: c_int, value: c_long);
    }
    // SAFETY: The declaration matches `mimalloc.h`. The function checks the option's range, and stores one integer in a
    // static table. The only caller is the start of `main`, so no other thread reads that table.
    unsafe { mi_option_set_default(PURGE_DELAY, MILLISECONDS) }
}
