//! Changes of the membership: administrators ask for them, machines are set up for new members, and removed members
//! stop.
//!
//! Administrators are careful. They remove a member, and the nemesis destroys a disk or damages a log, only if the
//! remaining voters keep a quorum with intact logs, whichever of the requested changes take effect
//! ([`World::keeps_quorum`]). So whatever goes wrong is the cluster's fault. Administrators do not know of an
//! incarnation that an alarm has excluded. If one removes another member then, the cluster has to delay the removal
//! until it is safe.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::entry::RecoveryState;
use quorate_core::raft::UNKNOWN_INCARNATION;
use quorate_core::{Incarnation, LogIndex, NodeId};
use quorate_node::status::Status;
use quorate_node::wal;

use super::World;
use super::event::{Event, queue};
use super::machine::Machine;
use super::nemesis::CrashKind;
use super::script::describe_answer;
use crate::env::member::{Actions, CallId, Process, initial_member_id, machine_of_url, peer_url};
use crate::env::timeline::TimelineEvent;
use crate::oracles::membership::MemberReply;
use crate::oracles::{Verdict, Violation};
use crate::plan::call::{Answer, CallError};
use crate::plan::swarm::{Setup, Stream};
use crate::plan::wire;
use crate::plan::workload::members::{Admin, Pending, Task, encode};
use crate::time::{MILLI, Nanos, SECOND};
use crate::trace::Kind;
use quorate_api::etcdserverpb as pb;

/// How long the process of a removed member runs after it was told. (The server: `FAREWELL`)
const REMOVAL_NOTICE_TIME: Nanos = SECOND;
/// A member that finds no peer to tell it the membership is started again after this time.
const START_RETRY_INTERVAL: Nanos = 200 * MILLI;

/// What a member is told about its cluster when it starts, apart from its log.
pub(super) struct StartOptions {
    /// The member joins a running cluster.
    pub(super) joins: bool,
    /// The voters, as far as they are known.
    pub(super) voters: Vec<NodeId>,
    /// The voters of each active configuration, if a peer was asked.
    pub(super) active_configs: Option<Vec<Vec<NodeId>>>,
}

pub(super) fn draw(setup: &Setup) -> Vec<Admin> {
    (0..setup.admins()).map(|n| Admin::new(setup.stream(Stream::Churn, n + 1), n % setup.members)).collect()
}

impl World {
    pub(super) fn schedule_admins(&mut self) {
        for admin in 0..self.admins.len() {
            let at = self.setup.clients_from + self.admins[admin].think_time(2 * SECOND);
            self.events.push(at, queue::client(self.link_of_admin(admin), 2), Event::AdminStep { admin });
        }
        if self.setup.churn.is_some() {
            self.events.push(SECOND, queue::NEMESIS, Event::DialPeers);
        }
    }

    /// Members connect to each other. A removed member is told of its removal by peers that know it. (The server:
    /// `Directory::admit`)
    pub(super) fn dial_peers(&mut self, now: Nanos) -> Verdict {
        for machine in self.members() {
            let Some(id) = self.machines[machine].id else { continue };
            let others = self.members().into_iter().filter(|other| *other != machine);
            let reached =
                others.filter(|other| self.network.is_open(machine, *other) && self.network.is_open(*other, machine));
            let awake = |machine: &usize| !self.machines[*machine].paused;
            let reached: Vec<usize> = reached.filter(|other| awake(other) && awake(&machine)).collect();
            let Some(process) = &self.machines[machine].process else { continue };
            let is_told = reached.into_iter().any(|other| {
                let Machine { id: Some(other), process: Some(peer), .. } = &self.machines[other] else {
                    return false;
                };
                process.dials(*other) && peer.refuses(id)
            });
            if is_told && !self.machines[machine].removed {
                self.learned_of_removal(now, machine, id)?;
            }
        }
        self.events.push(now + SECOND, queue::NEMESIS, Event::DialPeers);
        Ok(())
    }

