//! An *outage*: a minority of a healed cluster gets faults that last. The runs with a straggler have one.
//!
//! If the run [requires failover](crate::plan::swarm::Setup::requires_failover), its failover clients must keep working.
//! Otherwise the leader becomes slow while all clients continue. A slow leader must hand over, and it must be able to lead
//! again once it is fast.
//!
//! If a member hangs, the outage may then spread to a majority, so that the member has to take its clients back.
//!
//! Except under that slow leader, only failover clients are active, because the others can saturate a slow machine.

use std::collections::BTreeMap;

use quorate_core::replica::Handover;
use quorate_core::rng::Rng;

use super::probe::Probe;
use super::rolling_restart::is_settled;
use crate::devices::name::{Name, names};
use crate::devices::reseed::reseeded;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::env::Env;
use crate::env::situations::Situation;
use crate::nemesis::faults::heal_all;
use crate::nemesis::stragglers::{HUNG, afflict};
use crate::oracles::stall::reaction_time;
use crate::oracles::{Oracle, Oracles, Verdict, Violation};
use crate::plan::draw::one_of;
use crate::plan::schedule::{Ailment, Fault};
use crate::plan::swarm::{Setup, Stream};

/// The outage is skipped if the members have not caught up after this time. The later steps require that they do.
const SETTLING_MAX: Nanos = 20 * SECOND;
/// How long failover clients must work without the minority. A lease that is not renewed expires within this time.
const FAILOVER_TIME: Nanos = 22 * SECOND;
/// The time within which each slow member must have given up the leadership.
const HANDOVER_TIME_MAX: Nanos = 45 * SECOND;
/// The pause between two writes to a cluster with a slow leader, which can only fall behind if there are entries.
const WRITE_PAUSE: Nanos = 500 * MILLI;
/// One outage in this many happens twice, because a process may handle a cause correctly only once.
const RECURS_ONE_IN: u64 = 4;

#[derive(Clone, Copy, Debug)]
enum Step {
    /// The members have until this time to catch up.
    Settling {
        until: Nanos,
    },
    /// All members are healthy until this time.
    Calm {
        until: Nanos,
    },
    /// The faults began at `began`, and no slow member has led since `since`.
    Lasting {
        began: Nanos,
        since: Nanos,
    },
    /// Only a minority is healthy until this time.
    Spread {
        until: Nanos,
    },
    /// The faults have ended, and this member is asked to lead again.
    Recovering {
        member: usize,
    },
    Over,
}

/// The progress of the outage.
#[derive(Debug)]
pub(crate) struct Outage {
    rng: Rng,
    step: Step,
    planned: BTreeMap<usize, Ailment>,
    /// The faults so far.
    pub(crate) faults: Vec<Fault>,
    /// The member that led when the faults began, with its latest attempt to hand over before that.
    first_leader: Option<(usize, Option<Handover>)>,
    /// When the next write or the next transfer of the leadership is due.
    due: Nanos,
    /// Whether the same members get the same faults again after their recovery.
    recurs: bool,
    /// The member from which the places of `planned` count.
    first_place: Option<usize>,
}

impl Outage {
    pub(super) fn new(setup: &Setup) -> Self {
        Self {
            rng: setup.stream(Stream::Schedule, 96),
            step: Step::Over,
            planned: BTreeMap::new(),
            faults: Vec::new(),
            first_leader: None,
            due: 0,
            recurs: false,
            first_place: None,
        }
    }

    pub(super) fn reseed(&mut self, sample: u64) {
        self.rng = reseeded(&self.rng, sample);
    }

    /// Begins the outage if the run has one, and returns whether it does.
    pub(super) fn begin(&mut self, planned: BTreeMap<usize, Ailment>, now: Nanos) -> bool {
        self.step = Step::Settling { until: now + SETTLING_MAX };
        self.planned = planned;
        self.recurs = self.rng.chance(1, RECURS_ONE_IN);
        !self.planned.is_empty()
    }

    /// Ends the outage early.
    pub(super) fn abandon(&mut self, env: &mut Env, oracles: &mut Oracles, probe: &mut Probe, now: Nanos) {
        self.heal(env, oracles, probe, now);
        (self.step, self.recurs) = (Step::Over, false);
    }

    /// Whether all clients except the failover clients pause.
    pub(super) fn is_quiet(&self, env: &Env) -> bool {
        env.setup.requires_failover || !matches!(self.step, Step::Lasting { .. })
    }

    /// Takes the next step. Returns whether the outage is over.
    pub(super) fn step(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        probe: &mut Probe,
        now: Nanos,
    ) -> Result<bool, Violation> {
        match self.step {
            Step::Settling { .. } if is_settled(env) && oracles.unfinished_change(env).is_none() => {
                let has_clients = env.setup.requires_failover;
                oracles.failover.require_progress(has_clients.then_some(now));
                let calm = if has_clients { 2 * SECOND + self.rng.below(3 * SECOND) } else { 0 };
                self.step = Step::Calm { until: now + calm };
            }
            Step::Settling { until } if now >= until => self.step = Step::Over,
            Step::Calm { until } if now >= until => self.strike(env, oracles, now),
            Step::Lasting { began, .. } if env.leader().is_some_and(|leader| is_slow(env, leader)) => {
                self.await_handover(env, oracles, probe, now, began)?;
            }
            Step::Lasting { since, .. } => {
                if now >= since + if env.setup.requires_failover { FAILOVER_TIME } else { 2 * SECOND } {
                    self.spread_or_heal(env, oracles, probe, now);
                }
            }
            Step::Spread { until } if now >= until => self.heal(env, oracles, probe, now),
            Step::Spread { .. } => self.keep_writing(env, oracles, probe, now),
            Step::Recovering { member } => self.await_recovery(env, probe, now, member)?,
            Step::Settling { .. } | Step::Calm { .. } | Step::Over => {}
        }
        if matches!(self.step, Step::Over) && std::mem::take(&mut self.recurs) {
            self.step = Step::Settling { until: now + SETTLING_MAX };
        }
        Ok(matches!(self.step, Step::Over) && !probe.is_probing())
    }

