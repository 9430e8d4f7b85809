//! Compares the keys of a source with the cluster, and records the steps that remove the differences.

use std::sync::atomic::AtomicI64;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quorate_api::etcdserverpb::request_op::Request;
use quorate_api::etcdserverpb::response_op::Response;
use quorate_api::etcdserverpb::{RangeRequest, RequestOp, TxnRequest};
use quorate_api::mvccpb::KeyValue;
use quorate_member::client::backoff;
use tonic::{Code, Status};

use super::digest::Digest;
use super::fence::Fence;
use super::leases::Leases;
use super::report::Report;
use super::spool::Spool;
use super::step::{Action, READ_BYTES, Rounds, Step};
use super::{Entry, Sample};
use crate::client::{Client, may_pass};
use crate::failure::{Failure, Result};
use crate::flags::Args;
use crate::guarded::{RETRIES_MAX, ROUND_TXNS_MAX, TXN_BYTES, is_too_large, round_keys};
use crate::history::is_same;
use crate::key_range::prefix_range;
use crate::pages::Pages;
use crate::progress::Progress;
use crate::{escape, session};

/// The most keys per transaction.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    read_keys: usize,
    pub(super) write_keys: usize,
}

impl Limits {
    /// Reads `--max-txn-ops`, for a command that needs `ops_per_key` operations to write a key.
    pub(super) fn parse(args: &Args, ops_per_key: usize) -> Result<Self> {
        match usize::try_from(args.uint("max-txn-ops")) {
            Ok(ops) if ops >= ops_per_key => Ok(Self { read_keys: ops, write_keys: ops / ops_per_key }),
            _ => Err(Failure::bad_args(format!("--max-txn-ops must be at least {ops_per_key}"))),
        }
    }

    /// Gives each key its own revision, unless the user has chosen a limit. A Kubernetes client that resumes a watch would
    /// miss the other objects of a shared revision.
    pub(super) fn for_kubernetes(self, args: &Args) -> Self {
        if args.is_given("max-txn-ops") { self } else { Self { write_keys: 1, ..self } }
    }
}

/// The existing keys that may get another value or lease.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Overwrite {
    Nothing,
    /// `--prune` alone spares keys with a lease, because they belong to running clients.
    Unleased,
    All,
}

pub(super) struct Plan {
    pub(super) client: Client,
    pub(super) leases: Leases,
    pub(super) report: Report,
    pub(super) limits: Limits,
    pub(super) overwrite: Overwrite,
    /// A further condition of an atomic change, which covers the keys that it does not write.
    pub(super) fence: Option<Fence>,
    /// The compared and the pruned keys, as the plan would leave them.
    pub(super) outcome: Digest,
    /// The highest revision in the replies to writes. It is `i64::MAX` if a write may have succeeded without a reply.
    pub(super) written_revision: AtomicI64,
    /// The steps to write. The others, and all steps of a dry run, are reported at once.
    pub(super) changes: Spool<Step>,
    change_count: usize,
    change_bytes: usize,
}

impl Plan {
    pub(super) fn new(client: Client, leases: Leases, report: Report, limits: Limits, overwrite: Overwrite) -> Self {
        // Some calls are expected to fail, such as transactions that are too large.
        let client = client.silent();
        Self {
            client,
            leases,
            report,
            limits,
            overwrite,
            fence: None,
            outcome: Digest::default(),
            written_revision: AtomicI64::new(0),
            changes: Spool::default(),
            change_count: 0,
            change_bytes: 0,
        }
    }

