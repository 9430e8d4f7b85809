//! `/health`, `/livez` and `/readyz`. They present the member's [`Signals`], and the result of a test read.

use std::fmt::Write as _;
use std::sync::Arc;

use axum::Router;
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use quorate_api::etcdserverpb as pb;
use quorate_core::error::Error;
use quorate_core::replica::io::Request::ReadIndex;
use quorate_core::store::View;
use quorate_member::service::check_not_diverged;
use quorate_member::signals::{Absence, Signals, stall_text};

use super::{metrics, query};
use crate::grpc::{Caller, Server};
use crate::listener::PLAIN;
use crate::listener::fallback::{get, plain_text};

/// Adds the health checks to `router`.
pub(super) fn routes(mut router: Router, server: &Arc<Server>) -> Router {
    let it = Arc::clone(server);
    router = router.route("/health", get(move |uri: Uri| async move { page(&it, &uri).await }));
    for (page, checks) in [("livez", LIVE), ("readyz", READY)] {
        let it = Arc::clone(server);
        let all = move |uri: Uri| async move { run_checks(&it, page, checks, &uri).await };
        router = router.route(&format!("/{page}"), get(all));
        for check in checks {
            metrics::count_checks(server, page, check.name());
            let it = Arc::clone(server);
            let one = move |uri: Uri| async move { run_checks(&it, page, &[*check], &uri).await };
            router = router.route(&format!("/{page}/{}", check.name()), get(one));
        }
    }
    router
}

/// Why a health check failed.
#[derive(Debug, thiserror::Error)]
enum Unhealthy {
    #[error("{0}")]
    AwaitingMembers(String),
    #[error("the member is out of service: {0}")]
    OutOfService(String),
    #[error("the member is starting")]
    Starting,
    #[error("the member is stopping")]
    Stopping,
    #[error("{}", .0.message)]
    Read(quorate_member::status::Status),
    #[error("alarm activated: CORRUPT")]
    Corrupt,
    #[error("not supported for learner")]
    Learner,
}

impl Server {
    /// Returns the obstacles that keep this member from serving, if there are any.
    pub(crate) fn why_out_of_service(&self) -> Option<String> {
        let gate = self.catch_up.gate();
        let stall = gate.stall().map(|stage| stall_text(stage).to_owned());
        let errors = self.obstacles.borrow().errors().chain(stall).reduce(|all, next| format!("{all}; {next}"));
        errors.filter(|_| !gate.is_healthy())
    }

    fn current_signals(&self) -> Signals {
        self.signals(&self.member.published().view)
    }

    async fn test_liveness(&self) -> Result<(), Unhealthy> {
        if self.current_signals().reads_for_liveness { self.test_read(true).await } else { Ok(()) }
    }

    /// Reads one key as a health check. Unless `serializable` is set, this requires a quorum.
    async fn test_read(&self, serializable: bool) -> Result<(), Unhealthy> {
        if !serializable {
            if let Some(reason) = self.awaited_members() {
                return Err(Unhealthy::AwaitingMembers(reason));
            }
            if let Some(reason) = self.why_out_of_service() {
                return Err(Unhealthy::OutOfService(reason));
            }
            match self.current_signals().absence {
                None => {}
                Some(Absence::Starting) => return Err(Unhealthy::Starting),
                Some(Absence::Diverged) => return Err(Unhealthy::Read(Error::Stopped.into())),
                Some(Absence::AwaitingRestore) => return Err(Unhealthy::Read(Error::AwaitsRestore.into())),
                Some(Absence::PausedForRestore) => return Err(Unhealthy::Read(Error::PausedForRestore.into())),
                Some(_) => return Err(Unhealthy::Stopping),
            }
            // Request the read index separately, because a learner is healthy although it rejects linearizable reads.
            // (etcd)
            self.request(ReadIndex).await.map_err(Unhealthy::Read)?;
        }
        // The anonymous read would be denied, and a denial needs a read index. Liveness must not depend on a quorum.
        // Nor may it wait while a large snapshot is loaded.
        let skips_read = |view: &View| view.auth().is_enabled() || view.is_unloaded() || view.restore().is_paused();
        if skips_read(&self.member.published().view) {
            return check_not_diverged(&self.member.status()).map_err(|error| Unhealthy::Read(error.into()));
        }
        // Counting needs only the index, so a slow disk does not fail the check even if the key exists.
        let range =
            pb::RangeRequest { key: "health".into(), count_only: true, serializable: true, ..Default::default() };
        match self.call(&Caller::default(), range).await {
            Ok(_) => Ok(()),
            // The read failed only because authentication has just been enabled, so the member is healthy. (etcd)
            Err(status) if status == Error::UserEmpty.into() => Ok(()),
            Err(status) => Err(Unhealthy::Read(status)),
        }
    }
}

