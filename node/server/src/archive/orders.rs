//! Passes the jobs of `quoratectl archive base` and `archive expire` to the archiver, and returns their results.

use std::time::Duration;

use quorate_api::quorate::archive::v1::JobResponse;
use quorate_core::Instant;
use quorate_member::archive::{Archiver, Job, Order};
use quorate_member::status::{Code, Status};
use quorate_storage::fjall::FjallSnapshot;
use tokio::sync::{mpsc, oneshot};

/// The most orders that can arrive between two turns.
const QUEUE_MAX: usize = 64;
/// How long an order waits for a new leader to find its timeline.
const START_TIMEOUT: Duration = Duration::from_secs(15);

type Answer = oneshot::Sender<Result<JobResponse, Status>>;

/// The request handlers' end of the queue.
#[derive(Clone)]
pub(crate) struct Orders(mpsc::Sender<(Job, Answer)>);

/// The archiver's end of the queue.
pub(super) struct OpenOrders {
    queue: mpsc::Receiver<(Job, Answer)>,
    /// The jobs that have not started, each with the time of its arrival.
    waiting: Vec<(Job, Instant, Answer)>,
    /// The jobs that have started, each with the count of deleted objects at that time. A preview has no count.
    running: Vec<(Order, Option<u64>, Answer)>,
}

pub(super) fn queue() -> (Orders, OpenOrders) {
    let (sender, queue) = mpsc::channel(QUEUE_MAX);
    (Orders(sender), OpenOrders { queue, waiting: Vec::new(), running: Vec::new() })
}

impl Orders {
    /// Waits until `job` is done. The error has the code `FailedPrecondition` if the job has not started.
    pub(crate) async fn run(&self, job: Job) -> Result<JobResponse, Status> {
        let (answer, result) = oneshot::channel();
        let busy = |_| Status::new(Code::FailedPrecondition, "the archiver is busy or has stopped: try again");
        self.0.try_send((job, answer)).map_err(busy)?;
        result.await.unwrap_or_else(|_| Err(Status::new(Code::Aborted, "the member has stopped")))
    }
}

impl OpenOrders {
    /// Starts the new jobs, and answers the finished ones. Call it after each turn.
    pub(super) fn advance(&mut self, now: Instant, is_leader: bool, archiver: &mut Archiver<FjallSnapshot>) {
        while let Ok((job, answer)) = self.queue.try_recv() {
            self.waiting.push((job, now, answer));
        }
        let (timeline, base, deleted) =
            archiver.report().map_or((None, None, 0), |it| (it.timeline, it.base, it.deleted));
        let preview = archiver.report().map(|it| it.preview).unwrap_or_default();
        for (order, deleted_before, answer) in std::mem::take(&mut self.running) {
            let kept = preview.first.filter(|_| deleted_before.is_none()).unwrap_or_default();
            let response = |()| JobResponse {
                timeline: timeline.map(|id| id.to_string()).unwrap_or_default(),
                base_revision: base.map_or(0, |base| base.revision.0),
                deleted: deleted_before.map_or(preview.objects, |before| deleted.saturating_sub(before)),
                kept_revision: kept.revision.0,
                kept_time: kept.time.0,
            };
            match archiver.outcome(now, order) {
                Some(result) => _ = answer.send(result.map(response).map_err(|why| Status::new(Code::Aborted, why))),
                None if answer.is_closed() => {}
                None => self.running.push((order, deleted_before, answer)),
            }
        }
        let is_due = |arrival| !is_leader || timeline.is_some() || now.since(arrival) >= START_TIMEOUT;
        for (job, _, answer) in self.waiting.extract_if(.., |(_, arrival, _)| is_due(*arrival)) {
            match archiver.order(now, job) {
                Ok(order) => self.running.push((order, (!matches!(job, Job::Preview(_))).then_some(deleted), answer)),
                Err(why) => _ = answer.send(Err(Status::new(Code::FailedPrecondition, why))),
            }
        }
    }
}
