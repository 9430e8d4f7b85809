//! Executes the same steps on an etcd cluster and a Quorate cluster.

use std::collections::BTreeMap;
use std::fmt::{Debug, Write as _};
use std::time::{Duration, Instant};

use quorate_api::etcdserverpb::{self as pb, watch_request::RequestUnion::CreateRequest};

use crate::api::{self, Request};
use crate::differential::cluster::{Cluster, Implementation, Options, Setup};
use crate::differential::first;
use crate::differential::justified::{self, Uses};
use crate::differential::op::{Op, Outcome};
use crate::differential::streams::{Message, Streams};
use crate::differential::topology::{Change, arrange};

/// The outcomes of a step on which the two clusters disagree.
#[derive(Debug)]
pub(crate) struct Difference {
    pub(crate) reference: String,
    pub(crate) ours: String,
}

impl Difference {
    fn of<T: Debug>(reference: &T, ours: &T) -> Self {
        Self { reference: format!("{reference:#?}"), ours: format!("{ours:#?}") }
    }
}

/// A script that ended in a difference.
pub(crate) struct Failure<Step = Op> {
    /// The steps up to the one that differs, which is the last.
    pub(crate) script: Vec<Step>,
    pub(crate) difference: Difference,
}

/// One of the two clusters.
struct Side {
    cluster: Cluster,
    streams: Streams,
}

/// Two running clusters of the same size.
pub(crate) struct Session {
    reference: Side,
    ours: Side,
    /// etcd's minor version.
    minor: u32,
    /// Which members have applied everything that was acknowledged.
    is_current: Vec<bool>,
    /// Whether authentication was ever enabled.
    was_auth_enabled: bool,
    /// The member of each watch stream.
    streams: BTreeMap<usize, usize>,
    /// The newest revision that etcd has reported.
    pub(crate) revision: i64,
    /// The revision at which the watch streams were last compared.
    compared_revision: i64,
    /// Whether all links between the members are cut.
    is_stranded: bool,
    /// How often each justified difference occurred.
    pub(crate) uses: Uses,
}

/// The writes wait for the watchers after this many revisions. Otherwise a stream could fall 128 responses behind on a
/// busy machine, and etcd would then merge revisions into one response.
const UNCOMPARED_REVISIONS_MAX: i64 = 4;
/// How long to wait for a watch response.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a member without a quorum has to answer from its own state.
const STRANDED_TIMEOUT: Duration = Duration::from_secs(1);

impl Session {
    /// Starts both clusters.
    pub(crate) async fn start(setup: &Setup, options: Options) -> anyhow::Result<Session> {
        let minor = setup.etcd_minor()?;
        let start = |implementation| Cluster::start(setup, implementation, options);
        let (reference, ours) = tokio::join!(start(Implementation::Etcd), start(Implementation::Quorate));
        let side = |cluster| Side { cluster, streams: Streams::default() };
        Ok(Session {
            reference: side(reference?),
            ours: side(ours?),
            minor,
            is_current: vec![false; setup.members],
            was_auth_enabled: false,
            streams: BTreeMap::new(),
            revision: 1,
            compared_revision: 1,
            is_stranded: false,
            uses: Uses::default(),
        })
    }

    /// Executes one step on both clusters. Returns etcd's outcome if Quorate's is the same.
    pub(crate) async fn step(&mut self, op: &Op) -> Result<Outcome, Difference> {
        if justified::is_skipped(self.minor, op, &mut self.uses) {
            return Ok(Outcome::Done);
        }
        self.catch_up(op).await?;
        self.record(op);
        let timeout = (self.is_stranded && op.member().is_some()).then_some(STRANDED_TIMEOUT);
        let (mut reference, mut ours) = tokio::join!(
            self.reference.step_within(timeout, op, self.revision),
            self.ours.step_within(timeout, op, self.revision)
        );
        let mut seen = reference.clone();
        // A refusal proves nothing: the member may have refused before it applied earlier commands.
        if let (Op::Call { member, .. }, Outcome::Answer(Ok(reply))) = (op, &mut seen) {
            self.revision = self.revision.max(reply.header().map_or(0, |header| header.revision));
            self.is_current[*member] |= !op.is_local();
        }
        if reference != ours && !justified::outcome(self.minor, op, &mut reference, &mut ours, &mut self.uses) {
            return Err(Difference::of(&reference, &ours));
        }
        self.settle(op).await?;
        Ok(seen)
    }

