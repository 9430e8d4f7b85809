//! `quorate-jepsen differential --v2`: sends the same v2 requests to etcd 3.5 and to Quorate, and compares the status, the
//! headers and the body of every response.
//!
//! The test keeps the indexes of the two clusters equal, so indexes and in-order keys are compared as they are.

pub(super) mod client;
pub(super) mod generate;
pub(super) mod justified;

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use quorate_api::etcdserverpb as pb;
use quorate_launcher::free_address;

use self::client::{Client, Incomplete, PADDING, Request, Response};
use super::cluster::{Cluster, Implementation, Setup};
use super::report::{self, Totals};
use super::session::{Difference, Failure};
use super::shrink::shrink;
use crate::api;

/// How long a watch must be silent before its events are compared.
const SILENCE: Duration = Duration::from_millis(2);
/// How long to wait for an event that only one server has sent.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(5);

/// A step of a script.
#[derive(Clone, Debug)]
enum Step {
    /// Sends a request. A watch stays open until [`Step::CloseWatches`].
    Send(Request),
    /// Sends a write with a short TTL, and waits until the node has expired.
    Expire(Request),
    /// Writes a hidden key this many times, to push older events out of the history.
    Fill(u64),
    /// Sends the following requests to this member.
    Switch(usize),
    /// Compares the events of all open watches, and closes them.
    CloseWatches,
}

impl Step {
    /// Returns the kind of step, for the statistics.
    fn name(&self) -> &'static str {
        match self {
            Self::Send(request) => match request.path().split('/').nth(2) {
                Some("keys") if request.method == "GET" && request.target.contains("wait=") => "watch",
                Some("keys") => request.method,
                Some("auth") => "auth",
                Some("members" | "machines") => "members",
                Some("stats") => "stats",
                _ => "unknown route",
            },
            Self::Expire(_) => "expire",
            Self::Fill(_) => "fill",
            Self::Switch(_) => "switch",
            Self::CloseWatches => "close watches",
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Send(request) => write!(f, "{request}"),
            Self::Expire(request) => write!(f, "{request}, and wait for the expiry"),
            other => write!(f, "{other:?}"),
        }
    }
}

/// Runs the script of one seed, and prints a difference. Returns whether Quorate matched etcd.
pub(super) async fn check(
    setup: &Setup,
    seed: u64,
    ops: usize,
    budget: usize,
    totals: &mut Totals,
) -> anyhow::Result<bool> {
    let Some(failure) = run(setup, generate::script(seed, setup.members, ops), totals).await? else { return Ok(true) };
    let describe = |failure: &Failure<Step>, count: usize| {
        let steps = failure.script[failure.script.len().saturating_sub(count)..].iter();
        let lines = report::differing_lines(&failure.difference.reference, &failure.difference.ours);
        steps.map(|step| format!("  {step}\n")).chain([lines]).collect::<String>()
    };
    let (steps, members, last) = (failure.script.len(), setup.members, describe(&failure, 1));
    let again =
        format!("quorate-jepsen differential --v2 --seeds {seed}..{} --members {members} --ops {ops}", seed + 1);
    println!("FAILED: seed {seed}, operation {steps}, {members} members\n{last}again: {again}");
    let rerun = |script| async move { run(setup, script, &mut Totals::default()).await };
    if let Some(short) = shrink(failure, budget, Step::name, rerun).await? {
        println!("seed {seed}, shortened:\n{}", describe(&short, 40));
    }
    Ok(false)
}

