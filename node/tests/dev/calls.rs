//! The faults that hold or fail single requests and replies.

use std::io::Read as _;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use quorate_api::etcdserverpb::kv_client::KvClient;
use quorate_api::etcdserverpb::watch_client::WatchClient;
use quorate_api::etcdserverpb::{PutRequest, RangeRequest, WatchResponse};
use rustix::process::Signal;
use tonic::{Code, Request, Streaming};

use super::chaos::{end_command, post, start};
use super::parent::{VALUE, put, put_body, request, send};
use crate::calls::{requiring_leader, watch_key};

#[test]
fn a_held_read_waits_for_a_write_to_its_own_keys() {
    for (fault, sees_write) in [("late-request", true), ("late-reply", false)] {
        let (dev, port) = start("none", "1");
        dev.fault(&format!("{fault}/start?duration=1h"));
        // The range is from "aaa" to "ccc". The puts write "ddd" and "bbb".
        let mut read = send(port, "POST /v3/kv/range", "", r#"{"key":"YWFh","range_end":"Y2Nj"}"#).unwrap();
        dev.until_printed(r#"a Range of "aaa"."#);
        put(port, "ZGRk");
        assert_eq!(dev.try_fault(&format!("{fault}/wait?timeout=300ms")).0, 504);
        put(port, "YmJi");
        let mut reply = String::new();
        read.read_to_string(&mut reply).unwrap();
        assert!(reply.contains("header") && reply.contains(VALUE) == sees_write, "{reply}");
    }
}

#[test]
fn a_held_watch_misses_a_write() {
    let (dev, port) = start("none", "1");
    dev.fault("late-request/start?duration=1h");
    let mut watch = send(port, "POST /v3/watch", "", r#"{"create_request":{"key":"key1"}}"#).unwrap();
    dev.until_printed("Held a Watch of ");
    put(port, "key1");
    let mut created = String::new();
    while !created.contains("created") {
        let mut byte = [0];
        watch.read_exact(&mut byte).unwrap();
        created.push(byte[0].into());
    }
    assert!(created.contains(r#""revision":"2""#), "{created}");
}

#[test]
fn a_random_fault_hits_the_first_call_and_spares_its_retry() {
    // A seed spares one kind of call in 16.
    let is_hit = |key| {
        let (_dev, port) = start("lost-reply", "1");
        post(port, "kv/put", &put_body(key)).is_empty()
            && post(port, "kv/put", &put_body(key)).contains(r#""revision":"3""#)
    };
    assert!(["YWFh", "YmJi", "Y2Nj"].into_iter().any(is_hit));
}

#[tokio::test]
#[ignore = "slow: waits for a long hang"]
async fn a_failed_call_does_not_shorten_a_hang() {
    let (dev, port) = start("hang,failed-call --steps 1@0s,2@0s", "1");
    let mut client = KvClient::connect(format!("http://127.0.0.1:{port}")).await.unwrap();
    for _ in 0..10 {
        if client.range(RangeRequest { key: "a".into(), ..RangeRequest::default() }).await.is_ok() {
            break;
        }
    }
    dev.until_printed("Delivered the delayed data");
    let output = dev.output();
    let first_hang = output.split("Delivered the delayed data").next().unwrap();
    assert!(first_hang.contains("A call is still waiting"), "{output}");
}

#[tokio::test]
async fn delays_fail_no_call_on_a_shared_connection() {
    let (mut dev, port) = start("delays --require-faults", "1");
    let client = KvClient::connect(format!("http://127.0.0.1:{port}")).await.unwrap();
    let work = async |key: &'static str| {
        let mut client = client.clone();
        for version in 1..=20 {
            client.put(PutRequest { key: key.into(), ..PutRequest::default() }).await.unwrap();
            let reply = client.range(RangeRequest { key: key.into(), ..RangeRequest::default() }).await.unwrap();
            assert_eq!(reply.into_inner().kvs[0].version, version);
        }
    };
    let all = async { tokio::join!(work("a"), work("b"), work("c")) };
    tokio::time::timeout(Duration::from_secs(120), all).await.unwrap();
    assert_eq!(end_command(&mut dev, Signal::USR2), Some(0));
    for event in ["Held a Put", "Held a Range", "Held the reply"] {
        assert!(dev.output().contains(event), "{event}");
    }
}

#[tokio::test]
async fn a_failed_write_has_not_run_and_leaves_its_connection_usable() {
    let (dev, port) = start("none", "1");
    dev.fault("failed-call/start");
    let reply = request(port, "POST /v3/kv/put", "", &put_body("key1"));
    assert_eq!(reply, (503, r#"{"code":14,"message":"etcdserver: request timed out"}"#.to_owned()));

    let mut client = KvClient::connect(format!("http://127.0.0.1:{port}")).await.unwrap();
    for (revision, bytes) in (2..).zip([1, 1 << 20, 1]) {
        let write = PutRequest { key: "a".into(), value: vec![0; bytes].into(), ..PutRequest::default() };
        dev.fault("failed-call/start");
        let error = client.put(write.clone()).await.unwrap_err();
        assert_eq!((error.code(), error.message()), (Code::Unavailable, "etcdserver: request timed out"));
        assert_eq!(client.put(write).await.unwrap().into_inner().header.unwrap().revision, revision);
    }
}

#[tokio::test]
async fn only_the_go_clients_own_retries_of_a_read_with_a_short_deadline_fail_too() {
    let (dev, port) = start("none", "1");
    let mut client = KvClient::connect(format!("http://127.0.0.1:{port}")).await.unwrap();
    for (header, seconds, is_retry_failed) in
        [("other", 9, false), ("client-api-version", 60, false), ("client-api-version", 9, true)]
    {
        let mut read = async || {
            let mut read = Request::new(RangeRequest { key: "a".into(), ..RangeRequest::default() });
            read.metadata_mut().insert(header, "3.7".parse().unwrap());
            read.set_timeout(Duration::from_secs(seconds));
            client.range(read).await
        };
        // On a busy machine, a retry can come too late to count as one.
        let mut has_failed_retry = false;
        for _ in 0..5 {
            dev.fault("failed-call/start");
            assert_eq!(read().await.unwrap_err().message(), "etcdserver: leader changed");
            has_failed_retry |= read().await.is_err();
            dev.fault("failed-call/stop");
        }
        assert_eq!(has_failed_retry, is_retry_failed, "{header} {seconds}");
    }
}

/// Returns an established watch of "aaa" that requires a leader.
async fn watch(port: u16) -> Streaming<WatchResponse> {
    let request = requiring_leader(stream::iter([watch_key("aaa")]).chain(stream::pending()));
    let mut client = WatchClient::connect(format!("http://127.0.0.1:{port}")).await.unwrap();
    let mut responses = client.watch(request).await.unwrap().into_inner();
    assert!(responses.message().await.unwrap().unwrap().created);
    responses
}

/// Returns the revisions of the events in the next response.
async fn next_revisions(watch: &mut Streaming<WatchResponse>) -> tonic::Result<Vec<i64>> {
    let response = tokio::time::timeout(Duration::from_secs(60), watch.message()).await.unwrap()?.unwrap();
    Ok(response.events.into_iter().map(|event| event.kv.unwrap().mod_revision).collect())
}

#[tokio::test]
async fn held_events_arrive_in_one_response() {
    let (dev, port) = start("none", "1");
    let mut watch = watch(port).await;
    dev.fault("late-event/start?duration=1h");
    put(port, "YWFh");
    dev.until_printed(r#"Held the events of a Watch, beginning with "aaa"."#);
    put(port, "YWFh");
    assert_eq!(next_revisions(&mut watch).await.unwrap(), [2, 3]);
    put(port, "YWFh");
    assert_eq!(next_revisions(&mut watch).await.unwrap(), [4]);
}

#[tokio::test]
async fn a_watch_that_requires_a_leader_fails_without_a_gap() {
    let (_dev, port) = start("failed-call --steps 1:Watch", "1");
    let mut watch = watch(port).await;
    for revision in 2..100 {
        put(port, "YWFh");
        match next_revisions(&mut watch).await {
            Ok(revisions) => assert_eq!(revisions, [revision]),
            Err(error) => {
                return assert_eq!((error.code(), error.message()), (Code::Unavailable, "etcdserver: no leader"));
            }
        }
    }
    panic!("the watch has not failed");
}
