//! One attempt at each step of `reclaim`. Each attempt examines the members again, because they may step aside or return.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_api::etcdserverpb::alarm_request::AlarmAction;
use quorate_api::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quorate_api::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, Compare, DefragmentRequest, LeaseGrantRequest, StatusRequest,
    TxnRequest,
};
use quorate_api::mvccpb::KeyValue;
use quorate_member::service::usage::SUMMARY;
use quorate_member::status::{COMPACTED, Reason};
use tonic::{Code, Status};

use super::connection::{connect, reaches};
use super::obstacle::{Attempted, Obstacle, exceeds_prefix_quota};
use super::say;
use crate::client::Client;
use crate::doctor::{Answer, Cluster, Member};
use crate::failure::Failure;
use crate::guarded::{guarded, is_too_large};
use crate::members::examine::{examine_all, only_cluster};
use crate::members::one_member::current_header;
use crate::progress::Progress;

/// The only key that the command writes and deletes.
const KEY: Bytes = Bytes::from_static(b"__quoratectl/reclaim");
/// The value of [`KEY`]. The command deletes no other value.
const VALUE: Bytes = Bytes::from_static(b"written by quoratectl reclaim");
/// An upper bound for the quota that a put of [`KEY`] needs in addition to its value.
const PUT_OVERHEAD_BYTES: u64 = 512;
/// The size of a large put. A cluster without room still accepts puts of about 4 KiB.
const PROBE_BYTES: u64 = 100_000;
/// A large put takes at most one part in this many of the quota.
const PROBE_PART: u64 = 10;
/// The TTL of the lease that tests whether a member grants leases. It matters only if the command is interrupted.
const PROBE_TTL_SECONDS: i64 = 60;

/// etcd checks its quota when it applies a put, and raises the alarm in the background. The test waits this long for that.
const ALARM_DELAY: Duration = Duration::from_millis(500);

/// What the command is about to do.
pub(super) struct Plan {
    pub(super) revision: i64,
    /// etcd does not report the size of its history.
    pub(super) history_bytes: Option<u64>,
    /// The names of the members to defragment, in order.
    pub(super) etcd_members: Vec<String>,
    /// Why voters do not serve. The command succeeds only once they do.
    pub(super) missing: Vec<String>,
    /// Whether the store has outgrown a quota, a disk or a member's memory.
    pub(super) is_at_limit: bool,
}

pub(super) struct Steps {
    client: Arc<Client>,
    /// The timeout of the calls whose duration grows with the store.
    long_timeout: Duration,
}

impl Steps {
    pub(super) fn new(client: Arc<Client>, limit: Duration) -> Self {
        Self { long_timeout: limit.max(client.config().command_timeout.unwrap_or_default()), client }
    }

    pub(super) async fn plan(&self) -> Attempted<Plan> {
        let cluster = self.examine().await?;
        let (member, answer) = preferred(&cluster)?;
        let client = self.patient(member, answer).await?;
        let revision = self.catch_up(&client, member).await?;
        let _progress = Progress::endless("measuring the history");
        let history_bytes = match client.usage(SUMMARY).await {
            Ok(usage) => Some(usage.total.map_or(0, |total| total.history_bytes)),
            Err(status) if status.code() == Code::Unimplemented => None,
            Err(status) => return Err(Obstacle::of_call(member, "report its usage", &status)),
        };
        let etcd_members = etcd_members(&cluster).map(|(member, _)| member.label()).collect();
        let missing = missing_voters(&cluster).map(|obstacle| obstacle.text).collect();
        Ok(Plan { revision, history_bytes, etcd_members, missing, is_at_limit: is_at_limit(&cluster) })
    }

    pub(super) async fn compact(&self, revision: i64) -> Attempted<()> {
        let cluster = self.examine().await?;
        let (member, answer) = preferred(&cluster)?;
        self.compact_at(member, answer, revision).await
    }

