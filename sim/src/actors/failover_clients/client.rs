//! A client that drives the failover policy as `quorate-client` does.

use std::time::Duration;

use bytes::Bytes;
use quorate_api::etcdserverpb as pb;
use quorate_core::error::Error;
use quorate_core::request::{KeyRange, PutRequest, RangeRequest};
use quorate_core::{Instant, LeaseId, Revision, Ttl};
use quorate_jepsen::history::Op;
use quorate_member::client::{Call, Kind, Lease, Mode, Outcome};

use super::endpoints::{Attempt, Endpoints};
use super::statuses::{may_have_run, outcome_of_call};
use super::watch::Watch;
use super::{Context, Flaw};
use crate::devices::time::{Nanos, SECOND};
use crate::env::event::{Event, queue};
use crate::env::situations::Situation;
use crate::env::{Env, RunStage};
use crate::oracles::failover::TTL;
use crate::oracles::{Oracles, Verdict, Violation};
use crate::plan::call::CallError;
use crate::plan::script::RequestKind;
use crate::plan::wire;
use crate::plan::workload::operator::Task;

/// `quoratectl`'s default timeout for a command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between two puts during [`RunStage::Relief`].
const RELIEF_PAUSE: Duration = Duration::from_secs(20);
/// The key that all failover clients write, read and watch.
pub(super) const KEY: &str = "failover";

pub(super) struct Client {
    pub(super) endpoints: Endpoints,
    pub(super) watch: Watch,
    /// The time of the client's timer.
    pub(super) wake_at: Option<Nanos>,
    /// The client has completed its last calls, and its watch has caught up.
    pub(super) is_done: bool,
    jobs: Vec<Job>,
    lease: Option<(LeaseId, Lease)>,
    /// The run is ending, so a job that succeeds has no successor.
    is_finishing: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Work {
    Put,
    Get,
    Grant,
    Renew(LeaseId),
}

/// A call with all of its attempts.
#[derive(Clone, Copy)]
pub(super) struct Job {
    pub(super) work: Work,
    /// The TTL that a grant asks for.
    ttl: Ttl,
    kind: Kind,
    call: Call,
    pub(super) began: Instant,
    /// When the next attempt may begin.
    due: Instant,
    /// The attempt in flight, with the number of its call.
    attempt: Option<(Attempt, u64)>,
}

pub(super) enum Ended {
    Replied(Bytes),
    /// A quota, an alarm or the disks forbid the call.
    Forbidden,
    /// An overloaded member has refused the write.
    Refused,
    Failed,
}

impl Job {
    pub(super) fn new(work: Work, began: Instant, flaw: Option<Flaw>) -> Self {
        let kind = match work {
            Work::Put if flaw == Some(Flaw::RepeatsWrites) => Kind::Read,
            Work::Put | Work::Grant => Kind::Write,
            Work::Get => Kind::Read,
            Work::Renew(_) => Kind::Renewal,
        };
        Self { work, ttl: TTL, kind, call: Call::new(kind, Some(COMMAND_TIMEOUT)), began, due: began, attempt: None }
    }

    pub(super) fn with_ttl(self, ttl: Ttl) -> Self {
        Self { ttl, ..self }
    }

    /// Returns the times at which [`Job::advance`] may have something to do.
    pub(super) fn deadlines(&self, endpoints: &Endpoints) -> [Instant; 2] {
        let next = self.attempt.map_or(self.due, |(attempt, _)| endpoints.abandon_at(&self.call, attempt));
        [next, self.began + COMMAND_TIMEOUT]
    }

    fn request(&self, client: usize, is_scripted: bool) -> RequestKind {
        // A script grants the IDs that members chose in the recorded run, and a member could choose one of them again.
        let own_id = LeaseId(((1 << 62) | (self.began.0 << 4) | client as u64).cast_signed());
        RequestKind::Task(Task::Op(match self.work {
            Work::Put => Op::Put(PutRequest::new(KEY, format!("{:015} by {client}", self.began.0).into_bytes())),
            Work::Get => Op::Range(RangeRequest::new(KeyRange::Key(KEY.into()))),
            Work::Grant => Op::LeaseGrant { id: is_scripted.then_some(own_id), ttl: self.ttl },
            Work::Renew(id) => return RequestKind::KeepAlive(id),
        }))
    }

