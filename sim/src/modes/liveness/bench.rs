//! A simulated cluster with the server's own limits, and calls and waits that fail the run at a deadline.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_core::Term;
use quorate_core::replica::AutoCompaction;
use quorate_core::request::PutRequest;
use quorate_core::rng::Rng;
use quorate_jepsen::history::{Op, Response};
use quorate_member::applier::Slices;
use quorate_member::lifecycle::Phase;

use super::flood::{self, Flood};
use crate::devices::time::{MICRO, MILLI, Nanos, SECOND};
use crate::devices::trace::Kind;
use crate::env::member::Process;
use crate::env::timeline::TimelineEvent;
use crate::modes::report::Recording;
use crate::oracles::class::Tolerance;
use crate::oracles::{Oracle, Verdict, Violation};
use crate::plan::call::Answer;
use crate::plan::draw::one_of;
use crate::plan::script::RequestKind;
use crate::plan::swarm::{Churn, Knobs, Stream, stream};
use crate::plan::wire;
use crate::plan::workload::operator::Task;
use crate::simulation::World;
use crate::simulation::embedding::embedded_setup;

/// The time within which each step of a service must succeed. It allows for a few handovers in a row.
pub(super) const PROGRESS_TIME_MAX: Nanos = 45 * SECOND;
/// The time for which automatic compaction keeps the history.
const RETENTION: Duration = Duration::from_secs(10);
/// A call gives up shortly after the member's own timeout.
const CALL_TIMEOUT: Nanos = 8 * SECOND;
/// The interval at which a wait checks its condition.
const STEP: Nanos = 50 * MILLI;
/// The number of this mode's random stream among those of [`Stream::Schedule`].
const STREAM: usize = 4_500;

/// The client that writes in the background. Those with lower numbers make the scenario's calls.
const WRITER: usize = 4;
/// The first client of the [`Flood`].
const FLOOD: usize = WRITER + 1;

pub(super) struct Bench {
    pub(super) world: World,
    pub(super) now: Nanos,
    pub(super) rng: Rng,
    /// The machines that clients use.
    pub(super) healthy: Vec<usize>,
    /// The descriptions of the faults so far.
    pub(super) faults: Vec<String>,
    /// The pause between two background writes, or `None` if there are none.
    pub(super) write_pause: Option<Nanos>,
    pub(super) flood: Flood,
    /// When the last background write ended, or `None` while one is in flight.
    written: Option<Nanos>,
    /// The end of each caller's call. `None` is a timeout.
    answers: BTreeMap<usize, Option<Answer>>,
    puts: u64,
}

impl Bench {
    /// Creates a cluster of one of the given `sizes`, with one spare machine.
    pub(super) fn new(seed: u64, sizes: &[usize], recording: Recording) -> Self {
        let mut rng = stream(seed, Stream::Schedule, STREAM);
        let members = one_of(&mut rng, sizes);
        let churn = Churn { admins: 0, machines: members + 1, pause: SECOND, strict: false, learners_max: 1 };
        let mut setup = embedded_setup(seed, members, FLOOD + flood::CLIENTS, Vec::new()).expect("the size is valid");
        setup.churn = Some(churn);
        setup.clocks.push((members as u64 * SECOND, 0));
        setup.wall_clocks.push(0);
        setup.knobs = Knobs {
            append_bytes_max: 1 << 20,
            inflight_messages_max: 256,
            inflight_bytes_max: 4 << 20,
            catchup_entries: one_of(&mut rng, &[100, 32 << 10]),
            segment_bytes: 1 << 20,
            apply_inputs_max: 1_000,
            flush_batches: one_of(&mut rng, &[1, 5]),
            read_retry: 500 * MILLI,
            apply_lag_max: 5_000,
            held_max: 10_000,
            slices: Slices::default(),
            ..setup.knobs
        };
        (setup.latencies.apply, setup.latencies.restore) = (100 * MICRO, 300 * MILLI);
        (setup.late_start, setup.has_former_data) = (None, false);
        setup.policies.auto_compaction = Some(AutoCompaction::Periodic(RETENTION));
        setup.policies.uses_reference = true;
        let mut world = World::new(Arc::new(setup), recording);
        world.env.is_embedded = true;
        world.oracles.suspicions.tolerance = Tolerance::Suspicions;
        let (healthy, faults) = ((0..members).collect(), Vec::new());
        Self {
            world,
            now: 0,
            rng,
            healthy,
            faults,
            write_pause: None,
            flood: Flood::default(),
            written: Some(0),
            answers: BTreeMap::new(),
            puts: 0,
        }
    }

