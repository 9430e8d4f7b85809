//! The end of a run. The final phase ends all faults and requires progress. It then cuts the power of all members, and
//! requires that every acknowledged write is still there.
//!
//! A missed deadline is a suspicion. A step that has faults or load of its own is then abandoned, and the remaining ones of
//! that kind are skipped. Any other step keeps waiting, and it is a contradiction if the cluster never recovers.

use quorate_jepsen::history::Op;

use self::drills::{Drills, drill_interval};
use self::idle_reads::{IdleReads, may_be_quiet};
use self::idle_restarts::IdleRestarts;
use self::leader_rotation::{LeaderRotation, has_leases};
use self::moves::Moves;
use self::old_images::OldImages;
use self::outage::Outage;
use self::preparation::ProbePreparation;
use self::probe::Probe;
use self::rolling_restart::RollingRestart;
use crate::actors::Actors;
use crate::actors::provisioning::set_up_recorded_members;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::devices::trace::Kind;
use crate::env::event::{Event, queue};
use crate::env::member::CallId;
use crate::env::situations::Situation;
use crate::env::timeline::TimelineEvent;
use crate::env::{Env, RunStage};
use crate::nemesis::Nemesis;
use crate::nemesis::faults::heal_all;
use crate::nemesis::stragglers::impair;
use crate::oracles::{Oracle, Oracles, Verdict};
use crate::plan::call::Answer;
use crate::plan::swarm;
use crate::plan::swarm::{Setup, Stream};
use crate::plan::workload::v2;

mod after_migration;
mod drills;
mod idle_reads;
mod idle_restarts;
mod leader_rotation;
mod moves;
mod no_fsync;
mod old_images;
mod outage;
mod overdue;
mod preparation;
mod probe;
mod rolling_restart;

/// The percentage of their planned operations that clients must send. If faults prevented that many, clients catch up
/// after healing, in runs with a long ending.
const OPERATIONS_PERCENT_MIN: u64 = 42;

/// A longer fault phase always gets the long ending, which then adds little to its cost.
const BRIEF_DURATION_MAX: Nanos = 20 * SECOND;
/// A run with more operations always gets the long ending, because its watchers may need the time.
const BRIEF_OPERATIONS_MAX: u64 = 1_000;

/// Clients continue for this long while a healed majority catches up. Its deadline counts from then, because they may
/// write faster than a member catches up. The liveness mode checks catch-ups under a known load.
const LOAD_TIME_MAX: Nanos = 20 * SECOND;

/// A member neither admits nor proposes a call that has waited this long.
const CALL_TIME_MAX: Nanos = 20 * SECOND;

/// The steps of the final phase, in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    /// Faults and clients are still active.
    #[default]
    Before,
    /// A majority is healed, and must make progress without the others: a write and a read on each of its members.
    MajorityHealed { step: usize },
    /// In some runs all clients pause when the faults have ended, and each member must answer a read promptly. See
    /// `idle_reads.rs`.
    Quiet,
    /// In some runs most clients pause until the members have finished their own steps. See `oracles/retries.rs`.
    Retrying,
    /// Faults have ended. Clients continue until this time, or until they have sent enough operations.
    Recovering { until: Nanos },
    /// In some runs a minority gets lasting faults. Most clients pause while `is_quiet`. See `outage.rs`.
    Outage { is_quiet: bool },
    /// Clients wait for their last answers, and the archive catches up.
    Draining,
    /// Authentication is turned off, and space is freed.
    Preparing,
    /// The v2 nodes with a TTL expire, and the ticks stop. With a quota, a client then deletes the other nodes.
    SettlingV2,
    /// An eighth of the runs wait here until all leases have expired. In the others, leases are alive at the power cut.
    Expiring,
    /// A write and a read on every member, before the power cut and after it.
    Probing { after_power_cut: bool, step: usize },
    /// In some runs, between two rounds of probes: see `drills.rs`.
    Drills,
    /// The members clear their temporary state, before the power cut would erase it.
    Resting,
    /// No client writes. Members restart, and must answer a read promptly. See `idle_restarts.rs` and `moves.rs`.
    Idle,
    /// Watchers catch up until this time, and longer if they have received more than `changes_seen` changes by then. It
    /// ends later if there are leases: once they have expired, or at `leases_until`.
    CatchingUp { until: Nanos, leases_until: Nanos, changes_seen: usize },
    /// The run is over.
    Over,
}

