//! Restores old copies of disks, as an operator might. The copies are taken during the final power cut, and used after
//! every member has restarted and stored more entries.
//!
//! - **Starts that must be refused.** One member is started on mixtures of old, current and foreign parts, while no
//!   peer answers. These starts run on copies, so they do not affect the cluster.
//! - **An old image.** In half of the runs, a follower is rolled back to its whole copy, while links lose, duplicate
//!   and reorder messages. It must catch up. Unless the leader changes first or needs it for a quorum, it must also be
//!   rebuilt as a new incarnation.
//!
//! The rollback happens only while all other members have the whole log. Raft cannot be safe otherwise, because the
//! member counts until a leader has noticed the rollback.
//!
//! Exemption: an old copy of a disk can help to elect a leader that lacks acknowledged writes. Rollbacks happen only
//! after healing.

use quorate_core::entry::RecoveryState;
use quorate_core::rng::Rng;
use quorate_core::{Incarnation, Instant, LogIndex, Term};

use super::probe::Probe;
use crate::devices::backend::SimBackends;
use crate::devices::disk::SimDisk;
use crate::devices::name::Name;
use crate::devices::network::{LinkSelector, Quality};
use crate::devices::time::{MILLI, Nanos};
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::disturbances::{Disturbed, UNTIL_HEALED};
use crate::env::machine::{CrashKind, Image, Machine};
use crate::env::member::{Process, Start};
use crate::env::timeline::TimelineEvent;
use crate::oracles::{Oracle, Oracles, Verdict, Violation};
use crate::plan::swarm::Stream;
use crate::plan::workload::caller::pick;

/// Describes the start that can be recognized as wrong only by the member's name and peer URLs.
const ON_OTHER_DISKS: &str = "on another member's disks";

/// How many times longer a recovery may take on lossy links. It can need two snapshots of hundreds of chunks, and each lost
/// chunk waits for a timeout.
const LOSSY_SLOWDOWN: u64 = 4;

/// The progress of this fault.
#[derive(Default)]
pub(crate) enum OldImages {
    /// No copies were taken yet, or the fault is over.
    #[default]
    None,
    /// The copies, by machine.
    Taken(Vec<Image>),
    /// A follower runs on its copy.
    PutBack {
        member: usize,
        incarnation: Incarnation,
        /// The term of the leader that has its acknowledgements.
        term: Term,
        /// The degradation of the links.
        links: u64,
    },
}

impl OldImages {
    /// Whether a member may still go back to a state that none of the disks holds any more.
    pub(crate) fn are_taken(&self) -> bool {
        matches!(self, Self::Taken(_))
    }

    /// Copies the disks of all machines, which are down.
    pub(crate) fn take(&mut self, env: &Env) {
        *self = Self::Taken(env.machines.iter().map(Machine::image).collect());
    }

    /// Takes the next step with the copies. Returns true once nothing is left to do.
    pub(crate) fn step(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        probe: &mut Probe,
        now: Nanos,
    ) -> Result<bool, Violation> {
        let is_settled = have_same_log(env, oracles);
        match std::mem::take(self) {
            Self::None => return Ok(true),
            Self::Taken(images) if is_settled || probe.is_late(now) => {
                let rng = &mut env.setup.stream(Stream::OldImage, 0);
                check_refused_starts(env, oracles, &images, rng)?;
                if is_settled && rng.chance(1, 2) {
                    self.put_back(env, oracles, now, images, rng);
                }
                let slowdown = if matches!(self, Self::PutBack { .. }) { LOSSY_SLOWDOWN } else { 1 };
                probe.set_deadline(now + slowdown * env.stall_timeout);
            }
            Self::PutBack { member, incarnation, term, links }
                if is_settled && has_recovered(env, oracles, member, incarnation, term) =>
            {
                env.machines[member].is_rolled_back = false;
                env.network.end_degradation(links);
                env.disturbances.heal(now);
                probe.set_deadline(oracles.deadline(env, now));
            }
            Self::PutBack { member, .. } if probe.is_late(now) => {
                return Err(oracles.no_progress(env, Some(member), "it was put back to an old image"));
            }
            waiting => *self = waiting,
        }
        Ok(false)
    }

