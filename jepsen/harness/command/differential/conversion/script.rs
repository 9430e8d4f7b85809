//! The writes of the differential's script, mixed with requests for which etcd has other rules than Quorate.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_api::authpb;
use quorate_api::etcdserverpb::{self as pb, request_op::Request as TxnOp};
use quorate_core::rng::Rng;
use quorate_launcher::free_port;

use super::Plan;
use crate::api::{Reply, Request};
use crate::differential::cluster::Cluster;
use crate::differential::generate::Generator;
use crate::differential::op::{Op, Outcome};

/// The user whose password the script changes, and the passwords that it may have.
pub(super) const USER: &str = "carol";
pub(super) const PASSWORDS: [&str; 3] = ["", "first", "second"];

const KEYS: [&str; 4] = ["a", "a/1", "b/1", "c"];

/// Generates requests and sends them to etcd. Any answer is acceptable, because only the resulting state is compared.
pub(super) struct Script {
    pub(super) plan: Plan,
    rng: Rng,
    generator: Generator,
    /// Requests of root that are generated but not yet sent.
    next: VecDeque<Request>,
    /// Peer URLs of members that never start.
    urls: Vec<String>,
    /// The IDs of the members that were added, including those that were removed again.
    added: Vec<u64>,
    has_added_voter: bool,
    /// The members whose URLs were updated.
    pub(super) updated: BTreeSet<u64>,
    /// The last peer URLs that etcd acknowledged for each added member.
    pub(super) peer_urls: BTreeMap<u64, Vec<String>>,
    /// The alarms that are on.
    alarms: BTreeSet<(u64, i32)>,
    revision: i64,
    /// The revisions at which a key may have been deleted and put again.
    recreations: BTreeSet<i64>,
    /// How many permissions were granted to the role `shared`.
    grants: u32,
}

impl Script {
    pub(super) fn new(plan: Plan, rng: Rng) -> anyhow::Result<Self> {
        let urls = (0..4).map(|_| Ok(format!("http://127.0.0.1:{}", free_port()?))).collect::<anyhow::Result<_>>()?;
        let user = pb::AuthUserAddRequest { name: USER.into(), password: "first".into(), ..Default::default() };
        Ok(Self {
            plan,
            rng,
            generator: Generator::new(plan.seed, plan.members),
            next: [user.into(), pb::AuthRoleAddRequest { name: "shared".into() }.into()].into(),
            urls,
            added: Vec::new(),
            has_added_voter: false,
            updated: BTreeSet::new(),
            peer_urls: BTreeMap::new(),
            alarms: BTreeSet::new(),
            revision: 1,
            recreations: BTreeSet::new(),
            grants: 0,
        })
    }

    /// Sends the next request.
    pub(super) async fn step(&mut self, cluster: &mut Cluster) {
        let (member, mut user, mut request) = self.draw();
        self.avoid_bugs(&mut user, &mut request);
        // Without a token, a request passes while authentication is off.
        let user = user.filter(|_| self.generator.is_auth_enabled());
        let answer = cluster.call(member, user, &request).await;
        match (&request, &answer) {
            (_, Ok(Reply::MemberAdd(reply))) => {
                self.added.extend(reply.member.as_ref().map(|member| member.id));
                self.peer_urls.extend(reply.member.as_ref().map(|member| (member.id, member.peer_ur_ls.clone())));
            }
            (Request::MemberUpdate(update), _) => {
                self.updated.insert(update.id);
                self.peer_urls.extend(answer.is_ok().then(|| (update.id, update.peer_ur_ls.clone())));
            }
            (Request::Alarm(alarm), Ok(_)) if alarm.action == 1 && matches!(alarm.alarm, 1 | 2) => {
                self.alarms.insert((alarm.member_id, alarm.alarm));
            }
            (Request::Alarm(alarm), Ok(_)) if alarm.action == 2 => {
                self.alarms.remove(&(alarm.member_id, alarm.alarm));
            }
            (Request::Txn(txn), Ok(Reply::Txn(reply))) if deletes_then_puts(txn) => {
                self.recreations.extend(reply.header.as_ref().map(|header| header.revision));
            }
            (_, Ok(Reply::Put(reply))) => self.revision = reply.header.as_ref().map_or(1, |header| header.revision),
            _ => {}
        }
        self.generator.learn(&Op::Call { member, user, request }, &Outcome::Answer(answer));
    }

