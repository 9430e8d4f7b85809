//! `import`, which checks a whole file and then writes its keys.
//!
//! The command stores no progress. It compares each key with the cluster, and writes it only if the key is still
//! unchanged. A second run therefore continues where the first one stopped.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead as _, IsTerminal as _, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::join_all;
use prost::Message as _;
use quorate_api::etcdserverpb::request_op::Request;
use quorate_api::etcdserverpb::response_op::Response;
use quorate_api::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest};
use quorate_api::mvccpb::KeyValue;
use quorate_member::client::backoff;
use tokio::task::block_in_place;
use tonic::{Code, Status};

use super::leases::{Leases, Policy};
use super::read::{self, Contents, Selection};
use super::report::{Action, Report, Step};
use super::{Entry, keys, preamble};
use crate::client::{Client, may_pass};
use crate::failure::{Failure, Result};
use crate::flags::{Args, Flag};
use crate::guarded::{ACCEPT_SKIPPED, RETRIES_MAX, TXN_BYTES, guarded, is_too_large, round_keys};
use crate::history::is_same;
use crate::line::Context;
use crate::options::values;
use crate::print::{stdout_failure, try_write_styled};
use crate::progress::Progress;
use crate::prompt::Fallback;
use crate::{escape, go, session};

pub(crate) const FLAGS: &[Flag] = &[
    ACCEPT_SKIPPED,
    Flag::string("dest-prefix", "", "new prefix for the keys, in place of the exported prefix or of --prefix"),
    Flag::bool("dry-run", "show the changes as line diffs, and write nothing"),
    Flag::bool("keys-only", "omit the diffs from a dry run"),
    Flag::string("leases", "keep", "for a key with a lease: keep (the lease must exist), grant or drop"),
    Flag::uint("max-txn-ops", "128", "maximum number of keys per transaction; Kubernetes objects default to 1"),
    Flag::bool("overwrite", "replace keys that exist with another value or lease"),
    Flag::string("prefix", "", "import only the file's keys with this prefix"),
    values::MANAGED_FIELDS,
];

/// `import`.
pub(crate) async fn import(context: &Context) -> Result<()> {
    let args = &context.args;
    let path = context.only_argument("import takes one file, or - for stdin")?;
    context.check_format()?;
    let (policy, is_dry_run) = (Policy::parse(args.string("leases"))?, args.bool("dry-run"));
    let Ok(max_keys @ 1..) = usize::try_from(args.uint("max-txn-ops")) else {
        return Err(Failure::bad_args("--max-txn-ops must be at least 1"));
    };
    let [prefix, destination] = ["prefix", "dest-prefix"].map(|name| args.is_given(name).then(|| args.string(name)));
    let client = context.client()?;
    let selection = Selection { prefix, destination, request_bytes_max: client.config().max_request_bytes };
    let contents = block_in_place(|| check(path, &selection))?;
    warn_about(&contents, is_dry_run);
    let Contents { spool, largest, has_kubernetes_objects, .. } = contents;
    if let Some(largest) = &largest {
        check_connection(&client, &largest.key).await?;
    }
    // From here on, some calls are expected to fail, such as transactions that are too large.
    let client = client.silent();
    if let Some(largest) = largest.filter(|_| !is_dry_run) {
        probe(&client, largest).await?;
    }

    // A Kubernetes client that resumes a watch would miss the other objects of a shared revision.
    let is_single = has_kubernetes_objects && !is_dry_run && !args.is_given("max-txn-ops");
    let mut import = Import {
        client,
        leases: Leases::new(policy, is_dry_run),
        report: Report::new(context, is_dry_run),
        overwrites: args.bool("overwrite"),
        is_dry_run,
        has_sent_write: AtomicBool::new(false),
        expects_new_keys: false,
    };
    let needs_all_keys = !is_dry_run && !args.bool(ACCEPT_SKIPPED.name);
    if needs_all_keys {
        import.leases.check(&import.client, &spool.leases).await?;
    }
    let progress = Progress::counting(spool.count, "keys");
    let entries = spool.into_entries().map_err(|error| spool_failure(&error))?;
    let result = import.run(entries, if is_single { 1 } else { max_keys }, &progress).await;
    drop(progress);
    result.map_err(|failure| match import.has_sent_write.load(Ordering::Relaxed) {
        true => failure.and("The import is incomplete. Fix the cause, then run the same command again to continue."),
        false => failure,
    })?;
    let summary = import.report.summary(policy);
    if !import.print(&summary)? {
        // Stderr may be the same closed pipe.
        let _ = io::stderr().write_all(escape::on_stderr(&summary).as_bytes());
    }
    match import.report.skipped() {
        count @ 1.. if needs_all_keys => Err(Failure::error(format!(
            "the import has skipped {}, and has finished the others. To replace existing keys, add --overwrite. If the \
             result is what you want, add --accept-skipped",
            keys(count)
        ))),
        _ => Ok(()),
    }
}

