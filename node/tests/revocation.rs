//! Access that is taken away ends, also for open streams and signed tokens.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::kv_client::KvClient;
use quorate_api::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_api::etcdserverpb::watch_client::WatchClient;
use quorate_api::v3lockpb::LockRequest;
use quorate_api::v3lockpb::lock_client::LockClient;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Streaming};

use crate::auth::{secured, token, unary, with};
use crate::calls::{create_watch, get, put, watch_key};
use crate::process::{self, Node, TIMEOUT};
use crate::proxy::Proxy;

fn started(directory: &tempfile::TempDir, flags: &[&str]) -> Vec<Node> {
    process::started(directory, 1, &[&["--bcrypt-cost=4"], flags].concat())
}

fn revoke(name: &str, role: &str) -> pb::AuthUserRevokeRoleRequest {
    pb::AuthUserRevokeRoleRequest { name: name.into(), role: role.into() }
}

fn grant(user: &str, role: &str) -> pb::AuthUserGrantRoleRequest {
    pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() }
}

/// Sets the user's password to the same text, with a new salt.
fn change_password(name: &str) -> pb::AuthUserChangePasswordRequest {
    pb::AuthUserChangePasswordRequest { name: name.into(), password: format!("{name}-password"), ..Default::default() }
}

/// Watches the key `b`.
async fn watch(channel: Channel, token: &str) -> Streaming<pb::WatchResponse> {
    let requests = tokio_stream::once(watch_key("b"));
    let mut replies = WatchClient::new(channel).watch(with(token, requests)).await.unwrap().into_inner();
    assert!(!replies.message().await.unwrap().unwrap().canceled);
    replies
}

