//! Administrators list, add, promote, update and remove members, and check the answers.
//!
//! They remove a member only if [`crate::oracles::quorum_budget`] allows it. After the faults, they only finish the
//! promotion of a learner.

use std::ops::Range;

use quorate_api::etcdserverpb as pb;
use quorate_core::error::Error;
use quorate_core::{LogIndex, NodeId};
use quorate_member::status::Status;

use self::planned::PlannedChanges;
use super::Actor;
use super::provisioning::set_up_machines;
use crate::devices::time::{Nanos, SECOND};
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::env::member::CallId;
use crate::env::timeline::TimelineEvent;
use crate::oracles::audit::check_member_change;
use crate::oracles::membership::MemberReply;
use crate::oracles::quorum_budget::may_remove;
use crate::oracles::{Oracle, Oracles, Verdict};
use crate::plan::addresses::peer_url;
use crate::plan::call::{Answer, CallError};
use crate::plan::schedule::Fault;
use crate::plan::swarm::Stream;
use crate::plan::wire;
use crate::plan::workload::Token;
use crate::plan::workload::members::{Admin, Pending, Task, encode};

mod planned;

/// The administrators of a run in which the membership changes.
pub(crate) struct Admins {
    links: Range<usize>,
    admins: Vec<Admin>,
    /// The identity in each administrator's latest request, and the last committed entry when that was sent.
    authors: Vec<(Option<Token>, LogIndex)>,
    /// The changes of a scenario. If it has some, the last administrator makes them, and nothing else.
    planned: PlannedChanges,
    /// The learner that [`Fault::KeepLearner`] keeps.
    kept: Option<NodeId>,
}

impl Actor for Admins {
    fn links(&self) -> Range<usize> {
        self.links.clone()
    }

    fn reseed(&mut self, sample: u64) {
        self.admins.iter_mut().for_each(|admin| admin.reseed(sample));
    }

    fn schedule(&mut self, env: &mut Env) {
        for (number, admin) in self.admins.iter_mut().enumerate().take(env.setup.admins()) {
            let pause = env.setup.churn.map_or(SECOND, |churn| SECOND.min(2 * churn.pause));
            let at = env.setup.clients_from + admin.think_time(pause);
            let link = env.admin_links.start + number;
            env.events.push(at, queue::client(link, 2), Event::ClientStep { link, timer: 0 });
        }
    }

    fn step(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos, link: usize, _: u64) {
        let number = link - env.admin_links.start;
        let members = env.members();
        let free: Vec<usize> = (0..env.machines.len()).filter(|machine| env.machines[*machine].id.is_none()).collect();
        let lacks_learner = self.keep_learner(env, oracles, now);
        let known = self.admins[number].known.iter().map(|member| NodeId(member.id));
        let removable: Vec<NodeId> =
            known.filter(|id| Some(*id) != self.kept && may_remove(env, &oracles.membership, *id)).collect();
        let leads = env.leader().and_then(|leader| env.machines[leader].process.as_ref());
        let alarmed =
            leads.is_some_and(|process| process.published().view.alarms().any(|alarm| alarm.excluded().is_some()));
        let admin = &mut self.admins[number];
        if admin.chance(1, 10) {
            admin.switch_member(&members);
        }
        let task = match free.first() {
            _ if follows_plan(env, number) => self.planned.next(env, oracles, now, admin),
            _ if env.stage.is_final() => admin.next_after_faults(),
            // The other requests find a member that was added there without an answer.
            Some(&machine) if lacks_learner && admin.removing.is_none() && admin.chance(3, 4) => {
                Some(Task::Add { machine, learner: true })
            }
            _ => Some(admin.next(&free, &removable, self.kept, alarmed)),
        };
        env.requested_removals[number] = admin.removing;
        let Some(task) = task else { return };
        if let Task::Promote(id) = task {
            let commit = committed_by_all(env);
            oracles.membership.observe_promotion_request(id, commit);
        }
        let (rpc, bytes) = encode(&task);

        let admin = &mut self.admins[number];
        let text = if env.trace.has_log() { format!("asks {} {task:?}", admin.caller.member) } else { String::new() };
        env.trace.event(now, Kind::Client, link, rpc as u64, &bytes, || text);
        let asked = format!("{task:?}");
        let floor = oracles.membership.floor();
        let call = CallId { client: link, call: admin.caller.start(|_| Pending { task, floor }) };
        let member = admin.caller.member;
        let timeout = if follows_plan(env, number) { planned::TIMEOUT } else { admin.request_timeout() };
        env.recorder.note(now, || TimelineEvent::RequestSent { client: link, call: call.call, member, text: asked });
        let token = env.identity(now, link);
        self.authors[number] = (token.clone(), oracles.consensus.last_committed());
        env.send_call(now, member, call, (rpc, bytes), token, timeout);
    }

