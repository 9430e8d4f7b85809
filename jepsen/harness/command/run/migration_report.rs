//! Reads a member's reports about a migration from etcd: Quorate's `/migration`, and etcd's `/version`.

use std::time::Duration;

use anyhow::{Context as _, bail};
use serde_json::Value;

use crate::run::gateway::Gateway;

const TIMEOUT: Duration = Duration::from_secs(2);

/// A Quorate member's answer to `GET /migration`.
#[derive(Clone, Debug)]
pub(crate) struct MigrationReport(Value);

impl MigrationReport {
    /// Asks the member whose `host:port` for clients is `address`.
    pub(crate) async fn of(address: &str) -> anyhow::Result<Self> {
        get(address, "/migration").await.map(Self)
    }

    /// Returns the member's ID.
    pub(crate) fn member(&self) -> anyhow::Result<u64> {
        let id = self.0["member"].as_str().and_then(|id| u64::from_str_radix(id, 16).ok());
        id.with_context(|| format!("/migration has no member ID: {}", self.0))
    }

    /// Returns whether the member has applied the first entry of a Quorate leader.
    pub(crate) fn is_switched(&self) -> bool {
        self.0["phase"] == "switched"
    }

    /// Returns whether the member follows etcd, and has found its state equal to etcd's.
    pub(crate) fn is_equal(&self) -> bool {
        self.0["phase"] == "following" && self.0["comparison"]["result"] == "equal"
    }

    /// Returns the version of etcd's cluster, if the member knows it.
    pub(crate) fn cluster_version(&self) -> Option<&str> {
        self.0["cluster_version"].as_str()
    }

    /// Fails if the member has halted, or has found its state different from etcd's.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        if self.0["comparison"]["result"] == "different" {
            bail!("its state differs from etcd's: {}", self.0["comparison"]["detail"]);
        }
        self.0["halted"].as_str().map_or(Ok(()), |reason| bail!("it has halted: {reason}"))
    }
}

/// Returns the cluster version according to the etcd whose `host:port` for clients is `address`.
pub(crate) async fn cluster_version(address: &str) -> anyhow::Result<String> {
    let versions = get(address, "/version").await?;
    versions["etcdcluster"].as_str().map(str::to_owned).with_context(|| format!("/version is {versions}"))
}

async fn get(address: &str, path: &'static str) -> anyhow::Result<Value> {
    tokio::time::timeout(TIMEOUT, Gateway::new(address).get(path)).await.context(path)?.context(path)
}