/// Returns the value of the next event, or the code with which the stream ends.
async fn next(watch: &mut Streaming<pb::WatchResponse>) -> Result<bytes::Bytes, Code> {
    let reply = tokio::time::timeout(TIMEOUT, watch.message()).await.unwrap().map_err(|status| status.code())?;
    Ok(reply.unwrap().events[0].kv.clone().unwrap().value)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_ends_with_its_access_but_not_with_its_token() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = started(&directory, &["--auth-token-ttl=3"]);
    let (node, channel) = (&nodes[0], nodes[0].channel().await);
    let mut anonymous = watch(channel.clone(), "").await;
    secured(&nodes).await;
    assert_eq!(next(&mut anonymous).await, Err(Code::Unavailable));

    let mut reader = watch(channel.clone(), &token(node, "reader").await.unwrap()).await;
    tokio::time::sleep(Duration::from_secs(4)).await;
    let root = token(node, "root").await.unwrap();
    unary(channel.clone(), &root, revoke("writer", "w")).await.unwrap();
    unary(channel.clone(), &root, put("b", "allowed")).await.unwrap();
    assert_eq!(next(&mut reader).await, Ok("allowed".into()));
    unary(channel.clone(), &root, change_password("reader")).await.unwrap();
    assert_eq!(next(&mut reader).await, Err(Code::Unavailable));

    let mut reader = watch(channel.clone(), &token(node, "reader").await.unwrap()).await;
    unary(channel.clone(), &root, revoke("reader", "r")).await.unwrap();
    unary(channel, &root, put("b", "secret")).await.unwrap();
    assert_eq!(next(&mut reader).await, Err(Code::Unavailable));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_watch_of_a_forbidden_key_does_not_end_its_stream() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = started(&directory, &[]);
    secured(&nodes).await;
    let creates = [("forbidden", -1), ("b", 0)].map(|(key, start_revision)| {
        let create = pb::WatchCreateRequest { key: key.into(), start_revision, ..Default::default() };
        create_watch(create)
    });
    let requests = with(&token(&nodes[0], "reader").await.unwrap(), tokio_stream::iter(creates));
    let mut replies = WatchClient::new(nodes[0].channel().await).watch(requests).await.unwrap().into_inner();
    assert!(replies.message().await.unwrap().unwrap().canceled);
    assert!(!replies.message().await.unwrap().unwrap().canceled);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_serves_nothing_to_a_user_who_lost_the_permission_on_a_member() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = started(&directory, &[]);
    secured(&nodes).await;
    let proxy = Proxy::grpc(directory.path(), &nodes, &[]);
    let (root, reader) = (token(&nodes[0], "root").await.unwrap(), token(&nodes[0], "reader").await.unwrap());
    let (direct, proxied) = (nodes[0].channel().await, proxy.channel().await);
    let (mut kept, mut lost) = (watch(proxied.clone(), &root).await, watch(proxied.clone(), &reader).await);
    let get = pb::RangeRequest { key: "a".into(), serializable: true, ..Default::default() };
    unary(proxied.clone(), &reader, get.clone()).await.unwrap();

    unary(direct.clone(), &root, revoke("reader", "r")).await.unwrap();
    unary(direct, &root, put("b", "secret")).await.unwrap();
    assert_eq!(unary(proxied, &reader, get).await.unwrap_err().code(), Code::PermissionDenied);
    assert_eq!((next(&mut kept).await, next(&mut lost).await), (Ok("secret".into()), Err(Code::Unavailable)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_lock_ends_without_the_permission_to_write() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = started(&directory, &[]);
    secured(&nodes).await;
    let (channel, root) = (nodes[0].channel().await, token(&nodes[0], "root").await.unwrap());
    unary(channel.clone(), &root, grant("reader", "w")).await.unwrap();
    unary(channel.clone(), &root, put("b/holder", "")).await.unwrap();
    let request = with(&token(&nodes[0], "reader").await.unwrap(), LockRequest { name: "b".into(), lease: 7 });
    let mut locks = LockClient::new(channel.clone());
    let waiting = tokio::spawn(async move { locks.lock(request).await });
    let queued = get("b/7");
    while unary(channel.clone(), &root, queued.clone()).await.unwrap().count == 0 {
        assert!(!waiting.is_finished());
    }
    unary(channel, &root, revoke("reader", "w")).await.unwrap();
    let refusal = tokio::time::timeout(TIMEOUT, waiting).await.unwrap().unwrap().unwrap_err();
    assert_eq!(refusal.message(), "etcdserver: permission denied");
}

#[tokio::test(flavor = "multi_thread")]
async fn unfinished_downloads_end_with_the_role() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = started(&directory, &[]);
    let channel = nodes[0].channel().await;
    for number in 0..200 {
        unary(channel.clone(), "", put(&format!("k{number}"), &"x".repeat(200_000))).await.unwrap();
    }
    secured(&nodes).await;
    let root = token(&nodes[0], "root").await.unwrap();
    unary(channel.clone(), &root, grant("nothing", "root")).await.unwrap();
    let admin = token(&nodes[0], "nothing").await.unwrap();
    // A small window keeps the member from sending everything at once.
    let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{}", nodes[0].client_port)).unwrap();
    let slow = || endpoint.clone().initial_stream_window_size(1 << 16).connect_lazy();
    let snapshot = MaintenanceClient::new(slow()).snapshot(with(&admin, pb::SnapshotRequest {})).await;
    let all = pb::RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    let range = KvClient::new(slow()).range_stream(with(&admin, all)).await;
    let (mut snapshot, mut range) = (snapshot.unwrap().into_inner(), range.unwrap().into_inner());
    snapshot.message().await.unwrap();
    range.message().await.unwrap();

    unary(channel, &root, revoke("nothing", "root")).await.unwrap();
    assert_eq!((end(snapshot).await, end(range).await), (Code::PermissionDenied, Code::PermissionDenied));
}

async fn end<T>(mut stream: Streaming<T>) -> Code {
    loop {
        match stream.message().await {
            Ok(Some(_)) => {}
            Ok(None) => return Code::Ok,
            Err(status) => return status.code(),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_signed_token_ends_with_its_password_and_its_user() {
    let directory = tempfile::tempdir().unwrap();
    let secret = directory.path().join("secret");
    std::fs::write(&secret, "of nobody else").unwrap();
    let nodes = started(&directory, &[&format!("--auth-token=jwt,sign-method=HS256,priv-key={}", secret.display())]);
    secured(&nodes).await;
    let (channel, root) = (nodes[0].channel().await, token(&nodes[0], "root").await.unwrap());
    let administers = async |token: &str| {
        let read = unary(channel.clone(), token, pb::AuthUserListRequest {}).await.is_ok();
        (read, unary(channel.clone(), token, grant("reader", "r")).await.is_ok())
    };
    let first = token(&nodes[0], "nothing").await.unwrap();
    unary(channel.clone(), &root, grant("nothing", "root")).await.unwrap();
    assert_eq!(administers(&first).await, (true, true));
    unary(channel.clone(), &root, change_password("nothing")).await.unwrap();
    assert_eq!(administers(&first).await, (false, false));

    let second = token(&nodes[0], "nothing").await.unwrap();
    unary(channel.clone(), &root, pb::AuthUserDeleteRequest { name: "nothing".into() }).await.unwrap();
    let add =
        pb::AuthUserAddRequest { name: "nothing".into(), password: "nothing-password".into(), ..Default::default() };
    unary(channel.clone(), &root, add).await.unwrap();
    unary(channel.clone(), &root, grant("nothing", "root")).await.unwrap();
    assert_eq!(administers(&second).await, (false, false));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_user_has_the_supplied_hash_and_never_the_empty_password() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = started(&directory, &[]);
    let channel = nodes[0].channel().await;
    // Public test vectors, for the password `a` and the empty one.
    let of_a = BASE64_STANDARD.encode("$2a$06$m0CrhHm10qJ3lXRY.5zDGO3rS2KdeeWLuGmsfGlMfOxih58VYVfxe");
    let of_empty = BASE64_STANDARD.encode("$2a$06$DCq7YPn5Rq63x1Lad4cll.TV4S6ytwfsfvkgY8jIucDrjc8deX1s.");
    let users = [("hashed", of_a), ("stored", of_empty), ("unset", String::new())];
    for (name, hashed_password) in users.clone() {
        let add = pb::AuthUserAddRequest { name: name.into(), hashed_password, ..Default::default() };
        unary(channel.clone(), "", add).await.unwrap();
    }
    secured(&nodes).await;
    let mut auth = pb::auth_client::AuthClient::new(channel);
    auth.authenticate(pb::AuthenticateRequest { name: "hashed".into(), password: "a".into() }).await.unwrap();
    for (name, _) in users {
        let login = pb::AuthenticateRequest { name: name.into(), password: String::new() };
        let refusal = auth.authenticate(login).await.unwrap_err();
        assert_eq!(refusal.code(), Code::InvalidArgument, "{name}");
    }
}
