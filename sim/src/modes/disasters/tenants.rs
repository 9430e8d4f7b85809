//! The trial of the prefix quotas: a noisy and a quiet tenant share a cluster whose rules, history and members keep changing.
//!
//! Writes arrive in bursts. An accepted write must fit into a state that its member may have had before that write, so a tenant
//! exceeds a limit only by its writes in flight. A refused write must not fit into some state of its burst. That need not be the
//! last one, because a smaller value frees live bytes.

use std::collections::BTreeMap;

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::request_op::Request;
use quorate_api::quorate::quota::v1::{ListQuotasRequest, RemoveQuotaRequest, SetQuotaRequest};
use quorate_core::rng::Rng;
use quorate_core::store::Store;
use quorate_member::rpc::Rpc;
use quorate_member::status::{Code, Status};

use super::cluster::{Stall, TIMEOUT, TrialCluster};
use super::{Outcome, backup, below};
use crate::devices::name::Name;
use crate::env::member::Process;
use crate::oracles::tenants::{Model, Put};
use crate::plan::draw::one_of;

const MEMBERS: usize = 3;
const ROUNDS: usize = 40;
/// The prefixes and `each` of the rules. All of them limit the noisy tenant, and the first also limits the quiet one.
const RULES: [(&str, bool); 5] =
    [("/t/", true), ("/t/noisy/", false), ("/t/noisy/", true), ("/t/noisy/a", false), ("/t/n", false)];
/// The quiet tenant's keys. Their names are next to those of the noisy tenant.
const QUIET_KEYS: [&str; 3] = ["/t/m/1", "/t/o", "/t0"];
/// The lowest limit that applies to the quiet tenant. It makes one empty put in each round.
const QUIET_BYTES: u64 = ROUNDS as u64 * 80;

/// A put, or a txn whose puts are all in the branch that it takes.
#[derive(Debug)]
struct Write {
    member: usize,
    puts: Vec<Put>,
}

struct Trial<'a> {
    cluster: &'a mut TrialCluster,
    rng: &'a mut Rng,
    model: Model,
    /// The earlier states in which a member may still be.
    stale: Vec<Model>,
}

pub(super) fn run(cluster: &mut TrialCluster, rng: &mut Rng) -> Outcome {
    cluster.bootstrap(MEMBERS)?;
    let mut trial = Trial { cluster, rng, model: Model::default(), stale: Vec::new() };
    trial.settle()?;
    trial.change_rule(0)?;
    for _ in 0..ROUNDS {
        trial.settle()?;
        trial.disturb()?;
        trial.burst()?;
        trial.compare_usage()?;
    }
    trial.settle()?;
    let process = trial.cluster.process(0);
    require!(process.published().view.alarms().next().is_none(), "a refusal has raised an alarm");
    let restored = Store::load_offline(&backup::import(backup::export(process, trial.rng)?, 0)?)?.view();
    let [found, expected] = [&restored, &process.published().view].map(quorate_member::service::quota::list);
    require!(found == expected, "the restored quotas are {found:?}, not {expected:?}");
    Ok(())
}

