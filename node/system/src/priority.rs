//! Scheduling priority of background threads.

/// Lowers the priority of the calling thread for good: it gets a third of the processor time that others get. (Linux)
pub fn give_way_to_clients() {
    const NICENESS: i32 = 5;
    let _ = rustix::process::nice(NICENESS); // If the system refuses, nothing else changes.
}