    /// Rolls a follower back to its image.
    fn put_back(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos, mut images: Vec<Image>, rng: &mut Rng) {
        let mut followers = oracles.probe_targets(env);
        followers.retain(|member| Some(*member) != env.leader());
        if followers.is_empty() || env.is_embedded {
            return;
        }
        let member = pick(rng, &followers);
        let raft = env.raft_of(member).expect("all members run");
        let (incarnation, term, image) = (raft.identity().incarnation, raft.status().term, images.swap_remove(member));
        let text = "puts a follower back to an old image of its disks";
        env.trace.event(now, Kind::Fault, member, 0, &[], || text.into());
        env.recorder.note(now, || TimelineEvent::Fault { text: text.into(), members: 1 << member, until: now });
        env.totals.old_images += 1;
        env.kill(now, member, MILLI + rng.below(env.setup.knobs.election / 2), CrashKind::Process);
        let machine = &mut env.machines[member];
        machine.put_back(image);
        oracles.deep_checks.observe_rollback(member);
        machine.damage.allow_exclusion();
        let quality = Quality {
            loss_ppm: 20_000,
            duplicate_ppm: 200_000,
            reorder_ppm: 200_000,
            reorder_delay_max: 2 * env.setup.knobs.heartbeat,
            ..Quality::PERFECT
        };
        let links = env.network.degrade(LinkSelector::ALL, quality);
        env.disturbances.record(now, Disturbed::Links(LinkSelector::ALL), UNTIL_HEALED);
        *self = Self::PutBack { member, incarnation, term, links };
    }
}

/// Whether every voter is `Normal` and has applied the leader's whole log, and the leader knows that.
fn have_same_log(env: &Env, oracles: &Oracles) -> bool {
    let Some(leader) = env.leader().and_then(|leader| env.raft_of(leader)) else { return false };
    let last = leader.status().last;
    let has_applied = |member: &usize| {
        env.machines[*member].process.as_ref().is_some_and(|process| {
            process.published().applied == last && process.status().recovery_state == RecoveryState::Normal
        })
    };
    leader.match_indexes().all(|matched| matched.index == last) && oracles.probe_targets(env).iter().all(has_applied)
}

/// Whether the rolled-back member was rebuilt, or may keep its incarnation `old`.
fn has_recovered(env: &Env, oracles: &Oracles, member: usize, old: Incarnation, term: Term) -> bool {
    let Some(raft) = env.raft_of(member) else { return false };
    let may_stay = raft.status().term > term || !raft.is_quorum_possible_without(raft.identity().member);
    (may_stay || raft.identity().incarnation != old) && oracles.unfinished_exclusion(env).is_none()
}

/// Starts one member on parts that do not belong together.
fn check_refused_starts(env: &mut Env, oracles: &Oracles, images: &[Image], rng: &mut Rng) -> Verdict {
    let mut members = oracles.probe_targets(env);
    members.retain(|member| env.machines[*member].process.is_some());
    if members.is_empty() {
        return Ok(());
    }
    let member = pick(rng, &members);
    let own = &env.machines[member];
    let mut starts = vec![
        ("without its log", SimDisk::new(), own.backends.copy()),
        ("on an older log", images[member].log.copy(), own.backends.copy()),
    ];
    if let Some(other) = members.iter().find(|other| **other != member).map(|other| &env.machines[*other]) {
        starts.push(("on another member's log", other.disk.copy(), own.backends.copy()));
        starts.push(("on another member's state", own.disk.copy(), other.backends.copy()));
        // Under churn, the recorded peer URLs may differ from those that a machine is started with.
        if env.setup.churn.is_none() && have_same_log(env, oracles) {
            starts.push((ON_OTHER_DISKS, other.disk.copy(), other.backends.copy()));
        }
    }
    if own.disk.durable_log().start() > LogIndex(0) && members.len() == 1 {
        let empty = SimBackends::new(rng.split(1), env.setup.knobs.flush_batches);
        starts.push(("without its state", own.disk.copy(), empty));
    }
    for (how, log, state) in starts {
        state.crash();
        check_refused(env, member, how, &Image { log, state }, rng)?;
        env.totals.refused_starts += 1;
    }
    Ok(())
}

/// Checks that `member` refuses to start on `image` twice, and leaves the applied state as it is.
fn check_refused(env: &Env, member: usize, how: &str, image: &Image, rng: &mut Rng) -> Verdict {
    let machine = &env.machines[member];
    let id = machine.id.expect("it runs");
    let start = Start {
        machine: member,
        member: id,
        voters: vec![id],
        joins: false,
        active_configs: None,
        initial_members: env.setup.members,
        churn: env.setup.churn,
        is_excluded: false,
        begins_with_majority: false,
        level: machine.supported_level,
        knobs: &env.setup.knobs,
        policies: &env.setup.policies,
        now: Instant(0),
    };
    let name = &machine.process.as_ref().expect("it runs").own_record().name;
    let before = image.state.inventory();
    for _ in 0..2 {
        let problem = match Process::start(&start, &image.log, &image.state, rng) {
            // Under a new name, this start looks like the owner of the disks after a move.
            Ok(started) if how == ON_OTHER_DISKS && started.own_record().name != *name => return Ok(()),
            Ok(_) => "starts".to_owned(),
            Err(error) if error.conflict().is_none() => format!("fails with {error:?}"),
            Err(_) if image.state.inventory() != before => "changes its state and refuses to start".to_owned(),
            Err(_) => continue,
        };
        return Err(Oracle::Recovery.violation(format!("{member} {problem} {how}", member = Name(member))));
    }
    Ok(())
}
