//! Sets up the users of a run, manages their tokens, and checks that a user without permissions is never served.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use futures_util::StreamExt as _;
use quorate_api::{authpb, etcdserverpb as pb};
use quorate_core::error::Error;
use quorate_jepsen::wire;
use quorate_member::status::Reason;

use crate::api::Method;
use crate::run::client::Client;
use crate::run::connection::{Connection, WATCH};

/// The user who may do everything.
pub(crate) const ROOT: &str = "root";
/// The user who may read and write all keys, through a role of the same name.
pub(crate) const WRITER: &str = "writer";
/// The user without any permission.
const GUEST: &str = "guest";
/// As a key and as the end of a range, this means all keys.
const ALL: Bytes = Bytes::from_static(&[0]);

/// One client's login. A user's password is the user's name.
#[derive(Debug)]
pub(crate) struct Session {
    user: &'static str,
    token: Mutex<Option<String>>,
}

impl Session {
    /// Returns a session that has not logged in yet.
    pub(crate) fn new(user: &'static str) -> Arc<Self> {
        Arc::new(Self { user, token: Mutex::default() })
    }

    pub(crate) fn credentials(&self) -> pb::AuthenticateRequest {
        pb::AuthenticateRequest { name: self.user.to_owned(), password: self.user.to_owned() }
    }

    pub(crate) fn token(&self) -> Option<String> {
        self.token.lock().expect("no holder panics").clone()
    }

    pub(crate) fn set_token(&self, token: Option<String>) {
        *self.token.lock().expect("no holder panics") = token;
    }
}

/// Returns whether an error message, or the reason for a cancelled watch, tells the client to log in again.
pub(crate) fn is_stale_token(reason: &str) -> bool {
    matches!(Reason::within(reason), Reason::Error(Error::InvalidAuthToken | Error::AuthOldRevision))
}

/// Creates the users and enables authentication.
pub(crate) async fn enable(member: &Connection) -> anyhow::Result<()> {
    async fn ask<Q: Method>(member: &Connection, request: Q) -> anyhow::Result<()> {
        member.ask(request, Duration::from_secs(30)).await.map(drop).context(Q::PATH)
    }
    for user in [ROOT, WRITER, GUEST] {
        let name = || user.to_owned();
        let add = pb::AuthUserAddRequest { name: name(), password: name(), ..Default::default() };
        ask(member, add).await?;
        ask(member, pb::AuthRoleAddRequest { name: name() }).await?;
        ask(member, pb::AuthUserGrantRoleRequest { user: name(), role: name() }).await?;
    }
    let permission =
        authpb::Permission { perm_type: authpb::permission::Type::Readwrite.into(), key: ALL, range_end: ALL };
    ask(member, pb::AuthRoleGrantPermissionRequest { name: WRITER.to_owned(), perm: Some(permission) }).await?;
    ask(member, pb::AuthEnableRequest {}).await
}

/// Reads, writes and watches without permission until a call succeeds. Returns the description of that call.
///
/// The reads and watches are those of the workloads, so that a proxy could answer them from its cache or a shared watch.
pub(crate) async fn try_without_permission(mut client: Client) -> anyhow::Error {
    const PAUSE: Duration = Duration::from_millis(50);
    const TIMEOUT: Duration = Duration::from_millis(500);
    let guest = Session::new(GUEST);
    loop {
        tokio::time::sleep(PAUSE).await;
        client.disconnect();
        client.session = client.rng.chance(1, 2).then(|| Arc::clone(&guest));
        let Some(connection) = client.connection() else { continue };
        let key = Bytes::from(format!("register/{}", client.rng.below(5)));
        let (call, is_served) = match client.rng.below(4) {
            0 => {
                let put = pb::PutRequest { key, ..Default::default() };
                ("write", connection.ask(put, TIMEOUT).await.is_ok())
            }
            1 => ("watch", tokio::time::timeout(TIMEOUT, receives_event(&connection)).await == Ok(true)),
            _ => {
                let range = pb::RangeRequest { key, serializable: true, ..Default::default() };
                ("read", connection.ask(range, TIMEOUT).await.is_ok())
            }
        };
        if is_served {
            let user = if client.session.is_some() { "a user without permissions" } else { "a client without a token" };
            return anyhow::anyhow!("{} served a {call} to {user}", client.server());
        }
    }
}

/// Watches all keys. Returns whether an event arrives before the watch ends.
async fn receives_event(connection: &Connection) -> bool {
    let create = pb::WatchCreateRequest { key: ALL, range_end: ALL, ..Default::default() };
    let request = pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    let Ok(mut responses) = connection.stream(WATCH, request).await else { return false };
    while let Some(Ok(response)) = responses.next().await {
        let response: pb::WatchResponse = wire::message(response);
        if response.canceled || !response.events.is_empty() {
            return !response.events.is_empty();
        }
    }
    false
}