impl Phase {
    /// Whether the step only waits for a cluster that has neither faults nor load.
    fn is_calm(self) -> bool {
        matches!(self, Self::Draining | Self::Preparing | Self::SettlingV2 | Self::Expiring | Self::Probing { .. })
    }

    fn stage(self) -> RunStage {
        match self {
            Self::Before => RunStage::Faults,
            Self::MajorityHealed { .. } | Self::Recovering { .. } | Self::Outage { is_quiet: false } => {
                RunStage::Healing
            }
            Self::Quiet | Self::Retrying | Self::Outage { is_quiet: true } => RunStage::Quiet,
            _ => RunStage::Ending,
        }
    }
}

/// The current step of the final phase, and the state of each of its parts.
pub(crate) struct FinalPhase {
    phase: Phase,
    /// The run skips the slow waits. See [`Setup::has_long_ending`].
    is_brief: bool,
    /// The time at which the current kind of step began.
    began: Nanos,
    /// Since when the current step has been past its deadline.
    overdue_since: Option<Nanos>,
    pub(crate) probe: Probe,
    pub(crate) drills: Drills,
    pub(crate) idle_reads: IdleReads,
    idle_restarts: IdleRestarts,
    leader_rotation: LeaderRotation,
    moves: Moves,
    pub(crate) old_images: OldImages,
    pub(crate) outage: Outage,
    preparation: ProbePreparation,
    /// The round of probes that continues after a repeated preparation.
    interrupted_probes: Option<Phase>,
    pub(crate) rolling_restart: RollingRestart,
}

impl FinalPhase {
    pub(crate) fn new(setup: &Setup) -> Self {
        Self {
            phase: Phase::default(),
            is_brief: false,
            began: 0,
            overdue_since: None,
            probe: Probe::default(),
            drills: Drills::default(),
            idle_reads: IdleReads::new(),
            idle_restarts: IdleRestarts::new(setup.stream(Stream::IdleRestart, 0)),
            leader_rotation: LeaderRotation::default(),
            moves: Moves::new(setup),
            old_images: OldImages::default(),
            outage: Outage::new(setup),
            preparation: ProbePreparation::default(),
            interrupted_probes: None,
            rolling_restart: RollingRestart::default(),
        }
    }

    /// Replaces the random streams with those of future number `sample`.
    pub(crate) fn reseed(&mut self, sample: u64) {
        self.idle_restarts.reseed(sample);
        self.moves.reseed(sample);
        self.outage.reseed(sample);
    }

    /// Whether the run is over.
    pub(crate) fn is_over(&self) -> bool {
        self.phase == Phase::Over
    }

    /// Takes the next step, and schedules the one after it.
    pub(crate) fn step(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        nemesis: &mut Nemesis,
        actors: &mut Actors,
        now: Nanos,
    ) -> Verdict {
        let before = self.phase;
        self.probe.extend_deadline(oracles.deadline(env, self.began));
        let verdict = if env.setup.skips_fsync() {
            self.advance_without_fsync(env, oracles, actors, now)
        } else {
            self.advance(env, oracles, nemesis, actors, now)
        };
        match verdict {
            Ok(()) => self.overdue_since = None,
            Err(violation) => self.continue_after(violation, env, oracles, actors, now)?,
        }
        self.check_bound(oracles, now, before)?;
        env.stage = match self.phase {
            Phase::MajorityHealed { .. } if now > self.began + LOAD_TIME_MAX => RunStage::Relief,
            phase => phase.stage(),
        };
        set_up_recorded_members(env, oracles, now);
        let interval = if self.phase == Phase::Drills { drill_interval(env) } else { 20 * MILLI };
        env.events.push(now + interval, queue::NEMESIS, Event::FinalPhaseStep);
        Ok(())
    }

