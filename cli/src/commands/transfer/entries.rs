//! Reads the selected keys of one revision as entries, with the TTLs of their leases. Its functions block, so callers
//! leave the async runtime with `block_in_place`.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::etcdserverpb::RangeRequest;
use quorate_member::status::{COMPACTED, Reason};

use super::Entry;
use crate::client::Client;
use crate::failure::{Failure, Result};
use crate::history::{Keys, check_revision_exists};
use crate::line::Context;
use crate::options::snapshot_keys;
use crate::options::stored::Stored;
use crate::progress::Progress;

pub(super) struct Entries {
    stored: Stored,
    pub(super) keys: Keys,
    /// The number of keys in the range, including those that a pattern excludes.
    total: u64,
}

impl Entries {
    /// Opens the source and the revision that the flags `--snapshot` and `--rev` select.
    pub(super) fn open(context: &Context, keys: Keys) -> Result<Self> {
        let revision = snapshot_keys::revision(&context.args)?;
        let stored = Stored::open(context, &request(&keys, revision))?;
        Self::new(stored, keys)
    }

    /// Opens the newest revision of a cluster.
    pub(super) fn in_cluster(client: Client, keys: Keys) -> Result<Self> {
        let stored = Stored::in_cluster(client, &request(&keys, 0))?;
        Self::new(stored, keys)
    }

    fn new(stored: Stored, keys: Keys) -> Result<Self> {
        check_revision_exists(stored.revision(), stored.header.revision)?;
        let total = stored.count()?;
        Ok(Self { stored, keys, total })
    }

    /// Returns the revision at which the keys are read.
    pub(super) fn revision(&self) -> i64 {
        self.stored.revision()
    }

    /// Calls `visit` for each selected key, in ascending order.
    pub(super) fn each(&self, mut visit: impl FnMut(Entry) -> Result<()>) -> Result<()> {
        self.scan(&mut |entry| entry.map_or(Ok(()), &mut visit))
    }

    /// Calls `visit` for each key in the range, and shows the progress. It passes `None` for a key that a pattern excludes.
    pub(super) fn scan<E: From<Failure>>(
        &self,
        visit: &mut dyn FnMut(Option<Entry>) -> std::result::Result<(), E>,
    ) -> std::result::Result<(), E> {
        let progress = Progress::counting(self.total, "keys");
        let mut done = 0;
        let mut ttls: BTreeMap<i64, i64> = BTreeMap::from([(0, 0)]);
        for page in self.stored.pages(|key| self.keys.contains(key)) {
            let page = page.map_err(explain_compaction)?;
            let unknown = page.iter().filter(|kv| !ttls.contains_key(&kv.lease) && self.keys.contains(&kv.key));
            let unknown = Vec::from_iter(BTreeSet::from_iter(unknown.map(|kv| kv.lease)));
            ttls.extend(self.stored.granted_ttls(unknown)?);
            for kv in page {
                done += 1;
                progress.set(done);
                let selected = Some(kv).filter(|kv| self.keys.contains(&kv.key));
                visit(selected.map(|kv| {
                    let ttl = ttls.get(&kv.lease).copied().unwrap_or(0);
                    Entry { lease: kv.lease, ttl, revision: kv.mod_revision, ..Entry::new(kv.key, kv.value) }
                }))?;
            }
        }
        Ok(())
    }
}

fn request(keys: &Keys, revision: i64) -> RangeRequest {
    let (key, range_end) = keys.range();
    RangeRequest { key, range_end, revision, ..Default::default() }
}

fn explain_compaction(failure: Failure) -> Failure {
    if failure.source.as_ref().is_none_or(|status| Reason::of(status.message()) != COMPACTED) {
        return failure;
    }
    Failure::error(
        "the keys were not all read, because their revision was compacted before the end. Run the command again, or run \
         \"snapshot save FILE\" and export with --snapshot FILE",
    )
}