    fn link_of_admin(&self, admin: usize) -> usize {
        self.link_of_operator(self.operators.len()) + admin
    }

    /// The administrator on this link.
    pub(super) fn admin_of(&self, link: usize) -> Option<usize> {
        link.checked_sub(self.link_of_operator(self.operators.len())).filter(|admin| *admin < self.admins.len())
    }

    /// An administrator takes its next step.
    pub(super) fn admin_step(&mut self, now: Nanos, number: usize) {
        if self.final_phase.has_begun() {
            return;
        }
        let members = self.members();
        let free: Vec<usize> =
            (0..self.machines.len()).filter(|machine| self.machines[*machine].id.is_none()).collect();
        let known = self.admins[number].known.iter().map(|member| NodeId(member.id));
        let removable: Vec<NodeId> = known.filter(|id| self.may_remove(*id)).collect();
        let leads = self.leader().and_then(|leader| self.machines[leader].process.as_ref());
        let alarmed =
            leads.is_some_and(|process| process.published().view.alarms().any(|alarm| alarm.excluded().is_some()));
        let admin = &mut self.admins[number];
        if admin.chance(1, 10) {
            admin.switch_member(&members);
        }
        let task = admin.next(&free, &removable, alarmed);
        if let Task::Promote(id) = task {
            let commit = self.committed_by_all();
            self.membership.observe_promotion_request(id, commit);
        }
        let (rpc, bytes) = encode(&task);
        let link = self.link_of_admin(number);
        let admin = &mut self.admins[number];
        let text = if self.trace.has_log() { format!("asks {} {task:?}", admin.caller.member) } else { String::new() };
        self.trace.event(now, Kind::Client, link, rpc as u64, &bytes, || text);
        let asked = format!("{task:?}");
        let floor = self.membership.floor();
        let call = CallId { client: link, call: admin.caller.start(|call| Pending { call, task, floor }) };
        let (member, timeout) = (admin.caller.member, admin.request_timeout());
        self.note(now, || TimelineEvent::RequestSent { client: link, call: call.call, member, text: asked });
        self.send_call(now, member, call, (rpc, bytes), None, timeout);
    }

    /// The commit index that every running voter has reached.
    fn committed_by_all(&self) -> LogIndex {
        let running = self.machines.iter().filter_map(|machine| machine.id.zip(machine.process.as_ref()));
        let voters = running.filter(|(id, process)| process.status().config.voters.contains_key(id));
        voters.map(|(_, process)| process.status().commit).min().unwrap_or_default()
    }

    /// An administrator was answered, or its request timed out (`None`).
    pub(super) fn admin_answered(&mut self, now: Nanos, number: usize, call: u64, answer: Option<Answer>) -> Verdict {
        let Some(Pending { task, floor, .. }) = self.admins[number].caller.finish(call) else { return Ok(()) };
        let link = self.link_of_admin(number);
        self.trace.event(now, Kind::Client, link, call, &[], || format!("{task:?} ended with {answer:?}"));
        let text = answer.as_ref().map_or("gives up".into(), describe_answer);
        self.note(now, || TimelineEvent::RequestEnded { client: link, call, text });
        match answer {
            Some(Ok(bytes)) => self.admin_learns(now, number, &task, floor, bytes)?,
            Some(Err(CallError::Status(status))) => self.check_refusal(number, &task, floor, &status)?,
            Some(Err(CallError::Refused)) => {}
            Some(Err(CallError::Broken)) | None => {
                self.admins[number].may_still_remove |= matches!(task, Task::Remove(_))
            }
        }
        let members = self.members();
        let pause = self.setup.churn.map_or(SECOND, |churn| churn.pause);
        let admin = &mut self.admins[number];
        if admin.chance(1, 3) {
            admin.switch_member(&members);
        }
        let at = now + admin.think_time(pause);
        self.events.push(at, queue::client(link, 2), Event::AdminStep { admin: number });
        Ok(())
    }

