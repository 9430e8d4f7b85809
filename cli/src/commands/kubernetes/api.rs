//! The calls that `kubernetes scale` makes to the Kubernetes API, with the pod's service account.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http2;
use hyper::{Method, Request, StatusCode, header};
use hyper_util::rt::TokioExecutor;
use quorate_core::ClusterId;
use quorate_tls::{Connector, Files, Options, TlsError, Trust};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tower_service::Service as _;

use super::Pods;
use super::plan::{Bootstrap, Ordinal, PODS_MAX, Record, Release};

/// The directory in which Kubernetes mounts the service account's credentials.
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

const TIMEOUT: Duration = Duration::from_secs(10);

/// The size limit of a response. Kubernetes limits a ConfigMap to 1 MiB.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

type AnyError = Box<dyn std::error::Error + Send + Sync>;

/// Why the Kubernetes API cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum ApiError {
    #[error("{0} is not set: this command runs only in a Kubernetes pod")]
    NoVariable(&'static str),
    #[error("cannot read the service account's file {}: {}", .0.display(), .1)]
    Account(PathBuf, std::io::Error),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("cannot reach the Kubernetes API: {0}")]
    Transport(AnyError),
    #[error("the Kubernetes API returned {0}: {1}")]
    Refused(StatusCode, String),
    #[error("the ConfigMap {0} must have a hexadecimal `id`, and `pods` from 1 to {PODS_MAX}")]
    BadRecord(String),
    #[error("`state` in the ConfigMap {0} must be `new` or `existing`")]
    BadBootstrap(String),
}

/// A StatefulSet's number of pods.
#[derive(Clone, Debug)]
pub(super) struct Scale {
    pub(super) pods: u32,
    /// The StatefulSet's resource version at the time of the read.
    version: Value,
}

/// A client for one StatefulSet, its claims and its ConfigMaps.
#[derive(Debug)]
pub(super) struct Api {
    connector: Connector,
    scale_url: String,
    /// The URL of the namespace in the core API group.
    core_url: String,
    pods: Pods,
}

impl Api {
    /// Finds the API server and the namespace through the variables and files that every pod has.
    pub(super) fn of_this_pod(pods: &Pods) -> Result<Api, ApiError> {
        let variable = |name| std::env::var(name).map_err(|_| ApiError::NoVariable(name));
        let (host, port) = (variable("KUBERNETES_SERVICE_HOST")?, variable("KUBERNETES_SERVICE_PORT")?);
        let server =
            if host.contains(':') { format!("https://[{host}]:{port}") } else { format!("https://{host}:{port}") };
        let namespace = account_file("namespace")?;
        let files = Files { trusted_ca: Some(Path::new(ACCOUNT).join("ca.crt")), ..Files::default() };
        Ok(Api {
            connector: Connector::new(&files, Trust::Verified, Options::default())?,
            scale_url: format!("{server}/apis/apps/v1/namespaces/{namespace}/statefulsets/{}/scale", pods.set),
            core_url: format!("{server}/api/v1/namespaces/{namespace}"),
            pods: pods.clone(),
        })
    }

    pub(super) async fn scale(&self) -> Result<Scale, ApiError> {
        let scale = self.call(&self.scale_url, None).await?;
        // Kubernetes omits the field if it is 0.
        let pods = scale["spec"]["replicas"].as_u64().map_or(0, |pods| u32::try_from(pods).unwrap_or(u32::MAX));
        Ok(Scale { pods, version: scale["metadata"]["resourceVersion"].clone() })
    }

    /// Sets the number of pods. A decrease fails if the StatefulSet has changed since `seen` was read.
    pub(super) async fn set_pods(&self, seen: &Scale, pods: u32) -> Result<(), ApiError> {
        let mut patch = json!({"spec": {"replicas": pods}});
        if pods < seen.pods {
            patch["metadata"] = json!({"resourceVersion": seen.version});
        }
        let url = format!("{}?fieldManager=quoratectl", self.scale_url);
        self.call(&url, Some(("application/merge-patch+json", patch))).await.map(drop)
    }

    async fn record(&self) -> Result<Option<Record>, ApiError> {
        let name = self.pods.record_name();
        let map = self.find("configmaps", &name).await?;
        map.map(|map| parse_record(&map["data"]).ok_or(ApiError::BadRecord(name))).transpose()
    }