    /// Does the work of the current step, and moves on to the next one if it is done.
    fn advance(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        nemesis: &mut Nemesis,
        actors: &mut Actors,
        now: Nanos,
    ) -> Verdict {
        match self.phase {
            Phase::Before => {
                note_end_of_faults(env, now);
                // A script may be shrunk from a run that has failed in its long ending.
                self.is_brief = !env.setup.has_long_ending()
                    && env.setup.script.is_none()
                    && !env.is_embedded
                    && env.setup.duration < BRIEF_DURATION_MAX
                    && env.workload_requests < BRIEF_OPERATIONS_MAX;
                // A cluster that still awaits its restore, or is paused for one, serves no probes.
                let stragglers = nemesis.stragglers.take(env).filter(|_| !oracles.may_withhold_data());
                heal_all(env, now);
                if let Some((stragglers, left)) = stragglers {
                    env.situations.note(Situation::Straggler);
                    self.probe.targets = left;
                    self.probe.deadline = oracles.deadline(env, now + LOAD_TIME_MAX);
                    self.phase = Phase::MajorityHealed { step: 0 };
                    stragglers.into_iter().for_each(|(member, impairment)| impair(env, now, member, impairment));
                } else if may_be_quiet(env) && !oracles.may_withhold_data() {
                    self.probe.targets = env.members();
                    self.probe.deadline = oracles.deadline(env, now);
                    self.phase = Phase::Quiet;
                } else {
                    self.begin_retries(env, actors, now);
                }
            }
            Phase::Quiet => {
                if self.idle_reads.read_while_quiet(env, oracles, &mut self.probe, now)? {
                    self.begin_retries(env, actors, now);
                }
            }
            Phase::MajorityHealed { step } => match self.probe.targets.get(step / 2).copied() {
                Some(target) if now > self.probe.deadline => {
                    return Err(oracles.no_progress(env, Some(target), "a majority was healed"));
                }
                Some(target) if self.probe.pending.is_none() => self.probe.send_step(env, oracles, now, target, step),
                Some(_) => {}
                None => {
                    note_healing(env, now, "the stragglers");
                    heal_all(env, now);
                    self.begin_retries(env, actors, now);
                }
            },
            Phase::Retrying => {
                if oracles.check_retries(env, self.began, now)? {
                    self.begin_recovery(env, actors, now);
                }
            }
            Phase::Recovering { until } => {
                let planned = env.setup.clients as u64 * (env.setup.duration / env.setup.think.max(MILLI));
                let enough = if self.is_brief { 0 } else { planned * OPERATIONS_PERCENT_MIN / 100 };
                let is_enough = env.setup.script.is_none() && env.workload_requests >= enough;
                if oracles.check_restored_in_time(env, self.began, now)?
                    && (now >= until || is_enough)
                    && self.rolling_restart.step(env, now)
                {
                    self.phase = if self.outage.begin(nemesis.stragglers.outage.clone(), now) {
                        Phase::Outage { is_quiet: true }
                    } else {
                        Phase::Draining
                    };
                }
            }
            Phase::Outage { .. } => {
                self.phase = if self.outage.step(env, oracles, &mut self.probe, now)? {
                    actors.lock_clients.observe_healing(now);
                    Phase::Draining
                } else {
                    Phase::Outage { is_quiet: self.outage.is_quiet(env) }
                };
            }
            Phase::Draining => {
                if actors.lock_clients.all_contenders_served(env, oracles, now)?
                    && actors.quiet_clients.as_mut().map_or(Ok(true), |it| it.are_served(env, oracles, now))?
                    && actors.are_idle()
                    && oracles.check_stage_ended(env, self.began, now)?
                    && !self.probe.is_probing()
                    && !has_lingering_calls(env, now)
                    && !has_lingering_frames(env, now)
                    && !may_lack_disk_space(env)
                    && oracles.check_archive_caught_up(env, now)?
                {
                    self.begin_preparing(env, oracles, now);
                }
            }
            Phase::Preparing if self.preparation.is_over() && self.interrupted_probes.is_some() => {
                self.phase = self.interrupted_probes.take().expect("the guard has checked it");
                self.probe.deadline = oracles.deadline(env, now);
            }
            Phase::Preparing if self.preparation.is_over() && env.serves_v2 => {
                self.probe.deadline = oracles.deadline(env, now + v2::TTL_MAX * SECOND);
                self.phase = Phase::SettlingV2;
            }
            Phase::Preparing if self.preparation.is_over() => self.phase = self.begin_expiring(env, oracles, now),
            Phase::SettlingV2 => {
                oracles.check_v2_expiry(env, now)?;
                if oracles.v2().check_settled(now, self.probe.deadline, env.setup.policies.quota_bytes.is_some())? {
                    self.phase = self.begin_expiring(env, oracles, now);
                }
            }
            Phase::Expiring => {
                // No lease is late before the probe's deadline, which each catch-up moves.
                let slack = if self.probe.is_late(now) { env.stall_timeout } else { now };
                if oracles.leases.check_all_ended(now, slack)? {
                    self.phase = self.begin_probing(env, oracles, now);
                }
            }
            Phase::Preparing => {
                self.preparation.step(env, oracles, &mut self.probe, now);
                if self.probe.is_late(now) {
                    let text = format!("authentication or alarms are still on: {:?}", self.preparation);
                    return Err(Oracle::Liveness.suspicion(text));
                }
            }
            Phase::Probing { after_power_cut, step } => {
                self.probe_members(env, oracles, actors, now, after_power_cut, step)?
            }
            Phase::Drills => {
                if self.drills.step(env, oracles, actors, &mut self.probe, now)? {
                    self.phase = self.begin_probing(env, oracles, now);
                }
            }
            Phase::Resting => {
                let members = oracles.recorded_members(env);
                // A member is not idle while its watchers work off a backlog.
                let is_due = |member| {
                    self.probe.is_late(now)
                        && now > oracles.catch_ups.latest_step_of_watchers(member) + env.stall_timeout
                };
                if oracles.rest.check(env, &members, is_due)? {
                    self.cut_power(env, oracles, now);
                }
            }
            Phase::Idle => {
                let may_move = self.moves.has_begun()
                    || (self.old_images.step(env, oracles, &mut self.probe, now)?
                        && self.idle_restarts.step(env, oracles, &mut self.probe, &mut self.idle_reads, now)?);
                if may_move && self.moves.step(env, oracles, &mut self.probe, now)? {
                    self.begin_catching_up(env, oracles, actors, now);
                }
            }
            Phase::CatchingUp { until, leases_until, changes_seen }
                if now >= until && (now >= leases_until || !has_leases(oracles)) =>
            {
                let received = actors.changes_received();
                // A stream through the proxy survives the power cut, so its reader may still be in a long pause.
                let has_unread = actors.watch_clients.clients.iter().any(|client| client.has_unread());
                let is_late = has_unread || !actors.control_plane.all_caches_are_live();
                if received > changes_seen || (is_late && now < self.probe.deadline) {
                    // Slow readers need more time for many changes.
                    self.phase = Phase::CatchingUp { until: now + 5 * SECOND, leases_until, changes_seen: received };
                } else {
                    if !self.is_brief {
                        if let Some(reference) = &oracles.reference {
                            oracles.suspicions.tolerate(reference.check_leases_expired())?;
                        }
                        // Leases that expire may have created newer revisions since the last read.
                        let settled = self.probe.last_read.unwrap_or(oracles.history.newest_revision);
                        oracles.suspicions.tolerate(actors.check_progress(env, oracles, now, settled))?;
                    }
                    (0..env.machines.len()).try_for_each(|member| oracles.check_rows(env, member))?;
                    self.phase = Phase::Over;
                }
            }
            Phase::CatchingUp { .. } => self.leader_rotation.step(env, oracles, now),
            Phase::Over => {}
        }
        Ok(())
    }

