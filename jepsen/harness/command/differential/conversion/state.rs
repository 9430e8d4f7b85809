//! Reads everything that a restarted cluster serves, in a form that is the same for etcd and Quorate.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Debug, Write as _};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use quorate_api::etcdserverpb as pb;
use tonic::Code;
use tonic::transport::Channel;

use super::script::{PASSWORDS, Script, USER};
use crate::api::{self, Method, Refusal, Request};
use crate::differential::cluster::Cluster;
use crate::differential::generate::password;

/// The description of each part of the state, by the name of the part.
pub(super) type State = BTreeMap<String, String>;

/// This timeout is long enough for a start or an election on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A connection to one member, as root if authentication is on.
struct Client {
    channel: Channel,
    token: Option<String>,
}

impl Client {
    async fn connect(channel: &Channel) -> anyhow::Result<Self> {
        let mut client = Self { channel: channel.clone(), token: None };
        client.token = client.log_in("root", &password("root")).await?;
        Ok(client)
    }

    /// Returns a token, or `None` if the password is wrong or authentication is off.
    async fn log_in(&self, name: &str, password: &str) -> anyhow::Result<Option<String>> {
        let request = pb::AuthenticateRequest { name: name.into(), password: password.into() };
        Ok(self.send(request).await?.ok().map(|reply| reply.token))
    }

    /// Sends a request that must succeed, and returns its reply.
    async fn ask<Q: Method>(&self, request: Q) -> anyhow::Result<Q::Reply> {
        self.send(request).await?.map_err(|refusal| anyhow::anyhow!("{}: {refusal:?}", Q::PATH))
    }

