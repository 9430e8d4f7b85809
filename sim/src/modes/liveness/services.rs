//! Uses each service through the healthy members, and requires every step to finish in time.

use quorate_api::etcdserverpb as pb;
use quorate_core::entry::Configuration;
use quorate_core::request::{KeyRange, RangeRequest};
use quorate_core::{NodeId, Ttl};
use quorate_jepsen::history::{Op, Response};

use super::bench::{Bench, PROGRESS_TIME_MAX};
use crate::devices::time::{Nanos, SECOND};
use crate::env::member::Process;
use crate::oracles::{Oracle, Verdict};
use crate::plan::script::RequestKind;
use crate::plan::wire;
use crate::plan::workload::members::Task;
use crate::plan::workload::watcher::Notification;

const KEY: &str = "service";
/// The TTL of a lease, which outlasts one call that times out.
const TTL: Ttl = Ttl(10);
/// The pause between two attempts to change the membership.
const CHANGE_PAUSE: Nanos = 2 * SECOND;

/// The checks, which may run in any order.
pub(super) const ALL: [fn(&mut Bench) -> Verdict; 4] = [keys_and_watches, leases, compaction, membership];

fn write(bench: &mut Bench) -> Op {
    Op::Put(bench.put(KEY, 0))
}

fn holds_on_all(bench: &Bench, holds: impl Fn(&Process) -> bool) -> bool {
    bench.served().into_iter().all(|member| holds(bench.process(member)))
}

fn keys_and_watches(bench: &mut Bench) -> Verdict {
    let range = KeyRange::Key(KEY.into());
    let from = bench.perform("a read", |_| Op::Range(RangeRequest::new(range.clone())))?.revision().next();
    let open =
        |member: &usize| (*member, bench.world.open_external_watch(bench.now, *member, range.clone(), Some(from)));
    let watches: Vec<(usize, usize)> = bench.healthy.iter().map(open).collect();
    let written = bench.perform("a write", write)?.revision();
    let mut waiting = watches.clone();
    bench.wait("a watch", |it| {
        for (watch, notification) in it.world.take_notifications() {
            let has_ended = match notification {
                Notification::Events { events, .. } => {
                    events.iter().flat_map(|event| &event.kv).any(|kv| kv.mod_revision == written.0)
                }
                // A member that was cut off from the leader may catch up with a compacted snapshot.
                Notification::Compacted(_) => true,
                Notification::Created { .. } | Notification::Progress(_) => false,
            };
            waiting.retain(|(_, number)| !has_ended || *number != watch);
        }
        waiting.iter().all(|(member, _)| !it.served().contains(member))
    })?;
    watches.into_iter().for_each(|(_, watch)| bench.world.close_external_watch(bench.now, watch));
    Ok(())
}

fn leases(bench: &mut Bench) -> Verdict {
    let Response::LeaseGrant(lease, _) = bench.perform("a lease grant", |_| Op::LeaseGrant { id: None, ttl: TTL })?
    else {
        unreachable!("the reply was decoded as that of a grant");
    };
    let reply = bench.retry("a keep-alive", PROGRESS_TIME_MAX, |it| {
        let member = it.served_member();
        it.call(member, RequestKind::KeepAlive(lease.id))
    })?;
    if wire::message::<pb::LeaseKeepAliveResponse>(reply).ttl != TTL.0 {
        return Err(Oracle::Liveness.suspicion(format!("lease {} has expired before it could be renewed", lease.id)));
    }
    bench.sleep(TTL.0.cast_unsigned() * SECOND)?;
    bench.wait("a lease expiry", |it| holds_on_all(it, |process| process.published().view.lease(lease.id).is_none()))
}

/// Waits for an automatic compaction, because only the leader starts those.
fn compaction(bench: &mut Bench) -> Verdict {
    let written = bench.perform("a write", write)?.revision();
    bench.wait("a compaction", |it| holds_on_all(it, |process| process.published().view.compacted() >= written))
}

/// Adds a learner on the spare machine, promotes it, and removes it.
fn membership(bench: &mut Bench) -> Verdict {
    let machine = bench.world.env.setup.members;
    change(bench, &Task::Add { machine, learner: true }, |config| !config.learners.is_empty())?;
    bench.world.start_added_members(bench.now);
    let id: NodeId = bench.world.env.machines[machine].id.expect("the learner has been given its machine");
    change(bench, &Task::Promote(id), |config| config.voters.contains_key(&id) && config.outgoing.is_empty())?;
    change(bench, &Task::Remove(id), |config| config.members().all(|(member, _)| member != id))
}

/// Repeats a request until the healthy members have committed a configuration that reflects it.
fn change(bench: &mut Bench, task: &Task, is_done: impl Fn(&Configuration) -> bool) -> Verdict {
    let has_changed =
        |process: &Process| process.replica().raft().is_config_settled() && is_done(&process.status().config);
    bench.retry(&format!("{task:?}"), PROGRESS_TIME_MAX, |it| {
        let member = it.served_member();
        it.world.send_membership_change(it.now, member, task);
        it.sleep(CHANGE_PAUSE)?;
        Ok(holds_on_all(it, has_changed).then_some(()))
    })
}