    fn begin_preparing(&mut self, env: &Env, oracles: &Oracles, now: Nanos) {
        self.preparation = ProbePreparation::new(&env.setup.policies, oracles.history.newest_revision);
        self.phase = Phase::Preparing;
        self.probe.deadline = oracles.deadline(env, now);
    }

    /// Returns the phase that waits for leases to expire, or begins probing if this run does not wait.
    fn begin_expiring(&mut self, env: &Env, oracles: &Oracles, now: Nanos) -> Phase {
        let waits = env.setup.has_long_ending() && swarm::stream(env.setup.seed, Stream::Workload, 1_001).chance(1, 2);
        // An embedding program may renew its leases forever.
        if waits && !env.is_embedded { Phase::Expiring } else { self.begin_probing(env, oracles, now) }
    }

    fn begin_probing(&mut self, env: &Env, oracles: &Oracles, now: Nanos) -> Phase {
        self.probe.targets = oracles.probe_targets(env);
        self.probe.deadline = oracles.deadline(env, now);
        Phase::Probing { after_power_cut: false, step: 0 }
    }

    /// Lets the healed cluster finish its own steps while clients pause. In half of the runs it must do that under load instead.
    fn begin_retries(&mut self, env: &Env, actors: &mut Actors, now: Nanos) {
        if !env.is_embedded && swarm::named_stream(env.setup.seed, "retries").chance(1, 2) {
            self.phase = Phase::Retrying;
        } else {
            self.begin_recovery(env, actors, now);
        }
    }

