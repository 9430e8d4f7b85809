//! Reads a range of keys at one revision, from the cluster or from the file of `--snapshot`. Its functions block, so
//! callers leave the async runtime with `block_in_place`.

use std::iter;

use quorate_api::etcdserverpb::{RangeRequest, ResponseHeader};
use quorate_api::mvccpb::KeyValue;
use tokio::runtime::Handle;

use super::snapshot_keys::{self, Snapshot};
use crate::client::Client;
use crate::failure::{Failure, Result};
use crate::line::Context;
use crate::pages::Pages;

enum Source {
    Cluster(Box<Client>),
    Snapshot(Box<Snapshot>),
}

pub(crate) struct Stored {
    source: Source,
    /// The range, the revision and the consistency of each read. The revision is not 0.
    request: RangeRequest,
    /// The header for a response. It has the source's newest revision.
    pub(crate) header: ResponseHeader,
}

impl Stored {
    /// Opens the source that `--snapshot` selects. It uses only the range, the revision and the consistency of `request`.
    pub(crate) fn open(context: &Context, request: &RangeRequest) -> Result<Self> {
        if !snapshot_keys::is_wanted(&context.args)? {
            return Self::in_cluster(context.client()?, request);
        }
        let range = (request.key.clone(), request.range_end.clone());
        let snapshot = Snapshot::open(&context.args, range, request.revision)?;
        let header = ResponseHeader { revision: snapshot.revision, ..Default::default() };
        Ok(Self::new(Source::Snapshot(Box::new(snapshot)), request, header))
    }

    /// Opens a cluster. If it lacks the revision of `request`, only later reads fail.
    pub(crate) fn in_cluster(client: Client, request: &RangeRequest) -> Result<Self> {
        // Some calls are expected to fail, such as those for a page that is too large.
        let client = client.silent();
        let probe = RangeRequest {
            key: request.key.clone(),
            serializable: request.serializable,
            count_only: true,
            ..Default::default()
        };
        let header = Handle::current().block_on(client.range(probe))?.header.unwrap_or_default();
        Ok(Self::new(Source::Cluster(Box::new(client)), request, header))
    }

    fn new(source: Source, request: &RangeRequest, header: ResponseHeader) -> Self {
        let RangeRequest { key, range_end, revision, serializable, .. } = request.clone();
        let revision = if revision == 0 { header.revision } else { revision };
        let request = RangeRequest { key, range_end, revision, serializable, ..Default::default() };
        Self { source, request, header }
    }

    /// Returns the revision at which the keys are read.
    pub(crate) fn revision(&self) -> i64 {
        self.request.revision
    }

    /// Returns the number of keys in the range.
    pub(crate) fn count(&self) -> Result<u64> {
        match &self.source {
            Source::Snapshot(snapshot) => Ok(snapshot.keys().count() as u64),
            Source::Cluster(client) => {
                let request = RangeRequest { count_only: true, ..self.request.clone() };
                Ok(Handle::current().block_on(client.range(request))?.count.unsigned_abs())
            }
        }
    }

    /// Returns the keys in ascending order. A key may lack its value if `needs_value` returns false for it.
    pub(crate) fn pages<'a>(
        &'a self,
        needs_value: impl Fn(&[u8]) -> bool + 'a,
    ) -> Box<dyn Iterator<Item = Result<Vec<KeyValue>>> + 'a> {
        match &self.source {
            Source::Snapshot(snapshot) => {
                Box::new(snapshot.keys().map(move |key| snapshot.read(key, needs_value(key)).map(|kv| vec![kv])))
            }
            Source::Cluster(client) => {
                let mut pages = Pages::new(client, self.request.clone());
                let runtime = Handle::current();
                Box::new(iter::from_fn(move || runtime.block_on(pages.next()).map_err(Failure::from).transpose()))
            }
        }
    }

    /// Returns each of the leases `ids` with the TTL that it was granted with, which is 0 if the lease has ended.
    pub(crate) fn granted_ttls(&self, ids: Vec<i64>) -> Result<Vec<(i64, i64)>> {
        match &self.source {
            Source::Snapshot(snapshot) => {
                Ok(ids.into_iter().map(|id| (id, snapshot.leases.get(&id).copied().unwrap_or(0))).collect())
            }
            Source::Cluster(client) => {
                let leases = Handle::current().block_on(client.lease_ttls(ids))?;
                Ok(leases.into_iter().map(|(id, lease)| (id, lease.granted_ttl)).collect())
            }
        }
    }
}
