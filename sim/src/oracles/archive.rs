//! `archive`: each state that the archive advertises restores to the state of the reference model, and the archive
//! catches up after the faults. It reports its gaps, keeps its timeline, and deletes only expired states.
//!
//! This file checks the archivers' requests and reports. `archive/audit.rs` reads the bucket as `quoratectl` does.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;

use quorate_core::LogIndex;
use quorate_core::entry::FEATURE_LEVEL;
use quorate_core::rng::Rng;
use quorate_member::archive::{Action, Id, Range, ReadError, Report, Request, Timeline, WallTime, read_timelines};
use quorate_member::service::MemberStatus;

use self::audit::Audit;
use self::history::History;
use self::policy::PolicyOracle;
use super::reference::Reference;
use super::{Oracle, Oracles, Verdict, Violation};
use crate::devices::bucket::Objects;
use crate::devices::name::Name;
use crate::devices::time::{Nanos, SECOND};
use crate::env::Env;
use crate::env::archive::{Archive, StorageRequest};
use crate::env::situations::{Situation, Situations};
use crate::oracles::class::Suspicion;
use crate::plan::swarm::archive::STREAM;
use crate::plan::swarm::{Setup, Stream};

pub(crate) mod audit;
pub(crate) mod history;
mod policy;

/// The time within which the archive must catch up on a healthy storage. It covers listings that have got no reply,
/// whose timeout starts at a minute and doubles.
pub(crate) const CATCH_UP_TIME_MAX: Nanos = 300 * SECOND;

/// Each deletion is checked in a bucket of up to this many objects. In a larger bucket, a sample of them is checked.
const CHECKED_OBJECTS: u64 = 50;

/// The length of a login token's secret, which begins with `s`.
const SECRET_BYTES: usize = 17;

/// The result of a check of the archive.
pub(crate) type Checked<T = ()> = Result<T, Failure>;

/// A violation. A message or an error converts to a contradiction, unless it is a [`Suspicion`].
pub(crate) struct Failure(pub(crate) Violation);

impl Failure {
    /// Returns the failure of a check of a deadline or a policy.
    pub(crate) fn suspicion(text: impl Into<String>) -> Self {
        Self(Oracle::Archive.suspicion(text))
    }
}

impl From<Suspicion> for Failure {
    fn from(Suspicion(text): Suspicion) -> Self {
        Self::suspicion(text)
    }
}

impl From<String> for Failure {
    fn from(text: String) -> Self {
        Self(Oracle::Archive.violation(text))
    }
}

impl From<&str> for Failure {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<ReadError> for Failure {
    fn from(error: ReadError) -> Self {
        error.to_string().into()
    }
}

impl From<Box<dyn Error>> for Failure {
    fn from(error: Box<dyn Error>) -> Self {
        error.downcast::<Suspicion>().map_or_else(|other| other.to_string().into(), |it| (*it).into())
    }
}

impl From<Violation> for Failure {
    fn from(violation: Violation) -> Self {
        Self(violation)
    }
}

impl From<Failure> for Violation {
    fn from(failure: Failure) -> Self {
        failure.0
    }
}

/// The history that the archive must hold, and the facts that decide which promises apply.
pub(crate) struct ArchiveOracle {
    /// One history for each cluster that has used the bucket. The last one belongs to the running cluster.
    pub(crate) histories: Vec<History>,
    /// The storage has kept and listed each object, and no writer had a diverged state or disks that were rolled back.
    ///
    /// Exemption: after the storage has lost or hidden an object, or a diverged leader has written to it, the reports,
    /// the deletions and the choice of the timeline are not checked.
    pub(crate) is_consistent: bool,
    /// The timelines that have received data from a leader before it detected that its state had diverged.
    diverged: BTreeSet<Id>,
    /// The secrets of all login tokens.
    secrets: BTreeSet<Vec<u8>>,
    /// The number of gaps that archivers have reported.
    pub(crate) gaps: u64,
    /// For each timeline, the last state that had expired when an object was deleted.
    expired: BTreeMap<Id, LogIndex>,
    /// The index that the archive must reach after the faults, and the deadline for that.
    awaited: Option<(LogIndex, Nanos)>,
    pub(crate) policy: PolicyOracle,
    rng: Rng,
}

impl ArchiveOracle {
    pub(crate) fn new(setup: &Setup) -> Self {
        Self {
            histories: vec![History::default()],
            is_consistent: true,
            diverged: BTreeSet::new(),
            secrets: BTreeSet::new(),
            gaps: 0,
            expired: BTreeMap::new(),
            awaited: None,
            policy: PolicyOracle::default(),
            rng: setup.stream(Stream::Check, STREAM),
        }
    }

    /// Returns the history of the running cluster.
    pub(crate) fn history(&mut self) -> &mut History {
        self.histories.last_mut().expect("there is always a cluster")
    }

    /// Copies the new revisions and login tokens of the reference model.
    pub(super) fn observe_commit(&mut self, reference: &Reference) {
        self.history().follow(reference.model().kv());
        let tokens = reference.tokens(self.secrets.len(), reference.last_committed());
        self.secrets.extend(tokens.map(|token| token.bytes().take(SECRET_BYTES).collect()));
    }

