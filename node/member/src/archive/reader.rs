//! Lists, restores and verifies an archive. A damaged or unreadable object is left out, so that another way to the same
//! state is used if there is one.
//!
//! Copies of a cluster's disks can fork one timeline. A reader compares all segments that create the target revision.
//! It asks for a writer if they differ, unless they lead to a common state hash. For a time, for the newest state and
//! in `verify`, it compares all overlapping segments of different writers.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_core::entry::Entry;
use quorate_core::format::codec;
use quorate_core::{FeatureLevel, Generation, LogIndex, Revision};

use super::catalog::{Range, Target, Timeline};
use super::object::{Batch, Damage, HEADS, Head, Id, Name, Point, WallTime, decode_part, decode_segment};
use super::replay::{Observer, ReplayError, Restored};
use super::times::{Meaning, crossings, follower_dated};
use crate::backend::{BackendError, Backends, Filling as _};

/// Reads the storage of an archive. The caller does not repeat a failed request, so the implementation retries first.
pub trait Source {
    /// See [`Action::List`](super::Action::List). The empty string names the whole archive.
    fn list(&mut self, directory: &str) -> Result<Vec<String>, String>;

    /// Returns an object, or `None` if it does not exist.
    fn get(&mut self, name: &str) -> Result<Option<Bytes>, String>;

    /// Announces the objects that are likely to be read next, in order. It serves to read ahead and to show progress.
    /// An empty list ends both.
    fn expect(&mut self, _names: Vec<String>) {}
}

/// An object that cannot be used.
#[derive(Clone, Debug, thiserror::Error)]
#[error("cannot use {name}: {reason}")]
pub struct Problem {
    /// The object's name.
    pub name: String,
    /// The reason.
    pub reason: String,
}

/// Two histories in one timeline, from two copies of a cluster.
#[derive(Clone, Copy, Debug)]
pub struct Fork {
    /// The first entry in which they are known to differ.
    pub index: LogIndex,
    /// The last writer and the last state of each history.
    pub tips: [(Id, Point); 2],
}

impl std::fmt::Display for Fork {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let [one, other] =
            self.tips.map(|(id, end)| format!("writer {id} ends at revision {} ({})", end.revision, end.time));
        write!(f, "the history has forked: {one}, and {other}")
    }
}

/// Why an archive cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The [`Source`] has failed.
    #[error("cannot read the archive: {0}")]
    Storage(String),
    /// The backend that receives the state has failed.
    #[error("cannot write the temporary store: {0}")]
    Backend(#[from] BackendError),
    /// The cluster had a feature level that this build does not support.
    #[error("the archive has feature level {0}, which needs a newer version of Quorate")]
    TooNew(FeatureLevel),
    /// The target is one of the revisions that a restore has skipped, on its way to this revision.
    #[error("the cluster never had this revision, because a restore skipped to revision {0}")]
    Skipped(Revision),
    /// The changes to observe include an online restore, which has no events.
    #[error(
        "a restore replaced the data at revision {0}: choose a period that ends before it, or begins there or later"
    )]
    CrossesRestore(Revision),
    /// The target is outside the restorable ranges.
    #[error("cannot restore {target}{}\nrestorable:{}{}", lines(problems), lines(ranges), if ranges.is_empty() { " nothing" } else { "" })]
    Unrestorable {
        /// The target.
        target: Target,
        /// The damage that was found.
        problems: Vec<Problem>,
        /// The ranges that do not need a damaged object.
        ranges: Vec<Range>,
    },
    /// Two copies of a cluster have written to one timeline. See [`Timeline::branch`].
    #[error("the writers {} and {} have archived different changes as revision {revision}", writers[0], writers[1])]
    Fork {
        /// The ambiguous revision.
        revision: Revision,
        /// The writers that disagree.
        writers: [Id; 2],
    },
    /// The target is a time or the newest state, and follows a fork.
    #[error("{0}")]
    Forked(Fork),
    /// The dates in the archive do not show which state the cluster had at this time.
    #[error(
        "the time {time} is ambiguous, because a clock was set, the leaders' clocks differed, or a leader did not upload \
         its last changes\n\
         candidates:{}",
        lines(&Vec::from_iter(candidates.iter().map(|it| format!("revision {} ({})", it.revision, it.time))))
    )]
    Ambiguous {
        /// The time.
        time: WallTime,
        /// The states that it may mean, oldest first.
        candidates: Vec<Point>,
    },
}

fn lines(items: &[impl ToString]) -> String {
    items.iter().flat_map(|item| ["\n  ".to_owned(), item.to_string()]).collect()
}

