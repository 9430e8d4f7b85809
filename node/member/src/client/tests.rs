use std::time::Duration;

use quorate_core::Instant;
use quorate_core::error::Error;

use super::*;
use crate::rpc::Rpc;
use crate::status::{Code, Status};

const MILLI: Duration = Duration::from_millis(1);

/// A balancer whose endpoints accept connections at once, and answer probes as `answers` says.
struct Bench {
    balancer: Balancer,
    now: Instant,
    /// Each endpoint's report and its delay in milliseconds. `None` is silence.
    answers: Vec<Option<(Report, u32)>>,
    in_flight: Vec<(Instant, Link)>,
    probes: Vec<u32>,
}

const HEALTHY: Option<(Report, u32)> = Some((Report::Current, 1));

impl Bench {
    fn new(mode: Mode, answers: &[Option<(Report, u32)>]) -> Self {
        let (balancer, probes) = (Balancer::new(mode, answers.len()), vec![0; answers.len()]);
        Self { balancer, now: Instant(0), answers: answers.to_vec(), in_flight: Vec::new(), probes }
    }

    fn run(&mut self, millis: u32) {
        for _ in 0..millis {
            self.now = self.now + MILLI;
            let mut actions = Vec::new();
            self.balancer.poll(self.now, &mut actions);
            for action in actions {
                match action {
                    Action::Connect(link) => assert!(self.balancer.report(self.now, link, Report::Connected)),
                    Action::Probe(link) => {
                        self.probes[link.endpoint] += 1;
                        self.in_flight.push((self.now, link));
                    }
                }
            }
            self.in_flight.retain(|&(sent, link)| {
                let answer = self.answers[link.endpoint].filter(|&(_, delay)| self.now >= sent + delay * MILLI);
                answer.map(|(report, _)| self.balancer.report(self.now, link, report)).is_none()
            });
        }
    }

    fn choose(&mut self, kind: Kind, turn: Option<u64>) -> Link {
        for _ in 0..60_000 {
            match self.balancer.choose(self.now, &Call::new(kind, None), turn) {
                Ok(link) => return link,
                Err(_) => self.run(1),
            }
        }
        panic!("no endpoint was chosen: {:?}", self.balancer)
    }
}

#[test]
fn a_healthy_first_endpoint_is_the_only_one_contacted_and_an_idle_client_is_quiet() {
    let mut bench = Bench::new(Mode::Sticky, &[HEALTHY; 3]);
    let link = bench.choose(Kind::Write, None);
    bench.balancer.release(link);
    bench.run(60_000);
    assert_eq!((link.endpoint, &bench.probes[..]), (0, &[2, 0, 0][..]));
    bench.answers[0] = None;
    assert_eq!(bench.choose(Kind::Write, None).endpoint, 1, "an old answer does not count");
}

#[test]
fn a_single_endpoint_is_never_probed_or_behind() {
    let mut bench = Bench::new(Mode::Sticky, &[None]);
    let link = bench.choose(Kind::Write, None);
    bench.run(60_000);
    assert_eq!((bench.probes[0], bench.balancer.behind_since(0)), (0, None));
    assert!(bench.balancer.report(bench.now, link, Report::Broken) && bench.balancer.is_unreachable());
    assert_ne!(bench.choose(Kind::Write, None), link);
    assert!(!bench.balancer.report(bench.now, link, Report::Broken), "the new connection stays open");
}

#[test]
fn an_endpoint_is_behind_only_while_another_one_answers() {
    let mut bench = Bench::new(Mode::Sticky, &[HEALTHY; 3]);
    bench.choose(Kind::Stream, None);
    bench.answers.fill(None);
    bench.run(8_000);
    assert_eq!(bench.balancer.behind_since(0), None);
    bench.answers[2] = HEALTHY;
    bench.run(10);
    let since = bench.balancer.behind_since(0).unwrap();
    bench.run(20_000);
    assert_eq!(bench.balancer.behind_since(0), Some(since));
    bench.answers[0] = HEALTHY;
    bench.run(10);
    assert_eq!(bench.balancer.behind_since(0), None);
}

#[test]
fn a_distant_endpoint_is_not_behind() {
    let mut bench = Bench::new(Mode::RoundRobin, &[HEALTHY, Some((Report::Current, 700))]);
    bench.run(1_000);
    for _ in 0..1_000 {
        bench.run(10);
        assert_eq!(bench.balancer.behind_since(1), None);
    }
}

