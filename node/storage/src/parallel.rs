//! Runs the core's parallel jobs on threads.

use std::any::Any;
use std::ops::ControlFlow;
use std::panic::resume_unwind;
use std::sync::{Mutex, Weak};
use std::thread;

use quorate_core::Blob;
use quorate_core::parallel::{Parallel, Sequential};
use quorate_core::rows::{Job, Rows};
use quorate_system::memory::Memory;

/// Runs jobs on one thread per processor. A single job runs on the calling thread.
#[derive(Clone, Copy, Debug)]
pub(super) struct Threads;

impl Parallel for Threads {
    fn staging_bytes(&self) -> usize {
        quorate_system::memory::limit_bytes().and_then(|bytes| (bytes / 8).try_into().ok()).unwrap_or(usize::MAX)
    }

    fn map<I: Send, O: Send>(&self, inputs: Vec<I>, job: &(dyn Fn(I) -> O + Sync)) -> Vec<O> {
        let processors = thread::available_parallelism().map_or(1, usize::from);
        map_on_threads(processors, || (), inputs, job)
    }
}

/// Runs jobs that mostly wait for the disk, on more threads than there may be processors.
#[derive(Clone, Copy, Debug)]
pub struct Readers {
    on_start: fn(),
}

impl Readers {
    /// The maximum number of jobs that run at once.
    const THREADS: usize = 8;

    /// Each additional thread calls `on_start` first, for example to lower its priority.
    #[must_use]
    pub fn new(on_start: fn()) -> Self {
        Self { on_start }
    }
}

impl Parallel for Readers {
    fn map<I: Send, O: Send>(&self, inputs: Vec<I>, job: &(dyn Fn(I) -> O + Sync)) -> Vec<O> {
        // A scan holds one block of every run of tables, so a small member gets one thread per 64 MiB.
        let threads = Memory::of_process().scale(32).min(Self::THREADS);
        map_on_threads(threads, self.on_start, inputs, job)
    }
}

/// The rows for a call that may read the whole store. Its jobs run on several threads, and stop when the caller has gone.
#[derive(Debug)]
pub struct LongRead<'a, R> {
    /// The rows to read.
    pub rows: &'a R,
    /// The threads for the jobs.
    pub readers: Readers,
    /// The caller holds a strong reference for as long as it waits.
    pub caller: &'a Weak<()>,
}

impl<R: Rows + Sync> Rows for LongRead<'_, R> {
    fn get(&self, key: &[u8]) -> Option<Blob> {
        self.rows.get(key)
    }

    fn get_resident(&self, key: &[u8]) -> Option<Blob> {
        self.rows.get_resident(key)
    }

    fn get_uncached(&self, key: &[u8]) -> Option<Blob> {
        self.rows.get_uncached(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], Blob) -> ControlFlow<()>) {
        self.rows.scan(from, to, visit);
    }

    fn deleted_between(&self, from: &[u8], to: &[u8]) -> usize {
        self.rows.deleted_between(from, to)
    }

    fn run_jobs(&self, count: usize, job: &Job<'_>) -> Vec<Box<dyn Any + Send>> {
        self.readers.map((0..count).collect(), &|number| job(self, number))
    }

    fn is_abandoned(&self) -> bool {
        self.caller.strong_count() == 0
    }
}

/// Runs the jobs on at most this many `threads`, including the calling one. Uses fewer if the system refuses a thread.
fn map_on_threads<I: Send, O: Send>(
    threads: usize,
    on_start: fn(),
    inputs: Vec<I>,
    job: &(dyn Fn(I) -> O + Sync),
) -> Vec<O> {
    let threads = threads.min(inputs.len());
    if threads < 2 {
        return Sequential.map(inputs, job);
    }
    let queue = Mutex::new(inputs.into_iter().enumerate());
    let next = || queue.lock().expect("no holder panics").next();
    let work = || std::iter::from_fn(next).map(|(at, input)| (at, job(input))).collect::<Vec<_>>();
    let start = || {
        on_start();
        work()
    };
    let mut outputs: Vec<(usize, O)> = thread::scope(|scope| {
        // This thread works, too: what it frees is used again, and the memory of a thread that ends may be left over.
        let others: Vec<_> =
            (1..threads).map_while(|_| thread::Builder::new().spawn_scoped(scope, start).ok()).collect();
        let own = work();
        let others = others.into_iter().flat_map(|it| it.join().unwrap_or_else(|panic| resume_unwind(panic)));
        own.into_iter().chain(others).collect()
    });
    outputs.sort_unstable_by_key(|(at, _)| *at);
    outputs.into_iter().map(|(_, output)| output).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_wait_at_the_same_time() {
        let barrier = std::sync::Barrier::new(Readers::THREADS);
        let inputs: Vec<usize> = (0..Readers::THREADS).collect();
        let job = |input| {
            barrier.wait();
            input
        };
        assert_eq!(Readers::new(|| ()).map(inputs.clone(), &job), inputs);
    }

    #[test]
    fn results_stand_in_the_order_of_the_inputs() {
        for count in [0, 1, 2, 1000] {
            let inputs: Vec<u64> = (0..count).collect();
            assert_eq!(Threads.map(inputs.clone(), &|input| input * 3), Sequential.map(inputs, &|input| input * 3));
        }
    }
}