/// Serves `/health`.
pub(super) async fn page(server: &Server, uri: &Uri) -> Response {
    let serializable = query(uri).any(|(name, value)| name == "serializable" && value == "true");
    let excluded: Vec<&str> = query(uri).filter(|(name, _)| *name == "exclude").map(|(_, value)| value).collect();
    let alarm = {
        let signals = server.current_signals();
        let alarms = if serializable { signals.stopping_alarms } else { signals.own_alarms };
        alarms.iter().map(|alarm| alarm.as_str_name()).find(|it| !excluded.contains(it))
    };
    let reason = if let Some(alarm) = alarm {
        Some(format!("ALARM {alarm}"))
    } else if !serializable && server.member.status().raft.leader.is_none() {
        let why = server.awaited_members().or_else(|| server.why_out_of_service());
        Some(why.map_or("RAFT NO LEADER".into(), |why| format!("RAFT NO LEADER: {why}")))
    } else {
        let result = if serializable { server.test_liveness().await } else { server.test_read(false).await };
        result.err().map(|error| format!("RANGE ERROR:{error}"))
    };
    let content_type = [(header::CONTENT_TYPE, PLAIN)];
    match reason {
        None => {
            server.metrics.health_success.inc();
            (content_type, r#"{"health":"true","reason":""}"#).into_response()
        }
        Some(reason) => {
            server.metrics.health_failures.inc();
            let body = format!("{{\"health\":\"false\",\"reason\":{}}}\n", serde_json::Value::from(reason));
            (StatusCode::SERVICE_UNAVAILABLE, content_type, body).into_response()
        }
    }
}

/// A check of /livez or /readyz.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Check {
    /// The serializable read of `/livez`.
    Liveness,
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

const LIVE: &[Check] = &[Check::Liveness];
const READY: &[Check] = &[Check::DataCorruption, Check::SerializableRead, Check::LinearizableRead, Check::NonLearner];

impl Check {
    fn name(self) -> &'static str {
        match self {
            Self::DataCorruption => "data_corruption",
            Self::Liveness | Self::SerializableRead => "serializable_read",
            Self::LinearizableRead => "linearizable_read",
            Self::NonLearner => "non_learner",
        }
    }

    async fn run(self, server: &Server) -> Result<(), Unhealthy> {
        match self {
            Self::DataCorruption => {
                let alarms = server.current_signals().own_alarms;
                if alarms.contains(&pb::AlarmType::Corrupt) { Err(Unhealthy::Corrupt) } else { Ok(()) }
            }
            Self::Liveness => server.test_liveness().await,
            Self::SerializableRead => server.test_read(true).await,
            Self::LinearizableRead => server.test_read(false).await,
            Self::NonLearner if server.snapshot().state().is_learner() => Err(Unhealthy::Learner),
            Self::NonLearner => Ok(()),
        }
    }
}

async fn run_checks(server: &Server, page: &str, checks: &[Check], uri: &Uri) -> Response {
    let excluded: Vec<&str> = query(uri).filter(|(name, _)| *name == "exclude").map(|(_, value)| value).collect();
    let verbose = query(uri).any(|(name, _)| name == "verbose");
    let (mut lines, mut failed) = (String::new(), false);
    for check in checks.iter().filter(|check| !excluded.contains(&check.name())) {
        let name = check.name();
        let result = check.run(server).await;
        metrics::note_check(server, page, name, result.is_ok());
        let _ = match result {
            Ok(()) => writeln!(lines, "[+]{name} ok"),
            Err(error) => {
                failed = true;
                writeln!(lines, "[-]{name} failed: {error}")
            }
        };
    }
    match (failed, verbose) {
        (true, _) => plain_text(StatusCode::SERVICE_UNAVAILABLE, lines),
        (false, true) => plain_text(StatusCode::OK, format!("{lines}ok\n")),
        (false, false) => plain_text(StatusCode::OK, "ok\n"),
    }
}
