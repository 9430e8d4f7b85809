//! Lets the driver run independent jobs on several threads, which this crate cannot start itself.

use alloc::vec::Vec;

/// Runs jobs that do not depend on each other.
pub trait Parallel {
    /// Runs `job` on each input, possibly in parallel, and returns the results in input order.
    fn map<I: Send, O: Send>(&self, inputs: Vec<I>, job: &(dyn Fn(I) -> O + Sync)) -> Vec<O>;

    /// Returns the memory that the jobs of loading a store may use for keys that are not in the index yet.
    fn staging_bytes(&self) -> usize {
        usize::MAX
    }
}

/// Runs the jobs one after another on the calling thread.
#[derive(Clone, Copy, Debug)]
pub struct Sequential;

impl Parallel for Sequential {
    fn map<I: Send, O: Send>(&self, inputs: Vec<I>, job: &(dyn Fn(I) -> O + Sync)) -> Vec<O> {
        inputs.into_iter().map(job).collect()
    }
}
