//! A store with the server's request handlers in front of it. Each command is applied at once, without consensus.

use std::time::Duration;

use bytes::Bytes;
use quorate_core::auth::Author;
use quorate_core::command::{Command, Origin};
use quorate_core::entry::{Configuration, Entry, Payload, RecoveryState};
use quorate_core::error::Error;
use quorate_core::format::codec;
use quorate_core::operation::{Operation, OperationResult, Proposal, Provenance};
use quorate_core::parallel::Sequential;
use quorate_core::replica::io::{Request, Response};
use quorate_core::request::PutRequest;
use quorate_core::rng::Rng;
use quorate_core::rows::MemRows;
use quorate_core::store::io::Batch;
use quorate_core::store::{Allowance, Shortfall, Store};
use quorate_core::{Blob, BootId, LogIndex, NodeId, Term, raft};
use quorate_jepsen::model::Model;
use quorate_member::service::call::{Attempt, Call, MethodCall};
use quorate_member::service::io::{Event, Step};
use quorate_member::service::{MemberStatus, Method, ServerState, Settings, WallClock};
use quorate_member::status::Status;
use quorate_member::v2::{self, Body};
use quorate_member::wire::{Limits, Responder};
use serde_json::Value;

use super::store::backup;
use super::{Outcome, succeeds};
use crate::plan::addresses::CLUSTER;

/// The member's ID.
pub(super) const ID: NodeId = NodeId(1);

/// No call needs this many steps, or this many attempts to build its reply.
const STEPS_MAX: usize = 16;

pub(crate) struct Standalone {
    pub(super) store: Store,
    pub(super) rows: MemRows,
    pub(super) settings: Settings,
    pub(super) status: MemberStatus,
    /// The keys and leases that the store must have.
    pub(super) model: Model,
    /// The caller of v3 requests.
    pub(super) author: Author,
    /// The memory that the first attempt to build a reply may use.
    pub(super) first_allowance: u64,
    /// How the last reply was built.
    pub(super) built: Built,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Built {
    pub(super) allowed: u64,
    pub(super) used: u64,
    /// The reply was built on a thread that must not block.
    pub(super) is_inline: bool,
}

/// A reply of the v2 API with its whole body.
#[derive(Debug)]
pub(super) struct Page {
    pub(super) reply: v2::Reply,
    pub(super) text: String,
    /// The page of statistics that the server would build.
    pub(super) report: Option<v2::Report>,
}

impl Page {
    /// Returns the body as JSON, or null if it is not JSON.
    pub(super) fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_default()
    }
}

impl Standalone {
    /// Returns a leader with an empty store, and without a quota.
    pub(super) fn new() -> Self {
        let settings = Settings {
            responder: Responder { cluster: CLUSTER, member: ID },
            limits: Limits::default(),
            quota_bytes: None,
            election_timeout: Duration::from_secs(1),
            initial_cluster: Vec::new(),
            strict_reconfig_check: false,
            learners_max: 1,
            wall_clock: WallClock::Simulated(1),
        };
        let raft = raft::Status {
            term: Term(2),
            role: raft::Role::Leader,
            leader: Some(ID),
            recovery_state: RecoveryState::Normal,
            commit: LogIndex(7),
            last: LogIndex(8),
            config: Configuration::default(),
        };
        let status = MemberStatus { raft, applied: LogIndex(0), disk_bytes: 0, is_diverged: false };
        let (rows, model, author, built) = Default::default();
        let store = Store::load(ID, &rows).expect("an empty backend is valid");
        Self { store, rows, settings, status, model, author, first_allowance: 0, built }
    }

    /// Restarts the store on `rows`.
    pub(super) fn load(&mut self, rows: &MemRows) -> Outcome {
        (self.store, self.rows) = (succeeds("loading the rows", Store::load(ID, rows))?, rows.clone());
        Ok(())
    }

    /// Replaces the store by its restored backup.
    pub(super) fn restore(&mut self, rng: &mut Rng) -> Outcome {
        (self.store, self.rows) = backup::round_trip(&self.store.view(), &self.rows, &self.model, rng)?;
        Ok(())
    }

