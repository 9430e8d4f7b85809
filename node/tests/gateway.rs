//! The JSON gateway and plain HTTP of a real member.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use crate::process::{self, Node, started_alone};

/// A connection on which `request` line, headers and `body` were sent.
fn send(node: &Node, request: &str, headers: &str, body: &str) -> BufReader<TcpStream> {
    let mut stream = TcpStream::connect(("127.0.0.1", node.client_port)).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    let length = body.len();
    write!(stream, "{request} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n{headers}\r\n{body}").unwrap();
    BufReader::new(stream)
}

/// The answer's status and headers.
fn head(stream: &mut BufReader<TcpStream>) -> (u16, String) {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert!(stream.read_line(&mut head).unwrap() > 0, "the answer ended within its head: {head}");
    }
    (head[9..12].parse().unwrap(), head.to_lowercase())
}

/// POSTs `body`; the status and the whole answer, with what differs from run to run masked.
fn post(node: &Node, path: &str, body: &str) -> (u16, String) {
    let mut stream = send(node, &format!("POST {path}"), "Connection: close\r\n", body);
    let (status, head) = head(&mut stream);
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    (status, masked(&if head.contains("transfer-encoding: chunked") { joined(&answer) } else { answer }))
}

/// What chunks carry.
fn joined(mut chunks: &str) -> String {
    let mut text = String::new();
    while let Some((length, rest)) = chunks.split_once("\r\n") {
        let (chunk, rest) = rest.split_at(usize::from_str_radix(length, 16).unwrap());
        text.push_str(chunk);
        chunks = rest.strip_prefix("\r\n").unwrap();
    }
    text
}

/// Without the parts of headers that are random.
fn masked(answer: &str) -> String {
    let mut text = answer.to_owned();
    for name in ["cluster_id", "member_id"] {
        let quoted = format!("\"{name}\":\"");
        while let Some(at) = text.find(&quoted) {
            let value = at + quoted.len();
            let end = value + text[value..].find('"').unwrap();
            text.replace_range(at..end + 2, "");
        }
    }
    text
}

