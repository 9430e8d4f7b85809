//! Runs the Lock and Election services against a model of their queue, while clients leave and history is compacted.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_api::v3electionpb::{CampaignRequest, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest};
use quorate_api::v3lockpb::{LockRequest, UnlockRequest};
use quorate_api::{etcdserverpb as pb, mvccpb};
use quorate_core::Revision;
use quorate_core::error::Error;
use quorate_core::rng::Rng;
use quorate_member::concurrency::{Campaign, Event, Lock, Observe, Recipe, Request, Step};
use quorate_member::status::{Code, Status};
use quorate_member::wire::{request, response};

use crate::components::standalone::Standalone;
use crate::components::{Outcome, succeeds};
use crate::plan::draw::one_of;

const NAME: Bytes = Bytes::from_static(b"q");
/// The clients' leases, each with its key in the queue.
const LEASES: [(i64, &str); 3] = [(1, "q/1"), (31, "q/1f"), (-3, "q/-3")];

pub(super) fn exercise(mut member: Standalone, rng: &mut Rng) -> Outcome {
    for (id, _) in LEASES {
        succeeds("a grant", member.call(pb::LeaseGrantRequest { id, ttl: 60 }))?;
    }
    for (error, code) in [
        (Error::Stopped.into(), Code::Unavailable),
        (Error::NoLeader.into(), Code::Unknown),
        (Status::new(Code::OutOfRange, "an error that etcd does not have"), Code::OutOfRange),
    ] {
        let status = Observe::default().advance(Err(error)).err();
        same!("the code of an inner call's error", status.map(|it| it.code), Some(code));
    }
    contend(&mut member, rng, true, |lease, _| Lock::from(LockRequest { name: NAME, lease }))?;
    contend(&mut member, rng, false, |lease, value| Campaign::from(CampaignRequest { name: NAME, lease, value }))
}

/// A call must wait exactly while an older key exists, and must remove its key unless it succeeds.
fn contend<R: Recipe>(member: &mut Standalone, rng: &mut Rng, is_lock: bool, new: fn(i64, Bytes) -> R) -> Outcome {
    let (mut queue, mut calls) = (Vec::<mvccpb::KeyValue>::new(), Vec::new());
    let call = Running::new(Observe::from(LeaderRequest { name: NAME }));
    let mut observer = Observer { call, unseen: VecDeque::new(), may_skip: true };
    for _ in 0..60 {
        let (before, next) = (queue.first().cloned(), member.store.view().revision().0 + 1);
        let value = Bytes::from(if is_lock { "" } else { one_of(rng, &["a", "b"]) });
        let change = |kv: &mut mvccpb::KeyValue| {
            (kv.value, kv.mod_revision, kv.version) = (value.clone(), next, kv.version + 1);
        };
        let mut resumed = None;
        match rng.below(10) {
            0..3 => {
                let (asked, key) = if rng.chance(1, 6) { (0, "") } else { one_of(rng, &LEASES) };
                let lease = if asked == 0 { unused_lease(member) } else { asked };
                let key = if asked == 0 { format!("q/{lease:x}").into() } else { Bytes::from(key) };
                let at = queue.iter().position(|kv| kv.key == key).unwrap_or(queue.len());
                if at == queue.len() {
                    queue.push(mvccpb::KeyValue { key, lease, create_revision: next, ..Default::default() });
                }
                if queue[at].version == 0 || queue[at].value != value {
                    queue[at].lease = lease;
                    change(&mut queue[at]);
                }
                let call = Running::new(new(asked, value.clone()));
                same!("the cleanup of a call without a key", call.recipe.cleanup(), None);
                resumed = Some((call, queue[at].create_revision));
            }
            3..6 if !calls.is_empty() => resumed = Some(calls.swap_remove(rng.below(calls.len() as u64) as usize)),
            6..9 if !queue.is_empty() => {
                let (at, is_stale) = (rng.below(queue.len().min(2) as u64) as usize, rng.chance(1, 5));
                let mvccpb::KeyValue { key, lease, create_revision, .. } = queue[at].clone();
                let rev = create_revision - i64::from(is_stale);
                let leader = Some(LeaderKey { name: NAME, key: key.clone(), rev, lease });
                if is_lock {
                    Running::new(UnlockRequest { key }).run(member);
                    queue.remove(at);
                } else if rng.chance(2, 3) {
                    Running::new(ResignRequest { leader }).run(member);
                    queue.retain(|kv| is_stale || kv.key != key);
                } else {
                    let (asked, granted) = if rng.chance(1, 3) { (0, unused_lease(member)) } else { (lease, lease) };
                    let leader = leader.map(|leader| LeaderKey { lease: asked, ..leader });
                    let result = Running::new(ProclaimRequest { leader, value: value.clone() }).run(member);
                    same!("whether Proclaim fails", result.map(|it| it.is_err()), Some(is_stale));
                    if !is_stale {
                        queue[at].lease = granted;
                        change(&mut queue[at]);
                    }
                }
            }
            9 => {
                observer.may_skip |= member.call(pb::CompactionRequest { revision: next - 1, physical: false }).is_ok()
            }
            _ => {}
        }
        if let Some((mut call, created)) = resumed {
            let (result, has_key) =
                (call.run(member).map(|it| it.is_ok()), queue.iter().any(|kv| kv.create_revision == created));
            // After a compaction, a call notices the loss of its key before its turn.
            let waits = queue.iter().any(|kv| kv.create_revision < created) && (has_key || result.is_none());
            let wins = !waits && has_key;
            same!("whether a contender succeeds", result, (!waits).then_some(wins));
            let cleanup = call.recipe.cleanup();
            same!("whether a key outlives its call", cleanup.is_none(), wins);
            if waits && rng.chance(5, 6) {
                calls.push((call, created));
            } else if let Some(cleanup) = cleanup {
                succeeds("a cleanup", member.call(cleanup))?;
                queue.retain(|kv| kv.create_revision != created);
            }
        }
        let leader = Running::new(LeaderRequest { name: NAME }).run(member).and_then(|it| it.ok()?.kv);
        same!("the leader", leader.as_ref(), queue.first());
        observer.unseen.extend(leader.filter(|kv| Some(kv) != before.as_ref()).map(|kv| (next, kv)));
        (0..one_of(rng, &[0, 0, 0, 0, 1, 3])).try_for_each(|_| observer.read(member, !queue.is_empty()))?;
    }
    let delete = pb::DeleteRangeRequest { key: NAME, range_end: "r".into(), prev_kv: true };
    queue.sort_by_key(|kv| kv.key.clone());
    same!("the keys in the queue", succeeds("a delete", member.call(delete))?.prev_kvs, queue);
    Ok(())
}

