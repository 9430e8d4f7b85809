//! Tests legitimate clients that h2 and hyper reject by default. Most tests also run against etcd.
//!
//! `QUORATE_HEADER_SEEDS=n` sets the number of connections with random header blocks.

use std::io::{Read as _, Write as _};
use std::path::Path;

use quorate_core::rng::Rng;
use rustix::process::Signal;

use crate::http2::{ACK, Client, DATA, END_STREAM, Encoder, PING, RST_STREAM, call, frame, message, open};
use crate::listening::{Listening, VALUE, quorate, test_both_servers};
use crate::process::free_port;

const RANGE: &str = "/etcdserverpb.KV/Range";
/// A range request for the key `k`.
const GET: &[u8] = b"\x0a\x01k";

fn has_value(response: &[u8]) -> bool {
    response.windows(VALUE.len()).any(|bytes| bytes == VALUE.as_bytes())
}

/// Checks that the connection serves a new call on `stream`.
async fn assert_serves(client: &mut Client, stream: u32, server: &Listening) {
    client.send([open(stream, RANGE), message(stream, END_STREAM, GET)].concat());
    assert_eq!(client.response(stream).await.map(|data| has_value(&data)), Ok(true), "{}", server.name);
}

/// Sends calls with random authorities, metadata and HPACK encodings on one connection.
async fn send_random_headers(server: &Listening, seed: u64) {
    const AUTHORITIES: [&str; 12] = [
        "127.0.0.1:2379",
        "[::1]:2379",
        "#initially=[http://127.0.0.1:2379]",
        "/run/store/client.sock",
        "run%2Fstore%2Fclient.sock",
        "http://127.0.0.1:2379",
        "127.0.0.1:2379,127.0.0.2:2379",
        "::1:2379",
        "user@",
        "my store",
        "bücher.example",
        "",
    ];
    const COPIED: [(&str, &str); 5] = [
        ("keep-alive", "timeout=5"),
        ("proxy-connection", "keep-alive"),
        ("transfer-encoding", "chunked"),
        ("upgrade", "h2c"),
        ("te", "trailers, deflate"),
    ];
    let (mut client, mut encoder) = (Client::new(server.connect().await).await, Encoder::new(seed));
    let mut rng = Rng::new(seed).split(1);
    // The table has entries by the time that the first unusual field arrives.
    let ordinary = rng.below(20) as u32;
    for number in 0..40 {
        let (stream, is_known) = (2 * number + 1, rng.chance(3, 4));
        let authority = AUTHORITIES[rng.below(if number < ordinary { 2 } else { 12 }) as usize];
        let mut fields = call(if is_known { RANGE } else { "/etcdserverpb.KV/Nope" }, authority);
        fields[..4].rotate_left(rng.below(4) as usize);
        let filler = "x".repeat([0, 10, 300, 3000, 5000][rng.below(5) as usize] + rng.below(3) as usize);
        fields.insert(4, (["user-agent", "x-filler"][rng.below(2) as usize], &filler));
        if number >= ordinary && rng.chance(1, 4) {
            fields.push(COPIED[rng.below(5) as usize]);
        }
        client.send([encoder.headers(stream, &fields), message(stream, END_STREAM, GET)].concat());
        // A wrong table would change the path, or end the connection.
        let found = client.response(stream).await.map(|data| has_value(&data));
        assert_eq!(found, Ok(is_known), "seed {seed}, call {number} to {authority:?}: {}", server.name);
    }
}

test_both_servers!(any_authority_is_served_however_it_is_encoded);
async fn any_authority_is_served_however_it_is_encoded(program: &Path) {
    let seeds = std::env::var("QUORATE_HEADER_SEEDS").map_or(10, |count| count.parse().unwrap());
    for server in &Listening::member_and_proxy(program, &[]).await {
        for seed in 0..seeds {
            send_random_headers(server, seed).await;
        }
    }
}

test_both_servers!(a_connection_outlives_a_burst_of_cancelled_calls);
async fn a_connection_outlives_a_burst_of_cancelled_calls(program: &Path) {
    const CALLS: u32 = 5000;
    for server in &Listening::member_and_proxy(program, &[]).await {
        let mut client = Client::new(server.connect().await).await;
        let cancelled = |stream| [open(stream, RANGE), frame(RST_STREAM, 0, stream, &[0, 0, 0, 8])].concat();
        server.signal(Signal::STOP);
        client.send((0..CALLS).flat_map(|number| cancelled(2 * number + 1)).collect());
        server.signal(Signal::CONT);
        assert_serves(&mut client, 2 * CALLS + 1, server).await;
    }
}

test_both_servers!(a_connection_outlives_data_for_calls_that_have_failed);
async fn a_connection_outlives_data_for_calls_that_have_failed(program: &Path) {
    const CALLS: u32 = 1500;
    let server = Listening::member(program, "http", &[]).await;
    let (mut client, streams) = (Client::new(server.connect().await).await, (0..CALLS).map(|number| 2 * number + 1));
    client.send(streams.clone().flat_map(|stream| open(stream, "/etcdserverpb.KV/Nope")).collect());
    let mut reset = 0;
    while reset < CALLS {
        reset += u32::from(client.next().await.unwrap().kind == RST_STREAM);
    }
    // On a slow network, the requests are under way before the client learns that.
    client.send(streams.flat_map(|stream| message(stream, END_STREAM, GET)).collect());
    assert_serves(&mut client, 2 * CALLS + 1, &server).await;
}

