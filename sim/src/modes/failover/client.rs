//! A client that drives the failover policy as `quorate-client` does.

use std::time::Duration;

use bytes::Bytes;
use quorate_api::etcdserverpb as pb;
use quorate_core::request::{KeyRange, PutRequest, RangeRequest};
use quorate_core::rng::Rng;
use quorate_core::{Blob, Instant, LeaseId, Revision, Ttl};
use quorate_jepsen::history::Op;
use quorate_member::client::{Action, Balancer, Call, Kind, Lease, Link, Mode, Outcome, Report, probe_request};

use super::Flaw;
use super::network::Network;
use super::oracle::{Promises, check_lease};
use crate::devices::time::SECOND;
use crate::oracles::{Verdict, Violation};
use crate::plan::call::CallError;
use crate::plan::script::RequestKind;
use crate::plan::wire;
use crate::plan::workload::operator::Task;

/// `quoratectl`'s default timeouts.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Two thirds of this TTL are enough for an election with some split votes.
const TTL: Ttl = Ttl(15);
/// The key that all clients write, read and watch.
const KEY: Bytes = Bytes::from_static(b"failover");

pub(super) struct Client {
    number: usize,
    rng: Rng,
    flaw: Option<Flaw>,
    balancer: Balancer,
    /// The balancer is polled only when it asks for that, so that a missing wake-up shows.
    poll_at: Instant,
    /// The action in flight for each endpoint.
    checks: Vec<Option<Check>>,
    jobs: Vec<Job>,
    lease: Option<(LeaseId, Lease)>,
    /// The attempt that watches, and the number of its watch.
    watch: Option<Attempt<usize>>,
    next_revision: i64,
}

#[derive(Clone, Copy)]
enum Check {
    /// A connection attempt, and its deadline.
    Connect(Link, Instant),
    /// A probe, and the number of its call.
    Probe(Link, u64),
    /// A probe that the member refuses because it has no leader.
    Refused(Link),
}

#[derive(Clone, Copy)]
struct Attempt<T> {
    link: Link,
    began: Instant,
    id: T,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Work {
    Put,
    Get,
    Grant,
    Renew(LeaseId),
}

/// A call with all of its attempts.
#[derive(Clone, Copy)]
struct Job {
    work: Work,
    kind: Kind,
    call: Call,
    began: Instant,
    /// When the next attempt may begin.
    due: Instant,
    attempt: Option<Attempt<u64>>,
}

enum Ended {
    Replied(Bytes),
    Failed,
}

impl Client {
    pub(super) fn new(number: usize, members: usize, mode: Mode, rng: Rng, flaw: Option<Flaw>) -> Self {
        let (balancer, checks, jobs) = (Balancer::new(mode, members), vec![None; members], Vec::new());
        Self {
            number,
            rng,
            flaw,
            balancer,
            poll_at: Instant(0),
            checks,
            jobs,
            lease: None,
            watch: None,
            next_revision: 1,
        }
    }

    /// Each client lists the members in a different order.
    fn member(&self, link: Link) -> usize {
        (self.number + link.endpoint) % self.checks.len()
    }

    pub(super) fn step(&mut self, network: &mut Network, promises: &mut Promises) -> Verdict {
        let now = Instant(network.now);
        if self.jobs.is_empty() {
            self.jobs = [Work::Put, Work::Get, Work::Grant].map(|work| self.job(work, now)).to_vec();
        }
        self.finish_checks(network);
        self.start_checks(network)?;
        for number in 0..self.jobs.len() {
            let mut job = self.jobs[number];
            self.jobs[number] = match self.advance(&mut job, network, promises)? {
                Some(ended) => self.next_job(&job, ended, now, promises)?,
                None => job,
            };
        }
        self.watch(network, promises)?;
        self.lease.map_or(Ok(()), |(_, lease)| check_lease(self.number, now.0, lease.expires().0))
    }

