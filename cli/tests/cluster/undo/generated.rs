//! Generates a history, and undoes a part of it while other clients write and `undo --apply` is killed with SIGKILL.
//!
//! The model is the list of the test's own writes. Every other event must be a write of `undo` that the model allows.
//! `QUORATE_SEEDS=100..200` chooses the histories. A seed also decides on patterns, `--no-delete`, and times or revisions.

use std::collections::BTreeMap;
use std::ops::Range;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use quorate_api::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, WatchCreateRequest, WatchResponse,
};
use quorate_api::mvccpb::event::EventType;
use quorate_cli::client::Client;
use quorate_cli::watcher::Watcher;
use quorate_core::rng::Rng;
use serde_json::Value;
use tokio::sync::mpsc::Receiver;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::Shell;
use super::times::{mark, with_archive};
use crate::cluster::command::{client, quoratectl};

const KEYS: u64 = 60;
const KILLS: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(300);

/// A value and its lease, or `None` for a missing key.
type State = Option<(String, i64)>;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Write {
    revision: i64,
    key: String,
    state: State,
}

fn state_at(writes: &[Write], key: &str, revision: i64) -> State {
    writes.iter().filter(|write| write.key == key && write.revision <= revision).max()?.state.clone()
}

/// Gives `key` this state. Returns `None` for the deletion of a missing key.
async fn write(client: &Client, key: String, state: State) -> Option<Write> {
    let header = if let Some((value, lease)) = state.clone() {
        let request = PutRequest { key: key.clone().into(), value: value.into(), lease, ..Default::default() };
        client.put(request).await.unwrap().header
    } else {
        let request = DeleteRangeRequest { key: key.clone().into(), ..Default::default() };
        let response = client.delete_range(request).await.unwrap();
        response.header.filter(|_| response.deleted > 0)
    };
    Some(Write { revision: header?.revision, key, state })
}

/// One seed's keys and writes.
struct Case<'a> {
    shell: Shell<'a>,
    client: Arc<Client>,
    seed: u64,
    rng: Rng,
    prefix: String,
    keys: Vec<String>,
    lease: i64,
    model: Vec<Write>,
    /// The writes of all clients, from a watch.
    events: Vec<Write>,
    responses: Receiver<(usize, WatchResponse)>,
}

impl<'a> Case<'a> {
    async fn new(shell: Shell<'a>, client: Arc<Client>, seed: u64) -> Self {
        let prefix = format!("{seed}/in/");
        // The last two keys are just outside the prefix.
        let keys = (0..KEYS)
            .map(|key| format!("{prefix}{key:02}/{}", ["x/k", "x/k/k", "y", "x2/k", "y/x/k"][key as usize % 5]))
            .chain([format!("{seed}/in"), format!("{seed}/in0")])
            .collect();
        let lease = client.lease_grant(LeaseGrantRequest { ttl: 100_000, id: 0 }).await.unwrap().id;
        let (watcher, responses) = Watcher::start(client.clone());
        let case = Self {
            shell,
            client,
            seed,
            rng: Rng::new(seed),
            prefix,
            keys,
            lease,
            model: Vec::new(),
            events: Vec::new(),
            responses,
        };
        let (key, range_end) = (format!("{seed}/").into(), format!("{seed}0").into());
        watcher
            .create(WatchCreateRequest { key, range_end, start_revision: case.head().await + 1, ..Default::default() })
            .await;
        case
    }

    async fn head(&self) -> i64 {
        self.client
            .range(RangeRequest { key: "-".into(), ..Default::default() })
            .await
            .unwrap()
            .header
            .unwrap()
            .revision
    }

