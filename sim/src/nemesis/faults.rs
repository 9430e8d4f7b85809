//! Applies the faults that need no state of their own, and heals the cluster.

use quorate_core::FeatureLevel;

use super::effects::observe_fault;
use super::operator::{edit_flags, force_new_cluster};
use super::state_damage::{diverge, lose_state, rot_state};
use super::storage::{draw_quota, fail_disk, impair_storage, lose_object};
use super::upgrades::install;
use crate::devices::network::{LinkSelector, Quality};
use crate::devices::time::{MILLI, Nanos};
use crate::env::Env;
use crate::env::disturbances::Disturbed;
use crate::env::event::{Event, FaultEnd, queue};
use crate::env::machine::CrashKind;
use crate::env::member::sizes::Memory;
use crate::oracles::Oracles;
use crate::oracles::quorum_budget::{may_lose_disk, may_start_over};
use crate::plan::schedule::Fault;

/// A black hole passes heartbeats and votes, but few entries.
const PACKET_BYTES_MAX: usize = 80;

/// A member is down for this long while its limits are changed.
const RESTART_TIME: Nanos = 50 * MILLI;

/// The maximum product of the factors of the slowdowns that apply at the same time. A further slowdown is skipped.
const SLOWDOWN_MAX: u64 = 1_000_000_000;

/// Applies a fault to the machines or the network. Returns false if it is skipped, because the cluster could not survive
/// it, or because it finds nothing to act on.
pub(crate) fn apply_fault(env: &mut Env, oracles: &mut Oracles, now: Nanos, fault: Fault) -> bool {
    if env.is_healed {
        return false;
    }
    observe_fault(env, now, fault);
    feign_death(env, now, fault);
    let is_applied = act(env, oracles, now, fault);
    if let Some(disturbed) = disturbed_by(fault).filter(|_| is_applied) {
        env.disturbances.record(now, disturbed, now + fault.span());
    }
    is_applied
}

/// Schedules `fault`, and records it for the shrinker.
pub(super) fn strike_later(env: &mut Env, at: Nanos, fault: Fault) {
    env.recorder.record_fault(at, fault);
    env.events.push(at, queue::NEMESIS, Event::LaterFault(fault));
}

/// Returns what `fault` disturbs for its span. A fault that strikes later records its disturbance then.
fn disturbed_by(fault: Fault) -> Option<Disturbed> {
    match fault {
        Fault::SlowDisk { member, .. }
        | Fault::DiskStall { member, .. }
        | Fault::SlowApply { member, .. }
        | Fault::Memory { member, .. } => Some(Disturbed::Member(member)),
        Fault::Partition { side, .. } => Some(Disturbed::Crossing(side)),
        Fault::BlackHole { member, .. } => Some(Disturbed::Crossing(1 << member)),
        Fault::Uplink { member, .. } => Some(Disturbed::Links(LinkSelector { from: Some(member), to: None })),
        Fault::Cut { from, to, .. } => Some(Disturbed::Links(LinkSelector { from: Some(from), to: Some(to) })),
        Fault::LossyLinks { links, .. } | Fault::Throttle { links, .. } => Some(Disturbed::Links(links)),
        Fault::Transfer { .. } | Fault::DiskFull { .. } | Fault::Divergence { .. } | Fault::StateBitRot { .. } => {
            Some(Disturbed::Leadership)
        }
        // `Env::kill` and `Env::pause` record these.
        Fault::Kill { .. }
        | Fault::Upgrade { .. }
        | Fault::Power { .. }
        | Fault::Wipe { .. }
        | Fault::LogBitRot { .. }
        | Fault::LoseState { .. }
        | Fault::Blackout { .. }
        | Fault::Reconfigure { .. }
        | Fault::Flags { .. }
        | Fault::Force { .. }
        | Fault::Pause { .. } => None,
        Fault::ClockRate { .. }
        | Fault::WallClock { .. }
        | Fault::DiskError { .. }
        | Fault::CrashPoint { .. }
        | Fault::DisruptLeaders { .. }
        | Fault::IsolateLeaders { .. }
        | Fault::DisruptTransitions { .. }
        | Fault::LossyRequests { .. }
        | Fault::StallHandovers { .. }
        | Fault::LagMembers { .. }
        | Fault::Straggler { .. }
        | Fault::Outage { .. }
        | Fault::Bucket { .. }
        | Fault::LoseObject { .. }
        | Fault::RestartProxy { .. }
        | Fault::BreakProxy { .. }
        | Fault::HugeEntries { .. }
        | Fault::SlowCompaction { .. }
        | Fault::Bloat { .. }
        | Fault::AddMember { .. }
        | Fault::PromoteMember { .. }
        | Fault::RemoveMember { .. }
        | Fault::Backup { .. }
        | Fault::Restore { .. }
        | Fault::KeepLearner { .. }
        | Fault::Prioritize { .. } => None,
    }
}

