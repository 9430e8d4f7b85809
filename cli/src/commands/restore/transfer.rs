//! Performs the I/O of a [`Restore`]: its calls, the reading of the backup, and the saving of the present state.

use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use quorate_api::quorate::restore::v1::RestoreResponse;
use quorate_client::now;
use quorate_core::restore::Chunk;
use quorate_etcd::go::format_duration;
use quorate_member::client::restore::{Action, Ending, Error, Plan, Request, Restore, Step};
use quorate_member::status;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tonic::Status;

use super::snapshot::Snapshot;
use super::undo_file::{Saving, UndoFile};
use crate::client::{Client, Config};
use crate::failure::{Failure, Result};
use crate::progress::Progress;

/// The result of [`run`].
pub(super) struct Finished {
    pub(super) ending: Ending,
    /// The reason for [`Error::Canceled`].
    cancellation: Option<Failure>,
    /// The file with the previous state.
    pub(super) saved: Option<PathBuf>,
}

impl Finished {
    /// Explains an `error` of the ending.
    pub(super) fn failure(&mut self, error: Error) -> Failure {
        match error {
            Error::Call(status) => super::refusal(status.into()),
            Error::SaveStalled => Failure::error(error).and(super::undo_file::ADVICE),
            error => self.cancellation.take().unwrap_or_else(|| Failure::error(error)),
        }
    }
}

/// One restore, with its work in progress.
struct Transfer<'a> {
    restore: Restore,
    snapshot: &'a Snapshot,
    /// It is opened for the first chunk.
    chunks: Option<mpsc::Receiver<Result<Chunk>>>,
    wants_chunk: bool,
    keys_read: u64,
    progress: Option<Progress>,
    cancellation: Option<Failure>,
}

/// Runs the restore `plan` to its end. It is canceled once `interrupted` returns.
pub(super) async fn run(
    client: &Arc<Client>,
    snapshot: &Snapshot,
    plan: Plan,
    mut undo_file: Option<UndoFile>,
    interrupted: impl Future,
) -> Finished {
    let mut transfer = Transfer {
        restore: Restore::new(now(), plan),
        snapshot,
        chunks: None,
        wants_chunk: false,
        keys_read: 0,
        progress: Some(Progress::endless("checking the members' disks and memory")),
        cancellation: None,
    };
    let mut interrupted = pin!(interrupted);
    let mut calls = FuturesUnordered::new();
    let mut saves = None;
    let mut saved = None;
    loop {
        while let Some(action) = transfer.restore.poll(now()) {
            match action {
                Action::Call(request) => calls.push(call(client, request)),
                Action::ReadChunk { bytes_max } => transfer.ask_for_chunk(bytes_max),
                Action::Announce(pause) => transfer.announce(pause, plan.saves),
                Action::Save => saves = undo_file.take().map(|file| file.save_in_background(Arc::clone(client))),
            }
        }
        if let Some(ending) = transfer.restore.ending() {
            return Finished { ending: ending.clone(), cancellation: transfer.cancellation, saved };
        }
        tokio::select! {
            Some((step, answer)) = calls.next() => {
                let answer = answer.map_err(|error| status::Status::new(error.code().into(), error.message()));
                transfer.restore.answered(now(), step, answer);
            }
            chunk = async { transfer.chunks.as_mut()?.recv().await }, if transfer.wants_chunk => transfer.chunk_read(chunk),
            Some(report) = async { Some(saves.as_mut()?.next().await) } => match report {
                Saving::Continues => transfer.restore.saving(now()),
                Saving::Ended(result) => {
                    saves = None;
                    saved = transfer.saved(result);
                }
            },
            _ = &mut interrupted, if transfer.cancellation.is_none() => transfer.cancel(Failure::interrupted("interrupted")),
            () = sleep(transfer.restore.deadline().since(now())) => {}
        }
    }
}

impl Transfer<'_> {
    fn ask_for_chunk(&mut self, bytes_max: usize) {
        if self.chunks.is_none() {
            self.chunks = Some(self.snapshot.chunks(bytes_max));
            self.show(|snapshot| Progress::counting(snapshot.keys, "keys uploaded"));
        }
        self.wants_chunk = true;
    }

    fn chunk_read(&mut self, chunk: Option<Result<Chunk>>) {
        self.wants_chunk = false;
        match chunk.transpose() {
            Ok(chunk) => {
                self.keys_read += chunk.as_ref().map_or(0, |chunk| chunk.keys.len() as u64);
                self.progress.iter().for_each(|progress| progress.set(self.keys_read));
                self.restore.chunk_read(now(), chunk);
            }
            Err(failure) => self.cancel(failure),
        }
    }

    fn announce(&mut self, pause: Duration, saves: bool) {
        self.progress = None;
        if !pause.is_zero() {
            eprintln!("Pausing the cluster for {}.", format_duration(pause));
        }
        // The download shows its own progress.
        if !saves {
            self.show_pause();
        }
    }

    fn saved(&mut self, result: Result<PathBuf>) -> Option<PathBuf> {
        match result {
            Ok(path) => {
                self.restore.saved();
                self.show_pause();
                Some(path)
            }
            Err(failure) => {
                self.cancel(failure);
                None
            }
        }
    }

    fn cancel(&mut self, failure: Failure) {
        self.cancellation.get_or_insert(failure);
        self.restore.cancel(now());
        self.show(|_| Progress::endless("ending the restore"));
    }

    fn show_pause(&mut self) {
        self.show(|_| Progress::endless("the cluster is paused"));
    }

    /// Erases the previous progress before it shows the next.
    fn show(&mut self, progress: impl FnOnce(&Snapshot) -> Progress) {
        self.progress = None;
        self.progress = Some(progress(self.snapshot));
    }
}

async fn call(client: &Client, request: Request) -> (Step, std::result::Result<RestoreResponse, Status>) {
    let step = request.step();
    let answer = match request {
        Request::Check(request) => client.check_restore(request).await,
        Request::Begin(request) => client.begin_restore(request).await,
        Request::Stage(request) => client.stage_restore(request).await,
        Request::Pause(request) => client.pause_restore(request).await,
        Request::Commit(request) => client.commit_restore(request).await,
        Request::Abort(request) => client.abort_restore(request).await,
        Request::Status(request) => without_login(client).restore_status(request).await,
    };
    (step, answer)
}

fn without_login(client: &Client) -> Client {
    let config = Config { user: None, token: None, ..client.config().clone() };
    Client::create(config).expect("the endpoints are those of a client").silent()
}
