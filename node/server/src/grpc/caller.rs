//! Identifies the caller of a request by token or client certificate, and checks its permissions.

use std::pin::pin;
use std::sync::OnceLock;

use axum::http::Extensions;
use futures_util::StreamExt as _;
use quorate_core::auth::Author;
use quorate_core::error::Error;
use quorate_core::store::{Need, View};
use quorate_member::budget::Client;
use quorate_member::service::Access;
use quorate_member::service::authorization::{
    Authorization, Authorizer, certificate_author, session_author, signed_author,
};
use quorate_member::service::grant::Grant;
use quorate_member::service::io::Next;
use quorate_member::status::Status;
use quorate_member::v2::backup::{authorize_backup, backup_denied};
use tonic::metadata::MetadataMap;

use super::{Server, StateSnapshot};
use crate::auth::v2::credentials;
use crate::auth::{Signed, Tokens};
use crate::listener::{CommonName, ConnectionInfo, RemoteAddress, UnnamedCertificate};

/// A request extension on calls from the JSON gateway. It has the name in the client's certificate, which grants nothing.
#[derive(Clone)]
pub(crate) struct ViaGateway(pub(crate) Option<CommonName>);

/// A caller's credentials. The certificate has been verified, but the token has not.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    /// Sent as `token`, or as `authorization` with or without `Bearer `.
    token: Option<String>,
    /// The common name in the client's verified certificate.
    common_name: Option<String>,
    /// The common name in a verified certificate that does not authenticate this call. It only labels the client.
    label: Option<String>,
    /// Whether a verified certificate without a common name authenticates this call. That is enough for a probe.
    has_unnamed_certificate: bool,
    is_json: bool,
    /// The client's network address.
    address: Option<RemoteAddress>,
    /// The connection that is charged for the caller's memory.
    client: Option<Client>,
    /// The content of a signed token. The signature is verified once, and the expiry on every use.
    signed: OnceLock<Option<Signed>>,
}

impl Caller {
    /// Reads the credentials from a request's metadata and extensions.
    #[must_use]
    pub fn of(metadata: &MetadataMap, extensions: &Extensions) -> Self {
        let text = |name| metadata.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
        let bearer = |value: String| value.strip_prefix("Bearer ").map_or(value.clone(), str::to_owned);
        // A gateway's certificate identifies the gateway, not the client behind it.
        let (certificate, gateway) = (extensions.get::<CommonName>(), extensions.get::<ViaGateway>());
        let is_direct = || !metadata.contains_key("grpcgateway-accept");
        let common_name = certificate.filter(|_| is_direct());
        let label = certificate.or_else(|| gateway?.0.as_ref()).filter(|_| common_name.is_none());
        Self {
            token: text("token").or_else(|| text("authorization").map(bearer)),
            common_name: common_name.map(|name| name.0.clone()),
            label: label.map(|name| name.0.clone()),
            has_unnamed_certificate: extensions.get::<UnnamedCertificate>().is_some() && is_direct(),
            is_json: gateway.is_some(),
            address: extensions.get::<ConnectionInfo>().map(|connection| connection.address),
            client: extensions.get().cloned(),
            signed: OnceLock::new(),
        }
    }

    /// Returns a caller without credentials on the connection that `extensions` describe.
    pub(crate) fn anonymous(extensions: &Extensions) -> Self {
        let caller = Self::of(&MetadataMap::new(), extensions);
        Self { common_name: None, label: caller.common_name, has_unnamed_certificate: false, ..caller }
    }

    /// Reads the credentials from `request`.
    #[must_use]
    pub fn from<T>(request: &tonic::Request<T>) -> Self {
        Self::of(request.metadata(), request.extensions())
    }

    pub(crate) fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }

    pub(crate) fn common_name(&self) -> Option<&str> {
        self.common_name.as_deref()
    }

    /// Returns the name in the client's verified certificate, even if it does not authenticate this call.
    pub(super) fn certificate_name(&self) -> Option<&str> {
        self.common_name().or(self.label.as_deref())
    }

    pub(super) fn is_json(&self) -> bool {
        self.is_json
    }

    pub(super) fn client(&self) -> Option<&Client> {
        self.client.as_ref()
    }

    pub(super) fn address(&self) -> Option<RemoteAddress> {
        self.address
    }

    pub(super) fn has_token(&self) -> bool {
        self.token.is_some()
    }

    /// Returns whether the caller has neither a token nor a certificate with a common name.
    pub(super) fn is_anonymous(&self) -> bool {
        self.token.is_none() && self.common_name.is_none()
    }
}

impl Server {
    /// Resolves `caller` to a user, based on the state in `snapshot`.
    ///
    /// # Errors
    /// [`Error::InvalidAuthToken`], or [`Error::AuthOldRevision`] for a JWT from before a password change.
    pub(super) fn author(&self, caller: &Caller, snapshot: &StateSnapshot<'_>) -> Result<Author, Error> {
        let auth = snapshot.published.view.auth();
        if !auth.is_enabled() {
            return Ok(Author::Nobody);
        }
        let name = match (&caller.token, &caller.common_name) {
            (Some(token), _) => match self.authenticator.tokens() {
                Tokens::Simple => return session_author(token, &snapshot.published, self.member.now()),
                Tokens::Jwt(jwt) => {
                    let signed = caller.signed.get_or_init(|| jwt.verify(token)).as_ref();
                    let signed = signed.ok_or(Error::InvalidAuthToken)?;
                    let user = signed.user().ok_or(Error::InvalidAuthToken)?;
                    return signed_author(user, signed.password_test(), auth);
                }
                Tokens::None => return Err(Error::InvalidAuthToken),
            },
            (None, Some(name)) => name,
            (None, None) if caller.has_unnamed_certificate => "",
            (None, None) => return Ok(Author::Nobody),
        };
        Ok(certificate_author(name, auth))
    }

    /// Checks that `caller` has the `access` that a request on a stream needs.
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
                    None => authorization.begin(&authorizer),
                    Some(answer) => authorization.resume(answer, &authorizer)?,
                }
            };
            let Next::Request(request) = next else { return Ok(()) };
            answer = Some(self.request(request).await);
        }
    }

    /// Checks that the stream with `grant` still has `needs` in the published state.
    pub(super) fn check_grant(&self, caller: &Caller, grant: &mut Grant, needs: &[Need<'_>]) -> Result<(), Error> {
        let snapshot = self.snapshot();
        grant.check(&snapshot.published.view, || self.author(caller, &snapshot), needs.iter().copied())
    }

    /// Waits until the stream with `grant` has lost one of `needs`, and returns the reason.
    pub(super) async fn revoked(&self, caller: &Caller, grant: &mut Grant, needs: &[Need<'_>]) -> Error {
        let mut changes = pin!(self.member.auth_changes());
        loop {
            if let Err(error) = self.check_grant(caller, grant, needs) {
                return error;
            }
            if changes.next().await.is_none() {
                return Error::Stopped;
            }
        }
    }

    /// Checks that `caller` may read the v2 data in a snapshot of `view`.
    pub(super) async fn authorize_v2_backup(&self, caller: &Caller, view: &View) -> Result<(), Status> {
        let credentials = credentials(caller.token().unwrap_or_default(), caller.common_name());
        let Some(check) = authorize_backup(credentials, view)? else { return Ok(()) };
        let is_match = self.v2_passwords.matches(&self.authenticator, check.password, check.hash).await?;
        if is_match { Ok(()) } else { Err(backup_denied()) }
    }
}