    /// Counts the changes between the reports of two consecutive turns of an archiver.
    pub(crate) fn observe_report(
        &mut self,
        situations: &mut Situations,
        before: Option<&Report>,
        after: Option<&Report>,
    ) {
        let Some(after) = after else { return };
        let before = before.filter(|before| before.timeline == after.timeline);
        let gaps = after.gaps.saturating_sub(before.map_or(0, |before| before.gaps));
        self.gaps += gaps;
        let was_used = |id| self.histories.iter().any(|history| history.has_data.contains(&id));
        situations.note_if(before.is_none() && after.timeline.is_some_and(was_used), Situation::ArchiveTakeover);
    }

    /// Checks a put or a deletion just before it takes effect.
    ///
    /// Exemption: a leader that finds the storage empty, or has forgotten the witness in its head, starts a second
    /// timeline.
    pub(crate) fn check_change(
        &mut self,
        situations: &mut Situations,
        now: Nanos,
        archive: &mut Archive,
        request: &StorageRequest,
    ) -> Checked {
        let (Action::Put(name, _) | Action::Delete(name)) = &request.action else { return Ok(()) };
        let timeline = name.trim_start_matches("heads/").split('/').next().and_then(|id| id.parse().ok());
        let timeline = timeline.ok_or_else(|| format!("{name} belongs to no timeline"))?;
        self.is_consistent &= !request.is_diverged;
        let (is_consistent, history) = (self.is_consistent, self.history());
        if history.timelines.insert(timeline) {
            // Two leaders that both found the bucket empty may each start a timeline.
            let had_head = history.has_head_since.is_some_and(|since| since < request.listed_heads_at);
            let has_witness = history.witness.is_some_and(|boot| request.boots.contains(&boot));
            let must_continue = had_head && (has_witness || request.knows_timeline);
            require!(!must_continue || !is_consistent, "{} leaves its timeline for {timeline}", Name(request.member));
        }
        let Action::Put(_, object) = &request.action else {
            return self.check_deletion(archive, timeline, name, request);
        };
        if name.starts_with("heads/") {
            history.has_head_since = history.has_head_since.or(request.boots.last().map(|_| now));
            history.witness = request.boots.last().copied().or(history.witness);
            return Ok(());
        }
        history.has_data.insert(timeline);
        situations.note(Situation::ArchiveUpload);
        if request.is_diverged {
            self.diverged.insert(timeline);
        }
        require!(archive.bucket.objects.0.get(name).is_none_or(|old| old == object), "{name} is replaced");
        let is_secret = |bytes: &[u8]| bytes[0] == b's' && self.secrets.contains(bytes);
        require!(self.secrets.is_empty() || !object.windows(SECRET_BYTES).any(is_secret), "{name} contains a secret");
        Ok(())
    }