    fn admin_learns(&mut self, now: Nanos, number: usize, task: &Task, floor: usize, bytes: bytes::Bytes) -> Verdict {
        let mismatch =
            |list: &[pb::Member]| Err(Violation::new("membership", format!("the answer to {task:?} was {list:?}")));
        let member = |list: &[pb::Member], id: NodeId| list.iter().find(|member| member.id == id.0).cloned();
        let list = match task {
            Task::List(linearizable) => {
                let list = wire::message::<pb::MemberListResponse>(bytes).members;
                self.membership.check_reply(&MemberReply::List(&list, *linearizable), floor)?;
                self.totals.member_lists += 1;
                if !linearizable {
                    return Ok(());
                }
                list
            }
            Task::Add { learner, machine } => {
                let reply: pb::MemberAddResponse = wire::message(bytes);
                let added = reply.member.as_ref().and_then(|added| member(&reply.members, NodeId(added.id)));
                let is_asked = |added: pb::Member| {
                    let is_new = added.name.is_empty() && added.client_ur_ls.is_empty();
                    is_new && added.is_learner == *learner && added.peer_ur_ls == [peer_url(*machine, 2380)]
                };
                if !added.is_some_and(is_asked) {
                    return mismatch(&reply.members);
                }
                self.totals.members_added += 1;
                reply.members
            }
            Task::Promote(id) => {
                let list = wire::message::<pb::MemberPromoteResponse>(bytes).members;
                if member(&list, *id).is_none_or(|member| member.is_learner) {
                    return mismatch(&list);
                }
                self.totals.learners_promoted += 1;
                list
            }
            Task::Update { id, url } => {
                let list = wire::message::<pb::MemberUpdateResponse>(bytes).members;
                if member(&list, *id).is_none_or(|member| member.peer_ur_ls != [url.clone()]) {
                    return mismatch(&list);
                }
                self.totals.members_updated += 1;
                list
            }
            Task::Remove(id) => {
                let list = wire::message::<pb::MemberRemoveResponse>(bytes).members;
                if member(&list, *id).is_some() {
                    return mismatch(&list);
                }
                self.totals.members_removed += 1;
                // Consensus no longer needs the member: its machine may be switched off. Or the member learns of its
                // removal by itself.
                if self.admins[number].chance(1, 2)
                    && let Some(machine) = self.machine_of(*id)
                {
                    self.retire(now, machine, *id);
                }
                list
            }
        };
        if !matches!(task, Task::List(_)) {
            self.membership.check_reply(&MemberReply::Changed(&list), floor)?;
        }
        let delay = self.admins[number].delay();
        self.set_up_machines(now, &list, delay);
        let admin = &mut self.admins[number];
        if admin.removing.is_some_and(|id| list.iter().all(|member| member.id != id.0)) {
            admin.removing = None;
        }
        admin.known = list;
        Ok(())
    }

