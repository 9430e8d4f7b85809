//! Writes the steps of a plan. Each write requires that its key is unchanged since the plan.
//!
//! No progress is stored. A second run compares the keys again, and so continues where the first one has stopped. A
//! key is moved within one transaction, so its value always has exactly one of its two names.

use std::mem;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::join_all;
use quorate_api::etcdserverpb::{PutRequest, ResponseHeader, TxnRequest};
use quorate_api::mvccpb::KeyValue;
use quorate_member::client::backoff;
use tonic::{Code, Status};

use super::fence::Fence;
use super::keys;
use super::leases::Policy;
use super::plan::{Overwrite, Plan, failure_at};
use super::spool::Items;
use super::step::{Action, READ_BYTES, Rounds, Step};
use crate::client::{is_not_executed, may_pass};
use crate::escape;
use crate::failure::{Failure, Kind, Result};
use crate::guarded::{RETRIES_MAX, guarded, is_too_large, round_keys};
use crate::history::is_same;
use crate::progress::Progress;

/// The state of a step whose transaction has not reported a success.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// Its keys are as they were in the plan.
    Pending,
    /// Its keys are as the step would leave them, usually because only the reply was lost.
    Done,
    Changed,
}

/// The result of an attempt to make all changes in one transaction.
enum Commit {
    Done,
    /// The server's limits are lower than ours.
    TooLarge,
}

/// The first transaction of a round that has failed.
struct Setback {
    keys: usize,
    /// The error, or `None` if a comparison has failed.
    error: Option<Status>,
}

impl Plan {
    /// Makes the changes unless this is a dry run, and prints the totals.
    pub(super) async fn finish(&mut self) -> Result<()> {
        let is_atomic = self.is_atomic();
        if self.changes.count() > 0 {
            self.apply(is_atomic).await?;
        }
        self.report.print_summary(self.leases.policy, is_atomic)
    }

    async fn apply(&mut self, is_atomic: bool) -> Result<()> {
        let count = self.changes.count();
        let mut rounds = Rounds::new(mem::take(&mut self.changes).into_items()?);
        let progress = Progress::counting(count, "keys");
        if is_atomic {
            let steps = rounds.take(self.limits.write_keys, usize::MAX)?;
            if let Commit::Done = self.commit(&steps).await? {
                steps.iter().for_each(|step| self.report.add(step));
                return self.report.flush(&progress);
            }
            self.limits.write_keys = steps.len().div_ceil(2);
            rounds.put_back(steps);
        }
        if count > 1 {
            progress.note(&format!(
                "Warning: changing {} takes several transactions, so it is not atomic. If the command is interrupted, \
                 run it again.",
                keys(count)
            ));
        }
        let result = self.write_rounds(rounds, &progress).await;
        self.report.flush(&progress)?;
        result.map_err(|failure| {
            failure.and("The change is incomplete. Fix the cause, then run the same command again to continue.")
        })
    }

    /// Writes all of `steps` or none.
    async fn commit(&mut self, steps: &[Step]) -> Result<Commit> {
        let mut failures = 0;
        let mut is_in_doubt = false;
        loop {
            match self.write(steps, self.fence.as_ref()).await {
                Ok(true) => return Ok(Commit::Done),
                Ok(false) => break,
                Err(status) if is_too_large(&status) && !is_in_doubt => {
                    // The steps may still fit without the fence. Both commands that set one also check their result.
                    if self.fence.take().is_none() {
                        return Ok(Commit::TooLarge);
                    }
                }
                Err(status) if status.code() == Code::NotFound && !is_in_doubt => {
                    if self.leases.policy != Policy::Grant || failures == RETRIES_MAX {
                        let advice = "A lease has just ended. Nothing was written. Run the command again.";
                        return Err(Failure::from(status).and(advice));
                    }
                    self.leases.forget();
                    tokio::time::sleep(backoff(failures)).await;
                    failures += 1;
                }
                Err(status) => {
                    is_in_doubt |= may_pass(&status) && !is_not_executed(&status);
                    if failures == RETRIES_MAX || !may_pass(&status) {
                        return Err(if is_in_doubt { in_doubt(status.into()) } else { status.into() });
                    }
                    // The comparisons keep a second attempt from repeating the first.
                    tokio::time::sleep(backoff(failures)).await;
                    failures += 1;
                }
            }
        }
        let states =
            self.observe(steps).await.map_err(|failure| if is_in_doubt { in_doubt(failure) } else { failure })?;
        if states.iter().all(|(state, _)| *state == State::Done) {
            return Ok(Commit::Done);
        }
        let first = |wanted| states.iter().position(|(state, _)| *state == wanted);
        let changed = first(State::Changed).or_else(|| first(State::Done)).map(|at| &steps[at].entry);
        let name = match (changed, &self.fence) {
            (None, Some(fence)) => format!("a key with the prefix {}", escape::name(&fence.prefix)),
            (None, None) => "a key".to_owned(),
            (Some(entry), _) if entry.is_moved() => {
                format!("{} or {}", escape::name(&entry.origin), escape::name(&entry.key))
            }
            (Some(entry), _) => escape::name(&entry.key),
        };
        let conflict = format!("another client has changed {name} since it was read");
        // A key that still has its old revision proves that no attempt has succeeded. A missing key proves nothing, because
        // it may have been created and deleted again.
        let has_old_revision = |step: &Step| step.guard != 0 || step.entry.is_moved();
        let is_unwritten = steps.iter().zip(&states).any(|(step, it)| it.0 == State::Pending && has_old_revision(step));
        if is_in_doubt && !is_unwritten {
            return Err(in_doubt(Failure::error(conflict)));
        }
        Err(Failure::new(
            Kind::Unmet,
            format!("{conflict}. Nothing was written. To see the differences, add --dry-run"),
        ))
    }

