//! The end of a run: ends all faults and demands progress, then cuts the power of all members and demands everything
//! that was ever acknowledged.

use quorate_core::Revision;
use quorate_core::request::PutRequest;
use quorate_jepsen::history::{Op, OpId};
use quorate_jepsen::watch::Truth;

use super::World;
use super::event::{Event, queue};
use super::leader_rotation::LeaderRotation;
use super::machine::Machine;
use super::operators::ProbePreparation;
use super::script::describe_answer;
use crate::env::member::CallId;
use crate::env::timeline::TimelineEvent;
use crate::oracles::{self as check, Verdict, Violation};
use crate::plan::call::Answer;
use crate::plan::script;
use crate::plan::swarm::{self, Stream};
use crate::plan::wire;
use crate::plan::workload::client::{ClientRequest, read_all};
use crate::plan::workload::watcher::WatchClient;
use crate::time::{MILLI, Nanos, SECOND};
use crate::trace::Kind;

/// After healing, everything must work again within this time.
const RECOVERY_TIME_MAX: Nanos = 30 * SECOND;
/// The operations that clients send in a minute at least. If faults prevented that, clients catch up afterwards.
const OPERATIONS_PER_MINUTE_MIN: u64 = 5_000;

/// The steps of the end of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    /// Faults and clients are still active.
    #[default]
    Before,
    /// A majority is healed, and must make progress without the others: a write and a read on each of its members.
    MajorityHealed { step: usize },
    /// In some runs clients pause when the faults have ended. So nobody writes, and each member must answer a read at once:
    /// see `idle_reads.rs`.
    Quiet,
    /// Faults have ended. Clients go on until this time, or until they have sent enough operations.
    Recovering { until: Nanos },
    /// Clients wait for their last answers.
    Draining,
    /// Authentication is turned off, and space is freed.
    Preparing,
    /// In half of the runs: all leases expire. In the others the power cut finds some.
    Expiring,
    /// A write and a read on every member, before the power cut and after it.
    Probing { after_power_cut: bool, step: usize },
    /// In half of the runs, between two rounds of probes: see `drills.rs`.
    Drills,
    /// Nobody writes. Members restart, and must answer a read at once: see `idle_restarts.rs`.
    Idle,
    /// Watchers catch up until this time, and longer if they have received more than `changes_seen` changes by then. It ends
    /// later if there are leases: once they have expired, or at `leases_until`.
    CatchingUp { until: Nanos, leases_until: Nanos, changes_seen: usize },
    /// The run is over.
    Over,
}

/// The state of the end of a run.
#[derive(Debug, Default)]
pub(super) struct FinalPhase {
    phase: Phase,
    /// When the last fault ended.
    healed_at: Nanos,
    /// How many contenders have had their last turn, and when that number last grew.
    last_served: (usize, Nanos),
    deadline: Nanos,
    pending: Option<(u64, OpId, Op)>,
    preparation: ProbePreparation,
    calls: u64,
    /// The members to probe, one after the other.
    targets: Vec<usize>,
    /// The revision of the last read of all keys.
    last_read: Option<Revision>,
    leader_rotation: LeaderRotation,
}

impl FinalPhase {
    pub(super) fn is_over(&self) -> bool {
        self.phase == Phase::Over
    }

    pub(super) fn has_begun(&self) -> bool {
        self.phase != Phase::Before
    }

    /// Whether clients of keys and leases still send new requests.
    pub(super) fn clients_are_active(&self) -> bool {
        matches!(self.phase, Phase::Before | Phase::MajorityHealed { .. } | Phase::Quiet | Phase::Recovering { .. })
    }

    /// Whether all clients pause.
    pub(super) fn is_quiet(&self) -> bool {
        self.phase == Phase::Quiet
    }

    /// When the last fault ended.
    pub(super) fn healed_at(&self) -> Nanos {
        self.healed_at
    }