    /// Checks that the reason of a refusal is true, and updates what the administrator knows.
    fn check_refusal(&mut self, number: usize, task: &Task, floor: usize, status: &Status) -> Verdict {
        let text = status.message.as_str();
        let is_gone = text == "etcdserver: member not found";
        let is_definite = is_gone
            || [
                "etcdserver: Peer URLs already exists",
                "etcdserver: member ID already exist",
                "etcdserver: can only promote a learner member",
                "etcdserver: can only promote a learner member which is in sync with leader",
                "etcdserver: too many learner members in cluster",
                "etcdserver: re-configuration failed due to not enough started members",
                "etcdserver: unhealthy cluster",
                "etcdserver: rpc not supported for learner",
            ]
            .contains(&text);
        let (membership, removed) = (&self.membership, |id: NodeId| self.membership.is_removed(id));
        let lacks = |id: NodeId| membership.was_ever(floor, |records| !records.contains_key(&id));
        let is_true = match task {
            Task::Remove(id) | Task::Promote(id) | Task::Update { id, .. } if is_gone => lacks(*id) || removed(*id),
            Task::Promote(id) if text == "etcdserver: can only promote a learner member" => {
                membership.was_ever(floor, |records| records.get(id).is_some_and(|member| !member.is_learner))
            }
            Task::Promote(id) if text.ends_with("in sync with leader") => {
                membership.was_ever(floor, |records| records.get(id).is_some_and(|member| member.is_learner))
            }
            Task::Add { learner: false, .. } if text.contains("too many learner") => false,
            _ => true,
        };
        if !is_true {
            let text = format!("{task:?} was refused with {text:?}, which is untrue since version {floor}");
            return Err(Violation::new("membership", text));
        }
        self.totals.member_changes_refused += u64::from(is_definite);
        let admin = &mut self.admins[number];
        if matches!(task, Task::Remove(_)) {
            admin.may_still_remove |= !is_definite;
            if is_gone || !admin.may_still_remove {
                admin.removing = None;
            }
        }
        Ok(())
    }

    /// Assigns machines to members that have none.
    fn set_up_machines(&mut self, now: Nanos, list: &[pb::Member], delay: Nanos) {
        for member in list {
            let id = NodeId(member.id);
            let machine = member.peer_ur_ls.first().and_then(|url| machine_of_url(url));
            let Some(machine) = machine.filter(|machine| *machine < self.machines.len()) else { continue };
            let is_free = self.machines[machine].id.is_none() && self.machine_of(id).is_none();
            let is_initial_member =
                (0..self.setup.members).any(|initial_member| initial_member_id(initial_member) == id);
            if !is_free || is_initial_member || self.membership.is_removed(id) {
                continue;
            }
            // A member that joins has the newest build of all: an older one might not support the cluster's feature
            // level.
            let newest = self.machines.iter().map(|machine| machine.supported_level).max().unwrap_or_default();
            let state = &mut self.machines[machine];
            state.replace_disk();
            (state.supported_level, state.advertised_level) = (newest, newest);
            (state.id, state.joins) = (Some(id), true);
            state.epoch += 1;
            state.frames_valid_since = state.epoch;
            let epoch = state.epoch;
            self.totals.members_joined += 1;
            self.trace.event(now, Kind::Fault, machine, id.0, &[], || format!("the machine is set up for {id}"));
            self.events.push(now + delay, queue::NEMESIS, Event::Start { member: machine, epoch });
        }
    }

    /// Gives up the machine of a removed member: its process ends for good.
    pub(super) fn retire(&mut self, now: Nanos, machine: usize, id: NodeId) {
        if self.machines[machine].id != Some(id) {
            return;
        }
        self.kill(now, machine, 0, CrashKind::Process);
        self.totals.members_retired += 1;
        self.trace.event(now, Kind::Fault, machine, id.0, &[], || format!("the machine of {id} is given up"));
        let machine = &mut self.machines[machine];
        machine.replace_disk();
        machine.id = None;
        machine.epoch += 1;
    }

    /// Handles what a process reported about removed members.
    pub(super) fn handle_removals(&mut self, now: Nanos, machine: usize, actions: &mut Actions) -> Verdict {
        let id = self.machines[machine].id.expect("a process is somebody's");
        for gone in actions.removed_peers.drain(..) {
            self.membership.check_peer_removal(now, id, gone)?;
        }
        if std::mem::take(&mut actions.is_removed) {
            self.learned_of_removal(now, machine, id)?;
        }
        Ok(())
    }

    fn learned_of_removal(&mut self, now: Nanos, machine: usize, id: NodeId) -> Verdict {
        self.trace.event(now, Kind::Member, machine, id.0, &[], || format!("{id} learns that it was removed"));
        self.membership.check_removed(id, "was told that it is removed")?;
        self.machines[machine].removed = true;
        self.events.push(now + REMOVAL_NOTICE_TIME, queue::NEMESIS, Event::Retire { member: machine, id });
        Ok(())
    }