    async fn write_rounds(&mut self, mut rounds: Rounds<Items<Step>>, progress: &Progress) -> Result<()> {
        let mut limit = self.limits.write_keys;
        let mut successes = 0;
        let mut failures = 0;
        let mut done = 0;
        loop {
            self.report.flush(progress)?;
            progress.set(done as u64);
            let round = rounds.take(round_keys(limit, successes), READ_BYTES)?;
            if round.is_empty() {
                return Ok(());
            }
            done += round.len();
            let (mut failed, Some(Setback { keys, error })) = self.write_round(&round, limit).await else {
                successes += round.len().div_ceil(limit);
                failures = 0;
                limit = self.limits.write_keys;
                continue;
            };
            successes = 0;
            let key = failed[0].entry.key.clone();
            match error {
                // A smaller transaction is less likely to meet another client's write.
                None if keys > 1 => limit = keys / 2,
                None if failures == RETRIES_MAX => {
                    return Err(Failure::error(format!("another client keeps changing {}", escape::name(&key))));
                }
                Some(status) if is_too_large(&status) && keys > 1 => {
                    limit = keys / 2;
                    self.limits.write_keys = limit;
                }
                Some(status) if is_too_large(&status) => self.write_oversized(failed.remove(0)).await?,
                Some(status) if failures == RETRIES_MAX || !(may_pass(&status) || status.code() == Code::NotFound) => {
                    return Err(failure_at(&key, status));
                }
                _ => {
                    self.leases.forget();
                    tokio::time::sleep(backoff(failures)).await;
                    failures += 1;
                }
            }
            let pending = self.reconsider(failed).await?;
            if pending.first().is_none_or(|step| step.entry.key != key) {
                failures = 0;
            }
            done -= pending.len();
            rounds.put_back(pending);
        }
    }

    /// Writes `round` in concurrent transactions of `limit` keys. Returns the steps of those that have failed.
    async fn write_round(&mut self, round: &[Step], limit: usize) -> (Vec<Step>, Option<Setback>) {
        let writes = Vec::from_iter(round.chunks(limit).map(|batch| self.write(batch, None)));
        let results = join_all(writes).await;
        let mut failed = Vec::new();
        let mut setback = None;
        for (batch, result) in round.chunks(limit).zip(results) {
            if matches!(result, Ok(true)) {
                batch.iter().for_each(|step| self.report.add(step));
            } else {
                failed.extend_from_slice(batch);
                setback.get_or_insert(Setback { keys: batch.len(), error: result.err() });
            }
        }
        (failed, setback)
    }

