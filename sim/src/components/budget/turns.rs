//! The order in which jobs get a worker thread.

use quorate_core::rng::Rng;
use quorate_member::budget::{Client, Cost, Turns};

use crate::components::{Outcome, below};
use crate::plan::draw::one_of;

const CLIENTS: u64 = 3;

#[derive(Clone, Copy)]
struct Job {
    client: u64,
    cost: Cost,
    /// The step in which the job was queued.
    id: u32,
}

/// Jobs start in order for each connection, connections take turns, and none gets all threads of a kind.
pub(super) fn take_turns(rng: &mut Rng) -> Outcome {
    let (short_threads, long_threads) = (one_of(rng, &[2, 4]), one_of(rng, &[2, 3]));
    let mut turns = Turns::new(short_threads, long_threads);
    let (mut waiting, mut running) = (Vec::<Job>::new(), Vec::<Job>::new());
    // The step since which each connection has waited for a turn of each kind.
    let mut since = [[0; 2]; CLIENTS as usize];
    for step in 0..150 {
        match rng.below(3) {
            0 => {
                let (client, cost) = (rng.below(CLIENTS), one_of(rng, &[Cost::Short, Cost::Long]));
                if !waiting.iter().any(|job| job.client == client && job.cost == cost) {
                    since[client as usize][cost as usize] = step;
                }
                waiting.push(Job { client, cost, id: step });
                turns.push(&Client::new(client), cost, step);
            }
            1 if !running.is_empty() => {
                let job = running.swap_remove(below(rng, running.len()));
                turns.finish(&Client::new(job.client), job.cost);
            }
            _ => {
                let may_start = |job: &Job| {
                    let threads = if job.cost == Cost::Short { short_threads } else { long_threads };
                    let busy = running.iter().filter(|it| it.cost == job.cost);
                    busy.clone().count() < threads && busy.filter(|it| it.client == job.client).count() + 1 < threads
                };
                let rank = |job: &Job| (job.cost == Cost::Long, since[job.client as usize][job.cost as usize]);
                let next = waiting.iter().copied().filter(may_start).min_by_key(rank);
                same!("the next job", turns.start(), next.map(|job| (Client::new(job.client), job.cost, job.id)));
                if let Some(job) = next {
                    waiting.retain(|other| other.id != job.id);
                    running.push(job);
                    since[job.client as usize][job.cost as usize] = step;
                }
            }
        }
        same!("the number of waiting jobs", turns.waiting(), waiting.len());
    }
    Ok(())
}
