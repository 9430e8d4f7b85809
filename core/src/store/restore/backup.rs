//! The client's side of a restore: turns the history in a snapshot file into chunks.

use alloc::sync::Arc;
use alloc::vec::Vec;
use alloc::{format, vec};

use crate::format::codec;
use crate::request::KeyValue;
use crate::restore::{Chunk, Item, Size};
use crate::store::import::IndexedHistory;
use crate::store::index::{Index, Newest};
use crate::store::quota::cost;
use crate::store::range::key_value;
use crate::store::revisions::Rev;
use crate::store::{History, Import, ImportError, User, View};
use crate::tree::RunBuilder;
use crate::{Blob, Revision, v2};

/// The latest state in a history. It holds everything in memory but the values of the v3 keys.
#[derive(Debug)]
pub struct Backup {
    /// The live keys, the leases and the v2 data.
    view: View,
    /// The users, the roles and the prefix quotas.
    settings: Vec<Item>,
    revision: Revision,
    key_bytes: u64,
    detached: usize,
}

impl Backup {
    /// Reads `history` once. Of `import`, it uses the leases, the users and the compacted revision.
    ///
    /// # Errors
    /// Any error from `history`, or [`ImportError`] if the input is inconsistent.
    pub fn new<H: History>(history: &H, import: &Import, v2: &v2::State) -> Result<Self, H::Error> {
        let compacted = Import { floor: Revision(i64::MAX - 1), bump: 0, ..import.clone() };
        let IndexedHistory { store, newest, detached, .. } = IndexedHistory::new(history, &compacted)?;
        // A member loads its index in bulk, which takes less memory than single inserts do.
        let (mut keys, mut key_bytes) = (RunBuilder::default(), 0);
        for (key, versions) in store.view.index.all() {
            keys.push(key, Newest::new(versions.last(), versions.meta()));
            key_bytes += cost(key.len(), versions.last().value_bytes() as usize);
        }
        let index = Index::from_runs(vec![keys.finish()]);
        let view = View { index, v2: Arc::new(v2.clone()), ..store.view };

        let auth = compacted.auth;
        let mut settings =
            vec![Item::Quotas(history.quotas()?), Item::Auth { is_enabled: auth.enabled, revision: auth.revision }];
        settings.extend(auth.roles.into_iter().map(|(name, permissions)| Item::Role(name, permissions)));
        settings.extend((auth.users.into_iter()).map(|(name, User { password, no_password, roles })| Item::User {
            name,
            password,
            no_password,
            roles,
        }));
        Ok(Self { view, settings, revision: newest.max(import.floor), key_bytes, detached: detached.len() })
    }

    /// Returns the room that a member needs for the backup.
    #[must_use]
    pub fn size(&self) -> Size {
        let view = &self.view;
        Size { bytes: self.key_bytes + view.leases.bytes() + view.v2.bytes(), index_bytes: view.index_bytes() }
    }

    /// Returns the number of v3 keys.
    #[must_use]
    pub fn keys(&self) -> u64 {
        self.view.keys()
    }

    /// Returns the revision at which the backup was taken.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the number of keys whose lease does not exist. They are restored without a lease.
    #[must_use]
    pub fn detached(&self) -> usize {
        self.detached
    }

    /// Returns the key that needs the largest chunk, and an upper bound on the size of that chunk.
    #[must_use]
    pub fn largest(&self) -> Option<(Blob, usize)> {
        let sizes = self.keys_without_values().map(|(kv, rev)| (encoded_len(&kv, rev), kv.key));
        sizes.max_by_key(|(bytes, _)| *bytes).map(|(bytes, key)| (key, bytes))
    }

    /// Returns the key that was written last. `history` must be the one that was read.
    ///
    /// # Errors
    /// Any error from `history`.
    pub fn last_written<H: History>(&self, history: &H) -> Result<Option<KeyValue>, H::Error> {
        let last = self.keys_without_values().max_by_key(|(kv, _)| kv.mod_revision);
        last.map(|(kv, rev)| read_value(history, kv, rev)).transpose()
    }

    /// Returns the chunks in order. Each has at most about `bytes`, unless it has a single key or item. `history` must be
    /// the one that was read. The chunks after an error are invalid.
    pub fn chunks<'a, H: History>(
        &'a self,
        history: &'a H,
        bytes: usize,
    ) -> impl Iterator<Item = Result<Chunk, H::Error>> + 'a {
        let (mut items, mut keys) = (self.items().peekable(), self.keys_without_values().peekable());
        core::iter::from_fn(move || {
            let (mut chunk, mut used) = (Chunk::default(), 0);
            let mut fits = |more: usize| {
                let fits = used == 0 || used + more <= bytes;
                used += more;
                fits
            };
            while let Some(item) = items.next_if(|item| fits(codec::encoded_len(item))) {
                chunk.items.push(item);
            }
            while let Some((kv, rev)) = keys.next_if(|(kv, rev)| fits(encoded_len(kv, *rev))) {
                match read_value(history, kv, rev) {
                    Ok(kv) => chunk.keys.push(kv),
                    Err(error) => return Some(Err(error)),
                }
            }
            (used > 0).then_some(Ok(chunk))
        })
    }

    fn items(&self) -> impl Iterator<Item = Item> {
        let mut v2_rows = Vec::from_iter(self.view.v2.rows().filter(|(key, _)| v2::is_shared_row(key)));
        v2_rows.sort();
        let leases = self.view.leases.iter().map(|record| Item::Lease(record.lease));
        self.settings.iter().cloned().chain(leases).chain(v2_rows.into_iter().map(|(key, row)| Item::V2Row(key, row)))
    }

    fn keys_without_values(&self) -> impl Iterator<Item = (KeyValue, Rev)> {
        self.view.index.all().map(|(key, versions)| {
            let kv = key_value(key.to_blob(), versions.last(), versions.meta());
            (KeyValue { lease: kv.lease.filter(|id| self.view.has_lease(*id)), ..kv }, versions.last())
        })
    }
}

/// Returns an upper bound on the encoded size of a pair with its value.
fn encoded_len(kv: &KeyValue, rev: Rev) -> usize {
    const NUMBER_BYTES: usize = 48;
    kv.key.len() + rev.value_bytes() as usize + NUMBER_BYTES
}

fn read_value<H: History>(history: &H, kv: KeyValue, rev: Rev) -> Result<KeyValue, H::Error> {
    let value: Blob = history.value(rev.main(), rev.sub())?;
    if value.len() != rev.value_bytes() as usize {
        return Err(ImportError(format!("the value of {:?} has changed while it was read", kv.key)).into());
    }
    Ok(KeyValue { value, ..kv })
}
