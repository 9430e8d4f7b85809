//! Makes many small calls without a round trip for each.

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quorate_api::etcdserverpb::{LeaseTimeToLiveRequest, LeaseTimeToLiveResponse};
use tonic::Status;

use super::Client;

/// The most calls in flight.
const CALLS_MAX: usize = 128;

/// Makes `call` for each of `items`, and returns the results in the same order. It stops at the first error.
pub(crate) async fn overlapping<I, T, F>(items: Vec<I>, call: impl FnMut(I) -> F) -> Result<Vec<T>, Status>
where
    F: Future<Output = Result<T, Status>>,
{
    stream::iter(items).map(call).buffered(CALLS_MAX).try_collect().await
}

impl Client {
    /// Returns the TTLs of the leases `ids`, each with its ID. The remaining TTL of a missing lease is negative.
    pub(crate) async fn lease_ttls(&self, ids: Vec<i64>) -> Result<Vec<(i64, LeaseTimeToLiveResponse)>, Status> {
        let look_up =
            |id| async move { Ok((id, self.lease_time_to_live(LeaseTimeToLiveRequest { id, keys: false }).await?)) };
        overlapping(ids, look_up).await
    }
}
