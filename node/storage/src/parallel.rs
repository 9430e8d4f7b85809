//! Runs the core's parallel jobs on threads.

use std::panic::resume_unwind;
use std::sync::Mutex;
use std::thread;

use quorate_core::parallel::{Parallel, Sequential};

/// Runs jobs on one thread per processor. A single job runs on the calling thread.
#[derive(Clone, Copy, Debug)]
pub(super) struct Threads;

impl Parallel for Threads {
    fn map<I: Send, O: Send>(&self, inputs: Vec<I>, job: &(dyn Fn(I) -> O + Sync)) -> Vec<O> {
        let processors = thread::available_parallelism().map_or(1, usize::from);
        if inputs.len() < 2 || processors < 2 {
            return Sequential.map(inputs, job);
        }
        let threads = processors.min(inputs.len());
        let queue = Mutex::new(inputs.into_iter().enumerate());
        let next = || queue.lock().expect("no holder panics").next();
        let work = || std::iter::from_fn(next).map(|(at, input)| (at, job(input))).collect::<Vec<_>>();
        let mut outputs: Vec<(usize, O)> = thread::scope(|scope| {
            // This thread works, too: what it frees is used again, and the memory of a thread that ends may be left over.
            let others: Vec<_> = (1..threads).map(|_| scope.spawn(work)).collect();
            let own = work();
            let others = others.into_iter().flat_map(|it| it.join().unwrap_or_else(|panic| resume_unwind(panic)));
            own.into_iter().chain(others).collect()
        });
        outputs.sort_unstable_by_key(|(at, _)| *at);
        outputs.into_iter().map(|(_, output)| output).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_stand_in_the_order_of_the_inputs() {
        for count in [0, 1, 2, 1000] {
            let inputs: Vec<u64> = (0..count).collect();
            assert_eq!(Threads.map(inputs.clone(), &|input| input * 3), Sequential.map(inputs, &|input| input * 3));
        }
    }
}
