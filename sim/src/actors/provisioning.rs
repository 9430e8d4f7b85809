//! Sets up machines for members that were added to the cluster.

use quorate_api::etcdserverpb as pb;
use quorate_core::NodeId;
use quorate_core::request::Member;

use crate::devices::time::{MILLI, Nanos};
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::oracles::Oracles;
use crate::plan::addresses::{initial_member_id, machine_of_url};

/// Assigns a machine to each member in `list` that has none, and starts it after `delay`.
pub(crate) fn set_up_machines(env: &mut Env, oracles: &Oracles, now: Nanos, list: &[pb::Member], delay: Nanos) {
    for member in list {
        let id = NodeId(member.id);
        let machine = member.peer_ur_ls.first().and_then(|url| machine_of_url(url));
        let Some(machine) = machine.filter(|machine| *machine < env.machines.len()) else { continue };
        let is_free = env.machines[machine].id.is_none() && env.machine_of(id).is_none();
        let is_initial_member = (0..env.setup.members).any(|initial_member| initial_member_id(initial_member) == id);
        if !is_free || is_initial_member || oracles.membership.is_removed(id) {
            continue;
        }
        // A joining member gets the newest build in the cluster, because an older build might not support the cluster's
        // feature level.
        let newest = env.machines.iter().map(|machine| machine.supported_level).max().unwrap_or_default();
        let state = &mut env.machines[machine];
        state.replace_disk();
        (state.supported_level, state.advertised_level) = (newest, newest);
        (state.id, state.joins) = (Some(id), true);
        state.unit.added_with = Some(list.iter().map(entry).collect());
        state.epoch += 1;
        state.frames_valid_since = state.epoch;
        let epoch = state.epoch;
        env.totals.members_joined += 1;
        env.roster.add(id, machine);
        env.trace.event(now, Kind::Fault, machine, id.0, &[], || format!("joins with the ID {:x}", id.0));
        env.events.push(now + delay, queue::NEMESIS, Event::Start { member: machine, epoch });
    }
}

/// Returns the entry of `--initial-cluster` that `member add` prints for `member`.
fn entry(member: &pb::Member) -> Member {
    let (name, peer_urls) = (member.name.clone(), member.peer_ur_ls.clone());
    Member { id: NodeId(member.id), name, peer_urls, client_urls: Vec::new(), is_learner: member.is_learner }
}

/// Assigns a machine to every member in the records. The final phase needs this because an administrator may have
/// missed the answer to an addition.
pub(crate) fn set_up_recorded_members(env: &mut Env, oracles: &Oracles, now: Nanos) {
    if env.setup.churn.is_some() {
        let member = |(id, record): (&NodeId, &Member)| pb::Member {
            id: id.0,
            name: record.name.clone(),
            peer_ur_ls: record.peer_urls.clone(),
            ..pb::Member::default()
        };
        let list: Vec<pb::Member> = oracles.membership.latest().iter().map(member).collect();
        set_up_machines(env, oracles, now, &list, MILLI);
    }
}
