//! The actions with which a test starts, stops and waits for faults: `POST /playground/faults/NAME/ACTION`.

use std::sync::Arc;
use std::time::Duration;

use quorate_etcd::go::{format_duration, parse_duration};
use serde_json::{Value, json};

use super::faults::{FaultError, until_healthy};
use super::hits::{Hits, counted};
use super::injector::{Handle, Injector, Random};
use super::lock;
use super::schedule::{Fault, Step};
use crate::cluster::ActionError;

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(120);

/// Why an action was refused or has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ControlError {
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    Failed(String),
    #[error("timed out after {}; the fault may still be active", format_duration(*.0))]
    TimedOut(Duration),
}

use ControlError::{Failed, Invalid, TimedOut};

impl Injector {
    /// Applies `action` to the fault `name` with the parameters in `query`, and returns the body of the response.
    pub(crate) async fn control(
        self: &Arc<Self>,
        name: &str,
        action: &str,
        query: &str,
    ) -> Result<Value, ControlError> {
        let fault = Fault::named(name);
        if fault.is_none() && !["random", "all"].contains(&name) {
            return Err(Invalid(format!("unknown fault {name:?}: the names are {}, random and all", Fault::names())));
        }
        let mut step = fault.filter(|_| action == "start").map(Step::requested);
        let limit = self.read_parameters(query, &mut step)?;
        let run = async {
            if let Some(step) = step {
                return self.start_named(step).await;
            }
            match (action, name, fault) {
                ("stop", _, Some(fault)) => self.finish(self.stop(|it| it.step.fault == fault)).await,
                ("wait", _, Some(fault)) => self.wait_for(fault).await,
                ("start", "random", _) if *self.random.borrow() == Random::Finished => {
                    Err(Failed("the random faults cannot start again, because --faults-for is over".to_owned()))
                }
                ("start", "random", _) if !self.has_random(|_| true) => {
                    Ok(json!({ "message": "This run has no random faults." }))
                }
                ("start", "random", _) => {
                    self.switch(Random::Stopped, Random::Running, "The test has started the random faults.");
                    Ok(json!({ "message": "Started the random faults." }))
                }
                ("stop", ..) => {
                    self.switch(Random::Running, Random::Stopped, "The test has stopped the random faults.");
                    self.finish(self.stop(|it| it.is_random || name == "all")).await
                }
                ("start" | "wait", ..) => {
                    Err(Invalid(format!("{action} needs one of these faults: {}", Fault::names())))
                }
                _ => Err(Invalid(format!("unknown action {action:?}: the actions are start, stop and wait"))),
            }
        };
        tokio::time::timeout(limit, run).await.map_err(|_| TimedOut(limit))?
    }

