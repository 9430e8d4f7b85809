//! The intended differences from etcd's v2 API, each with its reason. Everything else must be the same, byte for byte.

use std::time::Duration;

use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::client::{Request, Response};
use crate::differential::justified::Uses;

/// The name and the reason of every intended difference. Keep this list short.
#[rustfmt::skip]
pub(crate) const LIST: &[(&str, &str)] = &[
    ("padding", "members, users and the cluster version take indexes only in etcd, so the test adds refreshes until the indexes are equal"),
    ("directory-ttl", "updating a directory works as in etcd 3.4; etcd 3.5 returns error 300, and then Quorate does not get the request"),
    ("headers", "the values of Date, X-Raft-Index and X-Raft-Term belong to each cluster, a body may be chunked or have a length, and only etcd sends CORS headers unasked"),
    ("redirects", "an unclean path is redirected with the status of Quorate's other routes; only the location is compared"),
    ("order", "etcd lists nodes in arbitrary order unless asked to sort, and both servers order members by their random IDs"),
    ("times", "the servers get a request at different times, and Quorate's ttl may be one higher because it rounds differently"),
    ("statistics", "counters, rates and start times depend on each server's internals, so only their names and types are compared"),
    ("parser-errors", "the message for invalid JSON or an invalid URL in a member change comes from each server's own parser"),
    ("removed-members", "updating a removed member returns 404; etcd returns 500 without a reason"),
    ("invalid-utf-8", "Quorate stores U+FFFD for an invalid byte; etcd stores the byte and returns it as an escaped U+FFFD"),
    ("repeated-events", "etcd sends a deletion or an expiry twice to a stream on that node"),
    ("stalled-streams", "a stream continues after an event from the history; in etcd it stays open and silent"),
    ("deleted-parents", "deleting a directory wakes all watches below it; etcd does so only if the watched node exists"),
    ("prefix-siblings", "scripts avoid it: etcd's history reports the deletion of the directory /a to a watch on /ab"),
    ("limits", "scripts avoid them: Quorate limits paths, values, TTLs and the number of watches, and reports a stream that falls behind"),
    ("hidden-users", "scripts avoid them: etcd does not list users and roles whose names begin with an underscore"),
];

