//! The proxy's `MemberList` method, and the registration through which proxies find each other.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::response::Response;
use bytes::Bytes;
use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::cluster_client::ClusterClient;
use quorate_client::renew_when_due;
use quorate_member::client::{Kind, Lease};
use quorate_system::platform::host_name;
use serde_json::{Value, json};
use tonic::Status;
use tonic::metadata::MetadataMap;
use tracing::{info, warn};

use super::Proxy;
use super::forward::onward;
use super::unary::{Caller, unary};
use super::upstream::{OWN_CALL_TIMEOUT, own_call};

/// The address that a proxy advertises to clients and to other proxies.
#[derive(Clone, Debug)]
pub(super) struct Advertised {
    /// Where clients reach this proxy.
    pub(super) url: String,
    /// Where proxies register.
    pub(super) registry: Option<Registry>,
}

/// The key prefix under which proxies register. (etcd: `--resolver-prefix`, `--resolver-ttl`)
#[derive(Clone, Debug)]
pub(super) struct Registry {
    pub(super) prefix: String,
    /// The TTL of the registration's lease, in seconds.
    pub(super) ttl: i64,
}

pub(super) async fn list(State(proxy): State<Arc<Proxy>>, request: Request) -> Response {
    let limit = proxy.send_bytes_max;
    let answer =
        |proxy: Arc<Proxy>, Caller { metadata, .. }, message| async move { proxy.members(&metadata, message).await };
    unary(proxy, request, limit, answer).await
}

impl Proxy {
    /// Lists the registered proxies, or only this proxy if none are registered. If this proxy has no advertised URL,
    /// lists the cluster's members. (etcd)
    async fn members(
        &self,
        metadata: &MetadataMap,
        request: pb::MemberListRequest,
    ) -> Result<pb::MemberListResponse, Status> {
        let Some(advertised) = &self.advertised else {
            return self.cluster_members(metadata, request).await;
        };
        let mut members = match &advertised.registry {
            Some(registry) => self.registered(&registry.prefix).await?,
            None => vec![],
        };
        if members.is_empty() {
            members.push(member(host_name(), advertised.url.clone()));
        }
        Ok(pb::MemberListResponse { header: None, members })
    }

    /// Asks a member for the cluster's members.
    pub(super) async fn cluster_members(
        &self,
        metadata: &MetadataMap,
        request: pb::MemberListRequest,
    ) -> Result<pb::MemberListResponse, Status> {
        let send = |member| async move { ClusterClient::new(member).member_list(onward(metadata, request)).await };
        Ok(self.upstream.call(Kind::Read, send).await?.into_inner())
    }

    async fn registered(&self, prefix: &str) -> Result<Vec<pb::Member>, Status> {
        // `0` is the byte after `/`, so this range covers all keys under the prefix.
        let (key, range_end) = (Bytes::from(format!("{prefix}/")), Bytes::from(format!("{prefix}0")));
        let request = pb::RangeRequest { key, range_end, ..Default::default() };
        let reply = self.range(self.own_caller(&request), request).await?;
        Ok(reply.kvs.iter().filter_map(|kv| registered_member(&kv.value)).collect())
    }

    /// Registers this proxy for as long as it runs.
    pub(super) async fn stay_registered(self: Arc<Self>, url: String, registry: Registry) {
        const PAUSE: Duration = Duration::from_secs(1);
        loop {
            let schedule = Lease::new(quorate_client::now(), registry.ttl);
            match own_call(self.register(&url, &registry)).await {
                Ok(lease) => {
                    info!(addr = url, lease_ttl = registry.ttl, "registered session with lease");
                    self.keep_registered(lease, schedule).await;
                    warn!("session expired; possible network partition or server restart");
                }
                Err(status) => warn!(error = status.message(), "failed to create a session"),
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn register(&self, url: &str, registry: &Registry) -> Result<i64, Status> {
        let request = pb::LeaseGrantRequest { ttl: registry.ttl, id: 0 };
        let grant = |member| async move { self.lease(member).lease_grant(request).await };
        let lease = self.upstream.call(Kind::Write, grant).await?.into_inner().id;
        let metadata = json!({ "name": host_name() }).to_string();
        let value = json!({ "Op": 0, "Addr": url, "Metadata": metadata }).to_string();
        let key = format!("{}/{url}", registry.prefix);
        let put = pb::PutRequest { key: key.into(), value: value.into(), lease, ..Default::default() };
        self.put(self.own_caller(&put), put).await?;
        Ok(lease)
    }

    /// Returns once the lease has expired.
    async fn keep_registered(self: &Arc<Self>, lease: i64, mut schedule: Lease) {
        let metadata = MetadataMap::new();
        while renew_when_due(&mut schedule, OWN_CALL_TIMEOUT, || self.keep_alive(&metadata, lease)).await.is_some() {}
    }
}

fn member(name: String, url: String) -> pb::Member {
    pb::Member { name, client_ur_ls: vec![url], ..Default::default() }
}

/// Parses a registration in the format of etcd's client library.
fn registered_member(value: &[u8]) -> Option<pb::Member> {
    let endpoint: Value = serde_json::from_slice(value).ok()?;
    let metadata: Value = serde_json::from_str(endpoint["Metadata"].as_str().unwrap_or("{}")).ok()?;
    let name = metadata["name"].as_str().unwrap_or_default().to_owned();
    Some(member(name, endpoint["Addr"].as_str()?.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registered_proxies_are_read_as_etcd_writes_them() {
        let value = br#"{"Op":0,"Addr":"10.0.0.1:23790","Metadata":"{\"name\":\"h1\"}"}"#;
        assert_eq!(registered_member(value), Some(member("h1".to_owned(), "10.0.0.1:23790".to_owned())));
        assert_eq!(registered_member(b"{}"), None);
        assert_eq!(registered_member(b"?"), None);
    }
}
