//! Decides whether a write would exceed a prefix quota.
//!
//! A write that creates a key must keep the live keys within the limit. Every write must keep the live keys and the history
//! together within [`HISTORY_FACTOR`] times the limit.

use std::cell::LazyCell;
use std::collections::BTreeMap;

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::request_op::Request;
use quorate_core::compaction_record;
use quorate_core::quota::{Group, HISTORY_FACTOR, Rule};
use quorate_core::store::{GroupSize, Growth, View};

use super::Method as _;
use crate::status::{Limit, PREFIX_QUOTA, Status};

/// Names in a refusal are cut off after this many bytes, because its text is sent in a header.
const NAME_BYTES_MAX: usize = 256;

/// A write that a rule forbids.
#[derive(Debug)]
pub struct Overrun {
    /// The error for the client.
    pub(super) status: Status,
    /// Whether the write may fit once this member has finished its physical compaction.
    pub(super) may_fit_soon: bool,
}

/// A group of keys, and the rule that limits it.
type Limited<'a> = (&'a Rule, Group<'a>);
/// The growth of each limited group by one request.
type Growths<'a> = BTreeMap<Limited<'a>, Growth>;

/// The effect of a request on one limited group.
struct Demand<'a> {
    rule: &'a Rule,
    group: Group<'a>,
    size: GroupSize,
    growth: Growth,
}

pub(super) fn of_put(put: &pb::PutRequest, view: &View) -> Option<Overrun> {
    find(Meter::of(&[put], view)?.put(put), view)
}

/// Checks both branches, because the branch is chosen only when the txn is applied.
pub(super) fn of_txn(txn: &pb::TxnRequest, view: &View) -> Option<Overrun> {
    if view.quotas().all().is_empty() {
        return None;
    }
    let mut puts = Vec::new();
    collect_puts(txn, &mut puts);
    find(Meter::of(&puts, view)?.txn(txn).into_iter(), view)
}

/// Returns an overrun by `growths`, and prefers one that waiting cannot end.
fn find<'a>(growths: impl Iterator<Item = (Limited<'a>, Growth)>, view: &View) -> Option<Overrun> {
    let demands = growths.map(|((rule, group), growth)| Demand { rule, group, size: view.size_of(group), growth });
    let demand = demands.filter(Demand::is_too_large).min_by_key(Demand::may_fit_soon)?;
    Some(Overrun { status: demand.refusal(), may_fit_soon: demand.may_fit_soon() })
}

/// Returns an upper bound for the growth by `put` that needs no lookup.
fn put_bytes_max(put: &pb::PutRequest) -> u64 {
    if put.ignore_value { u64::MAX } else { put.cost() }
}

fn collect_puts<'a>(txn: &'a pb::TxnRequest, puts: &mut Vec<&'a pb::PutRequest>) {
    for op in txn.success.iter().chain(&txn.failure) {
        match &op.request {
            Some(Request::RequestPut(put)) => puts.push(put),
            Some(Request::RequestTxn(txn)) => collect_puts(txn, puts),
            _ => {}
        }
    }
}

fn groups_of<'a>(put: &'a pb::PutRequest, view: &'a View) -> impl Iterator<Item = Limited<'a>> {
    view.quotas().matching(&put.key).map(|rule| (rule, rule.scope.group_of(&put.key)))
}

/// Measures the growth by one request. It skips the groups that clearly have room, so most writes need no exact lookup.
struct Meter<'a> {
    view: &'a View,
    /// An upper bound for the growth by the whole request.
    bytes_max: u64,
    /// The groups that may lack room, each with an upper bound for its growth.
    tight: BTreeMap<Limited<'a>, u64>,
}