    /// Creates or updates the record. It has no labels and no owner, so that no deployment tool deletes it.
    pub(super) async fn write_record(&self, record: Record) -> Result<(), ApiError> {
        let name = self.pods.record_name();
        let data = json!({"id": format!("{:x}", record.cluster.0), "pods": record.pods.to_string()});
        let manifest = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data});
        // With a server-side apply, the role can limit the right to create a ConfigMap to this name.
        let url = format!("{}/configmaps/{name}?fieldManager=quoratectl&force=true", self.core_url);
        self.call(&url, Some(("application/apply-patch+yaml", manifest))).await.map(drop)
    }

    /// Reads the release's objects, given its number of pods.
    pub(super) async fn release(&self, pods: u32) -> Result<Release, ApiError> {
        let (record, name) = (self.record().await?, self.pods.bootstrap_name());
        let map = self.find("configmaps", &name).await?;
        let parse = |map: Value| Bootstrap::parse(map["data"][Bootstrap::KEY].as_str().unwrap_or_default());
        let bootstrap = map.map(|map| parse(map).ok_or(ApiError::BadBootstrap(name))).transpose()?;
        let last_claim = if record.is_none() { self.last_claim().await? } else { None };
        Ok(Release { pods, record, bootstrap, last_claim })
    }

    pub(super) async fn write_bootstrap(&self, state: Bootstrap) -> Result<(), ApiError> {
        let url = format!("{}/configmaps/{}?fieldManager=quoratectl", self.core_url, self.pods.bootstrap_name());
        let patch = json!({"data": {Bootstrap::KEY: state.text()}});
        self.call(&url, Some(("application/merge-patch+json", patch))).await.map(drop)
    }

    async fn last_claim(&self) -> Result<Option<Ordinal>, ApiError> {
        for pod in (1..PODS_MAX).rev() {
            if self.find("persistentvolumeclaims", &format!("data-{}", self.pods.name(pod))).await?.is_some() {
                return Ok(Some(pod));
            }
        }
        Ok(None)
    }

    /// Returns an object of the core API group, or `None` if it does not exist.
    async fn find(&self, resource: &str, name: &str) -> Result<Option<Value>, ApiError> {
        match self.call(&format!("{}/{resource}/{name}", self.core_url), None).await {
            Err(ApiError::Refused(StatusCode::NOT_FOUND, _)) => Ok(None),
            object => object.map(Some),
        }
    }

    /// Sends a GET request, or a PATCH request if `patch` has a content type and a body.
    async fn call(&self, url: &str, patch: Option<(&str, Value)>) -> Result<Value, ApiError> {
        // The kubelet replaces the token before it expires.
        let token = format!("Bearer {}", account_file("token")?);
        let request = Request::builder().uri(url).header(header::AUTHORIZATION, token);
        let request = match patch {
            None => request.body(Full::<Bytes>::default()),
            Some((kind, body)) => {
                request.method(Method::PATCH).header(header::CONTENT_TYPE, kind).body(Full::from(body.to_string()))
            }
        };
        let exchange = async {
            let request = request?;
            let connection = self.connector.clone().call(request.uri().clone()).await?;
            let (mut sender, driver) = http2::handshake(TokioExecutor::new(), connection).await?;
            // Dropping the set ends the task, also after a timeout.
            let mut tasks = JoinSet::new();
            tasks.spawn(driver);
            let (head, body) = sender.send_request(request).await?.into_parts();
            Ok::<_, AnyError>((head.status, Limited::new(body, RESPONSE_BYTES_MAX).collect().await?.to_bytes()))
        };
        let response = tokio::time::timeout(TIMEOUT, exchange).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let (status, body) = response.map_err(ApiError::Transport)?;
        let body = serde_json::from_slice::<Value>(&body);
        if !status.is_success() {
            let message = body.unwrap_or_default()["message"].as_str().unwrap_or("no reason given").to_owned();
            return Err(ApiError::Refused(status, message));
        }
        body.map_err(|error| ApiError::Transport(error.into()))
    }
}

fn account_file(name: &str) -> Result<String, ApiError> {
    let path = Path::new(ACCOUNT).join(name);
    std::fs::read_to_string(&path).map(|text| text.trim().to_owned()).map_err(|error| ApiError::Account(path, error))
}

fn parse_record(data: &Value) -> Option<Record> {
    let cluster = ClusterId(u64::from_str_radix(data["id"].as_str()?.trim(), 16).ok()?);
    let pods = data["pods"].as_str()?.trim().parse().ok().filter(|pods| (1..=PODS_MAX).contains(pods))?;
    Some(Record { cluster, pods })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incomplete_record_is_rejected() {
        assert_eq!(parse_record(&json!({"id": "c1", "pods": "3"})), Some(Record { cluster: ClusterId(0xc1), pods: 3 }));
        for data in [json!(null), json!({"id": "c1"}), json!({"id": "", "pods": "3"}), json!({"id": "c1", "pods": "8"})]
        {
            assert_eq!(parse_record(&data), None, "{data}");
        }
    }
}