    /// Injects the planned faults, but into no more than a minority.
    ///
    /// Exemption: failover clients may stay on a slow member that still answers some probes. In their outages, slow
    /// members always hang.
    fn strike(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos) {
        let (members, leader, has_clients) = (env.setup.members, env.leader(), env.setup.requires_failover);
        for (place, &ailment) in self.planned.iter().take((members - 1) / 2) {
            // A member that is slow without hanging answers some probes, so failover clients would still use it.
            let hangs = has_clients && matches!(ailment, Ailment::SlowSyncs | Ailment::SlowApplier);
            let member = (*self.first_place.get_or_insert(leader.unwrap_or(0)) + place) % members;
            self.faults.push(afflict(env, now, member, if hangs { Ailment::Hung } else { ailment }));
        }
        self.first_leader = leader.map(|leader| (leader, last_handover(env, leader)));
        oracles.failover.observe_minority_fault(now);
        env.situations.note_if(has_clients, Situation::FailoverDuringOutage);
        self.step = Step::Lasting { began: now, since: now };
    }

    /// Writes while a slow member leads, and checks that it does not lead for too long.
    ///
    /// Exemption: until a hung leader hands over, calls may fail, watches may stall and leases may expire.
    fn await_handover(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        probe: &mut Probe,
        now: Nanos,
        began: Nanos,
    ) -> Verdict {
        let slow = env.members().into_iter().filter(|member| is_slow(env, *member)).count() as u64;
        if now > began + slow * HANDOVER_TIME_MAX {
            let text =
                format!("the slow leader {} still leads after {} s", names(env.leader()), (now - began) / SECOND);
            return Err(Oracle::Liveness.suspicion(text));
        }
        // How soon the cluster replaces a slow leader is not up to clients.
        oracles.failover.require_progress(env.setup.requires_failover.then_some(now));
        self.step = Step::Lasting { began, since: now };
        self.keep_writing(env, oracles, probe, now);
        Ok(())
    }

    /// Writes now and then, because a disk hangs only if it has work.
    fn keep_writing(&mut self, env: &mut Env, oracles: &mut Oracles, probe: &mut Probe, now: Nanos) {
        if now >= self.due && !probe.is_probing() {
            let faulty = self.faults.iter().fold(0, |members, fault| members | fault.members());
            let healthy = env.members().into_iter().find(|member| faulty >> member & 1 == 0);
            probe.send_step(env, oracles, now, healthy.expect("a majority is healthy"), 0);
            self.due = now + WRITE_PAUSE;
        }
    }

    /// Ends the outage, or first lets any number of the healthy members fail too, so that they have no quorum.
    fn spread_or_heal(&mut self, env: &mut Env, oracles: &mut Oracles, probe: &mut Probe, now: Nanos) {
        let hangs = |member: usize| env.machines[member].sync_delay.max(env.machines[member].apply_delay) >= HUNG;
        if !env.members().into_iter().any(hangs) || self.rng.chance(1, 4) {
            return self.heal(env, oracles, probe, now);
        }
        oracles.failover.require_progress(None);
        let healthy = Vec::from_iter(env.members().into_iter().filter(|member| env.is_well(now, *member)));
        let spared = one_of(&mut self.rng, &[0, env.setup.members / 2]);
        for member in healthy.into_iter().skip(spared) {
            afflict(env, now, member, one_of(&mut self.rng, &[Ailment::HungSyncs, Ailment::Hung, Ailment::Down]));
        }
        self.step = Step::Spread { until: now + reaction_time(env) + 2 * SECOND };
    }

    fn heal(&mut self, env: &mut Env, oracles: &mut Oracles, probe: &mut Probe, now: Nanos) {
        let has_handed_over =
            |&(member, before): &(usize, _)| is_slow(env, member) && last_handover(env, member) != before;
        let former_leader = self.first_leader.filter(has_handed_over);
        env.situations.note_if(former_leader.is_some(), Situation::Handover);
        self.step = former_leader.map_or(Step::Over, |(member, _)| Step::Recovering { member });
        oracles.failover.require_progress(None);
        super::note_healing(env, now, "the minority");
        heal_all(env, now);
        probe.set_deadline(oracles.deadline(env, now));
    }

    /// Asks the leader to transfer its role to `member` until that succeeds. The member refuses for a while.
    fn await_recovery(&mut self, env: &mut Env, probe: &Probe, now: Nanos, member: usize) -> Verdict {
        match (env.leader(), env.machines[member].id) {
            (Some(leader), _) if leader == member => {
                env.situations.note(Situation::RecoveryAfterHandover);
                self.step = Step::Over;
            }
            _ if probe.is_late(now) => {
                let text = format!(
                    "{member} is fast again after its handover, but does not accept the leadership",
                    member = Name(member)
                );
                return Err(Oracle::Liveness.suspicion(text));
            }
            (Some(leader), Some(id)) if now >= self.due && env.is_in_touch(member) => {
                env.with_process(now, leader, |process| process.transfer(id));
                self.due = now + 3 * env.setup.knobs.election;
            }
            _ => {}
        }
        Ok(())
    }
}

fn is_slow(env: &Env, member: usize) -> bool {
    env.machines[member].sync_delay > 0 || env.machines[member].apply_delay > 0
}

fn last_handover(env: &Env, member: usize) -> Option<Handover> {
    env.machines[member].process.as_ref()?.replica().last_handover().filter(|it| it.reason.is_fault())
}
