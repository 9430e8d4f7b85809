//! A cluster with an archiver in each member, and the rules that hold at each of their steps.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_core::auth::{AuthCommand, AuthRevision};
use quorate_core::command::Command;
use quorate_core::replica::io::Request;
use quorate_core::request::{DeleteRangeRequest, KeyRange, Lease, PutRequest};
use quorate_core::rng::Rng;
use quorate_core::{Blob, Instant, LeaseId, Ttl};
use quorate_member::archive::{
    Action, Archiver, Backlog, Config, Id, Range, Report, Timeline, WallTime, read_timelines,
};

use super::bucket::{Bucket, Condition};
use super::oracle::{Audit, History};
use crate::devices::backend::SimSnapshot;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::modes::disasters::cluster::TrialCluster;
use crate::modes::disasters::{Outcome, below};
use crate::plan::workload::caller::one_of;

/// The time between two turns of the archivers.
pub(super) const STEP: Nanos = 100 * MILLI;
/// A backlog of this size never overflows in a trial.
pub(super) const AMPLE_BYTES: usize = 1 << 20;
/// This covers several listings that get no reply.
const SETTLING_TIME: Nanos = 1_000 * SECOND;
const SECRET: &str = "the secret of a token";

pub(super) struct Site<'a> {
    pub(super) cluster: &'a mut TrialCluster,
    pub(super) rng: &'a mut Rng,
    pub(super) bucket: Bucket,
    pub(super) config: Config,
    pub(super) backlog_bytes: usize,
    /// The last history is the running cluster's.
    pub(super) histories: Vec<History>,
    /// The requests since a scenario has cleared this list.
    pub(super) requests: Vec<Action>,
    /// The storage has kept each object and listed it, and no disk was rolled back.
    pub(super) is_consistent: bool,
    /// The archivers are told that their members have diverged.
    pub(super) is_diverged: bool,
    /// The wall clock, in milliseconds.
    pub(super) clock: Arc<AtomicU64>,
    clock_max: WallTime,
    archivers: BTreeMap<usize, (Archiver<SimSnapshot>, Backlog)>,
}

impl<'a> Site<'a> {
    pub(super) fn new(cluster: &'a mut TrialCluster, rng: &'a mut Rng) -> Self {
        let mut config = Config::new(Duration::from_nanos(cluster.knobs.election));
        config.segment_interval = one_of(rng, &[config.segment_interval, Duration::from_secs(1)]);
        config.object_bytes = one_of(rng, &[config.object_bytes, 1_000]);
        config.base_interval = one_of(rng, &[config.base_interval, Duration::from_secs(3)]);
        config.retention = one_of(rng, &[None, Some(0), Some(5), Some(5)]).map(Duration::from_secs);
        (config.base_pause, config.check_interval) = (Duration::from_secs(3), Duration::from_secs(8));
        let backlog_bytes = one_of(rng, &[AMPLE_BYTES, AMPLE_BYTES, 2_000]);
        cluster.steps.push(format!("{config:?} with a backlog of {backlog_bytes} bytes"));
        let (clock, histories) = (Arc::new(AtomicU64::new(1_800_000_000_000)), vec![History::default()]);
        let (bucket, requests, clock_max, archivers) = Default::default();
        Self {
            cluster,
            rng,
            bucket,
            config,
            backlog_bytes,
            histories,
            requests,
            is_consistent: true,
            is_diverged: false,
            clock,
            clock_max,
            archivers,
        }
    }

    pub(super) fn history(&mut self) -> &mut History {
        self.histories.last_mut().expect("there is always a cluster")
    }

    pub(super) fn time(&self) -> WallTime {
        WallTime(self.clock.load(Ordering::Relaxed))
    }