    /// `count` contenders have had their last turn. Returns when that number last grew.
    pub(super) fn note_served(&mut self, now: Nanos, count: usize) -> Nanos {
        if count > self.last_served.0 {
            self.last_served = (count, now);
        }
        self.last_served.1
    }

    /// The next member to probe.
    pub(super) fn next_target(&mut self) -> Option<usize> {
        self.targets.pop()
    }

    /// The revision of the last read of all keys.
    pub(super) fn last_read(&self) -> Option<Revision> {
        self.last_read
    }

    pub(super) fn next_call(&mut self) -> u64 {
        self.calls += 1;
        self.calls
    }

    /// Sets the deadline of the present step.
    pub(super) fn set_deadline(&mut self, until: Nanos) {
        self.deadline = until;
    }

    /// Moves the deadline of the present step by `span`.
    pub(super) fn extend_deadline(&mut self, span: Nanos) {
        self.deadline += span;
    }

    /// Whether the present step has taken too long.
    pub(super) fn is_late(&self, now: Nanos) -> bool {
        now > self.deadline
    }

    /// Whether a probe waits for its answer.
    pub(super) fn is_probing(&self) -> bool {
        self.pending.is_some()
    }

    pub(super) fn preparation(&mut self) -> &mut ProbePreparation {
        &mut self.preparation
    }

    pub(super) fn leader_rotation(&mut self) -> &mut LeaderRotation {
        &mut self.leader_rotation
    }
}

impl World {
    pub(super) fn link_of_probe(&self) -> usize {
        self.clients.len() + self.watch_clients.len()
    }

    pub(super) fn recovery_time_max(&self) -> Nanos {
        RECOVERY_TIME_MAX + 20 * self.setup.knobs.election + 3 * self.catch_up_time_max()
    }

    /// How long it takes to send a member the whole log, or to apply it, if that goes entry by entry. Two members may
    /// need it, one after the other.
    pub(super) fn catch_up_time_max(&self) -> Nanos {
        let (knobs, latencies) = (&self.setup.knobs, &self.setup.latencies);
        let few_sent = if knobs.append_bytes_max < 1_000 { knobs.inflight_messages_max.min(16) } else { 1_000 };
        let sending = (2 * latencies.sync + 4 * latencies.turn + 2 * MILLI) / few_sent;
        let applying = 2 * latencies.apply / (knobs.slices.batch_entries as u64).min(1_000);
        self.consensus.last_committed().0 * (sending + applying)
    }