    /// After the deletion of `name`, two bases must remain, and so must the newest state and all states that follow the
    /// last expired one, according to the latest time that the deleting member's clock has shown.
    fn check_deletion(&mut self, archive: &mut Archive, timeline: Id, name: &str, request: &StorageRequest) -> Checked {
        let (Some(retention), time) = (request.retention, request.wall_clock_max) else {
            return Err(format!("{name} is deleted, although nothing expires").into());
        };
        let objects = &mut archive.bucket.objects;
        let expired = dated_states(objects, timeline).filter(|(_, date)| time.since(*date) >= retention);
        let expired = expired.map(|(index, _)| index).max().unwrap_or_default();
        self.expired.entry(timeline).and_modify(|index| *index = expired.max(*index)).or_insert(expired);
        if !self.is_consistent || self.rng.below(objects.0.len() as u64 + 1) > CHECKED_OBJECTS {
            return Ok(());
        }
        let mut rest = objects.clone();
        rest.0.remove(name);
        let ((bases, before), (bases_left, after)) = (contents(objects, timeline)?, contents(&mut rest, timeline)?);
        require!(bases_left >= bases.min(2), "deleting {name} leaves too few bases");
        for range in before.iter().filter(|range| range.last.index > expired || before.last() == Some(range)) {
            let keeps =
                |it: &Range| it.last.index >= range.last.index && it.first.index <= range.first.index.max(expired);
            require!(after.iter().any(keeps), "deleting {name} at {time} leaves {after:?} of {range}");
        }
        Ok(())
    }
}

/// Checks one turn of an archiver. A member that has detected its divergence must not use the storage, because it could
/// replace correct bases by wrong ones.
pub(crate) fn check_turn(member: usize, status: &MemberStatus, sent: &[Request], report: Option<&Report>) -> Checked {
    require!(
        !status.is_diverged || (sent.is_empty() && report.is_none()),
        "{member} archives a diverged state",
        member = Name(member)
    );
    let has_wrong_age = report.is_some_and(|report| report.is_current && !report.age.is_zero());
    suspect_unless!(
        !has_wrong_age,
        "{member} reports a current archive with an age: {report:?}",
        member = Name(member)
    );
    Ok(())
}

/// Returns the number of a timeline's bases, and its ranges. A timeline without objects has neither.
fn contents(objects: &mut Objects, id: Id) -> Checked<(usize, Vec<Range>)> {
    let timeline = read_timelines(objects)?.into_iter().find(|timeline| timeline.id() == id);
    Ok(timeline.map(|timeline| (timeline.bases().count(), timeline.ranges())).unwrap_or_default())
}

/// Lists a timeline as a reader would.
pub(crate) fn list(objects: &mut Objects, id: Id) -> Checked<Timeline> {
    let timeline = read_timelines(objects)?.into_iter().find(|timeline| timeline.id() == id);
    Ok(timeline.ok_or_else(|| format!("timeline {id} is not listed"))?)
}

/// Returns the index and the time of each state in the names of a timeline's objects.
pub(crate) fn dated_states(objects: &Objects, timeline: Id) -> impl Iterator<Item = (LogIndex, WallTime)> {
    let prefix = timeline.to_string();
    let points = objects.0.keys().filter(move |name| name.starts_with(&prefix)).flat_map(|name| name.split(['/', '-']));
    points.filter_map(|point| {
        let mut fields = point.split('.');
        Some((LogIndex(fields.next()?.parse().ok()?), WallTime(fields.nth(1)?.parse().ok()?)))
    })
}

impl Oracles {
    /// Returns a reader of the bucket's present contents.
    pub(crate) fn audit_archive<'a>(&'a mut self, env: &'a mut Env) -> Audit<'a> {
        let (archive, oracle) = env.archive.as_ref().zip(self.archive.as_mut()).expect("the run has an archive");
        Audit {
            objects: archive.bucket.objects.clone(),
            histories: &oracle.histories,
            diverged: &oracle.diverged,
            has_newer_build: env.machines.iter().any(|machine| machine.advertised_level > FEATURE_LEVEL),
            reference: self.reference.as_mut().expect("a run with an archive has a reference"),
            rng: &mut oracle.rng,
            situations: &mut env.situations,
        }
    }

    /// Checks the archivers' reports and backlogs, and restores one of the advertised revisions.
    pub(crate) fn inspect_archive(&mut self, env: &mut Env) -> Verdict {
        self.suspicions.tolerate(self.check_reports(env).map_err(Violation::from))?;
        let sample = self.audit_archive(env).check_sample();
        self.suspicions.tolerate(sample.map_err(Violation::from))
    }

    /// Checks that the reports hide no gap and claim no missing state, and that each backlog is within its limit.
    ///
    /// Exemption: the archive may have gaps, if it reports them.
    pub(crate) fn check_reports(&self, env: &mut Env) -> Checked {
        let (Some(archive), Some(oracle)) = (&mut env.archive, &self.archive) else { return Ok(()) };
        for thread in env.machines.iter().filter_map(|machine| machine.archiver.as_ref()) {
            let bytes = thread.backlog.measure();
            suspect_unless!(bytes <= archive.settings.backlog_bytes, "a backlog has {bytes} bytes");
        }
        let timelines = if oracle.is_consistent { read_timelines(&mut archive.bucket.objects)? } else { Vec::new() };
        for timeline in timelines {
            let ranges = timeline.ranges();
            // Deletions can leave an expired range behind.
            let expired = oracle.expired.get(&timeline.id());
            let is_reported =
                ranges.iter().filter(|it| Some(&it.last.index) > expired).count() as u64 <= oracle.gaps + 1;
            require!(is_reported, "{} gaps are reported, but the archive has {ranges:?}", oracle.gaps);
            let unmarked = ranges
                .windows(2)
                .find(|it| Some(&it[0].last.index) > expired && !timeline.is_known_gap(it[0].last, it[1].first));
            require!(unmarked.is_none(), "the gap between {unmarked:?} looks like damage");
            let reports = env.machines.iter().filter_map(|machine| machine.archive_report());
            for point in reports.filter(|it| it.timeline == Some(timeline.id())).filter_map(|it| it.restorable) {
                let is_stored = ranges.iter().any(|range| range.last.index >= point.index);
                require!(is_stored, "{point:?} is reported, but the archive has {ranges:?}");
            }
        }
        Ok(())
    }

    /// Returns whether the archive has all entries that were committed at the first call, or the run has no archive.
    pub(crate) fn check_archive_caught_up(&mut self, env: &Env, now: Nanos) -> Checked<bool> {
        let Some(oracle) = &mut self.archive else { return Ok(true) };
        let (index, deadline) =
            *oracle.awaited.get_or_insert((self.consensus.last_committed(), now + CATCH_UP_TIME_MAX));
        let report = env.archive_report();
        let has_caught_up = report.and_then(|report| report.restorable).is_some_and(|point| point.index >= index);
        suspect_unless!(
            has_caught_up || now < deadline,
            "the archive does not reach entry {index} after healing: {report:?}"
        );
        Ok(has_caught_up)
    }
}