    pub(super) fn with_state<T>(&self, read: impl FnOnce(&ServerState<'_>) -> T) -> T {
        read(&ServerState {
            settings: &self.settings,
            status: &self.status,
            view: &self.store.view(),
            rows: &self.rows,
        })
    }

    /// Applies an operation to the store alone.
    pub(super) fn apply(&mut self, author: Author, operation: impl Into<Operation>) -> Result<OperationResult, Error> {
        let mut batch = self.execute(&self.proposals(&author, [operation]));
        batch.applied.results.pop().expect("a member gets the result of its own proposal").1
    }

    /// Returns this member's next proposals.
    pub(super) fn proposals(
        &self,
        author: &Author,
        operations: impl IntoIterator<Item: Into<Operation>>,
    ) -> Vec<Proposal> {
        let own = |sequence| Provenance::Quorate(Origin { member: ID, boot_id: BootId(1), sequence });
        let numbered = (self.store.applied().0.next().0..).zip(operations);
        numbered.map(|(sequence, operation)| Proposal::new(own(sequence), operation, author.clone())).collect()
    }

    /// Returns the next entries of the log.
    pub(super) fn entries(&self, proposals: &[Proposal]) -> Vec<Entry> {
        let payloads = proposals.iter().map(|proposal| Payload::Command(codec::encode(proposal)));
        let numbered = (self.store.applied().0.next().0..).zip(payloads);
        numbered.map(|(index, payload)| Entry { term: Term(1), index: LogIndex(index), payload }).collect()
    }

    /// Applies proposals to the store in one batch.
    pub(super) fn execute(&mut self, proposals: &[Proposal]) -> Batch {
        let batch = self.store.execute(&self.entries(proposals), &self.rows);
        self.rows.write(&batch.writes);
        if batch.applied.is_restored {
            self.store.reload(&self.rows, &Sequential).expect("the stage was checked");
        }
        self.status.applied = batch.applied.index;
        batch
    }

    /// Applies a command that must succeed to the store and to the model.
    pub(super) fn prepare(&mut self, command: Command) -> Outcome {
        succeeds("a command on the model", self.model.apply(&command))?;
        succeeds("a valid command", self.apply(Author::Member, command)).map(drop)
    }

    pub(super) fn answer(&mut self, request: Request) -> Result<Response, Status> {
        Ok(match request {
            Request::Command(operation) => Response::Outcome(self.apply(Author::Nobody, operation)?),
            Request::CommandBy(author, operation) => Response::Outcome(self.apply(author, operation)?),
            Request::ReadIndex | Request::TryReadIndex => Response::Readable,
            Request::TimeToLive(id) => {
                Response::TimeToLive(self.store.view().lease(id).map(|(it, _)| (it.lease.ttl, it.lease.ttl)))
            }
            other => unreachable!("no test needs {other:?}"),
        })
    }

    /// Performs a v3 call. As in the server, the reply is first tried inline, and then with the memory that it asks for.
    pub(super) fn call<M: Method>(&mut self, request: M) -> Result<M::Reply, Status> {
        let author = self.author.clone();
        let (mut call, mut event) = (MethodCall::new(request, author == Author::Nobody), Event::Received);
        let author = || Ok(author.clone());
        for _ in 0..STEPS_MAX {
            event = match self.with_state(|state| call.advance(event, state, &author))? {
                Step::Request(request) => Event::Answered(self.answer(request)),
                Step::Reply => break,
                other => unreachable!("no test needs {other:?}"),
            };
        }
        let (mut allowed, mut is_inline) = (self.first_allowance, true);
        for _ in 0..STEPS_MAX {
            let mut allowance = if is_inline { Allowance::inline(allowed) } else { Allowance::new(allowed) };
            (call, allowed) = match self.with_state(|state| call.try_reply(state, &author, &mut allowance))? {
                Attempt::Built(reply) => {
                    self.built = Built { allowed, used: allowance.used(), is_inline };
                    return Ok(reply);
                }
                Attempt::Short(Shortfall::Bytes(needed), call) if !is_inline => (call, needed),
                Attempt::Short(_, call) => (call, allowed),
            };
            is_inline = false;
        }
        panic!("the reply to {} is not built with the memory that it asks for", M::PATH)
    }

    /// Performs a v2 call. The body of a watch is left unread, and a report has no body.
    pub(super) fn call_v2(&mut self, request: v2::Request) -> Page {
        use v2::io::{Event, Step};
        let (mut call, mut event) = (v2::Call::new(request, &self.settings.limits), Event::Received);
        for _ in 0..STEPS_MAX {
            event = match self.with_state(|state| call.advance(event, state)) {
                Step::Request(request) => Event::Answered(self.answer(request)),
                Step::CheckPassword { password, hash } => Event::PasswordChecked(hash == hash_of(&password)),
                Step::HashPassword(password) => Event::Hashed(Ok(hash_of(&password))),
                Step::Report(report) => {
                    return Page {
                        reply: v2::Reply::json(200, String::new()),
                        text: String::new(),
                        report: Some(report),
                    };
                }
                Step::Reply(reply) => {
                    let text = match reply.body.clone() {
                        Body::Text(text) => text,
                        Body::Listing(listing) => listing.collect(),
                        Body::Watch(_) => String::new(),
                    };
                    return Page { reply, text, report: None };
                }
            };
        }
        panic!("a v2 call does not end: {call:?}")
    }
}

/// Returns a stand-in for the bcrypt hash of `password`, with the prefix that etcd writes.
pub(super) fn hash_of(password: &str) -> String {
    format!("$2a${password}")
}

/// Returns a v2 request without credentials. `target` is the path with the query.
pub(super) fn http(method: &str, target: &str, body: impl Into<Bytes>) -> v2::Request {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let format = if path.starts_with("/v2/keys") { "x-www-form-urlencoded" } else { "JSON; charset=utf-8" };
    let (method, path, query, content_type) =
        (method.into(), path.into(), query.into(), format!("application/{format}"));
    v2::Request { method, path, query, content_type, body: body.into(), ..Default::default() }
}

pub(super) fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> PutRequest {
    PutRequest::new(Blob::copy(key.as_ref()), Blob::copy(value.as_ref()))
}
