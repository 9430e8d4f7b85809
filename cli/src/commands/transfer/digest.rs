//! Checks the result of `--prune`.
//!
//! Comparisons cannot protect a whole prefix. They do not see a deleted key, may not fit beside the writes, and cover only
//! one transaction. Two deployments can therefore mix, and the deployment that writes last has to notice that.

use std::hash::{BuildHasher as _, RandomState};

use quorate_api::etcdserverpb::RangeRequest;
use quorate_api::mvccpb::KeyValue;
use tonic::Status;

use crate::client::Client;
use crate::key_range::prefix_range;
use crate::pages::Pages;

/// A hash of keys with their values, in any order. It omits keys with a lease, because their clients write them at any time.
#[derive(Default)]
pub(super) struct Digest {
    sum: u64,
    hasher: RandomState,
}

impl Digest {
    pub(super) fn add(&mut self, kv: &KeyValue) {
        if kv.lease == 0 {
            self.sum = self.sum.wrapping_add(self.hasher.hash_one((&kv.key, &kv.value)));
        }
    }

    /// Returns whether the keys with `prefix` have this digest at `revision`.
    pub(super) async fn matches(&self, client: &Client, prefix: &[u8], revision: i64) -> Result<bool, Status> {
        let (key, range_end) = prefix_range(prefix);
        let mut pages = Pages::new(client, RangeRequest { key, range_end, revision, ..Default::default() });
        let mut found = Self { sum: 0, hasher: self.hasher.clone() };
        while let Some(page) = pages.next().await? {
            page.iter().for_each(|kv| found.add(kv));
        }
        Ok(found.sum == self.sum)
    }
}
