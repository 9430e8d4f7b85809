//! The hook through which every API reports its calls to the member's [`Activity`](crate::telemetry::activity::Activity).

use quorate_core::auth::Author;
use quorate_core::request::KeyRange;
use quorate_core::store::Need;
use quorate_member::rpc::Rpc;
use quorate_member::service::Access;
use quorate_member::status::Status;

use super::{Caller, Server, describe};
use crate::listener::RemoteAddress;
use crate::telemetry::activity::record::{Kind, Record, Verdict};

/// A call in progress. Dropping it reports the call, so a client cannot avoid the audit log by disconnecting.
pub(crate) struct Recording<'a> {
    server: &'a Server,
    caller: &'a Caller,
    pub(crate) record: Box<Record>,
}

impl Drop for Recording<'_> {
    fn drop(&mut self) {
        if !self.server.activity.wants(&self.record) {
            return;
        }
        let mut record = std::mem::take(&mut *self.record);
        let is_user = |name: &str| self.server.member.published().view.auth().user(name).is_some();
        match record.login.take() {
            Some(name) if record.result == Verdict::Ok => record.client = format!("user:{name}"),
            Some(name) if is_user(&name) => record.set("login", name),
            _ => {}
        }
        if record.result != Verdict::Ok {
            record.hide_password(is_user);
        }
        // A member that was behind may have learned of the caller's session during the call.
        if record.client.is_empty() {
            record.client = self.server.identity(self.caller);
        }
        record.address = self.caller.address().map(|address| address.to_string()).unwrap_or_default();
        record.close();
        self.server.activity.record(record);
    }
}

impl Server {
    /// Starts to record a call. The user of a write is looked up now, because the write may end the user's session. The
    /// user of a read is looked up only if the record is used.
    pub(crate) fn recording<'a>(&'a self, caller: &'a Caller, mut record: Box<Record>) -> Recording<'a> {
        record.api = if caller.is_json() { "json" } else { "grpc" };
        if record.kind != Kind::Read {
            record.client = self.user(caller).unwrap_or_default();
        }
        Recording { server: self, caller, record }
    }

    /// Returns the caller's user, or else the name in its verified certificate, or else its IP address.
    pub(crate) fn identity(&self, caller: &Caller) -> String {
        self.user(caller).unwrap_or_else(|| match (caller.certificate_name(), caller.address()) {
            (Some(name), _) => format!("cert:{name}"),
            (None, address) => address.unwrap_or(RemoteAddress::Unix).client_name(),
        })
    }

    fn user(&self, caller: &Caller) -> Option<String> {
        match (!caller.is_anonymous()).then(|| self.author(caller, &self.snapshot())) {
            Some(Ok(Author::User { name, .. })) => Some(format!("user:{name}")),
            _ => None,
        }
    }

    /// Checks that `caller` may read `keys` on a stream of `rpc`, and records that as a call.
    pub(super) async fn authorize_read(&self, rpc: Rpc, caller: &Caller, keys: &KeyRange) -> Result<(), Status> {
        let result = self.authorize(caller, Access::State(Need::Read(keys))).await;
        self.record_check(rpc, caller, Some(keys), result.as_ref().err());
        result
    }

    /// Records the permission check with which a call of `rpc` begins.
    pub(super) fn record_check(&self, rpc: Rpc, caller: &Caller, keys: Option<&KeyRange>, refusal: Option<&Status>) {
        if self.activity.is_observed() {
            let mut record = describe::method(rpc);
            record.keys.extend(keys.map(describe::read));
            match refusal {
                Some(status) => record.failed(status),
                None => record.succeeded(0),
            }
            drop(self.recording(caller, record));
        }
    }
}