    /// How to start a member. `None`: not now.
    pub(super) fn start_options(&mut self, now: Nanos, machine: usize, id: NodeId) -> Option<StartOptions> {
        let initial_members: Vec<NodeId> = (0..self.setup.members).map(initial_member_id).collect();
        if self.setup.churn.is_none() {
            // Any peer would name them.
            let active_configs = Some(vec![initial_members.clone()]);
            return Some(StartOptions { joins: false, voters: initial_members, active_configs });
        }
        if self.machines[machine].removed {
            self.retire(now, machine, id);
            return None;
        }
        // If the disk fails here, the start will see it, too.
        let has_log = wal::exists(&mut self.machines[machine].disk).unwrap_or(true);
        // A member with a new disk does not claim to bootstrap the cluster. Whether a log was lost in another way
        // nobody knows.
        let Machine { joins, has_new_disk, .. } = self.machines[machine];
        let joins = joins || (!has_log && has_new_disk && self.membership.is_bootstrapped());
        match (joins, has_log) {
            (false, _) => Some(StartOptions { joins: false, voters: initial_members, active_configs: None }),
            (true, true) => Some(StartOptions { joins: true, voters: Vec::new(), active_configs: None }),
            (true, false) => {
                let options = self.ask_members(machine, id, false);
                if options.is_none() {
                    self.retry_start(now, machine);
                }
                options
            }
        }
    }

    /// The other members that can be reached.
    pub(super) fn reached(&self, machine: usize) -> impl Iterator<Item = &Process> {
        let others = (0..self.machines.len()).map(move |n| (machine + n) % self.machines.len()).skip(1);
        let reached =
            others.filter(move |other| self.network.is_open(machine, *other) && self.network.is_open(*other, machine));
        let awake = reached.map(|other| &self.machines[other]).filter(|other| !other.paused);
        awake.filter_map(|other| other.process.as_ref())
    }

    /// Asks the peers for the voters, until one knows this member. With `decides`, goes on until one knows the active
    /// configurations, too. (The server: `peer::join`)
    fn ask_members(&self, machine: usize, id: NodeId, decides: bool) -> Option<StartOptions> {
        self.reached(machine).find_map(|process| {
            let members = process.published().view.members();
            members.get(id)?;
            let voters = members.iter().filter(|member| !member.is_learner).map(|member| member.id).collect();
            let active_configs = Some(process.quorum_info().active_configs()).filter(|sets| !sets.is_empty());
            (active_configs.is_some() || !decides).then_some(StartOptions { joins: true, voters, active_configs })
        })
    }

    /// What the peers tell a member whose log or applied state cannot be used. (The server: `launch::consult`)
    pub(super) fn ask_for_recovery(&self, machine: usize, id: NodeId) -> Option<StartOptions> {
        self.ask_members(machine, id, true)
    }

    pub(super) fn retry_start(&mut self, now: Nanos, machine: usize) {
        let id = self.machines[machine].id.expect("somebody is to start");
        if self.membership.is_removed(id) {
            // The member was removed, and nobody waits for it.
            self.retire(now, machine, id);
            return;
        }
        let epoch = self.machines[machine].epoch;
        self.events.push(now + START_RETRY_INTERVAL, queue::NEMESIS, Event::Start { member: machine, epoch });
    }

    pub(super) fn record_config(&mut self, machine: usize) {
        let Some(process) = &self.machines[machine].process else { return };
        let raft = process.replica().raft();
        let (index, config) = (raft.config_index(), &raft.status().config);
        let seen = &self.machines[machine].config;
        if self.setup.churn.is_some() && (seen.0 != index || seen.1 != *config) {
            self.membership.observe_configuration(index, config);
            self.machines[machine].config = (index, config.clone());
        }
    }

