//! The ending of a run that has the archiver. It follows the final checks, on the same machines and event queue.
//!
//! The archive must become current. Some runs then perform a drill (`archive/drills.rs`), and others replace the cluster
//! by an earlier state (`archive/second_act.rs`). Finally, the oracle reads the whole bucket.

use std::sync::Arc;

use quorate_core::Blob;
use quorate_core::command::Command;
use quorate_core::replica::io::Request;
use quorate_core::request::PutRequest;
use quorate_core::rng::Rng;
use quorate_member::archive::{Id, Report, Timeline};

use self::second_act::SecondAct;
use crate::devices::bucket::Condition;
use crate::devices::name::Name;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::archive::Archive;
use crate::env::machine::CrashKind;
use crate::env::member::Process;
use crate::env::timeline::TimelineEvent;
use crate::nemesis::faults::heal_all;
use crate::oracles::Verdict;
use crate::oracles::archive::audit::Audit;
use crate::oracles::archive::{ArchiveOracle, CATCH_UP_TIME_MAX, Checked, Failure, list};
use crate::plan::draw::one_of;
use crate::plan::swarm::archive::{AMPLE_BYTES, STREAM};
use crate::plan::swarm::{Stream, pick};
use crate::simulation::World;

mod drills;
mod second_act;

/// The interval at which the ending writes and checks its conditions.
const STEP: Nanos = 100 * MILLI;

/// A member that is down for this time starts only when the ending starts it.
const FOREVER: Nanos = 100_000 * SECOND;

/// A part of the ending, with its description.
type Scene = (&'static str, fn(&mut Ending<'_>) -> Checked);

/// Performs the ending, if the run has an archive.
pub(super) fn follow_run(world: &mut World) -> Verdict {
    let Some(archive) = &mut world.env.archive else { return Ok(()) };
    let rng = Rng::new(archive.rng.next_u64());
    // The seed alone chooses the scene, so that it stays the same while a run is shrunk.
    let choices = &mut world.env.setup.stream(Stream::Drill, STREAM);
    let drill = one_of(choices, &drills::DRILLS);
    let scene = pick(
        choices,
        &[
            (1, None),
            (1, Some(second_act::FORCE)),
            (4, Some(drill)),
            (1, Some(second_act::RESTORE)),
            (1, Some(second_act::ROLLBACK)),
        ],
    );
    world.env.clear_priorities(world.now());
    let ending = &mut Ending { now: world.now(), world, rng, second_act: None };
    ending.settle()?;
    if let Some((name, perform)) = scene {
        ending.note(format!("tests the archive with {name}"));
        perform(ending).map_err(|Failure(it)| it.redescribed(|text| format!("with {name}: {text}")))?;
    }
    ending.wait("a follower's lookup", |ending| Ok(!ending.has_failed_lookup()))?;
    ending.world.oracles.check_reports(&mut ending.world.env)?;
    Ok(ending.audit().check()?)
}

/// Drives the simulation after its final phase.
struct Ending<'a> {
    world: &'a mut World,
    now: Nanos,
    rng: Rng,
    /// Runs the members once the cluster has been replaced.
    second_act: Option<SecondAct>,
}

