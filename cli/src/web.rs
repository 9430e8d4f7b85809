//! Fetches HTTP pages, such as `/metrics`, from a client endpoint.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty, LengthLimitError, Limited};
use hyper::client::conn::http2;
use hyper::{Method, Request, Response, StatusCode, body::Incoming, header};
use hyper_util::rt::{TokioExecutor, TokioIo};
use quorate_tls::{Connector, http1};
use time::PrimitiveDateTime;
use time::format_description::BorrowedFormatItem;
use time::macros::format_description;
use tower_service::Service as _;

use crate::client_config::{Config, address};
use crate::connection::AddressError;
use crate::go;

pub use quorate_doctor::Page;

/// The size limit of a page. A page of metrics has less than 1 MB.
const PAGE_MAX: usize = 32 << 20;

/// Fetches the page at `path` from one endpoint.
pub(crate) async fn get(config: &Config, endpoint: &str, path: &str) -> Result<Page, FetchError> {
    get_with_status(config, endpoint, path, StatusCode::OK).await
}

/// Fetches a page as [`get`] does, but expects `status`. A health check explains its failure in a page with status 503.
pub(crate) async fn get_with_status(
    config: &Config,
    endpoint: &str,
    path: &str,
    status: StatusCode,
) -> Result<Page, FetchError> {
    let limit = config.command_timeout.unwrap_or(Duration::MAX);
    let page = tokio::time::timeout(limit, fetch_now(config, endpoint, path, status));
    page.await.unwrap_or(Err(FetchError::TimedOut))
}

/// Returns the ID that the member at `endpoint` has in its metrics.
pub(crate) async fn member_id(config: &Config, endpoint: &str) -> Option<u64> {
    let page = get(config, endpoint, "/metrics").await.ok()?;
    let (_, rest) = page.text.split_once("\netcd_server_id{server_id=\"")?;
    u64::from_str_radix(rest.split('"').next()?, 16).ok()
}

/// Sends a POST request without a body or TLS, and returns the status and the text of the response.
pub(crate) async fn post(url: &str, path: &str, limit: Duration) -> Result<(StatusCode, String), FetchError> {
    let exchange = async {
        let (uri, _) = address(url, false)?;
        let response = send(Connector::plain().for_http1(), Method::POST, uri, path).await?;
        Ok((response.status(), read(response, path).await?.text))
    };
    tokio::time::timeout(limit, exchange).await.unwrap_or(Err(FetchError::TimedOut))
}

/// Why a page cannot be fetched. The strings are the page's path.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchError {
    #[error("{}", crate::failure::timeout_text("the request"))]
    TimedOut,
    #[error(transparent)]
    Address(#[from] AddressError),
    #[error("{}", go::system_error(.0))]
    Connect(std::io::Error),
    #[error(transparent)]
    Http(Box<dyn std::error::Error + Send + Sync>),
    #[error("{0}: {1}")]
    Status(String, StatusCode),
    #[error("{0}: the reply is longer than the limit of {PAGE_MAX} bytes")]
    TooLong(String),
    #[error("{0}: the reply is not UTF-8")]
    NotUtf8(String),
}

async fn fetch_now(config: &Config, endpoint: &str, path: &str, status: StatusCode) -> Result<Page, FetchError> {
    let (uri, connector) = config.target(endpoint)?;
    let response = send(connector, Method::GET, uri, path).await?;
    if response.status() != status {
        return Err(FetchError::Status(path.to_owned(), response.status()));
    }
    read(response, path).await
}

async fn send(
    mut connector: Connector,
    method: Method,
    uri: hyper::Uri,
    path: &str,
) -> Result<Response<Incoming>, FetchError> {
    let connection = connector.call(uri.clone()).await.map_err(FetchError::Connect)?;
    ask(connection, method, &uri, path).await.map_err(|error| FetchError::Http(error.into()))
}

async fn read(response: Response<Incoming>, path: &str) -> Result<Page, FetchError> {
    let date = response.headers().get(header::DATE).and_then(|date| parse_date(date.to_str().ok()?));
    let body = Limited::new(response.into_body(), PAGE_MAX).collect().await.map_err(|error| {
        if error.is::<LengthLimitError>() { FetchError::TooLong(path.to_owned()) } else { FetchError::Http(error) }
    })?;
    let text = String::from_utf8(body.to_bytes().into()).map_err(|_| FetchError::NotUtf8(path.to_owned()))?;
    Ok(Page { text, date })
}

/// Sends a request. With TLS it uses HTTP/2, the only protocol that the connector offers. Without TLS it uses
/// HTTP/1.1, because servers treat a plain-text HTTP/2 connection as gRPC.
async fn ask(
    connection: TokioIo<quorate_tls::Stream>,
    method: Method,
    uri: &hyper::Uri,
    path: &str,
) -> hyper::Result<Response<Incoming>> {
    let host = uri.authority().map_or("localhost", |authority| authority.as_str());
    if uri.scheme_str() == Some("https") {
        let (mut sender, driver) = http2::handshake(TokioExecutor::new(), connection).await?;
        tokio::spawn(driver);
        let request =
            Request::builder().method(method).uri(format!("https://{host}{path}")).body(Empty::<Bytes>::new());
        return sender.send_request(request.expect("the URL has been parsed")).await;
    }
    let (mut sender, _) = http1::start(connection).await?;
    let request = Request::builder().method(method).uri(path).header(header::HOST, host).body(Empty::<Bytes>::new());
    sender.send_request(request.expect("the URL has been parsed")).await
}

/// Parses an HTTP date, such as `Sun, 06 Nov 1994 08:49:37 GMT`.
fn parse_date(text: &str) -> Option<SystemTime> {
    const FORMAT: &[BorrowedFormatItem<'_>] =
        format_description!("[weekday repr:short], [day] [month repr:short] [year] [hour]:[minute]:[second] GMT");
    PrimitiveDateTime::parse(text, FORMAT).ok().map(|time| time.assume_utc().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_those_of_http() {
        let time = SystemTime::UNIX_EPOCH + Duration::from_secs(784_111_777);
        assert_eq!(parse_date("Sun, 06 Nov 1994 08:49:37 GMT"), Some(time));
        assert_eq!(parse_date("yesterday"), None);
    }
}
