//! Injects faults into members that have just joined the cluster, changed their configuration, stored a snapshot chunk,
//! taken a step of a restore or begun a [remedy](super::remedies). These moments are short, so faults at random times rarely hit them.

use quorate_core::LogIndex;
use quorate_core::entry::RecoveryState;
use quorate_core::raft::{Role, Status};
use quorate_core::rng::Rng;

use super::faults::strike_later;
use super::remedies::{Remedies, Remedy};
use crate::devices::reseed::reseeded;
use crate::devices::time::{MICRO, MILLI, Nanos};
use crate::env::Env;
use crate::env::situations::Situation;
use crate::oracles::{Oracles, Verdict};
use crate::plan::schedule::Fault;

/// A member's recovery state and the index of its configuration. A change of either is a transition.
pub(crate) type Stage = (RecoveryState, LogIndex);

/// The state of [`Fault::DisruptTransitions`].
#[derive(Debug)]
pub(crate) struct Transitions {
    rng: Rng,
    /// Transitions are disrupted until this time.
    until: Nanos,
    /// The stage of each machine's process after its last turn.
    stages: Vec<Option<Stage>>,
    /// The remedies of each machine's process after its last turn.
    remedies: Vec<Option<Remedies>>,
}

impl Transitions {
    pub(crate) fn new(rng: Rng, machines: usize) -> Self {
        Self { rng, until: 0, stages: vec![None; machines], remedies: vec![None; machines] }
    }

    pub(crate) fn reseed(&mut self, sample: u64) {
        self.rng = reseeded(&self.rng, sample);
    }

    /// Disrupts transitions for `span`.
    pub(crate) fn begin(&mut self, now: Nanos, span: Nanos) {
        self.until = self.until.max(now + span);
    }

    pub(crate) fn observe_start(&mut self, member: usize) {
        self.stages[member] = None;
        self.remedies[member] = None;
    }

    /// Detects a transition after a member's turn. Checks it if it is a readmission, and may disrupt it.
    pub(crate) fn observe_turn(&mut self, env: &mut Env, oracles: &Oracles, now: Nanos, member: usize) -> Verdict {
        if now < self.until {
            self.disrupt_remedy(env, now, member);
        }
        let machine = &env.machines[member];
        let Some(raft) = machine.process.as_ref().map(|process| process.replica().raft()) else { return Ok(()) };
        let stage = (raft.status().recovery_state, raft.config_index());
        let Some(before) = self.stages[member].replace(stage).filter(|before| *before != stage) else { return Ok(()) };
        if (before.0, stage.0) == (RecoveryState::Recovering, RecoveryState::Normal) {
            oracles.suspicions.tolerate(oracles.membership.check_readmission(raft.identity()))?;
        }
        // A leader that still leads after its own removal is the rarest case, so it is always disrupted.
        let Status { role, config, .. } = raft.status();
        let is_leaving = *role == Role::Leader && config.members().all(|(id, _)| id != raft.identity().member);
        self.may_disrupt(env, now, member, if is_leaving { 1 } else { 3 });
        Ok(())
    }

    /// If the member has begun a remedy in its last turn, this may hit the member, or the one on which the remedy depends.
    fn disrupt_remedy(&mut self, env: &mut Env, now: Nanos, member: usize) {
        let Some(process) = &env.machines[member].process else { return };
        let remedies = Remedies::of(process);
        let Some(remedy) = self.remedies[member].replace(remedies).and_then(|it| remedies.begun_since(it)) else {
            return;
        };
        let (partner, one_in) = match remedy {
            Remedy::Handover(successor) => (env.machine_of(successor), 2),
            Remedy::Hold => (env.leader(), 4),
            Remedy::Rotation => (None, 50),
        };
        if let Some(leader) = partner.filter(|_| remedy == Remedy::Hold && self.rng.chance(1, 4)) {
            // The next leader must continue or end the hold.
            let at = now + MICRO + self.rng.below(env.setup.knobs.election);
            return strike(env, at, Fault::Transfer { member: leader });
        }
        let victim = partner.filter(|_| self.rng.chance(1, 2)).unwrap_or(member);
        self.may_disrupt(env, now, victim, one_in);
    }

    /// A member has stored a chunk of a snapshot. This may hit it, or the leader that sends the snapshot.
    pub(crate) fn observe_chunk(&mut self, env: &mut Env, now: Nanos, member: usize) {
        let victim = env.leader().filter(|_| now < self.until && self.rng.chance(1, 3)).unwrap_or(member);
        self.may_disrupt(env, now, victim, 20);
    }

    /// A member has received or applied a step of a restore. This may hit it, or the leader.
    pub(crate) fn observe_restore_step(&mut self, env: &mut Env, now: Nanos, member: usize, is_commit: bool) {
        let victim = env.leader().filter(|_| now < self.until && self.rng.chance(1, 2)).unwrap_or(member);
        self.may_disrupt(env, now, victim, if is_commit { 3 } else { 20 });
    }

    /// With probability 1/`one_in`, kills or partitions the member immediately or within the time of a sync.
    fn may_disrupt(&mut self, env: &mut Env, now: Nanos, member: usize, one_in: u64) {
        let Transitions { rng, until, .. } = self;
        if now >= *until || !rng.chance(1, one_in) {
            return;
        }
        let at = now + MICRO + if rng.chance(1, 2) { 0 } else { rng.below(2 * env.setup.latencies.sync) };
        let (down, span) = (MILLI * (1 + rng.below(200)), env.setup.knobs.election / 10 * (1 + rng.below(30)));
        let fault = match rng.below(if env.machines.len() > 1 { 3 } else { 2 }) {
            0 => Fault::Kill { member, down },
            1 => Fault::Power { member, down },
            _ => Fault::Partition { side: 1 << member, span },
        };
        strike(env, at, fault);
    }
}

fn strike(env: &mut Env, at: Nanos, fault: Fault) {
    env.situations.note(Situation::DisruptedTransition);
    strike_later(env, at, fault);
}