    fn request_ended(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        call: CallId,
        answer: Option<Answer>,
    ) -> Verdict {
        let CallId { client: link, call } = call;
        let number = link - env.admin_links.start;
        let Some(pending) = self.admins[number].caller.finish(call) else { return Ok(()) };
        let Pending { ref task, floor } = pending;

        env.trace.event(now, Kind::Client, link, call, &[], || format!("{task:?} ended with {answer:?}"));
        env.recorder.note_end(now, CallId { client: link, call }, answer.as_ref());
        self.check_permission(oracles, number, task, answer.as_ref())?;
        match answer {
            Some(Ok(bytes)) => self.admin_learns(env, oracles, now, number, &pending, bytes)?,
            Some(Err(CallError::Status(status))) => self.check_refusal(env, oracles, number, task, floor, &status)?,
            Some(Err(CallError::Refused)) => {}
            Some(Err(CallError::Broken)) | None => {
                self.admins[number].may_still_remove |= matches!(task, Task::Remove(_))
            }
        }
        if follows_plan(env, number) {
            // An administrator that knows of a learner would promote it after the faults.
            self.admins[number].known.clear();
            planned::wake(env, now + planned::PAUSE, link);
            return Ok(());
        }
        let members = env.members();
        let pause = env.setup.churn.map_or(SECOND, |churn| churn.pause);
        let admin = &mut self.admins[number];
        if admin.chance(1, 3) {
            admin.switch_member(&members);
        }
        let at = env.setup.next_change_at(now + admin.think_time(pause));
        env.events.push(at, queue::client(link, 2), Event::ClientStep { link, timer: 0 });
        env.requested_removals[number] = self.admins[number].removing;
        Ok(())
    }

    fn is_idle(&self) -> bool {
        self.admins.iter().all(|admin| admin.caller.pending.is_none() && admin.last_learner().is_none())
    }
}

impl Admins {
    pub(super) fn new(env: &mut Env) -> Self {
        let has_plan = env.setup.all_faults().any(|fault| fault.changes_membership());
        let links = env.add_client_links(env.setup.admins() + usize::from(has_plan));
        (env.admin_links, env.requested_removals) = (links.clone(), vec![None; links.len()]);
        let admin = |n| Admin::new(env.setup.stream(Stream::Churn, n + 1), n % env.setup.members);
        let (admins, authors) = ((0..links.len()).map(admin).collect(), vec![(None, LogIndex(0)); links.len()]);
        Self { links, admins, authors, kept: None, planned: PlannedChanges::default() }
    }

    /// Begins the change of the membership in a scenario's `line`, once the earlier changes are over.
    pub(crate) fn plan_change(&mut self, env: &mut Env, now: Nanos, line: usize, fault: Fault) {
        self.planned.add(env, now, self.links.end - 1, line, fault);
    }

    /// Whether a change that was planned for `line` has not taken effect.
    pub(crate) fn lacks_change(&self, line: usize) -> bool {
        self.planned.lacks(line)
    }

    /// Updates the learner that is kept. Returns whether one should be kept, but the cluster has none.
    fn keep_learner(&mut self, env: &Env, oracles: &Oracles, now: Nanos) -> bool {
        let is_wanted = now < env.learner_stays_until;
        let learners = oracles.membership.latest().values().filter(|member| is_wanted && member.is_learner);
        self.kept = learners.map(|member| member.id).max_by_key(|id| Some(*id) == self.kept);
        is_wanted && self.kept.is_none()
    }

    /// Checks that a change succeeds for the root role, and for no other.
    fn check_permission(&self, oracles: &Oracles, number: usize, task: &Task, answer: Option<&Answer>) -> Verdict {
        let Some(reference) = oracles.reference.as_ref().filter(|_| !matches!(task, Task::List(_))) else {
            return Ok(());
        };
        let is_allowed = match answer {
            Some(Ok(_)) => true,
            Some(Err(CallError::Status(status))) if *status == Error::PermissionDenied.into() => false,
            _ => return Ok(()),
        };
        let (token, since) = &self.authors[number];
        check_member_change(reference, (token.as_ref(), *since), is_allowed)
    }

