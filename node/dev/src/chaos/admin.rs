//! The API calls that faults need. They go straight to a member's JSON gateway, so the relay does not affect them.

use std::io;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_core::error::Error;
use quorate_member::status::{COMPACTED, Reason};
use serde_json::{Value, json};

use super::poll;
use super::request::Lock;
use crate::client;
use crate::cluster::Cluster;

/// The key that is written and deleted to advance the revision.
pub(super) const SCRATCH_KEY: &str = "quorate-dev-chaos";

/// A client of one member.
pub(super) struct Admin<'a> {
    cluster: &'a Cluster,
    member: usize,
    token: Option<String>,
}

/// A lease that has not been removed yet. Times are in seconds.
#[derive(Clone, Copy)]
pub(super) struct Lease {
    pub(super) id: i64,
    pub(super) granted_ttl: i64,
    pub(super) remaining_ttl: i64,
    pub(super) has_keys: bool,
}

impl Lease {
    pub(super) fn ttl(self) -> Duration {
        Duration::from_secs(self.granted_ttl.unsigned_abs())
    }

    /// Estimates the time until the lease expires. The cluster reports only whole seconds, which the age of the last
    /// renewal refines.
    pub(super) fn time_left(self, renewal_age: Option<Duration>) -> Duration {
        let least = Duration::from_secs(self.remaining_ttl.max(0).unsigned_abs());
        self.ttl().saturating_sub(renewal_age.unwrap_or_default()).clamp(least, least + Duration::from_secs(1))
    }
}

/// The current holder of a lock.
pub(super) struct Holder {
    pub(super) lock: Lock,
    pub(super) lease: Lease,
    /// The revision at which the holder has created its key.
    pub(super) revision: i64,
}

impl<'a> Admin<'a> {
    /// Returns a client of the member with this index. If the command has enabled authentication, logs in as `ETCDCTL_USER`.
    pub(super) async fn connect(cluster: &'a Cluster, member: usize) -> io::Result<Self> {
        let mut admin = Self { cluster, member, token: None };
        match admin.revision().await {
            Err(error) if reason(&error) == Error::UserEmpty => {}
            result => return result.map(|_| admin),
        }
        let [user, password] = ["ETCDCTL_USER", "ETCDCTL_PASSWORD"].map(|name| std::env::var(name).unwrap_or_default());
        let login = if password.is_empty() { user.split_once(':') } else { Some((&*user, &*password)) };
        let (name, password) =
            login.ok_or_else(|| io::Error::other("authentication is enabled, so set ETCDCTL_USER=root:PASSWORD"))?;
        let reply = admin.call("auth/authenticate", json!({ "name": name, "password": password })).await?;
        admin.token = reply["token"].as_str().map(str::to_owned);
        Ok(admin)
    }

    /// Returns the cluster's current revision.
    pub(super) async fn revision(&self) -> io::Result<i64> {
        self.call_on_scratch_key("kv/range").await
    }

    /// Adds two revisions without leaving a key behind, and returns the second.
    pub(super) async fn advance_revision(&self) -> io::Result<i64> {
        let put = self.call_on_scratch_key("kv/put").await;
        // A put that has failed may still have been applied.
        put.and(self.call_on_scratch_key("kv/deleterange").await)
    }

    /// Compacts the history at `revision`, unless that has happened already.
    pub(super) async fn compact(&self, revision: i64) -> io::Result<()> {
        match self.call("kv/compaction", json!({ "revision": revision })).await {
            Err(error) if reason(&error) == COMPACTED => Ok(()),
            result => result.map(drop),
        }
    }

    /// Makes the member `name` the leader. This client's member must be the current leader.
    pub(super) async fn move_leader(&self, name: &str) -> io::Result<()> {
        let list = self.call("cluster/member/list", json!({})).await?;
        let member = list["members"].as_array().into_iter().flatten().find(|member| member["name"] == name);
        let member = member.ok_or_else(|| io::Error::other(format!("{name} is no longer a member")))?;
        self.call("maintenance/transfer-leadership", json!({ "targetID": member["ID"] })).await.map(drop)
    }

    pub(super) async fn lease_ids(&self) -> io::Result<Vec<i64>> {
        let list = self.call("lease/leases", json!({})).await?;
        Ok(list["leases"].as_array().into_iter().flatten().map(|lease| integer(&lease["ID"])).collect())
    }

    /// Returns the lease with this ID, or `None` if it is gone.
    pub(super) async fn lease(&self, id: i64) -> io::Result<Option<Lease>> {
        let reply = self.call("lease/timetolive", json!({ "ID": id.to_string(), "keys": true })).await?;
        let (granted_ttl, remaining_ttl) = (integer(&reply["grantedTTL"]), integer(&reply["TTL"]));
        Ok((granted_ttl > 0).then_some(Lease { id, granted_ttl, remaining_ttl, has_keys: !reply["keys"][0].is_null() }))
    }

    /// Returns the holder of `lock`, or `None` if it is free.
    pub(super) async fn holder(&self, lock: Lock) -> io::Result<Option<Holder>> {
        let (key, end) = match &lock {
            Lock::Key(key) => (key, Vec::new()),
            // The prefix ends with '/', and '0' is the next byte.
            Lock::Queue(prefix) => (prefix, [&prefix[..prefix.len() - 1], b"0"].concat()),
        };
        let (key, end) = (STANDARD.encode(key), STANDARD.encode(end));
        let range =
            json!({ "key": key, "range_end": end, "sort_target": "CREATE", "sort_order": "ASCEND", "limit": 1 });
        let reply = self.call("kv/range", range).await?;
        let [id, revision] = ["lease", "create_revision"].map(|field| integer(&reply["kvs"][0][field]));
        Ok(if id == 0 { None } else { self.lease(id).await?.map(|lease| Holder { lock, lease, revision }) })
    }

    pub(super) async fn revoke(&self, id: i64) -> io::Result<()> {
        self.call("lease/revoke", json!({ "ID": id.to_string() })).await.map(drop)
    }

    /// Calls a method of the KV service, and returns the revision of its reply.
    async fn call_on_scratch_key(&self, method: &str) -> io::Result<i64> {
        let reply = self.call(method, json!({ "key": STANDARD.encode(SCRATCH_KEY) })).await?;
        Ok(integer(&reply["header"]["revision"]))
    }

    async fn call(&self, method: &str, request: Value) -> io::Result<Value> {
        let member = &self.cluster.members()[self.member];
        tokio::select! {
            reply = client::call(member.address(), method, self.token.as_deref(), &request) => reply,
            // Clients may be waiting for this fault, so it must not wait for the end of another one.
            () = poll(|| !self.cluster.is_responsive(self.member)) => {
                Err(io::Error::other(format!("another fault has hit {}", member.name())))
            }
        }
    }
}

/// Classifies the member's message, which is the whole text of the error for a refused call.
fn reason(error: &io::Error) -> Reason {
    Reason::of(&error.to_string())
}

/// Reads a 64-bit field. The gateway writes it as a string, and omits it if it is zero.
fn integer(field: &Value) -> i64 {
    field.as_str().and_then(|text| text.parse().ok()).unwrap_or_default()
}
