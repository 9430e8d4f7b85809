//! The faults that hold single requests and replies.

use std::io::Read as _;
use std::time::Duration;

use quorate_api::etcdserverpb::kv_client::KvClient;
use quorate_api::etcdserverpb::{PutRequest, RangeRequest};
use rustix::process::Signal;

use super::chaos::{end_command, post, start};
use super::parent::{VALUE, put, put_body, send};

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
