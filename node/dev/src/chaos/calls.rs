//! Starts the random faults that hit single calls. They cost little time, so they run beside the other faults.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;

use super::attempts::Attempts;
use super::injector::{Injector, Random};
use super::lock;
use super::picker::{Context, Outcome, Picker};
use super::relay::Held;
use super::request::Request;
use super::schedule::{Fault, Step};
use super::tap::Stage;

impl Injector {
    /// Offers each request and reply to `steps`. It returns only if there are no steps.
    pub(super) async fn hit_calls(self: &Arc<Self>, steps: impl Iterator<Item = Step>, is_brief: bool) {
        let mut pickers: Vec<Picker> = steps.map(|step| Picker::new(step, is_brief)).collect();
        if pickers.is_empty() {
            return;
        }
        for fault in pickers.iter().map(|picker| picker.step.fault) {
            lock(&self.timeline).explain(fault, fault.missing_call());
        }
        let began = Instant::now();
        let mut trap = self.relay.hold_calls();
        let mut running = FuturesUnordered::new();
        let kinds = self.plan.iter().flat_map(|plan| Fault::ALL.iter().filter(|fault| plan.faults.contains(fault)));
        let mut attempts = Attempts::new(kinds.filter(|fault| fault.fails_calls()).count());
        loop {
            let (call, was_held): (Held, bool) = tokio::select! {
                biased;
                Some((index, pick, outcome, request)) = running.next() => {
                    Picker::settle(&mut pickers[index], began.elapsed(), &pick, outcome);
                    // A call may come only once, so it can still fail if holding it has caused no race.
                    match request {
                        Some(request) if outcome != Outcome::Hit && !pick.may_continue => (request, true),
                        _ => continue,
                    }
                }
                call = trap.next() => (call, false),
            };
            let now = began.elapsed();
            if call.stage == Stage::Sent && !was_held {
                attempts.record_call(now, call.request.pattern());
            }
            let context = Context { is_last_attempt: attempts.is_last(now), ..self.context(&call.request) };
            let mut candidates = pickers
                .iter_mut()
                .enumerate()
                .filter(|(_, it)| !was_held || it.step.fault == Fault::FailedCall)
                .filter(|(_, it)| now >= it.step.turn.at && self.may_hit(&it.step, &call, is_brief));
            let picked = candidates.find_map(|(index, it)| Some((index, it.pick(now, &call.request, context)?)));
            if let Some((index, pick)) = picked {
                if pick.step.fault.fails_calls() {
                    attempts.record_failure();
                }
                let request = matches!(pick.step.fault, Fault::LateWrite | Fault::LateRequest).then(|| call.clone());
                let fault = self.start(pick.step, true, Some(call));
                running.push(async move { (index, pick, fault.until(|_| false).await.outcome, request) });
            }
        }
    }

    /// Returns whether `step` applies to `call`, and would not spoil the race of a call that is held already.
    fn may_hit(&self, step: &Step, call: &Held, is_brief: bool) -> bool {
        let request = &call.request;
        let applies = match step.fault {
            Fault::LostReply => call.stage == Stage::Committed,
            Fault::LateReply => matches!(call.stage, Stage::Answered | Stage::Committed),
            Fault::LateEvent => call.stage == Stage::Notified,
            Fault::FailedCall => call.can_fail(),
            Fault::LateWrite => call.stage == Stage::Sent && request.is_mutation(),
            _ => call.stage == Stage::Sent && !request.is_mutation(),
        };
        let spoils = |holder: Fault, held: &Request| match step.fault {
            // The lock's next holder has little time for all of its calls.
            _ if holder == Fault::LeaseExpiry => true,
            // A brief hold of a watch would end before that of the write.
            Fault::LateWrite => (held.is_mutation() || is_brief) && held.keys.are_written_by(&request.keys),
            // The overtaking write keeps its reply, because its retry would undo the race.
            Fault::LostReply => {
                (request.keys.is_write_only() || !held.is_mutation()) && held.keys.are_written_by(&request.keys)
            }
            // The rival of a held call must be able to read and write, and held events must arrive.
            Fault::FailedCall => {
                call.stage == Stage::Notified
                    || held.keys.are_written_by(&request.keys)
                    || (held.is_mutation() && held.keys.are_read_by(&request.keys))
            }
            _ => false,
        };
        // After a race without a comparison, both clients must believe that they have won.
        let has_raced = || request.keys.is_write_only() && self.relay.traffic().overtaken.contains(request);
        applies
            && !has_raced()
            && *self.random.borrow() == Random::Running
            && step.turn.method.is_none_or(|method| method == request.rpc)
            && !self.has_race(spoils)
    }

    fn context(&self, request: &Request) -> Context {
        let traffic = self.relay.traffic();
        Context {
            write_age: traffic.age(|it| it != request && request.keys.are_written_by(&it.keys)),
            follows_read: traffic.has_read(request),
            has_premise: traffic.premise(request).is_some(),
            follows_other_call: traffic.age(|it| it.keys.first().is_some() && it.keys != request.keys).is_some(),
            is_racing: self.has_race(|_, _| true),
            is_routine: request.keys.first().is_none() || traffic.is_queuing(request),
            is_obstructed: self.relay.is_obstructed(),
            is_last_attempt: false,
            needs_calm: self.calm.load(Relaxed) > 0,
        }
    }
}