    /// Makes random writes, and returns the revision after them. There are few values, so keys often return to old ones.
    async fn generate(&mut self, count: u64, percent_deletes: u64) -> i64 {
        for _ in 0..count {
            let key = self.keys[self.rng.below(self.keys.len() as u64) as usize].clone();
            let put = ("v".repeat(self.rng.below(4) as usize), if self.rng.chance(1, 5) { self.lease } else { 0 });
            let state = (!self.rng.chance(percent_deletes, 100)).then_some(put);
            self.model.extend(write(&self.client, key.clone(), state).await);
            if self.rng.chance(percent_deletes, 100) {
                self.model.extend(write(&self.client, key, None).await);
            }
        }
        self.head().await
    }

    /// Collects events until one is newer than `revision`.
    async fn watch_beyond(&mut self, revision: i64) {
        while self.events.last().is_none_or(|event| event.revision <= revision) {
            for event in self.responses.recv().await.unwrap().1.events {
                let (is_put, kv) = (event.r#type() == EventType::Put, event.kv.unwrap());
                let [key, value] = [kv.key, kv.value].map(|bytes| String::from_utf8(bytes.into()).unwrap());
                self.events.push(Write { revision: kv.mod_revision, key, state: is_put.then_some((value, kv.lease)) });
            }
        }
    }

    /// Runs `undo` beside other writers, and kills all runs except the last. Returns how many were killed after a write.
    async fn undo(&mut self, undo: &str) -> usize {
        // Each key has at most one concurrent write. `in_flight.rs` tests a put and a delete during one transaction.
        let (mut unwritten, mut killed) = (self.keys.clone(), 0);
        for run in 0..=KILLS {
            let line = format!(
                "{undo} --apply --accept-skipped --command-timeout=60s --max-txn-ops={}",
                1 + self.rng.below(3)
            );
            let mut command =
                tokio::process::Command::from(quoratectl(self.shell.0, &line.split(' ').collect::<Vec<_>>()));
            let head = self.head().await;
            // A killed replay leaves its temporary store behind.
            let temporary = tempfile::tempdir().unwrap();
            let mut child =
                command.env("TMPDIR", temporary.path()).stdout(Stdio::null()).kill_on_drop(true).spawn().unwrap();
            tokio::select! {
                () = self.watch_beyond(head) => {}
                _ = child.wait() => {}
            }
            let mut writers = JoinSet::new();
            for _ in 0..6 {
                // `undo` writes in key order, so the first keys are the most likely to conflict.
                let key = unwritten.remove(self.rng.below(25) as usize);
                let state = self.rng.chance(1, 2).then(|| ("concurrent".to_owned(), 0));
                let (client, delay) = (self.client.clone(), Duration::from_millis(self.rng.below(10)));
                writers.spawn(async move {
                    sleep(delay).await;
                    write(&client, key, state).await
                });
            }
            if run < KILLS && timeout(Duration::from_millis(self.rng.below(20)), child.wait()).await.is_err() {
                child.start_kill().unwrap();
            }
            let status = child.wait().await.unwrap();
            assert!(status.success() || run < KILLS && status.code().is_none(), "{line}: {status}");
            killed += usize::from(!status.success());
            self.model.extend(writers.join_all().await.into_iter().flatten());
        }
        let end = write(&self.client, format!("{}end", self.prefix), Some((String::new(), 0))).await.unwrap();
        self.watch_beyond(end.revision - 1).await;
        self.model.push(end);
        killed
    }

    fn json(&self, line: &str) -> Vec<Value> {
        self.shell.ok(&format!("{line} -w json")).lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// Returns the number of killed runs. With an `archive`, the history is compacted before the undo.
    async fn check(mut self, archive: Option<&str>) -> usize {
        let (has_patterns, no_delete, has_times) = (self.seed % 2 == 1, self.seed % 3 == 1, self.seed % 5 < 3);
        let (base, since) = (self.generate(70, 5).await, mark());
        let (last, until) = (self.generate(90, 30).await, mark());
        let head = self.generate(12, 40).await;
        let (prefix, revisions) = (self.prefix.clone(), format!("--revisions={}..{last}", base + 1));
        let keys = if has_patterns { format!("--pattern {prefix}*/x/ {prefix}*/y") } else { prefix.clone() };
        let is_selected = |key: &str| {
            key.strip_prefix(&prefix).is_some_and(|rest| !has_patterns || ["x/k", "x/k/k", "y"].contains(&&rest[3..]))
        };
        let states = |key: &String| (key.clone(), [base, last].map(|revision| state_at(&self.model, key, revision)));
        let mut differences: BTreeMap<String, [State; 2]> = self.keys.iter().map(states).collect();
        differences.retain(|key, [before, after]| is_selected(key) && before != after);

        let diff = self.json(&format!("diff {keys} {revisions}"));
        let diff = diff.iter().map(|line| (text(&line["key"]), [state(&line["before"]), state(&line["after"])]));
        assert_eq!(diff.collect::<Vec<_>>(), Vec::from_iter(differences.clone()));

        let source = archive.map(|url| format!(" --archive={url}")).unwrap_or_default();
        let period =
            if has_times && archive.is_some() { format!("--since={since} --until={until}") } else { revisions };
        if archive.is_some() {
            self.watch_beyond(head - 1).await;
            self.shell.ok(&format!("compaction {head}"));
        }
        let undo = format!("undo {keys} {period} --no-delete={no_delete}{source}");
        let killed = self.undo(&undo).await;
        let first_later = |key: &str| self.events.iter().find(|event| event.key == key && event.revision > last);
        for event in self.events.iter().filter(|event| !self.model.contains(event)) {
            assert_eq!(differences.get(&event.key).map(|[old, _]| old), Some(&event.state), "wrong write: {event:?}");
            assert_eq!(first_later(&event.key), Some(event), "undo has overwritten a later change");
            assert!(event.state.is_some() || !no_delete, "undo has deleted a key: {event:?}");
        }
        let report = self.json(&undo).remove(0);
        let reported = report["keys"].as_array().unwrap();
        assert_eq!(reported.len(), differences.len(), "{undo}");
        for ((key, [old, _]), line) in differences.iter().zip(reported) {
            assert!(first_later(key).is_some() || no_delete && old.is_none(), "undo has missed {key}");
            let action = if state_at(&self.events, key, i64::MAX) == *old { "none" } else { "skip" };
            assert_eq!((&text(&line["key"]), line["action"].as_str()), (key, Some(action)));
        }

        let history = self.json(&format!("history {keys} --prefix={}{source}", !has_patterns));
        let change = |it: &Value| Write {
            revision: it["revision"].as_i64().unwrap(),
            key: text(&it["key"]),
            state: state(&it["after"]),
        };
        self.events.retain(|event| is_selected(&event.key));
        assert_eq!(history.iter().map(change).collect::<Vec<_>>(), self.events);
        killed
    }
}

fn text(base64: &Value) -> String {
    String::from_utf8(BASE64_STANDARD.decode(base64.as_str().unwrap_or("")).unwrap()).unwrap()
}

fn state(kv: &Value) -> State {
    kv.is_object().then(|| (text(&kv["value"]), kv["lease"].as_i64().unwrap_or(0)))
}

pub(super) fn interrupted_undos_match_the_model(shell: Shell) {
    check_seeds(shell, None, crate::seeds(0..2));
}

#[test]
fn interrupted_undos_from_the_archive_match_the_model() {
    with_archive(|shell, url| check_seeds(shell, Some(url), crate::seeds(1..2)));
}

fn check_seeds(shell: Shell, archive: Option<&str>, seeds: Range<u64>) {
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let (client, mut killed) = (Arc::new(client(shell.0)), 0);
        for seed in seeds.clone() {
            let case = Case::new(shell, client.clone(), seed).await;
            killed += timeout(TIMEOUT, case.check(archive)).await.unwrap_or_else(|_| panic!("seed {seed} hangs"));
        }
        println!("seeds {seeds:?}: killed {killed} runs");
        // On a busy machine, a few runs may all finish before the signal.
        assert!(killed > 0 || seeds.count() < 10, "no run was interrupted");
    });
}