    /// Sends `request` until the cluster is available.
    async fn send<Q: Method>(&self, request: Q) -> anyhow::Result<Result<Q::Reply, Refusal>> {
        let began = Instant::now();
        loop {
            match api::call(&self.channel, request.clone(), self.token.as_deref()).await {
                Err(refusal) if is_transient(&refusal) => {
                    anyhow::ensure!(began.elapsed() < TIMEOUT, "{}: {refusal:?}", Q::PATH);
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                answer => return Ok(answer),
            }
        }
    }
}

fn is_transient(refusal: &Refusal) -> bool {
    [Code::Unavailable as i32, Code::Cancelled as i32, -1].contains(&refusal.code)
}

/// Waits until each member answers a request that needs a quorum, with a result or with a refusal.
pub(super) async fn wait_until_serving(cluster: &mut Cluster) -> anyhow::Result<()> {
    let began = Instant::now();
    for member in 0..cluster.channels.len() {
        let read = Request::from(pb::RangeRequest { key: "ready".into(), ..Default::default() });
        while read.clone().send(&cluster.channels[member], None).await.is_err_and(|refusal| is_transient(&refusal)) {
            if !cluster.is_running() || began.elapsed() > TIMEOUT {
                let logs: Vec<_> = (0..cluster.channels.len()).map(|member| cluster.log(member)).collect();
                bail!("m{member} does not serve:\n{}", logs.join("\n"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

/// Returns the state that the members serve, and how they handle further requests; `None` if they disagree.
pub(super) async fn read(cluster: &Cluster, script: &Script) -> anyhow::Result<Option<State>> {
    let mut states = Vec::new();
    for channel in &cluster.channels {
        let (client, mut state) = (Client::connect(channel).await?, State::new());
        // The linearizable read of the keys comes first, so that the member has caught up for the local reads.
        keys(&client, &mut state).await?;
        leases(&client, &mut state).await?;
        members(&client, script, &mut state).await?;
        access(&client, script, &mut state).await?;
        note(&mut state, "alarms", alarms(&client).await?);
        states.push(state);
    }
    states.dedup();
    let Ok([mut state]) = <[State; 1]>::try_from(states) else { return Ok(None) };
    continue_writing(cluster, &mut state).await.context("after the state was read")?;
    Ok(Some(state))
}

/// Lists the parts in which two states differ.
pub(super) fn differences(expected: &State, found: &State) -> String {
    let mut text = String::new();
    for name in expected.keys().chain(found.keys()).collect::<BTreeSet<_>>() {
        if expected.get(name) != found.get(name) {
            let [expected, found] = [expected, found].map(|state| state.get(name).map_or("nothing", String::as_str));
            let _ = writeln!(text, "  {name}\n    etcd:    {expected:.300}\n    quorate: {found:.300}");
        }
    }
    text
}

fn note(state: &mut State, name: impl Into<String>, value: impl Debug) {
    state.insert(name.into(), format!("{value:?}"));
}

async fn keys(client: &Client, state: &mut State) -> anyhow::Result<()> {
    let all = pb::RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };
    let range = client.ask(all).await?;
    note(state, "revision", range.header.context("a range has no header")?.revision);
    for kv in range.kvs {
        note(state, format!("key {:?}", kv.key), &kv);
    }
    Ok(())
}

async fn leases(client: &Client, state: &mut State) -> anyhow::Result<()> {
    for pb::LeaseStatus { id } in client.ask(pb::LeaseLeasesRequest {}).await?.leases {
        let mut lease = client.ask(pb::LeaseTimeToLiveRequest { id, keys: true }).await?;
        lease.keys.sort();
        // A lease of a few seconds may have expired on one side only.
        if lease.granted_ttl > 60 {
            note(state, format!("lease {id}"), (lease.granted_ttl, lease.keys));
        }
    }
    Ok(())
}

async fn members(client: &Client, script: &Script, state: &mut State) -> anyhow::Result<()> {
    for mut member in client.ask(pb::MemberListRequest { linearizable: true }).await?.members {
        // etcd 3.4 lists an updated learner as a voter, although it does not vote.
        member.is_learner &= script.plan.minor > 4 || !script.updated.contains(&member.id);
        note(state, format!("member {:x}", member.id), (member.name, member.is_learner));
        note_peer_urls(state, member.id, &member.peer_ur_ls);
    }
    Ok(())
}

fn note_peer_urls(state: &mut State, member: u64, urls: &[String]) {
    note(state, format!("peer URLs of member {member:x}"), urls);
}

/// Corrects the peer URLs in etcd's state, where Quorate has `found` those that etcd last acknowledged. A restarted etcd 3.7
/// replays old updates without validating them, so it can list the URLs of an update that it had refused.
pub(super) fn correct_peer_urls(expected: &mut State, found: &State, script: &Script) {
    let mut acknowledged = State::new();
    script.peer_urls.iter().for_each(|(member, urls)| note_peer_urls(&mut acknowledged, *member, urls));
    expected.extend(acknowledged.into_iter().filter(|(name, urls)| found.get(name) == Some(urls)));
}

async fn access(client: &Client, script: &Script, state: &mut State) -> anyhow::Result<()> {
    note(state, "authentication is on", client.token.is_some());
    if script.plan.minor > 4 {
        note(state, "auth revision", client.ask(pb::AuthStatusRequest {}).await?.auth_revision);
    }
    for name in client.ask(pb::AuthUserListRequest {}).await?.users {
        note(state, format!("user {name}"), client.ask(pb::AuthUserGetRequest { name: name.clone() }).await?.roles);
    }
    for role in client.ask(pb::AuthRoleListRequest {}).await?.roles {
        // Whether each range may be read and written. etcd may list a range twice, and then allows what either does.
        let mut ranges = BTreeMap::<_, (bool, bool)>::new();
        for granted in client.ask(pb::AuthRoleGetRequest { role: role.clone() }).await?.perm {
            let (reads, writes) = ranges.entry((granted.key, granted.range_end)).or_default();
            *reads |= matches!(granted.perm_type, 0 | 2);
            *writes |= matches!(granted.perm_type, 1 | 2);
        }
        // Before 3.5, etcd does not report that the role root may do everything.
        note(state, format!("role {role}"), (role != "root").then_some(ranges));
    }
    Ok(())
}

/// The NOSPACE and CORRUPT alarms. etcd also stores other numbers, which restrict nothing.
async fn alarms(client: &Client) -> anyhow::Result<BTreeSet<(u64, i32)>> {
    let alarms = client.ask(pb::AlarmRequest::default()).await?.alarms;
    Ok(alarms.iter().filter(|it| matches!(it.alarm, 1 | 2)).map(|it| (it.member_id, it.alarm)).collect())
}

/// Changes every user, writes until the members have compared their state hashes, and tries the passwords. This finds
/// differences between the members' databases that no read shows.
async fn continue_writing(cluster: &Cluster, state: &mut State) -> anyhow::Result<()> {
    let client = Client::connect(&cluster.channels[0]).await?;
    for (member_id, alarm) in alarms(&client).await? {
        client.ask(pb::AlarmRequest { action: 2, member_id, alarm }).await?;
    }
    let root = pb::AuthUserAddRequest { name: "root".into(), password: password("root"), ..Default::default() };
    _ = client.send(root).await?; // It may exist.
    _ = client.send(pb::AuthRoleAddRequest { name: "later".into() }).await?;
    for user in client.ask(pb::AuthUserListRequest {}).await?.users {
        let role = if user == "root" { "root" } else { "later" };
        client.ask(pb::AuthUserGrantRoleRequest { user, role: role.into() }).await?;
    }
    let writes = if cluster.channels.len() > 1 { 2 * quorate_core::store::HASH_INTERVAL } else { 1 };
    for _ in 0..writes {
        // This changes nothing, so it may be retried.
        client.ask(pb::DeleteRangeRequest { key: "never written".into(), ..Default::default() }).await?;
    }
    note(state, "alarms after more writes", alarms(&client).await?);

    // etcd's hash at the compacted revision is a special case, so it is taken at a later one.
    let absent =
        pb::Compare { key: "last".into(), target: pb::compare::CompareTarget::Version.into(), ..Default::default() };
    let put = pb::request_op::Request::RequestPut(pb::PutRequest { key: "last".into(), ..Default::default() });
    let success = vec![pb::RequestOp { request: Some(put) }];
    let last = client.ask(pb::TxnRequest { compare: vec![absent], success, failure: Vec::new() }).await?;
    let revision = last.header.context("a txn has no header")?.revision;
    for (member, channel) in cluster.channels.iter().enumerate() {
        let client = Client::connect(channel).await?;
        client.ask(pb::RangeRequest { key: "last".into(), ..Default::default() }).await?;
        let hash = client.ask(pb::HashKvRequest { revision }).await?;
        note(state, format!("hash of m{member}"), (hash.hash, hash.compact_revision.max(0)));
    }

    client.ask(pb::AuthEnableRequest {}).await?;
    let logins = ["root", "alice", "bob"].map(|name| (name, password(name)));
    // The empty password is a documented difference: only etcd lets it log in.
    let changed = PASSWORDS.into_iter().filter(|password| !password.is_empty());
    for (name, password) in logins.into_iter().chain(changed.map(|password| (USER, password.to_owned()))) {
        note(state, format!("login of {name} with {password:?}"), client.log_in(name, &password).await?.is_some());
    }
    Ok(())
}
