//! Keeps a plan up to date with the cluster, and writes it.
//!
//! Each write requires that its key's `mod_revision` is unchanged. That comparison cannot see that a missing key was created
//! and deleted again, so a watch also follows the keys. It catches up before each round of transactions, and afterwards
//! reveals any such deletion that happened while they were in flight.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_api::etcdserverpb::TxnRequest;
use quorate_member::client::backoff;
use tonic::{Code, Status};

use super::plan::{Plan, State, Step};
use crate::client::may_pass;
use crate::escape;
use crate::failure::{Failure, Result, status_text};
use crate::guarded::{RETRIES_MAX, guarded, is_too_large, round_keys};
use crate::history::{History, Replay};
use crate::progress::Progress;

pub(super) struct Run<'a> {
    history: &'a History,
    replay: Replay<'a>,
    no_delete: bool,
    pub(super) plan: Plan,
}

impl<'a> Run<'a> {
    /// Starts to follow the keys, and brings `plan` up to date.
    pub(super) async fn start(history: &'a History, mut plan: Plan, no_delete: bool) -> Result<Self> {
        if no_delete {
            plan.keep_created();
        }
        let mut run = Self { history, replay: Replay::start(history, plan.checked, false).await?, no_delete, plan };
        run.catch_up().await?;
        Ok(run)
    }

    /// Skips the pending keys whose lease has ended.
    pub(super) async fn check_leases(&mut self) -> Result<()> {
        let leases = self.plan.pending().filter_map(Step::lease).collect();
        self.skip_ended(leases).await
    }

    /// Writes all pending keys, in transactions of at most `max_keys` keys.
    pub(super) async fn apply(&mut self, max_keys: usize) -> Result<()> {
        let progress = Progress::counting(self.plan.steps.len() as u64, "keys");
        let (mut from, mut limit, mut successes, mut failures) = (0, max_keys, 0, 0);
        self.catch_up().await?;
        loop {
            let round = self.plan.batch(from, round_keys(limit, successes));
            let Some(&first) = round.first() else { return Ok(()) };
            from = first;
            progress.set(from as u64);
            // The other failed transactions stay pending, so later rounds repeat them.
            let Some((batch, error)) = self.write(&round, limit).await? else {
                (successes, failures) = (successes + round.len().div_ceil(limit), 0);
                continue;
            };
            successes = 0;
            match error {
                None => {
                    self.catch_up().await?;
                    if self.is_pending(batch) {
                        let text =
                            "the keys do not match the plan, so the cluster may have been restored from a backup";
                        return Err(Failure::error(text));
                    }
                }
                Some(status) if is_too_large(&status) => {
                    if let [position] = *batch {
                        self.plan.steps[position].state = State::TooLarge;
                    } else if limit == max_keys {
                        progress.note(&format!("Splitting a transaction: {}.", status_text(&status)));
                    }
                    limit = if batch.len() == 1 { max_keys } else { batch.len() / 2 };
                    // The reply to another transaction of the round may have been lost.
                    self.catch_up().await?;
                }
                Some(status) if failures < RETRIES_MAX && (may_pass(&status) || status.code() == Code::NotFound) => {
                    tokio::time::sleep(backoff(failures)).await;
                    failures += 1;
                    let leases = batch.iter().filter_map(|position| self.plan.steps[*position].lease()).collect();
                    self.skip_ended(leases).await?;
                    // If only the reply was lost, the keys now count as already undone.
                    self.catch_up().await?;
                }
                Some(status) => return Err(status.into()),
            }
            if !self.is_pending(batch) {
                failures = 0;
            }
        }
    }

