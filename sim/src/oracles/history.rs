//! `history`: the operations of all clients and the changes of all revisions, recorded for the check of strict
//! serializability in `incremental_check.rs`.

use std::collections::VecDeque;

use quorate_api::mvccpb;
use quorate_core::Revision;
use quorate_core::error::Error;
use quorate_core::request::KeyValue;
use quorate_core::store::RevisionEvents;
use quorate_jepsen::history::{History, Observation, Op, OpId, Response};
use quorate_member::applier;

use super::lock::Locks;
use super::restored::Restored;
use super::{Oracle, Verdict, Violation, validation};
use crate::devices::name::Name;
use crate::devices::time::Nanos;
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::env::member::Subscription;
use crate::env::situations::Situation;
use crate::plan::call::{Answer, CallError};
use crate::plan::wire;
use crate::plan::workload::watcher::Notification;

/// The history of a run, and the revisions that it has reached.
pub(crate) struct ClientHistory {
    pub(crate) recorded: History,
    /// The highest revision that any client has seen.
    pub(crate) newest_revision: Revision,
    /// The highest revision that a client or a member has asked to compact. The compaction may have taken effect even
    /// if the request failed.
    pub(crate) compacted_revision: Revision,
    /// The history contains every change up to this revision.
    pub(crate) recorded_revision: Revision,
    /// The restores after `recorded_revision`.
    restores: VecDeque<Restored>,
    /// The revision of the last restore, and the number of revisions that all restores have skipped.
    last_restore: Option<(Revision, i64)>,
}

impl ClientHistory {
    pub(crate) fn new() -> Self {
        Self {
            recorded: History::new(),
            newest_revision: Revision(1),
            compacted_revision: Revision(-1),
            recorded_revision: Revision(1),
            restores: VecDeque::new(),
            last_restore: None,
        }
    }

    /// Records how an operation ended. `answer` is `None` after a timeout. Returns whether the operation succeeded.
    pub(crate) fn record_end(
        &mut self,
        env: &mut Env,
        now: Nanos,
        id: OpId,
        op: &Op,
        answer: Option<Answer>,
    ) -> Result<bool, Violation> {
        match answer {
            Some(Ok(bytes)) => {
                validation::check(op, None)?;
                let response = wire::decode(op, bytes);
                self.newest_revision = self.newest_revision.max(response.revision());
                env.totals.answered += 1;
                self.recorded.complete(id, now, response);
                return Ok(true);
            }
            Some(Err(CallError::Refused)) => self.recorded.fail(id, now),
            Some(Err(CallError::Status(status))) if status == Error::Corrupt.into() => {
                env.totals.corrupt_refusals += 1;
                self.recorded.fail(id, now);
            }
            Some(Err(CallError::Status(status)))
                if [Error::FeatureLevelTooLow, Error::AwaitsRestore, Error::PausedForRestore]
                    .map(Into::into)
                    .contains(&status) =>
            {
                self.recorded.fail(id, now)
            }
            Some(Err(CallError::Status(status))) if wire::is_prefix_refusal(&status) => {
                env.situations.note(Situation::PrefixRefusal);
                self.recorded.fail(id, now);
            }
            Some(Err(CallError::Status(status))) => match wire::error(&status) {
                Some(error) => {
                    validation::check(op, Some(&error))?;
                    self.recorded.answer(id, now, Err(error));
                }
                None => self.record_unknown(env, id),
            },
            Some(Err(CallError::Broken)) | None => self.record_unknown(env, id),
        }
        Ok(false)
    }

    /// Records a restore that has just been committed as an operation of `client`.
    pub(super) fn record_restore(&mut self, now: Nanos, client: u64, restored: Restored) {
        // Without this, the checker could not tell where the revisions before the restore end.
        self.recorded.observe(now, Observation::Revision(restored.before));
        let id = self.recorded.invoke(client, now, Op::Restore(restored.backup.clone()));
        self.recorded.complete(id, now, Response::Restore(restored.revision));
        self.compacted_revision = self.compacted_revision.max(restored.revision);
        let skipped = self.last_restore.map_or(0, |(_, skipped)| skipped) + restored.revision.0 - restored.before.0 - 1;
        self.last_restore = Some((restored.revision, skipped));
        self.restores.push_back(restored);
    }

    /// Returns the number of revisions up to the newest known one, without those that restores have skipped.
    pub(crate) fn revision_count(&self) -> u64 {
        let (restored, skipped) = self.last_restore.unwrap_or((Revision(1), 0));
        (self.newest_revision.max(restored).0 - skipped).unsigned_abs()
    }

