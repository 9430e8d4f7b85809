//! The keys that an undo must write, and the state of each.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_api::mvccpb::KeyValue;

use crate::failure::Result;
use crate::guarded::{TXN_BYTES, is_kubernetes_object};
use crate::history::{Change, Difference, Differences, History, Keys, Scan, Span, is_same};

/// The cluster, keys and revisions that a plan is for.
pub(super) struct Scope {
    pub(super) cluster: u64,
    pub(super) keys: Keys,
    pub(super) span: Span,
    /// The texts of `--since` and `--until` that `span` has come from. The text of an omitted flag is empty.
    pub(super) times: [String; 2],
    pub(super) no_delete: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// The key has not changed since the revisions that are being undone.
    Pending,
    /// This run has written the key.
    Written,
    /// The key has its old state again, usually from an earlier run.
    AlreadyUndone,
    /// The key has a later change. The revision is unknown for a compacted deletion.
    Changed(Option<i64>),
    /// Another client deleted the key at this revision while our write was in flight, so this run has deleted it again.
    DeletedAgain(i64),
    /// The old value's lease no longer exists. Without it, a lock or a registration would stay forever.
    LeaseEnded,
    /// The old value and its comparison exceed the size limit of a request.
    TooLarge,
    /// The revisions have created the key, and `--no-delete` keeps it.
    Kept,
}

/// The undo of one key.
pub(super) struct Step {
    pub(super) key: Bytes,
    /// The value and lease to write, or `None` to delete the key.
    pub(super) old: Option<KeyValue>,
    /// The key's `mod_revision` after the revisions that are being undone. It is 0 for a missing key, as in comparisons.
    pub(super) guard: i64,
    pub(super) state: State,
}

impl Step {
    pub(super) fn undoing(Difference { key, before, after }: Difference) -> Self {
        // Without the copies, each step would keep its whole page in memory.
        let key = Bytes::copy_from_slice(&key);
        let old = before.map(|kv| KeyValue {
            value: Bytes::copy_from_slice(&kv.value),
            lease: kv.lease,
            ..Default::default()
        });
        Self { key, old, guard: after.map_or(0, |kv| kv.mod_revision), state: State::Pending }
    }

    /// The lease of the old value, if it had one.
    pub(super) fn lease(&self) -> Option<i64> {
        self.old.as_ref().map(|old| old.lease).filter(|lease| *lease != 0)
    }

    fn observe(&mut self, revision: Option<i64>, now: Option<&KeyValue>) {
        if !matches!(self.state, State::Written | State::DeletedAgain(_)) {
            self.state = if is_same(self.old.as_ref(), now) { State::AlreadyUndone } else { State::Changed(revision) };
        }
    }
}

pub(super) struct Plan {
    /// Sorted by key.
    pub(super) steps: Vec<Step>,
    /// The states of the steps include all changes up to this revision.
    pub(super) checked: i64,
}

impl Plan {
    /// Reads all old values into memory, so that a compaction cannot remove them halfway through the writes.
    pub(super) async fn read(history: &History, span: Span) -> Result<Self> {
        let (mut differences, mut steps) = (Differences::new(history, span), Vec::new());
        while let Some(page) = differences.next().await? {
            steps.extend(page.into_iter().map(Step::undoing));
        }
        Ok(Self { steps, checked: span.last })
    }

    pub(super) fn pending(&self) -> impl Iterator<Item = &Step> {
        self.steps.iter().filter(|step| step.state == State::Pending)
    }

    /// Returns the steps that cannot be undone, although the user has asked for them.
    pub(super) fn skipped(&self) -> impl Iterator<Item = &Step> {
        let is_skipped =
            |state| matches!(state, State::Changed(_) | State::DeletedAgain(_) | State::LeaseEnded | State::TooLarge);
        self.steps.iter().filter(move |step| is_skipped(step.state))
    }

    pub(super) fn has_kubernetes_objects(&self) -> bool {
        self.steps
            .iter()
            .any(|step| is_kubernetes_object(&step.key, step.old.as_ref().map_or(&[], |old| &old.value[..])))
    }

    /// Returns the position of the step for `key`.
    pub(super) fn position(&self, key: &Bytes) -> Option<usize> {
        self.steps.binary_search_by(|step| step.key.cmp(key)).ok()
    }

    /// Records a later change. Returns the position of its step, if the plan has the key.
    pub(super) fn observe(&mut self, change: &Change) -> Option<usize> {
        let position = self.position(&change.key)?;
        self.steps[position].observe(Some(change.revision), change.after.as_ref());
        Some(position)
    }

    /// Updates the steps from the keys at `revision`, because the changes before it have been compacted. This misses a key
    /// that was created and deleted again.
    pub(super) async fn skip_to(&mut self, history: &History, revision: i64) -> Result<()> {
        let mut scan = Scan::new(history, revision);
        let mut next = scan.next().await?;
        for step in &mut self.steps {
            while next.as_ref().is_some_and(|kv| kv.key < step.key) {
                next = scan.next().await?;
            }
            let now = next.as_ref().filter(|kv| kv.key == step.key);
            let modified = now.map(|kv| kv.mod_revision);
            if step.state != State::Pending || modified.unwrap_or(0) != step.guard {
                step.observe(modified, now);
            }
        }
        self.checked = revision;
        Ok(())
    }

    /// Skips the pending steps that would delete their key.
    pub(super) fn keep_created(&mut self) {
        for step in self.steps.iter_mut().filter(|step| step.state == State::Pending && step.old.is_none()) {
            step.state = State::Kept;
        }
    }

    /// Skips the pending steps that need one of these leases.
    pub(super) fn end_leases(&mut self, ended: &BTreeSet<i64>) {
        for step in self.steps.iter_mut().filter(|step| step.state == State::Pending) {
            if step.lease().is_some_and(|lease| ended.contains(&lease)) {
                step.state = State::LeaseEnded;
            }
        }
    }

    /// Returns the positions of the pending steps for one round of transactions, starting at the position `from`.
    pub(super) fn batch(&self, from: usize, max_keys: usize) -> Vec<usize> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        for (position, step) in self.steps.iter().enumerate().skip(from).filter(|(_, it)| it.state == State::Pending) {
            // The key is in both the comparison and the write.
            bytes += 2 * step.key.len() + step.old.as_ref().map_or(0, |old| old.value.len());
            if batch.len() == max_keys || bytes > TXN_BYTES && !batch.is_empty() {
                break;
            }
            batch.push(position);
        }
        batch
    }
}