test_both_servers!(a_connection_outlives_calls_beyond_the_stream_limit);
async fn a_connection_outlives_calls_beyond_the_stream_limit(program: &Path) {
    const CALLS: u32 = 1500;
    let server = Listening::member(program, "http", &["--max-concurrent-streams=2"]).await;
    let mut client = Client::new(server.connect().await).await;
    client.send((0..CALLS).flat_map(|number| open(2 * number + 1, RANGE)).collect());
    client.send(message(1, END_STREAM, GET));
    assert_eq!(client.response(1).await.map(|data| has_value(&data)), Ok(true), "{}", server.name);
}

test_both_servers!(requests_may_arrive_in_small_and_empty_frames);
async fn requests_may_arrive_in_small_and_empty_frames(program: &Path) {
    /// With two streams this is more than h2 keeps, and it fits into Go's initial window.
    const KEY_BYTES: usize = 30_000;
    for server in &Listening::member_and_proxy(program, &[]).await {
        let mut client = Client::new(server.connect().await).await;
        // The keys from `k` to `lll...`.
        let mut range = [GET, &[0x12]].concat();
        prost::encoding::encode_varint(KEY_BYTES as u64, &mut range);
        range.extend([b'l'; KEY_BYTES]);
        let mut burst = [open(1, RANGE), open(3, RANGE), frame(DATA, 0, 1, &[]).repeat(500)].concat();
        // The last byte is withheld, because etcd would answer both requests at once and in any order.
        let request = message(1, 0, &range);
        let (last, bytes) = request[9..].split_last().unwrap();
        for byte in bytes {
            burst.extend([1, 3].into_iter().flat_map(|stream| frame(DATA, 0, stream, &[*byte])));
        }
        server.signal(Signal::STOP);
        client.send(burst);
        server.signal(Signal::CONT);
        for stream in [1, 3] {
            client.send(frame(DATA, END_STREAM, stream, &[*last]));
            assert_eq!(client.response(stream).await.map(|data| has_value(&data)), Ok(true), "{}", server.name);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn small_requests_may_queue_up_behind_a_busy_stream() {
    // Each waits for the leader, so they arrive much faster than they are read.
    const KEEP_ALIVES: usize = 100_000;
    for server in &Listening::member_and_proxy(&quorate(), &[]).await {
        let mut client = Client::new(server.connect().await).await;
        client.send(
            [open(1, "/etcdserverpb.Lease/LeaseKeepAlive"), message(1, 0, b"\x08\x01").repeat(KEEP_ALIVES)].concat(),
        );
        assert_serves(&mut client, 3, server).await;
    }
}

/// Pings six times on a connection without calls. Returns why the server closed it, if it did.
async fn ping_while_idle(server: &Listening) -> Result<(), String> {
    let mut client = Client::new(server.connect().await).await;
    for _ in 0..6 {
        client.send(frame(PING, 0, 0, b"is there"));
        while !matches!(client.next().await?, answer if (answer.kind, answer.flags) == (PING, ACK)) {}
    }
    Ok(())
}

test_both_servers!(pings_are_limited_except_on_a_tls_port_that_also_serves_http);
async fn pings_are_limited_except_on_a_tls_port_that_also_serves_http(program: &Path) {
    let shared = Listening::member(program, "https", &[]).await;
    assert_eq!(ping_while_idle(&shared).await, Ok(()), "{}", shared.name);
    for server in &Listening::member_and_proxy(program, &[]).await {
        assert_eq!(ping_while_idle(server).await, Err("GOAWAY 11 too_many_pings".into()), "{}", server.name);
    }
    let http = format!("--listen-client-http-urls=https://127.0.0.1:{}", free_port());
    let grpc_only = Listening::member(program, "https", &[&http]).await;
    assert_eq!(ping_while_idle(&grpc_only).await, Err("GOAWAY 11 too_many_pings".into()), "{}", grpc_only.name);
}

test_both_servers!(a_probe_may_close_its_sending_side_after_the_request);
async fn a_probe_may_close_its_sending_side_after_the_request(program: &Path) {
    let server = Listening::member(program, "http", &[]).await;
    // hyper drops the request only if the end arrives at an unlucky moment.
    for request in ["GET /metrics HTTP/1.0\r\n\r\n", "GET /metrics HTTP/1.1\r\nHost: a\r\n\r\n"].repeat(20) {
        let mut stream = std::net::TcpStream::connect(("127.0.0.1", server.port)).unwrap();
        stream.set_read_timeout(Some(std::time::Duration::from_secs(60))).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        stream.shutdown(std::net::Shutdown::Write).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        assert!(response.contains(" 200 OK") && response.contains("etcd"), "{response:?}: {}", server.name);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn endless_headers_end_the_connection() {
    const CONTINUATION: u8 = 9;
    for server in &Listening::member_and_proxy(&quorate(), &[]).await {
        let mut client = Client::new(server.connect().await).await;
        let mut unfinished = open(1, RANGE);
        unfinished[4] = 0;
        client.send([unfinished, frame(CONTINUATION, 0, 1, &[]).repeat(150_000)].concat());
        // The connection can be reset before the client has read GOAWAY.
        let ended = client.response(1).await.unwrap_err();
        assert!(ended.starts_with("GOAWAY 1 ") || ended.contains("reset"), "{ended}");
        assert_serves(&mut Client::new(server.connect().await).await, 1, server).await;
    }
}
