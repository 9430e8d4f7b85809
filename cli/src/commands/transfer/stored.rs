//! Reads the keys of one revision from the cluster or from a snapshot. Its functions block, so callers leave the async
//! runtime with `block_in_place`.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::etcdserverpb::RangeRequest;
use quorate_api::mvccpb::KeyValue;
use quorate_member::status::{COMPACTED, Reason};
use tokio::runtime::Handle;
use tonic::Status;

use super::Entry;
use crate::client::Client;
use crate::failure::{Failure, Result};
use crate::history::{History, Keys};
use crate::line::Context;
use crate::options::snapshot_keys::{self, Snapshot};
use crate::progress::Progress;

enum Source {
    Cluster(History),
    Snapshot(Box<Snapshot>),
}

pub(super) struct Stored {
    source: Source,
    pub(super) keys: Keys,
    pub(super) revision: i64,
    /// The number of keys in the range, including those that a pattern excludes.
    total: u64,
}

impl Stored {
    /// Opens the source and the revision that the flags `--snapshot` and `--rev` select.
    pub(super) fn open(context: &Context, keys: Keys) -> Result<Self> {
        let wanted = snapshot_keys::revision(&context.args)?;
        if !snapshot_keys::is_wanted(&context.args)? {
            return Self::in_cluster(context.client()?, keys, wanted);
        }
        let snapshot = Snapshot::open(&context.args, keys.range(), wanted)?;
        let revision = if wanted == 0 { snapshot.revision } else { wanted };
        let total = snapshot.keys().count() as u64;
        Ok(Self { source: Source::Snapshot(Box::new(snapshot)), keys, revision, total })
    }

    /// Opens the revision `wanted` of a cluster, or its newest revision if that is 0.
    pub(super) fn in_cluster(client: Client, keys: Keys, wanted: i64) -> Result<Self> {
        let history = History::new(client, keys.clone());
        let newest = Handle::current().block_on(history.head_including(wanted))?;
        let revision = if wanted == 0 { newest } else { wanted };
        let (key, range_end) = keys.range();
        let request = RangeRequest { key, range_end, revision, count_only: true, ..Default::default() };
        let total = Handle::current().block_on(history.client.range(request))?.count.unsigned_abs();
        Ok(Self { source: Source::Cluster(history), keys, revision, total })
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
        let mut pass = |kv: Option<KeyValue>, ttls: &BTreeMap<i64, i64>| {
            done += 1;
            progress.set(done);
            visit(kv.map(|kv| {
                let ttl = ttls.get(&kv.lease).copied().unwrap_or(0);
                Entry { lease: kv.lease, ttl, revision: kv.mod_revision, ..Entry::new(kv.key, kv.value) }
            }))
        };
        match &self.source {
            Source::Snapshot(snapshot) => snapshot.keys().try_for_each(|key| {
                let kv = self.keys.contains(key).then(|| snapshot.read(key, true)).transpose()?;
                pass(kv, &snapshot.leases)
            }),
            Source::Cluster(history) => Handle::current().block_on(async {
                let (mut pages, mut ttls) = (history.pages(self.revision), BTreeMap::from([(0, 0)]));
                while let Some(page) = pages.next().await.map_err(explain_compaction)? {
                    let unknown = page.iter().filter(|kv| !ttls.contains_key(&kv.lease) && self.keys.contains(&kv.key));
                    let unknown = Vec::from_iter(BTreeSet::from_iter(unknown.map(|kv| kv.lease)));
                    let leases = history.client.lease_ttls(unknown).await.map_err(Failure::from)?;
                    ttls.extend(leases.into_iter().map(|(id, lease)| (id, lease.granted_ttl)));
                    for kv in page {
                        pass(Some(kv).filter(|kv| self.keys.contains(&kv.key)), &ttls)?;
                    }
                }
                Ok(())
            }),
        }
    }
}

fn explain_compaction(status: Status) -> Failure {
    if Reason::of(status.message()) != COMPACTED {
        return status.into();
    }
    Failure::error(
        "the keys were not all read, because their revision was compacted before the end. Run the command again, or run \
         \"snapshot save FILE\" and export with --snapshot FILE",
    )
}