impl Trial<'_> {
    /// Waits until all members have applied the same entries, and have raised the feature level of the new cluster.
    fn settle(&mut self) -> Outcome {
        let last = self.cluster.processes().map(|process| process.published().applied).max();
        let is_current = |process: &Process| {
            let published = process.published();
            Some(published.applied) >= last && published.view.feature_level() >= quorate_core::quota::LEVEL
        };
        require!(self.cluster.run_until(TIMEOUT, |it| it.processes().all(is_current))?, "a member stays behind");
        self.stale.clear();
        Ok(())
    }

    /// Changes the rules, the history or a member. It may leave members behind.
    fn disturb(&mut self) -> Outcome {
        let leader = self.cluster.leader()?;
        let follower = (leader + 1 + below(self.rng, 2)) % MEMBERS;
        match self.rng.below(12) {
            0 => self.restart()?,
            1 => {
                self.cluster
                    .steps
                    .push(format!("{follower} misses changes, and may need a snapshot", follower = Name(follower)));
                self.cluster.stop(follower)?;
                (0..5).try_for_each(|_| self.change(leader))?;
                self.cluster.start(follower, None)?;
                self.cluster.await_serving()?;
            }
            2 | 3 => {
                self.cluster.steps.push(format!("the applier of {follower} stalls", follower = Name(follower)));
                self.cluster.nodes[follower].stall = Stall::Always;
                return (0..2).try_for_each(|_| self.change(leader));
            }
            4..=6 => return self.change(leader),
            _ => {}
        }
        self.settle()
    }

    fn restart(&mut self) -> Outcome {
        let member = below(self.rng, MEMBERS);
        self.cluster.steps.push(format!("{member} restarts", member = Name(member)));
        self.cluster.stop(member)?;
        self.cluster.start(member, None)?;
        self.cluster.await_serving()
    }

    /// Makes a change that no quota may refuse.
    fn change(&mut self, member: usize) -> Outcome {
        self.stale.push(self.model.clone());
        match self.rng.below(4) {
            0 => self.change_rule(member),
            1 => self.delete(member),
            _ => self.compact(member),
        }
    }

    fn change_rule(&mut self, member: usize) -> Outcome {
        let (prefix, each) = one_of(self.rng, &RULES);
        let rule = (prefix.to_owned(), each);
        if !self.model.rules.is_empty() && self.rng.chance(1, 3) {
            self.cluster.steps.push(format!("{rule:?} is removed"));
            let answer =
                self.cluster.call(member, Rpc::RemoveQuota, &RemoveQuotaRequest { prefix: prefix.into(), each })?;
            let expected = self.model.rules.remove(&rule).map(drop).ok_or(Code::NotFound);
            require!(answer.clone().map(drop).map_err(|it| it.code) == expected, "the removal gives {answer:?}");
            return Ok(());
        }
        // Some limits are exactly what the next empty put needs.
        let exact = self.model.highest_usage(&rule) + 76;
        let limit_bytes = if self.rng.chance(1, 4) { exact } else { 1 + self.rng.below(3_000) };
        let limit_bytes = if (prefix, each) == RULES[0] { limit_bytes.max(QUIET_BYTES) } else { limit_bytes };
        self.cluster.steps.push(format!("{rule:?} is set to {limit_bytes}"));
        self.cluster.call(member, Rpc::SetQuota, &SetQuotaRequest { prefix: prefix.into(), each, limit_bytes })??;
        self.model.rules.insert(rule, limit_bytes);
        Ok(())
    }

    fn delete(&mut self, member: usize) -> Outcome {
        let prefix = one_of(self.rng, &["/t/noisy/", "/t/noisy/a/", "/t/noisy/b/"]);
        self.cluster.steps.push(format!("{prefix} is deleted"));
        let range_end = format!("{}0", prefix.trim_end_matches('/')).into();
        let request = pb::DeleteRangeRequest { key: prefix.into(), range_end, prev_kv: false };
        let reply = self.cluster.call(member, Rpc::DeleteRange, &request)??;
        self.model.delete(prefix, reply.header.unwrap_or_default().revision);
        Ok(())
    }

    fn compact(&mut self, member: usize) -> Outcome {
        let revision = self.model.revision - one_of(self.rng, &[0, 0, 1, 5]);
        if revision > self.model.compacted {
            self.cluster.steps.push(format!("revision {revision} is compacted"));
            self.cluster.call(member, Rpc::Compact, &pb::CompactionRequest { revision, physical: false })??;
            self.model.compacted = revision;
        }
        Ok(())
    }

    /// Sends writes at the same time, and checks their results.
    fn burst(&mut self) -> Outcome {
        let writes = self.draw_writes();
        let calls = Vec::from_iter(writes.iter().map(|write| self.send(write)));
        // A stalled applier continues once its member has had the time to answer from its old state.
        self.cluster.run_for(self.cluster.knobs.heartbeat * u64::from(!self.stale.is_empty()))?;
        self.cluster.nodes.iter_mut().for_each(|node| node.stall = Stall::Never);
        let (mut accepted, mut refused) = (BTreeMap::new(), Vec::new());
        for (write, call) in writes.iter().zip(calls) {
            match self.receive(write, call)? {
                Ok(revision) => {
                    require!(accepted.insert(revision, write).is_none(), "two writes have revision {revision}");
                }
                Err(status) => refused.push((write, status)),
            }
        }
        let mut states = vec![self.model.clone()];
        for (revision, write) in accepted {
            let fits = self.stale.iter().chain(&states).any(|state| state.allows(&write.puts));
            require!(fits, "{write:?} exceeds one of {:?}", self.model.rules);
            write.puts.iter().for_each(|put| self.model.put(put, revision));
            states.push(self.model.clone());
        }
        for (write, status) in refused {
            let is_noisy = write.puts[0].key.starts_with("/t/noisy/");
            let is_too_large = states.iter().any(|state| !state.allows(&write.puts));
            let is_right = is_noisy && status.code == Code::ResourceExhausted && is_too_large;
            require!(is_right, "{write:?} is within {:?}, but fails with {status:?}", self.model.rules);
        }
        Ok(())
    }

    /// Draws one write of the quiet tenant, and some of the noisy one. No two of them share a key.
    fn draw_writes(&mut self) -> Vec<Write> {
        let quiet = Put { key: one_of(self.rng, &QUIET_KEYS).to_owned(), bytes: Some(0) };
        let mut writes = vec![Write { member: below(self.rng, MEMBERS), puts: vec![quiet] }];
        let (live, mut puts) = (self.model.live_keys(), BTreeMap::new());
        for _ in 0..one_of(self.rng, &[1, 1, 3, 8]) {
            let key = format!("/t/noisy/{}{}", one_of(self.rng, &["a/", "a/", "b/", "a_"]), self.rng.below(5));
            let keeps_value = self.stale.is_empty() && live.contains(&key) && self.rng.chance(1, 4);
            let bytes = if self.rng.chance(1, 3) { 0 } else { below(self.rng, 300) };
            puts.insert(key, (!keeps_value).then_some(bytes));
        }
        let mut puts = puts.into_iter().map(|(key, bytes)| Put { key, bytes }).peekable();
        while puts.peek().is_some() {
            let puts = puts.by_ref().take(one_of(self.rng, &[1, 1, 2, 3])).collect();
            writes.push(Write { member: below(self.rng, MEMBERS), puts });
        }
        writes
    }

    fn send(&mut self, Write { member, puts }: &Write) -> u64 {
        let request = |put: &Put| pb::PutRequest {
            key: put.key.clone().into(),
            value: vec![b'v'; put.bytes.unwrap_or(0)].into(),
            ignore_value: put.bytes.is_none(),
            ..Default::default()
        };
        if let [put] = &puts[..] {
            return self.cluster.begin_call(*member, Rpc::Put, &request(put));
        }
        let op = |request| pb::RequestOp { request: Some(request) };
        let mut ops = Vec::from_iter(puts.iter().map(|put| op(Request::RequestPut(request(put)))));
        if self.rng.chance(1, 2) {
            let nested = pb::TxnRequest { success: ops.split_off(1), ..Default::default() };
            ops.push(op(Request::RequestTxn(nested)));
        }
        // The other branch has a part of the same puts, so it needs no further room.
        let other = ops[..below(self.rng, 2)].to_vec();
        let txn = if self.rng.chance(1, 2) {
            pb::TxnRequest { compare: Vec::new(), success: ops, failure: other }
        } else {
            let target_union = Some(pb::compare::TargetUnion::Version(1));
            let fails = pb::Compare { key: "missing".into(), target_union, ..Default::default() };
            pb::TxnRequest { compare: vec![fails], success: other, failure: ops }
        };
        self.cluster.begin_call(*member, Rpc::Txn, &txn)
    }

    /// Returns the revision of a write, or its error.
    fn receive(&mut self, write: &Write, call: u64) -> Outcome<Result<i64, Status>> {
        let header = if write.puts.len() == 1 {
            self.cluster.await_answer::<pb::PutResponse>(call)?.map(|answer| answer.map(|reply| reply.header))
        } else {
            self.cluster.await_answer::<pb::TxnResponse>(call)?.map(|answer| answer.map(|reply| reply.header))
        };
        Ok(header.ok_or_else(|| format!("{write:?} gets no answer"))?.map(|it| it.unwrap_or_default().revision))
    }

    /// Compares the rules and the usage on one member with the model's, once that member has compacted its history.
    fn compare_usage(&mut self) -> Outcome {
        self.settle()?;
        let member = below(self.rng, MEMBERS);
        let is_compacted = |it: &TrialCluster| it.processes().all(|process| !process.published().view.is_compacting());
        require!(self.cluster.run_until(TIMEOUT, is_compacted)?, "a compaction does not finish");
        let mut found = BTreeMap::new();
        for quota in self.cluster.call(member, Rpc::ListQuotas, &ListQuotasRequest {})??.quotas {
            let rule = (String::from_utf8(quota.prefix.to_vec())?, quota.each);
            let expected = [self.model.highest_usage(&rule), self.model.usage(&rule, str::from_utf8(&quota.largest)?)];
            require!(
                expected == [quota.used_bytes; 2],
                "{member} reports {quota:?}, not {expected:?} bytes",
                member = Name(member)
            );
            found.insert(rule, quota.limit_bytes);
        }
        require!(
            found == self.model.rules,
            "{member} has the rules {found:?}, not {:?}",
            self.model.rules,
            member = Name(member)
        );
        Ok(())
    }
}
