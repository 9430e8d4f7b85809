//! Operators put back copies of disks. The copies are taken during the power cut at the end of a run, and used once every
//! member has started again and stored more entries.
//!
//! - **Starts that must be refused.** One member is started on mixtures of old, current and foreign parts, while no peer
//!   answers. These starts run on copies, so they do not affect the cluster.
//! - **An old image.** In half of the runs, a follower is put back to its whole copy, while links lose, duplicate and
//!   reorder messages. It must catch up. Unless the leader changes first or needs it for a quorum, it must also be rebuilt
//!   as a new incarnation.
//!
//! The image is put back only while all other members have the whole log. Raft cannot be safe otherwise, because the
//! member counts until a leader has noticed the rollback.

use quorate_core::entry::RecoveryState;
use quorate_core::raft::Raft;
use quorate_core::rng::Rng;
use quorate_core::{Incarnation, Instant, LogIndex, Term};

use super::World;
use super::machine::Machine;
use super::nemesis::CrashKind;
use crate::devices::backend::SimBackends;
use crate::devices::disk::SimDisk;
use crate::devices::network::{LinkSelector, Quality};
use crate::env::member::{Process, Start};
use crate::env::timeline::TimelineEvent;
use crate::oracles::{Verdict, Violation};
use crate::plan::swarm::Stream;
use crate::time::{MILLI, Nanos};
use crate::trace::Kind;

/// The start that only the member's name and peer URLs show to be wrong.
const ON_OTHER_DISKS: &str = "on another member's disks";

/// A copy of a machine's disks.
pub(super) struct Image {
    log: SimDisk,
    state: SimBackends,
}

impl Image {
    fn of(machine: &Machine) -> Self {
        Self { log: machine.disk.copy(), state: machine.backends.copy() }
    }
}

/// The progress of this fault.
#[derive(Default)]
pub(super) enum OldImages {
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
    pub(super) fn are_taken(&self) -> bool {
        matches!(self, Self::Taken(_))
    }

    /// Whether this member was put back to an old image, and so may lack entries that it has acknowledged.
    pub(super) fn is_put_back(&self, machine: usize) -> bool {
        matches!(self, Self::PutBack { member, .. } if *member == machine)
    }
}

impl World {
    /// Copies the disks of all machines, which are down.
    pub(super) fn take_images(&mut self) {
        self.old_images = OldImages::Taken(self.machines.iter().map(Image::of).collect());
    }

    /// Takes the next step with the copies. Returns true once nothing is left to do.
    pub(super) fn use_old_images(&mut self, now: Nanos) -> Result<bool, Violation> {
        let is_settled = self.have_same_log();
        match std::mem::take(&mut self.old_images) {
            OldImages::None => return Ok(true),
            OldImages::Taken(images) if is_settled || self.final_phase.is_late(now) => {
                let rng = &mut self.setup.stream(Stream::OldImage, 0);
                self.check_refused_starts(&images, rng)?;
                if is_settled && rng.chance(1, 2) {
                    self.put_back(now, images, rng);
                }
                self.final_phase.set_deadline(now + self.recovery_time_max());
            }
            OldImages::PutBack { member, incarnation, term, links }
                if is_settled && self.has_recovered(member, incarnation, term) =>
            {
                self.network.end_degradation(links);
                self.links_impaired_until = now;
                self.final_phase.set_deadline(now + self.recovery_time_max());
            }
            OldImages::PutBack { member, .. } if self.final_phase.is_late(now) => {
                return Err(self.no_progress(Some(member), "it was put back to an old image"));
            }
            waiting => self.old_images = waiting,
        }
        Ok(false)
    }

    fn raft_of(&self, member: usize) -> Option<&Raft> {
        self.machines[member].process.as_ref().map(|process| process.replica().raft())
    }

    /// Whether every member counts and has applied the leader's whole log, and the leader knows that.
    fn have_same_log(&self) -> bool {
        let Some(leader) = self.leader().and_then(|leader| self.raft_of(leader)) else { return false };
        let last = leader.status().last;
        let has_applied = |member: &usize| {
            self.machines[*member].process.as_ref().is_some_and(|process| {
                process.published().applied == last && process.status().recovery_state == RecoveryState::Normal
            })
        };
        leader.match_indexes().all(|matched| matched.index == last) && self.probe_targets().iter().all(has_applied)
    }

