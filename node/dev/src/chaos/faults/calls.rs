//! The faults that hit one call. A random fault is given its call, and a requested fault waits for the next one.

use std::io;
use std::time::Duration;

use quorate_core::error::Error;
use tokio::time::{Instant, sleep, timeout};

use super::{FaultError, Injection, poll};
use crate::chaos::lock;
use crate::chaos::picker::Outcome;
use crate::chaos::relay::Held;
use crate::chaos::request::{Consensus, Request, quoted};
use crate::chaos::schedule::{Fault, PROLONGED_MAX};
use crate::chaos::tap::Stage;
use crate::chaos::traffic::remember;
use crate::process::member_name;

/// The time for an acknowledged write to reach the other members and the watchers.
const SPREAD_TIME: Duration = Duration::from_millis(30);
/// The number of attempts after which etcd's Go client returns the error of a repeatable call.
const LIBRARY_ATTEMPTS: usize = 100;
/// The library has given up if it makes no attempt for this long. Its backoff is 25 ms.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(600);

impl Injection<'_> {
    pub(super) async fn lose_reply(&self, call: Option<Held>) -> Result<(), FaultError> {
        let reply = self.given_or_next(call).await?;
        let name = reply.request.describe();
        self.record(&format!("Dropped {}'s reply to a committed {name}.", member_name(reply.member())));
        self.relay.traffic().record_failure(&reply.request);
        let _silence = reply.lose(&self.handle.hits);
        self.last().await;
        self.record(&format!("Closed the connection of the {name}."));
        Ok(())
    }

    /// Fails a call with the error that etcd returns if it loses its leader during the call.
    pub(super) async fn fail_call(&self, call: Option<Held>) -> Result<(), FaultError> {
        let call = self.given_or_next(call).await?;
        let request = call.request.clone();
        let error = match (request.requires_leader, request.consensus) {
            (true, _) => Error::NoLeader,
            (false, Some(Consensus::Proposal)) => Error::Timeout,
            (false, _) => Error::LeaderChanged,
        };
        let message = error.to_string();
        call.hit(&self.handle.hits);
        if !call.fail(&message) {
            return Ok(());
        }
        self.relay.traffic().record_failure(&request);
        self.record(&format!("Failed {} with {message:?}.", request.introduce()));
        // A call with a longer deadline would outlast the loss of a leader, so its application may rely on the library.
        if let Some(deadline) = request.timeout.filter(|it| request.is_retried_by_library() && *it <= PROLONGED_MAX) {
            let limit = if self.handle.is_random { deadline.min(self.step.limit) } else { deadline };
            let _ = self.handle.unless_stopped(timeout(limit, self.fail_attempts(&request, &message))).await;
            self.record(&format!("Also failed the client library's retries of the {}.", request.describe()));
        }
        Ok(())
    }

    /// Fails the library's further attempts of the call `first`, so that the error reaches the application.
    async fn fail_attempts(&self, first: &Request, message: &str) {
        let mut attempts = self.relay.hold_attempts(first);
        for _ in 1..LIBRARY_ATTEMPTS {
            let Ok(attempt) = timeout(ATTEMPT_TIMEOUT, attempts.next()).await else { break };
            if attempt.can_fail() {
                attempt.fail(message);
            }
        }
    }

    /// Holds an event until its stream has more events, and delivers them together.
    pub(super) async fn delay_events(&self, event: Option<Held>) -> Result<(), FaultError> {
        let event = self.given_or_next(event).await?;
        let began = Instant::now();
        event.hit(&self.handle.hits);
        let key = event.request.keys.first().map(|key| format!(", beginning with {}", quoted(key))).unwrap_or_default();
        self.record(&format!("Held the events of a Watch{key}."));
        let _race = self.injector.begin_race(self.step.fault, &event.request);
        let mut outcome = Outcome::Missed;
        let hold = async {
            if timeout(self.step.duration, event.until_followed()).await == Ok(true) {
                outcome = Outcome::Hit;
                sleep(self.step.delay).await;
            }
        };
        self.hold_during(&event, hold).await;
        self.report(outcome, began);
        let manner = if outcome == Outcome::Hit { " together" } else { "" };
        self.record(&format!("Delivered the events{manner}{key}."));
        event.batch();
        Ok(())
    }

    /// Holds a request or a reply until a write to its keys has committed.
    pub(super) async fn delay_call(&self, call: Option<Held>) -> Result<(), FaultError> {
        let call = self.given_or_next(call).await?;
        let request = call.request.clone();
        let began = Instant::now();
        let is_write = self.step.fault == Fault::LateWrite;
        let part = if self.step.fault == Fault::LateReply { "the reply to " } else { "" };
        call.hit(&self.handle.hits);
        self.record(&format!("Held {part}{}.", request.introduce()));
        let _race =
            (is_write || request.is_watch_from_now()).then(|| self.injector.begin_race(self.step.fault, &request));
        if is_write {
            lock(&self.handle.hits).has_had_effect = Some(false);
            self.explain("no other write to the same key overtook the held one");
        }

        let mut outcome = Outcome::Missed;
        let hold = async {
            let held = request.clone();
            tokio::select! {
                biased;
                _ = self.relay.next_commit(move |write| overtakes(write, &held)) => outcome = Outcome::Hit,
                () = self.until_premise_changes(&request) => outcome = Outcome::Hit,
                () = self.await_rival(&request) => return,
            }
            // Any write passes a call without keys, such as a grant, so that is no race.
            if request.is_write() || request.keys.first().is_some() {
                lock(&self.handle.hits).has_had_effect = None;
            }
            // With a longer delay, several writes can pass.
            sleep(SPREAD_TIME.max(self.step.delay)).await;
        };
        self.hold_during(&call, hold).await;
        self.report(outcome, began);
        let name = request.describe();
        match outcome {
            Outcome::Hit => self.record(&format!("Delivered {part}the {name} after another write.")),
            // `failed-call` may still take the request.
            Outcome::Missed | Outcome::Alone => self.record(&format!("Released {part}the {name}.")),
        }
        if is_write && outcome == Outcome::Hit {
            remember(&mut self.relay.traffic().overtaken, request);
        }
        Ok(())
    }

    /// Waits for `hold`, unless the fault must release `call` earlier.
    pub(super) async fn hold_during(&self, call: &Held, hold: impl Future<Output = ()>) {
        tokio::select! {
            biased;
            _ = self.handle.unless_stopped(hold) => {}
            () = sleep(self.step.limit), if self.handle.is_random => {}
            () = async { call.until_in_the_way().await; sleep(SPREAD_TIME).await } => {}
        }
    }

    /// Tells the picker how the hold that `began` at that time has ended.
    fn report(&self, mut outcome: Outcome, began: Instant) {
        if outcome == Outcome::Missed && self.relay.traffic().age(|_| true).is_none_or(|age| age >= began.elapsed()) {
            outcome = Outcome::Alone;
        }
        self.handle.progress.send_modify(|progress| progress.outcome = outcome);
    }

    /// Waits for a write to the keys that a client has checked before it sent the write `request` to other keys.
    async fn until_premise_changes(&self, request: &Request) {
        let applies =
            self.handle.is_random && self.step.fault == Fault::LateWrite && !self.relay.traffic().has_read(request);
        let premise = self.relay.traffic().premise(request).filter(|_| applies);
        match premise {
            Some(premise) => _ = self.relay.next_commit(move |write| premise.are_written_by(&write.keys)).await,
            None => std::future::pending().await,
        }
    }

    /// Waits as long as another client has to overtake `request`.
    async fn await_rival(&self, request: &Request) {
        sleep(self.step.duration).await;
        // A client may open its watch only once, so that chance must not be lost to a fault that stalls the writers.
        if self.handle.is_random && request.is_watch_from_now() && self.relay.is_obstructed() {
            poll(|| !self.relay.is_obstructed()).await;
            sleep(self.step.duration).await;
        }
    }

    /// Returns `call`, or else waits for the next call that this fault can hit.
    async fn given_or_next(&self, call: Option<Held>) -> Result<Held, FaultError> {
        if let Some(call) = call {
            return Ok(call);
        }
        let fault = self.step.fault;
        let text = match fault {
            Fault::LostReply => "The reply to the next write will be lost.",
            Fault::LateReply => "The next reply will be held.",
            Fault::LateWrite => "The next write will be held.",
            Fault::LateEvent => "The next event will be held.",
            Fault::FailedCall => "The next read or write will fail.",
            _ => "The next request that is not a write will be held.",
        };
        // The test continues only after the trap is set, because all tasks share one thread.
        self.handle.progress.send_modify(|progress| progress.started = Some(text.to_owned()));
        let next = async {
            match fault {
                Fault::LateWrite => Ok(self.relay.catch(Request::is_write).await),
                Fault::LateRequest => Ok(self.relay.catch(|it| !it.is_mutation()).await),
                Fault::FailedCall => loop {
                    let call = self.relay.catch(Request::needs_leader).await;
                    if call.can_fail() {
                        break Ok(call);
                    }
                },
                Fault::LostReply => self.relay.catch_reply(|_, stage| stage == Stage::Committed).await,
                Fault::LateEvent => self.relay.catch_reply(|_, stage| stage == Stage::Notified).await,
                _ => self.relay.catch_reply(|_, stage| stage != Stage::Notified).await,
            }
        };
        Ok(self.await_target(fault.missing_call(), next).await?.map_err(io::Error::other)?)
    }
}

/// Returns whether `write` concerns the call `held`. Any write concerns a call without known keys.
fn overtakes(write: &Request, held: &Request) -> bool {
    held.keys.first().is_none() || held.keys.are_written_by(&write.keys)
}