    /// Ends all faults, and runs the final checks. They also judge a run whose `scenario` has ended with a suspicion.
    pub(super) fn finish(&mut self, scenario: Verdict) -> Verdict {
        if let Err(violation) = scenario {
            self.world.oracles.suspicions.raise(violation)?;
        }
        self.world.end_run(self.now)
    }

    /// Waits until all members serve.
    pub(super) fn start(&mut self) -> Verdict {
        self.sleep(SECOND)?;
        self.wait("the start", |it| it.healthy.iter().all(|at| it.process(*at).gate().phase() == Phase::Serving))
    }

    pub(super) fn process(&self, member: usize) -> &Process {
        self.world.env.machines[member].process.as_ref().expect("the scenario has not stopped this process")
    }

    /// Returns the highest term of a healthy member.
    pub(super) fn term(&self) -> Term {
        self.healthy.iter().map(|member| self.process(*member).status().term).max().unwrap_or_default()
    }

    /// Waits for a leader, and returns its machine.
    pub(super) fn leader(&mut self) -> Result<usize, Violation> {
        self.retry("an election", PROGRESS_TIME_MAX, |it| Ok(it.world.env.leader()))
    }

    /// Adds a fault to the report and the trace.
    pub(super) fn note(&mut self, fault: String) {
        self.world.env.trace.event(self.now, Kind::Cluster, 0, 0, &[], || fault.clone());
        let text = format!("arranges this: {fault}");
        self.world.env.recorder.note(self.now, || TimelineEvent::Fault { text, members: 0, until: self.now });
        self.faults.push(fault);
    }

    /// Returns a put of a unique value with at least this many bytes.
    pub(super) fn put(&mut self, key: &str, value_bytes: usize) -> PutRequest {
        self.puts += 1;
        let mut value = self.puts.to_string().into_bytes();
        value.resize(value_bytes.max(value.len()), b' ');
        PutRequest::new(key.as_bytes().to_vec(), value)
    }

    /// Lets `span` pass.
    pub(super) fn sleep(&mut self, span: Nanos) -> Verdict {
        (0..span.div_ceil(STEP)).try_for_each(|_| self.step())
    }

    fn step(&mut self) -> Verdict {
        self.now += STEP;
        self.world.advance(self.now)?;
        for member in 0..self.world.env.machines.len() {
            self.world.env.measure_index(self.now, member);
        }
        for (client, answer) in self.world.take_answers() {
            match client {
                WRITER => self.written = Some(self.now),
                FLOOD.. => self.flood.end(self.now, client - FLOOD, matches!(answer, Some(Ok(_)))),
                _ => _ = self.answers.insert(client, answer),
            }
        }
        if let Some((client, value_bytes)) = self.flood.begin(self.now) {
            let put = request(Op::Put(self.put(&format!("flood/{client}"), value_bytes)));
            let member = self.served_member();
            self.world.send_external_request(self.now, FLOOD + client, member, put, self.flood.timeout());
        }
        if self.written.take_if(|at| self.write_pause.is_some_and(|pause| self.now >= *at + pause)).is_some() {
            let (put, member) = (self.put("background", 0), self.served_member());
            self.world.send_external_request(self.now, WRITER, member, request(Op::Put(put)), CALL_TIMEOUT);
        }
        Ok(())
    }

