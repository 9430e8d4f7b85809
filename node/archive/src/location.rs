//! The URL of an archive.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::str::FromStr;
use std::{fmt, io};

use object_store::path::Path;
use url::Url;

const REGION_DEFAULT: &str = "us-east-1";
const ENDPOINT_VARIABLES: [&str; 2] = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"];

/// A path, `file:///directory`, or `s3://bucket/prefix?endpoint=URL&region=NAME`. It never holds a secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    text: String,
    pub(crate) place: Place,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Directory(PathBuf),
    S3(Box<S3Address>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct S3Address {
    pub(crate) bucket: String,
    pub(crate) prefix: Path,
    endpoint: Option<Url>,
    region: Option<String>,
    /// Whether the bucket is named in the host name, instead of the path.
    pub(crate) is_virtual: bool,
    pub(crate) checksum: Checksum,
    /// The values of the headers for server-side encryption. Both are printable ASCII.
    pub(crate) sse: Option<String>,
    pub(crate) kms_key_id: Option<String>,
}

/// The checksum of an upload. Object Lock requires one, and MD5 is the one that the most providers accept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Checksum {
    Md5,
    Sha256,
    None,
}

impl S3Address {
    /// Returns the endpoint and the region. `variable` returns the value of an environment variable, which applies only
    /// if the URL lacks the parameter.
    pub(crate) fn server(&self, variable: &dyn Fn(&str) -> Option<String>) -> Result<(Url, String), String> {
        let first = |names: [&'static str; 2]| names.into_iter().find_map(|name| Some((name, variable(name)?)));
        let region = match (self.region.clone(), first(["AWS_REGION", "AWS_DEFAULT_REGION"])) {
            (Some(region), _) => region,
            (None, Some((name, text))) => region_name(&text).map_err(|error| format!("{name}: {error}"))?,
            (None, None) => REGION_DEFAULT.to_owned(),
        };
        let mut endpoint = match (self.endpoint.clone(), first(ENDPOINT_VARIABLES)) {
            (Some(endpoint), _) => endpoint,
            (None, Some((name, text))) => {
                endpoint_url(&text).map_err(|_| format!("{name} must look like https://HOST:PORT"))?
            }
            (None, None) => endpoint_url(&format!("https://s3.{region}.amazonaws.com")).map_err(|_| BAD_REGION.0)?,
        };
        if self.is_virtual {
            let host =
                endpoint.domain().ok_or("style=virtual needs an endpoint with a host name, not an IP address")?;
            let start = format!("{}.", self.bucket);
            let host = format!("{start}{}", host.strip_prefix(&start).unwrap_or(host));
            endpoint
                .set_host(Some(&host))
                .map_err(|_| "style=virtual needs a bucket whose name fits in a host name")?;
        }
        Ok((endpoint, region))
    }
}

/// Why a text is not a [`Location`]. The message does not quote the text, because that may contain a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct LocationError(&'static str);

const UNKNOWN_FORM: LocationError = LocationError("expected a path, file:///DIRECTORY or s3://BUCKET/PREFIX");
const BAD_REGION: LocationError = LocationError("the region must be a name such as eu-west-1");
const HAS_SECRET: LocationError =
    LocationError("the URL must not contain credentials: pass them with --archive-credentials-file");

impl Location {
    /// Returns a name for the place, with which members' settings can be compared. It omits the options for access.
    #[must_use]
    pub fn place_name(&self, variable: &dyn Fn(&str) -> Option<String>) -> String {
        match &self.place {
            Place::Directory(path) => {
                let path = std::path::absolute(path).unwrap_or_else(|_| path.clone());
                PathBuf::from_iter(path.components()).display().to_string()
            }
            Place::S3(address) => {
                let name = format!("s3://{}/{}", address.bucket, address.prefix);
                let of_variable = || endpoint_url(&ENDPOINT_VARIABLES.into_iter().find_map(variable)?).ok();
                match address.endpoint.clone().or_else(of_variable) {
                    Some(endpoint) => format!("{name}?endpoint={}", endpoint.origin().ascii_serialization()),
                    None => name,
                }
            }
        }
    }

    /// Returns the same location in a form that does not depend on the working directory.
    ///
    /// # Errors
    /// The working directory is unknown.
    pub fn absolute(&self) -> io::Result<Self> {
        let Place::Directory(path) = &self.place else { return Ok(self.clone()) };
        let path = std::path::absolute(path)?;
        let text = path.to_str().map(str::to_owned).or_else(|| Url::from_file_path(&path).ok().map(String::from));
        Ok(Self { text: text.ok_or(io::ErrorKind::InvalidFilename)?, place: Place::Directory(path) })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.text)
    }
}

impl FromStr for Location {
    type Err = LocationError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim();
        let place = match text.split_once("://") {
            Some((scheme, _)) if scheme.eq_ignore_ascii_case("s3") => Place::S3(Box::new(s3_address(text)?)),
            Some((scheme, _)) if scheme.eq_ignore_ascii_case("file") => Place::Directory(file_path(text)?),
            Some(("http" | "https", _)) => {
                return Err(LocationError("write a server's address as s3://BUCKET/PREFIX?endpoint=https://HOST"));
            }
            Some(_) => return Err(UNKNOWN_FORM),
            None => Place::Directory(plain_path(text)?),
        };
        Ok(Self { text: text.to_owned(), place })
    }
}

