//! Checks a chunk of a backup, and writes its rows. The checks guarantee that every member can load the stage.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bincode::{Decode, Encode};

use crate::blob::Source;
use crate::format::codec;
use crate::request::KeyValue;
use crate::restore::{Chunk, Item, Stage, WINDOW};
use crate::store::apply::Builder;
use crate::store::hash::digest;
use crate::store::index::Meta;
use crate::store::quota::cost;
use crate::store::rows::{self, Bank, Put, Record};
use crate::{Blob, LeaseId, Revision};

/// No revision of a restore exceeds this one.
pub(super) const REVISION_MAX: Revision = Revision(crate::bump::COUNTER_MAX.cast_signed());

/// The row with the parts of a chunk that only the commit uses.
#[derive(Debug, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub(super) struct ItemsRow {
    pub(super) items: Vec<Item>,
    /// The leases of the chunk's keys.
    pub(super) leases: BTreeSet<LeaseId>,
}

impl Builder<'_> {
    /// Adds a chunk to `stage`, unless it is a duplicate. Returns the reason if the chunk is invalid.
    pub(super) fn stage_chunk(
        &mut self,
        stage: &mut Stage,
        bank: Bank,
        sequence: u64,
        chunk: Chunk,
    ) -> Result<(), String> {
        if sequence < stage.next || stage.early.contains_key(&sequence) {
            return Ok(());
        }
        if sequence - stage.next >= WINDOW {
            return Err(format!("chunk {sequence} has arrived before chunk {}", stage.next));
        }
        let Chunk { keys, items } = chunk;
        check_order(stage, sequence, &keys)?;
        let leases = keys.iter().filter_map(|kv| kv.lease).collect();
        self.writes.reserve(2 * keys.len());
        for kv in keys {
            self.stage_key(stage, bank, kv)?;
        }
        let row = ItemsRow { items, leases };
        if !row.items.is_empty() || !row.leases.is_empty() {
            let row = codec::encode(&row);
            self.hasher.u64(digest(&row));
            self.writes.push(rows::write(rows::items(bank, sequence), row));
        }
        Ok(())
    }

    fn stage_key(&mut self, stage: &mut Stage, bank: Bank, kv: KeyValue) -> Result<(), String> {
        let KeyValue { key, create_revision: create, mod_revision: main, version, value, lease } = kv;
        let is_possible = (Revision(2)..REVISION_MAX).contains(&main)
            && (Revision(0)..=main).contains(&create)
            && (1..=main.0).contains(&version)
            && lease != Some(LeaseId(0));
        if !is_possible {
            return Err(format!("key {key:?} has impossible revisions, or the lease 0"));
        }
        // Clients do not see sub revisions below the floor. New ones keep the rows apart, whatever the backup contains.
        let sub = stage.keys;
        stage.keys = sub.checked_add(1).ok_or("it has too many keys")?;
        stage.newest = stage.newest.max(main);
        stage.bytes += cost(key.len(), value.len());
        if stage.bytes > stage.size.bytes {
            return Err(format!("it has more than the announced {} bytes", stage.size.bytes));
        }
        let value_bytes = u32::try_from(value.len()).expect("an entry is smaller than 4 GiB");
        let put = Put { meta: Meta { create, version, lease }, value_bytes, digest: digest(&value) };
        self.writes.push(rows::write(rows::value(bank, &key, main, sub), value));
        let record = Record { key, put: Some(put), removable: 0 }.encode();
        self.hasher.i64(main.0).bytes(&record);
        self.writes.push(rows::write(rows::record(bank, main, sub), record));
        Ok(())
    }
}

/// Checks that the keys ascend, and so are distinct and not empty. The border between two chunks is checked once all
/// earlier chunks have arrived.
fn check_order(stage: &mut Stage, sequence: u64, keys: &[KeyValue]) -> Result<(), String> {
    let disorder = |sequence| format!("the keys of chunk {sequence} are out of order");
    if !keys.is_sorted_by(|a, b| a.key < b.key) {
        return Err(disorder(sequence));
    }
    // The copies do not keep the whole entry in memory.
    let ends = keys.first().zip(keys.last()).map(|(first, last)| (Blob::copy(&first.key), Blob::copy(&last.key)));
    stage.early.insert(sequence, ends);
    while let Some(ends) = stage.early.remove(&stage.next) {
        if let Some((first, last)) = ends {
            if first <= stage.last_key {
                return Err(disorder(stage.next));
            }
            stage.last_key = last;
        }
        stage.next += 1;
    }
    Ok(())
}
