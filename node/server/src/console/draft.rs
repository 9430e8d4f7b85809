//! Converts between a value and the text in the page's editor, with the same code as `quoratectl edit`, and compares the
//! exact bytes of two values.
//!
//! This route neither reads from the store nor keeps anything. It requires a login because it takes CPU time.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::post;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use quorate_values::{Block, Notation, Part, compare};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Site, compute, decode};

/// A conversion holds this many copies of a text, including the reply.
const TEXT_COPIES: usize = 4;
/// The length of `\xNN`.
const ESCAPE_BYTES: usize = 4;
/// The memory that a line takes during a conversion, apart from its text.
const LINE_BYTES: usize = 56;

/// All values are in base64.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
enum DraftRequest {
    Open { value: String },
    Save { text: String, is_escaped: bool, has_crlf: bool },
    Compare { before: String, after: String },
}

/// Returns the route.
pub(super) fn route(site: &Arc<Site>) -> Router {
    Router::new().route("/console/draft", post(serve)).with_state(Arc::clone(site))
}

async fn serve(State(site): State<Arc<Site>>, request: Request) -> Response {
    let caller = compute::caller(&request);
    // Any user may read the policy, so this call only checks the login.
    if let Err(status) = (site.policy)(caller).await {
        return compute::respond(Err(status));
    }
    compute::respond(compute::run(&site.resources, request, decode::BODY_BYTES_MAX, reply).await)
}

fn reply(body: &[u8], items_max: usize) -> Result<Value, String> {
    let bytes = |base64: String| BASE64_STANDARD.decode(base64).map_err(|error| format!("invalid request: {error}"));
    match serde_json::from_slice::<DraftRequest>(body).map_err(|error| format!("invalid request: {error}"))? {
        DraftRequest::Open { value } => {
            let value = bytes(value)?;
            check_memory(&[value.as_slice()], Notation::of(&value).is_escaped, items_max)?;
            let (Notation { is_escaped, has_crlf }, text) = Notation::open(&value);
            Ok(json!({ "text": text, "is_escaped": is_escaped, "has_crlf": has_crlf }))
        }
        DraftRequest::Save { text, is_escaped, has_crlf } => {
            check_memory(&[text.as_bytes()], false, items_max)?;
            let value = Notation { is_escaped, has_crlf }.save(&text);
            Ok(json!({ "value": BASE64_STANDARD.encode(value) }))
        }
        DraftRequest::Compare { before, after } => {
            let (before, after) = (bytes(before)?, bytes(after)?);
            let is_escaped = Notation::of_both(&before, &after).is_escaped;
            check_memory(&[before.as_slice(), after.as_slice()], is_escaped, items_max)?;
            let blocks = Value::from_iter(compare(&before, &after).1.into_iter().map(describe));
            Ok(json!({ "blocks": blocks, "is_escaped": is_escaped }))
        }
    }
}

/// Fails unless the texts of `values` fit into the memory of `items_max` items.
fn check_memory(values: &[&[u8]], is_escaped: bool, items_max: usize) -> Result<(), String> {
    let growth = if is_escaped { ESCAPE_BYTES } else { 1 };
    let text_bytes = values.iter().map(|value| value.len() * growth * TEXT_COPIES).sum::<usize>();
    let lines = values.iter().map(|value| value.split(|byte| *byte == b'\n').count()).max().unwrap_or(0);
    if text_bytes + lines * LINE_BYTES > items_max * compute::ITEM_BYTES {
        return Err("the value is too large for this member's memory budget".to_owned());
    }
    Ok(())
}

fn describe(Block { mark, parts }: Block) -> Value {
    let part = |Part { is_changed, start, omitted_characters, omitted_lines, end }: Part| {
        json!([is_changed, start, omitted_characters, omitted_lines, end])
    };
    json!({ "mark": mark, "parts": Value::from_iter(parts.into_iter().map(part)) })
}
