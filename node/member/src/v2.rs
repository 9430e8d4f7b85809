//! The HTTP handlers of etcd's v2 API. They do no I/O, so the server and the simulator run the same code.
//!
//! A [`Call`] takes a [`Request`] to its [`Reply`]. The caller performs each step that the call returns, and reports
//! the result as an event. [`quorate_core::v2`] holds the data.

mod access;
pub mod backup;
mod call;
mod form;
pub mod io;
mod json;
mod keys;
mod members;
mod reply;
mod route;
pub mod summary;
mod users;

pub use self::call::Call;
pub use self::form::lossy;
pub use self::json::{ListingBody, timestamp};
pub use self::keys::{WatchBody, WatchProgress};
pub use self::reply::{Body, Reply};
pub use self::route::{Report, is_route};

/// An HTTP request for a path for which [`is_route`] holds.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// The method, such as `PUT`.
    pub method: String,
    /// The path, still percent-encoded.
    pub path: String,
    /// The query, without the question mark.
    pub query: String,
    /// The `Content-Type` header, or an empty string.
    pub content_type: String,
    /// The body. The caller may cut it off once it exceeds [`body_bytes_max`].
    pub body: bytes::Bytes,
    /// The client's credentials.
    pub credentials: Credentials,
    /// The member's wall clock in Unix nanoseconds. It determines only the `expiration` that clients see.
    pub wall_clock: i64,
}

/// The identity that a client claims.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Credentials {
    /// There is no `Authorization` header and no certificate.
    #[default]
    None,
    /// The user name and the password of HTTP Basic authentication.
    Basic(String, String),
    /// The `Authorization` header is not valid Basic authentication.
    Malformed,
    /// There is no `Authorization` header, and the verified client certificate has this common name.
    Certificate(String),
}

/// Returns the size limit of a request's body. It has room for a value and a previous value of `--max-request-bytes`
/// together, even if every byte is percent-encoded.
#[must_use]
pub fn body_bytes_max(limits: &crate::wire::Limits) -> usize {
    /// Room for the other parameters.
    const OVERHEAD: usize = 1024;
    usize::try_from(limits.request_bytes_max).unwrap_or(usize::MAX).saturating_mul(3).saturating_add(OVERHEAD)
}

impl Request {
    /// Returns the content type in lower case, without its parameters.
    fn media_type(&self) -> String {
        self.content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
    }
}
