//! The effects of the faults that [need a whole run](Fault::needs_whole_run).

use super::Nemesis;
use super::storage::{impair_storage, lose_object};
use crate::devices::network::LinkSelector;
use crate::devices::time::{MILLI, Nanos};
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::disturbances::Disturbed;
use crate::env::event::{Event, FaultEnd, queue};
use crate::env::machine::CrashKind;
use crate::env::member::sizes::Memory;
use crate::env::timeline::TimelineEvent;
use crate::oracles::{Oracles, Violation};
use crate::plan::schedule::Fault;

/// A black hole passes heartbeats and votes, but few entries.
const PACKET_BYTES_MAX: usize = 80;

/// A member is down for this long while its limits are changed.
const RESTART_TIME: Nanos = 50 * MILLI;

impl Nemesis {
    /// Injects a fault, counts it, and adds it to the timeline. Returns false if it has no effect now.
    pub(crate) fn inject_in_whole_run(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        fault: Fault,
    ) -> Result<bool, Violation> {
        let (duration, mut members, mut until) = (env.setup.duration, 0, now);
        let mut lasts = |span: Nanos| {
            until = duration.min(now + span);
            until
        };
        match fault {
            _ if env.stage.is_final() || now >= duration => return Ok(false),
            Fault::Bucket { condition, span } => {
                oracles.inspect_archive(env)?;
                impair_storage(env, oracles, condition, lasts(span));
            }
            Fault::LoseObject { position } if !lose_object(env, oracles, position) => return Ok(false),
            // The proxy is a client, so the caller passes its faults on.
            Fault::LoseObject { .. } | Fault::BreakProxy { .. } => {}
            Fault::RestartProxy { down } => _ = lasts(down),
            Fault::HugeEntries { span } => env.huge_entries_until = lasts(span),
            Fault::SlowCompaction { span } => env.compactions_wait_until = lasts(span),
            Fault::StallCopy { member, span } => env.machines[member].copy_stalled_until = lasts(span),
            Fault::BlackHole { member, .. } if env.network.black_hole(member, 0).is_some() => {
                return Ok(false);
            }
            Fault::BlackHole { member, span } => {
                (0..env.machines.len()).for_each(|to| env.network.set_black_hole(member, to, Some(PACKET_BYTES_MAX)));
                env.events.push(lasts(span), queue::NEMESIS, Event::EndFault(FaultEnd::BlackHole(member)));
                members = 1 << member;
                env.disturbances.record(now, Disturbed::Crossing(members), until);
            }
            Fault::Reconfigure { member, .. } if env.machines[member].process.is_none() => return Ok(false),
            Fault::Reconfigure { member, variant } => {
                members = 1 << member;
                env.machines[member].limits_variant = Some(variant);
                env.kill(now, member, RESTART_TIME, CrashKind::Process);
            }
            // The end of this fault would also end the earlier one.
            Fault::Memory { member, .. } if env.machines[member].memory != Memory::default() => return Ok(false),
            Fault::Uplink { member, .. } if env.network.has_thin_uplink(member) => return Ok(false),
            Fault::Memory { member, mebibytes, span } => {
                env.set_memory(now, member, Memory { bytes: Some(mebibytes << 20), index_bytes: None });
                env.events.push(lasts(span), queue::NEMESIS, Event::EndFault(FaultEnd::Memory(member)));
                members = 1 << member;
                env.disturbances.record(now, Disturbed::Member(member), until);
            }
            Fault::Uplink { member, bandwidth, span } => {
                env.network.limit_uplink(member, Some(bandwidth));
                env.events.push(lasts(span), queue::NEMESIS, Event::EndFault(FaultEnd::Uplink(member)));
                members = 1 << member;
                env.disturbances.record(now, Disturbed::Links(LinkSelector { from: Some(member), to: None }), until);
            }
            Fault::Prioritize { member, priority } => {
                members = 1 << member;
                env.machines[member].priority = priority;
                // A member that is stopping has given up its priority.
                if env.machines[member].connections.stop.is_none() {
                    env.with_process(now, member, |process| process.set_leader_priority(priority));
                }
            }
            Fault::Outage { place, ailment } => {
                self.stragglers.outage.insert(place, ailment);
                return Ok(false);
            }
            _ => return Ok(self.inject(env, oracles, now, fault)),
        }
        env.totals.faults += 1;
        env.trace.event(now, Kind::Cluster, 0, until, &[], || fault.to_string());
        env.recorder.note(now, || TimelineEvent::Fault { text: fault.to_string(), members, until });
        Ok(true)
    }
}
