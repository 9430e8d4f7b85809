//! The results for one neighbour and one server, and the verdict on them.

use std::time::Duration;

use super::noise::Work;
use super::quiet::Observed;
use crate::comparison::grouped;
use crate::kubernetes::measurement::ms;

/// Every keep-alive must take less time than this.
const KEEP_ALIVE_LIMIT: Duration = Duration::from_millis(100);

/// The columns of the table: two names, the [cells](Outcome::cells) and the [verdict](Outcome::verdict).
pub(super) const HEADER: [&str; 11] = [
    "Neighbour",
    "Server",
    "Elections",
    "Lost leases",
    "Slowest keep-alive",
    "Slowest put",
    "Failed calls",
    "Memory growth",
    "Budget used",
    "Neighbour's throughput",
    "Verdict",
];

/// The results of one or more runs.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Outcome {
    /// The increase of the Raft term.
    pub(super) elections: u64,
    pub(super) quiet: Observed,
    /// The largest increase of any member's resident memory.
    pub(super) growth_bytes: u64,
    /// The highest sampled use of the leader's memory budget, if the server has a budget.
    pub(super) budget_peak_bytes: Option<u64>,
    pub(super) work: Work,
}

impl Outcome {
    /// Adds the counts of another run, and keeps the worse of the other results.
    pub(super) fn add(&mut self, run: &Outcome) {
        self.elections += run.elections;
        self.quiet.lost_leases += run.quiet.lost_leases;
        self.quiet.failed_calls += run.quiet.failed_calls;
        self.quiet.slowest_keep_alive = self.quiet.slowest_keep_alive.max(run.quiet.slowest_keep_alive);
        self.quiet.slowest_put = self.quiet.slowest_put.max(run.quiet.slowest_put);
        self.growth_bytes = self.growth_bytes.max(run.growth_bytes);
        self.budget_peak_bytes = self.budget_peak_bytes.max(run.budget_peak_bytes);
        self.work.done += run.work.done;
        self.work.failed_calls += run.work.failed_calls;
        self.work.time += run.work.time;
    }

    /// Formats the results. `unit` names the neighbour's work.
    pub(super) fn cells(&self, budget_bytes: u64, unit: &str) -> Vec<String> {
        let mb = |bytes: u64| grouped(bytes as f64 / 1e6);
        let rate = self.work.done as f64 / self.work.time.as_secs_f64();
        let mut throughput =
            if rate < 10.0 { format!("{rate:.1} {unit}/s") } else { format!("{} {unit}/s", grouped(rate)) };
        if self.work.failed_calls > 0 {
            throughput += &format!(", {} failed", grouped(self.work.failed_calls as f64));
        }
        vec![
            self.elections.to_string(),
            self.quiet.lost_leases.to_string(),
            ms(self.quiet.slowest_keep_alive),
            ms(self.quiet.slowest_put),
            self.quiet.failed_calls.to_string(),
            format!("{} MB", mb(self.growth_bytes)),
            self.budget_peak_bytes
                .map_or("no budget".into(), |peak| format!("{} of {} MB", mb(peak), mb(budget_bytes))),
            throughput,
        ]
    }

    /// Returns `pass`, or the criteria that Quorate has failed.
    pub(super) fn verdict(&self, budget_bytes: u64, etcd: Option<&Outcome>) -> String {
        let criteria = [
            (self.elections > 0, "election"),
            (self.quiet.lost_leases > 0, "lost lease"),
            (self.quiet.slowest_keep_alive >= KEEP_ALIVE_LIMIT, "slow keep-alive"),
            (etcd.is_some_and(|etcd| self.quiet.slowest_put > etcd.quiet.slowest_put), "put slower than etcd's"),
            (self.quiet.failed_calls > 0, "failed call"),
            (self.growth_bytes > budget_bytes, "memory growth"),
            (self.budget_peak_bytes > Some(budget_bytes), "budget exceeded"),
        ];
        let failed: Vec<&str> =
            criteria.into_iter().filter_map(|(has_failed, name)| has_failed.then_some(name)).collect();
        match (failed.is_empty(), etcd) {
            (true, Some(_)) => "pass".into(),
            (true, None) => "pass (not compared with etcd)".into(),
            (false, _) => format!("fail: {}", failed.join(", ")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_bad_run_fails_the_row() {
        let quiet = Observed { slowest_put: Duration::from_millis(30), ..Observed::default() };
        let good = Outcome { quiet, growth_bytes: 100, budget_peak_bytes: Some(100), ..Outcome::default() };
        assert_eq!(good.verdict(100, Some(&good)), "pass");
        assert_eq!(good.verdict(100, None), "pass (not compared with etcd)");

        let slow = KEEP_ALIVE_LIMIT;
        let quiet = Observed { slowest_put: slow, slowest_keep_alive: slow, lost_leases: 1, failed_calls: 1 };
        let bad = Outcome { elections: 1, quiet, growth_bytes: 101, budget_peak_bytes: Some(101), ..good };
        let mut all = Outcome::default();
        [good, bad, good].iter().for_each(|run| all.add(run));
        let expected = "fail: election, lost lease, slow keep-alive, put slower than etcd's, failed call, memory growth, \
                        budget exceeded";
        assert_eq!(all.verdict(100, Some(&good)), expected);
    }
}
