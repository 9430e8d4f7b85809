//! The hash over all keys of a file, as etcd computes it. `quorate_core::store::View::hash_kv` does the same for a
//! running member. (etcd: HashKV)

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;
use quorate_api::mvccpb;
use quorate_core::Revision;
use quorate_core::format::crc32c::Crc32c;
use quorate_core::store::KvHash;

use super::import::{EtcdFile, SnapshotError, malformed};
use super::{names, parse_revision_key};
use crate::bolt::Source;

/// Why the hash cannot be computed.
#[derive(Debug, thiserror::Error)]
pub enum HashError {
    /// The revision has been compacted. (etcd's text)
    #[error("mvcc: required revision has been compacted")]
    Compacted,
    /// The revision is newer than the file. (etcd's text)
    #[error("mvcc: required revision is a future revision")]
    Future,
    /// The file cannot be read.
    #[error(transparent)]
    File(#[from] SnapshotError),
}

/// The last change of a key up to some revision; `None` if that deleted it.
type Last = Option<(Revision, u32)>;

impl<S: Source> EtcdFile<S> {
    /// The hash over every change up to `revision`, or up to the newest. Reads all of them twice.
    ///
    /// # Errors
    /// See [`HashError`].
    pub fn hash_kv(&self, revision: Option<Revision>) -> Result<KvHash, HashError> {
        let floor = self.floor()?;
        let through = revision.unwrap_or(Revision(i64::MAX));
        let mut newest = Revision(1).max(floor);
        // Each key's last change up to `through`, and up to the floor.
        let mut keys: BTreeMap<Bytes, [Last; 2]> = BTreeMap::new();
        self.raw_changes(|(main, sub, deleted), key, value| {
            newest = newest.max(main);
            if main > through {
                return Ok(());
            }
            let kv = mvccpb::KeyValue::decode(value);
            let kv = kv.map_err(|error| malformed(names::KEY, key, error.to_string()))?;
            let [last, at_floor] = keys.entry(Bytes::copy_from_slice(&kv.key)).or_default();
            *last = (!deleted).then_some((main, sub));
            if main <= floor {
                *at_floor = *last;
            }
            Ok(())
        })?;
        let revision = revision.unwrap_or(newest);
        if revision < floor {
            return Err(HashError::Compacted);
        }
        if revision > newest {
            return Err(HashError::Future);
        }
        // Of the changes up to the floor, those count that are live at `revision`. If no key is, those count that are
        // live at the floor.
        let is_empty = keys.values().all(|[last, _]| last.is_none());
        let live = keys.into_values().filter_map(|[last, at_floor]| if is_empty { at_floor } else { last });
        let live: std::collections::BTreeSet<(Revision, u32)> = live.filter(|(main, _)| *main <= floor).collect();
        let mut digest = Crc32c::default();
        digest.update(names::KEY);
        self.raw_changes(|(main, sub, _), key, value| {
            if main <= revision && (main > floor || live.contains(&(main, sub))) {
                digest.update(key);
                digest.update(value);
            }
            Ok(())
        })?;
        Ok(KvHash { hash: digest.finalize(), revision, compacted: floor })
    }

    /// Every change as it is stored.
    fn raw_changes(
        &self,
        mut visit: impl FnMut((Revision, u32, bool), &[u8], &[u8]) -> Result<(), SnapshotError>,
    ) -> Result<(), SnapshotError> {
        let mut cursor = self.reader.walk(&self.keys);
        while let Some((key, value)) = cursor.next()? {
            let at = parse_revision_key(&key).ok_or_else(|| malformed(names::KEY, &key, "not a revision"))?;
            visit(at, &key, &value)?;
        }
        Ok(())
    }
}
