//! Runs the API servers of a cluster, with one API server per member as kubeadm sets them up.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use quorate_api::etcdserverpb::WatchResponse;
use quorate_api::mvccpb::event::EventType;
use quorate_cli::failure::Failure;
use quorate_cli::progress::Progress;
use tokio::task::{spawn_local, yield_now};
use tokio::time::{Instant, sleep, sleep_until};
use tonic::Status;

use super::api_server::{ApiServer, Write};
use super::measurement::{Measurement, ms};
use super::objects::{Kind, Objects, Pod, Values};
use super::schedule::{Action, Load, Schedule};
use crate::connection::Connection;
use crate::http2::shared::Responses;

/// The interval between checks of whether the servers keep up.
const LOOK: Duration = Duration::from_millis(100);
/// How long the servers may take to finish the outstanding work at the end of a trial.
const REST: Duration = Duration::from_secs(15);

/// The steps of a pod's start. After the given number of milliseconds, either its object is written with the given
/// size, or an event is reported. The scheduler binds the pod, and then the kubelet reports its progress.
const POD_START: [(u64, Option<usize>); 8] = [
    (50, Some(2150)),
    (60, None),
    (500, Some(2800)),
    (1500, None),
    (1550, None),
    (1600, None),
    (1700, Some(3300)),
    (2500, Some(3500)),
];
/// How long a pod takes to terminate, and the size of its object meanwhile.
const POD_END: (Duration, usize) = (Duration::from_secs(1), 3550);

/// All API servers during one step.
pub(crate) struct ControlPlane {
    servers: Vec<ApiServer>,
    objects: Rc<RefCell<Objects>>,
    values: RefCell<Values>,
    measured: RefCell<Measurement>,
    start: Instant,
    /// The time after the start at which no more actions begin.
    end: Cell<Duration>,
    /// The lists, reads and compactions in progress.
    others: Cell<usize>,
}

impl ControlPlane {
    /// Starts an API server with an up-to-date watch cache for each of `endpoints`.
    pub(crate) async fn start(
        endpoints: &[String],
        objects: &Rc<RefCell<Objects>>,
        load: &Load,
        limit: Duration,
    ) -> Result<Rc<Self>, Failure> {
        let (mut servers, mut streams) = (Vec::new(), Vec::new());
        let revision = Connection::open(&endpoints[0]).await?.revision().await?;
        for endpoint in endpoints {
            let (server, watches) = ApiServer::start(endpoint, revision + 1).await?;
            streams.extend(watches.into_iter().map(|(kind, stream)| (servers.len(), kind, stream)));
            servers.push(server);
        }
        let this = Rc::new(Self {
            measured: RefCell::new(Measurement::new(limit, servers.len(), revision)),
            servers,
            objects: Rc::clone(objects),
            values: RefCell::new(Values::new(Kind::BYTES_MAX)),
            start: Instant::now(),
            end: Cell::new(load.time),
            others: Cell::new(0),
        });
        for (server, kind, stream) in streams {
            spawn_local(Rc::clone(&this).follow(server, kind, stream));
        }
        Ok(this)
    }

