//! An HTTP client for the v2 API that keeps responses as the server sent them.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::header;
use hyper_util::client::legacy::{self, connect::HttpConnector};
use hyper_util::rt::TokioExecutor;
use serde_json::Value;
use tokio::time::timeout;

use crate::differential::cluster::Cluster;

pub(crate) const FORM: &str = "application/x-www-form-urlencoded";
pub(crate) const JSON: &str = "application/json";
/// The credentials of root. Scripts never give root another password.
pub(crate) const ROOT: &str = "root:first";
/// A hidden key for the requests that are not part of a script.
pub(crate) const PADDING: &str = "/_padding";

/// This timeout is long enough for a start or an election on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A request. Its target and its body are already encoded.
#[derive(Clone, Debug, Default)]
pub(crate) struct Request {
    pub(crate) method: &'static str,
    pub(crate) target: String,
    pub(crate) content_type: Option<&'static str>,
    pub(crate) body: String,
    /// `name:password`
    pub(crate) credentials: Option<&'static str>,
}

impl Request {
    pub(crate) fn new(method: &'static str, target: impl Into<String>) -> Self {
        Self { method, target: target.into(), ..Self::default() }
    }

    pub(crate) fn with_json(self, body: impl ToString) -> Self {
        Self { content_type: Some(JSON), body: body.to_string(), ..self }
    }

    pub(crate) fn with_credentials(self, credentials: &'static str) -> Self {
        Self { credentials: Some(credentials), ..self }
    }

    /// Returns the target without its query.
    pub(crate) fn path(&self) -> &str {
        self.target.split_once('?').map_or(&self.target, |(path, _)| path)
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.method, self.target)?;
        self.credentials.iter().try_for_each(|credentials| write!(f, " as {credentials}"))?;
        self.content_type.iter().try_for_each(|content_type| write!(f, " ({content_type})"))?;
        write!(f, " {:.300}", self.body)
    }
}

/// A response, as far as it has arrived.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) headers: BTreeMap<String, String>,
    pub(crate) body: String,
    pub(crate) is_complete: bool,
}

impl Response {
    /// Returns the header `X-Etcd-Index`, or 0.
    pub(crate) fn index(&self) -> u64 {
        self.headers.get("x-etcd-index").and_then(|index| index.parse().ok()).unwrap_or(0)
    }

    /// Returns the parsed body, or null if it is not JSON.
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_default()
    }
}

impl fmt::Display for Response {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "status {}", self.status)?;
        self.headers.iter().try_for_each(|(name, value)| writeln!(f, "{name}: {value}"))?;
        // Each object gets a line of its own, because reports show the lines that differ.
        let body = self.body.replace('\n', "\\n\n").replace(r#"{"key""#, "\n{\"key\"");
        write!(f, "{body}\n{}", if self.is_complete { "(end)" } else { "(still open)" })
    }
}

/// A response whose headers have arrived.
pub(crate) struct Incomplete {
    head: Response,
    received: Vec<u8>,
    body: Incoming,
}

impl Incomplete {
    /// Returns the status and the headers.
    pub(crate) fn head(&self) -> &Response {
        &self.head
    }

    /// Reads until the body ends or nothing arrives for `silence`. Returns everything that has arrived so far.
    pub(crate) async fn read(&mut self, silence: Duration) -> anyhow::Result<Response> {
        while !self.head.is_complete
            && let Ok(frame) = timeout(silence, self.body.frame()).await
        {
            match frame {
                Some(frame) => self.received.extend(frame?.into_data().unwrap_or_default()),
                None => self.head.is_complete = true,
            }
        }
        let body = str::from_utf8(&self.received).map_or_else(|_| self.received.escape_ascii().to_string(), Into::into);
        Ok(Response { body, ..self.head.clone() })
    }
}

/// A client of one member.
pub(crate) struct Client {
    address: String,
    http: legacy::Client<HttpConnector, Full<Bytes>>,
}

