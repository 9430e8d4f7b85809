//! Assigns each kind of fault the situations that show its effect on a run.

use crate::devices::network::{Deliveries, Flow};
use crate::devices::time::Nanos;
use crate::env::Env;
use crate::env::situations::Situation;
use crate::plan::schedule::Fault;

/// Notes the immediate effect of a fault that is about to be applied, or expects its later effects.
pub(super) fn observe_fault(env: &mut Env, now: Nanos, fault: Fault) {
    let Env { situations, machines, setup, .. } = env;
    let until = now + fault.span();
    match fault {
        Fault::Kill { member, .. } => situations.note_if(machines[member].is_running(), Situation::Kill),
        Fault::Power { member, .. } => situations.note_if(machines[member].is_running(), Situation::Power),
        Fault::Blackout { .. } => situations.note_if(machines.iter().any(|it| it.is_running()), Situation::Blackout),
        Fault::ClockRate { member, ppm } => {
            let machine = &machines[member];
            situations.note_if(machine.is_running() && machine.clock.ppm() != ppm, Situation::ClockRate);
        }
        Fault::Pause { .. } => situations.expect(Situation::Pause, until),
        Fault::Partition { .. } => situations.expect(Situation::Partition, until),
        Fault::Cut { .. } => situations.expect(Situation::Cut, until),
        Fault::LossyLinks { loss_ppm, duplicate_ppm, reorder_ppm, .. } => {
            let effects = [
                (loss_ppm, Situation::Loss),
                (duplicate_ppm, Situation::Duplication),
                (reorder_ppm, Situation::Reordering),
            ];
            effects.into_iter().filter(|(ppm, _)| *ppm > 0).for_each(|(_, effect)| situations.expect(effect, until));
        }
        Fault::Throttle { .. } => situations.expect(Situation::Throttle, until),
        Fault::SlowDisk { .. } => situations.expect(Situation::SlowDisk, until),
        Fault::DiskStall { .. } => situations.expect(Situation::DiskStall, until),
        Fault::SlowApply { .. } => situations.expect(Situation::SlowApply, until),
        Fault::WallClock { by, .. } => situations.expect(Situation::WallClock, if by == 0 { 0 } else { Nanos::MAX }),
        Fault::Transfer { .. } => situations.expect(Situation::Transfer, now + setup.knobs.election / 2),
        // Nothing else has the effects of these faults, so the code that causes an effect counts or notes it.
        Fault::Upgrade { .. }
        | Fault::Wipe { .. }
        | Fault::LogBitRot { .. }
        | Fault::Divergence { .. }
        | Fault::StateBitRot { .. }
        | Fault::LoseState { .. }
        | Fault::DiskError { .. }
        | Fault::DiskFull { .. }
        | Fault::CrashPoint { .. }
        | Fault::DisruptLeaders { .. }
        | Fault::IsolateLeaders { .. }
        | Fault::DisruptTransitions { .. }
        | Fault::LossyRequests { .. }
        | Fault::StallHandovers { .. }
        | Fault::LagMembers { .. }
        | Fault::KeepLearner { .. }
        | Fault::Straggler { .. }
        | Fault::Bucket { .. }
        | Fault::LoseObject { .. }
        | Fault::RestartProxy { .. }
        | Fault::BreakProxy { .. }
        | Fault::HugeEntries { .. }
        | Fault::BlackHole { .. }
        | Fault::SlowCompaction { .. }
        | Fault::Bloat { .. }
        | Fault::Reconfigure { .. }
        | Fault::Flags { .. }
        | Fault::Force { .. }
        | Fault::Memory { .. }
        | Fault::Uplink { .. }
        | Fault::Prioritize { .. }
        | Fault::Outage { .. }
        | Fault::AddMember { .. }
        | Fault::PromoteMember { .. }
        | Fault::RemoveMember { .. }
        | Fault::Backup { .. }
        | Fault::Restore { .. } => {}
    }
}

/// Notes what the network has done to a frame that was just sent.
pub(super) fn observe_frame(env: &mut Env, now: Nanos, (from, to): (usize, usize), flow: Flow, sent: Deliveries) {
    let Env { situations, network, .. } = env;
    let (is_lost, is_open, is_throttled) =
        (sent.first.is_none(), network.is_open(from, to), network.has_queue(from, to));
    let effects = [
        (is_lost && !is_open && !network.is_open(to, from), Situation::Partition),
        (is_lost && !is_open && network.is_open(to, from), Situation::Cut),
        (is_lost && is_open && !is_throttled, Situation::Loss),
        (sent.second.is_some(), Situation::Duplication),
        (is_open && sent.first.is_some_and(|at| at != network.last_in_order(from, to, flow)), Situation::Reordering),
        (is_throttled && network.busy_until(from, to) > now, Situation::Throttle),
    ];
    effects.into_iter().for_each(|(condition, effect)| situations.note_effect(now, condition, effect));
}