    /// Makes the writes of `steps` in one transaction. Returns false if one of their keys has changed, or `fence` fails.
    async fn write(&self, steps: &[Step], fence: Option<&Fence>) -> std::result::Result<bool, Status> {
        self.leases.provide(&self.client, steps).await?;
        let mut writes = Vec::new();
        for step in steps {
            writes.push(guarded(&step.entry.key, step.guard, self.state_after(step).as_ref()));
            if step.entry.is_moved() {
                writes.push(guarded(&step.entry.origin, step.entry.revision, None));
            }
        }
        let (mut compare, success): (Vec<_>, _) = writes.into_iter().unzip();
        if let Some(fence) = fence {
            compare.extend_from_slice(&fence.comparisons);
        }
        let reply = self.client.txn(TxnRequest { compare, success, failure: Vec::new() }).await;
        self.note_reply(reply.as_ref().map(|reply| &reply.header));
        Ok(reply?.succeeded)
    }

    fn note_reply(&self, header: std::result::Result<&Option<ResponseHeader>, &Status>) {
        let revision = match header {
            Ok(Some(header)) => header.revision,
            Err(status) if !may_pass(status) || is_not_executed(status) => return,
            _ => i64::MAX,
        };
        self.written_revision.fetch_max(revision, Relaxed);
    }

    /// Returns whether the keys with `prefix` were as planned after the last write. A later deployment does not matter.
    pub(super) async fn has_planned_outcome(&self, prefix: &[u8]) -> std::result::Result<bool, Status> {
        match self.written_revision.load(Relaxed) {
            0 => Ok(true),
            i64::MAX => self.outcome.matches(&self.client, prefix, 0).await,
            revision => self.outcome.matches(&self.client, prefix, revision).await,
        }
    }

    /// Handles a key that is so close to the request limit that no comparison fits beside it.
    async fn write_oversized(&mut self, mut step: Step) -> Result<()> {
        // A plain put could replace a concurrent write.
        match self.state_after(&step).filter(|_| self.overwrite != Overwrite::Nothing && !step.entry.is_moved()) {
            Some(KeyValue { key, value, lease, .. }) => {
                let put = self.client.put(PutRequest { key, value, lease, ..Default::default() }).await;
                self.note_reply(put.as_ref().map(|reply| &reply.header));
                put.map_err(|status| failure_at(&step.entry.key, status))?;
            }
            None => step.set_action(Action::SkipTooLarge),
        }
        self.report.add(&step);
        Ok(())
    }

    /// Compares the keys of failed `steps` with the cluster again. Returns the steps that still have to be written.
    async fn reconsider(&mut self, steps: Vec<Step>) -> Result<Vec<Step>> {
        let states = self.observe(&steps).await?;
        self.leases.look_up_for(&self.client, &steps).await?;
        let mut pending = Vec::new();
        for (mut step, (state, current)) in steps.into_iter().zip(states) {
            match (state, step.action()) {
                (State::Done, _) | (State::Pending, Action::Delete | Action::Move) => {}
                (State::Changed, Action::Delete | Action::Move) => step.set_action(Action::SkipChanged),
                _ => step = self.decide(step.entry, current.as_ref()),
            }
            if state != State::Done && step.action().writes() {
                pending.push(step);
            } else {
                self.report.add(&step);
            }
        }
        Ok(pending)
    }

    /// Returns the state of each of `steps`, and that of its key.
    async fn observe(&mut self, steps: &[Step]) -> Result<Vec<(State, Option<KeyValue>)>> {
        let keys = Vec::from_iter(steps.iter().map(|step| step.entry.key.clone()));
        let origins = Vec::from_iter(steps.iter().filter(|it| it.entry.is_moved()).map(|it| it.entry.origin.clone()));
        let found = self.read(&keys).await?;
        let mut origins = self.read(&origins).await?.into_iter();
        let mut states = Vec::new();
        for (step, current) in steps.iter().zip(found) {
            let is_moved = step.entry.is_moved();
            let origin = if is_moved { origins.next().flatten() } else { None };
            let has_same_origin = !is_moved || revision_of(origin.as_ref()) == step.entry.revision;
            let state = if revision_of(current.as_ref()) == step.guard && has_same_origin {
                State::Pending
            } else if origin.is_none() && is_same(current.as_ref(), self.state_after(step).as_ref()) {
                State::Done
            } else {
                State::Changed
            };
            states.push((state, current));
        }
        Ok(states)
    }
}

/// Returns the `mod_revision` of a key, which is 0 if it is missing.
fn revision_of(state: Option<&KeyValue>) -> i64 {
    state.map_or(0, |kv| kv.mod_revision)
}

fn in_doubt(failure: Failure) -> Failure {
    let advice = "Either all keys or none were written. To find out, run the command with --dry-run.";
    Failure { kind: Kind::UnknownOutcome, ..failure.and(advice) }
}