    /// Writes the steps at the positions `round`, in concurrent transactions of `limit` keys. Returns the positions of the
    /// first transaction that has failed, with its error, or with `None` if one of its keys has changed.
    async fn write<'r>(&mut self, round: &'r [usize], limit: usize) -> Result<Option<(&'r [usize], Option<Status>)>> {
        let txns = Vec::from_iter(round.chunks(limit).map(|batch| {
            let steps = batch.iter().map(|position| &self.plan.steps[*position]);
            let (compare, success) = steps.map(|step| guarded(&step.key, step.guard, step.old.as_ref())).unzip();
            self.history.client.txn(TxnRequest { compare, success, failure: Vec::new() })
        }));
        let (mut written, mut failed) = (Vec::new(), None);
        let replies = join_all(txns).await;
        for (batch, reply) in round.chunks(limit).zip(replies) {
            match reply {
                Ok(response) if response.succeeded => {
                    let revision = response.header.map_or(0, |header| header.revision);
                    written.extend(batch.iter().map(|position| (*position, revision)));
                }
                reply => failed = failed.or(Some((batch, reply.err()))),
            }
        }
        self.confirm(&written).await?;
        Ok(failed)
    }

    fn is_pending(&self, batch: &[usize]) -> bool {
        batch.iter().all(|position| self.plan.steps[*position].state == State::Pending)
    }

    /// Records all changes up to the cluster's current revision.
    async fn catch_up(&mut self) -> Result<()> {
        let head = self.history.head().await?.revision;
        while let Some(changes) = self.replay.until(head).await? {
            for change in &changes {
                self.plan.observe(change);
            }
        }
        self.plan.checked = head;
        Ok(())
    }

    /// Records our writes, and repeats each deletion that one of them has overtaken. `written` has the position and the
    /// revision of each write, sorted by position.
    async fn confirm(&mut self, written: &[(usize, i64)]) -> Result<()> {
        let Some(last) = written.iter().map(|(_, revision)| *revision).max() else { return Ok(()) };
        for (position, _) in written {
            self.plan.steps[*position].state = State::Written;
        }
        // Our own revisions change only the steps that have just been marked as written.
        let own = BTreeSet::from_iter(written.chunk_by(|a, b| a.1 == b.1).map(|txn| txn[0].1));
        while let Some(changes) = self.replay.until(last).await? {
            for change in changes.iter().filter(|change| !own.contains(&change.revision)) {
                let Some(position) = self.plan.observe(change).filter(|_| change.after.is_none()) else { continue };
                let Ok(at) = written.binary_search_by_key(&position, |(position, _)| *position) else { continue };
                let (_, revision) = written[at];
                if change.revision < revision && self.no_delete {
                    let key = escape::name(&change.key);
                    eprintln!("Warning: {key} was restored just after another client had deleted it.");
                } else if change.revision < revision {
                    self.delete_again(&change.key, revision).await?;
                    self.plan.steps[position].state = State::DeletedAgain(change.revision);
                }
            }
        }
        self.plan.checked = last;
        Ok(())
    }

    /// Deletes `key` if its latest write is still ours, at `revision`.
    async fn delete_again(&self, key: &Bytes, revision: i64) -> Result<()> {
        let (compare, delete) = guarded(key, revision, None);
        let request = TxnRequest { compare: vec![compare], success: vec![delete], failure: Vec::new() };
        let mut failures = 0;
        while let Err(status) = self.history.client.txn(request.clone()).await {
            if failures == RETRIES_MAX || !may_pass(&status) {
                let (key, error) = (escape::name(key), status_text(&status));
                return Err(Failure::error(format!(
                    "{error}: delete {key} yourself, because it was restored just after another client had deleted it"
                ))
                .because(status));
            }
            tokio::time::sleep(backoff(failures)).await;
            failures += 1;
        }
        Ok(())
    }

    async fn skip_ended(&mut self, leases: BTreeSet<i64>) -> Result<()> {
        let leases = self.history.client.lease_ttls(Vec::from_iter(leases)).await?;
        let ended = leases.into_iter().filter(|(_, lease)| lease.ttl < 0).map(|(id, _)| id).collect();
        self.plan.end_leases(&ended);
        Ok(())
    }
}
