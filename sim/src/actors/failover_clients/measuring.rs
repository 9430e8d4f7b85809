//! The clients that measure the figures of a [what-if scenario](crate::plan::swarm::what_if): one writer, and a few holders
//! of leases. They run the failover policy from the place that the scenario gives them, until the faults end.
//!
//! The writer starts its puts at a steady rate, without waiting for earlier ones, as a service with many users does. A pause
//! in its writes therefore shows how long the cluster and the policy took, and not the timeout of one unlucky call.

use std::ops::Range;

use quorate_api::etcdserverpb as pb;
use quorate_core::{Instant, LeaseId, Ttl};
use quorate_member::client::Lease;

use super::client::{Ended, Job, Work};
use super::endpoints::Endpoints;
use super::{Context, Counts};
use crate::actors::Actor;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::env::member::CallId;
use crate::oracles::figures::Figures;
use crate::oracles::{Oracles, Verdict};
use crate::plan::call::Answer;
use crate::plan::wire;

/// The number of clients that hold a lease. They renew at different times.
const HOLDERS: usize = 3;
/// The number of the writer, which its values contain. The other failover clients have lower numbers.
const FIRST_NUMBER: usize = 8;
/// The pause of a holder before it asks for a new lease.
const GRANT_PAUSE: Nanos = 100 * MILLI;
/// The time between the first grants of two holders.
const HOLDER_OFFSET: Nanos = 200 * MILLI;
/// The clients wait at most this many election timeouts for the cluster to start.
const START_TIMEOUTS: u64 = 5;
/// The time between two looks at a cluster that is starting.
const START_POLL: Nanos = 10 * MILLI;

pub(crate) struct MeasuringClients {
    links: Range<usize>,
    clients: Vec<Client>,
    /// Whether the wait for the start of the cluster is over.
    has_begun: bool,
    pub(crate) figures: Figures,
    pub(crate) counts: Counts,
}

struct Client {
    endpoints: Endpoints,
    role: Role,
    jobs: Vec<Job>,
    /// The time of the client's timer.
    wake_at: Option<Nanos>,
}

enum Role {
    Writer { next_put: Nanos, interval: Nanos },
    Holder { ttl: Ttl, lease: Option<(LeaseId, Lease)> },
}

impl MeasuringClients {
    /// Starts the clients if the run is a what-if scenario.
    pub(crate) fn start(env: &mut Env) -> Option<Self> {
        let setup = env.setup.clone();
        let what_if = setup.what_if.as_ref()?;
        let links = env.add_client_links(1 + HOLDERS);
        let ttl = Ttl((what_if.lease_ttl / SECOND).cast_signed());
        let mut clients = Vec::new();
        for (number, link) in links.clone().enumerate() {
            let at = setup.clients_from + env.client_links[link].rng.below(what_if.write_interval);
            let role = match number {
                0 => Role::Writer { next_put: at, interval: what_if.write_interval },
                _ => Role::Holder { ttl, lease: None },
            };
            let endpoints = Endpoints::placed(env, what_if, FIRST_NUMBER + number, link);
            let mut client = Client { endpoints, role, jobs: Vec::new(), wake_at: None };
            client.wake_by(env, at.min(setup.duration));
            clients.push(client);
        }
        Some(Self { links, clients, has_begun: false, figures: Figures::new(&setup), counts: Counts::default() })
    }

    fn step(&mut self, context: &mut Context<'_>, link: usize) {
        self.figures.observe_leaders(context.now, context.oracles.consensus.terms_led());
        let (now, end) = (context.now, context.env.setup.duration);
        if now >= end {
            return;
        }
        self.has_begun = self.has_begun || self.may_begin(context.env, now);
        let client = &mut self.clients[link - self.links.start];
        if self.has_begun {
            client.step(context, &mut self.figures);
        } else {
            client.wake_by(context.env, end.min(now + START_POLL));
        }
    }

    /// Whether all members serve, or the clients cannot wait for that. A client stays with the first member that answers, and
    /// in a cluster that is starting, that may be a distant one.
    fn may_begin(&self, env: &Env, now: Nanos) -> bool {
        let serves = |member: usize| env.machines[member].connections.ready_at.is_some() && env.is_in_touch(member);
        let deadline = self.figures.first_fault().min(START_TIMEOUTS * env.setup.knobs.election);
        now >= deadline || env.members().into_iter().all(serves)
    }
}

impl Actor for Option<MeasuringClients> {
    fn links(&self) -> Range<usize> {
        self.as_ref().map_or(0..0, |it| it.links.clone())
    }

