//! Connects the [handlers of the v2 API](quorate_member::v2) to HTTP. (etcd: `--enable-v2`)

mod background;
mod listing;
mod recorded;
mod statistics;
mod watch;

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::SystemTime;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderName, header};
use axum::response::Response;
use axum::routing::any;
use quorate_core::replica;
use quorate_member::budget::Cost;
use quorate_member::status::Status;
use quorate_member::v2::io::{Event, Step};
use quorate_member::v2::{self, Body, Call, Reply};

pub(crate) use self::background::{run, warn_if_open};
use self::recorded::{Meter, Recorded};
use self::statistics::Statistics;
use self::watch::Watches;
use crate::auth::v2::credentials;
use crate::grpc::{Caller, Server};
use crate::listener::{CommonName, fallback, not_found};
use crate::peer::Directory;
use crate::telemetry::metrics::refusals::{Limit, count_refusal};

/// The state of the v2 API that belongs to this process.
pub(crate) struct V2 {
    server: Arc<Server>,
    watches: Watches,
    statistics: Statistics,
}

impl V2 {
    /// `name` is the member's name, and `watches` counts the open watches.
    pub(crate) fn new(server: &Arc<Server>, name: &str, directory: &Arc<Directory>, watches: Arc<AtomicUsize>) -> Self {
        Self {
            server: Arc::clone(server),
            watches: Watches::new(watches),
            statistics: Statistics::new(name, directory),
        }
    }
}

/// Returns the routes under `/v2`.
pub(crate) fn routes(api: &Arc<V2>) -> Router {
    let routes = Router::new().route("/v2/{*path}", any(serve)).with_state(Arc::clone(api));
    crate::grpc::metering::charge_replies(routes, &api.server.resources)
}

async fn serve(State(api): State<Arc<V2>>, request: Request) -> Response {
    if let Some(redirect) = fallback::redirect(request.method(), request.uri()) {
        return redirect;
    }
    if !v2::is_route(request.uri().path()) {
        return not_found(request).await;
    }
    let caller = Caller::anonymous(request.extensions());
    match answer(&api, &caller, request).await {
        Ok((reply @ Reply { body: Body::Watch(_), .. }, meter)) => match api.server.hold_stream(&caller) {
            Ok(hold) => respond(api, reply, meter).map(|body| crate::grpc::holding(body, hold)),
            Err(status) => {
                count_refusal(Limit::Memory);
                respond(api, Reply::unavailable(&status.message), meter)
            }
        },
        Ok((reply, meter)) => respond(api, reply, meter),
        Err(status) => respond(api, Reply::unavailable(&status.message), Meter::default()),
    }
}

/// Reads `request`, and returns its reply and the meter for the body.
async fn answer(api: &V2, caller: &Caller, request: Request) -> Result<(Reply, Meter), Status> {
    let server = &api.server;
    let ((parts, body), limits) = (request.into_parts(), server.settings.limits);
    let (body, _charge) = server.resources.read_body(body, &parts.extensions, v2::body_bytes_max(&limits)).await?;
    let bytes = body.len() + parts.uri.path_and_query().map_or(0, |it| it.as_str().len());
    let is_large = bytes as u64 > server.resources.budget.limits().small_bytes;
    let is_write = !parts.method.is_safe();
    let parse = move || Call::new(convert(&parts, body), &limits);
    let mut call = if is_large { server.offload(caller, Cost::Short, |_, _| parse()).await? } else { parse() };
    if let Err(error) = server.pass_gate(false).await {
        return Ok((call.failed(&error.into()), Meter::default()));
    }
    let mut recorded = Recorded::start(server, caller, &call, is_write, bytes);
    let reply = perform(api, caller, &mut call, bytes, &mut recorded).await;
    let meter = recorded.finish(&call, &reply);
    Ok((reply?, meter))
}

/// Performs the steps of `call`, whose request has `bytes`.
async fn perform(
    api: &V2,
    caller: &Caller,
    call: &mut Call,
    bytes: usize,
    recorded: &mut Recorded<'_>,
) -> Result<Reply, Status> {
    let (server, mut event) = (&api.server, Event::Received);
    loop {
        recorded.event(call, &event);
        let step = call.advance(event, &server.snapshot().state());
        recorded.step(&step);
        event = match step {
            Step::Request(request @ replica::io::Request::ReadIndex) => Event::Answered(server.request(request).await),
            Step::Request(request) => {
                let answer = server.propose(caller, request, bytes).await;
                Event::Answered(answer.inspect_err(|status| count_refusal(status.limit)))
            }
            Step::CheckPassword { password, hash } => {
                Event::PasswordChecked(server.v2_passwords.matches(&server.authenticator, password, hash).await?)
            }
            Step::HashPassword(password) => Event::Hashed(server.authenticator.hash(&password).await),
            Step::Report(report) => return Ok(statistics::page(report, api)),
            Step::Reply(reply) => {
                if call.is_read() {
                    api.statistics.count_read(reply.status);
                }
                return Ok(reply);
            }
        };
    }
}

fn convert(parts: &Parts, body: Bytes) -> v2::Request {
    let text = |name: HeaderName| parts.headers.get(name).map_or_else(String::new, |it| v2::lossy(it.as_bytes()));
    let common_name = parts.extensions.get::<CommonName>().map(|name| name.0.as_str());
    v2::Request {
        method: parts.method.to_string(),
        path: parts.uri.path().to_owned(),
        query: parts.uri.query().unwrap_or_default().to_owned(),
        content_type: text(header::CONTENT_TYPE),
        body,
        credentials: credentials(&text(header::AUTHORIZATION), common_name),
        wall_clock: wall_clock(),
    }
}

fn respond(api: Arc<V2>, reply: Reply, meter: Meter) -> Response {
    let Reply { status, headers, body } = reply;
    let body = match body {
        Body::Text(text) => text.into(),
        Body::Listing(listing) => listing::body(*listing, meter),
        Body::Watch(body) => match watch::body(Arc::clone(&api), body, meter) {
            Some(body) => body,
            None => return respond(api, Reply::unavailable("too many watches on this member"), Meter::default()),
        },
    };
    let response =
        headers.into_iter().fold(Response::builder(), |response, (name, value)| response.header(name, value));
    response.status(status).body(body).expect("the status and the headers are valid")
}

/// Returns the system's time in Unix nanoseconds.
fn wall_clock() -> i64 {
    let since_epoch = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since_epoch.as_nanos()).unwrap_or(i64::MAX)
}
