//! Decodes and compares values for the page, with the same code as `quoratectl`.
//!
//! The page sends values that it has read with the user's login. This route reads nothing from the store, so it needs no
//! login itself. Its limits bound the work that any client can cause.

use std::time::Duration;

use axum::Router;
use axum::body::to_bytes;
use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::post;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use quorate_values::{Format, ManagedFields, VALUE_BYTES_MAX};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use super::files;
use crate::listener::fallback::plain_text;

/// There is room for two values in base64.
const BODY_BYTES_MAX: usize = 3 * VALUE_BYTES_MAX;
/// The size limit of the text and of the diff in a reply. The page shows no more than that.
const SHOWN_BYTES_MAX: usize = 256 << 10;
const DIFF_LINES_MAX: usize = 3000;
/// The time to wait for a turn, to receive the request and to decode it.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The requests that may be read and decoded at once.
static TURNS: Semaphore = Semaphore::const_new(2);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Question {
    /// The value, in base64.
    value: String,
    /// An earlier value to compare it with, in base64.
    before: Option<String>,
    #[serde(default)]
    managed_fields: bool,
}

pub(super) fn routes() -> Router {
    let handler = async |request: Request| {
        let late = |_| plain_text(StatusCode::SERVICE_UNAVAILABLE, "the value was not decoded in time\n");
        files::restrict(tokio::time::timeout(TIMEOUT, respond(request)).await.unwrap_or_else(late), &[])
    };
    Router::new().route("/console/decode", post(handler))
}

async fn respond(request: Request) -> Response {
    let turn = TURNS.acquire().await.expect("the semaphore is never closed");
    let Ok(body) = to_bytes(request.into_body(), BODY_BYTES_MAX).await else {
        return plain_text(StatusCode::PAYLOAD_TOO_LARGE, "the request is too large or incomplete\n");
    };
    // The thread keeps the turn, because it continues if the client disconnects.
    let work = move || {
        let _turn = turn;
        answer(&body).map(|json| json.to_string())
    };
    match tokio::task::spawn_blocking(work).await {
        Ok(Ok(json)) => ([(header::CONTENT_TYPE, "application/json")], json).into_response(),
        Ok(Err(reason)) => plain_text(StatusCode::BAD_REQUEST, format!("invalid request: {reason}\n")),
        Err(_) => plain_text(StatusCode::SERVICE_UNAVAILABLE, "the server is stopping\n"),
    }
}

fn answer(body: &[u8]) -> Result<Value, Box<dyn std::error::Error + Send + Sync>> {
    let question: Question = serde_json::from_slice(body)?;
    let managed_fields = if question.managed_fields { ManagedFields::Show } else { ManagedFields::Omit };
    let decode = |text: &str| BASE64_STANDARD.decode(text).map(|value| quorate_values::decode(&value, managed_fields));
    let (value, before) = (decode(&question.value)?, question.before.as_deref().map(decode).transpose()?);
    let format = match value.format {
        Format::Yaml => "yaml",
        Format::Json => "json",
        Format::Note => "note",
        _ => "plain",
    };
    let mut reply = json!({ "format": format, "title": value.title, "has_managed_fields": value.has_managed_fields });
    let mut room = Room { bytes: SHOWN_BYTES_MAX, is_cut: false };
    if let Some(before) = before {
        let lines = quorate_values::diff(Some(&before.text), Some(&value.text));
        room.is_cut = lines.len() > DIFF_LINES_MAX;
        let shown = lines.iter().take(DIFF_LINES_MAX).map_while(|line| Some(json!([line.mark, room.fit(&line.text)?])));
        reply["diff"] = shown.collect();
    } else {
        reply["text"] = room.fit(&value.text).into();
    }
    reply["is_cut"] = room.is_cut.into();
    Ok(reply)
}

/// The room for text that is left in a reply.
struct Room {
    bytes: usize,
    is_cut: bool,
}

impl Room {
    /// Returns the start of `text` that fits, or `None` if the room was already used up.
    fn fit<'a>(&mut self, text: &'a str) -> Option<&'a str> {
        self.is_cut |= self.bytes == 0 || text.len() > self.bytes;
        let start = (0..=self.bytes.min(text.len())).rev().find_map(|end| text.get(..end)).filter(|_| self.bytes > 0);
        self.bytes = self.bytes.saturating_sub(text.len());
        start
    }
}
