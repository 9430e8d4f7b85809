//! Decodes and compares values for the page, with the same code as `quoratectl`.
//!
//! The page sends values that it has read with the user's login. This route reads nothing from the store, but it
//! requires that login too, because decoding takes CPU time.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::post;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use quorate_values::{Format, ManagedFields, VALUE_BYTES_MAX, decode_within};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Site, compute};

/// This is enough for two values in base64.
pub(super) const BODY_BYTES_MAX: usize = 3 * VALUE_BYTES_MAX;
/// The size limit of the text and of the diff in a reply. The page shows no more than that.
const SHOWN_BYTES_MAX: usize = 256 << 10;
/// A diff compares this many bytes of each text.
const COMPARED_BYTES_MAX: usize = 1 << 20;
const DIFF_LINES_MAX: usize = 3000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DecodeRequest {
    /// The value, in base64.
    value: String,
    /// An earlier value to compare it with, in base64.
    before: Option<String>,
    #[serde(default)]
    managed_fields: bool,
}

/// Returns the route.
pub(super) fn route(site: &Arc<Site>) -> Router {
    Router::new().route("/console/decode", post(serve)).with_state(Arc::clone(site))
}

async fn serve(State(site): State<Arc<Site>>, request: Request) -> Response {
    let caller = compute::caller(&request);
    // Any user may read the policy, so this call only checks the login.
    if let Err(status) = (site.policy)(caller).await {
        return compute::respond(Err(status));
    }
    let work = |body: &[u8], items_max| reply(body, items_max).map_err(|reason| format!("invalid request: {reason}"));
    compute::respond(compute::run(&site.resources, request, BODY_BYTES_MAX, work).await)
}

fn reply(body: &[u8], items_max: usize) -> Result<Value, Box<dyn std::error::Error>> {
    let request: DecodeRequest = serde_json::from_slice(body)?;
    let managed_fields = if request.managed_fields { ManagedFields::Show } else { ManagedFields::Omit };
    let bytes_max = if request.before.is_some() { COMPARED_BYTES_MAX } else { SHOWN_BYTES_MAX };
    let decode = |text: &str| {
        BASE64_STANDARD.decode(text).map(|value| decode_within(&value, managed_fields, bytes_max, items_max))
    };
    let (value, before) = (decode(&request.value)?, request.before.as_deref().map(decode).transpose()?);
    let format = match value.format {
        Format::Yaml => "yaml",
        Format::Json => "json",
        Format::Note => "note",
        _ => "plain",
    };
    let mut reply = json!({ "format": format, "title": value.title, "has_managed_fields": value.has_managed_fields });
    let mut budget = TextBudget { bytes: SHOWN_BYTES_MAX, is_cut: value.is_cut };
    if let Some(before) = before {
        let [old, new] = [&before.text, &value.text].map(|text| first_lines(text, items_max));
        budget.is_cut |= old.len() < before.text.len() || new.len() < value.text.len();
        let lines = quorate_values::diff(Some(old), Some(new));
        budget.is_cut |= before.is_cut || lines.len() > DIFF_LINES_MAX;
        let shown =
            lines.iter().take(DIFF_LINES_MAX).map_while(|line| Some(json!([line.mark, budget.fit(&line.text)?])));
        reply["diff"] = shown.collect();
    } else {
        reply["text"] = value.text.into();
    }
    reply["is_cut"] = budget.is_cut.into();
    Ok(reply)
}

fn first_lines(text: &str, count: usize) -> &str {
    &text[..text.split_inclusive('\n').take(count).map(str::len).sum()]
}

/// The number of bytes of text that a reply may still take.
struct TextBudget {
    bytes: usize,
    is_cut: bool,
}

impl TextBudget {
    /// Returns the start of `text` that fits, or `None` if the budget was already used up.
    fn fit<'a>(&mut self, text: &'a str) -> Option<&'a str> {
        self.is_cut |= self.bytes == 0 || text.len() > self.bytes;
        let start = (0..=self.bytes.min(text.len())).rev().find_map(|end| text.get(..end)).filter(|_| self.bytes > 0);
        self.bytes = self.bytes.saturating_sub(text.len());
        start
    }
}