    pub(super) fn final_phase_step(&mut self, now: Nanos) -> Verdict {
        match self.final_phase.phase {
            Phase::Before => {
                self.trace.event(now, Kind::Fault, 0, 0, &[], || "healing".into());
                self.note(now, || TimelineEvent::Fault { text: "ends all faults".into(), members: 0, until: now });
                let stragglers = self.take_stragglers();
                self.heal_all(now);
                if let Some((stragglers, left)) = stragglers {
                    self.final_phase.targets = left;
                    self.final_phase.deadline = now + self.recovery_time_max();
                    self.final_phase.phase = Phase::MajorityHealed { step: 0 };
                    stragglers.into_iter().for_each(|(member, impairment)| self.impair(now, member, impairment));
                } else if self.may_be_quiet() {
                    self.final_phase.targets = self.members();
                    self.final_phase.deadline = now + self.recovery_time_max();
                    self.final_phase.phase = Phase::Quiet;
                } else {
                    self.begin_recovery(now);
                }
            }
            Phase::Quiet => {
                if self.read_while_quiet(now)? {
                    self.begin_recovery(now);
                }
            }
            Phase::MajorityHealed { step } => match self.final_phase.targets.get(step / 2).copied() {
                Some(target) if now > self.final_phase.deadline => {
                    return Err(self.no_progress(Some(target), "a majority was healed"));
                }
                Some(target) if self.final_phase.pending.is_none() => self.send_probe(now, target, step),
                Some(_) => {}
                None => {
                    self.trace.event(now, Kind::Fault, 0, 0, &[], || "healing of the stragglers".into());
                    self.note(now, || TimelineEvent::Fault { text: "heals the others".into(), members: 0, until: now });
                    self.heal_all(now);
                    self.begin_recovery(now);
                }
            },
            Phase::Recovering { until } => {
                let enough = OPERATIONS_PER_MINUTE_MIN * self.setup.duration / (60 * SECOND);
                let is_enough = self.setup.script.is_none() && self.totals.operations >= enough;
                if (now >= until || is_enough) && self.roll_restarts(now)? {
                    self.final_phase.phase = Phase::Draining;
                }
            }
            Phase::Draining => {
                let operators = self.operators.iter().all(|operator| operator.caller.pending.is_none());
                let is_idle = operators && self.admins.iter().all(|admin| admin.caller.pending.is_none());
                let is_idle = is_idle && self.clients.iter().all(|client| client.caller.pending.is_none());
                let is_idle = is_idle && self.control_plane_is_idle();
                if self.all_contenders_served(now)? && is_idle {
                    self.final_phase.preparation = ProbePreparation::new(&self.setup.policies, self.newest_revision);
                    self.final_phase.phase = Phase::Preparing;
                    self.final_phase.deadline = now + self.recovery_time_max();
                }
            }
            Phase::Preparing if self.final_phase.preparation.is_over() => {
                let waits = swarm::stream(self.setup.seed, Stream::Workload, 1_001).chance(1, 2);
                // An external program may renew its leases for ever.
                self.final_phase.phase =
                    if waits && self.external.is_none() { Phase::Expiring } else { self.begin_probing(now) };
            }
            Phase::Expiring => {
                if self.leases.check_all_ended(now, self.recovery_time_max())? {
                    self.final_phase.phase = self.begin_probing(now);
                }
            }
            Phase::Preparing if now > self.final_phase.deadline => {
                let text = format!("authentication or alarms are still on: {:?}", self.final_phase.preparation);
                return Err(Violation::new("liveness", text));
            }
            Phase::Preparing => self.prepare_for_probes(now),
            Phase::Probing { after_power_cut, step } => self.probe(now, after_power_cut, step)?,
            Phase::Drills => {
                if self.drill_step(now)? {
                    self.final_phase.phase = self.begin_probing(now);
                }
            }
            Phase::Idle => {
                if self.use_old_images(now)? && self.restart_while_idle(now)? {
                    let leases_until = now + self.begin_leader_rotation(now);
                    self.final_phase.phase =
                        Phase::CatchingUp { until: now + 15 * SECOND, leases_until, changes_seen: 0 };
                    self.final_phase.deadline = now + 300 * SECOND;
                }
            }
            Phase::CatchingUp { until, leases_until, changes_seen }
                if now >= until && (now >= leases_until || !self.has_leases()) =>
            {
                let received =
                    self.watch_clients.iter().map(WatchClient::changes).sum::<usize>() + self.controller_changes();
                let received = received + self.external_changes();
                let is_late = received > changes_seen || !self.all_caches_are_live();
                if is_late && now < self.final_phase.deadline {
                    // Slow readers need long for many changes.
                    self.final_phase.phase =
                        Phase::CatchingUp { until: now + 5 * SECOND, leases_until, changes_seen: received };
                } else {
                    if let Some(reference) = &self.reference {
                        reference.check_leases_expired()?;
                    }
                    self.check_watch_progress(now)?;
                    (0..self.machines.len()).try_for_each(|member| self.check_rows(member))?;
                    self.final_phase.phase = Phase::Over;
                }
            }
            Phase::CatchingUp { .. } => self.rotate_leader(now),
            Phase::Over => {}
        }
        self.set_up_recorded_members(now);
        let interval = if self.final_phase.phase == Phase::Drills { self.drill_interval() } else { 20 * MILLI };
        self.events.push(now + interval, queue::NEMESIS, Event::FinalPhaseStep);
        Ok(())
    }

