//! Finds the prefixes that are near the limits of their quotas.

use std::collections::BTreeMap;

use quorate_member::service::quota::HIDDEN_PREFIX;

use crate::Page;
use crate::cause::Cause;
use crate::kind;
use crate::page::Series;

/// A prefix is near its limit above this share, as in the alert `QuoratePrefixQuotaNearlyUsed`.
const SHARE_MAX: f64 = 0.8;

/// The used share of each quota that is near its limit, by the words that name its keys.
pub(crate) type NearLimit = BTreeMap<String, f64>;

/// Reads a member's `metrics`.
pub(crate) fn near_limit(metrics: &Page) -> NearLimit {
    let describe = |series: Series<'_>| {
        // The server has already escaped the prefix.
        let prefix = series.label("prefix");
        let keys = match (series.label("each") == "true", prefix == HIDDEN_PREFIX) {
            (true, true) => "a child of a prefix".to_owned(),
            (false, true) => "a prefix".to_owned(),
            (true, false) => format!("a child of \"{prefix}\""),
            (false, false) => format!("the prefix \"{prefix}\""),
        };
        (keys, series.value)
    };
    metrics.series("quorate_prefix_quota_used_ratio").filter(|series| series.value > SHARE_MAX).map(describe).collect()
}

/// Returns one problem for each quota that any of a cluster's members has `reported`.
pub(crate) fn causes<'a>(reported: impl Iterator<Item = &'a NearLimit>) -> impl Iterator<Item = Cause> {
    let mut shares = BTreeMap::new();
    for (keys, share) in reported.flatten() {
        shares.entry(keys).and_modify(|highest| *highest = share.max(*highest)).or_insert(*share);
    }
    shares.into_iter().map(|(keys, share)| {
        Cause::new(
            kind::PREFIX_QUOTA,
            format!("has used {}% of the quota for {keys}", (share * 100.0) as u32),
            "run quota list and usage to find the keys. Delete some, compact their history, or raise the limit with quota set",
        )
    })
}
