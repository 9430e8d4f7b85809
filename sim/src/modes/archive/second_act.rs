//! Replaces the cluster by an earlier state of itself. The new cluster continues on the same machines and bucket.
//!
//! The oracles of consensus would reject a cluster that has lost committed entries. [`SecondAct`] therefore runs the
//! members in place of the host, without faults or clients. The archivers, their oracle and the rules of each step stay.

use quorate_core::LogIndex;
use quorate_core::entry::{FEATURE_LEVEL, RESTORED_LOG_START};
use quorate_core::store::View;
use quorate_etcd::snapshot::{CHECKSUM_BYTES, Export, RaftPosition};
use quorate_member::archive::Target;
use quorate_member::backend::Backend as _;

use super::{Ending, Scene};
use crate::devices::bucket::{Condition, UNREADABLE_HEAD};
use crate::devices::name::Name;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::env::member::{Actions, BrokenRule, Committed, Flags, Process, Start};
use crate::host::archive::{carry_out, run_turn};
use crate::modes::disasters::{backup, rebuild};
use crate::oracles::Oracles;
use crate::oracles::archive::Checked;
use crate::oracles::archive::audit::revision_in;
use crate::plan::addresses::initial_member_id;
use crate::plan::draw::one_of;
use crate::plan::swarm::archive::{ArchiveSetup, KEY};
use crate::simulation::World;

pub(super) const RESTORE: Scene = ("a restore", restore);
pub(super) const FORCE: Scene = ("a forced cluster", force);
pub(super) const ROLLBACK: Scene = ("a rollback of all disks", roll_back);

/// The time for which the new cluster writes before it must be archived. It covers a listing of its timeline.
const LOAD_TIME: Nanos = 10 * SECOND;

/// Whether a state accepts a put from any client.
fn accepts_puts(view: &View) -> bool {
    view.alarms().next().is_none() && !view.auth().is_enabled()
}

/// Replaces the cluster by an export of its archive. The new cluster has the same ID, but must not touch the old objects.
fn restore(ending: &mut Ending<'_>) -> Checked {
    let timeline = ending.settle()?;
    if !ending.audit().is_checked(timeline.id()) {
        return Ok(());
    }
    let range = one_of(&mut ending.rng, &timeline.ranges());
    let mut exports = Vec::new();
    for target in [Target::Revision(revision_in(&range, &mut ending.rng)), Target::Latest] {
        exports.extend(ending.audit().restore(&timeline, target)?.ok());
    }
    let Some(restored) = exports.into_iter().find(|it| accepts_puts(&it.store.view())) else { return Ok(()) };
    let (applied, term) = restored.store.applied();
    let position = RaftPosition { applied, term, voters: Vec::new() };
    let mut export = Export::new(restored.store.view(), restored.backend.snapshot(), &position);
    let mut file = Vec::from_iter(std::iter::from_fn(|| export.next_piece())).concat();
    file.truncate(file.len() - CHECKSUM_BYTES);
    let rows = backup::import(file.into(), 0)?;

    ending.note(format!("restores revision {} on new disks", restored.point.revision));
    ending.kill_all();
    let voters = Vec::from_iter(0..ending.env().setup.members);
    let ids = Vec::from_iter(voters.iter().copied().map(initial_member_id));
    for (machine, id) in ending.world.env.machines.iter_mut().zip(&ids) {
        (machine.id, machine.joins, machine.supported_level) = (Some(*id), false, FEATURE_LEVEL);
        machine.replace_disk();
        machine.disk = rebuild::write_restored(*id, ids.clone(), &rows, &mut machine.backends, &mut ending.rng)?;
    }
    let history = ending.oracle().history().fork(restored.point.revision);
    ending.oracle().histories.push(history);
    // The new cluster may overtake the old one before it reaches the storage.
    ending.archive().bucket.condition = one_of(&mut ending.rng, &[Condition::Healthy, Condition::Down]);
    ending.begin_second_act(SecondAct { voters, executed: RESTORED_LOG_START.0 }, false)?;
    expect_own_timeline(ending)
}

/// Starts one member with `--force-new-cluster`. It has lost nothing, but it could be a copy of a running cluster.
fn force(ending: &mut Ending<'_>) -> Checked {
    ending.restart_with_ample_backlogs()?;
    let (leader, executed) = (ending.leader()?, ending.world.oracles.consensus.last_committed());
    if !accepts_puts(&ending.process(leader)?.published().view) {
        return Ok(());
    }
    ending.kill_all();
    let revision = ending.oracle().history().revision();
    let history = ending.oracle().history().fork(revision);
    ending.oracle().histories.push(history);
    ending.begin_second_act(SecondAct { voters: vec![leader], executed }, true)?;
    expect_own_timeline(ending)
}