    fn may_have_lost_log(&self, id: NodeId) -> bool {
        self.machine_of(id)
            .map(|machine| &self.machines[machine])
            .is_none_or(|it| !it.is_normal || it.damage.is_unreliable())
    }

    /// Whether the alarm is on that excludes this incarnation. A change that is requested from now on comes later in
    /// the log, so it must not lead to a configuration that needs this incarnation.
    fn is_excluded(&self, id: NodeId, incarnation: Incarnation) -> bool {
        let mut processes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
        processes.any(|process| process.published().view.excludes((id, incarnation)))
    }

    /// Whether the voters of every active configuration keep a quorum with intact logs, if `lost` loses its log now,
    /// and `gone` is removed together with all others whose removal was requested. After the removal of `gone` the
    /// others may have to wait for an excluded member to come back.
    fn keeps_quorum(&self, lost: Option<NodeId>, gone: Option<NodeId>) -> bool {
        let leaving = self.pending_removals(gone);
        // A leader promotes a learner that it has heard lately, whatever has become of it since.
        let was_admitted = |id: NodeId| {
            let is_known = |incarnation: &Incarnation| *incarnation != UNKNOWN_INCARNATION;
            self.membership.active_configs().any(|config| config.learners.get(&id).is_some_and(is_known))
        };
        let unreliable = self.machines.iter().filter_map(|machine| {
            machine.id.filter(|id| machine.damage.is_unreliable() || (machine.has_new_disk && was_admitted(*id)))
        });
        let future_voters: BTreeSet<NodeId> = unreliable.chain(lost).filter(|id| Some(*id) != gone).collect();
        let suffices = |voters: &BTreeMap<NodeId, Incarnation>| {
            let mut ids: Vec<NodeId> = voters.keys().copied().filter(|id| Some(*id) != gone).collect();
            // They may be about to become voters.
            ids.extend(future_voters.iter().filter(|id| !voters.contains_key(id)));
            let without_log = || ids.iter().filter(|id| Some(**id) == lost || self.may_have_lost_log(**id));
            // Only of an excluded member is it certain that no quorum counts on it.
            let is_excluded =
                |id: &NodeId| voters.get(id).is_some_and(|incarnation| self.is_excluded(*id, *incarnation));
            let waits = gone.is_some() && without_log().all(is_excluded);
            ids.len() > leaving && (waits || without_log().count() <= (ids.len() - leaving - 1) / 2)
        };
        let sets = self.membership.active_configs().flat_map(|config| [&config.voters, &config.outgoing]);
        sets.filter(|voters| !voters.is_empty()).all(suffices)
    }

    /// How many members are about to be removed beside `gone`, as far as administrators have asked for that.
    pub(super) fn pending_removals(&self, gone: Option<NodeId>) -> usize {
        self.admins.iter().filter(|admin| admin.removing.is_some() && admin.removing != gone).count()
    }

    fn may_remove(&self, id: NodeId) -> bool {
        self.keeps_quorum(None, Some(id))
    }

    /// Whether the others can do without the log of the member on this machine.
    pub(super) fn quorum_survives_disk_loss(&self, machine: usize) -> bool {
        let Some(id) = self.machines[machine].id else { return false };
        self.membership.is_bootstrapped() && self.keeps_quorum(Some(id), None)
    }

    /// Whether a member with a damaged log can start over: its log, or its start options, must name enough others.
    pub(super) fn may_start_over(&self, machine: usize) -> bool {
        let Some(id) = self.machines[machine].id else { return false };
        match self.machines[machine].joins {
            false => self.setup.members >= 3 || self.setup.churn.is_some(),
            true => self.membership.latest().len() >= 3 && self.membership.latest().contains_key(&id),
        }
    }

    /// Whether there are no member records to go by: the membership never changes, or no leader lasted long enough to
    /// record even the initial members.
    fn has_no_member_records(&self) -> bool {
        self.setup.churn.is_none() || self.membership.latest().is_empty()
    }