/// Moves the password prompt to the terminal if stdin starts with the file, instead of a line with the password.
///
/// It waits for the input. In `export | import -`, the two commands therefore ask for their passwords in turn.
pub(crate) fn prompt(args: &Args) -> Option<Fallback> {
    let has_data = matches!(args.positional(), [path] if is_stdin(path))
        && !io::stdin().is_terminal()
        && io::stdin().lock().fill_buf().is_ok_and(preamble::is_data);
    has_data.then_some(Fallback::Terminal)
}

fn is_stdin(path: &str) -> bool {
    matches!(path, "-" | "/dev/stdin")
}

fn warn_about(contents: &Contents, is_dry_run: bool) {
    if contents.is_partial {
        eprintln!("Warning: the file has only a part of its range, because \"get\" had --limit.");
    }
    if contents.has_preamble {
        eprintln!("Warning: ignoring the text before the first line of the export.");
    }
    if let Some(names) = &contents.doubtful_rename {
        let [old, new] = names.each_ref().map(escape::name);
        eprintln!("Warning: --dest-prefix turns {old} into {new}, because only one of the prefixes ends with a slash.");
    }
    if let Some(largest) = contents.largest.as_ref().filter(|entry| is_dry_run && entry.put_bytes() > TXN_BYTES) {
        let key = escape::name(&largest.key);
        eprintln!("Warning: a dry run does not check whether {key} fits the server's --max-request-bytes.");
    }
}

/// Reads `key` as `get` would, so that an unreachable cluster is reported without the retries of the import.
async fn check_connection(client: &Client, key: &[u8]) -> Result<()> {
    match client.range(RangeRequest { key: key.to_vec().into(), count_only: true, ..Default::default() }).await {
        Ok(_) => Ok(()),
        Err(status) if may_pass(&status) => Err(status.into()),
        Err(status) => Err(failure_at(key, status)),
    }
}

fn failure_at(key: &[u8], status: Status) -> Failure {
    Failure::from(status).map_message(|text| format!("{text} (at the key {})", escape::name(key)))
}

/// Reads the whole file.
fn check(path: &str, selection: &Selection<'_>) -> Result<Contents> {
    let result = if is_stdin(path) {
        let mut stdin = io::stdin().lock();
        // The spinner waits for the input, because it would erase the password prompt of `export`.
        let started = stdin.fill_buf().map(|_| ()).map_err(|error| go::system_error(&error));
        started.and_then(|()| read::read(stdin, selection, &Progress::endless("checking the input")))
    } else {
        File::open(path).map_err(|error| go::system_error(&error)).and_then(|file| {
            let progress = Progress::bytes();
            progress.set_total(file.metadata().map_or(0, |metadata| metadata.len()));
            progress.say("checking the file");
            read::read(file, selection, &progress)
        })
    };
    let name = if is_stdin(path) { "stdin" } else { path };
    result.map_err(|reason| Failure::invalid_input(format!("cannot import {name}: {reason}. Nothing was written.")))
}

/// Sends a transaction that is as large as the put of `entry`, and whose comparison always fails. The server checks its
/// size without writing it.
async fn probe(client: &Client, entry: Entry) -> Result<()> {
    let request = |value| {
        let (compare, put) = guarded(&entry.key, i64::MAX, Some(&KeyValue { value, ..Default::default() }));
        TxnRequest { compare: vec![compare], success: vec![put], failure: Vec::new() }
    };
    let overhead = request(entry.value.clone()).encoded_len().saturating_sub(entry.put_bytes());
    match client.txn(request(entry.value.slice(..entry.value.len().saturating_sub(overhead)))).await {
        Err(status) if is_too_large(&status) => Err(Failure::error(format!(
            "the key {} is too large for the server's --max-request-bytes. Nothing was written.",
            escape::name(&entry.key)
        ))),
        // The import retries, and reports any error that persists.
        _ => Ok(()),
    }
}