    fn choose(&mut self, now: Instant, call: &Call) -> Option<Link> {
        self.poll_at = now;
        self.balancer.choose(now, call, None).ok()
    }

    fn report(&mut self, now: Instant, link: Link, report: Report) {
        self.poll_at = now;
        self.balancer.report(now, link, report);
    }

    fn start_checks(&mut self, network: &mut Network) -> Verdict {
        let (now, mut actions) = (Instant(network.now), Vec::new());
        if now >= self.poll_at {
            self.poll_at = self.balancer.poll(now, &mut actions);
        }
        let serializable = self.flaw == Some(Flaw::TrustsConnections);
        for action in actions {
            let (Action::Connect(link) | Action::Probe(link)) = action;
            self.checks[link.endpoint] = Some(match action {
                Action::Connect(_) => Check::Connect(link, now + DIAL_TIMEOUT),
                Action::Probe(_) if !serializable && network.is_leaderless(self.member(link)) => Check::Refused(link),
                Action::Probe(_) => {
                    let read =
                        RangeRequest { serializable, ..RangeRequest::new(KeyRange::Key(Blob(probe_request().key))) };
                    Check::Probe(link, network.send(self.member(link), RequestKind::Task(Task::Op(Op::Range(read))))?)
                }
            });
        }
        Ok(())
    }

    fn finish_checks(&mut self, network: &mut Network) {
        let now = Instant(network.now);
        for endpoint in 0..self.checks.len() {
            let (link, report) = match self.checks[endpoint] {
                None => continue,
                Some(Check::Connect(link, deadline)) => match network.accepts(self.member(link)) {
                    Some(true) => (link, Report::Connected),
                    None if now < deadline => continue,
                    _ => (link, Report::Broken),
                },
                Some(Check::Refused(link)) => (link, Report::Unavailable),
                Some(Check::Probe(link, call)) => match network.take_answer(call) {
                    None => continue,
                    Some(Ok(_)) => (link, Report::Current),
                    Some(Err(CallError::Status(status))) => (link, Report::of_status(status.code, &status.message)),
                    Some(Err(_)) => (link, Report::Broken),
                },
            };
            self.checks[endpoint] = None;
            self.report(now, link, report);
        }
    }

    fn job(&self, work: Work, began: Instant) -> Job {
        let kind = match work {
            Work::Put if self.flaw == Some(Flaw::RepeatsWrites) => Kind::Read,
            Work::Put | Work::Grant => Kind::Write,
            Work::Get => Kind::Read,
            Work::Renew(_) => Kind::Renewal,
        };
        Job { work, kind, call: Call::new(kind, Some(COMMAND_TIMEOUT)), began, due: began, attempt: None }
    }

    fn request(&self, job: &Job) -> RequestKind {
        RequestKind::Task(Task::Op(match job.work {
            Work::Put => Op::Put(PutRequest {
                key: Blob(KEY),
                value: Blob(format!("{} at {}", self.number, job.began.0).into()),
                lease: None,
                prev_kv: false,
                ignore_value: false,
                ignore_lease: false,
            }),
            Work::Get => Op::Range(RangeRequest::new(KeyRange::Key(Blob(KEY)))),
            Work::Grant => Op::LeaseGrant { id: None, ttl: TTL },
            Work::Renew(id) => return RequestKind::KeepAlive(id),
        }))
    }

    fn is_abandoned<T>(&self, now: Instant, call: &Call, attempt: &Attempt<T>, promises: &mut Promises) -> bool {
        let is_abandoned = now >= call.abandon_at(attempt.began, self.balancer.behind_since(attempt.link.endpoint));
        promises.counts.abandoned += u64::from(is_abandoned);
        is_abandoned
    }

