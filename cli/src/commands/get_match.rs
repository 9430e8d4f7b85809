//! `get --match`, which searches values. No server can do that, so the client reads the whole range in pages, and keeps
//! only the matches.

use bytes::Bytes;
use quorate_api::etcdserverpb::range_request::SortTarget;
use quorate_api::etcdserverpb::{RangeRequest, RangeResponse};
use quorate_api::mvccpb::KeyValue;
use regex::bytes::Regex;

use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::line::Context;
use crate::options::snapshot_keys::{is_within_bounds, sort_and_limit};
use crate::options::stored::Stored;

pub(super) const FLAG: Flag =
    Flag::string("match", "", "return only keys whose value contains a match of this regular expression");

/// Answers `request` as if its range had only the matching keys, so its limit and its count apply to those.
///
/// It blocks, so the caller leaves the async runtime with `block_in_place`.
pub(super) fn search(context: &Context, request: &RangeRequest) -> Result<RangeResponse> {
    let pattern = Regex::new(context.args.string(FLAG.name))
        .map_err(|error| Failure::bad_args(format!("invalid --match: {error}")))?;
    let keeps_values = !request.keys_only || request.sort_target() == SortTarget::Value;
    let kept_max = usize::try_from(request.limit).ok().filter(|limit| *limit > 0).map(|limit| limit.saturating_mul(2));
    let mut response = RangeResponse::default();
    let stored = Stored::open(context, request)?;
    let mut has_keys = false;
    for page in stored.pages(|_| true) {
        let page = page?;
        has_keys |= !page.is_empty();
        for kv in page.into_iter().filter(|kv| pattern.is_match(&kv.value)) {
            response.count += 1;
            if !request.count_only && is_within_bounds(request, kv.create_revision, kv.mod_revision) {
                // Without the copies, each match would keep its whole page in memory.
                let value = if keeps_values { Bytes::copy_from_slice(&kv.value) } else { Bytes::new() };
                response.kvs.push(KeyValue { key: Bytes::copy_from_slice(&kv.key), value, ..kv });
            }
            if kept_max == Some(response.kvs.len()) {
                response.more |= sort_and_limit(request, &mut response.kvs);
            }
        }
    }
    if !has_keys && request.range_end.is_empty() {
        eprintln!("No value was searched, because the key does not exist. If it is a prefix, add --prefix.");
    }
    response.header = Some(stored.header);
    response.more |= sort_and_limit(request, &mut response.kvs);
    if request.keys_only {
        response.kvs.iter_mut().for_each(|kv| kv.value.clear());
    }
    Ok(response)
}
