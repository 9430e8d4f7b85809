//! The HTTP form of the v2 API: escapes, invalid parameters, routes and size limits.

use quorate_core::rng::Rng;
use quorate_core::v2::Action;
use quorate_member::v2::{Report, Request, is_route};
use serde_json::json;

use crate::components::Outcome;
use crate::components::standalone::{Standalone, http};
use crate::plan::draw::one_of;

/// Pieces of values: their form in a request, and in the JSON of a reply.
const ESCAPES: [(&str, &str); 10] = [
    ("a=", "a="),
    ("+", " "),
    ("%2B%3b", "+;"),
    ("%22", r#"\""#),
    ("%0A", r"\n"),
    ("<>", "\\u003c\\u003e"),
    ("%26", "\\u0026"),
    ("%E2%80%A8", "\\u2028"),
    ("%C3%A9", "é"),
    ("%FF", "\u{fffd}"),
];

/// Invalid parameters of a PUT and their error codes, in the order in which etcd checks them.
const MISTAKES: [(&str, u16); 18] = [
    ("a=%4", 210),
    ("b=1;2", 210),
    ("prevIndex=%2B1", 203),
    ("waitIndex=-1", 203),
    ("recursive=yes", 209),
    ("sorted=", 209),
    ("dir=2", 209),
    ("quorum=tRUE", 209),
    ("stream=no", 209),
    ("wait=T", 209),
    ("prevValue=", 201),
    ("noValueOnSuccess=x", 209),
    ("ttl=1.5", 202),
    ("prevExist=x", 209),
    ("refresh=x", 209),
    ("refresh=1&value=v", 211),
    ("refresh=True&ttl=", 212),
    ("prevExist=true", 100),
];

/// Requests in order: the method, the target below `/v2/`, the body, and the status and a part of the reply.
const ROUTES: [(&str, &str, &str, u16, &str); 27] = [
    ("PUT", "keys/d//./a+b?noValueOnSuccess=1", "value=v", 201, r#"{"action":"set"}"#),
    ("PUT", "keys/d/a+b?prevIndex=0&ttl=9", "value=v", 200, r#""expiration":"1970-01-01T00:00:09Z","ttl":9,"#),
    ("GET", "keys/d/a%2Bb?wait=1&quorum=1", "dir=ignored", 200, r#""key":"/d/a+b""#),
    ("PUT", "keys/d/a+b?prevValue=w&prevIndex=1", "", 412, r#""Compare failed","cause":"[w != v] [1 != 5]""#),
    ("PUT", "keys/d/a+b?prevExist=F", "", 412, r#""Key already exists","cause":"/d/a+b""#),
    ("PUT", "keys/d/a+b/c/e", "", 400, r#""Not a directory","cause":"/d/a+b""#),
    ("GET", "keys/d/x/y", "", 404, r#""Key not found","cause":"/d/x""#),
    ("PUT", "keys/d", "", 403, r#""Not a file","cause":"/d""#),
    ("DELETE", "keys/d?dir=t", "", 403, r#""Directory not empty","cause":"/d""#),
    ("DELETE", "keys/d/a+b?noValueOnSuccess=1", "", 200, "prevNode"),
    ("DELETE", "keys/?recursive=1", "", 400, r#""Root is read only","cause":"/""#),
    ("DELETE", "keys?prevIndex=1", "", 403, "Not a file"),
    ("POST", "keys", "", 201, r#""key":"/00000000000000000007""#),
    ("PATCH", "keys/a", "", 405, "Method Not Allowed"),
    ("GET", "keys/%zz", "", 400, "400 Bad Request"),
    ("POST", "machines", "", 405, "Method Not Allowed"),
    ("GET", "members/1", "", 404, "Not found"),
    ("DELETE", "members", "", 405, "Method Not Allowed"),
    ("DELETE", "members/+1", "", 404, "No such member: +1"),
    ("POST", "members", "", 400, "unexpected end of JSON input"),
    ("POST", "members", "[]", 400, "not a JSON object"),
    ("POST", "members", "null", 400, "no valid URLs given"),
    ("PUT", "auth/users", "", 405, "Method Not Allowed"),
    ("GET", "auth/users/a/b", "", 400, "Invalid path"),
    ("PUT", "auth/users/a", r#"{"user":"b"}"#, 400, "does not match"),
    ("PUT", "auth/roles/a", r#"{"role":"b"}"#, 400, "does not match"),
    ("PUT", "auth/roles/a", "{", 400, "Invalid JSON"),
];

pub(super) fn exercise(mut member: Standalone, rng: &mut Rng) -> Outcome {
    for (method, target, body, status, part) in ROUTES {
        let request = http(method, &format!("/v2/{target}"), body);
        same!("whether {target} is a route", is_route(&request.path), true);
        let page = member.call_v2(request);
        let found = (page.reply.status, page.text.contains(part));
        same!("{method} {target}, answered with {page:?}", found, (status, true));
    }
    for (page, report) in [("self", Report::Member), ("leader", Report::Leader), ("store", Report::Store)] {
        let found = member.call_v2(http("GET", &format!("/v2/stats/{page}"), "")).report;
        same!("the report at /v2/stats/{page}", found, Some(report));
    }
    same!("whether /v2/keysx is a route", is_route("/v2/keysx"), false);
    same!("the successful and failed deletes", member.store.view().v2().statistics().of(Action::Delete), (1, 2));
    let untyped = Request { content_type: String::new(), ..http("POST", "/v2/members", "{}") };
    same!("adding a member without a content type", member.call_v2(untyped).reply.status, 415);
    for _ in 0..20 {
        check_escapes(&mut member, rng)?;
        let first = rng.below(MISTAKES.len() as u64) as usize;
        let ((mistake, code), (later, _)) = (MISTAKES[first], one_of(rng, &MISTAKES[first..]));
        let page = member.call_v2(http("PUT", &format!("/v2/keys/missing?{later}"), mistake));
        same!("the error for {mistake} and {later}", &page.json()["errorCode"], &json!(code));
    }
    check_limits(&mut member, rng)
}

/// Creates a key with a random value, and checks the reply byte by byte.
fn check_escapes(member: &mut Standalone, rng: &mut Rng) -> Outcome {
    let (sent, shown): (String, String) = (0..rng.below(6)).map(|_| one_of(rng, &ESCAPES)).unzip();
    let index = member.store.view().v2().index() + 1;
    let page = member.call_v2(http("PUT", &format!("/v2/keys/{index}?value=ignored"), format!("value={sent}")));
    let node = format!(r#"{{"key":"/{index}","value":"{shown}","modifiedIndex":{index},"createdIndex":{index}}}"#);
    same!("{sent}", (page.reply.status, &page.text), (201, &format!("{{\"action\":\"set\",\"node\":{node}}}\n")));
    let headers = [
        ("content-type", "application/json".into()),
        ("x-etcd-cluster-id", format!("{:x}", member.settings.responder.cluster.0)),
        ("x-etcd-index", index.to_string()),
        ("x-raft-index", member.status.applied.to_string()),
        ("x-raft-term", member.store.applied().1.to_string()),
    ];
    headers.iter().try_for_each(|(name, value)| {
        same!("{name}", page.reply.header(name), Some(value.as_str()));
        Ok(())
    })
}

/// Sends requests that just meet each limit, or just exceed it.
fn check_limits(member: &mut Standalone, rng: &mut Rng) -> Outcome {
    const VALUE_BYTES: usize = 4_000;
    const BODY_BYTES: usize = 3 * VALUE_BYTES + 1_024;
    member.settings.limits.request_bytes_max = VALUE_BYTES as u64;
    let excess = one_of(rng, &[0, 1]);
    let many = |text: &str, count: usize| text.repeat(count + excess);
    // Only the first JSON value of a body is read.
    let role = |name: &str, rest: String| (format!("auth/roles/{name}"), format!(r#"{{"role":"{name}"}}{rest}"#));
    let requests = [
        ("path length", (format!("keys/{}", many("p", 4_095)), String::new())),
        ("path depth", (format!("keys{}", many("/p", 60)), String::new())),
        ("value size", ("keys/v".into(), format!("value={}", many("v", VALUE_BYTES)))),
        ("form size", ("keys/f".into(), many("f", BODY_BYTES))),
        ("number of parameters", ("keys/n".into(), many("&", 9_999))),
        ("name length", role(&many("r", 4_096), String::new())),
        ("JSON size", role("s", many(" ", BODY_BYTES - r#"{"role":"s"}"#.len()))),
        ("number of JSON values", role("n", many(",", 9_999))),
    ];
    requests.into_iter().try_for_each(|(limit, (path, body))| {
        let status = member.call_v2(http("PUT", &format!("/v2/{path}"), body)).reply.status;
        same!("a request that exceeds the {limit} by {excess}", status, [201, 400][excess]);
        Ok(())
    })
}