    /// Applies the parameters to `step`, which is the fault to start, and returns the timeout.
    fn read_parameters(&self, query: &str, step: &mut Option<Step>) -> Result<Duration, ControlError> {
        let mut limit = TIMEOUT_DEFAULT;
        for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
            let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
            let invalid = |expected: &str| Invalid(format!("{name} must be {expected}, but it is {value:?}"));
            let misplaced = |faults: &str| Invalid(format!("{name} applies only to the start of {faults}"));
            let duration = parse_duration(value).ok().filter(|it| !it.is_zero());
            let duration = duration.ok_or_else(|| invalid("a positive duration such as 30s"));
            match (name, step.as_mut()) {
                ("timeout", _) => limit = duration?,
                ("duration", Some(step)) if !matches!(step.fault, Fault::LeaderChange | Fault::FailedCall) => {
                    step.duration = duration?
                }
                ("duration", _) => return Err(misplaced("a single fault other than leader-change and failed-call")),
                ("delay", Some(step)) if step.fault == Fault::Latency => step.delay = duration?,
                ("delay", _) => return Err(misplaced("latency")),
                ("member", Some(step)) if matches!(step.fault, Fault::Kill | Fault::Partition | Fault::Pause) => {
                    let member = (value != "leader").then(|| self.cluster.find(value));
                    step.member = member.transpose().map_err(|error| Invalid(error.to_string()))?;
                }
                ("member", _) => return Err(misplaced("kill, partition and pause")),
                ("lease", Some(step)) if step.fault == Fault::LeaseExpiry => {
                    step.lease = Some(i64::from_str_radix(value, 16).map_err(|_| invalid("an ID in hexadecimal"))?);
                }
                ("lease", _) => return Err(misplaced("lease-expiry")),
                _ => {
                    return Err(Invalid(format!(
                        "unknown parameter {name:?}: use delay, duration, lease, member or timeout"
                    )));
                }
            }
        }
        Ok(limit)
    }

    async fn start_named(self: &Arc<Self>, step: Step) -> Result<Value, ControlError> {
        let name = step.fault.name();
        if step.fault.needs_relay() && self.plan.is_none() {
            return Err(Failed(format!(
                "the fault {name} needs 'quorate dev --chaos'; add '--faults none' to have no random faults"
            )));
        }
        if !step.fault.applies_to(self.cluster.members().len()) {
            return Err(Failed(format!("the fault {name} needs at least 3 members")));
        }
        let progress = self.start(step, false, None).until(|progress| progress.started.is_some()).await;
        match progress.result {
            Some(Err(error)) => Err(Failed(format!("cannot start {name}: {error}"))),
            _ => Ok(json!({ "message": progress.started })),
        }
    }

    /// Waits for the end of the test's latest fault of this kind, or else of the next random one that a client feels.
    async fn wait_for(&self, kind: Fault) -> Result<Value, ControlError> {
        let name = kind.name();
        let fault = match self.select(|it| !it.is_random && it.step.fault == kind).pop() {
            Some(fault) => fault,
            None if *self.random.borrow() == Random::Running && self.has_random(|it| it == kind) => {
                let is_done = |it: &Handle| {
                    it.step.fault == kind && it.is_felt() && matches!(it.progress.borrow().result, Some(Ok(())))
                };
                let (before, mut changes) = (self.select(is_done).len(), self.faults.subscribe());
                let mut random = self.random.subscribe();
                while self.select(is_done).len() == before {
                    let is_stopped = *random.borrow() != Random::Running;
                    if is_stopped && self.select(|it| it.step.fault == kind && it.is_active()).is_empty() {
                        return Err(Failed(format!("the random faults have stopped before a client felt {name}")));
                    }
                    tokio::select! {
                        _ = changes.changed() => {}
                        _ = random.changed() => {}
                    }
                }
                self.select(is_done).pop().expect("one more is done")
            }
            None => return Err(Failed(format!("{name} was not started, and is not among the running random faults"))),
        };
        match fault.until(|_| false).await.result {
            Some(Err(error)) => Err(Failed(format!("{name} has failed: {error}"))),
            _ => Ok(self.report(&format!("The fault {name} has ended"), &[fault])),
        }
    }

    /// Waits until the stopped `faults` have ended, and the cluster has recovered from them.
    async fn finish(&self, faults: Vec<Arc<Handle>>) -> Result<Value, ControlError> {
        for fault in &faults {
            // The health check skips a member that could not be restarted or resumed.
            if let Some(Err(error)) = fault.until(|_| false).await.result
                && matches!(*error, FaultError::Action(ActionError::Io(_)))
            {
                return Err(Failed(format!("cannot stop {}: {error}", fault.step.fault.name())));
            }
        }
        until_healthy(&self.cluster).await.map_err(|error| Failed(error.to_string()))?;
        Ok(self.report(&format!("Stopped {}", counted(faults.len(), "fault")), &faults))
    }

    /// Returns a response with the hits of `faults`, which only the relay can count.
    fn report(&self, text: &str, faults: &[Arc<Handle>]) -> Value {
        if self.plan.is_none() {
            return json!({ "message": format!("{text}.") });
        }
        let hits = faults.iter().map(|fault| *lock(&fault.hits)).fold(Hits::default(), Hits::plus);
        let message = if faults.is_empty() { format!("{text}.") } else { format!("{text}. Hits: {hits}.") };
        json!({ "message": message, "calls": hits.calls, "streams": hits.streams, "dials": hits.dials })
    }

    fn has_random(&self, is_selected: impl Fn(Fault) -> bool) -> bool {
        let mut faults = self.plan.iter().flat_map(|plan| &plan.faults);
        faults.any(|fault| is_selected(*fault) && fault.applies_to(self.cluster.members().len()))
    }

    fn switch(&self, from: Random, to: Random, text: &str) {
        if *self.random.borrow() == from && self.has_random(|_| true) {
            self.random.send_replace(to);
            lock(&self.timeline).announce(text);
        }
    }
}
