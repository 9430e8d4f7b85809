//! Drives a unary call from its request to its reply, within the member's [`Resources`](super::Resources).
//!
//! The connection's task does only bounded work that cannot touch the disk. All other work runs on the thread pool.

use std::any::Any;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_api::etcdserverpb::StatusRequest;
use quorate_core::command::Command;
use quorate_core::error::Error;
use quorate_core::operation::Operation;
use quorate_core::replica::io::{Request, Response};
use quorate_core::rows::Rows;
use quorate_member::budget::{Admission, Builder, Built, Charge, Client, Cost, Place, Progress, Refused, Unpaid};
use quorate_member::lifecycle::admission_timeout;
use quorate_member::rpc::Rpc;
use quorate_member::service::call::MethodCall;
use quorate_member::service::io::{Event, Step};
use quorate_member::service::subject::Subject;
use quorate_member::service::{Method, ServerState, write_reply_too_large};
use quorate_member::signals::apply_signals;
use quorate_member::status::{Code, Status};
use quorate_storage::parallel::{LongRead, Readers};

use super::any_call::AnyCall;
use super::format::{Encoded, Format};
use super::message::Reply;
use super::resources::RunToEnd;
use super::timed::Timed;
use super::{Caller, GaugeGuard, Server, describe, method_index};
use crate::telemetry::activity::record::{Record, Verdict};
use crate::telemetry::activity::traffic::cut;
use quorate_system::priority;

/// A decoded request.
pub(super) struct Incoming {
    /// The method's index in [`METHODS`](super::METHODS).
    pub(super) method: usize,
    pub(super) subject: Subject,
    /// The description for the audit log and for `top`, if either is in use.
    pub(super) record: Option<Box<Record>>,
    pub(super) call: Box<dyn AnyCall>,
    /// The size of the request message.
    pub(super) bytes: usize,
    /// The charge of a large request.
    pub(super) charge: Option<Charge>,
}

/// The properties of a call that affect how its steps run.
struct Traits {
    /// The index of the method in [`super::METHODS`].
    method: usize,
    /// The size of the request message.
    bytes: usize,
    /// See [`Server::is_heavy`].
    is_heavy: bool,
    /// False for an internal call, such as one step of a lock, whose earlier steps may have taken effect.
    is_from_client: bool,
}

/// The result of a call.
pub(super) enum Answer {
    /// The reply for a caller in this process.
    Message(Box<dyn Reply>),
    /// The reply for a client: its first pieces if it is large, and the rest.
    Encoded(Vec<Bytes>, Encoded),
}

type ReplyProgress = Progress<Box<dyn Reply>, Box<dyn AnyCall>>;

/// How far one attempt to answer has come.
enum Attempted {
    Answered(Answer),
    Pending(ReplyProgress),
}

impl Server {
    /// Handles a unary call from `caller`.
    ///
    /// # Errors
    /// Returns the status that etcd would return.
    pub async fn call<M: Method>(&self, caller: &Caller, request: M) -> Result<M::Reply, Status> {
        let (method, subject, bytes) = (const { method_index(M::PATH) }, request.subject(), request.encoded_len());
        // A caller without an address is the member itself, such as its health check.
        let is_recorded = self.activity.is_observed() && caller.address().is_some();
        let record = is_recorded.then(|| Rpc::at(M::PATH)).flatten().map(|rpc| describe::request(rpc, &request));
        let call = MethodCall::new(request, caller.is_anonymous());
        let call = Box::new(call.with_learner_serving_all(self.migration.flags.learner_serves_all));
        let incoming = Incoming { method, subject, record, call, bytes, charge: None };
        let Answer::Message(reply) = self.answer(caller, incoming, None).await? else { unreachable!("no format") };
        let reply: Box<dyn Any> = reply;
        Ok(*reply.downcast().expect("a method has one type of replies"))
    }