    /// Lets the clients continue on the healed cluster.
    fn begin_recovery(&mut self, env: &Env, actors: &mut Actors, now: Nanos) {
        let until = match &env.setup.script {
            // Until the script has been performed.
            Some(script) => script.iter().map(|action| action.at + MILLI).max().unwrap_or(now),
            None if env.setup.clients == 0 || env.is_embedded => now,
            None => now + 60 * SECOND,
        };
        actors.lock_clients.observe_healing(now);
        self.phase = Phase::Recovering { until };
    }

    /// Sends the next probe. After all members have answered, starts the drills, the power cut or the idle phase.
    fn probe_members(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        actors: &Actors,
        now: Nanos,
        after_power_cut: bool,
        step: usize,
    ) -> Verdict {
        let target = self.probe.targets.get(step / 2).copied();
        let since = if after_power_cut { "the power cut of all members" } else { "healing" };
        let late = self.probe.is_late(now).then(|| oracles.no_progress(env, target, since));
        match target {
            _ if self.probe.is_probing() => {}
            // The member was removed by a change that took effect late.
            Some(target) if !oracles.probe_targets(env).contains(&target) => {
                self.phase = Phase::Probing { after_power_cut, step: step + 1 };
            }
            Some(target) => self.probe.send_step(env, oracles, now, target, step),
            // Voters and learners must match the member records, removed members must be gone, and the cluster must
            // have the highest feature level that all members support.
            None if oracles.unfinished_change(env).is_some() => {}
            None => {
                oracles.suspicions.tolerate(late.map_or(Ok(()), Err))?;
                self.end_probing(env, oracles, actors, now, after_power_cut);
                return Ok(());
            }
        }
        late.map_or(Ok(()), Err)
    }

    /// Begins the step that follows a round of probes.
    fn end_probing(&mut self, env: &mut Env, oracles: &Oracles, actors: &Actors, now: Nanos, after_power_cut: bool) {
        match (after_power_cut, oracles.suspicions.has_any()) {
            (true, true) => self.begin_catching_up(env, oracles, actors, now),
            (true, false) => {
                self.phase = Phase::Idle;
                self.probe.deadline = oracles.deadline(env, now);
            }
            (false, true) => self.cut_power(env, oracles, now),
            (false, false) if self.drills.begin(env, oracles) => self.phase = Phase::Drills,
            (false, false) => {
                self.phase = Phase::Resting;
                self.probe.deadline = oracles.deadline(env, now);
            }
        }
    }

    fn begin_catching_up(&mut self, env: &mut Env, oracles: &Oracles, actors: &Actors, now: Nanos) {
        self.phase = if self.is_brief {
            Phase::CatchingUp { until: now + 5 * SECOND, leases_until: now, changes_seen: actors.changes_received() }
        } else {
            let leases_until = now + self.leader_rotation.begin(env, oracles, now);
            Phase::CatchingUp { until: now + 15 * SECOND, leases_until, changes_seen: 0 }
        };
        self.probe.deadline = now + 300 * SECOND;
    }