    fn begin_probing(&mut self, now: Nanos) -> Phase {
        self.final_phase.targets = self.probe_targets();
        self.final_phase.deadline = now + self.recovery_time_max();
        Phase::Probing { after_power_cut: false, step: 0 }
    }

    /// All faults have ended.
    fn begin_recovery(&mut self, now: Nanos) {
        let until = match &self.setup.script {
            // Until the script has been performed.
            Some(script) => script.iter().map(|action| action.at + MILLI).max().unwrap_or(now),
            None if self.clients.is_empty() || self.external.is_some() => now,
            None => now + 60 * SECOND,
        };
        (self.final_phase.healed_at, self.final_phase.last_served) = (now, (0, now));
        self.final_phase.phase = Phase::Recovering { until };
    }

    /// A member does not answer in time, or some other change does not finish.
    pub(super) fn no_progress(&self, target: Option<usize>, since: &str) -> Violation {
        let unfinished = self
            .unfinished_membership_change()
            .or_else(|| self.unfinished_exclusion())
            .or_else(|| self.unfinished_level_raise())
            .or_else(|| self.unfinished_start())
            .map_or(String::new(), |text| format!("\n  {text}"));
        let status = |machine: &Machine| {
            machine.process.as_ref().map_or("down".into(), |p| format!("{:?}", p.replica().raft().status()))
        };
        let members: Vec<String> = self.machines.iter().map(status).collect();
        let text = format!(
            "no progress on member {target:?} within {} ms after {since}:\n  {}{unfinished}",
            self.recovery_time_max() / MILLI,
            members.join("\n  ")
        );
        Violation::new("liveness", text)
    }

    fn probe(&mut self, now: Nanos, after_power_cut: bool, step: usize) -> Verdict {
        let target = self.final_phase.targets.get(step / 2).copied();
        if now > self.final_phase.deadline {
            let since = if after_power_cut { "the power cut of all members" } else { "healing" };
            return Err(self.no_progress(target, since));
        }
        if self.final_phase.pending.is_some() {
            return Ok(());
        }
        let Some(target) = target else {
            // Voters and learners must match the member records, removed members must be gone, and the cluster must
            // have the highest feature level that all members support.
            let unfinished = self.unfinished_membership_change().or_else(|| self.unfinished_exclusion());
            if unfinished.or_else(|| self.unfinished_level_raise()).or_else(|| self.unfinished_start()).is_some() {
                return Ok(());
            }
            if after_power_cut {
                self.final_phase.phase = Phase::Idle;
                self.final_phase.deadline = now + self.recovery_time_max();
            } else if self.begin_drills() {
                self.final_phase.phase = Phase::Drills;
            } else {
                self.trace.event(now, Kind::Fault, 0, 1, &[], || "power cut of all members".into());
                self.note(now, || TimelineEvent::Fault {
                    text: "cuts the power of all members".into(),
                    members: 0,
                    until: now,
                });
                self.final_phase.phase = Phase::Probing { after_power_cut: true, step: 0 };
                self.final_phase.deadline = now + self.recovery_time_max();
                self.final_phase.targets = self.probe_targets();
                self.blackout(now, 100 * MILLI);
                self.take_images();
            }
            return Ok(());
        };
        if !self.probe_targets().contains(&target) {
            // The member was removed by a change that took effect late.
            self.final_phase.phase = Phase::Probing { after_power_cut, step: step + 1 };
            return Ok(());
        }
        self.send_probe(now, target, step);
        Ok(())
    }

    /// Asks `target` for a write or a read.
    fn send_probe(&mut self, now: Nanos, target: usize, step: usize) {
        let op = if step.is_multiple_of(2) {
            Op::Put(PutRequest {
                key: "k000".into(),
                value: format!("probe {step}").into_bytes().into(),
                lease: None,
                prev_kv: true,
                ignore_value: false,
                ignore_lease: false,
            })
        } else {
            read_all()
        };
        self.send_probe_of(now, target, op);
    }