/// Changes the machines or the network. Returns false if the fault is skipped.
fn act(env: &mut Env, oracles: &mut Oracles, now: Nanos, fault: Fault) -> bool {
    let later = |env: &mut Env, span: Nanos, end: FaultEnd| {
        env.events.push(now + span, queue::NEMESIS, Event::EndFault(end));
    };
    match fault {
        Fault::Kill { member, .. }
        | Fault::Power { member, .. }
        | Fault::Wipe { member, .. }
        | Fault::LogBitRot { member, .. }
        | Fault::Transfer { member }
            if env.machines[member].id.is_none() =>
        {
            return false;
        }
        Fault::Pause { member, .. } if env.machines[member].paused || !env.machines[member].is_running() => {
            return false;
        }
        Fault::Transfer { .. } if env.leader().is_none() => return false,
        Fault::Reconfigure { member, .. } | Fault::Bloat { member, .. } if env.machines[member].process.is_none() => {
            return false;
        }
        Fault::SlowDisk { member, factor, .. } if env.machines[member].sync_slowdown * factor > SLOWDOWN_MAX => {
            return false;
        }
        Fault::SlowApply { member, factor, .. } if env.machines[member].apply_slowdown * factor > SLOWDOWN_MAX => {
            return false;
        }
        // The end of such a fault would also end the earlier one.
        Fault::BlackHole { member, .. } if env.network.black_hole(member, 0).is_some() => return false,
        Fault::Memory { member, .. } if env.machines[member].memory != Memory::default() => return false,
        Fault::Uplink { member, .. } if env.network.has_thin_uplink(member) => return false,
        Fault::LagMembers { .. } if env.admin_links.is_empty() => return false,
        Fault::KeepLearner { .. } if env.setup.admins() == 0 => return false,
        Fault::Kill { member, down } => env.kill(now, member, down, CrashKind::Process),
        Fault::Upgrade { member, level, down } => return install(env, oracles, now, member, FeatureLevel(level), down),
        Fault::Power { member, down } => env.kill(now, member, down, CrashKind::Power),
        Fault::Wipe { member, down } if may_lose_disk(env, &oracles.membership, member) => {
            destroy_log(env, oracles, now, member, down, CrashKind::DiskLost)
        }
        Fault::LogBitRot { member, down }
            if may_lose_disk(env, &oracles.membership, member) && may_start_over(env, &oracles.membership, member) =>
        {
            destroy_log(env, oracles, now, member, down, CrashKind::LogBitRot);
        }
        Fault::Wipe { .. } | Fault::LogBitRot { .. } => return false,
        Fault::Divergence { member } => return diverge(env, oracles, member),
        Fault::StateBitRot { member } => return rot_state(env, oracles, now, member),
        Fault::LoseState { member, down } => return lose_state(env, oracles, now, member, down),
        Fault::Blackout { down } => env.blackout(now, down),
        Fault::Pause { member, span } => env.pause(now, member, span),
        Fault::Partition { side, span } => {
            env.for_each_crossing_link(side, |network, from, to| network.cut(from, to));
            later(env, span, FaultEnd::Partition(side));
        }
        Fault::Cut { from, to, span } => {
            env.network.cut(from, to);
            later(env, span, FaultEnd::Cut(from, to));
        }
        Fault::LossyLinks { links, loss_ppm, duplicate_ppm, reorder_ppm, reorder_delay_max, span } => {
            let quality = Quality { loss_ppm, duplicate_ppm, reorder_ppm, reorder_delay_max, ..Quality::PERFECT };
            let number = env.network.degrade(links, quality);
            later(env, span, FaultEnd::Links(number));
        }
        Fault::SlowDisk { member, factor, span } => {
            env.machines[member].sync_slowdown *= factor;
            later(env, span, FaultEnd::SlowDisk(member, factor));
        }
        Fault::DiskStall { member, span } => {
            let until = &mut env.machines[member].syncs_stalled_until;
            *until = (*until).max(now + span);
        }
        Fault::SlowApply { member, factor, span } => {
            env.machines[member].apply_slowdown *= factor;
            later(env, span, FaultEnd::SlowApply(member, factor));
        }
        Fault::DiskError { member, operation } => fail_disk(env, now, member, operation),
        Fault::DiskFull { member, room, span } => {
            draw_quota(env, now, member);
            let machine = &mut env.machines[member];
            // Segments are preallocated, so any other full disk is noticed only when a new segment begins.
            machine.disk.set_copy_on_write(room == 0);
            machine.disk.set_room(Some(room));
            machine.backends.set_room(Some(room));
            machine.disk_full_until = machine.disk_full_until.max(now + span);
            later(env, span, FaultEnd::Full(member));
        }
        Fault::CrashPoint { member, changes, power, down } => {
            let machine = &mut env.machines[member];
            machine.disk.set_crash_point(changes);
            machine.planned_crash = Some((if power { CrashKind::Power } else { CrashKind::Process }, down));
        }
        Fault::Throttle { links, bandwidth, queue, span } => {
            let number = env.network.degrade(links, Quality { bandwidth, queue, ..Quality::PERFECT });
            later(env, span, FaultEnd::Links(number));
        }
        Fault::ClockRate { member, ppm } => {
            env.machines[member].clock.set_rate(now, ppm);
            env.reschedule_turns(now, member);
        }
        Fault::WallClock { member, by } => env.machines[member].wall.jump(by),
        Fault::Bucket { condition, span } => impair_storage(env, oracles, condition, now + span),
        Fault::LoseObject { position } => return lose_object(env, oracles, position),
        // The proxy is a client, so `World` passes its faults on.
        Fault::RestartProxy { .. } | Fault::BreakProxy { .. } => {}
        // `World` passes these on to an administrator.
        Fault::AddMember { .. } | Fault::PromoteMember { .. } | Fault::RemoveMember { .. } => {}
        Fault::Backup { member } => return oracles.may_save_backup(env, member),
        // `World` passes it on to the operator, who needs an earlier backup or a new one.
        Fault::Restore { .. } => return oracles.has_backup || oracles.backup_source(env).is_some(),
        Fault::HugeEntries { span } => env.huge_entries_until = now + span,
        Fault::SlowCompaction { span } => env.compactions_wait_until = now + span,
        Fault::KeepLearner { span } => env.learner_stays_until = env.learner_stays_until.max(now + span),
        Fault::Bloat { member, room } => env.machines[member].backends.bloat(room),
        Fault::BlackHole { member, span } => {
            (0..env.machines.len()).for_each(|to| env.network.set_black_hole(member, to, Some(PACKET_BYTES_MAX)));
            later(env, span, FaultEnd::BlackHole(member));
        }
        Fault::Reconfigure { member, variant } => {
            env.machines[member].limits_variant = Some(variant);
            env.kill(now, member, RESTART_TIME, CrashKind::Process);
        }
        Fault::Flags { member, edit, down } => return edit_flags(env, oracles, now, member, edit, down),
        Fault::Force { down } => return force_new_cluster(env, oracles, now, down),
        Fault::Memory { member, mebibytes, span } => {
            env.set_memory(now, member, Memory { bytes: Some(mebibytes << 20), index_bytes: None });
            later(env, span, FaultEnd::Memory(member));
        }
        Fault::Uplink { member, bandwidth, span } => {
            env.network.limit_uplink(member, Some(bandwidth));
            later(env, span, FaultEnd::Uplink(member));
        }
        Fault::Prioritize { member, priority } => {
            env.machines[member].priority = priority;
            // A member that is stopping has given up its priority.
            if env.machines[member].connections.stop.is_none() {
                env.with_process(now, member, |process| process.set_leader_priority(priority));
            }
        }
        // These faults have state of their own, so `Nemesis::apply` starts them.
        Fault::DisruptLeaders { .. }
        | Fault::IsolateLeaders { .. }
        | Fault::DisruptTransitions { .. }
        | Fault::LossyRequests { .. }
        | Fault::StallHandovers { .. }
        | Fault::LagMembers { .. }
        | Fault::Straggler { .. }
        | Fault::Outage { .. } => {}
        Fault::Transfer { member } => {
            if let Some(leader) = env.leader()
                && let Some(to) = env.machines[member].id
                && let Some(process) = &mut env.machines[leader].process
            {
                if member == leader {
                    process.step_down();
                } else {
                    process.transfer(to);
                }
                env.schedule_turns(now, leader);
            }
        }
    }
    true
}