fn spool_failure(error: &io::Error) -> Failure {
    Failure::error(format!("cannot use the temporary file: {}. Set TMPDIR to move it", go::system_error(error)))
}

struct Import<'a> {
    client: Client,
    leases: Leases,
    report: Report<'a>,
    overwrites: bool,
    is_dry_run: bool,
    has_sent_write: AtomicBool,
    /// Whether the last batch had only new keys. If the next round's range is empty, its keys are not read one by one.
    expects_new_keys: bool,
}

impl Import<'_> {
    async fn run(
        &mut self,
        mut entries: impl Iterator<Item = io::Result<Entry>>,
        mut max_keys: usize,
        progress: &Progress,
    ) -> Result<()> {
        let (mut queue, mut done, mut limit) = (VecDeque::new(), 0, max_keys);
        let (mut successes, mut failures) = (0, 0);
        loop {
            let count = fill(&mut queue, &mut entries, round_keys(limit, successes));
            let round = Vec::from_iter(queue.drain(..count.map_err(|error| spool_failure(&error))?));
            if round.is_empty() {
                return Ok(());
            }
            self.expects_new_keys = self.expects_new_keys && self.is_vacant(&round).await;
            let attempts = Vec::from_iter(round.chunks(limit).map(|batch| self.attempt(batch)));
            let results = join_all(attempts).await;
            let (mut lines, mut failed) = (String::new(), Vec::new());
            for (batch, result) in round.chunks(limit).zip(results) {
                match result {
                    Ok(Some(steps)) => {
                        lines.extend(batch.iter().zip(&steps).map(|(entry, step)| self.report.add(entry, step)));
                        self.expects_new_keys = steps.iter().all(|step| step.action == Action::Create);
                        (done, successes, failures) = (done + batch.len() as u64, successes + 1, 0);
                    }
                    result => failed.push((batch, result.err())),
                }
            }
            if !lines.is_empty() {
                progress.suspend(|| self.print(&lines))?;
            }
            progress.set(done);
            for entry in failed.iter().flat_map(|(batch, _)| *batch).rev() {
                queue.push_front(entry.clone());
            }
            let Some((batch, error)) = failed.into_iter().next() else {
                limit = max_keys;
                continue;
            };
            let (key, count) = (&batch[0].key, batch.len());
            (successes, self.expects_new_keys) = (0, false);
            match error {
                // A smaller transaction is less likely to meet another client's write.
                None if count > 1 => limit = count / 2,
                Some(status) if count > 1 && is_too_large(&status) => (max_keys, limit) = (count / 2, count / 2),
                None if failures == RETRIES_MAX => {
                    return Err(Failure::error(format!("another client keeps changing {}", escape::name(key))));
                }
                Some(status) if failures == RETRIES_MAX || !(may_pass(&status) || status.code() == Code::NotFound) => {
                    return Err(failure_at(key, status));
                }
                // If only the reply was lost, the keys now count as unchanged.
                _ => {
                    self.leases.forget();
                    tokio::time::sleep(backoff(failures)).await;
                    failures += 1;
                }
            }
        }
    }

    /// Writes to stdout, and returns whether it still has a reader. Without one, as after `| head`, a real run continues,
    /// because the pipeline would report success for half an import.
    fn print(&self, lines: &str) -> Result<bool> {
        match try_write_styled(lines.as_bytes()) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe && !self.is_dry_run => Ok(false),
            Err(error) => Err(stdout_failure(&error)),
        }
    }

    /// Returns whether the cluster is known to have no key from the lowest to the highest of `entries`.
    ///
    /// A transaction cannot find that out by itself. A member checks the quotas before the comparisons, so the puts of keys
    /// that exist already could be refused, or raise an alarm.
    async fn is_vacant(&self, entries: &[Entry]) -> bool {
        let keys = entries.iter().map(|entry| &entry.key);
        let (Some(first), Some(last)) = (keys.clone().min(), keys.max()) else { return true };
        let range_end = [&last[..], b"\0"].concat().into();
        let request = RangeRequest { range_end, count_only: true, ..session::read(first) };
        self.client.range(request).await.is_ok_and(|reply| reply.count == 0)
    }

    /// Compares `batch` with the cluster, and writes it. Returns `None` if a key has changed in between.
    async fn attempt(&self, batch: &[Entry]) -> std::result::Result<Option<Vec<Step>>, Status> {
        if self.expects_new_keys
            && !self.is_dry_run
            && batch.iter().all(|entry| self.leases.exists(self.leases.of(entry)))
        {
            let steps = Vec::from_iter(batch.iter().map(|entry| self.decide(entry, None)));
            match self.write(&steps).await {
                Ok(true) => return Ok(Some(steps)),
                Err(status) if !is_too_large(&status) => return Err(status),
                _ => {}
            }
        }
        let read = |entry: &Entry| RequestOp { request: Some(Request::RequestRange(session::read(&entry.key))) };
        let found = self.client.txn(TxnRequest { success: batch.iter().map(read).collect(), ..Default::default() });
        let mut responses = found.await?.responses.into_iter();
        let mut steps = Vec::new();
        for entry in batch {
            let Some(Response::ResponseRange(mut range)) = responses.next().and_then(|it| it.response) else {
                return Err(Status::internal("the server has not answered every read of a transaction"));
            };
            steps.push(self.decide(entry, range.kvs.pop()));
        }
        let written = Vec::from_iter(batch.iter().zip(&steps).filter(|(_, it)| it.action.writes()).map(|(it, _)| it));
        self.leases.provide(&self.client, written).await?;
        for step in steps.iter_mut().filter(|step| step.action.writes() && !self.leases.exists(step.wanted.lease)) {
            step.action = Action::SkipEndedLease;
        }
        match self.write(&steps).await {
            Err(status) if steps.len() == 1 && is_too_large(&status) => {
                // A plain put could replace a concurrent write.
                match self.overwrites {
                    true => self.put_unguarded(&steps[0].wanted).await?,
                    false => steps[0].action = Action::SkipTooLarge,
                }
                Ok(Some(steps))
            }
            is_written => Ok(is_written?.then_some(steps)),
        }
    }

    /// Makes the writes of `steps` in one transaction. Returns false if one of their keys is not in its expected state.
    async fn write(&self, steps: &[Step]) -> std::result::Result<bool, Status> {
        let writes = steps.iter().filter(|step| step.action.writes() && !self.is_dry_run);
        let guard = |step: &Step| step.current.as_ref().map_or(0, |kv| kv.mod_revision);
        let (compare, success): (Vec<_>, _) =
            writes.map(|step| guarded(&step.wanted.key, guard(step), Some(&step.wanted))).unzip();
        if compare.is_empty() {
            return Ok(true);
        }
        self.has_sent_write.store(true, Ordering::Relaxed);
        Ok(self.client.txn(TxnRequest { compare, success, failure: Vec::new() }).await?.succeeded)
    }

    /// Writes a key that is so close to the request limit that no comparison fits beside it.
    async fn put_unguarded(&self, kv: &KeyValue) -> std::result::Result<(), Status> {
        let put = PutRequest { key: kv.key.clone(), value: kv.value.clone(), lease: kv.lease, ..Default::default() };
        self.client.put(put).await.map(drop)
    }

    /// Returns the step for `entry`, provided that its lease exists.
    fn decide(&self, entry: &Entry, current: Option<KeyValue>) -> Step {
        let (key, value) = (entry.key.clone(), entry.value.clone());
        let wanted = KeyValue { key, value, lease: self.leases.of(entry), ..Default::default() };
        let action = if is_same(current.as_ref(), Some(&wanted)) {
            Action::None
        } else if current.is_some() && !self.overwrites {
            Action::SkipExisting
        } else if current.is_some() {
            Action::Overwrite
        } else {
            Action::Create
        };
        Step { action, current, wanted }
    }
}

/// Moves entries to `queue` as needed, and returns how many of its first entries fit in one round of transactions.
fn fill(
    queue: &mut VecDeque<Entry>,
    entries: &mut impl Iterator<Item = io::Result<Entry>>,
    max_keys: usize,
) -> io::Result<usize> {
    let mut bytes = 0;
    for count in 0..max_keys {
        if queue.len() == count {
            queue.extend(entries.next().transpose()?);
        }
        let Some(entry) = queue.get(count) else { return Ok(count) };
        // The key is in both the comparison and the write.
        bytes += 2 * entry.key.len() + entry.value.len();
        if bytes > TXN_BYTES && count > 0 {
            return Ok(count);
        }
    }
    Ok(max_keys)
}