impl Client {
    /// Returns a client for each member of `cluster`.
    pub(crate) fn all(cluster: &Cluster) -> Vec<Self> {
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        let http = legacy::Client::builder(TokioExecutor::new()).build(connector);
        let client = |(address, _): &(String, String)| Self { address: address.clone(), http: http.clone() };
        cluster.identities.hosts.iter().map(client).collect()
    }

    /// Sends `request` and waits for the headers of the response.
    pub(crate) async fn open(&self, request: &Request) -> anyhow::Result<Incomplete> {
        let url = format!("http://{}{}", self.address, request.target);
        let mut builder = hyper::Request::builder().method(request.method).uri(url);
        if let Some(content_type) = request.content_type {
            builder = builder.header(header::CONTENT_TYPE, content_type);
        }
        if let Some(credentials) = request.credentials {
            builder = builder.header(header::AUTHORIZATION, format!("Basic {}", BASE64_STANDARD.encode(credentials)));
        }
        let sent = self.http.request(builder.body(request.body.clone().into())?);
        let response = async { anyhow::Ok(timeout(TIMEOUT, sent).await??) };
        let (parts, body) = response.await.with_context(|| request.to_string())?.into_parts();
        let values = |name| parts.headers.get_all(name).iter().map(|value| value.as_bytes().escape_ascii().to_string());
        let headers = parts.headers.keys().map(|name| (name.to_string(), values(name).collect::<Vec<_>>().join("; ")));
        let (status, headers) = (parts.status.as_u16(), headers.collect());
        let head = Response { status, headers, body: String::new(), is_complete: false };
        Ok(Incomplete { head, received: Vec::new(), body })
    }

    /// Sends `request` and waits for the whole response.
    pub(crate) async fn send(&self, request: &Request) -> anyhow::Result<Response> {
        self.open(request).await?.read(TIMEOUT).await
    }

    /// Sends `request` as a guest, and again as root if that is refused. This avoids most of etcd's slow password checks.
    pub(crate) async fn send_with_any_rights(&self, request: &Request) -> anyhow::Result<Response> {
        match self.send(request).await? {
            Response { status: 401, .. } => self.send(&request.clone().with_credentials(ROOT)).await,
            response => Ok(response),
        }
    }

    /// Sends `request` this many times, several in parallel.
    pub(crate) async fn repeat(&self, request: &Request, count: u64) -> anyhow::Result<()> {
        let send = |_| async {
            let response = self.send_with_any_rights(request).await?;
            anyhow::ensure!(matches!(response.status, 200 | 201), "{request}: {response}");
            Ok(())
        };
        stream::iter(0..count).map(Ok).try_for_each_concurrent(16, send).await
    }

    /// Reads `target` until `is_done` accepts the response.
    pub(crate) async fn get_until(
        &self,
        target: &str,
        is_done: impl Fn(&Response) -> bool,
    ) -> anyhow::Result<Response> {
        let (request, began) = (Request::new("GET", target), Instant::now());
        loop {
            // etcd does not retry a request that it has forwarded to a dead leader, so this timeout is short.
            match timeout(Duration::from_millis(500) + began.elapsed(), self.send_with_any_rights(&request)).await {
                Ok(Ok(response)) if is_done(&response) => return Ok(response),
                last => anyhow::ensure!(began.elapsed() < TIMEOUT, "timeout at {}: {request}: {last:?}", self.address),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits until the member has applied all acknowledged writes, and returns its index.
    pub(crate) async fn catch_up(&self) -> anyhow::Result<u64> {
        let target = format!("/v2/keys{PADDING}?quorum=true");
        Ok(self.get_until(&target, |response| matches!(response.status, 200 | 404)).await?.index())
    }

    /// Waits until the member serves and the cluster has decided its version, which takes an index in etcd.
    pub(crate) async fn wait_until_serving(&self) -> anyhow::Result<()> {
        let is_decided = |version: &str| version.starts_with("3.") && version != "3.0.0";
        self.get_until("/version", |response| response.json()["etcdcluster"].as_str().is_some_and(is_decided)).await?;
        self.catch_up().await.map(drop)
    }
}