    pub(super) fn audit(&self) -> Audit<'_> {
        Audit { objects: self.bucket.objects.clone(), histories: &self.histories }
    }

    /// Returns the leader's report.
    pub(super) fn report(&self) -> Option<Report> {
        self.archivers.get(&self.cluster.leader().ok()?)?.0.report().cloned()
    }

    /// Lists a timeline as a reader would.
    pub(super) fn list(&mut self, id: Id) -> Option<Timeline> {
        read_timelines(&mut self.bucket.objects).ok()?.into_iter().find(|timeline| timeline.id() == id)
    }

    /// Starts the members that do not run, and the archivers that are missing.
    pub(super) fn start_all(&mut self) -> Outcome {
        for member in 0..self.cluster.nodes.len() {
            self.cluster.nodes[member].held = None;
            if self.cluster.nodes[member].process.is_none() {
                self.cluster.start(member, None)?;
            }
            self.archivers.entry(member).or_insert_with(|| {
                let (clock, node) = (Arc::clone(&self.clock), &mut self.cluster.nodes[member]);
                let backlog = Backlog::new(self.backlog_bytes, move || WallTime(clock.load(Ordering::Relaxed)));
                node.process = node.process.take().map(|process| process.archiving(backlog.clone()));
                (Archiver::new(self.config, backlog.clone(), self.rng.next_u64()), backlog)
            });
        }
        Ok(())
    }

    /// Ends a member without warning its archiver.
    pub(super) fn kill(&mut self, member: usize) -> Outcome {
        self.archivers.remove(&member);
        self.cluster.stop(member)
    }

    pub(super) fn kill_all(&mut self) -> Outcome {
        (0..self.cluster.nodes.len()).try_for_each(|member| self.kill(member))
    }

    pub(super) fn archiver(&mut self, member: usize) -> &mut Archiver<SimSnapshot> {
        &mut self.archivers.get_mut(&member).expect("the member runs").0
    }

    /// Sends a put of a new value to a member.
    pub(super) fn put(&mut self, member: usize, lease: Option<LeaseId>) {
        let (key, value) = (self.key(), Blob::copy(&self.rng.next_u64().to_le_bytes()));
        let put = PutRequest { key, value, lease, prev_kv: false, ignore_value: false, ignore_lease: false };
        self.submit(member, Command::Put(put));
    }

    fn key(&mut self) -> Blob {
        Blob::copy(&[one_of(self.rng, b"abcdefgh")])
    }

    fn submit(&mut self, member: usize, command: Command) {
        if let Some(process) = &mut self.cluster.nodes[member].process {
            process.submit(Request::Command(command.into()));
        }
    }

    /// Sends one random command, or a few that share a batch.
    pub(super) fn write(&mut self) {
        let member = below(self.rng, self.cluster.nodes.len());
        let command = match self.rng.below(12) {
            0 => Command::DeleteRange(DeleteRangeRequest { range: KeyRange::From(self.key()), prev_kv: false }),
            1..4 => Command::Compact { revision: self.history().revision() },
            4 => Command::Auth(AuthCommand::OpenSession {
                name: "root".into(),
                revision: AuthRevision(1),
                secret: SECRET.into(),
            }),
            5 => {
                let leases = [1, 2, 3].map(LeaseId);
                for id in leases {
                    self.submit(member, Command::LeaseGrant(Lease { id, ttl: Ttl(100_000) }));
                    self.put(member, Some(id));
                }
                Command::LeaseExpire(leases.into())
            }
            _ => return (0..=self.rng.below(2)).for_each(|_| self.put(member, None)),
        };
        self.submit(member, command);
    }

    /// Runs for `span`, with a write in about every third step.
    pub(super) fn run_with_load(&mut self, span: Nanos) -> Outcome {
        (0..span / STEP).try_for_each(|_| {
            if self.rng.chance(1, 3) {
                self.write();
            }
            self.step()
        })
    }

    pub(super) fn run_idle(&mut self, span: Nanos) -> Outcome {
        (0..span / STEP).try_for_each(|_| self.step())
    }

    /// Ends all faults, and waits until the leader's state is restorable. Returns its timeline.
    pub(super) fn settle(&mut self) -> Outcome<Timeline> {
        self.bucket.condition = Condition::Healthy;
        self.start_all()?;
        for _ in 0..SETTLING_TIME / (3 * STEP) {
            self.run_idle(3 * STEP)?;
            let Some(Report { timeline: Some(id), restorable: Some(point), is_current: true, age, .. }) = self.report()
            else {
                continue;
            };
            require!(age.is_zero(), "a current archive has the age {age:?}");
            let is_quiet =
                self.cluster.processes().all(|it| it.gate().is_healthy() && it.published().applied == point.index);
            let is_forked = self.histories.iter().filter(|it| it.timelines.contains(&id)).count() > 1;
            if is_quiet && self.bucket.is_idle() {
                let has_point =
                    |it: &Timeline| it.ranges().iter().any(|range| range.last.hash == point.hash || is_forked);
                match self.list(id).filter(has_point) {
                    Some(timeline) => return Ok(timeline),
                    None if self.is_consistent => {
                        return Err(format!("{point:?} is reported, but not restorable").into());
                    }
                    None => {}
                }
            }
        }
        Err(format!("the archive does not catch up: {:?}", self.report()).into())
    }

    pub(super) fn step(&mut self) -> Outcome {
        self.clock.fetch_add(STEP / MILLI, Ordering::Relaxed);
        self.clock_max = self.clock_max.max(self.time());
        self.cluster.run_for(STEP)?;
        let changes = std::mem::take(&mut self.cluster.changes);
        self.history().record(changes);

        let is_checked = self.is_consistent && self.bucket.is_deleting();
        let before = if is_checked { read_timelines(&mut self.bucket.objects)? } else { Vec::new() };
        // Each archiver also gets the replies to the others, which it must ignore like late ones.
        let (now, replies) = (self.cluster.now, self.bucket.advance(self.cluster.now));
        before.iter().try_for_each(|timeline| self.check_retained(timeline))?;

        let mut requests = Vec::new();
        for (member, (archiver, backlog)) in &mut self.archivers {
            let process = self.cluster.process(*member);
            let mut status = process.server_state().status.clone();
            status.is_diverged |= self.is_diverged;
            requests.extend(archiver.run_turn(Instant(now), &status, process.published(), replies.clone()));
            require!(backlog.measure() <= self.backlog_bytes, "a backlog has {} bytes", backlog.measure());
        }
        for request in requests {
            self.check_request(&request.action)?;
            self.requests.push(request.action.clone());
            self.bucket.receive(now, request, self.rng);
        }
        Ok(())
    }

    fn check_request(&mut self, action: &Action) -> Outcome {
        let (Action::Put(name, _) | Action::Delete(name)) = action else { return Ok(()) };
        let timeline = name.trim_start_matches("heads/")[..16].parse()?;
        self.history().timelines.insert(timeline);
        if let Action::Put(_, object) = action {
            require!(!object.windows(SECRET.len()).any(|it| it == SECRET.as_bytes()), "{name} contains a secret");
            let is_replaced = self.bucket.objects.0.get(name).is_some_and(|old| old != object);
            require!(!is_replaced || name.starts_with("heads/"), "{name} is replaced");
        } else {
            require!(self.config.retention.is_some(), "{name} is deleted, although nothing expires");
        }
        Ok(())
    }

    /// After a deletion, two bases must remain, and so must the newest state and all states within the retention time.
    fn check_retained(&mut self, before: &Timeline) -> Outcome {
        let after = self.list(before.id()).ok_or("a timeline is deleted")?;
        require!(after.bases().count() >= before.bases().count().min(2), "only one base is left");
        let is_old = |time| Some(self.clock_max.since(time)) >= self.config.retention;
        let (before, after) = (before.ranges(), after.ranges());
        for range in before.iter().filter(|range| !is_old(range.last.time) || before.last() == Some(range)) {
            let keeps = |it: &Range| it.last >= range.last && (it.first <= range.first || is_old(it.first.time));
            require!(after.iter().any(keeps), "a deletion at {} leaves {after:?} of {range}", self.time());
        }
        Ok(())
    }
}