/// Makes the leader look dead to the members that `fault` separates from it. A cut of one of its links deceives all members,
/// so a successor may be elected while the leader still has a quorum.
fn feign_death(env: &mut Env, now: Nanos, fault: Fault) {
    let Some(leader) = env.leader().filter(|_| !env.is_embedded && !env.setup.is_realistic()) else { return };
    match fault {
        Fault::Partition { side, span } => {
            env.restart_sidecar(now, leader, span, |member| (side >> member) & 1 != (side >> leader) & 1);
        }
        Fault::Pause { member, span } if member == leader => env.restart_sidecar(now, leader, span, |_| true),
        Fault::Cut { from, span, .. } if from == leader => env.report_false_death(now, leader, span),
        _ => {}
    }
}

/// Kills the member's process, and wipes its disk or corrupts its log.
pub(crate) fn destroy_log(
    env: &mut Env,
    oracles: &mut Oracles,
    now: Nanos,
    member: usize,
    down: Nanos,
    crash: CrashKind,
) {
    env.kill(now, member, down, crash);
    if let Some(id) = env.machines[member].id {
        oracles.membership.observe_lost_disk(id);
    }
}

/// Ends every fault permanently.
pub(crate) fn heal_all(env: &mut Env, now: Nanos) {
    if env.totals.upgrades > 0 && !env.is_healed {
        env.events.push(now, queue::NEMESIS, Event::Finalize { member: 0 });
    }
    env.is_healed = true;
    env.disturbances.heal(now);
    env.situations.observe_healing();
    let quality = Quality { delay_min: 200_000, delay_tail: 100_000, ..Quality::HEALTHY };
    // Resetting the network ends all cuts now, and their scheduled ends are ignored.
    env.network.reset(quality);
    // Machines without a member are healed too, because a member may be assigned to them later.
    for member in 0..env.machines.len() {
        env.cut_stop_short(now, member);
        env.restore_speed(now, member);
        env.resume(now, member);
        env.set_memory(now, member, Memory::default());
        let machine = &mut env.machines[member];
        machine.disk.heal();
        machine.backends.heal();
        machine.planned_crash = None;
        if machine.id.is_some() && machine.process.is_none() {
            let epoch = machine.epoch;
            env.events.push(now, queue::NEMESIS, Event::Start { member, epoch });
        }
    }
}
