//! Compares the `Usage` call with a recount of the model's history.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_api::quorate::usage::v1::{Entry, UsageRequest, UsageResponse};
use quorate_core::command::Command;
use quorate_core::quota::{Group, Rules};
use quorate_core::request::{DeleteRangeRequest, KeyRange};
use quorate_core::rng::Rng;
use quorate_core::store::Change;
use quorate_member::proxy::namespace::Namespace;
use quorate_member::service::usage::{DEPTH_MAX, LIMIT_MAX, Query};

use super::backup::{QUOTA_BYTES, check_history, save};
use crate::components::standalone::{Standalone, http, put};
use crate::components::{Outcome, succeeds};
use crate::plan::draw::one_of;

/// Names in a reply are cut off after this many bytes.
const NAME_BYTES: usize = 1_024;

pub(super) fn exercise(mut member: Standalone, rng: &mut Rng) -> Outcome {
    member.call_v2(http("PUT", "/v2/keys/usage", "value=1"));
    member.first_allowance = one_of(rng, &[0, u64::MAX]);
    check_usage(&mut member, rng)
}

/// Changes some nested keys, and measures the store directly, through a namespace and in its backup.
pub(super) fn check_usage(member: &mut Standalone, rng: &mut Rng) -> Outcome {
    for _ in 0..20 {
        let length = 1 + rng.below(7);
        let key = name(rng, length);
        member.prepare(match rng.below(4) {
            0 => Command::DeleteRange(DeleteRangeRequest { range: KeyRange::Key(key.into()), prev_kv: false }),
            bytes => Command::Put(put(key, vec![0; bytes as usize])),
        })?;
    }
    member.prepare(Command::Put(put("n".repeat(NAME_BYTES + rng.below(2) as usize), "")))?;
    let view = member.store.view();
    let mut changes = check_history(&view, &member.rows, &member.model)?;
    changes.retain(|change| !change.deleted || change.kv.mod_revision > view.compacted());
    let saved = succeeds("measuring the backup", save(&view, &member.rows, rng)?.sizes())?;
    for (length, namespace) in [(0, ""), (0, ""), (1, ""), (2, ""), (0, "a"), (1, "/")] {
        let (depth, limit) = (one_of(rng, &[0, 1, 2, 3, DEPTH_MAX]), one_of(rng, &[0, 1, 3, LIMIT_MAX]));
        let mut request = UsageRequest { prefix: name(rng, length).into(), depth, limit };
        let mut expected = UsageResponse { revision: view.revision().0, ..recount(&changes, namespace, &request) };
        add_limits(&mut expected, namespace, view.quotas());
        if length == 0 && namespace.is_empty() {
            expected.lease_bytes = (member.model.leases().len() * QUOTA_BYTES) as u64;
            expected.v2_bytes = view.v2().bytes();
        }
        let namespace = Namespace::new(namespace);
        namespace.enter_usage(&mut request);
        let mut found = succeeds("Usage", member.call(request.clone()))?;
        same!("the usage of the backup", &succeeds("the query", Query::new(request.clone()))?.run(&saved), &found);
        namespace.leave_usage(&mut found);
        same!("{request:?}", found, expected);
    }
    let too_deep = UsageRequest { depth: DEPTH_MAX + 1, ..UsageRequest::default() };
    require!(member.call(too_deep).is_err(), "Usage accepts an excessive depth");
    Ok(())
}

fn name(rng: &mut Rng, length: u64) -> Vec<u8> {
    (0..length).map(|_| one_of(rng, b"//a\xff")).collect()
}

/// Gives each entry the lowest limit that a rule sets for exactly its keys.
fn add_limits(usage: &mut UsageResponse, namespace: &str, rules: &Rules) {
    let prefixes = usage.prefixes.iter_mut().chain(&mut usage.total).map(|entry| (entry, false));
    let keys = usage.largest_keys.iter_mut().chain(&mut usage.most_rewritten_keys).map(|entry| (entry, true));
    for (entry, is_key) in prefixes.chain(keys) {
        let name = [namespace.as_bytes(), &entry.name].concat();
        let group = if is_key { Group::Key(&name) } else { Group::Prefix(&name) };
        let matching = rules.all().iter().filter(|rule| name.starts_with(&rule.scope.prefix));
        let limits = matching.filter(|rule| rule.scope.group_of(&name) == group).map(|rule| rule.limit_bytes);
        entry.limit_bytes = limits.min().unwrap_or(0);
    }
}

/// Returns the lists and the total that a client of `namespace` must see. `changes` count against the quota.
fn recount(changes: &[Change], namespace: &str, request: &UsageRequest) -> UsageResponse {
    let newest: BTreeMap<_, _> = changes.iter().enumerate().map(|(at, change)| (&change.kv.key, at)).collect();
    let (mut keys, mut prefixes) = (BTreeMap::new(), BTreeMap::new());
    let mut total = Entry { name: request.prefix.clone(), ..Entry::default() };
    for (at, Change { kv, deleted, .. }) in changes.iter().enumerate() {
        let key = kv.key.strip_prefix(namespace.as_bytes());
        let Some(key) = key.filter(|key| key.starts_with(&request.prefix)) else { continue };
        let is_live = !deleted && newest[&kv.key] == at;
        let count = |entry: &mut Entry| {
            let bytes = if is_live { &mut entry.live_bytes } else { &mut entry.history_bytes };
            *bytes += (kv.key.len() + kv.value.len() + QUOTA_BYTES) as u64;
            entry.keys += u64::from(is_live);
            entry.revisions += 1;
        };
        count(&mut total);
        count(keys.entry(key).or_default());
        let levels = (request.prefix.len() + 2..=key.len()).map(|end| &key[..end]).filter(|it| it.ends_with(b"/"));
        levels.take(request.depth as usize).for_each(|prefix| count(prefixes.entry(prefix).or_default()));
    }
    let ranked = |entries: &BTreeMap<&[u8], Entry>, weight: fn(&Entry) -> u64| {
        let named = entries.iter().map(|(name, entry)| Entry {
            name: Bytes::copy_from_slice(&name[..name.len().min(NAME_BYTES)]),
            truncated: name.len() > NAME_BYTES,
            ..entry.clone()
        });
        let mut entries = Vec::from_iter(named.filter(|entry| weight(entry) > 0));
        entries.sort_by_key(|entry| Reverse(weight(entry)));
        entries.truncate(request.limit as usize);
        entries
    };
    UsageResponse {
        total: Some(total),
        prefixes: ranked(&prefixes, |it| it.live_bytes + it.history_bytes),
        omitted_prefixes: prefixes.iter().skip(request.limit as usize).count() as u64,
        largest_keys: ranked(&keys, |it| it.live_bytes + it.history_bytes),
        most_rewritten_keys: ranked(&keys, |it| it.revisions - 1),
        ..UsageResponse::default()
    }
}
