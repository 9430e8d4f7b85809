//! Scheduling priority of background threads.

/// Permanently lowers the calling thread's priority, so that it gets a third of the CPU time of other threads. (Linux)
pub fn give_way_to_clients() {
    const NICENESS: i32 = 5;
    crate::platform::lower_thread_priority(NICENESS);
}