    fn has_recovered(&self, member: usize, old: Incarnation, term: Term) -> bool {
        let Some(raft) = self.raft_of(member) else { return false };
        let may_stay = raft.status().term > term || !raft.is_quorum_possible_without(raft.identity().member);
        (may_stay || raft.identity().incarnation != old) && self.unfinished_exclusion().is_none()
    }

    /// Puts a follower back to its image.
    fn put_back(&mut self, now: Nanos, mut images: Vec<Image>, rng: &mut Rng) {
        let mut followers = self.probe_targets();
        followers.retain(|member| Some(*member) != self.leader());
        if followers.is_empty() || !self.may_damage_states() || self.external.is_some() {
            return;
        }
        let member = pick(rng, &followers);
        let raft = self.raft_of(member).expect("all members run");
        let (incarnation, term, image) = (raft.identity().incarnation, raft.status().term, images.swap_remove(member));
        let text = "puts a follower back to an old image of its disks";
        self.trace.event(now, Kind::Fault, member, 0, &[], || text.into());
        self.note(now, || TimelineEvent::Fault { text: text.into(), members: 1 << member, until: now });
        self.totals.old_images += 1;
        self.kill(now, member, MILLI + rng.below(self.setup.knobs.election / 2), CrashKind::Process);
        let machine = &mut self.machines[member];
        (machine.disk, machine.backends, machine.rows_checked) = (image.log, image.state, LogIndex(0));
        machine.damage.may_be_excluded = true;
        let quality = Quality {
            loss_ppm: 20_000,
            duplicate_ppm: 200_000,
            reorder_ppm: 200_000,
            reorder_delay_max: 2 * self.setup.knobs.heartbeat,
            ..Quality::PERFECT
        };
        let links = self.network.degrade(LinkSelector::ALL, quality);
        (self.last_disruption, self.links_impaired_until) = (now, Nanos::MAX);
        self.old_images = OldImages::PutBack { member, incarnation, term, links };
    }

    /// Starts one member on parts that do not belong together.
    fn check_refused_starts(&mut self, images: &[Image], rng: &mut Rng) -> Verdict {
        let mut members = self.probe_targets();
        members.retain(|member| self.machines[*member].process.is_some());
        if members.is_empty() {
            return Ok(());
        }
        let member = pick(rng, &members);
        let own = &self.machines[member];
        let mut starts = vec![
            ("without its log", SimDisk::new(), own.backends.copy()),
            ("on an older log", images[member].log.copy(), own.backends.copy()),
        ];
        if let Some(other) = members.iter().find(|other| **other != member).map(|other| &self.machines[*other]) {
            starts.push(("on another member's log", other.disk.copy(), own.backends.copy()));
            starts.push(("on another member's state", own.disk.copy(), other.backends.copy()));
            // Under churn, the recorded peer URLs may differ from those that a machine is started with.
            if self.setup.churn.is_none() && self.have_same_log() {
                starts.push((ON_OTHER_DISKS, other.disk.copy(), other.backends.copy()));
            }
        }
        if own.disk.durable_log().start() > LogIndex(0) && members.len() == 1 {
            let empty = SimBackends::new(rng.split(1), self.setup.knobs.flush_batches);
            starts.push(("without its state", own.disk.copy(), empty));
        }
        for (how, log, state) in starts {
            state.crash();
            self.check_refused(member, how, &Image { log, state }, rng)?;
            self.totals.refused_starts += 1;
        }
        Ok(())
    }

    /// Checks that `member` refuses to start on `image` twice, and leaves the applied state as it is.
    fn check_refused(&self, member: usize, how: &str, image: &Image, rng: &mut Rng) -> Verdict {
        let machine = &self.machines[member];
        let id = machine.id.expect("it runs");
        let start = Start {
            machine: member,
            member: id,
            voters: vec![id],
            joins: false,
            active_configs: None,
            initial_members: self.setup.members,
            churn: self.setup.churn,
            is_excluded: false,
            begins_with_majority: false,
            level: machine.supported_level,
            knobs: &self.setup.knobs,
            policies: &self.setup.policies,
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
            return Err(Violation::new("recovery", format!("member {member} {problem} {how}")));
        }
        Ok(())
    }
}

fn pick(rng: &mut Rng, members: &[usize]) -> usize {
    members[usize::try_from(rng.below(members.len() as u64)).expect("few members")]
}