    /// Performs the scheduled actions until the time is over, or until it is certain that the servers do not keep up.
    pub(crate) async fn run(self: &Rc<Self>, load: &Load, progress: &Progress) {
        let mut schedule = Schedule::new(load, Kind::ALL.len() as u64);
        let (mut look, mut is_hopeless) = (LOOK, false);
        while let Some(due) = schedule.next_due().filter(|due| *due < self.end.get()) {
            if due.min(look) > self.now() {
                sleep_until(self.start + due.min(look)).await;
            } else {
                // Yield, so that responses and events are processed too.
                yield_now().await;
            }
            let now = self.now();
            while let Some((due, action)) = schedule.take(now) {
                self.measured.borrow_mut().late.record(now - due);
                spawn_local(Rc::clone(self).act(action, due));
            }
            if now >= look {
                look = now + LOOK;
                is_hopeless = self.look(load, now, progress);
            }
        }
        self.end.set(self.now());
        let rest = self.now() + REST;
        let is_done = || self.measured.borrow().is_complete() && (is_hopeless || self.others.get() == 0);
        while self.now() < rest && !is_done() {
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// Returns the measurements.
    pub(crate) fn measurement(&self) -> Measurement {
        let mut measured = self.measured.borrow().clone();
        measured.end(self.now());
        measured
    }

    fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// Updates the progress display. Returns whether the trial can no longer succeed and must end.
    fn look(&self, load: &Load, now: Duration, progress: &Progress) -> bool {
        let measured = self.measured.borrow();
        let (writes, behind) = (ms(measured.writes.percentile(99)), ms(measured.behind.longest()));
        progress.set(now.min(load.time).as_secs());
        progress.say(format!("at {} nodes: 99 % of writes in {writes}, watches {behind} behind", load.nodes));
        let is_hopeless = measured.is_hopeless(load.writes(), now);
        if is_hopeless {
            self.end.set(now);
        }
        is_hopeless
    }

    async fn act(self: Rc<Self>, action: Action, due: Duration) {
        match action {
            Action::RenewLease(node) => self.update_node(Kind::Lease, node, due).await,
            Action::UpdateNode(node) => self.update_node(Kind::Node, node, due).await,
            Action::CreatePod => self.create_pod(due).await,
            Action::DeletePod => self.delete_pod(due).await,
            Action::List(number) => self.other(self.list(number, due)).await,
            Action::Read(number) => self.other(self.read(number, due)).await,
            Action::Compact => self.other(self.compact()).await,
        }
    }

    /// Performs an action other than writing an object.
    async fn other(&self, call: impl Future<Output = Result<(), Status>>) {
        self.others.update(|others| others + 1);
        if let Err(status) = call.await {
            self.measured.borrow_mut().failed(&status);
        }
        self.others.update(|others| others - 1);
    }

    /// Writes a node's lease or its status.
    async fn update_node(&self, kind: Kind, node: u32, due: Duration) {
        let revision = self.objects.borrow_mut().of_nodes(kind)[node as usize];
        let value = Some(self.values.borrow_mut().fresh(kind));
        if let Some(revision) = self.write(Write { kind, number: node, value, revision }, due).await {
            self.objects.borrow_mut().of_nodes(kind)[node as usize] = revision;
        }
    }

    /// Creates and starts a pod.
    async fn create_pod(&self, due: Duration) {
        let number = self.objects.borrow_mut().next_pod();
        let value = Some(self.values.borrow_mut().fresh(Kind::Pod));
        let Some(mut revision) = self.write(Write { kind: Kind::Pod, number, value, revision: 0 }, due).await else {
            return;
        };
        for (after, bytes) in POD_START {
            let due = (due + Duration::from_millis(after)).max(self.now());
            if due >= self.end.get() {
                break;
            }
            sleep_until(self.start + due).await;
            match bytes {
                Some(bytes) => match self.update_pod(Pod { number, revision }, bytes, due).await {
                    Some(changed) => revision = changed,
                    None => return,
                },
                None => self.report_event(due).await,
            }
        }
        self.objects.borrow_mut().pods.push_back(Pod { number, revision });
    }

    /// Terminates the oldest pod.
    async fn delete_pod(&self, due: Duration) {
        let Some(Pod { number, revision }) = self.objects.borrow_mut().pods.pop_front() else { return };
        let (time, bytes) = POD_END;
        let Some(revision) = self.update_pod(Pod { number, revision }, bytes, due).await else { return };
        self.report_event(due.max(self.now())).await;
        let due = (due + time).max(self.now());
        sleep_until(self.start + due).await;
        self.write(Write { kind: Kind::Pod, number, value: None, revision }, due).await;
    }

    async fn update_pod(&self, Pod { number, revision }: Pod, bytes: usize, due: Duration) -> Option<i64> {
        let value = Some(self.values.borrow_mut().take(bytes));
        self.write(Write { kind: Kind::Pod, number, value, revision }, due).await
    }

    async fn report_event(&self, due: Duration) {
        let number = self.objects.borrow_mut().next_event();
        let value = Some(self.values.borrow_mut().fresh(Kind::Event));
        self.write(Write { kind: Kind::Event, number, value, revision: 0 }, due).await;
    }

    /// Writes an object, always through the same API server. Returns its mod revision unless the write failed.
    async fn write(&self, write: Write, due: Duration) -> Option<i64> {
        let (kind, server) = (write.kind, write.number as usize % self.servers.len());
        let ticket = self.measured.borrow_mut().begin(due);
        let outcome = self.servers[server].write(write).await;
        self.measured.borrow_mut().finish(ticket, kind, &outcome, self.now());
        outcome.ok().map(|(revision, _)| revision)
    }

    /// Returns the API server that handles `number`.
    fn turn(&self, number: u64) -> (&ApiServer, Kind) {
        let (kinds, number) = (Kind::ALL.len(), usize::try_from(number).expect("memory ends before"));
        (&self.servers[number / kinds % self.servers.len()], Kind::ALL[number % kinds])
    }

    async fn list(&self, number: u64, due: Duration) -> Result<(), Status> {
        let (server, kind) = self.turn(number);
        let listed = server.list(kind).await?;
        self.measured.borrow_mut().listed(kind, listed, self.now() - due);
        Ok(())
    }

    async fn read(&self, number: u64, due: Duration) -> Result<(), Status> {
        let (server, kind) = self.turn(number);
        server.read(kind).await?;
        self.measured.borrow_mut().reads.record(self.now() - due);
        Ok(())
    }

    /// Compacts up to the revision that was the newest at the previous compaction.
    async fn compact(&self) -> Result<(), Status> {
        let compaction = self.objects.borrow().compaction;
        let compaction = self.servers[0].compact(compaction).await?;
        self.objects.borrow_mut().compaction = compaction;
        self.measured.borrow_mut().compactions += 1;
        Ok(())
    }

    /// Processes the responses of a watch.
    async fn follow(self: Rc<Self>, server: usize, kind: Kind, mut stream: Responses<WatchResponse>) {
        loop {
            let response = stream.message().await;
            let (now, mut measured) = (self.now(), self.measured.borrow_mut());
            let response = match response {
                Ok(Some(response)) if !response.canceled => response,
                Ok(ended) => {
                    let reason = ended.map_or_else(String::new, |response| response.cancel_reason);
                    return measured.fault(format!("a watch of {} ended: {reason}", kind.place()));
                }
                Err(status) => return measured.failed(&status),
            };
            // A response without events is a bookmark.
            let mut revision = response.header.unwrap_or_default().revision;
            for event in &response.events {
                let Some(object) = &event.kv else { continue };
                revision = object.mod_revision;
                let is_deleted = event.r#type() == EventType::Delete;
                if event.prev_kv.is_none() && (is_deleted || object.version > 1) {
                    measured.fault(format!("a watch of {} lacks the value before revision {revision}", kind.place()));
                }
                // The expiry of an event has no matching write.
                if !(is_deleted && kind == Kind::Event) {
                    measured.brought(kind, server, revision, now);
                }
            }
            measured.bookmark(kind, server, revision);
            self.servers[server].cached(kind, revision);
        }
    }
}