impl Ending<'_> {
    fn env(&mut self) -> &mut Env {
        &mut self.world.env
    }

    fn archive(&mut self) -> &mut Archive {
        self.world.env.archive.as_mut().expect("the run has an archive")
    }

    fn oracle(&mut self) -> &mut ArchiveOracle {
        self.world.oracles.archive.as_mut().expect("the run has an archive")
    }

    fn audit(&mut self) -> Audit<'_> {
        self.world.oracles.audit_archive(&mut self.world.env)
    }

    fn list(&mut self, timeline: Id) -> Checked<Timeline> {
        list(&mut self.archive().bucket.objects, timeline)
    }

    fn leader(&self) -> Checked<usize> {
        self.world.env.leader().ok_or_else(|| Failure::suspicion("there is no leader"))
    }

    fn process(&self, member: usize) -> Checked<&Process> {
        self.world.env.machines[member]
            .process
            .as_ref()
            .ok_or_else(|| Failure::suspicion(format!("{member} is down", member = Name(member))))
    }

    /// Returns the machines of the voters.
    fn voters(&self) -> Vec<usize> {
        match &self.second_act {
            Some(second_act) => second_act.voters.clone(),
            None => self.world.oracles.probe_targets(&self.world.env),
        }
    }

    /// Returns the report of the leader's archiver.
    fn report(&self) -> Checked<Report> {
        self.world.env.archive_report().cloned().ok_or_else(|| Failure::suspicion("the leader does not archive"))
    }

    /// Whether a voter reports that it does not find the leader's uploads.
    fn has_failed_lookup(&self) -> bool {
        let machines = self.voters().into_iter().map(|member| &self.world.env.machines[member]);
        let mut archivers = machines.filter_map(|it| Some((&it.archiver.as_ref()?.archiver, it.clock.read(self.now))));
        archivers.any(|(archiver, now)| archiver.failed_lookup(now).is_some())
    }

    /// Adds a step to the trace and the timeline.
    fn note(&mut self, text: String) {
        let (env, now) = (&mut self.world.env, self.now);
        env.trace.event(now, Kind::Cluster, 0, 0, &[], || text.clone());
        env.recorder.note(now, || TimelineEvent::Fault { text, members: 0, until: now });
    }

    /// Kills a member, which stays down until [`Ending::start_all`].
    fn kill(&mut self, member: usize) {
        self.world.env.kill(self.now, member, FOREVER, CrashKind::Process);
    }

    fn kill_all(&mut self) {
        self.world.env.members().into_iter().for_each(|member| self.kill(member));
    }

    /// Starts the members of the first cluster that are down.
    fn start_all(&mut self) {
        heal_all(&mut self.world.env, self.now);
    }

    /// Restarts all members so that their backlogs lose no entry, and returns the timeline once it is current. A backlog
    /// would otherwise overflow, or be emptied by a snapshot. The members also get the same flags.
    fn restart_with_ample_backlogs(&mut self) -> Checked<Timeline> {
        self.archive().settings.backlog_bytes = AMPLE_BYTES;
        self.archive().settings.careless = None;
        Arc::make_mut(&mut self.env().setup).knobs.catchup_entries = 1_000;
        self.kill_all();
        self.settle()
    }

    /// Submits a put of a new value to the leader, if there is one.
    fn put(&mut self) {
        let key = Blob::copy(&[b'~', one_of(&mut self.rng, b"abcdefgh")]);
        let value = Blob::copy(&self.rng.next_u64().to_le_bytes());
        let put = PutRequest::new(key, value);
        let Some(leader) = self.world.env.leader() else { return };
        self.world.env.with_process(self.now, leader, |process| {
            process.submit(Request::Command(Command::Put(put).into()));
        });
    }

    /// Lets `span` pass without writes.
    fn run_idle(&mut self, span: Nanos) -> Checked {
        self.now += span;
        match &mut self.second_act {
            Some(second_act) => second_act.advance(self.world, self.now),
            None => Ok(self.world.advance_after_end(self.now)?),
        }
    }

    /// Lets `span` pass, with a put in about every third step.
    fn run_with_load(&mut self, span: Nanos) -> Checked {
        (0..span / STEP).try_for_each(|_| {
            if self.rng.chance(1, 3) {
                self.put();
            }
            self.run_idle(STEP)
        })
    }

    /// Runs until `is_done` holds, which must take less than [`CATCH_UP_TIME_MAX`].
    fn wait(&mut self, what: &str, mut is_done: impl FnMut(&mut Self) -> Checked<bool>) -> Checked {
        let deadline = self.now + CATCH_UP_TIME_MAX;
        while !is_done(self)? {
            suspect_unless!(self.now < deadline, "{what} takes too long: {:?}", self.world.env.archive_report());
            self.run_idle(STEP)?;
        }
        Ok(())
    }

    /// Ends all faults, and waits until the state of all voters is restorable. Returns its timeline.
    fn settle(&mut self) -> Checked<Timeline> {
        self.archive().bucket.condition = Condition::Healthy;
        if self.second_act.is_none() {
            self.start_all();
        }
        self.run_idle(STEP)?;
        let mut current = None;
        self.wait("catching up", |ending| {
            ending.add_forgotten_keys()?;
            current = ending.current_timeline()?;
            Ok(current.is_some())
        })?;
        Ok(current.expect("the wait has ended"))
    }

    /// Returns the leader's timeline, if the cluster is quiet and the timeline has its state.
    fn current_timeline(&mut self) -> Checked<Option<Timeline>> {
        let Ok(Report { timeline: Some(id), restorable: Some(point), is_current: true, .. }) = self.report() else {
            return Ok(None);
        };
        let is_quiet = |it: &Process| {
            it.gate().is_healthy()
                && it.published().applied == point.index
                && it.replica().raft().status().last == point.index
        };
        let are_quiet = self.voters().into_iter().all(|member| self.process(member).is_ok_and(is_quiet));
        if !are_quiet || !self.archive().bucket.is_idle() {
            return Ok(None);
        }
        let is_forked = self.oracle().histories.iter().filter(|it| it.timelines.contains(&id)).count() > 1;
        let is_exact = !is_forked && self.audit().is_checked(id);
        let has_point = |it: &Timeline| it.ranges().iter().any(|range| range.last.hash == point.hash || !is_exact);
        let timeline = self.list(id).ok().filter(has_point);
        // An inconsistent storage misleads the archiver until its next listing.
        require!(timeline.is_some() || !self.oracle().is_consistent, "{point:?} is reported, but not restorable");
        Ok(timeline)
    }
}
