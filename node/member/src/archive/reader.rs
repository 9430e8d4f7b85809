//! Lists, restores and verifies an archive. A damaged object is left out, so that another way to the same state is used
//! if there is one.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_core::entry::Entry;
use quorate_core::format::codec;
use quorate_core::{FeatureLevel, Generation, LogIndex, Revision};

use super::catalog::{Range, Target, Timeline, objects_of};
use super::object::{Damage, HEADS, Head, Id, Name, decode_part, decode_segment, unseal};
use super::replay::{Observer, ReplayError, Restored};
use crate::backend::{BackendError, Backends, Filling as _};

/// Reads the storage of an archive. An error ends the caller's work, so the implementation retries first.
pub trait Source {
    /// See [`Action::List`](super::Action::List). The empty string names the whole archive.
    fn list(&mut self, directory: &str) -> Result<Vec<String>, String>;

    /// Returns an object, or `None` if it does not exist.
    fn get(&mut self, name: &str) -> Result<Option<Bytes>, String>;

    /// Announces the objects that are likely to be read next, in order. It serves to read ahead and to show progress.
    fn expect(&mut self, _names: Vec<String>) {}
}

/// An object that cannot be used.
#[derive(Clone, Debug, thiserror::Error)]
#[error("cannot use {name}: {reason}")]
#[non_exhaustive]
pub struct Problem {
    /// The object's name.
    pub name: String,
    /// The reason.
    pub reason: String,
}

/// Why an archive cannot be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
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
    let mut found = BTreeMap::<Id, (Option<Head>, BTreeSet<Name>)>::new();
    for id in source.list(HEADS).map_err(ReadError::Storage)?.iter().filter_map(|name| Head::timeline_of(name)) {
        // An unreadable head must not prevent the use of other timelines.
        let object = source.get(&Head::name(id)).unwrap_or_default();
        found.entry(id).or_default().0 = object.and_then(|object| Head::decode(id, &object).ok());
    }
    for name in source.list("").map_err(ReadError::Storage)?.iter().filter_map(|name| Name::parse(name)) {
        found.entry(name.timeline).or_default().1.insert(name);
    }
    let mut timelines = Vec::from_iter(found.into_iter().map(|(id, (head, names))| {
        let mut timeline = Timeline::new(id, names);
        timeline.newest = timeline.newest.max(head.map(|head| head.end));
        timeline
    }));
    timelines.sort_by_key(|timeline| timeline.newest.map(|point| point.time));
    Ok(timelines)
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
    if target == Target::Latest {
        // Without the head, the listing may have overlooked a lost end.
        source.get(&Head::name(timeline.id())).map_err(ReadError::Storage)?;
    }
    Reader::new(timeline.clone(), source).restore(target, backends, None)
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
    Reader::new(usable, source).restore(target, backends, Some(observer))
}

/// Loads each base in `backends`, and applies the segments that follow it. Where two leaders have uploaded the same
/// entries, one copy has only its checksum verified. Returns the damaged objects, and the timeline without them.
///
/// # Errors
/// The source or the backend has failed, or the archive is too new.
pub fn verify(
    timeline: &Timeline,
    source: &mut dyn Source,
    backends: &mut impl Backends,
) -> Result<(Vec<Problem>, Timeline), ReadError> {
    let (mut reader, mut verified) = (Reader::new(timeline.clone(), source), BTreeSet::new());
    while let Some(&piece) = reader.timeline.pieces.iter().rfind(|piece| !verified.contains(*piece)) {
        let path = reader.timeline.path_to(piece);
        let result = if verified.contains(&path[0]) {
            objects_of(piece).map(|name| reader.read(name, unseal).map(|_| name)).collect()
        } else {
            reader.replay(piece, Target::Latest, backends, None).map(|_| path)
        };
        verified.extend(reader.tolerate_damage(result)?.into_iter().flatten());
    }
    if !reader.problems.is_empty() {
        reader.forget_expired()?;
    }
    let name = Head::name(timeline.id());
    if let Some(object) = reader.source.get(&name).map_err(ReadError::Storage)?
        && let Err(damage) = Head::decode(timeline.id(), &object)
    {
        reader.problems.push(Problem { name, reason: damage.to_string() });
    }
    Ok((reader.problems, reader.timeline))
}

struct Reader<'a> {
    /// The timeline without the objects in `problems`.
    timeline: Timeline,
    problems: Vec<Problem>,
    source: &'a mut dyn Source,
    generation: Generation,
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
        }
    }
}

impl<'a> Reader<'a> {
    fn new(timeline: Timeline, source: &'a mut dyn Source) -> Self {
        Self { timeline, problems: Vec::new(), source, generation: Generation(0) }
    }

    /// Tries each way to `target`, until one has no damage.
    fn restore<B: Backends>(
        mut self,
        target: Target,
        backends: &mut B,
        mut observer: Option<&mut Observer<'_>>,
    ) -> Result<Restored<B::Backend>, ReadError> {
        while let Some(piece) = self.timeline.find(target) {
            let result = self.replay(piece, target, backends, observer.as_deref_mut());
            if let Some(mut restored) = self.tolerate_damage(result)? {
                if let Target::Time(time) = target {
                    // A base may have been taken later, if nothing had changed meanwhile.
                    restored.point.time = restored.point.time.min(time);
                }
                return self.check_unambiguous(restored.point.revision).map(|()| restored);
            }
        }
        Err(ReadError::Unrestorable { target, ranges: self.timeline.ranges(), problems: self.problems })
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
        let object = self.source.get(&text).map_err(|error| Failure::Fatal(ReadError::Storage(error)))?;
        object
            .ok_or(Damage::Missing)
            .and_then(|object| decode(&text, &object))
            .map_err(|damage| Failure::at(name, damage))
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
            let batches = self.read(segment, decode_segment)?;
            restored
                .apply_segment(segment.start(), &batches, target, observer.as_deref_mut())
                .map_err(|error| Failure::at(segment, error))?;
        }
        Ok(restored)
    }

    /// Checks that the segments which create `revision` are copies of the same log.
    fn check_unambiguous(&mut self, revision: Revision) -> Result<(), ReadError> {
        let mut first: Option<(Id, BTreeMap<LogIndex, Entry>)> = None;
        for segment in self.timeline.creators(revision) {
            let result = self.read(segment, decode_entries);
            let Some(entries) = self.tolerate_damage(result)? else { continue };
            let (writer, known) = first.get_or_insert_with(|| (segment.writer, entries.clone()));
            let mut shared = entries.iter().filter_map(|(index, entry)| Some(known.get(index)? == entry)).peekable();
            if shared.peek().is_none() || shared.any(|is_equal| !is_equal) {
                return Err(ReadError::Fork { revision, writers: [*writer, segment.writer] });
            }
        }
        Ok(())
    }
}

fn decode_entries(name: &str, object: &Bytes) -> Result<BTreeMap<LogIndex, Entry>, Damage> {
    let batches = decode_segment(name, object)?.into_iter().map(|(_, entries)| codec::decode::<Vec<Entry>>(entries.0));
    Ok(batches.collect::<Result<Vec<_>, _>>()?.into_iter().flatten().map(|entry| (entry.index, entry)).collect())
}
