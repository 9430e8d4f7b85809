//! Checks ranges whose replies have several chunks. The first chunk is checked as the answer to an ordinary range. Later chunks
//! need no valid token, but their reader must still have its access.

use bytes::Bytes;
use quorate_api::etcdserverpb as pb;
use quorate_core::error::Error;
use quorate_core::request::KeyRange;
use quorate_core::{Instant, LogIndex};
use quorate_jepsen::auth::Access;
use quorate_member::status::Status;

use super::window::Window;
use super::{Audit, Call, owner_of_stream};
use crate::oracles::Verdict;
use crate::oracles::reference::Reference;
use crate::plan::wire;

impl Audit {
    /// Checks a chunk that is not the last one. The arguments are those of [`Audit::check_answer`].
    pub(crate) fn check_chunk(
        &mut self,
        reference: &Reference,
        key: (usize, u64),
        (member, applied, time): (usize, LogIndex, Instant),
    ) -> Verdict {
        let Some(call) = self.calls.get(&key).cloned() else { return Ok(()) };
        if call.streamed_at.is_none() {
            self.check_answer(reference, key, (member, applied, time), &Ok(Bytes::new()))?;
        }
        self.calls.insert(key, Call { streamed_at: Some(applied), ..call });
        Ok(())
    }
}

impl Window<'_> {
    /// Checks the end of a stream whose previous chunk was read after entry `since`.
    pub(super) fn check_stream_end(&self, since: LogIndex, answer: &Result<Bytes, Status>) -> Result<(), String> {
        let denials = [Error::PermissionDenied, Error::InvalidAuthToken, Error::UserEmpty, Error::AuthOldRevision];
        match answer {
            Ok(bytes) => {
                let Some(last) = wire::message::<pb::RangeResponse>(bytes.clone()).kvs.pop() else { return Ok(()) };
                let key = KeyRange::Key(last.key.into());
                let may_read = |at| {
                    let user = owner_of_stream(self.reference, self.call.token.as_ref(), at);
                    self.reference.monitor(at).authorize(user, Access::Read(&key)).is_ok()
                };
                if self.states(since.0).any(may_read) { Ok(()) } else { Err("its reader had lost its access".into()) }
            }
            Err(status) if denials.into_iter().any(|error| *status == error.into()) => {
                let (before, after) = (self.reference.monitor(since), self.reference.monitor(self.applied));
                let has_changed = (before.changes, before.enabled) != (after.changes, after.enabled);
                if has_changed { Ok(()) } else { Err("no user or role has changed since the previous chunk".into()) }
            }
            Err(status) => self.check_denial(status),
        }
    }
}