    /// Cuts the power of all members, and begins the second round of probes.
    fn cut_power(&mut self, env: &mut Env, oracles: &Oracles, now: Nanos) {
        env.trace.event(now, Kind::Cluster, 0, 1, &[], || "power cut of all members".into());
        env.recorder.note(now, || TimelineEvent::Fault {
            text: "cuts the power of all members".into(),
            members: 0,
            until: now,
        });
        self.phase = Phase::Probing { after_power_cut: true, step: 0 };
        self.probe.deadline = oracles.deadline(env, now);
        self.probe.targets = oracles.probe_targets(env);
        env.blackout(now, 100 * MILLI);
        self.old_images.take(env);
    }

    /// Handles the answer to a request on the probe's link, or its timeout if `answer` is `None`.
    pub(crate) fn request_ended(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        call: u64,
        answer: Option<Answer>,
    ) -> Verdict {
        if self.phase == Phase::Preparing {
            return self.preparation.request_ended(env, oracles, &mut self.probe, now, call, answer);
        }
        if self.phase == Phase::Drills {
            return self.drills.request_ended(env, oracles, now, call, answer);
        }
        let Some((_, id, op)) = self.probe.pending.take_if(|(pending, ..)| *pending == call) else {
            return Ok(());
        };
        let client = env.link_of_probe();
        env.recorder.note_end(now, CallId { client, call }, answer.as_ref());
        if matches!(self.phase, Phase::Probing { .. }) && self.preparation.is_undone_by(&op, answer.as_ref()) {
            self.interrupted_probes = Some(self.phase);
            self.begin_preparing(env, oracles, now);
        }
        if oracles.history.record_end(env, now, id, &op, answer)? {
            if let Op::Range(_) = op {
                self.probe.last_read = Some(oracles.history.newest_revision);
            }
            match &mut self.phase {
                Phase::Probing { step, .. } | Phase::MajorityHealed { step } => *step += 1,
                Phase::Idle if self.moves.has_begun() => {}
                Phase::Idle => self.idle_restarts.read_answered(&mut self.idle_reads),
                Phase::Quiet => self.idle_reads.read_answered(),
                _ => {}
            }
        }
        Ok(())
    }
}

fn note_end_of_faults(env: &mut Env, now: Nanos) {
    env.trace.event(now, Kind::Cluster, 0, 0, &[], || "healing".into());
    env.recorder.note(now, || TimelineEvent::Fault { text: "ends all faults".into(), members: 0, until: now });
}

/// Adds the healing of the last impaired members to the trace and the timeline.
fn note_healing(env: &mut Env, now: Nanos, members: &str) {
    env.trace.event(now, Kind::Cluster, 0, 0, &[], || format!("healing of {members}"));
    env.recorder.note(now, || TimelineEvent::Fault { text: "heals the others".into(), members: 0, until: now });
}

/// Whether a member has a call that has outlived its client, and could raise an alarm or enable authentication after the
/// preparation.
fn has_lingering_calls(env: &Env, now: Nanos) -> bool {
    env.machines.iter().any(|machine| {
        let held = machine.connections.held.iter().map(|(arrived, _)| *arrived);
        let mut arrivals = held.chain(machine.connections.in_flight.values().map(|call| call.arrived));
        let matters = env.setup.policies.restricts_clients() && arrivals.any(|arrived| now < arrived + CALL_TIME_MAX);
        machine.process.as_ref().is_some_and(|process| matters || process.v2.calls > 0)
    })
}

/// Whether a fault has delayed a frame that could raise an alarm or enable authentication after the preparation.
fn has_lingering_frames(env: &Env, now: Nanos) -> bool {
    let members = env.members();
    let is_linked = |one: &usize| members.iter().all(|other| env.are_linked(now, *one, *other));
    env.setup.policies.restricts_clients() && !members.iter().all(is_linked)
}

/// Whether a disk is still small, or a member has not noticed its new space or sends a backup.
fn may_lack_disk_space(env: &Env) -> bool {
    env.machines.iter().any(|machine| {
        machine.backends.is_small() || machine.process.as_ref().is_some_and(|process| process.is_busy_with_space())
    })
}