    /// Handles and measures a unary call. The reply is encoded if there is a `format`.
    pub(super) async fn answer(
        &self,
        caller: &Caller,
        incoming: Incoming,
        format: Option<&Format>,
    ) -> Result<Answer, Status> {
        let Incoming { method, subject, record, call, bytes, charge } = incoming;
        // Quorate's clients send their probes without a token, which would fill the audit log with denials.
        let mut recording = record.filter(|record| !record.is_probe || caller.has_token()).map(|mut record| {
            record.received_bytes = bytes;
            self.recording(caller, record)
        });
        let mut timed = Timed::start(&self.metrics, &self.slow, method, subject, caller);
        let is_counted = recording.is_some() && self.activity.samples.is_counting();
        let mut server_time = Duration::ZERO;
        let result = {
            let mut steps = pin!(async {
                let is_heavy = self.is_heavy(method, bytes);
                let record = recording.as_mut().map(|recording| &mut *recording.record);
                let traits = Traits { bytes, method, is_heavy, is_from_client: format.is_some() };
                let call = self.run(caller, call, traits, &mut timed, record).await?;
                let place = if is_heavy { Place::Blocking } else { Place::Inline };
                self.reply(caller, timed.key(), call, place, format, charge).await
            });
            // Only the polls are timed, so a call that waits behind another client's work gets none of that time.
            poll_fn(|context| {
                let began = is_counted.then(Instant::now);
                let polled = steps.as_mut().poll(context);
                if let Some(began) = began {
                    server_time += began.elapsed();
                }
                polled
            })
            .await
        };
        timed.finish(&result);
        if let Some(recording) = &mut recording {
            recording.record.server_time += server_time;
            match &result {
                Ok(Answer::Message(reply)) => recording.record.succeeded(reply.encoded_len()),
                Ok(Answer::Encoded(_, encoded)) => recording.record.succeeded(encoded.length),
                Err(status) => recording.record.failed(status),
            }
        }
        result
    }

    /// Returns whether decoding and checking a request of `bytes` takes too long for a network thread. A put's value is
    /// neither copied nor read. The permission check of `LeaseLeases` visits every lease.
    pub(super) fn is_heavy(&self, method: usize, bytes: usize) -> bool {
        use quorate_api::etcdserverpb::{LeaseLeasesRequest, PutRequest};
        let is_large = bytes as u64 > self.resources.budget.limits().small_bytes;
        (is_large && method != const { method_index(PutRequest::PATH) })
            || method == const { method_index(LeaseLeasesRequest::PATH) }
    }

    /// Returns whether a call of `method` must wait, because the member has unloaded its index.
    fn waits_for_index(&self, method: usize, caller: &Caller) -> bool {
        if !self.member.is_unloaded() || method == const { method_index(StatusRequest::PATH) } {
            return false;
        }
        let snapshot = self.snapshot();
        let author = || self.author(caller, &snapshot);
        quorate_member::service::waits_for_index(super::METHODS[method].0, &snapshot.published.view, &author)
    }

    /// Returns the client that is charged for the calls of `caller`.
    pub(super) fn client<'a>(&'a self, caller: &'a Caller) -> &'a Client {
        caller.client().unwrap_or(&self.resources.own_client)
    }