/// Refuses mistakes such as `s3:/bucket` and `host:/export`, which would leave the backup on the member's own disk.
fn plain_path(text: &str) -> Result<PathBuf, LocationError> {
    if text.starts_with('~') {
        return Err(LocationError("~ is not expanded here: write the full path"));
    }
    let has_scheme = text.split('/').next().is_some_and(|first| first.contains(':')) || text.starts_with("s3//");
    if text.is_empty() || has_scheme { Err(UNKNOWN_FORM) } else { Ok(text.into()) }
}

fn file_path(text: &str) -> Result<PathBuf, LocationError> {
    let url = Url::parse(text).ok().filter(|url| url.path() != "/" && !text.contains(['?', '#']));
    let path = url.and_then(|url| url.to_file_path().ok());
    path.ok_or(LocationError("a file URL has three slashes and no parameters, as in file:///var/backups"))
}

fn s3_address(text: &str) -> Result<S3Address, LocationError> {
    // A secret key can contain slashes, so a parser would not always recognize it as a password.
    if text.contains('@') {
        return Err(HAS_SECRET);
    }
    let url = Url::parse(text).ok().filter(|url| url.fragment().is_none()).ok_or(UNKNOWN_FORM)?;
    let bucket = url.host_str().filter(|name| is_name(name) && url.port().is_none()).ok_or(LocationError(
        "s3:// must be followed by the bucket's name; pass the server as ?endpoint=https://HOST:PORT",
    ))?;
    if url.path().contains('&') {
        return Err(LocationError("the first parameter must follow a ?, not an &"));
    }
    let prefix = Path::from_url_path(url.path())
        .map_err(|_| LocationError("the prefix must not contain // or control characters"))?;
    let parameters = parameters(&url)?;
    let parameter = |name: &str| parameters.get(name).map(String::as_str);
    let kms_key_id = parameter("sse-kms-key-id");
    if kms_key_id.is_some_and(|id| id.is_empty() || !id.bytes().all(|byte| byte.is_ascii_graphic())) {
        return Err(LocationError("sse-kms-key-id must be the ID, the alias or the ARN of a key"));
    }
    Ok(S3Address {
        bucket: bucket.to_owned(),
        prefix,
        endpoint: parameter("endpoint").map(endpoint_url).transpose()?,
        region: parameter("region").map(region_name).transpose()?,
        is_virtual: match parameter("style") {
            None | Some("path") => false,
            Some("virtual") => true,
            _ => return Err(LocationError("the style must be path or virtual")),
        },
        checksum: match parameter("checksum") {
            None | Some("md5") => Checksum::Md5,
            Some("sha256") => Checksum::Sha256,
            Some("none") => Checksum::None,
            _ => return Err(LocationError("the checksum must be md5, sha256 or none")),
        },
        sse: match parameter("sse").or(kms_key_id.and(Some("aws:kms"))) {
            Some("AES256") if kms_key_id.is_some() => return Err(LocationError("sse-kms-key-id needs sse=aws:kms")),
            sse @ (None | Some("AES256" | "aws:kms" | "aws:kms:dsse")) => sse.map(str::to_owned),
            _ => return Err(LocationError("sse must be AES256, aws:kms or aws:kms:dsse")),
        },
        kms_key_id: kms_key_id.map(str::to_owned),
    })
}

fn parameters(url: &Url) -> Result<BTreeMap<String, String>, LocationError> {
    let mut parameters = BTreeMap::new();
    for (name, value) in url.query_pairs().into_owned() {
        let has = |word: &str| name.to_lowercase().contains(word);
        if ["key", "secret", "token", "password"].into_iter().any(has) && !has("kms") {
            return Err(HAS_SECRET);
        }
        let is_known = ["endpoint", "region", "style", "checksum", "sse", "sse-kms-key-id"].contains(&&*name);
        if !is_known || parameters.insert(name, value).is_some() {
            return Err(LocationError(
                "the only parameters are endpoint, region, style, checksum, sse and sse-kms-key-id, and each can appear once",
            ));
        }
    }
    Ok(parameters)
}

fn region_name(text: &str) -> Result<String, LocationError> {
    if is_name(text) { Ok(text.to_owned()) } else { Err(BAD_REGION) }
}

fn endpoint_url(text: &str) -> Result<Url, LocationError> {
    if text.contains('@') {
        return Err(HAS_SECRET);
    }
    // The S3 client panics unless both parsers accept the URL.
    let is_usable = |url: &Url| matches!(url.scheme(), "http" | "https") && url.as_str().parse::<hyper::Uri>().is_ok();
    let url = Url::parse(text).ok().filter(|url| is_usable(url) && !text.contains(['?', '#']));
    url.ok_or(LocationError("the endpoint must look like https://HOST:PORT, and further parameters must follow an &"))
}

fn is_name(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}
