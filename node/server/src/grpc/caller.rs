//! The caller of a request, by its token or certificate, and what it may do.

use std::sync::OnceLock;

use axum::http::Extensions;
use quorate_core::auth::Author;
use quorate_core::error::Error;
use quorate_core::rows::Rows;
use quorate_member::service::Access;
use quorate_member::service::authorization::{Authorization, Authorizer, Next, session_author};
use quorate_member::status::Status;
use tonic::metadata::MetadataMap;

use super::{Server, StateSnapshot};
use crate::auth::{Signed, Tokens};
use crate::listener::{CommonName, ConnectionInfo, RemoteAddress};

/// The credentials of a caller. The certificate is verified, the token not yet.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    /// Sent as `token`, or as `authorization` with or without `Bearer `.
    token: Option<String>,
    /// Of the client's verified certificate.
    common_name: Option<String>,
    /// Where it has connected from.
    address: Option<RemoteAddress>,
    /// What a signed token says. Its signature is verified once, its expiry at each use.
    signed: OnceLock<Option<Signed>>,
}

impl Caller {
    /// The caller of a request with this metadata and these extensions.
    #[must_use]
    pub fn of(metadata: &MetadataMap, extensions: &Extensions) -> Self {
        let text = |name| metadata.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
        let bearer = |value: String| value.strip_prefix("Bearer ").map_or(value.clone(), str::to_owned);
        // The certificate of a gateway names the gateway, not its client.
        let common_name = extensions.get::<CommonName>().filter(|_| !metadata.contains_key("grpcgateway-accept"));
        Self {
            token: text("token").or_else(|| text("authorization").map(bearer)),
            common_name: common_name.map(|name| name.0.clone()),
            address: extensions.get::<ConnectionInfo>().map(|connection| connection.address),
            signed: OnceLock::new(),
        }
    }

    /// The caller of `request`.
    #[must_use]
    pub fn from<T>(request: &tonic::Request<T>) -> Self {
        Self::of(request.metadata(), request.extensions())
    }

    pub(super) fn address(&self) -> Option<RemoteAddress> {
        self.address
    }

    /// Whether it has neither a token nor a certificate.
    pub(super) fn is_anonymous(&self) -> bool {
        self.token.is_none() && self.common_name.is_none()
    }
}

impl<S: Rows + Send + Sync + 'static> Server<S> {
    /// The author of what `caller` requests, as of `snapshot`.
    ///
    /// # Errors
    /// [`Error::InvalidAuthToken`].
    pub(super) fn author(&self, caller: &Caller, snapshot: &StateSnapshot<'_, S>) -> Result<Author, Error> {
        let auth = snapshot.published.view.auth();
        if !auth.is_enabled() {
            return Ok(Author::Nobody);
        }
        let name = match (&caller.token, &caller.common_name) {
            (Some(token), _) => match self.authenticator.tokens() {
                Tokens::Simple => return session_author(token, &snapshot.published, self.member.now()),
                Tokens::Jwt(jwt) => {
                    let signed = caller.signed.get_or_init(|| jwt.verify(token)).as_ref();
                    let (name, revision) = signed.and_then(Signed::user).ok_or(Error::InvalidAuthToken)?;
                    return Ok(Author::User { name: name.to_owned(), revision });
                }
                Tokens::None => return Err(Error::InvalidAuthToken),
            },
            (None, Some(name)) => name.clone(),
            (None, None) => return Ok(Author::Nobody),
        };
        Ok(Author::User { name, revision: auth.revision() })
    }

    /// Refuses `caller` what it may not have, for a request of a stream.
    ///
    /// # Errors
    /// [`Error::InvalidAuthToken`], and those of [`quorate_core::store::View::authorize`].
    pub(super) async fn authorize(&self, caller: &Caller, access: Access<'_>) -> Result<(), Status> {
        let mut authorization = Authorization::of_stream_request();
        let mut answer = None;
        loop {
            let next = {
                let snapshot = self.snapshot();
                let author = || self.author(caller, &snapshot);
                let authorizer = Authorizer { access, view: &snapshot.published.view, author };
                match answer {
                    None => authorization.start(&authorizer),
                    Some(answer) => authorization.answered(answer, &authorizer)?,
                }
            };
            let Next::Request(request) = next else { return Ok(()) };
            answer = Some(self.request(request).await);
        }
    }
}