    /// Starts or ends an attempt. Returns the job's result once it has one.
    pub(super) fn advance(&mut self, context: &mut Context<'_>, endpoints: &mut Endpoints) -> Option<Ended> {
        let now = Instant(context.now);
        let is_late = now >= self.began + COMMAND_TIMEOUT;
        let Some((attempt, number)) = self.attempt else {
            if !is_late
                && now >= self.due
                && let Some(attempt) = endpoints.begin_attempt(now, &self.call)
            {
                let request = self.request(endpoints.number, context.env.setup.script.is_some());
                self.attempt = Some((attempt, endpoints.send(context, attempt.link, request)));
            }
            return is_late.then_some(Ended::Failed);
        };
        let answer = match endpoints.take_answer(number) {
            Some(answer) => answer,
            None if is_late || endpoints.abandons(context, &self.call, attempt) => Err(CallError::Broken),
            None => return None,
        };
        self.attempt = None;
        endpoints.end_attempt(now, attempt, answer.is_err());
        let error = match answer {
            Ok(reply) => return Some(Ended::Replied(reply)),
            Err(CallError::Status(status))
                if context.env.setup.policies.restricts_clients()
                    && [Error::NoSpace.into(), Error::Corrupt.into()].contains(&status) =>
            {
                return Some(Ended::Forbidden);
            }
            Err(CallError::Status(status))
                if status == Error::TooManyRequests.into()
                    && matches!(self.work, Work::Put | Work::Grant)
                    && context.oracles.failover.was_overloaded(endpoints.member(attempt.link), self.began.0) =>
            {
                return Some(Ended::Refused);
            }
            Err(error) => error,
        };
        let outcome = outcome_of_call(&error, self.kind, &mut endpoints.rng);
        let is_unknown_write = self.work == Work::Put && (outcome == Outcome::Unknown || may_have_run(&error));
        context.counts.unknown_writes += u64::from(is_unknown_write);
        context.env.situations.note_if(is_unknown_write, Situation::UnrepeatedWrite);
        let Some(pause) = self.call.failed(outcome).filter(|_| !is_late) else { return Some(Ended::Failed) };
        self.due = now + pause;
        None
    }
}

impl Client {
    /// Creates client `number` on `link`, and schedules its first step.
    pub(super) fn start(env: &mut Env, number: usize, link: usize, mode: Mode, flaw: Option<Flaw>) -> Self {
        let at = env.setup.clients_from + env.client_links[link].rng.below(SECOND);
        let mut client = Self {
            endpoints: Endpoints::new(env, number, link, mode),
            watch: Watch::new(),
            wake_at: None,
            is_done: false,
            jobs: [Work::Put, Work::Get, Work::Grant].map(|work| Job::new(work, Instant(at), flaw)).into(),
            lease: None,
            is_finishing: false,
        };
        client.wake_by(env, at);
        client
    }

    /// Sets the timer to `at`, unless it fires sooner.
    pub(super) fn wake_by(&mut self, env: &mut Env, at: Nanos) {
        if self.wake_at.is_none_or(|earlier| at < earlier) {
            let link = self.endpoints.client;
            self.wake_at = Some(at);
            env.events.push(at, queue::client(link, 2), Event::FailoverTimer { link });
        }
    }

    /// Does everything that is due, and sets the timer.
    pub(super) fn step(&mut self, context: &mut Context<'_>) -> Verdict {
        let (now, number) = (Instant(context.now), self.endpoints.number);
        if self.is_done {
            return Ok(());
        }
        if context.env.stage == RunStage::Ending && !std::mem::replace(&mut self.is_finishing, true) {
            self.jobs.iter_mut().filter(|job| job.began > now).for_each(|job| (job.began, job.due) = (now, now));
        }
        if let Some((id, lease)) = self.lease.take_if(|(_, lease)| now >= lease.lost_at())
            && !context.oracles.leases.was_ended_by_restore(id)
        {
            context.oracles.suspicions.tolerate(context.oracles.failover.check_lost_lease(
                number,
                now.0,
                lease.lost_at().0,
            ))?;
        }
        self.endpoints.poll(context);
        for mut job in std::mem::take(&mut self.jobs) {
            let next = match job.advance(context, &mut self.endpoints) {
                Some(ended) => self.next_job(context, &job, ended)?,
                None => Some(job),
            };
            self.jobs.extend(next);
        }
        if self.watch.check_delay(context.oracles, now.0, number)? && self.jobs.is_empty() {
            self.watch.close(context.env, now.0, &mut self.endpoints, false);
            self.is_done = true;
            return Ok(());
        }
        self.watch.step(context, &mut self.endpoints);
        self.endpoints.poll(context);
        let at = self.deadline(now);
        self.wake_by(context.env, at);
        Ok(())
    }