    /// Waits until both clusters have finished the work that `op` begins, so that timing cannot affect the next step.
    async fn settle(&mut self, op: &Op) -> Result<(), Difference> {
        let (reference, ours) = (&mut self.reference.cluster, &mut self.ours.cluster);
        match op {
            Op::Arrange(change) => both(tokio::join!(arrange(reference, *change), arrange(ours, *change))),
            // etcd serves watchers that are behind every 100 ms, and a write until then would join their response.
            Op::WatchSend { stream, request: pb::WatchRequest { request_union: Some(CreateRequest(create)) } }
                if (1..=self.revision).contains(&create.start_revision) =>
            {
                let Some(&member) = self.streams.get(stream) else { return Ok(()) };
                both(tokio::join!(reference.wait_for_watchers(member), ours.wait_for_watchers(member)))?;
                self.sync().await
            }
            Op::WatchSync => self.sync().await,
            _ if self.revision - self.compared_revision >= UNCOMPARED_REVISIONS_MAX => self.sync().await,
            _ => Ok(()),
        }
    }

    /// Whether either cluster has had an election since its start.
    pub(crate) fn has_new_term(&self) -> bool {
        [&self.reference, &self.ours].iter().any(|side| side.cluster.identities.has_new_term)
    }

    /// Stops both clusters. Returns the last log lines if a member was no longer running.
    pub(crate) fn end(mut self) -> Option<String> {
        let mut text = String::new();
        for (name, side) in [("etcd", &mut self.reference), ("quorate", &mut self.ours)] {
            if !side.cluster.is_running() {
                for member in 0..side.cluster.channels.len() {
                    let _ = writeln!(text, "{name} m{member}:\n{}", side.cluster.log(member));
                }
            }
        }
        (!text.is_empty()).then_some(text)
    }

    /// Records what a step changes about members and streams.
    fn record(&mut self, op: &Op) {
        match op {
            Op::Call { request, .. } if !op.is_local() => {
                self.was_auth_enabled |= matches!(request, Request::AuthEnable(_));
                self.is_current.fill(false);
            }
            Op::WatchOpen { stream, member, .. } => {
                self.streams.insert(*stream, *member);
            }
            Op::WatchClose { stream } => {
                self.streams.remove(stream);
            }
            Op::Arrange(change) => self.is_stranded = *change == Change::Strand,
            _ => {}
        }
    }

    /// Waits until a member that answers from its own state has applied every write, because it may not have been part
    /// of the quorum.
    async fn catch_up(&mut self, op: &Op) -> Result<(), Difference> {
        let stream = match op {
            Op::WatchSend { stream, .. } => self.streams.get(stream).copied(),
            _ => None,
        };
        let Some(member) = op.member().or(stream) else { return Ok(()) };
        // Permissions, too, are checked against the state of the member that is called.
        if !(op.is_local() || self.was_auth_enabled) || self.is_current[member] || self.is_stranded {
            return Ok(());
        }
        let root = self.was_auth_enabled.then_some("root");
        let read = |side: &Side| {
            let request = Request::Range(pb::RangeRequest { key: "barrier".into(), ..Default::default() });
            let token = side.cluster.identities.token(root).map(str::to_owned);
            let channel = side.cluster.channels[member].clone();
            async move { request.send(&channel, token.as_deref()).await.map(|_| ()) }
        };
        let reads = tokio::join!(read(&self.reference), read(&self.ours));
        if reads.0 == reads.1 {
            self.is_current[member] = true;
            return Ok(());
        }
        Err(Difference {
            reference: format!("a read before: {:?}", reads.0),
            ours: format!("a read before: {:?}", reads.1),
        })
    }

    /// Waits until the streams of both clusters have received the same messages.
    async fn sync(&mut self) -> Result<(), Difference> {
        let began = Instant::now();
        loop {
            let reference = self.reference.streams.received(&mut self.reference.cluster.identities);
            let ours = self.ours.streams.received(&mut self.ours.cluster.identities);
            if reference == ours {
                break;
            }
            if began.elapsed() > DELIVERY_TIMEOUT {
                return Err(Difference::of(&reference, &ours));
            }
            tokio::time::sleep(Duration::from_millis(if began.elapsed().as_millis() < 20 { 1 } else { 10 })).await;
        }
        self.reference.streams.mark_compared();
        self.ours.streams.mark_compared();
        self.compared_revision = self.revision;
        Ok(())
    }
}