/// The new cluster must start its own timeline, even beside a head that it cannot read.
fn expect_own_timeline(ending: &mut Ending<'_>) -> Checked {
    if ending.rng.chance(1, 3) {
        ending.archive().bucket.objects.0.insert(UNREADABLE_HEAD.into(), "".into());
    }
    ending.run_with_load(LOAD_TIME)?;
    ending.settle()?;
    ending.archive().bucket.objects.0.remove(UNREADABLE_HEAD);
    let histories = &ending.oracle().histories;
    require!(histories[0].timelines.is_disjoint(&histories[1].timelines), "two clusters share a timeline");
    Ok(())
}

/// Gives all members older disks, so that the cluster loses archived entries and reuses their revisions. It must move to
/// another timeline. If it cannot see those entries, as if a copy uploaded them later, it first forks the timeline.
///
/// Exemption: a cluster whose disks and head were rolled back forks its timeline, and an export may come from either
/// side.
fn roll_back(ending: &mut Ending<'_>) -> Checked {
    ending.restart_with_ample_backlogs()?;
    if !accepts_puts(&ending.process(ending.leader()?)?.published().view) {
        return Ok(());
    }
    let (voters, executed) = (ending.voters(), ending.world.oracles.consensus.last_committed());
    let (revision, mut objects) = (ending.oracle().history().revision(), ending.archive().bucket.objects.0.clone());
    ending.kill_all();
    let disks = Vec::from_iter(ending.env().machines.iter().map(|it| (it.disk.copy(), it.backends.copy())));
    ending.settle()?;
    ending.put();
    ending.run_with_load(2 * SECOND)?;
    let (former, forks) = (ending.settle()?.id(), ending.rng.chance(1, 2));

    ending.note(format!("returns all disks{} to revision {revision}", if forks { " and objects" } else { "" }));
    ending.kill_all();
    for (machine, (log, state)) in ending.env().machines.iter_mut().zip(disks) {
        (machine.disk, machine.backends) = (log, state);
    }
    let history = ending.oracle().history().fork(revision);
    ending.oracle().histories.push(history);
    ending.oracle().is_consistent = false;
    if forks {
        std::mem::swap(&mut ending.archive().bucket.objects.0, &mut objects);
    }
    ending.begin_second_act(SecondAct { voters, executed }, false)?;
    if forks {
        ending.run_with_load(LOAD_TIME / 2)?;
        ending.archive().bucket.objects.0.extend(objects);
        ending.run_with_load(LOAD_TIME)?;
    }
    ending.settle()?;
    let continues = ending.oracle().history().timelines.contains(&former);
    require!(forks || !continues, "the cluster continues a history that it has lost");
    Ok(())
}

impl Ending<'_> {
    /// Starts the new cluster in place of the old one.
    fn begin_second_act(&mut self, second_act: SecondAct, is_forced: bool) -> Checked {
        self.second_act = Some(second_act);
        self.start_voters(is_forced)
    }

    /// Restarts the new cluster with keys if its leader asks for them, as an operator would. A leader may refuse to
    /// archive only if no voter has keys, because it adopts those of any voter.
    pub(super) fn add_forgotten_keys(&mut self) -> Checked {
        let is_refused = self.report().is_ok_and(|it| it.timeline.is_none() && it.encrypted_neighbor.is_some());
        if self.second_act.is_none() || !is_refused {
            return Ok(());
        }
        let settings = self.archive().settings;
        if self.voters().into_iter().any(|member| !settings.flags(member).recipients.is_empty()) {
            return Ok(());
        }
        self.note("restarts all members with the forgotten keys".to_owned());
        self.archive().settings = ArchiveSetup { key: Some(KEY), careless: None, ..settings };
        self.kill_all();
        self.start_voters(false)
    }

    /// Starts all voters, once the frames of their previous processes have been lost.
    fn start_voters(&mut self, is_forced: bool) -> Checked {
        self.run_idle(5 * SECOND)?;
        self.voters().into_iter().try_for_each(|member| self.start_process(member, is_forced))
    }

    fn start_process(&mut self, member: usize, is_forced: bool) -> Checked {
        let (env, now) = (&mut self.world.env, self.now);
        let (setup, machine) = (&env.setup, &mut env.machines[member]);
        machine.epoch += 1;
        (machine.next_turn, machine.next_apply, machine.next_sync) = (None, None, None);
        let start = Start {
            machine: member,
            member: machine.id.expect("a voter has a machine"),
            voters: (0..setup.members).filter(|_| !machine.joins).map(initial_member_id).collect(),
            joins: machine.joins,
            active_configs: None,
            initial_members: setup.members,
            churn: setup.churn,
            is_excluded: false,
            begins_with_majority: false,
            level: machine.supported_level,
            knobs: &setup.knobs,
            policies: &setup.policies,
            now: machine.clock.read(now),
        };
        let disks = (&machine.disk, &machine.backends);
        let flags = Flags { forces_new_cluster: is_forced, is_archived: true, ..Flags::default() };
        let started = Process::start_with(&start, flags, disks, &mut self.rng, None, BrokenRule::attach);
        let mut process =
            started.map_err(|error| format!("{member} does not start: {error:?}", member = Name(member)))?;
        for other in env.machines.iter_mut().filter_map(|machine| machine.process.as_mut()) {
            other.accept_stream(&process);
            process.accept_stream(other);
        }
        env.machines[member].process = Some(env.with_archiver(now, member, process));
        env.members().into_iter().for_each(|member| env.schedule_turns(now, member));
        Ok(())
    }
}