    /// Checks a successful answer, sets up machines for new members, and updates the administrator's member list.
    fn admin_learns(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        number: usize,
        &Pending { ref task, floor }: &Pending,
        bytes: bytes::Bytes,
    ) -> Verdict {
        let mismatch =
            |list: &[pb::Member]| Err(Oracle::Membership.violation(format!("the answer to {task:?} was {list:?}")));
        let member = |list: &[pb::Member], id: NodeId| list.iter().find(|member| member.id == id.0).cloned();
        let list = match task {
            Task::List(linearizable) => {
                let list = wire::message::<pb::MemberListResponse>(bytes).members;
                oracles.membership.check_reply(&MemberReply::List(&list, *linearizable), floor)?;
                env.totals.member_lists += 1;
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
                env.totals.members_added += 1;
                reply.members
            }
            Task::Promote(id) => {
                let list = wire::message::<pb::MemberPromoteResponse>(bytes).members;
                if member(&list, *id).is_none_or(|member| member.is_learner) {
                    return mismatch(&list);
                }
                env.totals.learners_promoted += 1;
                list
            }
            Task::Update { id, url } => {
                let list = wire::message::<pb::MemberUpdateResponse>(bytes).members;
                if member(&list, *id).is_none_or(|member| member.peer_ur_ls != [url.clone()]) {
                    return mismatch(&list);
                }
                env.totals.members_updated += 1;
                list
            }
            Task::Remove(id) => {
                let list = wire::message::<pb::MemberRemoveResponse>(bytes).members;
                if member(&list, *id).is_some() {
                    return mismatch(&list);
                }
                env.totals.members_removed += 1;
                // Consensus no longer needs the member, so in half of the cases its machine is switched off. Otherwise
                // the member learns of its removal from its peers.
                if self.admins[number].chance(1, 2)
                    && let Some(machine) = env.machine_of(*id)
                {
                    env.retire(now, machine, *id);
                }
                list
            }
        };
        if !matches!(task, Task::List(_)) {
            oracles.membership.check_reply(&MemberReply::Changed(&list), floor)?;
        }
        // A learner that is to grow old must start early.
        let is_urgent = now < env.learner_stays_until && self.kept.is_none();
        let delay = if follows_plan(env, number) {
            planned::START_DELAY
        } else {
            self.admins[number].delay() / if is_urgent { 10 } else { 1 }
        };
        set_up_machines(env, oracles, now, &list, delay);
        let admin = &mut self.admins[number];
        if admin.removing.is_some_and(|id| list.iter().all(|member| member.id != id.0)) {
            admin.removing = None;
        }
        admin.known = list;
        Ok(())
    }

    /// Checks that the reason for a refusal is true, and updates the administrator's pending removal.
    fn check_refusal(
        &mut self,
        env: &mut Env,
        oracles: &Oracles,
        number: usize,
        task: &Task,
        floor: usize,
        status: &Status,
    ) -> Verdict {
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
        let (membership, removed) = (&oracles.membership, |id: NodeId| oracles.membership.is_removed(id));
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
            let text =
                format!("{task:?} was refused with {text:?}, which is true of no membership since version {floor}");
            return Err(Oracle::Membership.violation(text));
        }
        env.totals.member_changes_refused += u64::from(is_definite);
        let admin = &mut self.admins[number];
        if matches!(task, Task::Remove(_)) {
            admin.may_still_remove |= !is_definite;
            if is_gone || !admin.may_still_remove {
                admin.removing = None;
            }
        }
        Ok(())
    }
}

/// Whether the administrator with this number makes the changes of a scenario, instead of random ones.
fn follows_plan(env: &Env, number: usize) -> bool {
    number == env.setup.admins()
}

/// Returns the commit index that every running voter has reached.
fn committed_by_all(env: &Env) -> LogIndex {
    let running = env.machines.iter().filter_map(|machine| machine.id.zip(machine.process.as_ref()));
    let voters = running.filter(|(id, process)| process.status().config.voters.contains_key(id));
    voters.map(|(_, process)| process.status().commit).min().unwrap_or_default()
}