impl Side {
    async fn step_within(&mut self, timeout: Option<Duration>, op: &Op, revision: i64) -> Outcome {
        let step = self.step(op, revision);
        match timeout {
            Some(timeout) => tokio::time::timeout(timeout, step).await.unwrap_or(Outcome::Unanswered),
            None => step.await,
        }
    }

    /// Executes `op` on a cluster whose newest revision is `revision`.
    async fn step(&mut self, op: &Op, revision: i64) -> Outcome {
        let Self { cluster, streams } = self;
        match op {
            Op::Call { member, user, request } => {
                let answer = cluster.call(*member, *user, request).await;
                if let (Request::Authenticate(asked), Ok(_)) = (request, &answer) {
                    wait_until_known(cluster, &asked.name).await;
                }
                Outcome::Answer(answer)
            }
            Op::RangeStream { member, user, range } => {
                let (channel, token) = cluster.connection(*member, *user);
                let mut chunks = api::range_stream(channel, range.clone(), token).await;
                if let Ok(chunks) = &mut chunks {
                    cluster.identities.chunks(*member, chunks);
                }
                Outcome::Chunks(chunks)
            }
            Op::KeepAlive { member, user, ids } => {
                let real: Vec<i64> = ids.iter().map(|&id| cluster.identities.real_lease(id)).collect();
                let (channel, token) = cluster.connection(*member, *user);
                let mut replies = api::keep_alive(channel, &real, token).await;
                for (reply, (id, real)) in replies.iter_mut().flatten().zip(ids.iter().zip(&real)) {
                    if let Some(header) = &mut reply.header {
                        cluster.identities.header(*member, header);
                    }
                    reply.id = if reply.id == *real { *id } else { reply.id };
                }
                Outcome::KeptAlive(replies)
            }
            Op::WatchOpen { stream, user, member } => {
                let (term, token) = (cluster.identities.first_term(*member), cluster.identities.token(*user));
                streams.open(*stream, *member, term, &cluster.channels[*member], token);
                Outcome::Done
            }
            Op::WatchSend { stream, request } => {
                // Every create is answered. A cancel or a progress request may get no answer.
                let creates = matches!(request.request_union, Some(CreateRequest(_)));
                let timeout = if creates { DELIVERY_TIMEOUT } else { Duration::from_millis(40) };
                let is_answer = |message: &Message| match message {
                    Message::Response(response) => response.events.is_empty() && response.created == creates,
                    Message::End(_) => true,
                };
                let before = streams.count(*stream, is_answer);
                streams.send(*stream, request.clone());
                streams.wait_for(*stream, before + 1, timeout, is_answer).await;
                Outcome::Done
            }
            Op::WatchAwait { stream, watcher, notifications } => {
                let is_awaited = |message: &Message| message.progress() == Some((*watcher, revision));
                streams.wait_for(*stream, *notifications, DELIVERY_TIMEOUT, is_awaited).await;
                Outcome::Done
            }
            Op::WatchClose { stream } => Outcome::Watched(streams.close(*stream)),
            Op::First { member, path, request } => {
                Outcome::First(first::response(cluster, *member, path, request).await)
            }
            Op::WatchSync | Op::Arrange(_) => Outcome::Done,
        }
    }
}

/// Fails unless a preparation has succeeded on both clusters.
fn both(results: (anyhow::Result<()>, anyhow::Result<()>)) -> Result<(), Difference> {
    match results {
        (Ok(()), Ok(())) => Ok(()),
        (reference, ours) => Err(Difference::of(&reference, &ours)),
    }
}

/// Waits until every member accepts the user's new token, which members learn from the log.
async fn wait_until_known(cluster: &Cluster, user: &str) {
    const UNAUTHENTICATED: i32 = 16;
    for channel in &cluster.channels {
        for _ in 0..400 {
            let read = pb::RangeRequest { key: "barrier".into(), serializable: true, ..Default::default() };
            match Request::from(read).send(channel, cluster.identities.token(Some(user))).await {
                Err(refusal) if refusal.code == UNAUTHENTICATED => tokio::time::sleep(Duration::from_millis(5)).await,
                _ => break,
            }
        }
    }
}