    fn step(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos, link: usize, _: u64) {
        let Some(all) = self else { return };
        if all.clients[link - all.links.start].wake_at.take_if(|at| *at <= now).is_some() {
            let mut counts = Counts::default();
            all.step(&mut Context { env, oracles, counts: &mut counts, flaw: None, now }, link);
            all.counts += counts;
        }
    }

    fn request_ended(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        call: CallId,
        answer: Option<Answer>,
    ) -> Verdict {
        let Some(all) = self else { return Ok(()) };
        let mut counts = Counts::default();
        let context = &mut Context { env, oracles, counts: &mut counts, flaw: None, now };
        if all.clients[call.client - all.links.start].endpoints.receive(context, call.call, answer)? {
            all.step(context, call.client);
        }
        all.counts += counts;
        Ok(())
    }

    fn is_idle(&self) -> bool {
        self.iter().flat_map(|all| &all.clients).all(|client| client.endpoints.calls_in_flight() == 0)
    }
}

impl Client {
    /// Sets the timer to `at`, unless it fires sooner.
    fn wake_by(&mut self, env: &mut Env, at: Nanos) {
        if self.wake_at.is_none_or(|earlier| at < earlier) {
            let link = self.endpoints.client;
            self.wake_at = Some(at);
            env.events.push(at, queue::client(link, 2), Event::ClientStep { link, timer: 0 });
        }
    }

    /// Does everything that is due, and sets the timer.
    fn step(&mut self, context: &mut Context<'_>, figures: &mut Figures) {
        let now = Instant(context.now);
        let own_deadline = match &mut self.role {
            Role::Writer { next_put, interval } => {
                if now.0 >= *next_put {
                    self.jobs.push(Job::new(Work::Put, now, None));
                    *next_put = now.0 + *interval;
                }
                Instant(*next_put)
            }
            Role::Holder { ttl, lease } => {
                // Each job of a holder has a successor, so this is its first step.
                if self.jobs.is_empty() {
                    let position = (self.endpoints.number - FIRST_NUMBER - 1) as Nanos;
                    self.jobs.push(grant(*ttl, now.0 + position * HOLDER_OFFSET));
                }
                if lease.take_if(|(_, lease)| now >= lease.lost_at()).is_some() {
                    figures.observe_lost_lease(now.0);
                }
                lease.map_or(Instant::FAR, |(_, lease)| lease.lost_at())
            }
        };
        self.endpoints.poll(context);
        for mut job in std::mem::take(&mut self.jobs) {
            let next = match job.advance(context, &mut self.endpoints) {
                Some(ended) => {
                    context.counts.calls += u64::from(matches!(ended, Ended::Replied(_)));
                    self.role.next_job(figures, now, &job, ended)
                }
                None => Some(job),
            };
            self.jobs.extend(next);
        }
        self.endpoints.poll(context);
        let mut times = vec![own_deadline, self.endpoints.take_deadline()];
        times.extend(self.jobs.iter().flat_map(|job| job.deadlines(&self.endpoints)));
        let at = times.into_iter().filter(|at| *at > now).fold(context.env.setup.duration, |first, at| first.min(at.0));
        self.wake_by(context.env, at);
    }
}

impl Role {
    /// Records the result of `job`, and returns the job that follows it, if any.
    fn next_job(&mut self, figures: &mut Figures, now: Instant, job: &Job, ended: Ended) -> Option<Job> {
        let Self::Holder { ttl, lease } = self else {
            match ended {
                Ended::Replied(_) => figures.observe_write(job.began.0, now.0),
                Ended::Forbidden | Ended::Refused | Ended::Failed => figures.observe_failed_call(now.0),
            }
            return None;
        };
        match (job.work, ended, &mut *lease) {
            (Work::Grant, Ended::Replied(reply), _) => {
                let reply: pb::LeaseGrantResponse = wire::message(reply);
                *lease = Some((LeaseId(reply.id), Lease::new(job.began, reply.ttl)));
            }
            (_, Ended::Replied(reply), Some((_, held))) => match wire::message::<pb::LeaseKeepAliveResponse>(reply).ttl
            {
                ..=0 => {
                    *lease = None;
                    figures.observe_lost_lease(now.0);
                }
                seconds => *held = Lease::new(job.began, seconds),
            },
            (_, _, Some((_, held))) => held.failed(now),
            (_, _, None) => {}
        }
        Some(match *lease {
            Some((id, held)) => Job::new(Work::Renew(id), held.due().max(Instant(now.0 + 1)), None),
            None => grant(*ttl, now.0 + GRANT_PAUSE),
        })
    }
}

fn grant(ttl: Ttl, at: Nanos) -> Job {
    Job::new(Work::Grant, Instant(at), None).with_ttl(ttl)
}
