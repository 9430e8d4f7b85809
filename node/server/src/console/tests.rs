use axum::body::Body;
use axum::http::HeaderMap;
use axum::routing::post;
use http_body_util::BodyExt as _;
use tower_service::Service as _;

use super::*;

fn api() -> Router {
    Router::new().route("/action", post(async || "done"))
}

fn member() -> Router {
    let texts = |texts: &[&str]| texts.iter().map(|&text| text.to_owned()).collect::<Vec<_>>();
    let urls = texts(&["http://A.example:2379", "https://b.example:443", "http://127.0.0.1:22379", "unix://socket"]);
    Arc::new(Site {
        has_playground: false,
        client_urls: Arc::new(move || urls.clone()),
        resources: crate::grpc::Resources::new(32 << 20),
        policy: Box::new(no_policy),
    })
    .serve(api())
}

/// Sends a request such as `GET /console/`, and returns the status, the headers and the body.
async fn send(router: &Router, line: &str) -> (u16, HeaderMap, String) {
    let (method, path) = line.split_once(' ').unwrap();
    let request = Request::builder().method(method).uri(path);
    let (head, body) = router.clone().call(request.body(Body::empty()).unwrap()).await.unwrap().into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    (head.status.as_u16(), head.headers, String::from_utf8(body.to_vec()).unwrap())
}

