//! Decides which program a machine starts, and describes a member in the same terms for both programs.

use quorate_core::NodeId;
use quorate_etcd::adapter::{self, Status};

use super::counts::Count;
use super::directory;
use super::etcd::{self, Etcd};
use super::forced::Forced;
use super::guest::{Guest, Input};
use super::quorate::Observed;
use super::scene::Scene;
use crate::devices::disk::SimDisk;
use crate::devices::time::Nanos;
use crate::devices::trace::Kind;
use crate::env::event::{Event, queue};
use crate::env::machine::CrashKind;
use crate::env::member::{Process, following};
use crate::env::timeline::TimelineEvent;
use crate::oracles::{Oracle, Violation};
use crate::plan::addresses::initial_member_id;
use crate::plan::migration::{Program, place};
use crate::plan::workload::extremes::Extremes;

/// The size that a large store reports.
const LARGE_BYTES: u64 = 100 << 20;
/// The size of the archive of etcd's entries. It makes a transfer span several files.
const ARCHIVE_BYTES: u64 = 256 << 10;

/// The program whose data a machine has.
pub(super) enum Software {
    /// The member has never started.
    None,
    StoppedEtcd(etcd::Disk),
    Etcd(Box<Etcd>),
    /// The machine's own disks have the data, and the host runs the process.
    Quorate,
    Forced(Box<Forced>),
}

/// The state that a machine has in a migration, in addition to [`crate::env::machine::Machine`].
pub(super) struct Site {
    /// The program of the next process.
    pub(super) program: Program,
    pub(super) software: Software,
    pub(super) inbox: Vec<Input>,
    /// The time at which each [`Task`](crate::env::migration::Task) of the guest runs next.
    pub(super) due: [Option<Nanos>; 3],
    pub(super) observed: Observed,
    /// The term and the index of the last entry that a Quorate member has received only as part of a state.
    pub(super) originals_after: (u64, u64),
}

/// A member and its process.
#[derive(Clone, Copy)]
pub(super) struct Member<'a> {
    pub(super) program: Program,
    pub(super) etcd: Option<&'a Etcd>,
    pub(super) quorate: Option<&'a Process>,
}

impl Site {
    pub(super) fn new(program: Program) -> Self {
        let (inbox, due, observed, originals_after) = Default::default();
        Self { program, software: Software::None, inbox, due, observed, originals_after }
    }
}

impl Software {
    pub(super) fn guest(&mut self) -> Option<&mut dyn Guest> {
        match self {
            Self::Etcd(etcd) => Some(&mut **etcd),
            Self::Forced(forced) => Some(&mut **forced),
            _ => None,
        }
    }
}

impl<'a> Member<'a> {
    pub(super) fn runs_etcd(self) -> bool {
        self.etcd.is_some()
    }

    /// Returns the process that has the applied state.
    pub(super) fn process(self) -> Option<&'a Process> {
        self.quorate.or(self.etcd.map(Etcd::frontend))
    }

    /// Returns whether the member has started and is fit to serve clients.
    pub(super) fn is_serving(self) -> bool {
        self.etcd.is_some_and(Etcd::is_serving) || self.quorate.is_some_and(|it| it.gate().is_healthy())
    }

    /// Returns the leader that the member follows.
    pub(super) fn leader(self) -> Option<NodeId> {
        self.etcd.map_or_else(|| self.quorate?.status().leader, Etcd::leader)
    }

    /// Returns the term and the index of the last entry in the log of a running member.
    pub(super) fn log_position(self) -> Option<(u64, u64)> {
        self.etcd.map(Etcd::log_position).or(self.quorate.map(Process::log_position))
    }

    /// Returns the adapter's status, if this is a Quorate member that follows etcd.
    pub(super) fn following(self) -> Option<&'a Status> {
        self.quorate?.adapter_status()
    }
}

