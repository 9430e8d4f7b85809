//! Keeps a plan up to date with the cluster, and writes it.
//!
//! Each write requires that its key's `mod_revision` is unchanged. That comparison cannot see that a missing key was created
//! and deleted again, so a watch also follows the keys. It catches up before each transaction, and afterwards reveals any
//! such deletion that happened while the transaction was in flight.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_api::etcdserverpb::{LeaseTimeToLiveRequest, TxnRequest};
use quorate_member::client::backoff;
use tonic::Code;

use super::plan::{Plan, State, Step};
use crate::client::may_pass;
use crate::commands::guarded::{RETRIES_MAX, guarded, is_too_large};
use crate::escape;
use crate::failure::{Failure, Result, status_text};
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
        let (mut from, mut limit, mut failures) = (0, max_keys, 0);
        self.catch_up().await?;
        loop {
            let batch = self.plan.batch(from, limit);
            let Some(&first) = batch.first() else { return Ok(()) };
            from = first;
            progress.set(from as u64);
            let steps = batch.iter().map(|position| &self.plan.steps[*position]);
            let (compare, success) = steps.map(|step| guarded(&step.key, step.guard, step.old.as_ref())).unzip();
            match self.history.client.txn(TxnRequest { compare, success, failure: Vec::new() }).await {
                Ok(response) if response.succeeded => {
                    self.confirm(&batch, response.header.map_or(0, |header| header.revision)).await?;
                }
                Ok(_) => {
                    self.catch_up().await?;
                    if self.is_pending(&batch) {
                        let text =
                            "the keys do not match the plan, so the cluster may have been restored from a backup";
                        return Err(Failure::error(text));
                    }
                }
                Err(status) if is_too_large(&status) && batch.len() == 1 => {
                    self.plan.steps[first].state = State::TooLarge;
                    limit = max_keys;
                }
                Err(status) if is_too_large(&status) => {
                    if limit == max_keys {
                        progress.note(&format!("Splitting a transaction: {}.", status_text(&status)));
                    }
                    limit = batch.len() / 2;
                }
                Err(status) if failures < RETRIES_MAX && (may_pass(&status) || status.code() == Code::NotFound) => {
                    tokio::time::sleep(backoff(failures)).await;
                    failures += 1;
                    let leases = batch.iter().filter_map(|position| self.plan.steps[*position].lease()).collect();
                    self.skip_ended(leases).await?;
                    // If only the reply was lost, the keys now count as already undone.
                    self.catch_up().await?;
                }
                Err(status) => return Err(status.into()),
            }
            if !self.is_pending(&batch) {
                failures = 0;
            }
        }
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

    /// Records that `batch` was written at `revision`, and repeats each deletion that the write has overtaken.
    async fn confirm(&mut self, batch: &[usize], revision: i64) -> Result<()> {
        for position in batch {
            self.plan.steps[*position].state = State::Written;
        }
        while let Some(changes) = self.replay.until(revision).await? {
            for change in &changes {
                let position = self.plan.observe(change).filter(|position| batch.binary_search(position).is_ok());
                if let Some(position) = position.filter(|_| change.revision < revision && change.after.is_none()) {
                    if self.no_delete {
                        let key = escape::name(&change.key);
                        eprintln!("Warning: {key} was restored just after another client had deleted it.");
                        continue;
                    }
                    self.delete_again(&change.key, revision).await?;
                    self.plan.steps[position].state = State::DeletedAgain(change.revision);
                }
            }
        }
        self.plan.checked = revision;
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
                )));
            }
            tokio::time::sleep(backoff(failures)).await;
            failures += 1;
        }
        Ok(())
    }

    async fn skip_ended(&mut self, leases: BTreeSet<i64>) -> Result<()> {
        let mut ended = BTreeSet::new();
        for id in leases {
            if self.history.client.lease_time_to_live(LeaseTimeToLiveRequest { id, keys: false }).await?.ttl < 0 {
                ended.insert(id);
            }
        }
        self.plan.end_leases(&ended);
        Ok(())
    }
}
