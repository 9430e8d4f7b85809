//! Stores objects in an S3 bucket.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use futures_util::TryStreamExt as _;
use hyper::HeaderMap;
use md5::{Digest as _, Md5};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, AwsCredential};
use object_store::path::Path;
use object_store::{
    ClientOptions, CredentialProvider, ObjectStore as _, ObjectStoreExt as _, RetryConfig, StaticCredentialProvider,
};
use quorate_member::archive::{Action, Reply};
use quorate_tls::{Connector, Files, Options, Trust};

use crate::credentials::{Access, CredentialSource, CredentialsFile, tidy};
use crate::fault::{Fault, REGION_CODES};
use crate::http::Transport;
use crate::location::{Checksum, S3Address};
use crate::threads::Threads;

/// The variables with which EKS and ECS assign a role. Without them, the role is that of the EC2 instance. Of two variables
/// for one setting, the later one counts.
const ROLE_VARIABLES: [(&str, AmazonS3ConfigKey); 7] = [
    ("AWS_ENDPOINT_URL", AmazonS3ConfigKey::StsEndpoint),
    ("AWS_ENDPOINT_URL_STS", AmazonS3ConfigKey::StsEndpoint),
    ("AWS_ROLE_ARN", AmazonS3ConfigKey::RoleArn),
    ("AWS_WEB_IDENTITY_TOKEN_FILE", AmazonS3ConfigKey::WebIdentityTokenFile),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", AmazonS3ConfigKey::ContainerCredentialsRelativeUri),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", AmazonS3ConfigKey::ContainerCredentialsFullUri),
    ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", AmazonS3ConfigKey::ContainerAuthorizationTokenFile),
];

#[derive(Debug)]
pub(crate) struct S3 {
    /// The configured region, and then the default one if a variable has overridden it. That variable may be meant for
    /// another service.
    regions: Vec<Region>,
    /// The position of the region that has worked last.
    chosen: AtomicUsize,
}

/// A client that signs its requests for one region.
#[derive(Debug)]
struct Region {
    client: AmazonS3,
    /// The settings of `client`, with its cache of credentials.
    builder: AmazonS3Builder,
    address: S3Address,
    /// The endpoint and the region, for people.
    server: String,
    threads: Threads,
}

impl S3 {
    pub(crate) fn open(address: &S3Address, access: &Access, threads: &Threads) -> Result<Self, String> {
        let default = address.server(&|name| variable(name).filter(|_| !name.ends_with("_REGION")))?;
        let preferred = address.server(&variable).ok().filter(|server| *server != default);
        let fixed = |keys| AmazonS3Builder::new().with_credentials(Arc::new(StaticCredentialProvider::new(keys)));
        let mut builder = match access.choose(&variable)? {
            CredentialSource::Keys(keys) => fixed(keys),
            // A pipe can be read only once.
            CredentialSource::File(file) if !file.path.is_file() => fixed(file.read()?),
            CredentialSource::File(file) => {
                file.read()?;
                AmazonS3Builder::new().with_credentials(Arc::new(Rereading { file, threads: threads.clone() }))
            }
            CredentialSource::InstanceRole => {
                let settings = ROLE_VARIABLES.into_iter().filter_map(|(name, key)| Some((key, variable(name)?)));
                settings.fold(AmazonS3Builder::new(), |builder, (key, value)| builder.with_config(key, value))
            }
        };
        if address.checksum == Checksum::Sha256 {
            builder = builder.with_checksum_algorithm(object_store::aws::Checksum::SHA256);
        }
        builder = builder
            .with_virtual_hosted_style_request(address.is_virtual)
            .with_bucket_name(&address.bucket)
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
            // Not every S3-compatible server has the call that deletes several objects.
            .with_disable_bulk_delete(true)
            .with_http_connector(Transport::new(connectors(default.0.scheme() == "http", access)?));
        let mut regions = Vec::new();
        for (endpoint, region) in preferred.into_iter().chain([default]) {
            let url = endpoint.as_str().trim_end_matches('/');
            builder = builder.with_endpoint(url).with_region(&region);
            let client = builder.clone().build().map_err(|error| error.to_string())?;
            builder = builder.with_credentials(Arc::clone(client.credentials()));
            let server = format!("{url}, region {region}");
            regions.push(Region {
                client,
                builder: builder.clone(),
                address: address.clone(),
                server,
                threads: threads.clone(),
            });
        }
        Ok(Self { regions, chosen: AtomicUsize::new(0) })
    }

    fn region(&self) -> &Region {
        &self.regions[self.chosen.load(Ordering::Relaxed)]
    }

    /// Returns the endpoint and the region in use, for people.
    pub(crate) fn server(&self) -> &str {
        &self.region().server
    }

    pub(crate) async fn run(&self, action: &Action) -> Result<Reply, Fault> {
        // Some providers check the region only as a part of the signature.
        let is_misdirected =
            |it: &Fault| REGION_CODES.contains(&it.code.as_str()) || it.code == "SignatureDoesNotMatch";
        let chosen = self.chosen.load(Ordering::Relaxed);
        let (result, other) = (self.regions[chosen].run(action).await, (chosen + 1) % self.regions.len());
        if other != chosen
            && result.as_ref().is_err_and(is_misdirected)
            && let Ok(reply) = self.regions[other].run(action).await
        {
            self.chosen.store(other, Ordering::Relaxed);
            return Ok(reply);
        }
        result
    }