/// Runs the members of the new cluster.
pub(super) struct SecondAct {
    /// The machines of the voters.
    pub(super) voters: Vec<usize>,
    /// The last entry that the cluster's history has.
    executed: LogIndex,
}

impl SecondAct {
    /// Handles the events of members and archivers up to the time `until`, and drops all others.
    pub(super) fn advance(&mut self, World { env, oracles, .. }: &mut World, until: Nanos) -> Checked {
        while env.events.next_at().is_some_and(|at| at <= until) {
            let Some((now, event)) = env.events.pop() else { break };
            match event {
                Event::ArchiverTurn { member, epoch, reply } => run_turn(env, oracles, now, (member, epoch), reply)?,
                Event::StorageRequest(request) => carry_out(env, oracles, now, *request)?,
                Event::Frame { to, sender, bytes, .. } => env.with_process(now, to, |it| it.receive(sender, bytes)),
                Event::Turn { member, epoch, .. }
                | Event::Synced { member, epoch, .. }
                | Event::Apply { member, epoch, .. }
                    if env.machines[member].epoch == epoch =>
                {
                    let actions = run_thread(env, now, member, &event)?;
                    self.perform(env, oracles, now, member, actions);
                    env.note_status(now, member);
                    env.schedule_turns(now, member);
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Adds a member's newly committed entries to the history, and sends its frames.
    fn perform(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos, from: usize, actions: Actions) {
        for committed in actions.committed {
            let Committed::Entries(_, entries) = committed else { continue };
            for entry in entries {
                if entry.index > self.executed {
                    self.executed = entry.index;
                    oracles.archive.iter_mut().for_each(|oracle| oracle.history().execute(&entry));
                }
            }
        }
        let (sender, epoch) = (env.machines[from].id.expect("a voter has an ID"), env.machines[from].epoch);
        for (frame, at) in actions.frames.into_iter().zip(now + MILLI..) {
            let Some(to) = env.machine_of(frame.to) else { continue };
            let (receiver, bytes, clock) = (frame.to, frame.bytes, Box::default());
            let event = Event::Frame { from, to, epoch, sender, receiver, bytes, clock };
            env.events.push(at, queue::frame(from, to, 0), event);
        }
    }
}

/// Runs a turn of the driver, the log writer or the applier, unless it was rescheduled.
fn run_thread(env: &mut Env, now: Nanos, member: usize, event: &Event) -> Checked<Actions> {
    let (machine, mut actions) = (&mut env.machines[member], Actions::default());
    machine.update_archive_clock(now);
    let local = machine.clock.read(now);
    let Some(process) = &mut machine.process else { return Ok(actions) };
    let is_due = |next: &mut Option<Nanos>, at| next.take_if(|next| *next == at).is_some();
    match *event {
        Event::Turn { at, .. } if is_due(&mut machine.next_turn, at) => process.turn(local, &mut actions),
        Event::Synced { at, .. } if is_due(&mut machine.next_sync, at) => {
            process.synced(false).map_err(|error| format!("{member} cannot sync: {error}", member = Name(member)))?;
        }
        Event::Apply { at, .. } if is_due(&mut machine.next_apply, at) => {
            let applied = process.apply(local, usize::MAX, &mut actions);
            applied.map_err(|error| format!("{member} cannot store its state: {error}", member = Name(member)))?;
            actions.history.drain(..).for_each(|read| process.history_read(read.run()));
        }
        _ => {}
    }
    process.broken_rule.check(member)?;
    require!(actions.diverged.is_none(), "the state of {member} has diverged", member = Name(member));
    Ok(actions)
}