    /// Asks `target` for `op`; [`Self::probe_answered`] gets the answer.
    pub(super) fn send_probe_of(&mut self, now: Nanos, target: usize, op: Op) {
        let client = self.link_of_probe();
        let id = self.history.invoke(client as u64, now, op.clone());
        let call = CallId { client, call: self.final_phase.next_call() };
        let encoded = wire::encode(&op);
        self.audit.observe_request(now, client, call.call, &ClientRequest::Op(id, op.clone()), None);
        self.final_phase.pending = Some((call.call, id, op));
        self.note(now, || {
            let text = script::describe(encoded.0, &encoded.1);
            TimelineEvent::RequestSent { client, call: call.call, member: target, text }
        });
        self.send_call(now, target, call, encoded, None, 8 * SECOND);
    }

    /// The probe was answered, or timed out (`None`).
    pub(super) fn probe_answered(&mut self, now: Nanos, call: u64, answer: Option<Answer>) -> Verdict {
        if self.final_phase.phase == Phase::Preparing {
            return self.preparation_answered(now, call, answer);
        }
        if self.final_phase.phase == Phase::Drills {
            return self.drill_answered(now, call, answer);
        }
        let Some((_, id, op)) = self.final_phase.pending.take_if(|(pending, ..)| *pending == call) else {
            return Ok(());
        };
        let client = self.link_of_probe();
        let text = answer.as_ref().map_or("gives up".into(), describe_answer);
        self.note(now, || TimelineEvent::RequestEnded { client, call, text });
        if self.record_end(now, id, &op, answer)? {
            if let Op::Range(_) = op {
                self.final_phase.last_read = Some(self.newest_revision);
            }
            match &mut self.final_phase.phase {
                Phase::Probing { step, .. } | Phase::MajorityHealed { step } => *step += 1,
                Phase::Idle => self.restarted_member_answered(),
                Phase::Quiet => self.idle_read_answered(),
                _ => {}
            }
        }
        Ok(())
    }

    /// A revision that the store had before the wait for watchers began. Leases that expire may have made newer ones just now.
    pub(super) fn settled_revision(&self) -> Revision {
        self.final_phase.last_read.unwrap_or(self.newest_revision)
    }

    /// Nothing has changed for a while: watchers that asked for progress notifications must have received one.
    fn check_watch_progress(&self, now: Nanos) -> Verdict {
        let members = self.probe_targets();
        for (number, client) in self.watch_clients.iter().enumerate().filter(|(_, it)| members.contains(&it.member)) {
            if let Some(watcher) =
                client.watchers.iter().find(|watcher| watcher.lacks_progress(now, self.settled_revision()))
            {
                let text = format!("client {number} has received no progress notification for {:?}", watcher.options);
                return Err(Violation::new("progress", text));
            }
        }
        self.check_proxy_answered(now)?;
        self.check_controller_progress(now)?;
        self.check_external_progress(now)
    }

    /// Runs the checkers that need the whole history.
    pub(super) fn check_whole_run(&mut self) -> Verdict {
        let Some(witness) = self.check_history()? else {
            self.totals.undecided += 1;
            return Ok(());
        };
        self.check_notifications(&witness)?;
        let truth = Truth { kv: &witness.kv, compacted: self.compacted_revision };
        for watcher in self.watch_clients.iter().flat_map(|client| &client.watchers).filter(|watcher| watcher.is_live())
        {
            self.final_phase.last_read.map_or(Ok(()), |last| check::watch::check_complete(watcher, truth, last))?;
        }
        self.check_caches_complete(truth)?;
        self.check_external_watches_complete(truth)?;
        self.check_lock_history(&witness.kv)
    }
}