    /// Returns whether the server lists earlier names although it is asked to start `after` a name.
    pub(crate) async fn ignores_offset(&self, directory: &str, after: &str) -> bool {
        let region = self.region();
        let first = region.client.list_with_offset(Some(&region.path(directory)), &region.path(after)).try_next().await;
        matches!(first, Ok(Some(object)) if object.location < region.path(after))
    }
}

impl Region {
    async fn run(&self, action: &Action) -> Result<Reply, Fault> {
        let path = self.path(action.name());
        let (verb, result) = match action {
            Action::Put(_, frame) => (
                "write",
                self.uploader(frame.clone()).await?.put(&path, frame.clone().into()).await.map(|_| Reply::Done),
            ),
            Action::Get(_) => {
                let object = async { self.client.get(&path).await?.bytes().await };
                ("read", if_exists(object.await).map(Reply::Object))
            }
            Action::List(_) => ("list", self.list(&path, "", usize::MAX).await.map(Reply::Names)),
            Action::Page { after, limit, .. } => ("list", self.list(&path, after, *limit).await.map(Reply::Names)),
            Action::Delete(_) => ("delete", if_exists(self.client.delete(&path).await).map(|_| Reply::Done)),
        };
        result.map_err(|error| {
            let cause = root_cause(&error);
            let fault = cause.downcast_ref::<Fault>().cloned().unwrap_or_else(|| cause.to_string().into());
            Fault { text: format!("cannot {verb} s3://{}/{path}: {fault}", self.address.bucket), ..fault }
        })
    }

    /// Returns a client for uploading `frame`, because `object_store` signs extra headers only as a client's defaults.
    async fn uploader(&self, frame: Bytes) -> Result<AmazonS3, String> {
        let md5 = match self.address.checksum {
            Checksum::Md5 => Some(self.threads.run(move || Ok(BASE64_STANDARD.encode(Md5::digest(frame)))).await?),
            Checksum::Sha256 | Checksum::None => None,
        };
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("content-md5", &md5),
            ("x-amz-server-side-encryption", &self.address.sse),
            ("x-amz-server-side-encryption-aws-kms-key-id", &self.address.kms_key_id),
        ] {
            if let Some(value) = value {
                headers.insert(name, value.parse().expect("the value is printable ASCII"));
            }
        }
        let options = ClientOptions::new().with_default_headers(headers);
        self.builder.clone().with_client_options(options).build().map_err(|error| error.to_string())
    }

    fn path(&self, name: &str) -> Path {
        let name = Path::parse(name).unwrap_or_else(|_| name.into());
        Path::from_iter(self.address.prefix.parts().chain(name.parts()))
    }

    /// Returns the first `limit` names that follow `after`.
    async fn list(&self, directory: &Path, after: &str, limit: usize) -> object_store::Result<Vec<String>> {
        let mut objects = match after {
            "" => self.client.list(Some(directory)),
            _ => self.client.list_with_offset(Some(directory), &self.path(after)),
        };
        let mut names = Vec::new();
        while names.len() < limit
            && let Some(object) = objects.try_next().await?
        {
            let name = object.location.as_ref().strip_prefix(self.address.prefix.as_ref());
            // Some servers ignore the offset.
            names.extend(name.map(|name| name.trim_start_matches('/')).filter(|name| *name > after).map(str::to_owned));
        }
        names.sort();
        Ok(names)
    }
}

fn variable(name: &str) -> Option<String> {
    tidy(std::env::var_os(name)?.to_string_lossy().into_owned())
}

/// Loads certificate authorities only if they may be needed, because a small container has none.
/// `AWS_CA_BUNDLE` only adds to the system's, because it may be meant for another service.
fn connectors(is_plain: bool, access: &Access) -> Result<Vec<Result<Connector, String>>, String> {
    let trusting =
        |trusted_ca| Connector::new(&Files { cert: None, key: None, trusted_ca }, Trust::Verified, Options::default());
    let connectors = if access.ca_file.is_some() {
        vec![trusting(access.ca_file.clone()).map_err(|error| format!("--archive-ca-file: {error}"))]
    } else if is_plain && !access.uses_instance_role {
        vec![Ok(Connector::plain())]
    } else {
        let load = |path: String| trusting(Some(path.into())).map_err(|error| format!("AWS_CA_BUNDLE: {error}"));
        let system =
            trusting(None).map_err(|error| format!("{error}; install CA certificates, or pass --archive-ca-file"));
        variable("AWS_CA_BUNDLE").map(load).into_iter().chain([system]).collect()
    };
    match &connectors[..] {
        [Err(error)] | [Err(error), Err(_)] => Err(quorate_system::secrets::redact(error)),
        _ => Ok(connectors),
    }
}

/// The status 404 does not show that an object is missing, because a missing bucket or a wrong endpoint returns it too.
fn if_exists<T>(result: object_store::Result<T>) -> object_store::Result<Option<T>> {
    let is_missing = |fault: &Fault| fault.code == "NoSuchKey";
    match result {
        Err(error) if root_cause(&error).downcast_ref().is_some_and(is_missing) => Ok(None),
        result => result.map(Some),
    }
}

fn root_cause<'a>(error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    error.source().map_or(error, root_cause)
}

/// Reads the credentials file for each request.
#[derive(Debug)]
struct Rereading {
    file: CredentialsFile,
    threads: Threads,
}

#[async_trait::async_trait]
impl CredentialProvider for Rereading {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let file = self.file.clone();
        let keys = self.threads.run(move || file.read()).await;
        keys.map(Arc::new).map_err(|error| object_store::Error::Generic { store: "S3", source: error.into() })
    }
}