impl Scene<'_> {
    pub(super) fn member(&self, id: NodeId) -> Member<'_> {
        let site = &self.sites[place(id)];
        let etcd = if let Software::Etcd(etcd) = &site.software { Some(&**etcd) } else { None };
        Member { program: site.program, etcd, quorate: self.env.machines[place(id)].process.as_ref() }
    }

    /// Returns the IDs of all members in the plan, including those that are not added yet or were removed.
    pub(super) fn ids(&self) -> impl Iterator<Item = NodeId> + use<> {
        (0..self.sites.len()).map(initial_member_id)
    }

    /// Returns the members that have a process and meet `condition`.
    pub(super) fn running(&self, condition: impl Fn(NodeId, Member<'_>) -> bool) -> Vec<NodeId> {
        self.ids().filter(|id| self.member(*id).process().is_some() && condition(*id, self.member(*id))).collect()
    }

    /// Starts member `id` now, unless it runs.
    pub(super) fn start(&mut self, id: NodeId) {
        let (now, member) = (self.now(), place(id));
        let machine = &mut self.env.machines[member];
        machine.id = Some(id);
        self.env.events.push(now, queue::NEMESIS, Event::Start { member, epoch: machine.epoch });
    }

    /// Ends the process of member `id`, if one runs, and starts the next one after the time `down`.
    pub(super) fn kill(&mut self, id: NodeId, is_power_cut: bool, down: Nanos) {
        if self.env.machines[place(id)].is_running() {
            self.env.kill(
                self.now(),
                place(id),
                down,
                if is_power_cut { CrashKind::Power } else { CrashKind::Process },
            );
            self.end_killed_guests();
        }
    }

    /// Drops the guests whose machines have crashed since the last call.
    pub(super) fn end_killed_guests(&mut self) {
        for (member, site) in self.sites.iter_mut().enumerate() {
            if matches!(site.software, Software::Etcd(_) | Software::Forced(_)) && !self.env.machines[member].has_guest
            {
                (site.inbox, site.due) = Default::default();
                if let Software::Etcd(etcd) = std::mem::replace(&mut site.software, Software::Quorate) {
                    site.software = Software::StoppedEtcd(etcd.crash(self.env));
                }
            }
        }
    }

    /// Starts a guest, or prepares the disks for Quorate. Returns whether the host has to start a member.
    pub(super) fn prepare_start(&mut self, member: usize, epoch: u64) -> Result<bool, Violation> {
        let (now, id, machine) = (self.now(), initial_member_id(member), &mut self.env.machines[member]);
        if machine.epoch != epoch || machine.is_running() {
            return Ok(false);
        }
        if machine.id != Some(id) {
            machine.following = None; // A drill of the final phase has added this member.
            return Ok(true);
        }
        if self.checks.state.members.is_removed(id) {
            self.env.retire(now, member, id);
            return Ok(false);
        }
        let is_forced = self.set_options(member);
        let (software, name) = match self.prepare_directory(id)? {
            Some(disk) => (Software::Etcd(Box::new(Etcd::start(self.env, id, disk))), "etcd"),
            None if is_forced => (Software::Forced(Box::new(Forced::start(self.env, id)?)), "a new cluster"),
            None => {
                self.checks.switch.quorates.insert(id);
                self.sites[member].observed = Observed::default();
                return Ok(true);
            }
        };
        let machine = &mut self.env.machines[member];
        (machine.has_guest, machine.epoch, self.sites[member].software) = (true, epoch + 1, software);
        self.oracles.leases.observe_start(now, member);
        self.env.trace.event(now, Kind::Member, member, 0, &[], || format!("starts {name}"));
        self.env.recorder.note(now, || TimelineEvent::Started { member, text: format!("starts {name}") });
        self.schedule_guest(member);
        Ok(false)
    }

    /// Sets the options with which Quorate starts on this machine. Returns whether they force a new cluster.
    fn set_options(&mut self, member: usize) -> bool {
        let (plan, machine) = (&self.plan, &mut self.env.machines[member]);
        let adapter = adapter::Config {
            forbids_unplanned_switch: plan.forbids_unplanned_switch,
            learners_max: plan.learners_max,
        };
        let options = machine.following.get_or_insert_with(|| following::Options {
            adapter,
            is_forced: false,
            difference: None,
            history_bytes: plan.is_large.then_some(LARGE_BYTES),
            archive: SimDisk::new(),
            archive_bytes: if Extremes::draw(&self.env.setup).has_large_requests { LARGE_BYTES } else { ARCHIVE_BYTES },
        });
        (options.adapter, machine.joins) = (adapter, true);
        options.is_forced
    }

    /// Returns the directory on which etcd starts, or `None` once the machine's disks are ready for Quorate.
    fn prepare_directory(&mut self, id: NodeId) -> Result<Option<etcd::Disk>, Violation> {
        let (is_switched, is_founder) = (self.checks.switch.at.is_some(), id.0 <= self.plan.founders);
        let site = &mut self.sites[place(id)];
        match (std::mem::replace(&mut site.software, Software::Quorate), site.program) {
            (Software::None, _) if is_founder => return Ok(Some(etcd::Disk::of_founder(self.plan.founders))),
            (Software::None, Program::Etcd) => return Ok(Some(etcd::Disk::default())),
            (Software::StoppedEtcd(disk), Program::Etcd) => return Ok(Some(disk)),
            (Software::None, Program::Quorate) if !is_switched => {
                self.checks.counts.add(Count::Joins, 1);
                directory::join_etcd(self.env, id, &self.checks.state.members);
            }
            (Software::StoppedEtcd(disk), Program::Quorate) => match directory::convert(self.env, id, &disk, self.plan)
            {
                Ok(()) => {
                    self.checks.counts.add(Count::Takeovers, 1);
                    site.originals_after = (disk.log.start.1, disk.log.start.0);
                }
                Err(error) if is_founder => {
                    return Err(Oracle::Recovery.violation(format!("{id:?} cannot convert etcd's data: {error}")));
                }
                // This etcd has not got as far as its own addition. After the switch, the member can recover without it.
                Err(_) => return Ok((!is_switched).then_some(disk)),
            },
            _ => {}
        }
        Ok(None)
    }
}
