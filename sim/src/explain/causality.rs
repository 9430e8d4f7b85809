//! Finds the time at which a failure became inevitable.
//!
//! The run is repeated several times from each of several points, with different random streams from that point on.
//! Each repetition is called a future. Few futures fail if they branch off before the cause, and nearly all fail if
//! they branch off after it.

use std::fmt::Write as _;

use crate::devices::time::{MILLI, Nanos};
use crate::env::timeline::seconds;
use crate::explain::shrink::signature;
use crate::modes::report::Report;
use crate::modes::run::cpu_seconds;
use crate::plan::scheduler::Scheduler;
use crate::plan::swarm::Setup;

/// The number of intervals that the run is divided into at first.
const INTERVALS: u64 = 12;
/// Futures that are run at once from one time.
const SAMPLES: u64 = 6;
/// Futures that are run from both ends of the steepest interval before it is divided.
const SAMPLES_AT_STEP: u64 = 24;
/// Shorter intervals are not divided.
const RESOLUTION: Nanos = MILLI;
/// The longest bar in a terminal, in characters.
const BAR_MAX: usize = 40;

/// The failure rate of the futures that branch off at one time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Point {
    /// The time at which the random streams were replaced.
    pub at: Nanos,
    /// The number of futures that were run.
    pub samples: u64,
    /// The number of futures that failed in the same way as the original run.
    pub failures: u64,
}

impl Point {
    /// The probability of failure, in thousandths.
    #[must_use]
    pub fn permille(&self) -> u64 {
        self.failures * 1_000 / self.samples.max(1)
    }
}

/// Computes the failure probability over time, using about `cpu_seconds_max` of CPU time. Returns `None` if the run had
/// no violation. The points are densest where the curve is steepest. `tell` is called whenever a point has new samples.
#[must_use]
pub fn curve(
    scheduler: Scheduler,
    setup: &Setup,
    report: &Report,
    cpu_seconds_max: f64,
    tell: &mut dyn FnMut(&Point),
) -> Option<Vec<Point>> {
    let (violation, end) = report.violation.as_ref()?;
    let began = cpu_seconds();
    let is_over = || cpu_seconds() - began >= cpu_seconds_max;
    let mut runs = 0;
    let mut sample = |point: &mut Point| {
        let wanted = point.samples + SAMPLES;
        while point.samples < wanted && (point.samples == 0 || !is_over()) {
            runs += 1;
            let future = scheduler.run(setup.changed(|it| it.future = Some((point.at, runs))), false).violation;
            point.samples += 1;
            let same = future.is_some_and(|(other, _)| signature(&other) == signature(violation));
            point.failures += u64::from(same);
        }
        tell(point);
    };
    let end = (*end).min(setup.duration);
    let mut points: Vec<Point> = Vec::new();
    for n in 0..=INTERVALS {
        if !is_over() || points.is_empty() {
            let mut point = Point { at: end / INTERVALS * n, samples: 0, failures: 0 };
            sample(&mut point);
            points.push(point);
        }
    }
    while !is_over() {
        let pairs = points.windows(2).enumerate().filter(|(_, pair)| pair[1].at - pair[0].at > RESOLUTION);
        let steepest = pairs.max_by_key(|(n, pair)| (pair[1].permille().abs_diff(pair[0].permille()), usize::MAX - n));
        let Some((before, _)) = steepest.filter(|(_, pair)| pair[0].permille() != pair[1].permille()) else { break };
        // A few samples may differ by chance: the interval is divided only once both ends have enough of them.
        let fewest = (before..before + 2).min_by_key(|end| points[*end].samples);
        match fewest.filter(|end| points[*end].samples < SAMPLES_AT_STEP) {
            Some(end) => sample(&mut points[end]),
            None => {
                let at = points[before].at + (points[before + 1].at - points[before].at) / 2;
                let mut middle = Point { at, samples: 0, failures: 0 };
                sample(&mut middle);
                points.insert(before + 1, middle);
            }
        }
    }
    Some(points)
}

/// Renders the curve as text, with the interval in which the failure became inevitable.
#[must_use]
pub fn plot(points: &[Point]) -> String {
    let mut text = String::from("     from (s)  futures that fail\n");
    for point in points {
        let bar = "#".repeat(usize::try_from(point.permille()).unwrap_or(0) * BAR_MAX / 1_000);
        let Point { at, samples, failures } = point;
        writeln!(text, "{:>13}  {failures:>3} of {samples:<3} {bar}", seconds(*at)).expect("writing to a string");
    }
    let rise = |pair: &[Point]| pair[1].permille().saturating_sub(pair[0].permille());
    match points.windows(2).max_by_key(|pair| rise(pair)).filter(|pair| rise(pair) >= 250) {
        Some(pair) => {
            let (from, to) = (seconds(pair[0].at), seconds(pair[1].at));
            write!(text, "decided between {from} s and {to} s")
        }
        None => write!(text, "not decided at any one time"),
    }
    .expect("writing to a string");
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::devices::time::SECOND;
    use crate::modes::report::Recording;

    #[test]
    #[ignore = "slow: simulates several runs"]
    fn a_future_begins_like_the_original_run() {
        let setup = Setup::draw_with(3, Some(10 * SECOND));
        let log = |future| {
            let recording = Recording { log: true, ..Recording::default() };
            Scheduler::Queue.run_recorded(Setup { future, ..setup.clone() }, recording).log.expect("asked for")
        };
        let original = log(None);
        let late = log(Some((100_000 * SECOND, 1)));
        assert_eq!(original, late, "a future that never begins changes nothing");
        let (one, two) = (log(Some((5 * SECOND, 1))), log(Some((5 * SECOND, 2))));
        let shared = |other: &[String]| original.iter().zip(other).take_while(|(one, two)| one == two).count();
        for other in [&one, &two] {
            assert!(shared(other) > 100 && shared(other) < original.len(), "{} of {}", shared(other), original.len());
            let time: f64 =
                original[shared(other)].split_whitespace().next().expect("a time").parse().expect("a number");
            assert!((5.0..5.5).contains(&time), "they differ from {time} s on");
        }
        assert_ne!(one, two);
    }

    #[test]
    fn a_plot_names_the_interval_in_which_the_failure_was_decided() {
        let point = |at, failures| Point { at: at * SECOND, samples: 4, failures };
        let text = plot(&[point(0, 0), point(1, 0), point(2, 4), point(3, 4)]);
        assert!(text.ends_with("decided between 1.000000 s and 2.000000 s"), "{text}");
        assert!(text.contains(&format!("4 of 4   {}", "#".repeat(40))), "{text}");
        assert!(plot(&[point(0, 2), point(1, 2)]).ends_with("not decided at any one time"));
    }
}
