//! Reports the calls of the v2 API to the audit log and to `quoratectl top`.

use std::sync::Arc;

use quorate_member::status::Status;
use quorate_member::v2::io::{Event, Step};
use quorate_member::v2::{Body, Call, Credentials, Reply};

use crate::grpc::{Caller, Recording, Server};
use crate::telemetry::activity::Activity;
use crate::telemetry::activity::record::{Key, Kind, Op, Record, Verdict};

/// Follows one call from its request to its reply.
pub(super) struct Recorded<'a> {
    server: &'a Server,
    caller: &'a Caller,
    recording: Option<Recording<'a>>,
    /// Whether the call has the correct password of its user.
    is_logged_in: bool,
}

/// Counts a body that is sent after its call has ended. The default counts nothing.
#[derive(Default)]
pub(super) struct Meter {
    activity: Option<Arc<Activity>>,
    client: String,
    key: String,
}

impl<'a> Recorded<'a> {
    /// `is_write` is whether the HTTP method can change anything, and `bytes` is the size of the request.
    pub(super) fn start(server: &'a Server, caller: &'a Caller, call: &Call, is_write: bool, bytes: usize) -> Self {
        let recording = server.activity.is_observed().then(|| {
            let summary = call.summary();
            let (kind, op) = match (is_write, summary.method) {
                (true, "Delete") => (Kind::Write, Op::Delete),
                (true, _) => (Kind::Write, Op::Put),
                (false, "AuthGet") => (Kind::Sensitive, Op::Read),
                (false, _) => (Kind::Read, Op::Read),
            };
            let keys = summary.key.iter().map(|key| Key::new(op, key.as_bytes(), &[])).collect();
            let record = Record { method: summary.method, kind, keys, details: summary.details, ..Record::default() };
            let mut recording = server.recording(caller, Box::new(record));
            (recording.record.api, recording.record.received_bytes) = ("v2", bytes);
            recording
        });
        Self { server, caller, recording, is_logged_in: false }
    }

    /// Notes the next step of the call.
    pub(super) fn step(&mut self, step: &Step) {
        if let (Some(recording), Step::Request(request)) = (&mut self.recording, step) {
            recording.record.asks(request);
        }
    }

    /// Notes the result of a step.
    pub(super) fn event(&mut self, call: &Call, event: &Event) {
        self.is_logged_in |= matches!(event, Event::PasswordChecked(true));
        let Some(Recording { record, .. }) = &mut self.recording else { return };
        match (event, call.credentials()) {
            (Event::PasswordChecked(true), Credentials::Basic(name, _)) => record.client = identity(name),
            (Event::PasswordChecked(false), Credentials::Basic(name, _)) => record.set("login", name.as_str()),
            (Event::Answered(answer), _) => {
                record.answered(answer);
                answer.as_ref().err().into_iter().for_each(|status| record.failed(status));
            }
            _ => {}
        }
    }

    /// Reports the call, and returns the meter for the body of its reply.
    pub(super) fn finish(mut self, call: &Call, reply: &Result<Reply, Status>) -> Meter {
        if let Some(Recording { record, .. }) = &mut self.recording {
            match reply {
                Ok(reply) => replied(record, reply),
                Err(status) => record.failed(status),
            }
        }
        let is_counted = match reply.as_ref().map(|reply| &reply.body) {
            // A sample may begin while the watch is open.
            Ok(Body::Watch(_)) => true,
            Ok(Body::Listing(_)) => self.server.activity.samples.is_counting(),
            Ok(Body::Text(_)) | Err(_) => false,
        };
        if !is_counted {
            return Meter::default();
        }
        let client = match call.credentials() {
            Credentials::Basic(name, _) if self.is_logged_in => identity(name),
            _ => self.server.identity(self.caller),
        };
        Meter { activity: Some(Arc::clone(&self.server.activity)), client, key: call.summary().key.unwrap_or_default() }
    }
}

impl Meter {
    pub(super) fn count(&self, text: &str) {
        if let Some(activity) = &self.activity {
            activity.samples.count_sent(&self.client, [(self.key.as_bytes(), text.len())]);
        }
    }
}

/// The users of the v2 API are separate from those of the v3 API.
fn identity(user: &str) -> String {
    format!("v2-user:{user}")
}

/// The body of an error is not recorded, because a failed comparison quotes values.
fn replied(record: &mut Record, reply: &Reply) {
    if reply.status < 400 {
        return record.succeeded(if let Body::Text(text) = &reply.body { text.len() } else { 0 });
    }
    record.error.get_or_insert_with(|| format!("HTTP status {}", reply.status));
    if reply.status == 401 {
        record.result = Verdict::Denied;
    }
}
