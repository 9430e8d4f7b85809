//! The URL of an archive.

use std::path::PathBuf;
use std::str::FromStr;
use std::{fmt, io};

use object_store::path::Path;
use url::Url;

const REGION_DEFAULT: &str = "us-east-1";

/// A path, `file:///directory`, or `s3://bucket/prefix?endpoint=URL&region=NAME`. It never holds a secret.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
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
    /// `None` for Amazon S3.
    pub(crate) endpoint: Option<Url>,
    pub(crate) region: String,
}

/// Why a text is not a [`Location`]. The message does not quote the text, because that may contain a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
#[non_exhaustive]
pub struct LocationError(&'static str);

const UNKNOWN_FORM: LocationError = LocationError("expected a path, file:///DIRECTORY or s3://BUCKET/PREFIX");
const HAS_SECRET: LocationError =
    LocationError("the URL must not contain credentials: pass them with --archive-credentials-file");

impl Location {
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
    let (mut endpoint, mut region) = (None, None);
    for (name, value) in url.query_pairs() {
        let is_secret = ["key", "secret", "token", "password"].iter().any(|word| name.to_lowercase().contains(word));
        match &*name {
            "endpoint" if endpoint.is_none() => endpoint = Some(endpoint_url(&value)?),
            "region" if !is_name(&value) => return Err(LocationError("the region must be a name such as eu-west-1")),
            "region" if region.is_none() => region = Some(value.into_owned()),
            _ if is_secret => return Err(HAS_SECRET),
            _ => return Err(LocationError("the only parameters are endpoint and region, and each can appear once")),
        }
    }
    Ok(S3Address { bucket: bucket.to_owned(), prefix, endpoint, region: region.unwrap_or(REGION_DEFAULT.to_owned()) })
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