    /// Defragments the members that run etcd and are `wanted`, one at a time. Quorate frees its space by itself.
    pub(super) async fn defragment(&self, compacted: i64, wanted: fn(&Answer) -> bool) -> Attempted<()> {
        let examine = || async {
            let cluster = self.examine().await?;
            // etcd blocks during a defragmentation, so the quorum would stall without the missing voter.
            let missing = missing_voters(&cluster).next().filter(|_| etcd_members(&cluster).any(|(_, it)| wanted(it)));
            missing.map_or(Ok(cluster), Err)
        };
        let cluster = super::repeat(self.long_timeout, examine).await?;
        for (member, answer) in Vec::from_iter(etcd_members(&cluster)) {
            if wanted(answer) {
                // A physical compaction waits only for the member that receives the call, even if the call is a repetition.
                super::repeat(self.long_timeout, || self.compact_at(member, answer, compacted)).await?;
                let client = super::repeat(self.long_timeout, || self.patient(member, answer)).await?;
                say(&format!("Defragmenting {}.", member.label()))?;
                let _progress = Progress::endless("defragmenting");
                let done = client.defragment(DefragmentRequest {}).await;
                done.map_err(|status| Obstacle::of_call(member, "defragment its database", &status))?;
                // The response names no member, and the client may have reconnected.
                if !reaches(&client, member).await? {
                    return Err(Obstacle::of_balancer(member, &client.config().endpoints[0]));
                }
            }
        }
        Ok(())
    }

    /// Writes and deletes [`KEY`], and returns the revision afterwards.
    pub(super) async fn advance_revision(&self) -> Attempted<i64> {
        let cluster = self.examine().await?;
        let (member, answer) = preferred(&cluster)?;
        check_learners(&cluster)?;
        let client = connect(&self.client, member, answer).await?;
        self.check_quota(&client, member, answer, 0).await?;
        let write = async {
            disarm(&client).await?;
            // A cluster without room accepts a put for longer if it has a comparison.
            client.txn(put_if(0, VALUE)).await?;
            client.txn(delete_own_key()).await
        };
        match write.await.map_err(|status| Obstacle::of_call(member, "accept a small put", &status)) {
            Ok(deleted) if deleted.succeeded => Ok(deleted.header.map_or(0, |header| header.revision)),
            Ok(_) => {
                Err(Failure::error("the key __quoratectl/reclaim has another program's value: move that key").into())
            }
            // The refusal does not name the limit.
            Err(refusal) if refusal.is_limit => Err(voters(&cluster).find_map(Obstacle::of_member).unwrap_or(refusal)),
            Err(other) => Err(other),
        }
    }

    /// Checks that every voter has room, and accepts a large put and a lease. Returns the part of the quota that is in use.
    pub(super) async fn probe(&self) -> Attempted<u64> {
        let cluster = self.examine().await?;
        let (mut used_bytes, mut connected) = (0, Vec::new());
        for (member, answer) in Vec::from_iter(serving(&cluster)) {
            let client = connect(&self.client, member, answer).await?;
            used_bytes = used_bytes.max(self.check_quota(&client, member, answer, probe_bytes(answer)).await?);
            connected.push((member, answer, client));
        }
        if let Some(obstacle) = voters(&cluster).find_map(Obstacle::of_member) {
            return Err(obstacle);
        }
        check_learners(&cluster)?;
        let (leader, _, at_leader) = connected.last().ok_or_else(no_voter)?;
        disarm(at_leader).await.map_err(|status| Obstacle::of_call(leader, "clear the NOSPACE alarm", &status))?;
        for (member, answer, client) in &connected {
            let failed = |what, status| Obstacle::of_call(member, what, &status);
            try_large_put(client, probe_bytes(answer)).await.map_err(|status| failed("accept a large put", status))?;
            try_lease(client).await.map_err(|status| failed("grant a lease", status))?;
        }
        if cluster.answers().any(|answer| !answer.runs_quorate()) {
            tokio::time::sleep(ALARM_DELAY).await;
        }
        let alarmed =
            alarmed(at_leader).await.map_err(|status| Obstacle::of_call(leader, "list the alarms", &status))?;
        let Some(&id) = alarmed.first() else { return Ok(used_bytes) };
        let member = cluster.members.iter().find(|member| member.id == id);
        Err(Obstacle::of_new_alarm(&member.map_or_else(|| format!("member {id:x}"), Member::label)))
    }