    fn draw(&mut self) -> (usize, Option<&'static str>, Request) {
        loop {
            if let Some(request) = self.next.pop_front() {
                let users = if matches!(request, Request::Txn(_)) { &["root", "alice", "bob"][..] } else { &["root"] };
                return (0, Some(self.pick(users)), request);
            }
            if self.rng.chance(1, 8) {
                self.unusual();
            } else if let Op::Call { member, user, request } = self.generator.next()
                && is_replicated(&request)
            {
                return (member, user, request);
            }
        }
    }

    /// Changes a request that would crash etcd, or whose effect etcd itself does not reproduce at a restart.
    fn avoid_bugs(&self, user: &mut Option<&'static str>, request: &mut Request) {
        // etcd 3.4 checks no permissions from when an alarm is raised until it is cleared or etcd restarts.
        if self.plan.minor == 4 && !self.alarms.is_empty() {
            *user = Some("root");
        }
        match request {
            Request::RoleGrantPermission(grant) if self.plan.minor == 4 => {
                let perm = grant.perm.get_or_insert_default();
                // The conversion follows 3.4.23, which accepts any range. Later patch releases validate it.
                if self.plan.patch >= 25 && (perm.key.is_empty() || perm.key == "c") {
                    perm.key = "a".into();
                }
            }
            // Before 3.6, clearing one kind of alarm lifts the other kind too, until a restart.
            Request::Alarm(alarm) if alarm.action == 1 && !self.alarms.is_empty() => alarm.action = 0,
            // etcd 3.4 exits when it tries to store an alarm without a kind.
            Request::Alarm(alarm) if alarm.alarm == 0 && self.plan.minor == 4 => alarm.action = 0,
            // A compaction at such a revision removes the new value, and etcd exits when the key is read.
            Request::Compact(compaction) => {
                while self.recreations.contains(&compaction.revision) {
                    compaction.revision -= 1;
                }
            }
            Request::Txn(txn) => {
                fix_sorts(txn);
                // Before 3.7, only the member that was asked checks these ranges, so the members would diverge.
                if self.plan.minor < 7 && self.plan.members > 1 {
                    txn.success.retain(|op| !matches!(op.request, Some(TxnOp::RequestRange(_))));
                    txn.failure.retain(|op| !matches!(op.request, Some(TxnOp::RequestRange(_))));
                }
            }
            _ => {}
        }
    }

    fn unusual(&mut self) {
        match self.rng.below(12) {
            0..3 => self.change_members(),
            3..6 => self.grant_overlapping(),
            6..9 => self.unusual_txn(),
            9 => {
                let (name, password) = (USER.into(), self.pick(&PASSWORDS).into());
                // With an empty password, etcd 3.5 and later store the hash that the client sends.
                let hashed_password = self.pick(&["", "", "not base64", "/w=="]).into();
                self.push(pb::AuthUserChangePasswordRequest { name, password, hashed_password });
            }
            10 => {
                let alarm = |action, alarm| pb::AlarmRequest { action, member_id: 7, alarm };
                // etcd stores an alarm of an unknown kind, except for 3.5, which panics.
                let kind = self.pick(&[1, 1, if self.plan.minor == 5 { 1 } else { 9 }]);
                self.push(alarm(1, kind));
                self.unusual_txn();
                if kind == 1 {
                    self.push(alarm(2, kind));
                }
            }
            _ => {
                let revision = self.pick(&[0, self.revision - 1]);
                self.push(pb::CompactionRequest { revision, physical: true });
            }
        }
    }

    fn change_members(&mut self) {
        let peer_ur_ls = vec![self.pick(&self.urls.clone())];
        let id = if self.added.is_empty() { 12_345 } else { self.pick(&self.added.clone()) };
        match self.rng.below(6) {
            0 | 1 => self.push(pb::MemberRemoveRequest { id }),
            2 => self.push(pb::MemberUpdateRequest { id, peer_ur_ls }),
            _ => {
                // Three members keep their quorum with one voter that never starts.
                let is_voter = self.plan.members == 3 && !self.has_added_voter && self.rng.chance(1, 3);
                self.has_added_voter |= is_voter;
                self.push(pb::MemberAddRequest { peer_ur_ls, is_learner: !is_voter });
            }
        }
    }

