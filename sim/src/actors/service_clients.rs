//! Clients of the Lock and Election services. They share the queue of the contenders in `lock_clients.rs`, who make the
//! individual calls themselves, so the `lock` oracle checks both kinds against each other.

mod contender;
mod observer;

use std::ops::Range;

use quorate_core::Revision;
use quorate_core::rng::Rng;
use quorate_jepsen::watch::Truth;
use quorate_member::rpc::Rpc;

use self::contender::Contender;
use self::observer::Observer;
use super::Actor;
use super::grpc_calls::{GrpcCalls, Head, Input, Output};
use crate::devices::reseed::reseeded;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::env::event::{Event, queue};
use crate::env::{Env, RunStage};
use crate::oracles::{Oracle, Oracles, Verdict};
use crate::plan::migration::Plan;
use crate::plan::swarm::{Stream, stream};
use crate::plan::workload::contender::QUEUE;

/// The number of the first client, in the timeline and for the oracle. Other clients have lower numbers.
const FIRST_CLIENT: usize = 100;

/// On a healed and recovered cluster, the lock passes on within this time.
const TURN_TIME_MAX: Nanos = 60 * SECOND;

/// The clients of the services. Two thirds of the runs with contenders have them.
pub(crate) struct ServiceClients {
    rng: Rng,
    contenders: Vec<Contender>,
    observer: Option<Observer>,
    /// How often the lock has been acquired, and since when the next acquisition has been due.
    last_turn: (u64, Nanos),
}

/// The surroundings of a client during its step.
struct Context<'a> {
    env: &'a mut Env,
    oracles: &'a mut Oracles,
    calls: &'a mut GrpcCalls,
    rng: &'a mut Rng,
    now: Nanos,
}

/// A client's open call.
#[derive(Clone, Copy, Debug)]
struct OpenCall {
    id: u64,
    member: usize,
    /// When the client gives up.
    deadline: Nanos,
}

impl ServiceClients {
    pub(super) fn new(env: &Env) -> Self {
        let is_drawn = stream(env.setup.seed, Stream::Contender, 1_001).chance(2, 3);
        // The model etcd has neither service, so a waiting client would get no turn after the way back.
        let is_drawn = is_drawn && !(env.setup.is_migration() && Plan::draw(env.setup.seed).goes_back);
        let contest = env.setup.contest.filter(|contest| is_drawn && contest.contenders > 0);
        let contenders = contest.map(|contest| [1, 2].map(|n| Contender::new(FIRST_CLIENT + n, contest.is_election)));
        Self {
            rng: env.setup.stream(Stream::Contender, 200),
            contenders: contenders.into_iter().flatten().collect(),
            observer: contest.filter(|contest| contest.is_election).map(|_| Observer::default()),
            last_turn: (0, 0),
        }
    }

    /// Passes the latest replies to the clients, and lets each take a step.
    pub(crate) fn tick(&mut self, env: &mut Env, oracles: &mut Oracles, calls: &mut GrpcCalls, now: Nanos) -> Verdict {
        let outputs = calls.poll(env, oracles, now);
        let context = &mut Context { env, oracles, calls, rng: &mut self.rng, now };
        for (id, output) in outputs {
            let answer = match output {
                Output::Message(reply) => Ok(reply),
                Output::End(Err(error)) => Err(error),
                Output::Accepted | Output::End(Ok(())) => continue,
            };
            self.contenders.iter_mut().try_for_each(|contender| contender.receive(context, id, &answer))?;
            self.observer.iter_mut().try_for_each(|observer| observer.receive(context, id, &answer))?;
        }
        if !context.env.stage.is_quiet() && context.env.setup.silent_until(now).is_none() {
            self.contenders.iter_mut().for_each(|contender| contender.step(context));
            let is_over = self.contenders.iter().all(Contender::is_done);
            self.observer.iter_mut().for_each(|observer| observer.step(context, is_over));
        }
        self.schedule_tick(env, now);
        oracles.suspicions.tolerate(self.check_turns(env, oracles, now))
    }

    fn schedule_tick(&mut self, env: &mut Env, after: Nanos) {
        if !self.is_idle() {
            env.events.push(
                after + MILLI + self.rng.below(30 * MILLI),
                queue::client(FIRST_CLIENT, 2),
                Event::ServiceClientsTick,
            );
        }
    }

    /// Checks that no call waits forever once the cluster has recovered.
    fn check_turns(&mut self, env: &Env, oracles: &Oracles, now: Nanos) -> Verdict {
        let acquired = oracles.locks.counters.acquired;
        if env.stage != RunStage::Ending || acquired > self.last_turn.0 {
            self.last_turn = (acquired, now);
        } else if now > oracles.deadline(env, self.last_turn.1) + TURN_TIME_MAX {
            let text = format!("a client of the Lock or Election service still waits: {:?}", self.contenders);
            return Err(Oracle::Lock.suspicion(text));
        }
        Ok(())
    }
}

impl Actor for ServiceClients {
    fn links(&self) -> Range<usize> {
        0..0
    }

    fn reseed(&mut self, sample: u64) {
        self.rng = reseeded(&self.rng, sample);
    }

    fn schedule(&mut self, env: &mut Env) {
        self.schedule_tick(env, env.setup.clients_from);
    }

    fn is_idle(&self) -> bool {
        self.contenders.iter().all(Contender::is_done)
    }

    fn check_complete(&self, _: &mut Env, oracles: &mut Oracles, truth: Truth<'_>, _: Option<Revision>) -> Verdict {
        let Some(observer) = &self.observer else { return Ok(()) };
        oracles.locks.check_run(truth.kv, [(&observer.spans[..], None)].into_iter())
    }
}

impl Context<'_> {
    /// Sends a call with one request to a random member.
    fn call(&mut self, client: usize, rpc: Rpc, request: &impl prost::Message) -> OpenCall {
        let members = self.oracles.members_to_ask(self.env);
        let member = members[usize::try_from(self.rng.below(members.len() as u64)).expect("few members")];
        let token = self.env.identity(self.now, client);
        let id = self.calls.open(self.now, Head { client, member, rpc, token, wants_leader: false });
        for input in [Input::Message(request.encode_to_vec().into()), Input::HalfClose] {
            self.calls.send(self.env, self.oracles, self.now, id, input);
        }
        OpenCall { id, member, deadline: self.now + 50 * MILLI + self.rng.below(6 * SECOND) }
    }

    /// Cancels a call. Its client receives the resulting error in the next tick.
    fn cancel(&mut self, call: OpenCall) {
        self.calls.send(self.env, self.oracles, self.now, call.id, Input::Cancel);
    }
}

/// Returns the name of the lock or election whose keys are in [`QUEUE`].
fn name() -> bytes::Bytes {
    QUEUE.trim_end_matches('/').into()
}
