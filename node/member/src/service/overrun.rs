//! Decides whether a write would exceed a prefix quota.

use std::cell::LazyCell;
use std::collections::BTreeMap;

use quorate_api::etcdserverpb as pb;
use quorate_core::quota::{Group, Rule};
use quorate_core::store::{GroupSize, Growth, View};

use crate::status::{Code, Status};

/// Existing keys can be updated until their group uses this many times its limit. Kubernetes updates an object in order to
/// delete it, and the old revisions count until they are compacted, so a full prefix needs room for about one more
/// copy of every key.
pub const UPDATE_FACTOR: u64 = 2;

/// The beginning of a refusal's text.
pub const REFUSAL: &str = "prefix quota exceeded";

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

/// The growth of each limited group by one request.
type Growths<'a> = BTreeMap<(&'a Rule, Group<'a>), Growth>;

/// The effect of a request on one limited group.
struct Demand<'a> {
    rule: &'a Rule,
    group: Group<'a>,
    size: GroupSize,
    growth: Growth,
}

pub(super) fn of_put(put: &pb::PutRequest, view: &View) -> Option<Overrun> {
    find(growths_by_put(put, view), view)
}

/// Checks both branches, because the branch is chosen only when the txn is applied.
pub(super) fn of_txn(txn: &pb::TxnRequest, view: &View) -> Option<Overrun> {
    if view.quotas().all().is_empty() {
        return None;
    }
    find(growths_by_txn(txn, view).into_iter(), view)
}

/// Returns an overrun by `growths`, and prefers one that waiting cannot end.
fn find<'a>(growths: impl Iterator<Item = ((&'a Rule, Group<'a>), Growth)>, view: &View) -> Option<Overrun> {
    let demands = growths.map(|((rule, group), growth)| Demand { rule, group, size: view.size_of(group), growth });
    let demand = demands.filter(Demand::is_too_large).min_by_key(Demand::may_fit_soon)?;
    Some(Overrun { status: demand.refusal(), may_fit_soon: demand.may_fit_soon() })
}

fn growths_by_put<'a>(
    put: &'a pb::PutRequest,
    view: &'a View,
) -> impl Iterator<Item = ((&'a Rule, Group<'a>), Growth)> {
    // A key without a rule needs no lookup.
    let growth = LazyCell::new(|| view.growth_by_put(&put.key, (!put.ignore_value).then_some(put.value.len())));
    view.quotas().matching(&put.key).map(move |rule| ((rule, rule.scope.group_of(&put.key)), *growth))
}

fn growths_by_txn<'a>(txn: &'a pb::TxnRequest, view: &'a View) -> Growths<'a> {
    let mut growths = growths_by_branch(&txn.success, view);
    merge(&mut growths, growths_by_branch(&txn.failure, view), u64::max);
    growths
}

fn growths_by_branch<'a>(ops: &'a [pb::RequestOp], view: &'a View) -> Growths<'a> {
    use pb::request_op::Request;
    let mut growths = Growths::new();
    for request in ops.iter().filter_map(|op| op.request.as_ref()) {
        match request {
            Request::RequestPut(put) => merge(&mut growths, growths_by_put(put, view), u64::saturating_add),
            Request::RequestTxn(txn) => merge(&mut growths, growths_by_txn(txn, view), u64::saturating_add),
            Request::RequestRange(_) | Request::RequestDeleteRange(_) => {}
        }
    }
    growths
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
    fn allowed_bytes(&self) -> u64 {
        self.rule.limit_bytes.saturating_mul(if self.growth.creates { 1 } else { UPDATE_FACTOR })
    }

    fn is_too_large(&self) -> bool {
        self.size.bytes.saturating_add(self.growth.bytes) > self.allowed_bytes()
    }

    fn may_fit_soon(&self) -> bool {
        self.size.is_shrinking && self.growth.bytes <= self.allowed_bytes()
    }

    fn refusal(&self) -> Status {
        let Rule { scope, limit_bytes } = self.rule;
        let (group, used, needed) = (quoted(self.group.name()), self.size.bytes, self.growth.bytes);
        let keys = format!("{}{}", if scope.each { "each child of " } else { "" }, quoted(&scope.prefix));
        let (kind, allowed) = (if self.growth.creates { "new keys" } else { "updates" }, self.allowed_bytes());
        let text = format!(
            "{REFUSAL}: {group} uses {used} bytes and this write needs {needed}, but the quota of {limit_bytes} bytes \
             for {keys} allows {kind} only up to {allowed}"
        );
        Status::new(Code::ResourceExhausted, text)
    }
}

fn quoted(name: &[u8]) -> String {
    let (shown, rest) = name.split_at(name.len().min(NAME_BYTES_MAX));
    format!("\"{}{}\"", shown.escape_ascii(), if rest.is_empty() { "" } else { "..." })
}