    /// Runs `work` on the thread pool, in a turn of `caller`. Any job can time out, because a hung disk may block all threads.
    pub(crate) async fn offload<T: Send + 'static>(
        &self,
        caller: &Caller,
        cost: Cost,
        work: impl FnOnce(&Self, &Caller) -> T + Send + 'static,
    ) -> Result<T, Status> {
        self.offload_for(caller, &[], cost, work).await
    }

    /// Runs `work` as [`Server::offload`] does. `top` counts its time for the prefix of `key`.
    pub(super) async fn offload_for<T: Send + 'static>(
        &self,
        caller: &Caller,
        key: &[u8],
        cost: Cost,
        work: impl FnOnce(&Self, &Caller) -> T + Send + 'static,
    ) -> Result<T, Status> {
        // A caller without an address is the member itself.
        let is_counted = self.activity.samples.is_counting() && caller.address().is_some();
        let counted_key = is_counted.then(|| cut(key).to_vec());
        let (server, owned): (Arc<Self>, _) = (self.this.upgrade().expect("it is borrowed"), caller.clone());
        let timed_work = move || {
            let Some(key) = counted_key else { return work(&server, &owned) };
            let began = Instant::now();
            let result = work(&server, &owned);
            server.activity.samples.count_job(&server.identity(&owned), &key, began.elapsed());
            result
        };
        let job = self.resources.workers.run(self.client(caller), cost, timed_work);
        Box::pin(self.member.disk_timeout().wait("the call", job)).await
    }

    /// Performs the steps of `call` up to its reply. Rare steps are boxed to keep the future of every call small.
    async fn run(
        &self,
        caller: &Caller,
        mut call: Box<dyn AnyCall>,
        Traits { bytes, method, is_heavy, is_from_client }: Traits,
        timed: &mut Timed<'_>,
        mut record: Option<&mut Record>,
    ) -> Result<Box<dyn AnyCall>, Status> {
        let (mut event, mut turn) = (Event::Received, None);
        loop {
            if self.waits_for_index(method, caller) {
                self.member.loaded().await;
            }
            // Each step takes a new snapshot, because an earlier one may lack the state that consensus has confirmed.
            let advance = move |server: &Self, caller: &Caller| {
                let snapshot = server.snapshot();
                call.advance(event, &snapshot.state(), &|| server.author(caller, &snapshot)).map(|step| (step, call))
            };
            let step;
            (step, call) = if is_heavy {
                self.offload_for(caller, timed.key(), Cost::Short, advance).await?
            } else {
                advance(self, caller)
            }?;
            let is_write = matches!(&step, Step::Request(request) if is_put_or_txn(request));
            // Any other step could keep the turn for long.
            let own_turn = turn.take().filter(|_| is_write);
            event = match step {
                Step::Request(request) if is_write && own_turn.is_none() && self.has_prefix_quotas() => {
                    turn = Some(Box::pin(self.await_turn(caller, bytes)).await?);
                    Event::Delayed(Box::new(request))
                }
                Step::Request(request) => {
                    if is_from_client && !matches!(request, Request::TryReadIndex) {
                        self.catch_up.gate().check_in_service()?;
                    }
                    timed.asks(&request);
                    record.iter_mut().for_each(|record| record.asks(&request));
                    #[deny(clippy::wildcard_enum_match_arm)]
                    let answer = match request {
                        Request::Command(Operation::V3(Command::LeaseGrant(_)))
                        | Request::CommandBy(_, Operation::V3(Command::LeaseGrant(_))) => {
                            Box::pin(self.grant(caller, request, bytes)).await
                        }
                        Request::Command(_) | Request::CommandBy(..) => match own_turn {
                            Some(charge) => Box::pin(self.submit(request, charge)).await,
                            None => self.propose(caller, request, bytes).await,
                        },
                        Request::ReadIndex
                        | Request::TryReadIndex
                        | Request::KeepAlive(_)
                        | Request::TimeToLive(_)
                        | Request::Transfer(_) => self.request(request).await,
                        other => unreachable!("the server has no route for {other:?}"),
                    };
                    timed.answered();
                    record.iter_mut().for_each(|record| record.answered(&answer));
                    Event::Answered(answer)
                }
                Step::HashPassword => Event::Hashed(Box::pin(self.authenticator.hash(call.password())).await?),
                Step::Authenticate { user, hash, revision } => {
                    let token =
                        Box::pin(self.authenticator.authenticate(&user, call.password(), hash, revision)).await?;
                    Event::Authenticated(token)
                }
                Step::AwaitCompaction(revision) => {
                    Box::pin(self.member.disk_timeout().wait("the compaction", self.member.compacted(revision)))
                        .await?;
                    Event::Done
                }
                Step::Defragment => {
                    record.iter_mut().for_each(|record| record.result = Verdict::Unknown);
                    Box::pin(self.defragment()).await?;
                    Event::Done
                }
                Step::Reply => return Ok(call),
            };
        }
    }

    /// Builds the reply of `call`, starting at `place`. Holds no snapshot while it waits.
    async fn reply(
        &self,
        caller: &Caller,
        key: &[u8],
        call: Box<dyn AnyCall>,
        place: Place,
        format: Option<&Format>,
        request_charge: Option<Charge>,
    ) -> Result<Answer, Status> {
        match place {
            Place::Inline => match self.attempt(caller, call, place, None, format, None)? {
                Attempted::Answered(answer) => Ok(answer),
                Attempted::Pending(progress) => {
                    Box::pin(self.resume(caller, key, progress, format, request_charge)).await
                }
            },
            Place::Blocking => {
                Box::pin(self.resume(caller, key, Progress::WouldBlock(call), format, request_charge)).await
            }
        }
    }

    /// Continues with a reply that could not be finished on the network thread.
    async fn resume(
        &self,
        caller: &Caller,
        key: &[u8],
        mut progress: ReplyProgress,
        format: Option<&Format>,
        mut request_charge: Option<Charge>,
    ) -> Result<Answer, Status> {
        let built = loop {
            let (call, charge) = match progress {
                Progress::Built(built) => break built,
                Progress::Unpaid(Unpaid { mut built, ticket }) => {
                    drop(request_charge);
                    built.charge = ticket.await.map_err(|Refused| write_reply_too_large())?;
                    break built;
                }
                Progress::WouldBlock(call) => (call, None),
                Progress::Wait(call, ticket) => {
                    let park = |charge| self.resources.budget.park(self.client(caller), charge);
                    request_charge = request_charge.map(park).transpose()?;
                    (call, Some(ticket.await?))
                }
            };
            let (cost, format) = (if call.is_long() { Cost::Long } else { Cost::Short }, format.cloned());
            let waiting = Arc::new(());
            let waiter = Arc::downgrade(&waiting);
            let attempt = move |server: &Self, caller: &Caller| {
                server.attempt(caller, call, Place::Blocking, charge, format.as_ref(), Some(&waiter))
            };
            self.member.loaded().await;
            let attempted = tokio::select! {
                biased;
                attempted = self.offload_for(caller, key, cost, attempt) => attempted,
                // This read would keep the index that the applier must change in place.
                () = self.member.stays_unloaded(), if cost == Cost::Long => Err(quorate_core::error::Error::Stopped.into()),
            };
            progress = match attempted?? {
                Attempted::Answered(answer) => return Ok(answer),
                Attempted::Pending(progress) => progress,
            };
        };
        let (cost, format) = (format.and_then(|format| format.cost(built.bytes)), format.cloned());
        match cost {
            Some(cost) => self.offload_for(caller, key, cost, move |_, _| finish(built, format.as_ref())).await?,
            None => finish(built, format.as_ref()),
        }
    }

    /// Builds and encodes the reply from the current state, as far as that is possible at `place` without waiting. A
    /// hash stops early once `waiter` has no strong reference.
    fn attempt(
        &self,
        caller: &Caller,
        call: Box<dyn AnyCall>,
        place: Place,
        charge: Option<Charge>,
        format: Option<&Format>,
        waiter: Option<&Weak<()>>,
    ) -> Result<Attempted, Status> {
        let snapshot = self.snapshot();
        let (rows, readers) = (&snapshot.published.rows, Readers::new(priority::give_way_to_clients));
        let long = waiter.map(|caller| LongRead { rows, readers, caller });
        let state = ServerState { rows: long.as_ref().map_or(rows as &dyn Rows, |long| long), ..snapshot.state() };
        let mut progress =
            self.builder(caller, format.unwrap_or(&Format::Plain)).build(place, charge, call, |call, allowance| {
                if place == Place::Blocking {
                    self.make_room(allowance.bytes());
                }
                call.try_reply(&state, &|| self.author(caller, &snapshot), allowance)
            })?;
        if let Progress::Built(built) = &mut progress {
            let reply = &mut *built.reply as &mut dyn Any;
            apply_signals(reply, state.view, || self.signals(state.view));
            if let Some(status) = reply.downcast_mut() {
                self.migration.present_versions(status);
                status.errors.extend(self.obstacles.borrow().errors());
            }
        }
        let is_cheap = |bytes| format.is_none_or(|format| format.cost(bytes).is_none());
        match progress {
            Progress::Built(built) if place == Place::Blocking || is_cheap(built.bytes) => {
                finish(built, format).map(Attempted::Answered)
            }
            progress => Ok(Attempted::Pending(progress)),
        }
    }

    /// Returns the builder for unary replies to `caller`.
    pub(super) fn builder<'a>(&'a self, caller: &'a Caller, format: &Format) -> Builder<'a> {
        Builder { budget: &self.resources.budget, client: self.client(caller), copies: format.unary_copies() }
    }

    async fn defragment(&self) -> Result<(), Status> {
        let _inflight = GaugeGuard::new(&self.metrics.defrag_inflight);
        let _timer = self.metrics.defrag.start_timer();
        let result = self.member.disk_timeout().wait("the defragmentation", self.member.defragment()).await?;
        result.map_err(|error| Status::new(Code::Unknown, error.to_string()))
    }

    /// Submits a command of about `bytes` to consensus when it is the turn of `caller`.
    pub(crate) async fn propose(&self, caller: &Caller, request: Request, bytes: usize) -> Result<Response, Status> {
        let charge = self.await_turn(caller, bytes).await?;
        self.submit(request, charge).await
    }

    fn has_prefix_quotas(&self) -> bool {
        !self.member.published().view.quotas().all().is_empty()
    }

    /// Waits until `caller` may propose a command of about `bytes`.
    async fn await_turn(&self, caller: &Caller, bytes: usize) -> Result<Charge, Status> {
        Ok(match self.resources.budget.admit_proposal(self.client(caller), bytes as u64)? {
            Admission::Immediate(charge) => charge,
            Admission::Queued(ticket) => {
                let _pending = GaugeGuard::new(&self.metrics.proposals_pending);
                let limit = admission_timeout(self.settings.election_timeout);
                Box::pin(tokio::time::timeout(limit, ticket)).await.unwrap_or(Err(Refused))?
            }
        })
    }

    /// Submits a command to consensus. `charge` is its turn.
    async fn submit(&self, request: Request, charge: Charge) -> Result<Response, Status> {
        let _pending = GaugeGuard::new(&self.metrics.proposals_pending);
        let is_v2 = matches!(&request, Request::Command(Operation::V2(_)));
        let (member, id) = (self.member.clone(), self.member.next_request());
        let submitted = async move {
            let _charge = charge;
            member.submit_as(id, request).await
        };
        let answer = RunToEnd::new(submitted, || self.member.abandon(id));
        let answer = answer.await.map_err(|error| match error {
            Error::FeatureLevelTooLow if is_v2 && self.migration.follows_etcd() => {
                Status::new(Code::FailedPrecondition, crate::migration::NO_V2_WRITES)
            }
            Error::FeatureLevelTooLow if self.migration.follows_etcd() => {
                Status::new(Code::FailedPrecondition, self.migration.referral(self.member.published().view.members()))
            }
            error => error.into(),
        });
        if has_failed(&answer) {
            self.metrics.proposals_failed.inc();
        }
        answer
    }

    /// Waits until this member has all acknowledged writes, if a quorum confirms them soon.
    pub(super) async fn try_read_index(&self) {
        let _ = self.request(Request::TryReadIndex).await;
    }

    /// Submits a request to consensus without waiting for a turn, and counts failed reads in the metrics.
    pub(crate) async fn request(&self, request: Request) -> Result<Response, Status> {
        let is_read = matches!(request, Request::ReadIndex);
        let answer = self.member.submit(request).await.map_err(Status::from);
        if is_read && has_failed(&answer) {
            self.metrics.read_indexes_failed.inc();
        }
        answer
    }
}

fn is_put_or_txn(request: &Request) -> bool {
    let (Request::Command(operation) | Request::CommandBy(_, operation)) = request else { return false };
    matches!(operation, Operation::V3(Command::Put(_) | Command::Txn(_)))
}

/// Returns whether consensus has failed or timed out, as opposed to rejecting the request.
fn has_failed(answer: &Result<Response, Status>) -> bool {
    matches!(answer, Err(Status { code: Code::Unavailable | Code::Unknown, .. }))
}

fn finish(built: Built<Box<dyn Reply>>, format: Option<&Format>) -> Result<Answer, Status> {
    match format {
        Some(format) => {
            format.encode_unary(built.reply, built.charge).map(|(pieces, rest)| Answer::Encoded(pieces, rest))
        }
        None => Ok(Answer::Message(built.reply)),
    }
}
