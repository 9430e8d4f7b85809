//! The calls of one restore. Each is safe to repeat, so the client continues at another member if one fails.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _};
use quorate_api::quorate::restore::v1::{
    AbortRestoreRequest, BeginRestoreRequest, CommitRestoreRequest, Phase, RestoreResponse, RestoreStatusRequest,
    StageRestoreRequest,
};
use quorate_core::format::codec;
use quorate_core::restore::CHUNK_BYTES;
use quorate_storage::restore::unseen_revision;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;

use super::refusal;
use super::snapshot::Snapshot;
use crate::client::{Client, Config};
use crate::failure::{Failure, Result};
use crate::progress::Progress;

/// The number of chunks that are sent before the first of them is acknowledged.
const CHUNKS_IN_FLIGHT: usize = 4;
const _: () = assert!(CHUNKS_IN_FLIGHT as u64 <= quorate_core::restore::WINDOW);

const POLL_PAUSE_FIRST: Duration = Duration::from_millis(5);
/// The longest pause between two calls. The leader ends a restore that gets no call for 60 election timeouts.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How long the members may take to check their disks and memory.
const CHECK_TIMEOUT: Duration = Duration::from_secs(300);
/// How long the command waits for the end of a restore that it has not committed. The cluster also ends it by itself.
const ABORT_TIMEOUT: Duration = Duration::from_secs(3);

/// A committed restore.
pub(super) struct Done {
    pub(super) revision: i64,
    pub(super) replaced_users: bool,
}

/// How a restore has ended.
pub(super) enum Outcome {
    Done(Done),
    Unchanged,
    Unknown,
}

/// One restore, from its first call to its end.
pub(super) struct Transfer {
    client: Arc<Client>,
    begin: BeginRestoreRequest,
    chunk_bytes: usize,
    /// The number of chunks that the cluster has acknowledged.
    chunks: u64,
    has_sent_commit: bool,
}

impl Transfer {
    pub(super) fn new(client: Arc<Client>) -> Self {
        let begin = BeginRestoreRequest { id: RandomState::new().hash_one(0).max(1), ..BeginRestoreRequest::default() };
        Self { client, begin, chunk_bytes: CHUNK_BYTES, chunks: 0, has_sent_commit: false }
    }

    /// Begins the restore, and waits until the members have accepted its size. This ends any other restore. If
    /// `was_awaiting`, the cluster must still await a restore, because the user has not agreed to lose any data.
    pub(super) async fn begin(&mut self, snapshot: &Snapshot, was_awaiting: bool) -> Result<()> {
        let _progress = Progress::endless("checking the members' disks and memory");
        (self.begin.bytes, self.begin.index_bytes) = (snapshot.size.bytes, snapshot.size.index_bytes);
        let (began, mut pause) = (Instant::now(), POLL_PAUSE_FIRST);
        loop {
            let reply = self.client.begin_restore(self.begin).await.map_err(refusal)?;
            if was_awaiting && !reply.awaits_restore {
                return Err(Failure::error("another restore has just given the cluster its data"));
            }
            if reply.phase() != Phase::Checking {
                self.chunk_bytes = usize::try_from(reply.chunk_bytes_max).unwrap_or(usize::MAX).min(CHUNK_BYTES);
                return expect(Phase::Staging, reply).map(drop);
            }
            if began.elapsed() > CHECK_TIMEOUT {
                return Err(Failure::error("the members have not finished checking their disks and memory"));
            }
            sleep(pause).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
    }

    /// Sends the backup. The cluster stores it beside its data.
    pub(super) async fn upload(&mut self, snapshot: &Snapshot) -> Result<()> {
        let progress = Progress::counting(snapshot.keys, "keys uploaded");
        let (client, id) = (&self.client, self.begin.id);
        let chunks = ReceiverStream::new(snapshot.chunks(self.chunk_bytes)).enumerate();
        let calls = chunks.map(|(sequence, chunk)| async move {
            let chunk = chunk?;
            let request = StageRestoreRequest { id, sequence: sequence as u64, chunk: codec::encode(&chunk).0 };
            let reply = client.stage_restore(request).await.map_err(refusal)?;
            expect(Phase::Staging, reply).map(|_| chunk.keys.len() as u64)
        });
        let (mut calls, mut keys) = (calls.buffered(CHUNKS_IN_FLIGHT), 0);
        while let Some(sent) = calls.try_next().await? {
            self.chunks += 1;
            keys += sent;
            progress.set(keys);
        }
        Ok(())
    }

    /// Keeps the leader from ending the restore, until the result is dropped.
    pub(super) fn keep_alive(&self) -> JoinSet<()> {
        let (client, begin, mut task) = (Arc::clone(&self.client), self.begin, JoinSet::new());
        task.spawn(async move {
            loop {
                sleep(PAUSE_MAX).await;
                // If the restore has ended, the commit reports why.
                let _ = client.begin_restore(begin).await;
            }
        });
        task
    }

    /// Replaces the cluster's data with the uploaded backup.
    pub(super) async fn commit(&mut self, snapshot: &Snapshot, replaces_users: bool) -> Result<Done> {
        let _progress = Progress::endless("switching to the restored data");
        let revision = unseen_revision(snapshot.newest).0;
        let request = CommitRestoreRequest { id: self.begin.id, chunks: self.chunks, revision, replaces_users };
        self.has_sent_commit = true;
        expect(Phase::Done, self.client.commit_restore(request).await.map_err(refusal)?).map(Done::from)
    }

    /// Aborts the restore unless it has been committed. A commit that is still in flight then has no effect.
    pub(super) async fn end(&self) -> Outcome {
        let id = self.begin.id;
        let abort = self.client.abort_restore(AbortRestoreRequest { id });
        if !self.has_sent_commit {
            let _ = timeout(ABORT_TIMEOUT, abort).await;
            return Outcome::Unchanged;
        }
        let reply = match abort.await {
            // The commit may have replaced this user. Asking for the status needs no login.
            Err(_) => self.without_login().restore_status(RestoreStatusRequest { id }).await,
            reply => reply,
        };
        match reply.map(|reply| (reply.phase(), reply)) {
            Ok((Phase::Done, reply)) => Outcome::Done(reply.into()),
            Ok((Phase::Failed, _)) => Outcome::Unchanged,
            _ => Outcome::Unknown,
        }
    }

    fn without_login(&self) -> Client {
        let config = Config { user: None, token: None, ..self.client.config().clone() };
        Client::create(config).expect("the endpoints are those of a client").silent()
    }
}

impl From<RestoreResponse> for Done {
    fn from(reply: RestoreResponse) -> Self {
        Self { revision: reply.revision, replaced_users: reply.replaced_users }
    }
}

/// Fails unless the restore is in `phase`.
fn expect(phase: Phase, reply: RestoreResponse) -> Result<RestoreResponse> {
    match reply.phase() {
        found if found == phase => Ok(reply),
        Phase::Failed => Err(Failure::error(format!("the restore has failed: {}", reply.reason))),
        _ => Err(Failure::error(
            "the cluster does not know this restore. Check that all endpoints belong to one cluster",
        )),
    }
}