impl<'a> Meter<'a> {
    /// Returns the meter for a request with these `puts`, unless all its groups clearly have room.
    fn of(puts: &[&'a pb::PutRequest], view: &'a View) -> Option<Self> {
        let mut tight = BTreeMap::<Limited<'a>, u64>::new();
        for put in puts {
            for limited in groups_of(put, view) {
                let bytes_max = tight.entry(limited).or_default();
                *bytes_max = bytes_max.saturating_add(put_bytes_max(put));
            }
        }
        tight.retain(|(rule, group), bytes_max| {
            rule.limit_bytes.checked_sub(*bytes_max).is_none_or(|bytes| !view.is_well_within(*group, bytes))
        });
        let bytes_max = || puts.iter().copied().map(put_bytes_max).fold(0, u64::saturating_add);
        (!tight.is_empty()).then(|| Self { view, bytes_max: bytes_max(), tight })
    }

    fn put(&self, put: &'a pb::PutRequest) -> impl Iterator<Item = (Limited<'a>, Growth)> {
        let view = self.view;
        let growth = LazyCell::new(|| view.growth_by_put(&put.key, (!put.ignore_value).then_some(put.value.len())));
        let may_be_full = |limited: &Limited<'a>| self.tight.contains_key(limited);
        let is_limited = move |(rule, group): &Limited<'a>| !self.is_exempt(put, rule, *group);
        groups_of(put, view).filter(may_be_full).filter(is_limited).map(move |limited| (limited, *growth))
    }

    /// Returns whether `put` begins a compaction by Kubernetes, which a full quota needs, and there is room left for it.
    fn is_exempt(&self, put: &pb::PutRequest, rule: &Rule, group: Group<'_>) -> bool {
        let Some(namespace) = put.key.strip_suffix(compaction_record::KEY.as_bytes()) else { return false };
        if put.ignore_value || put.value.len() > compaction_record::VALUE_BYTES_MAX {
            return false;
        }
        // One key per group has room of its own, however full the group is. Clients can invent any number of
        // namespaces, so the keys in those share the room above the group's limit.
        let (counted, limit_bytes) = if namespace.is_empty() || namespace == group.name() {
            (Group::Key(&put.key), 0)
        } else {
            (group, rule.limit_bytes.saturating_mul(HISTORY_FACTOR))
        };
        self.view.size_of(counted).bytes.saturating_add(self.bytes_max)
            <= limit_bytes.saturating_add(compaction_record::ROOM_BYTES)
    }

    fn txn(&self, txn: &'a pb::TxnRequest) -> Growths<'a> {
        let mut growths = self.branch(&txn.success);
        merge(&mut growths, self.branch(&txn.failure), u64::max);
        growths
    }

    fn branch(&self, ops: &'a [pb::RequestOp]) -> Growths<'a> {
        let mut growths = Growths::new();
        for request in ops.iter().filter_map(|op| op.request.as_ref()) {
            match request {
                Request::RequestPut(put) => merge(&mut growths, self.put(put), u64::saturating_add),
                Request::RequestTxn(txn) => merge(&mut growths, self.txn(txn), u64::saturating_add),
                Request::RequestRange(_) | Request::RequestDeleteRange(_) => {}
            }
        }
        growths
    }
}

fn merge<K: Ord>(
    growths: &mut BTreeMap<K, Growth>,
    others: impl IntoIterator<Item = (K, Growth)>,
    combine: fn(u64, u64) -> u64,
) {
    for (key, other) in others {
        let growth = growths.entry(key).or_default();
        *growth = Growth { bytes: combine(growth.bytes, other.bytes), creates: growth.creates || other.creates };
    }
}

impl Demand<'_> {
    fn total_bytes_max(&self) -> u64 {
        self.rule.limit_bytes.saturating_mul(HISTORY_FACTOR)
    }

    fn exceeds_live_limit(&self) -> bool {
        self.growth.creates && self.size.live_bytes.saturating_add(self.growth.bytes) > self.rule.limit_bytes
    }

    fn is_too_large(&self) -> bool {
        self.exceeds_live_limit() || self.size.bytes.saturating_add(self.growth.bytes) > self.total_bytes_max()
    }

    fn may_fit_soon(&self) -> bool {
        self.size.is_shrinking && !self.exceeds_live_limit() && self.growth.bytes <= self.total_bytes_max()
    }

    fn refusal(&self) -> Status {
        let Rule { scope, limit_bytes } = self.rule;
        let (group, needed) = (quoted(self.group.name()), self.growth.bytes);
        let keys = format!("{}{}", if scope.each { "each child of " } else { "" }, quoted(&scope.prefix));
        let (used, allowed) = if self.exceeds_live_limit() {
            (format!("{} live bytes", self.size.live_bytes), format!("new keys only up to {limit_bytes}"))
        } else {
            (format!("{} bytes with history", self.size.bytes), format!("writes only up to {}", self.total_bytes_max()))
        };
        let text = format!(
            "{PREFIX_QUOTA}: {group} uses {used} and this write needs {needed}, but the quota of {limit_bytes} bytes for {keys} \
             allows {allowed}{}",
            self.remedy()
        );
        Status::exhausted(Limit::PrefixQuota, text)
    }

    /// Returns the end of a refusal because of the history, for which deleting keys makes no room.
    fn remedy(&self) -> &'static str {
        if self.exceeds_live_limit() {
            ""
        } else if self.size.live_bytes.saturating_add(self.growth.bytes) <= self.total_bytes_max() {
            "; wait for a compaction, or discard the history of all keys with `quoratectl reclaim`. To compact regularly, run \
             `quoratectl config set auto-compaction-retention=1h`"
        } else {
            "; raise the quota with `quoratectl quota set`"
        }
    }
}

fn quoted(name: &[u8]) -> String {
    let (shown, rest) = name.split_at(name.len().min(NAME_BYTES_MAX));
    format!("\"{}{}\"", shown.escape_ascii(), if rest.is_empty() { "" } else { "..." })
}
