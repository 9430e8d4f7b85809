//! `quorate-jepsen conversion --v2`: runs a random v2 script on etcd and stops it. Quorate then starts on its data
//! directories, and every member must serve what etcd served last.
//!
//! The reference is not etcd's own restart, because each start of an etcd member takes an index.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures_util::future::try_join_all;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use quorate_api::etcdserverpb as pb;
use quorate_core::rng::Rng;
use quorate_launcher::{Signal, free_address};
use serde_json::Value;
use tokio::time::timeout;

use super::state::State;
use super::{Ending, Plan, Verdict};
use crate::api::{self, Method};
use crate::differential::cluster::{Cluster, Implementation, Setup};
use crate::differential::report::differing_lines;
use crate::differential::v2::client::{Client, ROOT, Request, Response};
use crate::differential::v2::generate::{self, Generator, HIDDEN};

/// The number of recent indexes from which a watch is compared.
const WATCHES: u64 = 40;
/// The number of writes after the conversion, during which the members compare their state hashes.
const LATER_WRITES: u64 = 300;

/// Returns the plan of a seed. A seed has one member on one version of etcd, and three members on the other.
pub(super) fn plan(seed: u64, (minor, patch): (u32, u32)) -> Plan {
    let members = if (seed + u64::from(minor)).is_multiple_of(2) { 1 } else { 3 };
    let ending = if seed % 4 < 2 { Ending::Kill } else { Ending::Stop };
    Plan { seed, minor, patch, members, ending }
}

/// Runs one conversion.
pub(super) async fn compare(setup: &Setup, plan: Plan, ops_max: usize) -> anyhow::Result<Verdict> {
    ensure!(plan.minor <= 5, "etcd 3.{} has no v2 API", plan.minor);
    let mut rng = Rng::new(plan.seed).split(plan.minor.into());
    let ops = ops_max as u64 / 2 + rng.below(ops_max as u64 / 2 + 1);
    let flags =
        ["--enable-v2=true", "--heartbeat-interval=50", "--election-timeout=500", "--strict-reconfig-check=false"];
    let mut flags = Vec::from(flags.map(str::to_owned));
    // Some runs end before the first snapshot.
    let snapshot_count_max = if rng.chance(1, 3) { 2 * ops } else { 50 };
    flags.push(format!("--snapshot-count={}", 5 + rng.below(snapshot_count_max)));
    let cluster = Cluster::new(setup)?;
    let (clients, generator) = (Client::all(&cluster), Generator::new(rng));
    let mut run =
        Run { setup, flags, cluster, clients, generator, running: Vec::new(), learner: None, oldest_watch: 1 };

    let (index, expected) = match run.on_etcd(ops).await {
        Ok(last) => last,
        Err(error) => return Ok(Verdict::Skipped(format!("etcd failed: {error:#}\n{}", run.cluster.log(0)))),
    };
    // This key expires after the stop, unless the machine is slow. Either way, its expiry takes the next index.
    let last = run.put("_last?ttl=2").await?;
    ensure!(last.index() == index + 1, "etcd's index has changed since {index}: {last}");
    run.cluster.stop(if plan.ending == Ending::Stop { Signal::TERM } else { Signal::KILL })?;
    Ok(match run.on_quorate(index, &expected).await {
        Ok(()) => Verdict::Same,
        Err(error) => {
            let logs: Vec<_> = (0..plan.members).map(|member| run.cluster.log(member)).collect();
            Verdict::Different(format!("{error:#}\n{}", logs.join("\n\n")))
        }
    })
}

/// A cluster that runs etcd first, and then Quorate.
struct Run<'a> {
    setup: &'a Setup,
    flags: Vec<String>,
    cluster: Cluster,
    clients: Vec<Client>,
    generator: Generator,
    /// The members that have not been stopped.
    running: Vec<usize>,
    /// The ID of a learner that was added and never starts.
    learner: Option<u64>,
    /// An index after which the v2 store was never empty. A conversion drops the events before the store was last empty.
    oldest_watch: u64,
}