    /// The members that must answer at the end of the run.
    pub(super) fn probe_targets(&self) -> Vec<usize> {
        if self.has_no_member_records() {
            return self.members();
        }
        let voters = self.membership.latest().values().filter(|member| !member.is_learner);
        voters.filter_map(|member| self.machine_of(member.id)).collect()
    }

    /// The members in the records. A member that was removed while it was down, and knows no remaining member, never
    /// learns of its removal. A watcher would wait there for ever, as it would with any store.
    pub(super) fn recorded_members(&self) -> Vec<usize> {
        if self.has_no_member_records() {
            return self.members();
        }
        self.membership.latest().keys().filter_map(|id| self.machine_of(*id)).collect()
    }

    /// At the end of the run: every member in the records has a machine.
    pub(super) fn set_up_recorded_members(&mut self, now: Nanos) {
        if self.setup.churn.is_some() {
            let member = |(id, record): (&NodeId, &quorate_core::request::Member)| pb::Member {
                id: id.0,
                peer_ur_ls: record.peer_urls.clone(),
                ..pb::Member::default()
            };
            let list: Vec<pb::Member> = self.membership.latest().iter().map(member).collect();
            self.set_up_machines(now, &list, MILLI);
        }
    }

    /// Why the feature level is not yet the highest that all members support, if it is not.
    pub(super) fn unfinished_level_raise(&self) -> Option<String> {
        let process = self.machines[self.leader()?].process.as_ref()?;
        let config = &process.replica().raft().status().config;
        // A member without a machine has not advertised a level.
        let builds =
            config.members().map(|(id, _)| self.machine_of(id).map(|machine| self.machines[machine].supported_level));
        let supported = builds.collect::<Option<Vec<_>>>()?.into_iter().min()?;
        let level = process.published().view.feature_level();
        (level != supported).then(|| format!("the feature level is {level}, and all members support {supported}"))
    }

    /// How the Raft configuration still differs from the member records, if it does.
    pub(super) fn unfinished_membership_change(&self) -> Option<String> {
        self.setup.churn?;
        let leader = self.leader()?;
        let config = &self.machines[leader].process.as_ref()?.replica().raft().status().config;
        let records = self.membership.latest();
        let runs = |id: &NodeId| self.machine_of(*id).is_some();
        let voters = records.values().filter(|member| !member.is_learner && runs(&member.id)).map(|member| member.id);
        let is_reached = config.outgoing.is_empty()
            && voters.clone().all(|id| config.voters.contains_key(&id))
            && config.voters.keys().all(|id| records.get(id).is_some_and(|member| !member.is_learner));
        if !is_reached {
            return Some(format!("the leader has {config}, the records have {:?}", records.values()));
        }
        // Learners must have almost everything that was committed by now, and be admitted.
        let commit = self.machines[leader].process.as_ref()?.status().commit;
        let behind = records.values().filter_map(|member| self.machine_of(member.id)).find(|machine| {
            let process = self.machines[*machine].process.as_ref();
            let is_normal = |process: &Process| process.status().recovery_state == RecoveryState::Normal;
            process.is_none_or(|process| process.published().applied.0 + 100 < commit.0 || !is_normal(process))
        });
        if let Some(machine) = behind {
            return Some(format!("the member on machine {machine} is not admitted, or behind commit index {commit}"));
        }
        // A removed member must have learned of its removal, if it knows any remaining member.
        let unaware = self.members().into_iter().find(|machine| {
            let id = self.machines[*machine].id.expect("a member runs there");
            let process = self.machines[*machine].process.as_ref();
            let known =
                process.map(|process| process.replica().raft().status().config.voters.clone()).unwrap_or_default();
            self.membership.is_removed(id) && known.keys().any(|other| records.contains_key(other))
        });
        unaware.map(|machine| format!("the member on machine {machine} was removed and still runs"))
    }
}