    async fn examine(&self) -> Attempted<Cluster> {
        let examined = examine_all(&self.client).await.0;
        let is_denied = examined.unreachable.iter().any(|(_, cause)| cause.kind == "access");
        let may_pass = examined.clusters.is_empty() && !is_denied;
        only_cluster(examined).map_err(|failure| Obstacle { may_pass, ..failure.into() })
    }

    /// Waits until `member` has applied all acknowledged writes, and returns its revision.
    async fn catch_up(&self, client: &Client, member: &Member) -> Attempted<i64> {
        let header = current_header(client, self.long_timeout).await;
        Ok(header.map_err(|status| Obstacle::of_call(member, "answer a read", &status))?.revision)
    }

    async fn compact_at(&self, member: &Member, answer: &Answer, revision: i64) -> Attempted<()> {
        let _progress = Progress::endless("compacting the history");
        match self.patient(member, answer).await?.compact(CompactionRequest { revision, physical: true }).await {
            Err(status) if Reason::within(status.message()) != COMPACTED => {
                Err(Obstacle::of_call(member, "finish the compaction", &status))
            }
            _ => Ok(()),
        }
    }

    /// Returns the part of the quota that is in use. Fails if a value of `bytes` does not fit, because an attempt to put it
    /// would raise the NOSPACE alarm.
    async fn check_quota(&self, client: &Client, member: &Member, answer: &Answer, bytes: u64) -> Attempted<u64> {
        self.catch_up(client, member).await?;
        let status = client.status(StatusRequest {}).await;
        let status = status.map_err(|status| Obstacle::of_call(member, "report its status", &status))?;
        let mut current = answer.clone();
        (current.status.db_size, current.status.db_size_in_use) = (status.db_size, status.db_size_in_use);
        match quota_bytes(&current).filter(|_| lacks_quota(&current, bytes)) {
            Some(quota) => Err(Obstacle::of_quota(member, used_bytes(&current), quota)),
            None => Ok(used_bytes(&current)),
        }
    }

    /// Connects to `member` for the calls whose duration grows with the store.
    async fn patient(&self, member: &Member, answer: &Answer) -> Attempted<Client> {
        Ok(connect(&self.client, member, answer).await?.with_timeout(Some(self.long_timeout)))
    }
}

/// Fails if a learner would raise the alarm. Unlike Quorate, etcd checks its quota on every member that applies a put.
fn check_learners(cluster: &Cluster) -> Attempted<()> {
    let is_full = |answer: &Answer| !answer.runs_quorate() && lacks_quota_for_probe(answer);
    let full = cluster.members.iter().find(|member| member.is_learner && member.answer.as_ref().is_ok_and(is_full));
    full.map_or(Ok(()), |member| Err(Obstacle::of_full_learner(member)))
}

fn is_at_limit(cluster: &Cluster) -> bool {
    cluster.alarms_in_status().contains("NOSPACE")
        || cluster.answers().any(lacks_quota_for_probe)
        || cluster.write_failure().is_some_and(|cause| cause.kind == "puts-refused")
        || cluster.members.iter().filter_map(Obstacle::of_member).any(|obstacle| obstacle.is_limit)
}

/// Returns the members that clients can write through.
fn voters(cluster: &Cluster) -> impl Iterator<Item = &Member> {
    cluster.members.iter().filter(|member| !member.is_learner && !member.is_unstarted())
}

/// Describes each voter that has not responded.
fn missing_voters(cluster: &Cluster) -> impl Iterator<Item = Obstacle> {
    voters(cluster).filter(|member| member.answer.is_err()).filter_map(Obstacle::of_member)
}

/// Returns the voters that have responded. The leader comes last.
fn serving(cluster: &Cluster) -> std::vec::IntoIter<(&Member, &Answer)> {
    let leader = cluster.leader().map(|(id, _)| id);
    let mut found = Vec::from_iter(voters(cluster).filter_map(|member| Some((member, member.answer.as_ref().ok()?))));
    found.sort_by_key(|(member, _)| Some(member.id) == leader);
    found.into_iter()
}