impl Run<'_> {
    /// Runs the script. Returns etcd's index and state after all short TTLs have expired.
    async fn on_etcd(&mut self, ops: u64) -> anyhow::Result<(u64, State)> {
        self.launch(Implementation::Etcd).await?;
        let mut moment = |range| self.generator.rng.below(range);
        let (reader_at, restart_at, lag_at) = (moment(ops / 2 + 1), moment(ops), moment(ops * 3 / 2));
        let mut index = 0;
        for at in 0..ops {
            if at == reader_at {
                self.send_all(&generate::reader()).await?;
                self.oldest_watch = self.clients[self.running[0]].catch_up().await?;
            }
            if at == restart_at {
                let member = self.stop_member()?;
                self.cluster.launch_member(member, self.setup, Implementation::Etcd, &self.flags)?;
                self.wait_until_serving().await?;
            }
            if at == lag_at && self.running.len() > 1 {
                let member = self.stop_member()?;
                self.running.retain(|running| *running != member);
                self.wait_until_serving().await?;
            }
            // Any response is acceptable, because only the resulting state is compared.
            if let Ok(Ok(latest)) = timeout(Duration::from_secs(10), self.step(index)).await {
                index = index.max(latest);
            }
        }
        if self.generator.rng.chance(2, 3) {
            self.send_all(&generate::enable_auth()).await?;
        }
        // No other short TTL ends later than this one.
        self.put("_wait?ttl=1").await?;
        let index = self.wait_for_expiry("_wait").await?;
        Ok((index, self.common_state(index).await?))
    }

    /// Sends a random request to etcd. Returns the v2 index if the response has one, and otherwise 0.
    async fn step(&mut self, index: u64) -> anyhow::Result<u64> {
        let member = self.generator.pick(&self.running);
        let request = match self.generator.rng.below(40) {
            0 => return self.change_members(member).await.map(|()| 0),
            1..6 => {
                let key = format!("v3/{}", self.generator.rng.below(20)).into();
                let put = pb::PutRequest { key, value: index.to_string().into(), ..Default::default() };
                return self.call(member, put).await.map(|_| 0);
            }
            6 | 7 => self.generator.short_lived(),
            8 | 9 => self.generator.auth(),
            _ => self.generator.keys(),
        };
        // The test needs the guest's default rights, because bcrypt is too slow to send credentials with every request.
        if matches!(request.path(), "/v2/auth/enable" | "/v2/auth/roles/guest") {
            return Ok(0);
        }
        Ok(self.clients[member].send(&generate::with_index(&request, index, 1)).await?.index())
    }

    /// Adds, updates or removes a learner. Each of these takes v2 indexes in etcd.
    async fn change_members(&mut self, member: usize) -> anyhow::Result<()> {
        let peer_ur_ls = vec![format!("http://{}", free_address()?)];
        match self.learner {
            None => {
                let added = self.call(member, pb::MemberAddRequest { peer_ur_ls, is_learner: true }).await?;
                self.learner = added.member.map(|member| member.id);
            }
            Some(id) if self.generator.rng.chance(1, 2) => {
                self.call(member, pb::MemberUpdateRequest { id, peer_ur_ls }).await?;
            }
            Some(id) => {
                self.call(member, pb::MemberRemoveRequest { id }).await?;
                self.learner = None;
            }
        }
        Ok(())
    }

    /// Checks Quorate's conversion. etcd had the state `expected` at `index`, and then wrote the key `_last`.
    async fn on_quorate(&mut self, index: u64, expected: &State) -> anyhow::Result<()> {
        self.launch(Implementation::Quorate).await?;
        self.wait_for_expiry("_last").await?;
        for (member, client) in self.clients.iter().enumerate() {
            let found = client.catch_up().await?;
            ensure!(found == index + 2, "m{member} has the index {found} instead of {}", index + 2);
        }
        let found = self.common_state(index).await?;
        ensure!(found == *expected, "{}", differences(expected, &found));

        let next = self.put("_next?ttl=1").await?;
        ensure!(next.json()["node"]["modifiedIndex"] == index + 3, "expected the index {}: {next}", index + 3);
        for client in &self.clients {
            client.repeat(&Request::new("POST", "/v2/keys/later"), LATER_WRITES / self.clients.len() as u64).await?;
        }
        let index = self.wait_for_expiry("_next").await?;
        let before = self.common_state(index).await?;
        for member in 0..self.setup.members {
            let alarms = self.call(member, pb::AlarmRequest::default()).await?;
            ensure!(alarms.alarms.is_empty(), "m{member}: {alarms:?}");
            ensure!(!self.cluster.process(member).log().contains("diverge"), "m{member} has logged a diverged state");
        }

        self.cluster.stop(Signal::KILL)?;
        self.launch(Implementation::Quorate).await?;
        let after = self.common_state(index).await?;
        ensure!(after == before, "after a restart of Quorate:\n{}", differences(&before, &after));
        Ok(())
    }

    async fn launch(&mut self, implementation: Implementation) -> anyhow::Result<()> {
        self.cluster.launch(self.setup, implementation, &self.flags)?;
        self.running = (0..self.setup.members).collect();
        self.wait_until_serving().await
    }

    async fn wait_until_serving(&self) -> anyhow::Result<()> {
        for &member in &self.running {
            self.clients[member].wait_until_serving().await?;
        }
        Ok(())
    }

    /// Stops a random member with a random signal, and returns its number.
    fn stop_member(&mut self) -> anyhow::Result<usize> {
        let member = self.generator.pick(&self.running);
        let process = self.cluster.process(member);
        process.signal(self.generator.pick(&[Signal::TERM, Signal::KILL]))?;
        process.wait_or_kill();
        Ok(member)
    }

    async fn call<Q: Method>(&self, member: usize, request: Q) -> anyhow::Result<Q::Reply> {
        let answer = api::call(&self.cluster.channels[member], request, None).await;
        answer.map_err(|refusal| anyhow::anyhow!("m{member}: {refusal:?}"))
    }

    async fn send_all(&self, requests: &[Request]) -> anyhow::Result<()> {
        for request in requests {
            self.clients[self.running[0]].send(request).await?;
        }
        Ok(())
    }

    /// Writes a key at a random member. `key` may be followed by a query.
    async fn put(&mut self, key: &str) -> anyhow::Result<Response> {
        let client = &self.clients[self.generator.pick(&self.running)];
        let response = client.send(&Request::new("PUT", format!("/v2/keys/{key}"))).await?;
        ensure!(matches!(response.status, 200 | 201), "writing {key}: {response}");
        Ok(response)
    }

    /// Waits until `key` has expired, and returns the current index.
    async fn wait_for_expiry(&self, key: &str) -> anyhow::Result<u64> {
        let (client, target) = (&self.clients[self.running[0]], format!("/v2/keys/{key}?quorum=true"));
        Ok(client.get_until(&target, |response| response.status == 404).await?.index())
    }

    /// Returns the state on which all running members agree, with the events up to `index`.
    async fn common_state(&self, index: u64) -> anyhow::Result<State> {
        let read_member = |member: usize| async move {
            let mut state = read(&self.clients[member], self.oldest_watch, index)
                .await
                .with_context(|| format!("reading m{member}"))?;
            let all = pb::RangeRequest { key: "v3/".into(), range_end: "v30".into(), ..Default::default() };
            state.insert("v3 keys".into(), format!("{:?}", self.call(member, all).await?.kvs));
            anyhow::Ok(state)
        };
        let mut states = try_join_all(self.running.iter().copied().map(read_member)).await?;
        for (member, state) in self.running.iter().zip(&states) {
            ensure!(
                *state == states[0],
                "m{member} differs from m{}:\n{}",
                self.running[0],
                differences(&states[0], state)
            );
        }
        Ok(states.swap_remove(0))
    }
}

