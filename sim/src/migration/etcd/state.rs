//! The applied state of a model etcd.
//!
//! It keeps the keys in Quorate's own store, so that a snapshot or a conversion only has to copy rows. The history
//! checker compares that store with an independent model. Changes of members are validated here, by etcd's rules.

use quorate_core::auth::Author;
use quorate_core::command::{Command, Envelope, Origin};
use quorate_core::entry::{Entry, Payload};
use quorate_core::format::codec;
use quorate_core::request::{Lease, MemberChange};
use quorate_core::rows::MemRows;
use quorate_core::store::{Batch, Members, Store};
use quorate_core::{BootId, LogIndex, NodeId, Term};
use quorate_etcd::etcd_dir::RawEntry;

use crate::migration::plan::TTL_MIN;

/// The boot ID under which all entries are applied, so that the store returns each result.
const BOOT_ID: BootId = BootId(1);

pub(super) struct State {
    pub(super) store: Store,
    pub(super) rows: MemRows,
}

impl State {
    pub(super) fn load(id: NodeId, rows: MemRows) -> Self {
        let mut store = Store::load(id, &rows).expect("the store has written these rows");
        store.answer_only(BOOT_ID);
        Self { store, rows }
    }

    /// Applies `entry`, which carries `command` or has no effect.
    pub(super) fn apply(&mut self, entry: &RawEntry, command: Option<(Command, Author)>) -> Batch {
        let (command, author) = match command {
            Some((Command::LeaseGrant(Lease { id, ttl }), author)) => {
                (Command::LeaseGrant(Lease { id, ttl: ttl.max(TTL_MIN) }), author)
            }
            Some(command) => command,
            None => (Command::LeaseCheckpoint(Vec::new()), Author::Member),
        };
        let (index, is_compaction) = (LogIndex(entry.index), matches!(command, Command::Compact { .. }));
        let envelope = Envelope { origin: Origin::followed(index, Some((BOOT_ID, index.0))), command, author };
        let entry = Entry { term: Term(entry.term), index, payload: Payload::Command(codec::encode(&envelope)) };
        let batch = self.store.apply(&[entry], &self.rows);
        self.rows.write(&batch.writes);
        if is_compaction {
            let slice = self.store.compact_slice(&self.rows, usize::MAX, None);
            self.rows.write(&slice.writes);
        }
        batch
    }
}

/// Returns whether etcd accepts `change` when it applies it. (etcd: ValidateConfigurationChange)
pub(super) fn is_valid(members: &Members, change: &MemberChange, learners_max: u32) -> bool {
    match change {
        MemberChange::Add { member, .. } => {
            let is_taken = members.iter().any(|it| it.id == member.id || it.peer_urls == member.peer_urls);
            let learners = members.iter().filter(|it| it.is_learner).count();
            !is_taken && !members.is_removed(member.id) && (!member.is_learner || learners < learners_max as usize)
        }
        MemberChange::Promote { id, .. } => members.get(*id).is_some_and(|member| member.is_learner),
        MemberChange::Remove { id, .. } | MemberChange::Update { id, .. } => members.get(*id).is_some(),
        MemberChange::Bootstrap(_) => false,
    }
}