    /// Adds a step for each of `entries`. It fails if an entry would be moved onto a key that it may not replace.
    pub(super) async fn compare(&mut self, entries: Spool<Entry>) -> Result<()> {
        let progress = Progress::counting(entries.count(), "keys compared");
        let undecided = |entry: Result<Entry>| entry.map(|entry| Step::new(entry, Action::None, None));
        let mut rounds = Rounds::new(entries.into_items()?.map(undecided));
        let mut done = 0;
        let mut expects_new_keys = true;
        let mut fitting_keys = usize::MAX;
        loop {
            let max_keys = round_keys(self.limits.read_keys, done / self.limits.read_keys).min(fitting_keys);
            let round = rounds.take(max_keys, usize::MAX)?;
            if round.is_empty() {
                return Ok(());
            }
            let keys = Vec::from_iter(round.iter().map(|step| step.entry.key.clone()));
            let found = match expects_new_keys && self.is_vacant(&keys).await {
                true => vec![None; keys.len()],
                false => self.read(&keys).await?,
            };
            expects_new_keys = found.iter().all(Option::is_none);
            // The cluster's values may be much larger than those of the source.
            let found_bytes: usize = found.iter().flatten().map(|kv| kv.value.len()).sum();
            fitting_keys = (READ_BYTES / found_bytes.div_ceil(keys.len()).max(1)).max(1);
            self.leases.look_up_for(&self.client, &round).await?;
            for (Step { entry, .. }, current) in round.into_iter().zip(found) {
                let step = self.decide(entry, current.as_ref());
                if step.entry.is_moved() && step.action().is_blocked_by_existing_key() {
                    return Err(Failure::error(format!(
                        "{} exists with another value or lease. Nothing was moved. To replace it, add --overwrite",
                        escape::name(&step.entry.key)
                    )));
                }
                self.add(&step, current.as_ref())?;
            }
            done += keys.len();
            progress.set(done as u64);
            self.report.flush(&progress)?;
        }
    }

    /// Adds a step for each key with `prefix` for which `choose` returns an action. Returns the keys to be deleted.
    ///
    /// An atomic change then fails if any key with the prefix is written after `revision`. That excludes the keys that
    /// already have a lease, because their clients write them at any time.
    pub(super) async fn prune(
        &mut self,
        prefix: &[u8],
        revision: i64,
        choose: impl Fn(&KeyValue) -> Option<Action>,
    ) -> Result<Sample> {
        let progress = Progress::endless("looking for keys to delete");
        let (key, range_end) = prefix_range(prefix);
        let client = self.client.silent_twin();
        // This reads the values too, because etcd omits the leases from a list of keys.
        let mut pages = Pages::new(&client, RangeRequest { key, range_end, ..Default::default() });
        let mut deleted = Sample::default();
        let mut leased = Vec::new();
        while let Some(page) = pages.next().await? {
            for kv in &page {
                if kv.lease != 0 {
                    // Without the copy, the key would keep its whole page in memory.
                    leased.push(Bytes::copy_from_slice(&kv.key));
                }
                let Some(action) = choose(kv) else { continue };
                if action == Action::Delete {
                    deleted.add(&kv.key);
                }
                self.add(&Step::new(Entry::new(kv.key.clone(), Bytes::new()), action, Some(kv)), Some(kv))?;
            }
            self.report.flush(&progress)?;
        }
        self.fence = Some(Fence::new(prefix, revision, leased));
        Ok(deleted)
    }

    /// Whether all changes fit in one transaction.
    pub(super) fn is_atomic(&self) -> bool {
        self.change_count <= 1 || self.change_count <= self.limits.write_keys && self.change_bytes <= TXN_BYTES
    }

    fn add(&mut self, step: &Step, current: Option<&KeyValue>) -> Result<()> {
        let wanted = self.state_after(step);
        if let Some(kv) = if step.action().writes() { wanted.as_ref() } else { current } {
            self.outcome.add(kv);
        }
        if step.action().writes() {
            self.change_count += 1;
            self.change_bytes += step.txn_bytes();
            if !self.report.is_dry_run() {
                return Ok(self.changes.push(step)?);
            }
        }
        self.report.add(step);
        self.report.add_diff(step, current, wanted.as_ref());
        Ok(())
    }