/// Runs a script on new clusters, up to the first difference.
async fn run(setup: &Setup, mut script: Vec<Step>, totals: &mut Totals) -> anyhow::Result<Option<Failure<Step>>> {
    let (etcd, ours) =
        tokio::join!(Side::start(setup, Implementation::Etcd), Side::start(setup, Implementation::Quorate));
    let (sides, watches) = ([etcd?, ours?], Vec::new());
    let mut session = Session { sides, member: 0, index: 0, first_index: 0, skew: Duration::ZERO, watches, totals };
    session.equalize_indexes().await?;
    session.first_index = session.index + 1;
    for at in 0..script.len() {
        let difference = match session.step(&script[at]).await {
            Ok(None) => continue,
            Ok(Some(difference)) => difference,
            Err(error) => {
                let [reference, ours] = session.sides.each_ref().map(|side| side.cluster.log(session.member));
                Difference { reference, ours: format!("{error:#}\n{ours}") }
            }
        };
        script.truncate(at + 1);
        return Ok(Some(Failure { script, difference }));
    }
    Ok(None)
}

/// One of the two clusters. Its leader is the first member.
struct Side {
    cluster: Cluster,
    clients: Vec<Client>,
    /// The placeholders in scripts and responses, and the IDs and addresses that they stand for.
    names: Vec<(String, String)>,
}

impl Side {
    async fn start(setup: &Setup, implementation: Implementation) -> anyhow::Result<Self> {
        let mut cluster = Cluster::new(setup)?;
        cluster.launch(setup, implementation, &["--enable-v2=true".into(), "--strict-reconfig-check=false".into()])?;
        let clients = Client::all(&cluster);
        let mut names = vec![("$unused0".into(), free_address()?), ("$unused1".into(), free_address()?)];
        let mut ids = Vec::new();
        for (member, (address, peer)) in cluster.identities.hosts.iter().enumerate() {
            clients[member].wait_until_serving().await.with_context(|| cluster.log(member))?;
            let status = api::call(&cluster.channels[member], pb::StatusRequest {}, None).await;
            let header = status.ok().and_then(|status| status.header).context("no status")?;
            ids.push(header.member_id);
            names.extend([
                ("$cluster".into(), format!("{:x}", header.cluster_id)),
                (format!("$id{member}"), format!("{:x}", header.member_id)),
                (format!("$client{member}"), address.clone()),
                (format!("$peer{member}"), peer.clone()),
            ]);
        }
        for channel in &cluster.channels[1..] {
            // Only the leader accepts this.
            let _ = api::call(channel, pb::MoveLeaderRequest { target_id: ids[0] }, None).await;
        }
        for client in &clients {
            client.get_until("/v2/members/leader", |leader| leader.json()["name"] == "m0").await?;
        }
        clients[0].send(&Request::new("PUT", format!("/v2/keys{PADDING}"))).await?;
        Ok(Self { cluster, clients, names })
    }

    async fn open(&self, member: usize, request: &Request) -> anyhow::Result<Incomplete> {
        let localize =
            |text: &str| self.names.iter().fold(text.to_owned(), |text, (name, real)| text.replace(name, real));
        let (target, body) = (localize(&request.target), localize(&request.body));
        self.clients[member].open(&Request { target, body, ..request.clone() }).await
    }

    /// Reads a response, and replaces the IDs and addresses in it with placeholders.
    async fn read(&mut self, response: &mut Incomplete, silence: Duration) -> anyhow::Result<Response> {
        let mut response = response.read(silence).await?;
        if let (201, Some(id)) = (response.status, response.json()["id"].as_str()) {
            self.names.push(("$added".into(), id.into()));
        }
        for text in response.headers.values_mut().chain([&mut response.body]) {
            *text = self.names.iter().fold(text.clone(), |text, (name, real)| text.replace(real, name));
        }
        Ok(response)
    }
}

/// Two running clusters: etcd, and then Quorate.
struct Session<'a> {
    sides: [Side; 2],
    /// The member that gets the requests.
    member: usize,
    /// The index of both clusters.
    index: u64,
    /// The index of the script's first write.
    first_index: u64,
    /// The longest time that one request has taken on both clusters together.
    skew: Duration,
    watches: Vec<(Request, [Incomplete; 2])>,
    totals: &'a mut Totals,
}

