//! The routes of unary methods.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::response::Response;
use axum::routing::post_service;
use bytes::Bytes;
use futures_util::FutureExt as _;
use quorate_api::etcdserverpb::AuthenticateRequest;
use quorate_member::budget::{Charge, Cost};
use quorate_member::rpc::{Handler, Rpc, Shape};
use quorate_member::service::Method;
use quorate_member::service::authenticate::AuthenticateCall;
use quorate_member::service::call::MethodCall;
use quorate_member::service::subject::Subject;
use quorate_member::status::{Code, Status};
use quorate_member::wire::txn_ops;

use super::any_call::{AnyCall, decode};
use super::calls::{Answer, Incoming};
use super::format::Format;
use super::status::{limit_of, transport_error};
use super::{Caller, Server, describe, exchange, method_index, wants_leader};
use crate::listener::deadline::Deadline;
use crate::telemetry::activity::record::Record;
use crate::telemetry::metrics::MethodMetrics;
use crate::telemetry::metrics::refusals::count_refusal;

/// Decodes a request into a call and its summary for the log. The second argument is whether the caller is anonymous,
/// and the third is whether a learner serves all calls. The fourth is the method, if the call must be recorded.
type Decode = fn(Bytes, bool, bool, Option<Rpc>) -> Result<(Box<dyn AnyCall>, Subject, Option<Box<Record>>), Status>;

struct Decoder(Decode);

impl Handler for Decoder {
    fn of<M: Method>() -> Self {
        Self(|request, is_anonymous, learner_serves_all, recorded| {
            let request: M = decode(request)?;
            let (subject, record) = (request.subject(), recorded.map(|rpc| describe::request(rpc, &request)));
            let call = MethodCall::new(request, is_anonymous).with_learner_serving_all(learner_serves_all);
            Ok((Box::new(call), subject, record))
        })
    }
}

/// Returns the decoder of `rpc`, or `None` if another module serves it.
fn decoder(rpc: Rpc) -> Option<Decoder> {
    match rpc {
        Rpc::Authenticate => Some(Decoder(|request, _, learner_serves_all, recorded| {
            let request: AuthenticateRequest = decode(request)?;
            let record = recorded.map(|rpc| describe::request(rpc, &request));
            let call = AuthenticateCall::new(request).with_learner_serving_all(learner_serves_all);
            Ok((Box::new(call), Subject::default(), record))
        })),
        _ => rpc.handler().filter(|_| rpc.row().shape == Shape::Unary),
    }
}

/// Returns the routes of the unary methods that `quorate_member` handles.
pub(super) fn routes(server: &Arc<Server>) -> Router {
    let methods = Rpc::ALL.iter().filter_map(|&rpc| Some((rpc, decoder(rpc)?)));
    methods.fold(Router::new(), |router, (rpc, Decoder(decode))| {
        let path = rpc.path();
        let (metrics, method) = (server.metrics.method(path), method_index(path));
        let unary = Unary { server: Arc::clone(server), metrics, rpc, method, decode };
        router.route(path, post_service(tower::service_fn(move |request| unary.clone().serve(request).map(Ok).boxed())))
    })
}

/// The handler of a unary method. It is not generic over the method, because a copy per method would make up a tenth of
/// the server's code.
#[derive(Clone)]
struct Unary {
    server: Arc<Server>,
    metrics: Arc<MethodMetrics>,
    rpc: Rpc,
    method: usize,
    decode: Decode,
}

impl Unary {
    async fn serve(self, request: Request) -> Response {
        let bytes_max = self.server.message_bytes_max();
        self.server.metrics.client_versions.count(request.headers(), false);
        let started = self.metrics.start(Deadline::from_extensions(request.extensions()));
        let format = Format::of(request.headers(), request.extensions());
        let status = match exchange::receive(request, bytes_max, Some(&self.server.resources)).await {
            Ok((request, charge)) => match self.answer(request, charge, &format).await {
                Ok(response) => {
                    started.handled(Code::Ok);
                    return response;
                }
                Err(status) => status,
            },
            Err(response) => {
                let status = tonic::Status::from_header_map(response.headers()).expect("a refusal has a status");
                let Some(status) = transport_error(&status) else {
                    count_refusal(limit_of(&response));
                    started.handled(Code::from(status.code()));
                    return *response;
                };
                status
            }
        };
        count_refusal(status.limit);
        started.handled(status.code);
        tonic::Status::from(status).into_http()
    }

    /// Returns the encoded reply to `request`, whose memory is covered by `charge`.
    async fn answer(
        &self,
        request: tonic::Request<Bytes>,
        charge: Option<Charge>,
        format: &Format,
    ) -> Result<Response, Status> {
        let Self { ref server, ref metrics, rpc, method, decode } = *self;
        let caller = Caller::from(&request);
        let admitted = server.pass_gate(wants_leader(request.metadata().as_ref())).await;
        let request = request.into_inner();
        let bytes = request.len();
        metrics.received(bytes);
        // A proxy may send calls without waiting for the handshake. Its clients must be able to repeat a write.
        if admitted.is_err() && server.catch_up.gate().holds_connections() {
            server.catch_up.gate().check_in_service()?;
        }
        admitted?;
        if matches!(
            rpc,
            Rpc::BeginRestore
                | Rpc::CheckRestore
                | Rpc::StageRestore
                | Rpc::PauseRestore
                | Rpc::CommitRestore
                | Rpc::AbortRestore
        ) {
            // A restore replaces the v2 data and its users. The view is copied without the index, which it must not keep.
            let view = Box::new(server.member.published().view.clone().without_index());
            Box::pin(server.authorize_v2_backup(&caller, &view)).await?;
        }
        let (is_anonymous, learner_serves_all) = (caller.is_anonymous(), server.migration.flags.learner_serves_all);
        let recorded = server.activity.is_observed().then_some(rpc);
        let ops_max = server.settings.limits.txn_ops_max;
        let decode = move || {
            if rpc == Rpc::Txn {
                txn_ops::check(&request, ops_max)?;
            }
            decode(request, is_anonymous, learner_serves_all, recorded)
        };
        let (call, subject, record) = match server.is_heavy(method, bytes) {
            true => server.offload(&caller, Cost::Short, move |_, _| decode()).await?,
            false => decode(),
        }?;
        let incoming = Incoming { method, subject, record, call, bytes, charge };
        let answer = server.answer(&caller, incoming, Some(format)).await?;
        let Answer::Encoded(pieces, encoded) = answer else { unreachable!("there is a format") };
        metrics.sent(encoded.length);
        Ok(format.unary_response(pieces, encoded.frame))
    }
}
