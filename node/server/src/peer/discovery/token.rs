//! Discovers the initial members through another cluster. Each member registers its URLs under a shared token, and
//! waits until the expected number of members have registered.
//!
//! ```text
//! /_etcd/registry/<token>/_config/size        how many members there will be
//! /_etcd/registry/<token>/members/<member ID> name=URL,name=URL
//! ```

use std::time::Duration;

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::auth_client::AuthClient;
use quorate_api::etcdserverpb::kv_client::KvClient;
use quorate_api::mvccpb::KeyValue;
use quorate_core::NodeId;
use quorate_core::error::Error;
use quorate_member::status::Reason;
use quorate_member::url::Url;
use quorate_system::service_manager;
use quorate_tls::{Connector, Files, Options, TlsError, Trust};
use tokio::time::{sleep, timeout};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};
use tracing::{info, warn};

/// The discovery token and the connection settings of the cluster that stores it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "each is the flag --discovery-... of its name")]
pub struct Registry {
    pub token: String,
    pub endpoints: Vec<String>,
    pub dial_timeout: Duration,
    pub request_timeout: Duration,
    pub keepalive_time: Duration,
    pub keepalive_timeout: Duration,
    /// Whether endpoints without a scheme are reached with TLS.
    pub is_secure: bool,
    pub files: Files,
    pub trust: Trust,
    /// The user name and password.
    pub user: Option<(String, String)>,
}

/// Why discovery through a registry failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RegistryError {
    #[error("discovery: size key not found")]
    SizeMissing,
    #[error("discovery: size key is bad")]
    SizeInvalid,
    #[error("discovery: cluster is full; use a new discovery token for each cluster")]
    Full,
    #[error("discovery: {endpoint}: {message}")]
    Refused { endpoint: String, message: String },
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// The interval between checks for new registrations.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The maximum delay between attempts to reach the registry.
const RETRY_MAX: Duration = Duration::from_secs(10);