fn etcd_members(cluster: &Cluster) -> impl Iterator<Item = (&Member, &Answer)> {
    serving(cluster).filter(|(_, answer)| !answer.runs_quorate())
}

/// Returns the leader, or another voter if the leader has not responded.
fn preferred(cluster: &Cluster) -> Attempted<(&Member, &Answer)> {
    serving(cluster).next_back().ok_or_else(no_voter)
}

fn no_voter() -> Obstacle {
    Obstacle::passing("no voter responds".to_owned())
}

/// Returns the member's quota, unless that is unknown or turned off.
fn quota_bytes(answer: &Answer) -> Option<u64> {
    u64::try_from(answer.status.db_size_quota).ok().filter(|bytes| *bytes > 0)
}

/// Returns the size that counts towards the quota. In etcd, that includes the free pages of its file.
fn used_bytes(answer: &Answer) -> u64 {
    let bytes = if answer.runs_quorate() { answer.status.db_size_in_use } else { answer.status.db_size };
    bytes.try_into().unwrap_or(0)
}

fn probe_bytes(answer: &Answer) -> u64 {
    quota_bytes(answer).map_or(PROBE_BYTES, |quota| PROBE_BYTES.min(quota / PROBE_PART))
}

fn lacks_quota(answer: &Answer, value_bytes: u64) -> bool {
    quota_bytes(answer).is_some_and(|quota| used_bytes(answer) + value_bytes + PUT_OVERHEAD_BYTES > quota)
}

pub(super) fn lacks_quota_for_probe(answer: &Answer) -> bool {
    lacks_quota(answer, probe_bytes(answer))
}

/// Returns the IDs of the members that have a NOSPACE alarm.
async fn alarmed(client: &Client) -> Result<Vec<u64>, Status> {
    let alarms = client.alarm(AlarmRequest::default()).await?.alarms;
    Ok(alarms.iter().filter(|alarm| alarm.alarm() == AlarmType::Nospace).map(|alarm| alarm.member_id).collect())
}

/// Clears the NOSPACE alarms, and leaves all others active.
async fn disarm(client: &Client) -> Result<(), Status> {
    for member_id in alarmed(client).await? {
        let (action, alarm) = (AlarmAction::Deactivate.into(), AlarmType::Nospace.into());
        client.alarm(AlarmRequest { action, member_id, alarm }).await?;
    }
    Ok(())
}

/// Returns a transaction that deletes [`KEY`] if it has [`VALUE`].
fn delete_own_key() -> TxnRequest {
    let (compare, delete) = guarded(&KEY, 0, None);
    let compare =
        Compare { target: CompareTarget::Value.into(), target_union: Some(TargetUnion::Value(VALUE)), ..compare };
    TxnRequest { compare: vec![compare], success: vec![delete], failure: Vec::new() }
}

/// Returns a transaction that puts `value` if [`KEY`] has this `mod_revision`.
fn put_if(mod_revision: i64, value: Bytes) -> TxnRequest {
    let state = KeyValue { value, ..Default::default() };
    let (compare, put) = guarded(&KEY, mod_revision, Some(&state));
    TxnRequest { compare: vec![compare], success: vec![put], failure: Vec::new() }
}

/// Sends a put whose comparison never holds. It passes the same limits as any other put, but stores nothing.
async fn try_large_put(client: &Client, mut bytes: u64) -> Result<(), Status> {
    loop {
        match client.txn(put_if(i64::MAX, vec![0; bytes as usize].into())).await {
            // `--max-request-bytes`, or a quota for all keys, has no room for the probe.
            Err(status) if (is_too_large(&status) || exceeds_prefix_quota(&status)) && bytes > 0 => bytes /= 2,
            result => return result.map(drop),
        }
    }
}

async fn try_lease(client: &Client) -> Result<(), Status> {
    let lease = client.lease_grant(LeaseGrantRequest { ttl: PROBE_TTL_SECONDS, id: 0 }).await?;
    client.release(lease.id).await
}