/// Reads the nodes, the events from `oldest` to `index`, and the users of one member.
async fn read(client: &Client, oldest: u64, index: u64) -> anyhow::Result<State> {
    client.catch_up().await?;
    let get = |target: &str| Request::new("GET", format!("/v2/{target}"));
    let list = |path: &str| get(&format!("keys{path}?recursive=true&sorted=true"));
    let mut requests = vec![list(""), get("auth/enable")];
    requests.extend(["auth/users", "auth/roles"].map(|target| get(target).with_credentials(ROOT)));
    requests.extend(["alice:first", "alice:second"].map(|credentials| get("keys/a/x").with_credentials(credentials)));
    // The watches start at each of the last indexes, and at some that are spread over the rest of the history.
    let ages = (0..WATCHES / 2).chain((1..=WATCHES / 2).map(|at| at * (index - oldest).min(900) / (WATCHES / 2)));
    let watch =
        |age| get(&format!("keys?wait=true&recursive=true&waitIndex={}", index.saturating_sub(age).max(oldest)));
    requests.extend(ages.map(watch));

    let mut state = State::new();
    while let Some(request) = requests.pop() {
        let response = client.send(&request).await?;
        let (mut json, mut directories) = (response.json(), Vec::new());
        simplify(&mut json, &mut directories);
        if request.target.contains("sorted") {
            requests.extend(directories.iter().flat_map(|path| HIDDEN.map(|name| list(&format!("{path}/{name}")))));
        }
        state.insert(request.to_string(), format!("{} {json:#}", response.status));
    }
    Ok(state)
}

/// Describes the first few parts in which two states differ.
fn differences(expected: &State, found: &State) -> String {
    let differing = expected.iter().filter(|(name, part)| found.get(*name) != Some(part)).take(3);
    differing
        .map(|(name, part)| [name, "\n", &differing_lines(part, found.get(name).map_or("", |it| it))].concat())
        .collect()
}

/// Removes the fields that change by themselves, and collects the percent-encoded paths of all directories.
fn simplify(json: &mut Value, directories: &mut Vec<String>) {
    match json {
        Value::Array(elements) => elements.iter_mut().for_each(|element| simplify(element, directories)),
        Value::Object(fields) => {
            fields.retain(|name, _| !matches!(name.as_str(), "ttl" | "index"));
            if fields.contains_key("dir") {
                const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'_');
                let key = fields.get("key").and_then(Value::as_str).unwrap_or("");
                directories.push(utf8_percent_encode(key, ESCAPED).to_string());
            }
            fields.values_mut().for_each(|value| simplify(value, directories));
        }
        _ => {}
    }
}
