//! A client that sends operations to the members and records every request and response.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::LeaseId;
use quorate_core::error::Error;
use quorate_core::rng::Rng;
use quorate_jepsen::history::{Op, Response};
use quorate_jepsen::wire;

use crate::record::Event;
use crate::run::auth::Session;
use crate::run::connection::{Connection, KEEP_ALIVE, Route, was_never_sent};
use crate::run::recorder::Recorder;

/// The timeout of a call, after which the client switches to another member. It is longer than an election takes.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(2);

/// The members or proxies that clients may use, with their names.
pub(crate) type Routes = Arc<Mutex<Vec<(String, Route)>>>;

/// A client that makes one call at a time.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) number: u64,
    pub(crate) rng: Rng,
    pub(crate) recorder: Arc<Recorder>,
    pub(crate) routes: Routes,
    /// `None` calls without a token.
    pub(crate) session: Option<Arc<Session>>,
    /// The average pause before each call.
    pub(crate) pause: Duration,
    /// The member or proxy in use.
    at: Option<(String, Route)>,
}

/// Why an operation has no response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Unanswered {
    Refused(Error),
    /// The operation may have taken effect.
    Unknown,
}

impl Client {
    pub(crate) fn new(number: u64, rng: Rng, recorder: Arc<Recorder>, routes: Routes) -> Self {
        Self { number, rng, recorder, routes, session: None, pause: Duration::ZERO, at: None }
    }

    /// Returns the connection in use, or a new one.
    pub(crate) fn connection(&mut self) -> Option<Connection> {
        if self.at.is_none() {
            let routes = self.routes.lock().expect("no holder panics");
            let drawn = usize::try_from(self.rng.below(routes.len().max(1) as u64)).expect("few members");
            self.at = routes.get(drawn).cloned();
        }
        self.at.as_ref().map(|(_, route)| Connection { route: route.clone(), session: self.session.clone() })
    }

    /// Returns the name of the member or proxy in use.
    pub(crate) fn server(&self) -> &str {
        self.at.as_ref().map_or("no server", |(name, _)| name)
    }

    /// Makes the next call go to a random member.
    pub(crate) fn disconnect(&mut self) {
        self.at = None;
    }

    /// Executes `op` once.
    pub(crate) async fn execute(&mut self, op: Op) -> Result<Response, Unanswered> {
        if !self.pause.is_zero() {
            tokio::time::sleep(self.pause * self.rng.below(200) as u32 / 100).await;
        }
        // Otherwise all clients would end up at the member that had no fault for longest.
        if self.rng.chance(1, 50) {
            self.disconnect();
        }
        let Some(connection) = self.connection() else {
            tokio::time::sleep(Duration::from_millis(100)).await;
            return Err(Unanswered::Unknown);
        };
        let (path, request) = (wire::path(&op), wire::encode(&op));
        let invoked = self.recorder.now();
        let operation = self.recorder.invoke(self.number, path, request.clone());
        let (event, result) = match tokio::time::timeout(TIMEOUT, connection.call(path, request)).await {
            Ok(Ok(reply)) => (Event::Answer { operation, reply: reply.clone() }, Ok(wire::decode(&op, reply))),
            Ok(Err(status)) if let Some(error) = wire::error(status.message()) => {
                (Event::Refuse { operation, message: status.message().to_owned() }, Err(Unanswered::Refused(error)))
            }
            Ok(Err(status)) if was_never_sent(&status) => (Event::Fail { operation }, Err(Unanswered::Unknown)),
            Ok(Err(_)) | Err(_) => (Event::Lose { operation }, Err(Unanswered::Unknown)),
        };
        self.recorder.end(invoked, event);
        if result.is_err() {
            self.disconnect();
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        result
    }

    /// Renews a lease. Returns whether the lease is alive, or `None` if there was no response.
    pub(crate) async fn keep_alive(&mut self, lease: LeaseId) -> Option<bool> {
        let connection = self.connection()?;
        let call =
            async { connection.stream(KEEP_ALIVE, pb::LeaseKeepAliveRequest { id: lease.0 }).await.ok()?.next().await };
        match tokio::time::timeout(TIMEOUT, call).await {
            Ok(Some(Ok(reply))) => Some(wire::message::<pb::LeaseKeepAliveResponse>(reply).ttl > 0),
            _ => {
                self.disconnect();
                None
            }
        }
    }
}