    /// Returns the healthy members that must serve clients. As in etcd, a member cannot serve without a link to the
    /// leader in both directions, and a leader that has a quorum keeps its role.
    ///
    /// Exemption: a healthy member does not serve while its link to the leader is cut.
    pub(super) fn served(&self) -> Vec<usize> {
        let env = &self.world.env;
        let is_linked = |member: &usize| {
            env.leader().is_none_or(|at| env.network.is_open(at, *member) && env.network.is_open(*member, at))
        };
        let linked: Vec<usize> = self.healthy.iter().copied().filter(is_linked).collect();
        if linked.is_empty() { self.healthy.clone() } else { linked }
    }

    pub(super) fn served_member(&mut self) -> usize {
        let served = self.served();
        one_of(&mut self.rng, &served)
    }

    /// Makes one call, and returns its reply if it succeeds.
    pub(super) fn call(&mut self, member: usize, request: RequestKind) -> Result<Option<Bytes>, Violation> {
        Ok(self.call_all(vec![(member, request)])?.remove(0))
    }

    /// Makes calls to several members at once, and returns the reply of each call that succeeds.
    pub(super) fn call_all(&mut self, calls: Vec<(usize, RequestKind)>) -> Result<Vec<Option<Bytes>>, Violation> {
        self.call_within(calls, CALL_TIMEOUT)
    }

    /// Like [`Self::call_all`], but the clients cancel their calls after `timeout`.
    pub(super) fn call_within(
        &mut self,
        calls: Vec<(usize, RequestKind)>,
        timeout: Nanos,
    ) -> Result<Vec<Option<Bytes>>, Violation> {
        let count = calls.len();
        assert!(count <= WRITER, "{count} calls need more clients");
        for (client, (member, request)) in calls.into_iter().enumerate() {
            self.world.send_external_request(self.now, client, member, request, timeout);
        }
        self.retry("a call", 2 * timeout, |it| Ok((it.answers.len() == count).then_some(())))?;
        Ok(std::mem::take(&mut self.answers).into_values().map(|answer| answer?.ok()).collect())
    }

    /// Sends the operations that `next` returns until one succeeds.
    pub(super) fn perform(&mut self, what: &str, next: impl Fn(&mut Self) -> Op) -> Result<Response, Violation> {
        self.retry(what, PROGRESS_TIME_MAX, |it| {
            let (op, member) = (next(it), it.served_member());
            Ok(it.call(member, request(op.clone()))?.map(|reply| wire::decode(&op, reply)))
        })
    }

    /// Waits for a condition, for at most [`PROGRESS_TIME_MAX`].
    pub(super) fn wait(&mut self, what: &str, mut is_done: impl FnMut(&mut Self) -> bool) -> Verdict {
        self.retry(what, PROGRESS_TIME_MAX, |it| Ok(is_done(it).then_some(())))
    }

    /// Repeats `attempt` until it returns a value, and fails the run if that takes longer than `time_max`.
    pub(super) fn retry<T>(
        &mut self,
        what: &str,
        time_max: Nanos,
        mut attempt: impl FnMut(&mut Self) -> Result<Option<T>, Violation>,
    ) -> Result<T, Violation> {
        let deadline = self.now + time_max;
        while self.now <= deadline {
            if let Some(result) = attempt(self)? {
                return Ok(result);
            }
            self.step()?;
        }
        let (seconds, leader) = (time_max / SECOND, self.world.env.leader());
        Err(Oracle::Liveness.suspicion(format!("{what} has not finished after {seconds} s; the leader is {leader:?}")))
    }

    /// Checks that there have been at most `allowed` elections since `term`.
    pub(super) fn check_elections(&self, term: Term, allowed: u64) -> Verdict {
        let elections = self.term().0 - term.0;
        if elections <= allowed {
            return Ok(());
        }
        Err(Oracle::Load.suspicion(format!("the faults have caused {elections} elections, but {allowed} are allowed")))
    }
}

pub(super) fn request(op: Op) -> RequestKind {
    RequestKind::Task(Task::Op(op))
}