#[test]
fn json_follows_the_rules_of_protobuf() {
    let folder = tempfile::tempdir().unwrap();
    let node = started_alone(&folder, &[]);
    let header = |revision: u32| format!(r#"{{"header":{{"revision":"{revision}","raft_term":"1"}}"#);
    for (path, body, status, answer) in [
        ("kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#, 200, header(2) + "}"),
        // Either spelling of names, numbers as numbers, unknown fields and enum names.
        (
            "kv/put",
            r#"{"key":"Zm9v","value":"eA==","prevKv":true,"lease":0,"nope":[1,{}]}"#,
            200,
            header(3)
                + r#","prev_kv":{"key":"Zm9v","create_revision":"2","mod_revision":"2","version":"1","value":"YmFy"}}"#,
        ),
        (
            "kv/range",
            r#"{"key":"Zm9v"}"#,
            200,
            header(3)
                + r#","kvs":[{"key":"Zm9v","create_revision":"2","mod_revision":"3","version":"2","value":"eA=="}],"count":"1"}"#,
        ),
        (
            "kv/range",
            r#"{"key":"Zm9v","count_only":true,"sort_order":"DESCEND","sort_target":2} trailing"#,
            200,
            header(3) + r#","count":"1"}"#,
        ),
        (
            "kv/txn",
            r#"{"compare":[{"key":"Zm9v","target":"VERSION","result":"EQUAL","version":"2"}],
            "success":[{"request_put":{"key":"Zm9v","value":"eQ=="}},{"requestRange":{"key":"Zm9v"}}]}"#,
            200,
            header(4)
                + r#","succeeded":true,"responses":[{"response_put":{"header":{"revision":"4"}}},{"response_range":{"header":{"revision":"4"},"kvs":[{"key":"Zm9v","create_revision":"2","mod_revision":"4","version":"3","value":"eQ=="}],"count":"1"}}]}"#,
        ),
        ("lease/grant", r#"{"TTL":60,"ID":"7"}"#, 200, header(4) + r#","ID":"7","TTL":"60"}"#),
        ("kv/lease/leases", "", 200, header(4) + r#","leases":[{"ID":"7"}]}"#),
        (
            "lease/keepalive",
            r#"{"ID":7}{"ID":"7"}"#,
            200,
            (r#"{"result":"#.to_owned() + &header(4) + r#","ID":"7","TTL":"60"}}"# + "\n").repeat(2),
        ),
        ("lease/revoke", r#"{"ID":7}"#, 200, header(4) + "}"),
        ("kv/deleterange", r#"{"key":"Zm9v"}"#, 200, header(5) + r#","deleted":"1"}"#),
        ("election/leader", r#"{"name":"Zm9v"}"#, 500, r#"{"code":2,"message":"election: no leader"}"#.to_owned()),
        ("kv/put", "{}", 400, r#"{"code":3,"message":"etcdserver: key is not provided"}"#.to_owned()),
        (
            "kv/range",
            r#"{"key":"Zm9v","revision":99}"#,
            400,
            r#"{"code":11,"message":"etcdserver: mvcc: required revision is a future revision"}"#.to_owned(),
        ),
        (
            "lease/revoke",
            r#"{"ID":7}"#,
            404,
            r#"{"code":5,"message":"etcdserver: requested lease not found"}"#.to_owned(),
        ),
        ("nope", "{}", 404, r#"{"code":5,"message":"Not Found"}"#.to_owned()),
    ] {
        assert_eq!(post(&node, &format!("/v3/{path}"), body), (status, answer), "{path} {body}");
    }
    // The older prefix.
    assert_eq!(post(&node, "/v3beta/kv/range", r#"{"key":"Zm9v"}"#), (200, header(5) + "}"));
    for bad in [
        r#"{"key":"eA==","key":"eA=="}"#,
        r#"{"key":"%%"}"#,
        "{",
        "[]",
        r#"{"key":1}"#,
        r#"{"limit":"x"}"#,
        "\"\\ud800\"",
    ] {
        let (status, answer) = post(&node, "/v3/kv/range", bad);
        assert!(
            status == 400 && answer.starts_with(r#"{"code":3,"message":"proto: (line 1:"#),
            "{bad}: {status} {answer}"
        );
    }
    // Deeper than any stack, in what is known and in what is passed over.
    for deep in [r#"{"success":[{"request_txn":"#, r#"{"nope":["#] {
        let (status, answer) = post(&node, "/v3/kv/txn", &deep.repeat(100_000));
        assert!(status == 400 && answer.starts_with(r#"{"code":3,"message":"proto: (line 1:"#), "{status} {answer}");
    }
    let mut get = send(&node, "GET /v3/kv/range", "", "");
    assert_eq!(head(&mut get).0, 501);
    let big = format!(r#"{{"key":"Zm9v","value":"{}"}}"#, "A".repeat(3 << 20));
    let (status, answer) = post(&node, "/v3/kv/put", &big);
    assert_eq!(status, 429);
    assert_eq!(answer, r#"{"code":8,"message":"grpc: received message larger than max (2359306 vs. 2097152)"}"#);
    let big = format!(r#"{{"key":"Zm9v","value":"{}"}}"#, "A".repeat(9 << 20));
    assert_eq!(post(&node, "/v3/kv/put", &big).0, 429, "refused before all of it is taken in");
}

#[test]
fn a_watch_sends_lines_until_the_client_disconnects() {
    let folder = tempfile::tempdir().unwrap();
    let node = started_alone(&folder, &[]);
    let create = r#"{"create_request":{"key":"Zm9v"}}"#;
    let mut watch = send(&node, "POST /v3/watch", "", create);
    let (status, head) = head(&mut watch);
    assert!(status == 200 && head.contains("content-type: application/json"), "{head}");
    let mut next = || {
        let mut line = String::new();
        while !line.ends_with("}\n") {
            line.clear(); // The chunks' lengths.
            watch.read_line(&mut line).unwrap();
        }
        masked(&line)
    };
    assert_eq!(next(), "{\"result\":{\"header\":{\"revision\":\"1\",\"raft_term\":\"1\"},\"created\":true}}\n");
    assert_eq!(post(&node, "/v3/kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#).0, 200);
    assert_eq!(
        next(),
        "{\"result\":{\"header\":{\"revision\":\"2\",\"raft_term\":\"1\"},\"events\":[{\"kv\":{\"key\":\"Zm9v\",\
         \"create_revision\":\"2\",\"mod_revision\":\"2\",\"version\":\"1\",\"value\":\"YmFy\"}}]}}\n"
    );
    assert_eq!(post(&node, "/v3/kv/deleterange", r#"{"key":"Zm9v"}"#).0, 200);
    assert!(next().contains(r#""events":[{"type":"DELETE","kv":{"key":"Zm9v","mod_revision":"3"}}]"#));
    let streams = || process::http_get(node.client_port, "/metrics");
    assert!(streams().contains("etcd_debugging_mvcc_watch_stream_total 1"), "{}", streams());
    drop(watch);
    let until = std::time::Instant::now() + Duration::from_secs(10);
    while !streams().contains("etcd_debugging_mvcc_watch_stream_total 0") {
        assert!(std::time::Instant::now() < until, "a watch outlives its client");
        std::thread::sleep(Duration::from_millis(20));
    }
    let (status, answer) = post(&node, "/v3/watch", "nonsense");
    assert!(status == 400 && answer.starts_with(r#"{"code":3,"#), "{status} {answer}");
}

#[test]
fn each_message_of_a_stream_is_one_chunk() {
    let folder = tempfile::tempdir().unwrap();
    let node = started_alone(&folder, &[]);
    assert_eq!(post(&node, "/v3/kv/put", r#"{"key":"aw==","value":"dg=="}"#).0, 200);
    let create = r#"{"create_request":{"key":"aw==","start_revision":1}}"#;
    let mut watch = send(&node, "POST /v3/watch", "", &create.repeat(20));
    assert_eq!(head(&mut watch).0, 200);
    let mut lines = watch.lines().map(Result::unwrap);
    for _ in 0..40 {
        let [length, message, end] = [(); 3].map(|()| lines.next().unwrap());
        assert_eq!((usize::from_str_radix(&length, 16), end.as_str()), (Ok(message.len() + 1), ""), "{message}");
    }
}

#[test]
fn a_reply_may_use_most_of_the_memory_budget() {
    let folder = tempfile::tempdir().unwrap();
    let node = started_alone(&folder, &["--memory-budget-bytes=8388608"]);
    let value = "dmFs".repeat(100_000);
    for key in 1000..1020 {
        assert_eq!(post(&node, "/v3/kv/put", &format!(r#"{{"key":"{key}","value":"{value}"}}"#)).0, 200);
    }
    let range = r#"{"key":"AA==","range_end":"AA=="}"#;
    let txn = format!(r#"{{"success":[{{"request_range":{range}}}]}}"#);
    for (path, body, list) in [("/v3/kv/range", range, "/kvs"), ("/v3/kv/txn", &txn, "/responses/0/response_range/kvs")]
    {
        let (status, answer) = post(&node, path, body);
        assert_eq!(status, 200, "{answer}");
        let answer: serde_json::Value = serde_json::from_str(&answer).unwrap();
        let pairs = answer.pointer(list).unwrap().as_array().unwrap();
        assert!(pairs.len() == 20 && pairs.iter().all(|pair| pair["value"] == value));
    }
}

#[test]
fn metadata_and_deadlines_are_passed_on() {
    let folder = tempfile::tempdir().unwrap();
    let node = started_alone(&folder, &[]);
    assert_eq!(post(&node, "/v3/lease/grant", r#"{"TTL":60,"ID":1}"#).0, 200);
    assert_eq!(post(&node, "/v3/lease/grant", r#"{"TTL":60,"ID":2}"#).0, 200);
    assert_eq!(post(&node, "/v3/lock/lock", r#"{"name":"bA==","lease":1}"#).0, 200);
    let headers = "Grpc-Timeout: 200m\r\nGrpc-Metadata-HasLeader: true\r\nConnection: close\r\n";
    let mut second = send(&node, "POST /v3/lock/lock", headers, r#"{"name":"bA==","lease":2}"#);
    let (status, _) = head(&mut second);
    let mut answer = String::new();
    second.read_to_string(&mut answer).unwrap();
    assert_eq!((status, answer.as_str()), (504, r#"{"code":4,"message":"context deadline exceeded"}"#));
}

#[test]
fn cors_and_host_whitelist_limit_browsers() {
    let folder = tempfile::tempdir().unwrap();
    let flags = ["--cors", "http://good.example,http://fine.example", "--host-whitelist", "localhost"];
    let node = started_alone(&folder, &flags);
    let call = |request: &str, headers: &str| head(&mut send(&node, request, headers, ""));
    let (status, head) = call("OPTIONS /v3/kv/range", "Origin: http://good.example\r\n");
    assert!(status == 200 && head.contains("access-control-allow-origin: http://good.example"), "{head}");
    assert!(head.contains("access-control-allow-methods: post, get, options, put, delete"), "{head}");
    let (status, head) = call("GET /health", "Origin: http://evil.example\r\n");
    assert!(status == 403 && !head.contains("access-control"), "{head}");
    let stream = TcpStream::connect(("127.0.0.1", node.client_port)).unwrap();
    write!(&stream, "GET /version HTTP/1.1\r\nHost: rebound.example:2379\r\n\r\n").unwrap();
    assert_eq!(self::head(&mut BufReader::new(stream)).0, 421);
    // A page can send whatever bytes it likes: no way round leads to gRPC.
    for content_type in ["application/grpc", "text/plain"] {
        let stream = TcpStream::connect(("127.0.0.1", node.client_port)).unwrap();
        let headers = format!("Host: rebound.example:2379\r\nContent-Type: {content_type}\r\nContent-Length: 8");
        write!(&stream, "POST /etcdserverpb.KV/Range HTTP/1.1\r\n{headers}\r\n\r\n\0\0\0\0\x03\n\x01k").unwrap();
        assert_eq!(self::head(&mut BufReader::new(stream)).0, 421, "{content_type}");
        let headers = format!("Content-Type: {content_type}\r\n");
        let mut stream = send(&node, "POST /etcdserverpb.KV/Range", &headers, "\0\0\0\0\x03\n\x01k");
        assert_eq!(self::head(&mut stream).0, 404, "{content_type}");
    }

    let folder = tempfile::tempdir().unwrap();
    let node = started_alone(&folder, &["--enable-grpc-gateway=false"]);
    assert_eq!(post(&node, "/v3/kv/range", "{}"), (404, "404 page not found\n".to_owned()));
    let (_, head) = self::head(&mut send(&node, "GET /health", "", ""));
    assert!(!head.contains("access-control"), "{head}");
}

#[test]
fn only_a_member_with_the_console_serves_it() {
    let other_site = "Origin: http://other.example\r\n";
    for (flags, page) in [(&[][..], 404), (&["--enable-console=true"][..], 200)] {
        let folder = tempfile::tempdir().unwrap();
        let node = started_alone(&folder, flags);
        let (status, headers) = head(&mut send(&node, "GET /console/", "", ""));
        assert_eq!(status, page, "{flags:?}");
        assert_eq!(headers.contains(&format!(":{}", node.client_port)), page == 200, "the policy names the member");
        let status = |headers| head(&mut send(&node, "POST /v3/maintenance/status", headers, "")).0;
        assert_eq!(status(other_site), 403, "{flags:?}");
        assert_eq!((status(""), status("Origin: http://localhost\r\n")), (200, 200), "{flags:?}");
    }
}

#[test]
fn every_port_refuses_other_sites_by_default() {
    let (folder, metrics) = (tempfile::tempdir().unwrap(), process::free_port());
    let node = started_alone(&folder, &["--enable-v2", &format!("--listen-metrics-urls=http://127.0.0.1:{metrics}")]);
    for (port, request) in [
        (node.client_port, "POST /v3/kv/range"),
        (node.client_port, "GET /v2/keys"),
        (node.client_port, "GET /debug/vars"),
        (metrics, "GET /metrics"),
        (node.peer_port, "GET /version"),
    ] {
        for (headers, expected) in [
            ("Host: any.example", 200),
            ("Host: localhost\r\nOrigin: https://other.example", 403),
            ("Host: rebound.example\r\nOrigin: http://rebound.example", 421),
            // A browser's POST always has an origin.
            ("Host: rebound.example\r\nUser-Agent: Mozilla/5.0", if request.starts_with("GET") { 421 } else { 200 }),
        ] {
            let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
            write!(&stream, "{request} HTTP/1.1\r\n{headers}\r\nContent-Length: 14\r\n\r\n{{\"key\":\"YQ==\"}}")
                .unwrap();
            assert_eq!(head(&mut BufReader::new(stream)).0, expected, "{request} {headers}");
        }
    }
}

#[test]
fn the_flags_that_refusals_name_admit_those_pages_and_change_nothing_else() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = started_alone(&folder, &[]);
    let port = node.client_port;
    let get = |host: &str, origin: Option<&str>| {
        let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
        let origin = origin.map_or_else(String::new, |origin| format!("Origin: {origin}\r\n"));
        write!(&stream, "GET /version HTTP/1.1\r\nHost: {host}\r\n{origin}Connection: close\r\n\r\n").unwrap();
        let mut stream = BufReader::new(stream);
        (head(&mut stream).0, std::io::read_to_string(stream).unwrap())
    };
    let pages = [("store.example", Some("http://store.example")), ("localhost", Some("https://tool.example:8443"))];
    for (host, origin) in pages {
        let (_, refusal) = get(host, origin);
        let (_, flag) = refusal.split_once("start the member with ").expect(&refusal);
        node.add_flags(&[&flag.trim_end_matches(['.', '\n']).replace('\'', "")]);
    }
    node.terminate();
    node.start_and_wait();
    for (host, origin) in pages.into_iter().chain([("127.0.0.1", None), ("any.example", None)]) {
        assert_eq!(get(host, origin).0, 200, "{host} {origin:?}");
    }
    assert_eq!(get("other.example", Some("http://other.example")).0, 421);
    assert_eq!(get("localhost", Some("https://other.example")).0, 403);
}

#[test]
fn transactions_have_the_limits_of_grpc() {
    let folder = tempfile::tempdir().unwrap();
    let node = started_alone(&folder, &[]);
    let nested = |levels| {
        let (open, close) = (r#"{"success":[{"request_txn":"#.repeat(levels), "}]}".repeat(levels));
        post(&node, "/v3/kv/txn", &format!(r#"{open}{{"success":[{{"request_put":{{"key":"YQ=="}}}}]}}{close}"#))
    };
    assert_eq!(nested(48).0, 200);
    assert!(nested(10_000).1.contains("recursion limit reached"));
    let many = post(&node, "/v3/kv/txn", &format!(r#"{{"compare":[{}{{}}]}}"#, "{},".repeat(200_000)));
    assert!(many.1.contains("too many operations"), "{many:?}");
}

#[test]
fn the_metrics_name_the_prefix_of_a_quota_only_without_authentication() {
    let folder = tempfile::tempdir().unwrap();
    let node = started_alone(&folder, &["--bcrypt-cost=4"]);
    let call = |method: &str, body| assert_eq!(post(&node, &format!("/v3/{method}"), body).0, 200, "{method}");
    call("quorate/quota/set", r#"{"prefix":"L3RlbmFudC8=","limit_bytes":1000}"#);
    assert!(post(&node, "/metrics", "").1.contains(r#"prefix="/tenant/""#));
    call("auth/user/add", r#"{"name":"root","password":"secret"}"#);
    call("auth/user/grant", r#"{"user":"root","role":"root"}"#);
    call("auth/enable", "");
    let metrics = post(&node, "/metrics", "").1;
    assert!(!metrics.contains("tenant") && metrics.contains(r#"prefix="<hidden>""#), "{metrics}");
}

#[test]
fn plain_http_has_gos_manners() {
    let folder = tempfile::tempdir().unwrap();
    let node = started_alone(&folder, &[]);
    let call = |request: &str, headers: &str| head(&mut send(&node, request, headers, ""));
    for (request, location) in [
        ("GET //health?serializable=true", "/health?serializable=true"),
        ("POST //v3/kv/put", "/v3/kv/put"),
        ("POST /v3//kv/put", "/v3/kv/put"),
        ("POST /v3", "/v3/"),
    ] {
        let (status, head) = call(request, "");
        assert!(status == 307 && head.contains(&format!("location: {location}\r\n")), "{request}: {head}");
    }
    for (request, status) in
        [("HEAD /version", 405), ("POST /health", 405), ("GET /health/", 404), ("HEAD /metrics", 200)]
    {
        assert_eq!(call(request, "").0, status, "{request}");
    }
    let long = format!("X-Long: {}\r\n{}", "x".repeat(900 << 10), "X-Short: x\r\n".repeat(200));
    assert_eq!(call("GET /version", &long).0, 200);
    let mut metrics = send(&node, "GET /metrics", "Accept-Encoding: deflate, gzip\r\nConnection: close\r\n", "");
    assert!(head(&mut metrics).1.contains("content-encoding: gzip\r\n"));
    let mut text = String::new();
    flate2::read::GzDecoder::new(metrics).read_to_string(&mut text).unwrap();
    assert!(text.contains("\netcd_server_has_leader 1\n"), "{text}");
}

#[test]
fn profiles_are_served_if_they_are_enabled() {
    let body = |node: &Node, path: &str| {
        let mut stream = send(node, &format!("GET {path}"), "Connection: close\r\n", "");
        let (status, _) = head(&mut stream);
        let mut body = Vec::new();
        stream.read_to_end(&mut body).unwrap();
        (status, String::from_utf8_lossy(&body).into_owned())
    };
    let folder = tempfile::tempdir().unwrap();
    let node = started_alone(&folder, &[]);
    assert_eq!(body(&node, "/debug/pprof/").0, 404);
    let (_, variables) = body(&node, "/debug/vars");
    let variables: serde_json::Value = serde_json::from_str(&variables).unwrap();
    assert_eq!(variables["raft.status"]["raftState"], "StateLeader", "{variables}");
    assert!(variables["memstats"]["Alloc"].as_u64() > Some(1 << 20), "{variables}");
    drop(node);

    let folder = tempfile::tempdir().unwrap();
    let node = started_alone(&folder, &["--enable-pprof"]);
    assert!(body(&node, "/debug/pprof/").1.contains("profile?seconds="));
    let (status, profile) = body(&node, "/debug/pprof/profile?seconds=1");
    assert!(status == 200 && profile.contains("nanoseconds"), "{status} {profile}");
    let (status, heap) = body(&node, "/debug/pprof/heap");
    assert!(status == 200 && heap.contains("inuse_space") && heap.contains("[stack]"), "{status} {heap}");
}