    /// Grants or revokes one of several ranges with the same key, or a range that only etcd 3.4 accepts.
    fn grant_overlapping(&mut self) {
        let (key, end) = self.pick(&[("a", ""), ("a", "b"), ("a", "b"), ("a", "\0"), ("", "\0"), ("c", "b")]);
        let (key, range_end) = (key.into(), end.into());
        if self.rng.chance(1, 4) {
            return self.push(pb::AuthRoleRevokePermissionRequest { role: "shared".into(), key, range_end });
        }
        // etcd sorts a role of more than 12 permissions with an unstable algorithm, which the conversion does not imitate.
        self.grants += 1;
        if self.grants.is_multiple_of(12) {
            self.push(pb::AuthRoleDeleteRequest { role: "shared".into() });
            self.push(pb::AuthRoleAddRequest { name: "shared".into() });
        }
        let perm = Some(authpb::Permission { perm_type: self.pick(&[0, 1, 2]), key, range_end });
        self.push(pb::AuthRoleGrantPermissionRequest { name: "shared".into(), perm });
        // In etcd 3.4 the role may have a range that ends before it begins, and then its effect is not defined.
        if self.plan.minor > 4 {
            self.push(pb::AuthUserGrantRoleRequest { user: "alice".into(), role: "shared".into() });
        }
    }

    fn unusual_txn(&mut self) {
        let key = self.pick(&KEYS);
        let put = TxnOp::RequestPut(pb::PutRequest {
            key: key.into(),
            value: self.rng.below(1000).to_string().into(),
            prev_kv: self.rng.chance(1, 2),
            ..Default::default()
        });
        let delete = |range_end: &'static str| {
            TxnOp::RequestDeleteRange(pb::DeleteRangeRequest {
                key: key.into(),
                range_end: range_end.into(),
                prev_kv: false,
            })
        };
        let nested = |op| TxnOp::RequestTxn(txn(vec![op]));
        let ops = match self.rng.below(6) {
            // etcd does not notice that these write one key twice.
            0 => vec![put, delete("\0")],
            // A single member before 3.7 may replay a txn that it had refused, which moves the `recreations`.
            1 if self.plan.minor >= 7 || self.plan.members > 1 => vec![delete("\0"), put],
            2 => vec![nested(put), nested(delete(""))],
            3 => {
                let range = pb::RangeRequest { key: key.into(), revision: self.revision + 1000, ..Default::default() };
                vec![put, TxnOp::RequestRange(range)]
            }
            _ => vec![(0..self.pick(&[1, 1, 60, 127])).fold(put, |op, _| nested(op))],
        };
        self.push(txn(ops));
    }

    fn push(&mut self, request: impl Into<Request>) {
        self.next.push_back(request.into());
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[usize::try_from(self.rng.below(choices.len() as u64)).expect("it is below a length")].clone()
    }
}

fn txn(ops: Vec<TxnOp>) -> pb::TxnRequest {
    let success = ops.into_iter().map(|op| pb::RequestOp { request: Some(op) }).collect();
    pb::TxnRequest { success, ..Default::default() }
}

fn deletes_then_puts(txn: &pb::TxnRequest) -> bool {
    let ops: Vec<_> = txn.success.iter().filter_map(|op| op.request.as_ref()).collect();
    matches!(ops[..], [TxnOp::RequestDeleteRange(_), TxnOp::RequestPut(_)])
}

/// Whether `request` may change etcd's state. Locks and elections are left out: they are txns, and may wait forever.
fn is_replicated(request: &Request) -> bool {
    matches!(
        request,
        Request::Put(_)
            | Request::DeleteRange(_)
            | Request::Txn(_)
            | Request::Compact(_)
            | Request::LeaseGrant(_)
            | Request::LeaseRevoke(_)
            | Request::Alarm(_)
            | Request::Authenticate(_)
            | Request::AuthEnable(_)
            | Request::AuthDisable(_)
            | Request::UserAdd(_)
            | Request::UserDelete(_)
            | Request::UserChangePassword(_)
            | Request::UserGrantRole(_)
            | Request::UserRevokeRole(_)
            | Request::RoleAdd(_)
            | Request::RoleDelete(_)
            | Request::RoleGrantPermission(_)
            | Request::RoleRevokePermission(_)
    )
}

/// Replaces unknown sort targets, on which etcd 3.4 panics.
fn fix_sorts(txn: &mut pb::TxnRequest) {
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        match &mut op.request {
            Some(TxnOp::RequestRange(range)) => range.sort_target = range.sort_target.clamp(0, 4),
            Some(TxnOp::RequestTxn(nested)) => fix_sorts(nested),
            _ => {}
        }
    }
}
