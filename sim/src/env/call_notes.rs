//! Adds to the timeline when a call reaches its member, and what the member answers.

use bytes::Bytes;
use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::LeaseId;
use quorate_member::rpc::Rpc;

use super::member::CallId;
use super::recorder::Recorder;
use super::timeline::TimelineEvent;
use crate::devices::time::Nanos;
use crate::plan::call::{Answer, CallError};
use crate::plan::script;
use crate::plan::wire::AnyAnswer;

/// The most keys of a range that the description of its answer lists.
const KEYS_SHOWN_MAX: usize = 3;

impl Recorder {
    /// Records that a request has reached `member`, if messages are recorded.
    pub(crate) fn note_arrival(&mut self, at: Nanos, member: usize, call: CallId, rpc: Rpc, bytes: &Bytes) {
        let Some(timeline) = self.timeline.as_mut().filter(|timeline| timeline.with_frames) else { return };
        timeline.open_calls.insert((call.client, call.call), (member, rpc));
        let (lease, text) = (lease_of(rpc, bytes), script::describe(rpc, bytes));
        self.note(at, || TimelineEvent::RequestArrived { call, member, lease, text });
    }

    /// Records the answer that a member sends, if the arrival of the call was recorded.
    pub(crate) fn note_answer(&mut self, at: Nanos, call: CallId, answer: &Answer) {
        let Some(timeline) = &mut self.timeline else { return };
        let Some((member, rpc)) = timeline.open_calls.remove(&(call.client, call.call)) else { return };
        let text = match answer {
            Ok(bytes) => describe_response(rpc, bytes.clone()).unwrap_or_else(|| "done".into()),
            Err(CallError::Status(status)) => status.message.clone(),
            Err(CallError::Refused | CallError::Broken) => return,
        };
        self.note(at, || TimelineEvent::AnswerSent { call, member, text });
    }
}

fn lease_of(rpc: Rpc, bytes: &Bytes) -> Option<LeaseId> {
    let id = match rpc {
        Rpc::LeaseKeepAlive => pb::LeaseKeepAliveRequest::decode(bytes.clone()).ok()?.id,
        Rpc::LeaseTimeToLive => pb::LeaseTimeToLiveRequest::decode(bytes.clone()).ok()?.id,
        Rpc::LeaseRevoke => pb::LeaseRevokeRequest::decode(bytes.clone()).ok()?.id,
        _ => return None,
    };
    Some(LeaseId(id))
}

fn describe_response(rpc: Rpc, bytes: Bytes) -> Option<String> {
    let revision = AnyAnswer::decode(bytes.clone()).ok()?.header?.revision;
    let details = match rpc {
        Rpc::Range => {
            let pb::RangeResponse { count, kvs, .. } = pb::RangeResponse::decode(bytes).ok()?;
            let shown = kvs.iter().take(KEYS_SHOWN_MAX);
            let pairs = shown.map(|kv| format!(", {}={}", script::text(&kv.key), script::text(&kv.value)));
            format!(", count {count}{}", pairs.collect::<String>())
        }
        Rpc::LeaseKeepAlive => format!(", TTL {}", pb::LeaseKeepAliveResponse::decode(bytes).ok()?.ttl),
        Rpc::LeaseTimeToLive => format!(", TTL {}", pb::LeaseTimeToLiveResponse::decode(bytes).ok()?.ttl),
        _ => String::new(),
    };
    Some(format!("revision {revision}{details}"))
}
