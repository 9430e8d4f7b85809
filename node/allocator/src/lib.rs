//! The server's allocator, mimalloc. This package is internal to Quorate.
//!
//! It contains Quorate's only `unsafe` calls. mimalloc's Rust bindings have no safe function that sets an option, or that
//! returns free memory to the system.

use std::ffi::c_long;

use libmimalloc_sys::{
    mi_collect, mi_option_allow_thp, mi_option_arena_purge_mult, mi_option_generic_collect, mi_option_page_full_retain,
    mi_option_page_reclaim_on_free, mi_option_purge_delay, mi_option_set_default, mi_option_t,
};
pub use mimalloc::MiMalloc as Allocator;

/// Keeps the allocator from asking for huge pages, and from quadrupling its delay before it returns free memory.
///
/// Call this before the first allocation. mimalloc's feature `no_thp` would disable huge pages before `main`, so that
/// `quorate dev` could not pass the user's own setting on to its command.
pub fn configure() {
    set_defaults(&[(mi_option_allow_thp, 0), (mi_option_arena_purge_mult, 1)]);
}

/// Makes the allocator of a process with `memory_bytes` return free memory to the system after 10 ms. By default it waits
/// for a second, in which a member with 256 MiB can allocate another 50 MiB. Variables such as `MIMALLOC_PURGE_DELAY` take
/// precedence.
///
/// Below 256 MiB it does not wait at all, and threads give up their full pages. Otherwise memory that another thread frees
/// stays in use until the allocating thread runs again.
///
/// Call this before the process starts a thread, because mimalloc does not synchronize its options.
pub fn release_promptly(memory_bytes: u64) {
    let options: &[(mi_option_t, c_long)] = if memory_bytes < 256 << 20 {
        &[
            (mi_option_purge_delay, 0),
            (mi_option_generic_collect, 100),
            (mi_option_page_reclaim_on_free, -1),
            (mi_option_page_full_retain, 0),
        ]
    } else {
        &[(mi_option_purge_delay, 10)]
    };
    set_defaults(options);
}

#[expect(unsafe_code)]
fn set_defaults(options: &[(mi_option_t, c_long)]) {
    for &(option, value) in options {
        // SAFETY: The function checks the option's range, and stores one integer in a static table. It runs only at the
        // start of `main`, so no other thread reads that table.
        unsafe { mi_option_set_default(option, value) }
    }
}

/// Gives up the calling thread's empty pages, and returns the process's free memory to the system. Unless `is_immediate` is
/// set, recently freed memory is kept for reuse.
#[expect(unsafe_code)]
pub fn collect(is_immediate: bool) {
    // SAFETY: Any thread may call the function, and it moves or frees no live block.
    unsafe { mi_collect(is_immediate) }
}
