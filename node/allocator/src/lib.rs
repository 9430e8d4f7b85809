//! The server's allocator, mimalloc. This package is internal to Quorate.
//!
//! It contains Quorate's only `unsafe` call. mimalloc reads its environment variables before `main` runs, and has no safe
//! function that sets an option afterwards.

use std::ffi::{c_int, c_long};

#[doc(hidden)]
pub use mimalloc::MiMalloc as Allocator;

// Values of `mi_option_t` in `mimalloc.h`. The Rust bindings do not have them.
const PURGE_DELAY: c_int = 15;
const GENERIC_COLLECT: c_int = 34;
const PAGE_RECLAIM_ON_FREE: c_int = 35;
const PAGE_FULL_RETAIN: c_int = 36;

/// Makes the allocator of a process with `memory_bytes` return free memory to the system after 10 ms. By default it waits
/// for a second, in which a member with 256 MiB can allocate another 50 MiB. Variables such as `MIMALLOC_PURGE_DELAY` take
/// precedence.
///
/// Below 256 MiB it does not wait at all, and threads give up their full pages. Otherwise memory that another thread frees
/// stays in use until the allocating thread runs again.
///
/// Call this before the process starts a thread, because mimalloc does not synchronize its options.
#[doc(hidden)]
#[expect(unsafe_code)]
pub fn release_promptly(memory_bytes: u64) {
    unsafe extern "C" {
        fn mi_option_set_default(option: c_int, value: c_long);
    }
    let options: &[(c_int, c_long)] = if memory_bytes < 256 << 20 {
        &[(PURGE_DELAY, 0), (GENERIC_COLLECT, 100), (PAGE_RECLAIM_ON_FREE, -1), (PAGE_FULL_RETAIN, 0)]
    } else {
        &[(PURGE_DELAY, 10)]
    };
    for &(option, value) in options {
        // SAFETY: The declaration matches `mimalloc.h`. The function checks the option's range, and stores one integer in a
        // static table. The only caller is the start of `main`, so no other thread reads that table.
        unsafe { mi_option_set_default(option, value) }
    }
}