    /// Starts or ends an attempt of `job`. Returns its result once it has one.
    fn advance(
        &mut self,
        job: &mut Job,
        network: &mut Network,
        promises: &mut Promises,
    ) -> Result<Option<Ended>, Violation> {
        let now = Instant(network.now);
        let is_late = now >= job.began + COMMAND_TIMEOUT;
        let Some(attempt) = job.attempt else {
            if !is_late
                && now >= job.due
                && let Some(link) = self.choose(now, &job.call)
            {
                job.attempt =
                    Some(Attempt { link, began: now, id: network.send(self.member(link), self.request(job))? });
            }
            return Ok(is_late.then_some(Ended::Failed));
        };
        let answer = match network.take_answer(attempt.id) {
            Some(answer) => answer,
            None if is_late || self.is_abandoned(now, &job.call, &attempt, promises) => Err(CallError::Broken),
            None => return Ok(None),
        };
        job.attempt = None;
        self.balancer.release(attempt.link);
        let outcome = match answer {
            Ok(reply) => return Ok(Some(Ended::Replied(reply))),
            Err(CallError::Status(status)) => Outcome::of_status(status.code, &status.message),
            Err(CallError::Refused) => Outcome::NotExecuted,
            Err(CallError::Broken) => Outcome::Unknown,
        };
        self.report(now, attempt.link, Report::Broken);
        promises.counts.unknown_writes += u64::from(job.work == Work::Put && outcome == Outcome::Unknown);
        let Some(pause) = job.call.failed(outcome) else { return Ok(Some(Ended::Failed)) };
        job.due = now + pause;
        Ok(None)
    }

    /// Records the result of `job`, and returns the job that follows it.
    fn next_job(&mut self, job: &Job, ended: Ended, now: Instant, promises: &mut Promises) -> Result<Job, Violation> {
        match ended {
            Ended::Replied(reply) => {
                promises.counts.calls += 1;
                self.record_reply(job, reply, now, promises);
            }
            Ended::Failed => {
                promises.check_failed_call(self.number, job.kind, job.began.0)?;
                if let (Work::Renew(_), Some((_, lease))) = (job.work, &mut self.lease) {
                    lease.failed(now);
                }
            }
        }
        let pause = Duration::from_nanos(self.rng.below(SECOND));
        Ok(match (job.work, self.lease) {
            (Work::Grant | Work::Renew(_), Some((id, lease))) => self.job(Work::Renew(id), lease.due().max(now)),
            (work, _) => self.job(work, now + pause),
        })
    }

    fn record_reply(&mut self, job: &Job, reply: Bytes, now: Instant, promises: &mut Promises) {
        match job.work {
            Work::Put => {
                let reply: pb::PutResponse = wire::message(reply);
                promises.observe_write(now.0, reply.header.unwrap_or_default().revision);
            }
            Work::Get => {}
            Work::Grant => {
                let reply: pb::LeaseGrantResponse = wire::message(reply);
                self.lease = Some((LeaseId(reply.id), Lease::new(job.began, reply.ttl)));
            }
            Work::Renew(id) => {
                let reply: pb::LeaseKeepAliveResponse = wire::message(reply);
                self.lease = Some((id, Lease::new(job.began, reply.ttl)));
            }
        }
    }

    fn watch(&mut self, network: &mut Network, promises: &mut Promises) -> Verdict {
        let (now, call) = (Instant(network.now), Call::new(Kind::Stream, None));
        if let Some(attempt) = self.watch {
            for kv in network.take_events(attempt.id).into_iter().filter_map(|event| event.kv) {
                promises.check_event(&kv)?;
                self.next_revision = kv.mod_revision + 1;
            }
            if self.is_abandoned(now, &call, &attempt, promises) {
                network.world.close_external_watch(now.0, attempt.id);
                self.balancer.release(attempt.link);
                self.report(now, attempt.link, Report::Broken);
                self.watch = None;
            }
        } else if let Some(link) = self.choose(now, &call) {
            let (range, from) = (KeyRange::Key(Blob(KEY)), Some(Revision(self.next_revision)));
            let id = network.world.open_external_watch(now.0, self.member(link), range, from);
            self.watch = Some(Attempt { link, began: now, id });
        }
        promises.check_watch(self.number, now.0, self.next_revision)
    }
}