impl Registry {
    /// Registers a member and waits for the others. Returns all members in the format of `--initial-cluster`.
    pub(crate) async fn join(&self, member: NodeId, name: &str, urls: &[Url]) -> Result<String, RegistryError> {
        let prefix = format!("/_etcd/registry/{}", self.token);
        let members = format!("{prefix}/members");
        let own_key = format!("{members}/{:x}", member.0);
        let size = self.get(&format!("{prefix}/_config/size"), false).await?;
        let size = size.first().ok_or(RegistryError::SizeMissing)?;
        let size = std::str::from_utf8(&size.value).ok().and_then(|size| size.trim().parse::<usize>().ok());
        let size = size.filter(|size| *size > 0).ok_or(RegistryError::SizeInvalid)?;

        let registered = self.get(&members, true).await?;
        let place = registered.iter().position(|kv| kv.key == own_key.as_bytes()).unwrap_or(registered.len());
        if place >= size {
            return Err(RegistryError::Full);
        }
        let contents = urls.iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>().join(",");
        self.put(&own_key, &contents).await?;
        info!(member_key = own_key, member_info = contents, "register member itself successfully");

        let mut found = 0;
        loop {
            let registered = self.get(&members, true).await?;
            if registered.len() >= size {
                // If too many members registered concurrently, the earliest ones form the cluster.
                let texts = registered[..size].iter().map(|kv| String::from_utf8_lossy(&kv.value).trim().to_owned());
                return Ok(texts.collect::<Vec<_>>().join(","));
            }
            if registered.len() != found {
                found = registered.len();
                service_manager::set_status(&format!(
                    "waiting for discovery: {found} of {size} members have registered"
                ));
                info!(cluster_size = size, found_peers = found, "waiting for peers from discovery service");
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Reads `key`, or all keys with that prefix, oldest first.
    async fn get(&self, key: &str, is_prefix: bool) -> Result<Vec<KeyValue>, RegistryError> {
        let mut range_end = key.as_bytes().to_vec();
        *range_end.last_mut().expect("the key is not empty") += 1;
        let request = pb::RangeRequest {
            key: key.as_bytes().to_vec().into(),
            range_end: if is_prefix { range_end.into() } else { Default::default() },
            ..Default::default()
        };
        let mut kvs = self
            .ask(async |mut client, token| {
                let response = client.range(with_token(request.clone(), token)).await?;
                Ok(response.into_inner().kvs)
            })
            .await?;
        kvs.sort_by_key(|kv| kv.create_revision);
        Ok(kvs)
    }

    async fn put(&self, key: &str, value: &str) -> Result<(), RegistryError> {
        let (key, value) = (key.as_bytes().to_vec().into(), value.as_bytes().to_vec().into());
        let request = pb::PutRequest { key, value, ..Default::default() };
        self.ask(async |mut client, token| client.put(with_token(request.clone(), token)).await.map(drop)).await
    }

    /// Loads the certificates, if the endpoints need them.
    pub(crate) fn connector(&self) -> Result<Connector, TlsError> {
        match self.is_secure || self.endpoints.iter().any(|it| it.starts_with("https://")) {
            true => Connector::new(&self.files, self.trust, Options::default()),
            false => Ok(Connector::plain()),
        }
    }

    /// Tries the endpoints in turn until one answers. Fails only on errors that a retry cannot fix.
    async fn ask<T>(
        &self,
        call: impl AsyncFn(KvClient<Channel>, Option<String>) -> Result<T, Status>,
    ) -> Result<T, RegistryError> {
        let connector = self.connector()?;
        let mut pause = Duration::from_secs(1);
        loop {
            for endpoint in &self.endpoints {
                let asked = async {
                    let channel = self.connect(endpoint, connector.clone()).await?;
                    let token = self.authenticate(channel.clone()).await?;
                    call(KvClient::new(channel), token).await
                };
                let status = match timeout(self.dial_timeout + self.request_timeout, asked).await {
                    Ok(Ok(answer)) => return Ok(answer),
                    Ok(Err(status)) => status,
                    Err(_) => Status::deadline_exceeded("the request timed out"),
                };
                if matches!(status.code(), Code::InvalidArgument | Code::PermissionDenied | Code::Unauthenticated) {
                    return Err(RegistryError::Refused {
                        endpoint: endpoint.clone(),
                        message: status.message().to_owned(),
                    });
                }
                warn!(endpoint, error = status.message(), "retry connecting to discovery service");
            }
            sleep(pause).await;
            pause = (2 * pause).min(RETRY_MAX);
        }
    }

    async fn connect(&self, endpoint: &str, connector: Connector) -> Result<Channel, Status> {
        let url = match endpoint.contains("://") {
            true => endpoint.to_owned(),
            false => format!("{}://{endpoint}", if self.is_secure { "https" } else { "http" }),
        };
        let endpoint = Endpoint::from_shared(url).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let endpoint = endpoint
            .connect_timeout(self.dial_timeout)
            .http2_keep_alive_interval(self.keepalive_time.max(Duration::from_secs(1)))
            .keep_alive_timeout(self.keepalive_timeout);
        endpoint.connect_with_connector(connector).await.map_err(|error| {
            let mut cause: &dyn std::error::Error = &error;
            while let Some(deeper) = cause.source() {
                cause = deeper;
            }
            Status::unavailable(cause.to_string())
        })
    }

    async fn authenticate(&self, channel: Channel) -> Result<Option<String>, Status> {
        let Some((name, password)) = self.user.clone() else { return Ok(None) };
        match AuthClient::new(channel).authenticate(pb::AuthenticateRequest { name, password }).await {
            Ok(response) => Ok(Some(response.into_inner().token)),
            Err(status) if Reason::of(status.message()) == Error::AuthNotEnabled => Ok(None),
            Err(status) => Err(status),
        }
    }
}

fn with_token<T>(message: T, token: Option<String>) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(token) = token.and_then(|token| token.parse().ok()) {
        request.metadata_mut().insert("token", token);
    }
    request
}