    /// Returns the step for `entry`, whose lease must have been looked up.
    pub(super) fn decide(&self, entry: Entry, current: Option<&KeyValue>) -> Step {
        let is_unchanged = is_same(current, Some(&self.state_of(&entry)));
        let may_replace = is_unchanged || self.overwrite != Overwrite::Nothing;
        let action = match current {
            Some(_) if is_unchanged && !entry.is_moved() => Action::None,
            _ if self.leases.omits(&entry) => Action::OmitLeased,
            Some(kv) if self.overwrite == Overwrite::Unleased && kv.lease != 0 => Action::SkipLeased,
            Some(kv) if !may_replace && kv.value == entry.value => Action::SkipOtherLease,
            Some(_) if !may_replace => Action::SkipOtherValue,
            _ if !self.leases.is_available(&entry) => Action::SkipEndedLease,
            _ if entry.is_moved() => Action::Move,
            Some(_) => Action::Overwrite,
            None => Action::Create,
        };
        Step::new(entry, action, current)
    }

    /// Returns the state that `step` gives its key, or `None` if it deletes the key.
    pub(super) fn state_after(&self, step: &Step) -> Option<KeyValue> {
        (step.action() != Action::Delete).then(|| self.state_of(&step.entry))
    }

    fn state_of(&self, entry: &Entry) -> KeyValue {
        let lease = self.leases.of(entry);
        KeyValue { key: entry.key.clone(), value: entry.value.clone(), lease, ..Default::default() }
    }

    /// Returns whether the cluster is known to have no key from the lowest to the highest of `keys`. One such count is
    /// much cheaper than a read of each key.
    async fn is_vacant(&self, keys: &[Bytes]) -> bool {
        let (Some(first), Some(last)) = (keys.iter().min(), keys.iter().max()) else { return true };
        let range_end = [&last[..], b"\0"].concat().into();
        let request = RangeRequest { range_end, count_only: true, ..session::read(first) };
        self.client.range(request).await.is_ok_and(|reply| reply.count == 0)
    }

    /// Returns the current state of each of `keys`.
    pub(super) async fn read(&mut self, keys: &[Bytes]) -> Result<Vec<Option<KeyValue>>> {
        let mut failures = 0;
        loop {
            let reads = Vec::from_iter(keys.chunks(self.limits.read_keys).map(|keys| read_batch(&self.client, keys)));
            let found: std::result::Result<Vec<_>, _> =
                stream::iter(reads).buffered(ROUND_TXNS_MAX).try_collect().await;
            let batch_keys = self.limits.read_keys.min(keys.len());
            match found {
                Ok(batches) => return Ok(batches.into_iter().flatten().collect()),
                Err((_, status)) if batch_keys > 1 && is_too_large(&status) => self.limits.read_keys = batch_keys / 2,
                Err((_, status)) if failures < RETRIES_MAX && may_pass(&status) => {
                    if status.code() == Code::DeadlineExceeded {
                        // The response may have been too large for the timeout.
                        self.limits.read_keys = batch_keys.div_ceil(2);
                    }
                    tokio::time::sleep(backoff(failures)).await;
                    failures += 1;
                }
                Err((key, status)) => return Err(failure_at(&key, status)),
            }
        }
    }
}

/// Reads `keys` in one transaction. An error comes with the first of them.
async fn read_batch(client: &Client, keys: &[Bytes]) -> std::result::Result<Vec<Option<KeyValue>>, (Bytes, Status)> {
    let read = |key| RequestOp { request: Some(Request::RequestRange(session::read(key))) };
    let request = TxnRequest { success: keys.iter().map(read).collect(), ..Default::default() };
    let reply = client.txn(request).await.map_err(|status| (keys[0].clone(), status))?;
    let found = Vec::from_iter(reply.responses.into_iter().filter_map(|it| match it.response {
        Some(Response::ResponseRange(mut range)) => Some(range.kvs.pop()),
        _ => None,
    }));
    if found.len() != keys.len() {
        return Err((keys[0].clone(), Status::internal("the server has not answered every read of a transaction")));
    }
    Ok(found)
}

pub(super) fn failure_at(key: &[u8], status: Status) -> Failure {
    Failure::from(status).map_message(|text| format!("{text} (at the key {})", escape::name(key)))
}