#[tokio::test]
async fn every_file_of_the_page_is_served_with_the_policy() {
    let router = playground_router(api());
    for entry in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src/console/page")).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        let (status, headers, _) = send(&router, &format!("GET /console/{name}")).await;
        assert_eq!(status, 200, "add {name} to FILES");
        assert_ne!(headers["content-type"], "application/octet-stream", "{name}");
        let policy = headers["content-security-policy"].to_str().unwrap();
        assert!(policy.starts_with("default-src 'none';") && policy.ends_with("connect-src 'self'"), "{policy}");
        assert!(policy.contains("frame-ancestors 'none'") && !policy.contains("unsafe"), "{policy}");
    }
    for path in ["/", "/console"] {
        assert_eq!(send(&router, &format!("GET {path}")).await.1["location"], "/console/");
    }
    assert!(send(&router, "GET /console/").await.2.starts_with("<!doctype html>"));
    assert!(send(&router, "GET /console/config.json").await.2.contains(r#""playground":true"#));
    assert_eq!(send(&router, "GET /console/missing.js").await.0, 404);
}

#[tokio::test]
async fn the_policy_of_a_member_allows_the_client_urls_of_its_cluster() {
    let (_, headers, config) = send(&member(), "GET /console/config.json").await;
    let policy = headers["content-security-policy"].to_str().unwrap();
    assert!(policy.ends_with("connect-src 'self' http://a.example:2379 https://b.example http://127.0.0.1:22379"));
    assert!(config.contains(r#""playground":false"#), "{config}");
}

#[tokio::test]
async fn values_are_decoded_and_compared_within_limits() {
    let decode = async |body: String| {
        let request = Request::post("/console/decode").body(Body::from(body)).unwrap();
        let (head, body) = member().call(request).await.unwrap().into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        (head.status.as_u16(), serde_json::from_slice::<serde_json::Value>(&body).unwrap_or_default())
    };
    // These values are `[1]` and `[2]`.
    assert_eq!(decode(r#"{"value":"WzFd"}"#.into()).await.1["text"], "[\n  1\n]");
    let (_, reply) = decode(r#"{"value":"WzJd","before":"WzFd"}"#.into()).await;
    assert_eq!(reply["diff"].to_string(), r#"[[" ","["],["-","  1"],["+","  2"],[" ","]"]]"#);
    assert_eq!(reply["is_cut"], false);

    let (_, reply) = decode(format!(r#"{{"value":"{}"}}"#, "5pel".repeat(90_000))).await;
    assert!(reply["is_cut"] == true && reply["text"] == "日".repeat((256 << 10) / 3));
    assert_eq!(decode(r#"{"value":"?"}"#.into()).await.0, 400);
    assert_eq!(decode(" ".repeat(13 << 20)).await.0, 400);
}

#[tokio::test]
async fn drafts_are_opened_saved_and_compared() {
    use base64::prelude::{BASE64_STANDARD, Engine as _};
    use serde_json::{Value, json};
    let draft = async |body: Value| {
        let request = Request::post("/console/draft").body(Body::from(body.to_string())).unwrap();
        let body = member().call(request).await.unwrap().into_body().collect().await.unwrap().to_bytes();
        serde_json::from_slice::<Value>(&body).unwrap()
    };
    let value = BASE64_STANDARD.encode(b"a\xff\r\nb\r\n");
    let opened = draft(json!({ "open": { "value": value } })).await;
    assert_eq!(opened, json!({ "text": "a\\xff\nb\n", "is_escaped": true, "has_crlf": true }));
    assert_eq!(draft(json!({ "save": opened })).await["value"], value);

    let compared = draft(json!({ "compare": { "before": "", "after": "YQ==" } })).await;
    assert_eq!(compared["blocks"], json!([{ "mark": "+", "parts": [[true, "a", 0, 0, ""]] }]));

    assert!(draft(json!({ "open": { "value": "?" } })).await.to_string().contains("invalid request"));
    let large = BASE64_STANDARD.encode(vec![0_u8; 1 << 20]);
    assert!(draft(json!({ "open": { "value": large } })).await.to_string().contains("memory budget"));
}

#[tokio::test]
async fn stalled_uploads_do_not_delay_other_requests() {
    let post = |path, body: Body| member().call(Request::post(path).body(body).unwrap());
    let stalled = || Body::from_stream(futures_util::stream::pending::<std::io::Result<Vec<u8>>>());
    let paths = ["/console/decode", "/console/doctor"].repeat(2);
    let uploads = futures_util::future::select_all(paths.into_iter().map(|path| Box::pin(post(path, stalled()))));
    tokio::select! {
        biased;
        _ = uploads => panic!("the request has waited for a stalled upload"),
        response = post("/console/decode", Body::from(r#"{"value":""}"#)) => assert_eq!(response.unwrap().status(), 200),
    }
}

#[tokio::test]
async fn the_checks_refuse_malformed_requests() {
    let router = member();
    let visit = r#"{"id":"1","name":"","client_urls":[],"is_learner":false}"#;
    for (body, expected) in [
        (format!("[{visit}]"), "was added but has never started"),
        (format!("[{visit},{visit}]"), "with different IDs"),
        ("[]".to_owned(), "expected 1 to 64 members"),
        ("[{}]".to_owned(), "missing field"),
        (" ".repeat(2 << 20), "larger than 1 MiB"),
    ] {
        let request = Request::post("/console/doctor").body(Body::from(body)).unwrap();
        let text = router.clone().call(request).await.unwrap().into_body().collect().await.unwrap().to_bytes();
        assert!(String::from_utf8_lossy(&text).contains(expected), "{text:?}");
    }
}

#[tokio::test]
async fn the_decoder_stays_within_the_memory_budget() {
    use base64::prelude::{BASE64_STANDARD, Engine as _};
    let object = |items: usize| format!(r#"{{"apiVersion":"v1","kind":"A","rows":[{}0]}}"#, "0,".repeat(items));
    for (items, expected) in [(10, r#""format":"yaml""#), (100_000, r#""format":"json""#), (2_000_000, "memory budget")]
    {
        let body = format!(r#"{{"value":"{}"}}"#, BASE64_STANDARD.encode(object(items)));
        let request = Request::post("/console/decode").body(Body::from(body)).unwrap();
        let text = member().call(request).await.unwrap().into_body().collect().await.unwrap().to_bytes();
        assert!(String::from_utf8_lossy(&text).contains(expected), "{items} items");
    }
}