/// Returns the ID that the member chooses for its next lease.
fn unused_lease(member: &Standalone) -> i64 {
    100 + member.store.view().lease_count().cast_signed()
}

/// A slow client of `Observe`.
struct Observer {
    call: Running<Observe>,
    /// The leaders that the client has yet to receive, each with the revision of its change.
    unseen: VecDeque<(i64, mvccpb::KeyValue)>,
    /// The call is new, or a compaction may have overtaken it.
    may_skip: bool,
}

impl Observer {
    fn read(&mut self, member: &mut Standalone, has_leader: bool) -> Outcome {
        let Some(reply) = succeeds("Observe", self.call.run(member).transpose())? else {
            let (unseen, may_skip) = (std::mem::take(&mut self.unseen), std::mem::take(&mut self.may_skip));
            require!(unseen.is_empty() || may_skip && !has_leader, "Observe withholds a leader");
            return Ok(());
        };
        let (header, kv) = (reply.header.unwrap_or_default(), reply.kv.unwrap_or_default());
        same!("the header of Observe", header, member.with_state(|state| state.header(Revision(header.revision))));
        if !self.may_skip {
            same!("the observed leader", Some((header.revision, kv)), self.unseen.pop_front());
            return Ok(());
        }
        let is_unseen = std::iter::from_fn(|| self.unseen.pop_front()).any(|it| it.0 <= header.revision && it.1 == kv);
        require!(is_unseen, "Observe repeats or invents a leader");
        Ok(())
    }
}

/// A call in progress.
struct Running<R> {
    recipe: R,
    watcher: pb::WatchCreateRequest,
    /// The result of the last step, or `None` while the call waits for its watcher.
    result: Option<Result<Event, Status>>,
}

impl<R: Recipe> Running<R> {
    fn new(recipe: R) -> Self {
        Self { recipe, watcher: Default::default(), result: Some(Ok(Event::Ready)) }
    }

    /// Returns the next reply, or `None` if the call must wait.
    fn run(&mut self, member: &mut Standalone) -> Option<Result<R::Reply, Status>> {
        for _ in 0..200 {
            let result = self.result.take().or_else(|| self.changes(member).map(|it| Ok(Event::Watched(it))))?;
            self.result = Some(Ok(Event::Ready));
            match self.recipe.advance(result) {
                Ok(Step::Call(request)) => self.result = Some(perform(member, request)),
                Ok(Step::Watch(watcher)) => (self.watcher, self.result) = (watcher, None),
                Ok(Step::AwaitChanges) => self.result = None,
                Ok(Step::Authorize) => {}
                Ok(Step::Send(reply) | Step::Reply(reply)) => return Some(Ok(reply)),
                Err(status) => return Some(Err(status)),
            }
        }
        panic!("a call of the Lock or Election service neither waits nor replies")
    }

    fn changes(&mut self, member: &Standalone) -> Option<pb::WatchResponse> {
        let (view, watcher) = (member.store.view(), &mut self.watcher);
        let from = Revision(std::mem::replace(&mut watcher.start_revision, view.revision().0 + 1));
        let Ok((history, _)) = view.history(&member.rows, from, view.revision(), u64::MAX, false) else {
            return Some(pb::WatchResponse { canceled: true, ..Default::default() });
        };
        let keys = request::key_range(watcher.key.clone(), watcher.range_end.clone()).expect("a watcher has a key");
        let events: Vec<_> = (history.into_iter().flat_map(|revision| revision.events))
            .filter(|it| keys.contains(&it.kv.key) && (it.deleted || watcher.filters.is_empty()))
            .map(|it| mvccpb::Event { r#type: it.deleted.into(), kv: Some(response::key_value(it.kv)), prev_kv: None })
            .collect();
        let header = Some(member.with_state(|state| state.header_now()));
        (!events.is_empty()).then(|| pb::WatchResponse { header, events, ..Default::default() })
    }
}

fn perform(member: &mut Standalone, request: Request) -> Result<Event, Status> {
    match request {
        Request::Range(it) => member.call(it).map(Event::Range),
        Request::Delete(it) => member.call(it).map(Event::Deleted),
        Request::Txn(it) => member.call(it).map(Event::Txn),
        Request::Grant(it) => member.call(pb::LeaseGrantRequest { id: unused_lease(member), ..it }).map(Event::Granted),
    }
}