impl Session<'_> {
    async fn step(&mut self, step: &Step) -> anyhow::Result<Option<Difference>> {
        match step {
            Step::Send(request) => return self.send(step.name(), request).await,
            Step::Expire(request) => {
                let before = self.index;
                let difference = self.send(step.name(), request).await?;
                if difference.is_some() || self.index == before {
                    return Ok(difference);
                }
                self.index += 1;
                for side in &self.sides {
                    side.clients[self.member].get_until("/v2/keys", |root| root.index() >= self.index).await?;
                }
            }
            Step::Fill(count) => {
                let write = Request::new("PUT", "/v2/keys/_fill");
                let [etcd, ours] = self.sides.each_ref().map(|side| side.clients[self.member].repeat(&write, *count));
                tokio::try_join!(etcd, ours)?;
                self.index += count;
            }
            Step::Switch(member) => {
                self.member = *member;
                for side in &self.sides {
                    side.clients[self.member].catch_up().await?;
                }
            }
            Step::CloseWatches => {
                for (request, mut responses) in std::mem::take(&mut self.watches) {
                    let began = Instant::now();
                    while let Some(difference) = self.compare(&request, &mut responses, SILENCE).await? {
                        if began.elapsed() > DELIVERY_TIMEOUT {
                            return Ok(Some(difference));
                        }
                        tokio::time::sleep(SILENCE * 10).await;
                    }
                }
            }
        }
        Ok(None)
    }

    async fn send(&mut self, name: &'static str, request: &Request) -> anyhow::Result<Option<Difference>> {
        let (request, began) = (generate::with_index(request, self.index, self.first_index), Instant::now());
        let mut etcd = self.sides[0].open(self.member, &request).await?;
        let head = etcd.head();
        self.index = self.index.max(head.index());
        self.totals.record(name, head.status >= 400);
        if head.status == 500 && etcd.read(DELIVERY_TIMEOUT).await?.body.contains("Not a file") {
            *self.totals.uses.entry("directory-ttl").or_default() += 1;
            return Ok(None);
        }
        let mut responses = [etcd, self.sides[1].open(self.member, &request).await?];
        self.skew = self.skew.max(began.elapsed());
        if name == "watch" {
            self.watches.push((request, responses));
            return Ok(None);
        }
        let difference = self.compare(&request, &mut responses, DELIVERY_TIMEOUT).await?;
        if matches!(name, "auth" | "members") && matches!(request.method, "PUT" | "POST" | "DELETE") {
            self.equalize_indexes().await?;
        }
        Ok(difference)
    }

    async fn compare(
        &mut self,
        request: &Request,
        [etcd, ours]: &mut [Incomplete; 2],
        silence: Duration,
    ) -> anyhow::Result<Option<Difference>> {
        let mut responses = [self.sides[0].read(etcd, silence).await?, self.sides[1].read(ours, silence).await?];
        justified::reconcile(request, &mut responses, self.skew, &mut self.totals.uses);
        // The request is the last line, so that the report shows which watch differs.
        let describe = |side: usize, server| format!("{}\n{server}: {request}", responses[side]);
        let difference = || Difference { reference: describe(0, "etcd"), ours: describe(1, "quorate") };
        Ok((responses[0] != responses[1]).then(difference))
    }

    /// Raises the lower index to the higher one. It refreshes a hidden key, because no watch or listing shows that.
    async fn equalize_indexes(&mut self) -> anyhow::Result<()> {
        let clients = self.sides.each_ref().map(|side| &side.clients[self.member]);
        let indexes = [clients[0].catch_up().await?, clients[1].catch_up().await?];
        self.index = indexes[0].max(indexes[1]);
        let refresh = Request::new("PUT", format!("/v2/keys{PADDING}?refresh=true&ttl=100000"));
        for (client, index) in clients.into_iter().zip(indexes) {
            client.repeat(&refresh, self.index - index).await?;
            *self.totals.uses.entry("padding").or_default() += self.index - index;
        }
        Ok(())
    }
}
