//! The effects of the simulator's own faults.

use super::Nemesis;
use super::black_hole::Transport;
use super::storage::{impair_storage, lose_object};
use crate::devices::time::Nanos;
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::timeline::TimelineEvent;
use crate::oracles::{Oracles, Violation};
use crate::plan::planned::Planned;
use crate::plan::schedule::file::Span;

/// A black hole passes heartbeats and votes, but few entries.
const PACKET_BYTES_MAX: usize = 80;

impl Nemesis {
    /// Injects a fault, counts it, and adds it to the timeline. Returns false if it has no effect now.
    pub(crate) fn inject_planned(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        fault: Planned,
    ) -> Result<bool, Violation> {
        let (duration, mut members, mut until) = (env.setup.duration, 0, now);
        let mut lasts = |Span(span)| {
            until = duration.min(now + span);
            until
        };
        match fault {
            Planned::Released(fault) => return Ok(self.inject(env, oracles, now, fault)),
            _ if env.stage.is_final() || now >= duration => return Ok(false),
            Planned::Bucket { condition, span } => {
                oracles.inspect_archive(env)?;
                impair_storage(env, oracles, condition, lasts(span));
            }
            Planned::LoseObject { position } if !lose_object(env, oracles, position) => return Ok(false),
            // The proxy is a client, so the caller passes its faults on.
            Planned::LoseObject { .. } | Planned::BreakProxy { .. } => {}
            Planned::RestartProxy { down } => _ = lasts(down),
            Planned::HugeEntries { span } => env.huge_entries_until = lasts(span),
            Planned::SlowCompaction { span } => env.compactions_wait_until = lasts(span),
            Planned::StallCopy { member, span } => env.machines[member].copy_stalled_until = lasts(span),
            Planned::BlackHole { member, .. } if self.transports.iter().any(|(it, _)| it.from == member) => {
                return Ok(false);
            }
            Planned::BlackHole { member, span } => {
                for to in (0..env.machines.len()).filter(|to| *to != member) {
                    self.transports
                        .push((Transport::across_hole(env, (member, to), PACKET_BYTES_MAX, now), lasts(span)));
                }
                (members, env.last_disruption) = (1 << member, now);
                env.links_impaired_until = env.links_impaired_until.max(until);
            }
            Planned::Outage { place, ailment } => {
                self.stragglers.outage.insert(place, ailment);
                return Ok(false);
            }
        }
        env.totals.faults += 1;
        env.harmless_faults += u64::from(!matches!(fault, Planned::HugeEntries { .. } | Planned::BlackHole { .. }));
        env.trace.event(now, Kind::Fault, 0, until, &[], || fault.to_string());
        env.recorder.note(now, || TimelineEvent::Fault { text: fault.to_string(), members, until });
        Ok(true)
    }

    /// Runs the transports across black holes, and measures the indexes that have a limit.
    pub(crate) fn tick(&mut self, env: &mut Env, now: Nanos) {
        self.transports.extract_if(.., |(_, until)| now >= *until).for_each(|(transport, _)| transport.end(env, now));
        self.transports.iter_mut().for_each(|(transport, _)| transport.advance(env, now));
        (0..env.machines.len()).for_each(|member| env.measure_index(now, member));
    }
}