/// Lists the timelines in an archive. The one with the most recent state is the last.
///
/// # Errors
/// The source has failed.
pub fn read_timelines(source: &mut dyn Source) -> Result<Vec<Timeline>, ReadError> {
    // Only a head shows that the last segments are lost. It is read first, because a running cluster advances it.
    let mut found = BTreeMap::<Id, (Option<Result<Head, Damage>>, BTreeSet<Name>)>::new();
    for id in source.list(HEADS).map_err(ReadError::Storage)?.iter().filter_map(|name| Head::timeline_of(name)) {
        // An unreadable head must not prevent the use of other timelines.
        let object = source.get(&Head::name(id)).map_err(Damage::Unreadable).transpose();
        found.entry(id).or_default().0 = object.map(|object| Head::decode(id, &object?));
    }
    let mut errors = BTreeMap::new();
    let listed = source.list("").or_else(|error| {
        // One unreadable directory must not prevent the use of the others either.
        let mut list = |id: Id| source.list(&id.to_string()).map_err(|error| errors.insert(id, error)).ok();
        let listings = Vec::from_iter(found.keys().filter_map(|id| list(*id)));
        if listings.is_empty() { Err(ReadError::Storage(error)) } else { Ok(listings.concat()) }
    })?;
    for name in listed.iter().filter_map(|name| Name::parse(name)) {
        found.entry(name.timeline).or_default().1.insert(name);
    }
    let mut timelines = Vec::from_iter(found.into_iter().map(|(id, (head, names))| {
        let mut timeline = Timeline::new(id, names);
        timeline.listing_error = errors.remove(&id);
        match head.transpose() {
            Ok(head) => timeline.newest = timeline.newest.max(head.map(|head| head.end)),
            Err(damage) => timeline.head_damage = Some(damage.to_string()),
        }
        timeline
    }));
    timelines.sort_by_key(|timeline| timeline.newest.map(|point| point.time));
    Ok(timelines)
}

impl Timeline {
    /// Returns the reason why the head cannot be used. Without the head, a lost end goes unnoticed.
    #[must_use]
    pub fn head_problem(&self) -> Option<Problem> {
        self.head_damage.clone().map(|reason| Problem { name: Head::name(self.id()), reason })
    }

    /// Returns the reason why the timeline's objects are unknown.
    #[must_use]
    pub fn listing_error(&self) -> Option<&str> {
        self.listing_error.as_deref()
    }
}

/// Rebuilds the state `target` in `backends`, which must not be in use.
///
/// # Errors
/// See [`ReadError`].
pub fn restore<B: Backends>(
    timeline: &Timeline,
    target: Target,
    source: &mut dyn Source,
    backends: &mut B,
) -> Result<Restored<B::Backend>, ReadError> {
    Reader::new(timeline, source).restore(target, backends, None)
}

/// Returns the state that [`restore`] would rebuild for `time`. It reads only a few segments.
///
/// # Errors
/// See [`ReadError`].
pub fn state_at(timeline: &Timeline, time: WallTime, source: &mut dyn Source) -> Result<Point, ReadError> {
    Reader::new(timeline, source).locate_time(time).map(|(point, ..)| point)
}

/// Compares the entries that several writers have uploaded, and returns the forks.
///
/// # Errors
/// The source has failed.
pub fn forks(timeline: &Timeline, source: &mut dyn Source) -> Result<Vec<Fork>, ReadError> {
    Reader::new(timeline, source).forks()
}

/// Rebuilds the state `target` from a base that is no newer than `since`, so that `observer` sees every later revision.
/// After damage, the revisions start again at `since` or earlier. They are only valid if the restore succeeds.
///
/// # Errors
/// See [`ReadError`].
pub fn restore_observed<B: Backends>(
    timeline: &Timeline,
    since: Revision,
    target: Target,
    source: &mut dyn Source,
    backends: &mut B,
    observer: &mut Observer<'_>,
) -> Result<Restored<B::Backend>, ReadError> {
    let usable = timeline.without(|name| name.is_part() && name.end.revision > since);
    let restored = Reader::new(&usable, source).restore(target, backends, Some(observer))?;
    match restored.store.view().restore().revision() {
        Some(revision) if revision > since => Err(ReadError::CrossesRestore(revision)),
        _ => Ok(restored),
    }
}

