//! Executes the same steps on an etcd cluster and a Quorate cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::{Duration, Instant};

use quorate_api::etcdserverpb as pb;

use crate::api::{self, Request};
use crate::differential::cluster::{Cluster, Implementation, Setup};
use crate::differential::justified::{self, Uses};
use crate::differential::messages::{Received, differing};
use crate::differential::op::{Op, Outcome};
use crate::differential::streams::Streams;

/// The outcomes of a step on which the two clusters disagree.
#[derive(Debug)]
pub(crate) struct Difference {
    pub(crate) reference: String,
    pub(crate) ours: String,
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
    /// Which members have applied everything that was acknowledged.
    is_current: Vec<bool>,
    /// Whether authentication was ever enabled.
    was_auth_enabled: bool,
    /// The member of each watch stream.
    streams: BTreeMap<usize, usize>,
    /// The streams with watchers that started at a past revision.
    catching_up: BTreeSet<usize>,
    /// When the last such watcher was created.
    last_past_watcher: Option<Instant>,
    /// How often each justified difference occurred.
    pub(crate) uses: Uses,
}

/// etcd serves watchers that are behind every 100 ms.
const CATCH_UP: Duration = Duration::from_millis(300);
/// How long to wait for an event.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(5);

impl Session {
    /// Starts both clusters.
    pub(crate) async fn start(setup: &Setup) -> anyhow::Result<Session> {
        let (reference, ours) =
            tokio::join!(Cluster::start(setup, Implementation::Etcd), Cluster::start(setup, Implementation::Quorate));
        let side = |cluster| Side { cluster, streams: Streams::default() };
        Ok(Session {
            reference: side(reference?),
            ours: side(ours?),
            is_current: vec![false; setup.members],
            was_auth_enabled: false,
            streams: BTreeMap::new(),
            catching_up: BTreeSet::new(),
            last_past_watcher: None,
            uses: Uses::default(),
        })
    }

    /// Executes one step on both clusters. Returns etcd's outcome if Quorate's is the same.
    pub(crate) async fn step(&mut self, op: &Op) -> Result<Outcome, Difference> {
        self.catch_up(op).await?;
        if matches!(op, Op::WatchSync) {
            return self.sync().await.map(|()| Outcome::Done);
        }
        self.record(op);
        let (mut reference, mut ours) = tokio::join!(self.reference.step(op), self.ours.step(op));
        let seen = reference.clone();
        // A refusal proves nothing: the member may have refused before it applied earlier commands.
        if let (Op::Call { member, .. }, Outcome::Answer(Ok(_))) = (op, &seen) {
            self.is_current[*member] |= !op.is_local();
        }
        if reference != ours && !justified::outcome(op, &mut reference, &mut ours, &mut self.uses) {
            return Err(Difference { reference: format!("{reference:#?}"), ours: format!("{ours:#?}") });
        }
        Ok(seen)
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
        use pb::watch_request::RequestUnion::CreateRequest;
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
                self.catching_up.remove(stream);
            }
            Op::WatchSend { stream, request } => {
                if matches!(&request.request_union, Some(CreateRequest(create)) if create.start_revision != 0) {
                    self.catching_up.insert(*stream);
                    self.last_past_watcher = Some(Instant::now());
                }
            }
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
        if !(op.is_local() || self.was_auth_enabled) || self.is_current[member] {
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
        if let Some(created) = self.last_past_watcher.take() {
            tokio::time::sleep(CATCH_UP.saturating_sub(created.elapsed())).await;
        }
        let began = Instant::now();
        loop {
            let reference = self.reference.streams.received(&mut self.reference.cluster.identities);
            let ours = self.ours.streams.received(&mut self.ours.cluster.identities);
            let differs = differing(reference, ours, &self.catching_up);
            if differs.is_empty() {
                break;
            }
            if began.elapsed() > DELIVERY_TIMEOUT {
                let show = |received: &Received| {
                    let of = |key| received.get(key).map_or(&[][..], Vec::as_slice);
                    differs.iter().map(|key| format!("stream and watcher {key:?}: {:#?}", of(key))).collect()
                };
                return Err(Difference { reference: show(reference), ours: show(ours) });
            }
            tokio::time::sleep(Duration::from_millis(if began.elapsed().as_millis() < 20 { 1 } else { 10 })).await;
        }
        self.reference.streams.clear();
        self.ours.streams.clear();
        Ok(())
    }
}

impl Side {
    async fn step(&mut self, op: &Op) -> Outcome {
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
                let token = cluster.identities.token(*user);
                let mut chunks = api::range_stream(&cluster.channels[*member], range.clone(), token).await;
                if let Ok(chunks) = &mut chunks {
                    cluster.identities.chunks(*member, chunks);
                }
                Outcome::Chunks(chunks)
            }
            Op::KeepAlive { member, user, ids } => {
                let real: Vec<i64> = ids.iter().map(|&id| cluster.identities.real_lease(id)).collect();
                let token = cluster.identities.token(*user);
                let mut replies = api::keep_alive(&cluster.channels[*member], &real, token).await;
                for (reply, (id, real)) in replies.iter_mut().flatten().zip(ids.iter().zip(&real)) {
                    if let Some(header) = &mut reply.header {
                        cluster.identities.header(*member, header);
                    }
                    reply.id = if reply.id == *real { *id } else { reply.id };
                }
                Outcome::KeptAlive(replies)
            }
            Op::WatchOpen { stream, user, member } => {
                streams.open(*stream, *member, &cluster.channels[*member], cluster.identities.token(*user));
                Outcome::Done
            }
            Op::WatchSend { stream, request } => {
                use pb::watch_request::RequestUnion::CreateRequest;
                // Every create is answered. A cancel or a progress request may get no answer.
                let creates = matches!(request.request_union, Some(CreateRequest(_)));
                let timeout = Duration::from_millis(if creates { 5000 } else { 40 });
                let before = streams.answers(*stream);
                streams.send(*stream, request.clone());
                streams.wait_for_answer(*stream, before, timeout).await;
                Outcome::Done
            }
            Op::WatchClose { stream } => {
                streams.close(*stream);
                Outcome::Done
            }
            Op::WatchSync => Outcome::Done,
        }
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
