//! The scenario in which one member's disk has room for the store only in place of its own copy.

use quorate_core::entry::RecoveryState;
use quorate_core::replica::space::{Measurement, Room};
use quorate_member::signals::{Condition, Signals};

use super::bench::{Bench, PROGRESS_TIME_MAX};
use crate::devices::name::Name;
use crate::devices::time::SECOND;
use crate::devices::volume::MIB;
use crate::env::machine::CrashKind;
use crate::env::member::Process;
use crate::oracles::{Oracle, Verdict};
use crate::plan::draw::one_of;

fn measurement(room: Room, store_bytes: u64) -> Measurement {
    Measurement {
        room,
        free_bytes: 420 * MIB - store_bytes,
        needed_bytes: 128 * MIB,
        store_bytes,
        replaceable_bytes: Some(store_bytes),
        ..Measurement::default()
    }
}

fn shows_alarm(process: &Process) -> bool {
    let signals = Signals::of(Condition {
        member: process.identity().member,
        gate: process.gate(),
        follows_etcd: false,
        refuses_puts: false,
        alarms: process.published().view.alarms().collect(),
        is_for_room: &|alarm| process.replica().is_exclusion_for_room(alarm),
    });
    signals.absence.is_none() && !signals.listed_alarms.is_empty()
}

/// A full member has missed the deletes that shrank the store. It must return although some member loses power meanwhile,
/// and no member may look corrupt.
pub(super) fn rebuilt(bench: &mut Bench) -> Verdict {
    let members = bench.healthy.clone();
    let small = bench.served_member();
    let former = bench.process(small).identity().incarnation;
    bench.healthy.retain(|member| *member != small);
    bench.write_pause = Some(SECOND / 5);
    let victim = one_of(&mut bench.rng, &members);
    // The rebuild begins after about 11 s.
    let mut power_cut = Some(bench.now + 10 * SECOND + bench.rng.below(4 * SECOND));
    bench.note(format!(
        "{small} has no room for a second copy, and {victim} loses power",
        small = Name(small),
        victim = Name(victim)
    ));
    let is_well = |process: &Process| {
        process.identity().incarnation != former
            && process.status().recovery_state == RecoveryState::Normal
            && process.gate().is_healthy()
            && process.published().view.alarms().next().is_none()
    };
    bench.retry("the rebuild", 2 * PROGRESS_TIME_MAX, |it| {
        let env = &mut it.world.env;
        if power_cut.take_if(|at| it.now >= *at && env.machines[victim].process.is_some()).is_some() {
            env.kill(it.now, victim, SECOND + it.rng.below(10 * SECOND), CrashKind::Power);
        }
        for member in &members {
            env.with_process(it.now, *member, |process| {
                let is_full = process.identity().incarnation == former;
                let disk =
                    if is_full { measurement(Room::Full, 400 * MIB) } else { measurement(Room::Enough, 100 * MIB) };
                process.report_disk(disk);
            });
        }
        for member in &members {
            if env.machines[*member].process.as_ref().is_some_and(shows_alarm) {
                let text = format!(
                    "{member} serves, but shows an alarm for a rebuild that only makes room",
                    member = Name(*member)
                );
                return Err(Oracle::Liveness.suspicion(text));
            }
        }
        let are_well = members.iter().all(|member| env.machines[*member].process.as_ref().is_some_and(is_well));
        Ok((are_well && power_cut.is_none()).then_some(()))
    })?;
    bench.write_pause = None;
    // A server never stops measuring its disk.
    for _ in 0..10 {
        bench.sleep(SECOND)?;
        let disk = measurement(Room::Enough, 100 * MIB);
        for member in &members {
            bench.world.env.with_process(bench.now, *member, |process| process.report_disk(disk));
        }
    }
    Ok(())
}