/// Loads each base in `backends`, and applies the segments that follow it. Where several segments have the same
/// entries, each further copy has only its checksum verified. Returns the damaged objects, and the timeline without them.
///
/// # Errors
/// The source or the backend has failed, or the archive is too new.
pub fn verify(
    timeline: &Timeline,
    source: &mut dyn Source,
    backends: &mut impl Backends,
) -> Result<(Vec<Problem>, Timeline), ReadError> {
    let (mut reader, mut verified) = (Reader::new(timeline, source), BTreeSet::new());
    while let Some(&piece) = reader.timeline.pieces.iter().rfind(|piece| !verified.contains(*piece)) {
        let path = reader.timeline.path_to(piece);
        let result = if verified.contains(&path[0]) {
            reader.read_segment(piece).map(|_| vec![piece])
        } else {
            reader.replay(piece, Target::Latest, backends, None).map(|_| path)
        };
        verified.extend(reader.tolerate_damage(result)?.into_iter().flatten());
    }
    if !reader.problems.is_empty() {
        reader.forget_expired()?;
    }
    reader.problems.extend(timeline.head_problem());
    Ok((reader.problems, reader.timeline))
}

struct Reader<'a> {
    listed: &'a Timeline,
    /// The timeline without the objects in `problems`.
    timeline: Timeline,
    problems: Vec<Problem>,
    source: &'a mut dyn Source,
    generation: Generation,
    /// The merged segment that has last stood in for a deleted one.
    merged: Option<(Name, Vec<Batch>)>,
}

enum Failure {
    Damaged(Box<Name>, Damage),
    Fatal(ReadError),
}

impl From<BackendError> for Failure {
    fn from(error: BackendError) -> Self {
        Self::Fatal(error.into())
    }
}

impl Failure {
    fn at(name: Name, error: impl Into<ReplayError>) -> Self {
        match error.into() {
            ReplayError::Damage(damage) => Self::Damaged(name.into(), damage),
            ReplayError::Backend(error) => error.into(),
            ReplayError::TooNew(reason) => Self::Fatal(ReadError::TooNew(reason.level)),
            ReplayError::Skipped(revision) => Self::Fatal(ReadError::Skipped(revision)),
        }
    }
}

impl<'a> Reader<'a> {
    fn new(listed: &'a Timeline, source: &'a mut dyn Source) -> Self {
        Self { listed, timeline: listed.clone(), problems: Vec::new(), source, generation: Generation(0), merged: None }
    }

    /// Tries each way to `target`, until one has no damage.
    fn restore<B: Backends>(
        mut self,
        target: Target,
        backends: &mut B,
        mut observer: Option<&mut Observer<'_>>,
    ) -> Result<Restored<B::Backend>, ReadError> {
        if target == Target::Latest
            && let Some(fork) = self.forks()?.pop()
        {
            return Err(ReadError::Forked(fork));
        }
        loop {
            let (piece, stop) = match target {
                Target::Time(time) => self.locate_time(time).map(|(_, piece, stop)| (piece, stop))?,
                _ => (self.timeline.find(target).ok_or_else(|| self.unrestorable(target))?, target),
            };
            let result = self.replay(piece, stop, backends, observer.as_deref_mut());
            if let Some(mut restored) = self.tolerate_damage(result)? {
                if let Target::Time(time) = target {
                    // A base may have been taken later, if nothing had changed meanwhile.
                    restored.point.time = restored.point.time.min(time);
                }
                self.check_unambiguous(restored.point.revision)?;
                restored.bypassed = self.problems.iter().map(Problem::to_string).collect();
                return Ok(restored);
            }
        }
    }

    fn unrestorable(&self, target: Target) -> ReadError {
        ReadError::Unrestorable { target, ranges: self.timeline.ranges(), problems: self.problems.clone() }
    }

    /// Returns the fields of [`Meaning::State`].
    fn locate_time(&mut self, time: WallTime) -> Result<(Point, Name, Target), ReadError> {
        let (target, mut found, mut late) = (Target::Time(time), Vec::new(), Vec::new());
        let reached =
            self.timeline.pieces.iter().rfind(|piece| piece.start().time <= time).map(|piece| piece.end.index);
        let fork = self.forks()?.into_iter().filter(|fork| Some(fork.index) <= reached).min_by_key(|fork| fork.index);
        for segment in Vec::from_iter(self.timeline.pieces.iter().copied().filter(|it| target.is_within(it))) {
            // Damage to an earlier segment may have cut this one off.
            if self.timeline.pieces.binary_search(&segment).is_ok() {
                let result = self.read_segment(segment);
                let Some(batches) = self.tolerate_damage(result)? else { continue };
                found.extend(crossings(segment, &batches, time));
                late.push(self.last_dated_late(segment, batches, time)?);
            }
        }
        match (self.listed.interpret(&self.timeline, time, &found), fork) {
            (Meaning::State(point, piece, stop), fork) if fork.is_none_or(|fork| point.index < fork.index) => {
                // One leader's date is enough, even if a follower has uploaded the same change.
                match late.into_iter().min().flatten().filter(|last| last.revision > point.revision) {
                    Some(last) => Err(ReadError::Ambiguous { time, candidates: vec![point, last] }),
                    None => Ok((point, piece, stop)),
                }
            }
            (_, Some(fork)) => Err(ReadError::Forked(fork)),
            (Meaning::Ambiguous(candidates), _) => Err(ReadError::Ambiguous { time, candidates }),
            _ => Err(self.unrestorable(target)),
        }
    }