/// Removes the intended differences from the responses to `request`. The servers' times may differ by `skew`.
pub(super) fn reconcile(request: &Request, responses: &mut [Response; 2], skew: Duration, uses: &mut Uses) {
    let mut apply = |name, rule: &dyn Fn(&mut [Response; 2])| {
        if responses[0] != responses[1] {
            let before = responses.clone();
            rule(responses);
            *uses.entry(name).or_default() += u64::from(before != *responses);
        }
    };
    apply("headers", &|both| both.iter_mut().for_each(headers));
    apply("redirects", &|both| both.iter_mut().for_each(redirect));
    apply("invalid-utf-8", &|both| both.iter_mut().for_each(|it| it.body = it.body.replace(r"\ufffd", "\u{fffd}")));
    if request.path().starts_with("/v2/stats/") {
        apply("statistics", &|both| both.iter_mut().filter(|it| it.status == 200).for_each(statistics));
    }
    if request.path().starts_with("/v2/members") {
        apply("parser-errors", &|[etcd, ours]| {
            if etcd.status == 400 && ours.json()["message"].is_string() {
                ours.body.clone_from(&etcd.body);
            }
        });
        apply("removed-members", &|[etcd, ours]| {
            if (request.method, etcd.status, ours.status) == ("PUT", 500, 404) {
                (ours.status, ours.body) = (etcd.status, etcd.body.clone());
            }
        });
    }
    if !request.target.contains("sorted=true") || request.target.matches("sorted=").count() > 1 {
        apply("order", &|both| both.iter_mut().for_each(|it| it.body = sort(&it.body, r#""nodes":["#)));
        apply("order", &|both| both.iter_mut().for_each(|it| it.body = sort(&it.body, r#""members":["#)));
    }
    if request.target.contains("wait=") {
        apply("repeated-events", &|both| both.iter_mut().for_each(drop_repeated_deletions));
        apply("stalled-streams", &|[etcd, ours]| {
            if events(etcd).first().is_some_and(|(index, _)| *index <= etcd.index()) {
                ours.body.truncate(ours.body.find('\n').map_or(0, |end| end + 1));
            }
        });
        apply("deleted-parents", &|[etcd, ours]| drop_deleted_parents(request, etcd, ours));
    }
    apply("times", &|[etcd, ours]| ours.body = adopt_times(&etcd.body, &ours.body, skew));
}

fn headers(response: &mut Response) {
    response.headers.retain(|name, _| !matches!(name.as_str(), "content-length" | "transfer-encoding"));
    // The requests have no `Origin`, so only etcd sends the headers for other web sites.
    response.headers.retain(|name, _| !name.starts_with("access-control-"));
    for name in ["date", "x-raft-index", "x-raft-term"] {
        response.headers.entry(name.into()).and_modify(String::clear);
    }
}

fn redirect(response: &mut Response) {
    if matches!(response.status, 301 | 307 | 308) {
        response.headers.retain(|name, _| name == "location");
        (response.status, response.body) = (301, String::new());
    }
}

fn statistics(response: &mut Response) {
    fn shape(name: &str, value: &mut Value) {
        match value {
            Value::Number(_) => *value = 0.into(),
            Value::String(text) if matches!(name, "startTime" | "uptime") => text.clear(),
            Value::Object(fields) => {
                fields.retain(|name, _| !name.ends_with("Rate"));
                fields.iter_mut().for_each(|(name, value)| shape(name, value));
            }
            _ => {}
        }
    }
    let mut json = response.json();
    shape("", &mut json);
    response.body = format!("{json:#}");
}

/// Sorts the elements of every array that begins with `opening`, and keeps all other bytes.
fn sort(mut rest: &str, opening: &str) -> String {
    let mut sorted = String::new();
    while let Some((before, after)) = rest.split_once(opening) {
        rest = after;
        let mut elements = Vec::new();
        while let mut values = serde_json::Deserializer::from_str(rest).into_iter::<Value>()
            && let Some(Ok(_)) = values.next()
        {
            let (element, after) = rest.split_at(values.byte_offset());
            elements.push(sort(element, opening));
            rest = after.strip_prefix(',').unwrap_or(after);
        }
        elements.sort();
        sorted.extend([before, opening, &elements.join(",")]);
    }
    sorted + rest
}

/// Returns the index and the line of each event of a watch.
fn events(response: &Response) -> Vec<(u64, &str)> {
    let index = |line| serde_json::from_str::<Value>(line).ok()?["node"]["modifiedIndex"].as_u64();
    response.body.split_inclusive('\n').map(|line| (index(line).unwrap_or(u64::MAX), line)).collect()
}

/// Returns the key of the node that an event removes.
fn removed_key(line: &str) -> Option<String> {
    let event: Value = serde_json::from_str(line).ok()?;
    let removes = matches!(event["action"].as_str()?, "delete" | "compareAndDelete" | "expire");
    event["node"]["key"].as_str().filter(|_| removes).map(Into::into)
}

/// Quorate's responses pass through this too, so that the test also works with etcd on both sides.
fn drop_repeated_deletions(response: &mut Response) {
    let mut lines: Vec<&str> = response.body.split_inclusive('\n').collect();
    lines.dedup_by(|line, previous| line == previous && removed_key(line).is_some());
    response.body = lines.concat();
}

fn drop_deleted_parents(request: &Request, etcd: &Response, ours: &mut Response) {
    let watched = request.path().trim_end_matches('/');
    let is_extra = |(index, line): &(u64, &str)| {
        removed_key(line).is_some_and(|key| watched.starts_with(&format!("/v2/keys{key}/")))
            && events(etcd).iter().all(|(other, _)| other != index)
    };
    let (extra, rest): (Vec<_>, Vec<_>) = events(ours).into_iter().partition(is_extra);
    match extra.first() {
        // A long poll has ended at this event, so etcd's later event has no counterpart.
        Some((index, _)) if ours.is_complete && events(etcd).iter().all(|(later, _)| later > index) => {
            (ours.body, ours.is_complete) = (etcd.body.clone(), etcd.is_complete);
        }
        _ => ours.body = rest.into_iter().map(|(_, line)| line).collect(),
    }
}

/// Returns `ours` with etcd's `expiration` and `ttl` wherever both are close enough.
fn adopt_times(etcd: &str, ours: &str, skew: Duration) -> String {
    let mut theirs = etcd.split(EXPIRATION).map(Times::parse);
    let parts = ours.split(EXPIRATION).map(|part| match (theirs.next().flatten(), Times::parse(part)) {
        (Some(etcd), Some(ours))
            if (etcd.expiration - ours.expiration).abs() <= skew
                && etcd.ttl.abs_diff(ours.ttl) <= skew.as_secs() + 2 =>
        {
            [etcd.text, &part[ours.text.len()..]].concat()
        }
        _ => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join(EXPIRATION)
}

const EXPIRATION: &str = r#""expiration":""#;

/// The fields `expiration` and `ttl` of a node.
struct Times<'a> {
    text: &'a str,
    expiration: OffsetDateTime,
    ttl: i64,
}

impl<'a> Times<'a> {
    /// Parses the text that follows [`EXPIRATION`]. The time must be in UTC, without trailing zeros.
    fn parse(text: &'a str) -> Option<Self> {
        let (time, after) = text.split_once('"')?;
        let expiration = OffsetDateTime::parse(time, &Rfc3339).ok()?;
        let (ttl, rest) = match after.strip_prefix(r#","ttl":"#) {
            Some(ttl) => ttl.split_at(ttl.find([',', '}'])?),
            None => ("0", after),
        };
        let is_canonical = time.ends_with('Z') && expiration.format(&Rfc3339).ok()? == time;
        is_canonical.then_some(Self { text: &text[..text.len() - rest.len()], expiration, ttl: ttl.parse().ok()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_accepted(target: &str, etcd: &str, ours: &str) -> bool {
        let response = |body: &str| Response { status: 200, headers: [].into(), body: body.into(), is_complete: true };
        let mut responses = [response(etcd), response(ours)];
        reconcile(&Request::new("GET", target), &mut responses, Duration::from_secs(1), &mut Uses::new());
        responses[0] == responses[1]
    }

    #[test]
    fn only_the_order_of_an_unsorted_listing_may_differ() {
        let etcd = r#"{"nodes":[{"key":"/b"},{"key":"/a","nodes":[{"key":"/a/y"},{"key":"/a/\u003c"}]}]}"#;
        let ours = r#"{"nodes":[{"key":"/a","nodes":[{"key":"/a/\u003c"},{"key":"/a/y"}]},{"key":"/b"}]}"#;
        assert!(is_accepted("/v2/keys", etcd, ours));
        assert!(!is_accepted("/v2/keys?sorted=true", etcd, ours));
        assert!(!is_accepted("/v2/keys", etcd, &ours.replace(r"\u003c", "<")));
    }

    #[test]
    fn times_may_differ_only_by_the_skew() {
        let node =
            |second, ttl| format!(r#"{{"expiration":"2026-01-01T00:00:{second}Z","ttl":{ttl},"modifiedIndex":4}}"#);
        assert!(is_accepted("/v2/keys/a", &node("01.25", 10), &node("01.5", 11)));
        assert!(!is_accepted("/v2/keys/a", &node("01.25", 10), &node("03.5", 10)));
        assert!(!is_accepted("/v2/keys/a", &node("01.25", 10), &node("01.5", 20)));
        assert!(!is_accepted("/v2/keys/a", &node("01.25", 10), &node("01.50", 10)));
    }
}