    fn record_unknown(&mut self, env: &mut Env, id: OpId) {
        env.totals.unknown += 1;
        self.recorded.unknown(id);
    }

    /// Records the revision in the header of a watch message, and tells the member that the client has read the
    /// message's `bytes`. Reading took the client `pace`.
    pub(crate) fn acknowledge_watch_message(
        &mut self,
        env: &mut Env,
        now: Nanos,
        member: usize,
        subscription: Subscription,
        (header, bytes): (Revision, u64),
        pace: Nanos,
    ) {
        self.newest_revision = self.newest_revision.max(header);
        if header > Revision(0) {
            self.recorded.observe(now, Observation::Revision(header));
        }
        if bytes > 0 {
            let link = env.link_of_watcher(subscription.client);
            let at = env.request_arrival(now, link) + pace;
            env.events.push(at, queue::client(link, 0), Event::WatchBytesRead { member, subscription, bytes });
        }
    }

    /// Records the changes in a watch response. They can be the only evidence of what an operation with an unknown
    /// outcome did, so record them before the watcher is checked against the history.
    pub(crate) fn record_events(&mut self, now: Nanos, events: impl IntoIterator<Item = mvccpb::Event>) {
        for event in events {
            let Some(kv) = event.kv else { continue };
            let observation = if event.r#type == 0 {
                Observation::Put(wire::key_value(kv))
            } else {
                Observation::Delete { key: kv.key.into(), revision: Revision(kv.mod_revision) }
            };
            self.recorded.observe(now, observation);
        }
    }

    /// Records the changes in a watcher's notifications, as [`Self::record_events`] does.
    pub(crate) fn record_notifications(&mut self, now: Nanos, notifications: &[Notification]) {
        for notification in notifications {
            if let Notification::Events { events, .. } = notification {
                self.record_events(now, events.iter().cloned());
            }
        }
    }

    /// Records the changes of new revisions when the first member applies them, which shows what operations with an
    /// unknown outcome did. Also checks that the store's own history has the same changes, unless they are compacted.
    pub(crate) fn record_revisions(
        &mut self,
        env: &Env,
        locks: &mut Locks,
        now: Nanos,
        member: usize,
        revision: Revision,
        mut changes: Vec<RevisionEvents>,
    ) -> Verdict {
        // A member may crash before it reports the restore itself.
        while let Some(restored) = self.restores.front()
            && restored.before == self.recorded_revision
            && restored.revision <= revision
        {
            self.recorded_revision = restored.revision;
            locks.observe_restore(restored.revision, &restored.backup.keys);
            self.restores.pop_front();
        }
        if revision <= self.recorded_revision {
            return Ok(());
        }
        let fail = |text: String| Err(Oracle::History.violation(format!("{member} {text}", member = Name(member))));
        changes.retain(|change| change.revision > self.recorded_revision);
        if changes.len() as i64 != revision.0 - self.recorded_revision.0 {
            return fail(format!(
                "goes from revision {} to {revision} with {} changes",
                self.recorded_revision,
                changes.len()
            ));
        }
        if let Some(process) = &env.machines[member].process
            && let applier::Published { view, rows, .. } = process.published()
            && let from = self.recorded_revision.max(view.compacted()).next()
            && from <= revision
        {
            let (read, through) = match view.history(rows, from, revision, u64::MAX, false) {
                Ok(read) => read,
                Err(error) => return fail(format!("cannot read {from}: {error}")),
            };
            let applied = &changes[changes.partition_point(|change| change.revision < from)..];
            if through != revision || !read.iter().map(without_prev_kv).eq(applied.iter().map(without_prev_kv)) {
                return fail(format!("reads from {from} through {through} {read:?}, but applied {applied:?}"));
            }
        }
        for RevisionEvents { revision, events } in changes {
            let keys = events.iter().map(|event| event.kv.key.clone()).collect();
            self.recorded.observe(now, Observation::ChangeOrder { revision, keys });
            if env.setup.contest.is_some_and(|contest| contest.contenders > 0) {
                locks.check_revision(revision, events.iter().map(|event| (&event.kv, event.deleted)))?;
            }
            for event in events {
                self.recorded.observe(
                    now,
                    match event.deleted {
                        true => Observation::Delete { key: event.kv.key, revision },
                        false => Observation::Put(event.kv),
                    },
                );
            }
        }
        self.recorded_revision = revision;
        Ok(())
    }
}

/// Returns the changes of a revision without `prev_kv`, which compaction may have removed.
fn without_prev_kv(change: &RevisionEvents) -> (Revision, Vec<(&KeyValue, bool, u32)>) {
    (change.revision, change.events.iter().map(|event| (&event.kv, event.deleted, event.sub)).collect())
}