    /// Returns the last state that may have preceded `time` although it has a later date, because only a follower has dated
    /// it. `batches` are those of `segment`, in which the dates pass that time.
    fn last_dated_late(
        &mut self,
        mut segment: Name,
        mut batches: Vec<Batch>,
        time: WallTime,
    ) -> Result<Option<Point>, ReadError> {
        let mut last = None;
        loop {
            last = follower_dated(&batches, time).or(last);
            let is_open = last.is_some_and(|last| last.index == segment.end.index);
            let continues = |next: &&Name| next.is_segment() && next.start().link() == segment.end.link();
            let Some(&next) = self.timeline.pieces.iter().find(continues).filter(|_| is_open) else { return Ok(last) };
            let result = self.read_segment(next);
            // The changes in a damaged segment are unknown, so any of them may have preceded the time.
            let Some(read) = self.tolerate_damage(result)? else { return Ok(Some(next.end)) };
            (segment, batches) = (next, read);
        }
    }

    fn tolerate_damage<T>(&mut self, result: Result<T, Failure>) -> Result<Option<T>, ReadError> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(Failure::Fatal(error)) => Err(error),
            Err(Failure::Damaged(name, damage)) => {
                self.problems.push(Problem { name: name.to_string(), reason: damage.to_string() });
                self.timeline = self.timeline.without(|it| *it == *name);
                Ok(None)
            }
        }
    }

    /// Drops the problems with objects that a running cluster has deleted since the listing, because they had expired.
    fn forget_expired(&mut self) -> Result<(), ReadError> {
        let id = self.timeline.id();
        let listed = self.source.list(&id.to_string()).map_err(ReadError::Storage)?;
        let first = Timeline::from_listing(id, &listed).bases().next().unwrap_or_default();
        let is_old = |name: &str| Name::parse(name).is_some_and(|name| name.start().index < first.index);
        self.problems.retain(|problem| listed.contains(&problem.name) || !is_old(&problem.name));
        Ok(())
    }

    fn read<T>(&mut self, name: Name, decode: fn(&str, &Bytes) -> Result<T, Damage>) -> Result<T, Failure> {
        let text = name.to_string();
        let object = self.source.get(&text).map_err(|error| match self.source.list(HEADS) {
            // The storage works, so the fault lies with this object. It may be in cold storage, for example.
            Ok(_) => Failure::at(name, Damage::Unreadable(error)),
            Err(_) => Failure::Fatal(ReadError::Storage(error)),
        })?;
        object
            .ok_or(Damage::Missing)
            .and_then(|object| decode(&text, &object))
            .map_err(|damage| Failure::at(name, damage))
    }

    /// Returns the batches of a segment. If a running cluster has deleted it since the listing, they come from the merged
    /// segment. Starting again would not do, because a long replay would then meet the next merge.
    fn read_segment(&mut self, segment: Name) -> Result<Vec<Batch>, Failure> {
        let missing = match self.read(segment, decode_segment) {
            Err(missing @ Failure::Damaged(_, Damage::Missing)) => missing,
            result => return result,
        };
        if self.merged.as_ref().is_none_or(|(merged, _)| !merged.covers(&segment)) {
            let names = self.source.list(&segment.timeline.to_string());
            let names = names.map_err(|error| Failure::Fatal(ReadError::Storage(error)))?;
            let mut covers = names.iter().filter_map(|name| Name::parse(name)).filter(|name| name.covers(&segment));
            self.merged = covers.find_map(|name| Some((name, self.read(name, decode_segment).ok()?)));
        }
        let indexes = segment.start().index.next()..=segment.end.index;
        Ok(self
            .merged
            .as_ref()
            .ok_or(missing)?
            .1
            .iter()
            .filter(|(end, _)| indexes.contains(&end.index))
            .cloned()
            .collect())
    }

    /// Returns the entries of a segment, or `None` if it is damaged.
    fn read_entries(&mut self, segment: Name) -> Result<Option<BTreeMap<LogIndex, Entry>>, ReadError> {
        if !self.timeline.names.contains(&segment) {
            return Ok(None);
        }
        let batches = self.read_segment(segment);
        self.tolerate_damage(batches.and_then(|it| decode_entries(it).map_err(|damage| Failure::at(segment, damage))))
    }

    /// Returns the first entry in which two overlapping segments differ.
    fn first_difference(&mut self, [one, other]: [Name; 2]) -> Result<Option<LogIndex>, ReadError> {
        // A damaged segment is in `problems`. The later pairs of its writer still show a fork.
        let entries = self.read_entries(one)?.zip(self.read_entries(other)?).unwrap_or_default();
        let differs = |entry: &Entry| entries.1.get(&entry.index).is_some_and(|other| other != entry);
        let index = entries.0.into_values().find(differs).map(|entry| entry.index);
        Ok(index.or((one.end.index == other.end.index).then_some(one.end.index)))
    }

    fn forks(&mut self) -> Result<Vec<Fork>, ReadError> {
        let mut forks = BTreeMap::new();
        let overlaps = self.listed.overlaps().into_iter().map(|pair| (pair, None));
        let reversals = self.listed.reversals().map(|pair| (pair, Some(pair[0].end.index)));
        for (pair @ [one, other], known) in overlaps.chain(reversals) {
            let writers = (one.writer.min(other.writer), one.writer.max(other.writer));
            if forks.contains_key(&writers) {
                continue;
            }
            let index = if known.is_some() { known } else { self.first_difference(pair)? };
            if let Some(index) = index
                && !self.listed.is_one_history(pair)
            {
                let mut tips = pair.map(|piece| self.listed.tip_of(piece)).map(|tip| (tip.writer, tip.end));
                tips.sort();
                forks.insert(writers, Fork { index, tips });
            }
        }
        let mut forks = Vec::from_iter(forks.into_values());
        forks.sort_by_key(|fork| (fork.tips, fork.index));
        forks.dedup_by_key(|fork| fork.tips);
        Ok(forks)
    }

    /// Replays the way to `piece`, and stops at `target` within that piece.
    fn replay<B: Backends>(
        &mut self,
        piece: Name,
        target: Target,
        backends: &mut B,
        mut observer: Option<&mut Observer<'_>>,
    ) -> Result<Restored<B::Backend>, Failure> {
        let path = self.timeline.path_to(piece);
        self.source.expect(path.iter().map(Name::to_string).collect());
        let (parts, segments) = path.split_at(path.partition_point(Name::is_part));
        self.generation = self.generation.next();
        backends.retain(self.generation)?;
        let mut filling = backends.fill(self.generation)?;
        for part in parts {
            self.read(*part, decode_part)?.iter().try_for_each(|(key, value)| filling.row(key, value))?;
        }
        filling.finish()?;
        let mut restored =
            Restored::open(backends, self.generation, parts[0].end).map_err(|it| Failure::at(parts[0], it))?;
        for &segment in segments {
            // Earlier segments are applied whole, even if their writer's clock was ahead.
            let target = if segment == piece { target } else { Target::Latest };
            let batches = self.read_segment(segment)?;
            restored
                .apply_segment(segment.start(), &batches, target, observer.as_deref_mut())
                .map_err(|error| Failure::at(segment, error))?;
        }
        Ok(restored)
    }

    /// Checks that the segments which create `revision` belong to the same history.
    fn check_unambiguous(&mut self, revision: Revision) -> Result<(), ReadError> {
        let mut first: Option<(Name, BTreeMap<LogIndex, Entry>)> = None;
        for segment in self.timeline.creators(revision) {
            let Some(entries) = self.read_entries(segment)? else { continue };
            let (earlier, known) = first.get_or_insert_with(|| (segment, entries.clone()));
            let mut shared = entries.iter().filter_map(|(index, entry)| Some(known.get(index)? == entry)).peekable();
            let differs = shared.peek().is_none() || shared.any(|is_equal| !is_equal);
            if differs && !self.listed.is_one_history([*earlier, segment]) {
                return Err(ReadError::Fork { revision, writers: [earlier.writer, segment.writer] });
            }
        }
        Ok(())
    }
}

fn decode_entries(batches: Vec<Batch>) -> Result<BTreeMap<LogIndex, Entry>, Damage> {
    let batches = batches.into_iter().map(|(_, entries)| codec::decode::<Vec<Entry>>(entries.0));
    Ok(batches.collect::<Result<Vec<_>, _>>()?.into_iter().flatten().map(|entry| (entry.index, entry)).collect())
}