    /// Returns the time of the next step. The oracles need one at least once a second.
    fn deadline(&mut self, now: Instant) -> Nanos {
        let mut times = vec![self.endpoints.take_deadline(), self.watch.deadline(&self.endpoints)];
        times.extend(self.lease.map(|(_, lease)| lease.lost_at()));
        times.extend(self.jobs.iter().flat_map(|job| job.deadlines(&self.endpoints)));
        // A call that is already due waits for an endpoint, and the balancer has set the time of its next try.
        times.into_iter().filter(|at| *at > now).map(|at| at.0).fold(now.0 + SECOND, Nanos::min)
    }

    /// Records the result of `job`, and returns the job that follows it, if any.
    fn next_job(&mut self, context: &mut Context<'_>, job: &Job, ended: Ended) -> Result<Option<Job>, Violation> {
        let now = Instant(context.now);
        match ended {
            Ended::Replied(reply) => {
                context.counts.calls += 1;
                self.record_reply(context, job, reply)?;
                if self.is_finishing {
                    return Ok(None);
                }
            }
            Ended::Forbidden if self.is_finishing => return Ok(None),
            Ended::Forbidden | Ended::Refused | Ended::Failed => {
                if !matches!(ended, Ended::Refused) {
                    let verdict =
                        context.oracles.failover.check_failed_call(self.endpoints.number, job.kind, job.began.0);
                    context.oracles.suspicions.tolerate(verdict)?;
                }
                if let (Work::Renew(_), Some((_, lease))) = (job.work, &mut self.lease) {
                    lease.failed(now);
                }
            }
        }
        let pause = Duration::from_nanos(context.env.client_links[self.endpoints.client].rng.below(SECOND));
        let (work, at) = match (job.work, self.lease) {
            (Work::Grant | Work::Renew(_), Some((id, lease))) => (Work::Renew(id), lease.due()),
            (Work::Renew(_), None) => (Work::Grant, now + pause),
            (Work::Put, _) if context.env.stage == RunStage::Relief => (Work::Put, now + RELIEF_PAUSE),
            (work, _) => (work, now + pause),
        };
        Ok(Some(Job::new(work, at.max(Instant(now.0 + 1)), context.flaw)))
    }

    /// Relies on the lease `id` until its schedule counts it as lost.
    fn hold(&mut self, oracles: &mut Oracles, id: LeaseId, lease: Lease) -> Verdict {
        self.lease = Some((id, lease));
        oracles.leases.check_holder(id, lease.lost_at().0)
    }

    fn record_reply(&mut self, context: &mut Context<'_>, job: &Job, reply: Bytes) -> Verdict {
        let (oracle, now) = (&mut context.oracles.failover, context.now);
        match job.work {
            Work::Put => {
                let reply: pb::PutResponse = wire::message(reply);
                oracle.observe_write(now, Revision(reply.header.unwrap_or_default().revision));
            }
            Work::Get => {}
            Work::Grant => {
                let reply: pb::LeaseGrantResponse = wire::message(reply);
                self.hold(context.oracles, LeaseId(reply.id), Lease::new(job.began, reply.ttl))?;
            }
            Work::Renew(id) => {
                let reply: pb::LeaseKeepAliveResponse = wire::message(reply);
                if reply.ttl > 0 {
                    self.hold(context.oracles, id, Lease::new(job.began, reply.ttl))?;
                } else if let Some((_, lease)) = self.lease.take()
                    && !context.oracles.leases.was_ended_by_restore(id)
                {
                    context.oracles.suspicions.tolerate(oracle.check_lost_lease(
                        self.endpoints.number,
                        now,
                        lease.lost_at().0,
                    ))?;
                }
            }
        }
        Ok(())
    }
}
