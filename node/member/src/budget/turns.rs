//! The queue of a thread pool, in which clients take turns and long jobs cannot starve short ones.

use std::collections::{BTreeMap, VecDeque};

use super::Client;

/// How long a job may run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cost {
    /// The job's work is bounded, although it may wait for the disk.
    Short,
    /// The job's work grows with the size of the store or of a reply.
    Long,
}

/// The jobs that wait for a thread.
///
/// Only some of the threads may run long jobs, so the others are available for short jobs. One client never gets all
/// the threads of a kind, so another client's job starts at once.
#[derive(Debug)]
pub struct Turns<T> {
    short: Queue<T>,
    long: Queue<T>,
}

#[derive(Debug)]
struct Queue<T> {
    threads: usize,
    /// `running <= threads`
    running: usize,
    waiting: usize,
    /// The clients that have running or waiting jobs.
    clients: BTreeMap<Client, Jobs<T>>,
    /// The clients that have waiting jobs, in the order of their turns.
    turns: VecDeque<Client>,
}

#[derive(Debug)]
struct Jobs<T> {
    running: usize,
    waiting: VecDeque<T>,
}

impl<T> Turns<T> {
    /// Creates a queue that runs at most this many short and long jobs at a time.
    ///
    /// # Panics
    /// If either number is less than 2.
    #[must_use]
    pub fn new(short_threads: usize, long_threads: usize) -> Self {
        Self { short: Queue::new(short_threads), long: Queue::new(long_threads) }
    }

    /// Adds a job.
    pub fn push(&mut self, client: &Client, cost: Cost, job: T) {
        let queue = self.queue(cost);
        let jobs = queue.clients.entry(client.clone()).or_insert(Jobs { running: 0, waiting: VecDeque::new() });
        if jobs.waiting.is_empty() {
            queue.turns.push_back(client.clone());
        }
        jobs.waiting.push_back(job);
        queue.waiting += 1;
    }

    /// Removes the next job that may start. Call [`Turns::finish`] when it has run.
    pub fn start(&mut self) -> Option<(Client, Cost, T)> {
        [Cost::Short, Cost::Long]
            .into_iter()
            .find_map(|cost| self.queue(cost).start().map(|(client, job)| (client, cost, job)))
    }

    /// Records that a job has run.
    ///
    /// # Panics
    /// If no such job was started.
    pub fn finish(&mut self, client: &Client, cost: Cost) {
        let queue = self.queue(cost);
        let jobs = queue.clients.get_mut(client).expect("the job was started");
        jobs.running -= 1;
        queue.running -= 1;
        if jobs.running == 0 && jobs.waiting.is_empty() {
            queue.clients.remove(client);
        }
    }

    /// Returns the number of jobs that have not started.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.short.waiting + self.long.waiting
    }

    fn queue(&mut self, cost: Cost) -> &mut Queue<T> {
        match cost {
            Cost::Short => &mut self.short,
            Cost::Long => &mut self.long,
        }
    }
}

impl<T> Queue<T> {
    fn new(threads: usize) -> Self {
        assert!(threads >= 2, "one client cannot leave a thread to the others if there are {threads}");
        Self { threads, running: 0, waiting: 0, clients: BTreeMap::new(), turns: VecDeque::new() }
    }

    fn next_turn(&self) -> Option<usize> {
        if self.running == self.threads {
            return None;
        }
        self.turns.iter().position(|client| self.clients[client].running < self.threads - 1)
    }

    fn start(&mut self) -> Option<(Client, T)> {
        let client = self.turns.remove(self.next_turn()?)?;
        let jobs = self.clients.get_mut(&client).expect("a waiting client has jobs");
        let job = jobs.waiting.pop_front().expect("only waiting clients have a turn");
        jobs.running += 1;
        self.running += 1;
        self.waiting -= 1;
        if !jobs.waiting.is_empty() {
            self.turns.push_back(client.clone());
        }
        Some((client, job))
    }
}
