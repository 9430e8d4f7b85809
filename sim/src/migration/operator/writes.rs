//! The operator's writes. They bypass the clients' links, because the drills time them to fractions of a millisecond.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::auth::Author;
use quorate_core::command::Command;
use quorate_core::error::Error;
use quorate_core::operation::OperationResult;
use quorate_core::replica::io::{Request, Response};
use quorate_core::request::{Alarm, AlarmKind, PutRequest};
use quorate_core::{NodeId, RequestId};
use quorate_jepsen::history::{self, History, Op, OpId};

use crate::devices::time::Nanos;
use crate::env::member::following::Following;
use crate::migration::guest::{Input, root};
use crate::migration::scene::Scene;
use crate::plan::draw::one_of;
use crate::plan::migration::place;

/// The history's client ID for the first put. Puts overlap, so each has its own.
const FIRST_CLIENT: u64 = 1 << 32;

/// The operator's puts, which are numbered.
#[derive(Default)]
pub(crate) struct Puts {
    sent: u64,
    /// The puts that a Quorate member has not answered yet.
    pending: BTreeMap<(NodeId, RequestId), (u64, OpId)>,
    committed: BTreeSet<u64>,
}

impl Puts {
    /// Returns whether a Quorate member has answered that the put was committed.
    pub(super) fn has_succeeded(&self, put: u64) -> bool {
        self.committed.contains(&put)
    }

    /// Records the new answers of member `id`.
    pub(crate) fn collect_answers(&mut self, now: Nanos, id: NodeId, following: &mut Following, history: &mut History) {
        following.asked.retain(|request, answer| {
            let Some(answer) = answer.take() else { return true };
            let (put, op) = self.pending.remove(&(id, *request)).expect("a put is answered once");
            // With these errors, the entry was committed after a change of users or roles.
            if matches!(answer, Ok(_) | Err(Error::AuthOldRevision | Error::UserEmpty)) {
                self.committed.insert(put);
            }
            let response = answer.map(|response| match response {
                Response::Outcome(OperationResult::V3(it)) => history::Response::of(it).expect("a put has a response"),
                other => panic!("{id:?} answers a put with {other:?}"),
            });
            history.answer(op, now, response);
            false
        });
    }
}

impl Scene<'_> {
    /// Sends a put to member `to`, and returns its number.
    pub(super) fn call_put(&mut self, to: NodeId, key: &'static str) -> u64 {
        self.operator.puts.sent += 1;
        let (now, number) = (self.now(), self.operator.puts.sent);
        let put = PutRequest::new(key, format!("operator.{number}").into_bytes());
        let op = self.oracles.history.recorded.invoke(FIRST_CLIENT + number, now, Op::Put(put.clone()));
        if let Some(request) = self.write(to, Command::Put(put))
            && let Some(following) = self.env.machines[place(to)].process.as_mut().and_then(|it| it.following.as_mut())
        {
            following.asked.insert(request, None);
            self.operator.puts.pending.insert((to, request), (number, op));
        } else {
            self.oracles.history.recorded.unknown(op);
        }
        number
    }

    /// Sends a command as root. Returns the ID of the request if `to` runs Quorate.
    pub(super) fn write(&mut self, to: NodeId, command: Command) -> Option<RequestId> {
        let author = root(&self.member(to).process()?.published().view);
        if self.member(to).runs_etcd() {
            self.input(to, Input::Write(author, command));
            return None;
        }
        self.submit(to, author, command)
    }

    /// Sometimes lets a member that follows etcd raise the alarm for its quota, which must not reach etcd.
    pub(super) fn exceed_quota(&mut self) {
        if self.checks.log.is_led_by_quorate() || !self.operator.rng.chance(1, 4) {
            return;
        }
        let followers = self.running(|id, it| it.following().is_some() && !self.env.machines[place(id)].paused);
        if !followers.is_empty() {
            let member = one_of(&mut self.operator.rng, &followers);
            self.submit(member, Author::Member, Command::RaiseAlarm(Alarm { kind: AlarmKind::NoSpace, member }));
        }
    }

    fn submit(&mut self, to: NodeId, author: Author, command: Command) -> Option<RequestId> {
        let request = self.env.machines[place(to)].process.as_mut()?.submit(Request::CommandBy(author, command.into()));
        self.env.schedule_turns(self.now(), place(to));
        Some(request)
    }
}
