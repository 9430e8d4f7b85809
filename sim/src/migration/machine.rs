//! The machine of one member: its clock, its directory, and the start and end of its processes.

use quorate_core::NodeId;
use quorate_core::rng::Rng;

use super::counts::Count;
use super::etcd::{self, Etcd};
use super::plan::Program;
use super::process::{Input, Process};
use super::quorate::{self, Quorate};
use super::world::{Event, World};
use crate::devices::clock::Clock;
use crate::oracles::{Oracle, Verdict, Violation};
use crate::time::{Nanos, SECOND};
use crate::trace::Kind;

/// The directory of a machine, and the process that runs on it.
pub(crate) enum Software {
    /// The member has never started.
    None,
    StoppedEtcd(etcd::Disk),
    Etcd(Box<Etcd>),
    StoppedQuorate(quorate::Disk),
    Quorate(Box<Quorate>, quorate::Disk),
}

pub(crate) struct Machine {
    /// The program of the next process.
    pub(crate) program: Program,
    pub(crate) software: Software,
    /// Counts the starts and the ends of processes.
    pub(crate) epoch: u64,
    pub(crate) clock: Clock,
    pub(crate) inbox: Vec<Input>,
    /// The time at which each [`Task`](super::world::Task) runs next.
    pub(crate) due: [Option<Nanos>; 3],
    pub(crate) paused_until: Nanos,
    pub(crate) slow_disk_until: Nanos,
    pub(crate) stalled_applier_until: Nanos,
    pub(crate) rng: Rng,
}

impl Machine {
    pub(crate) fn new(program: Program, mut rng: Rng) -> Self {
        Self {
            program,
            software: Software::None,
            epoch: 0,
            clock: Clock::new(0, rng.below(1000 * SECOND), 0),
            inbox: Vec::new(),
            due: [None; 3],
            paused_until: 0,
            slow_disk_until: 0,
            stalled_applier_until: 0,
            rng,
        }
    }

    pub(crate) fn process(&self) -> Option<&dyn Process> {
        match &self.software {
            Software::Etcd(etcd) => Some(&**etcd),
            Software::Quorate(quorate, _) => Some(&**quorate),
            _ => None,
        }
    }

    pub(crate) fn runs_etcd(&self) -> bool {
        matches!(self.software, Software::Etcd(_))
    }

    pub(crate) fn quorate(&self) -> Option<&Quorate> {
        if let Software::Quorate(quorate, _) = &self.software { Some(quorate) } else { None }
    }
}

impl Software {
    pub(crate) fn process(&mut self) -> Option<&mut dyn Process> {
        match self {
            Self::Etcd(etcd) => Some(&mut **etcd),
            Self::Quorate(quorate, _) => Some(&mut **quorate),
            _ => None,
        }
    }
}

impl World {
    /// Starts the machine's program, unless a process runs or the member was removed.
    pub(super) fn start(&mut self, id: NodeId) -> Verdict {
        if self.machine(id).process().is_some() || self.oracles.state.members.is_removed(id) {
            return Ok(());
        }
        let (now, machine) = (self.now(), self.machine_mut(id));
        machine.epoch += 1;
        let (local, rng) = (machine.clock.read(now), machine.rng.split(machine.epoch));
        let software = match self.prepare_directory(id, rng.split(0))? {
            Software::StoppedEtcd(disk) => Software::Etcd(Box::new(Etcd::start(id, disk, local, rng))),
            Software::StoppedQuorate(mut disk) => {
                match Quorate::start(&disk, (id, &self.oracles.state.members), &self.plan, local, rng) {
                    Ok(quorate) => {
                        disk.is_excluded = false;
                        self.oracles.switch.quorates.insert(id);
                        Software::Quorate(Box::new(quorate), disk)
                    }
                    Err(error) => {
                        return Err(Oracle::Recovery.violation(format!("member {id} does not start: {error}")));
                    }
                }
            }
            _ => unreachable!("the directory is prepared, and no process runs"),
        };
        let name = if matches!(software, Software::Etcd(_)) { "etcd" } else { "Quorate" };
        self.note(Kind::Member, id, 0, || format!("starts {name}"));
        self.machine_mut(id).software = software;
        self.schedule(id);
        Ok(())
    }

    /// Takes the directory out of a machine without a process, and converts it for the machine's program.
    fn prepare_directory(&mut self, id: NodeId, rng: Rng) -> Result<Software, Violation> {
        let is_switched = self.oracles.switch.at.is_some();
        let machine = self.machine_mut(id);
        Ok(match (std::mem::replace(&mut machine.software, Software::None), machine.program) {
            (Software::None, Program::Etcd) if id.0 <= self.plan.founders => {
                Software::StoppedEtcd(etcd::Disk::of_founder(self.plan.founders))
            }
            (Software::None, Program::Etcd) => Software::StoppedEtcd(etcd::Disk::default()),
            (Software::None, Program::Quorate) if is_switched => Software::StoppedQuorate(quorate::Disk::empty(rng)),
            (Software::None, Program::Quorate) => {
                self.oracles.counts.add(Count::Joins, 1);
                Software::StoppedQuorate(quorate::Disk::joining_etcd(id, &self.oracles.state.members, rng))
            }
            (Software::StoppedEtcd(etcd), Program::Quorate) => {
                match quorate::Disk::convert(id, &etcd, &self.plan, rng.clone()) {
                    Ok(disk) => {
                        self.oracles.counts.add(Count::Takeovers, 1);
                        Software::StoppedQuorate(disk)
                    }
                    Err(error) if id.0 <= self.plan.founders => {
                        return Err(
                            Oracle::Recovery.violation(format!("member {id} cannot convert etcd's data: {error}"))
                        );
                    }
                    // This etcd has not got as far as its own addition. After the switch, the member can recover without it.
                    Err(_) if is_switched => Software::StoppedQuorate(quorate::Disk::empty(rng)),
                    Err(_) => Software::StoppedEtcd(etcd),
                }
            }
            (software, _) => software,
        })
    }

    /// Ends the process of member `id`, if one runs, and starts the next one after the time `down`.
    pub(super) fn kill(&mut self, id: NodeId, is_power_cut: bool, down: Nanos) {
        if self.machine(id).process().is_none() {
            return;
        }
        self.note(Kind::Member, id, down, || if is_power_cut { "loses power" } else { "exits" }.into());
        self.oracles.watches.close(id);
        let machine = self.machine_mut(id);
        machine.software = match std::mem::replace(&mut machine.software, Software::None) {
            Software::Etcd(etcd) => Software::StoppedEtcd(etcd.into_disk(!is_power_cut && machine.rng.chance(1, 2))),
            Software::Quorate(quorate, disk) => {
                drop(quorate);
                disk.crash(is_power_cut.then_some(&mut machine.rng));
                Software::StoppedQuorate(disk)
            }
            _ => unreachable!("a process runs"),
        };
        machine.inbox.clear();
        (machine.epoch, machine.due, machine.paused_until) = (machine.epoch + 1, [None; 3], 0);
        let epoch = machine.epoch;
        self.after(down, Event::Start { id, epoch });
    }
}
