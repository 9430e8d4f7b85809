//! The requests and calls that many tests make.

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::cluster_client::ClusterClient;
use quorate_api::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_api::etcdserverpb::watch_request::RequestUnion;
use tonic::{Code, Request, Status};

use super::process::{Node, until_ok};

pub(crate) fn put(key: &str, value: &str) -> pb::PutRequest {
    pb::PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() }
}

pub(crate) fn get(key: &str) -> pb::RangeRequest {
    pb::RangeRequest { key: key.to_owned().into(), ..Default::default() }
}

pub(crate) fn op(request: pb::request_op::Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

pub(crate) fn create_watch(create: pb::WatchCreateRequest) -> pb::WatchRequest {
    pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

/// Returns the request that watches the future changes of `key`.
pub(crate) fn watch_key(key: &str) -> pb::WatchRequest {
    create_watch(pb::WatchCreateRequest { key: key.to_owned().into(), ..Default::default() })
}

/// Returns a request that fails if the member has no leader.
pub(crate) fn requiring_leader<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("hasleader", "true".parse().unwrap());
    request
}

/// Returns the code and the message of a call that must have failed.
pub(crate) fn refusal<T: std::fmt::Debug>(result: Result<T, Status>) -> (Code, String) {
    let status = result.expect_err("the call must fail");
    (status.code(), status.message().to_owned())
}

impl Node {
    /// Sets `key` to `v`, and returns the new revision.
    pub(crate) async fn write(&self, key: &str) -> Result<i64, Status> {
        Ok(self.kv().await.put(put(key, "v")).await?.into_inner().header.unwrap().revision)
    }

    /// Sets `key` to `v`, and retries until that succeeds.
    pub(crate) async fn eventually_write(&self, key: &str) {
        until_ok(self, async || self.write(key).await).await;
    }

    /// Returns the number of keys that begin with `k`.
    pub(crate) async fn count_keys(&self) -> i64 {
        let all = pb::RangeRequest { range_end: "l".into(), count_only: true, ..get("k") };
        self.kv().await.range(all).await.unwrap().into_inner().count
    }

    /// Returns the cluster's members, by a linearizable read.
    pub(crate) async fn members(&self) -> Vec<pb::Member> {
        let mut client = ClusterClient::new(self.channel().await);
        client.member_list(pb::MemberListRequest { linearizable: true }).await.unwrap().into_inner().members
    }

    pub(crate) async fn status(&self) -> pb::StatusResponse {
        MaintenanceClient::new(self.channel().await).status(pb::StatusRequest {}).await.unwrap().into_inner()
    }

    /// Returns the hash of the member's history up to `revision`, or of all of it if that is 0.
    pub(crate) async fn hash_kv(&self, revision: i64) -> pb::HashKvResponse {
        MaintenanceClient::new(self.channel().await).hash_kv(pb::HashKvRequest { revision }).await.unwrap().into_inner()
    }
}
