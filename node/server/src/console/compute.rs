//! The common part of the routes that compute their reply from the request's body: the login, the limits and the reply.

use std::time::Duration;

use axum::body::Bytes;
use axum::extract::Request;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use quorate_member::budget::Cost;
use quorate_member::status::{Code, Status};
use quorate_values::ITEMS_MAX;
use serde_json::Value;
use tonic::metadata::{MetadataMap, MetadataValue};

use super::files;
use crate::grpc::{Caller, Resources, charged};
use crate::json_gateway::error_response;

/// The time limit for receiving a body and waiting for memory.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A computation holds this many further copies of its body, while it parses and decodes it.
const BODY_COPIES: usize = 2;
/// The most memory that one item takes: a field of a decoded value, or a pair of compared lines.
pub(super) const ITEM_BYTES: usize = 320;
/// The most memory that the texts of a computation take, including its reply.
const TEXT_BYTES_MAX: usize = 6 << 20;
/// A computation uses at most one part in this many of the budget for large replies.
const BUDGET_PART: u64 = 2;

/// Returns the user of `request`. As in the JSON gateway, only a token logs in, and a certificate does not.
pub(super) fn caller(request: &Request) -> Caller {
    let mut metadata = MetadataMap::from_headers(request.headers().clone());
    metadata.insert("grpcgateway-accept", MetadataValue::from_static("*/*"));
    Caller::of(&metadata, request.extensions())
}

/// Receives the body of `request`, and calls `work` on the thread pool, with that body and the number of items for which there
/// is memory. An error of `work` describes an invalid request.
pub(super) async fn run(
    resources: &Resources,
    request: Request,
    bytes_max: usize,
    work: impl FnOnce(&[u8], usize) -> Result<Value, String> + Send + 'static,
) -> Result<Bytes, Status> {
    let (head, body) = request.into_parts();
    let client = resources.client(&head.extensions);
    let prepare = async {
        let (body, body_charge) = resources.read_body(body, &head.extensions, bytes_max).await?;
        if body.len() > bytes_max {
            let text = format!("the request is larger than {} MiB", bytes_max >> 20);
            return Err(Status::new(Code::InvalidArgument, text));
        }
        let limits = resources.budget.current_limits();
        let (bytes, items_max) = plan_memory(body.len(), limits.reply_bytes_max(BUDGET_PART))?;
        let body_charge = body_charge.map(|charge| resources.budget.park(client, charge)).transpose()?;
        let mut charge = resources.budget.queue(client, limits.reply_lane(bytes), bytes)?.await?;
        // The thread holds the charges, because it continues if the client disconnects.
        Ok(move || {
            let _body_charge = body_charge;
            let reply =
                work(&body, items_max).map_err(|reason| Status::new(Code::InvalidArgument, reason))?.to_string();
            charge.expose(reply.len() as u64);
            Ok(charged(reply.into_bytes(), charge))
        })
    };
    let prepared = tokio::time::timeout(TIMEOUT, prepare).await;
    let job = prepared.map_err(|_| Status::new(Code::DeadlineExceeded, "the request has timed out"))??;
    resources.workers.run(client, Cost::Long, job).await
}

/// Returns the memory to charge for a body of `body_bytes`, and the number of items that fit in it.
fn plan_memory(body_bytes: usize, available_bytes: u64) -> Result<(u64, usize), Status> {
    // An item takes at least one byte of the body.
    let items = body_bytes.min(ITEMS_MAX);
    let available_bytes = usize::try_from(available_bytes).unwrap_or(usize::MAX);
    let fixed_bytes = BODY_COPIES * body_bytes + TEXT_BYTES_MAX.min(items * ITEM_BYTES).min(available_bytes / 2);
    let Some(spare_bytes) = available_bytes.checked_sub(fixed_bytes) else {
        let text = "the request is too large for this member's memory budget; use quoratectl instead";
        return Err(Status::new(Code::ResourceExhausted, text));
    };
    let items = items.min(spare_bytes / ITEM_BYTES);
    Ok(((fixed_bytes + items * ITEM_BYTES) as u64, items))
}

/// Returns the JSON text in `result`, or its error in the format of the JSON gateway.
pub(super) fn respond(result: Result<Bytes, Status>) -> Response {
    let response = match result {
        Ok(json) => ([(header::CONTENT_TYPE, "application/json")], json).into_response(),
        Err(status) => error_response(&status),
    };
    files::restrict(response, &[])
}