#[test]
fn calls_rotate_through_current_endpoints_and_probes_of_the_others_back_off() {
    let mut bench = Bench::new(Mode::RoundRobin, &[HEALTHY, None, Some((Report::Unavailable, 0)), HEALTHY]);
    bench.run(9_000);
    assert_eq!([None; 4].map(|turn| bench.choose(Kind::Write, turn).endpoint), [0, 3, 0, 3]);
    assert_eq!([5, 5, 6].map(|turn| bench.choose(Kind::Stream, Some(turn)).endpoint), [3, 3, 0]);
    assert!(bench.probes[1] == 1 && bench.probes[2] < 25, "{:?}", bench.probes);
}

#[test]
fn without_a_quorum_a_read_is_sent_sooner_than_a_write() {
    for (kind, millis) in [(Kind::Read, 500), (Kind::Write, 3_000)] {
        let mut bench = Bench::new(Mode::Sticky, &[None; 3]);
        assert_eq!((bench.choose(kind, None).endpoint, bench.now), (0, Instant(0) + millis * MILLI));
    }
}

#[test]
fn a_read_prefers_a_slow_endpoint_to_one_without_a_leader_but_not_for_long() {
    let leaderless = Some((Report::Unavailable, 0));
    let mut bench = Bench::new(Mode::Sticky, &[leaderless, None]);
    assert_eq!(bench.choose(Kind::Read, None).endpoint, 1);
    bench.run(3_000);
    assert_eq!(bench.choose(Kind::Read, None).endpoint, 0);
    assert_eq!(Bench::new(Mode::Sticky, &[leaderless; 2]).choose(Kind::Read, None).endpoint, 0);
}

#[test]
fn a_write_is_repeated_only_if_it_was_not_executed() {
    for (error, repeats_write, repeats_read, report) in [
        (Error::NotSupportedForLearner, true, true, Report::Unavailable),
        (Error::Stopped, false, true, Report::Unavailable),
        (Error::Timeout, false, true, Report::Unavailable),
        (Error::LeaderChanged, false, true, Report::Unavailable),
        (Error::UserEmpty, false, false, Report::Current),
        (Error::Corrupt, false, false, Report::Current),
    ] {
        let Status { code, message, .. } = error.into();
        let repeats = |rpc: Rpc| Call::new(rpc.row().kind, None).failed(Outcome::of_status(code, &message)).is_some();
        for rpc in [Rpc::Txn, Rpc::MoveLeader] {
            assert_eq!(repeats(rpc), repeats_write, "{rpc:?}: {message}");
        }
        for rpc in [Rpc::Range, Rpc::LeaseKeepAlive, Rpc::Watch] {
            assert_eq!(repeats(rpc), repeats_read, "{rpc:?}: {message}");
        }
        assert_eq!(Report::of_status(code, &message), report, "{message}");
    }
}

#[test]
fn a_reply_that_keeps_arriving_is_not_abandoned() {
    let (call, active) = (Call::new(Kind::Read, None), Instant(0) + 60_000 * MILLI);
    assert!(call.abandon_at(active, Some(Instant(0))) > active);
    assert_eq!(call.abandon_at(active, None), Instant::FAR);
}

#[test]
fn a_lease_lasts_from_when_its_renewal_was_sent_and_failures_do_not_extend_it() {
    let at = |millis| Instant(0) + millis * MILLI;
    let mut lease = Lease::new(at(1_000), 9);
    assert_eq!((lease.due(), lease.expires()), (at(1_900), at(10_000)));
    (0..2).for_each(|_| lease.failed(at(5_000)));
    assert_eq!((lease.due(), lease.expires()), (at(5_020), at(10_000)));
}

#[test]
fn a_holder_renews_early_and_ends_before_its_lease_can_expire() {
    let at = |millis| Instant(0) + millis * MILLI;
    for (ttl, times) in
        [(1, [100, 800, 800]), (2, [200, 1_600, 1_800]), (10, [1_000, 8_000, 9_500]), (600, [5_000, 480_000, 570_000])]
    {
        let lease = Lease::new(at(0), ttl);
        assert_eq!([lease.due(), lease.stop_at(), lease.lost_at()], times.map(at), "{ttl}");
    }
}

#[test]
fn only_a_passing_failure_is_worth_another_call() {
    for (status, expected) in [
        (Status::new(Code::Unavailable, UNREACHABLE), (true, true)),
        (Error::PausedForRestore.into(), (true, true)),
        (Error::TooManyRequests.into(), (true, true)),
        (Error::Timeout.into(), (true, false)),
        (Status::new(Code::Cancelled, "stream reset"), (true, false)),
        (Error::NotEnoughStarted.into(), (false, false)),
        (Error::NotSupportedForLearner.into(), (false, false)),
    ] {
        let Status { code, message, .. } = &status;
        assert_eq!((may_pass(*code, message), is_not_executed(*code, message)), expected, "{status}");
    }
}
