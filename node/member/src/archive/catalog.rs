//! Works out from the names of a timeline's objects which states can be restored.
//!
//! A *piece* is a complete base, which its last part stands for, or a segment that starts where another piece ends.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quorate_core::Revision;

use super::object::{Id, Kind, Link, Name, Point, WallTime};

/// The state to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The newest state that was archived.
    Latest,
    /// The state at this revision.
    Revision(Revision),
    /// The state after all changes up to this time.
    Time(WallTime),
}

impl Target {
    /// Compares `point` with this target.
    pub(super) fn compare(self, point: Point) -> std::cmp::Ordering {
        match self {
            Self::Latest => std::cmp::Ordering::Less,
            Self::Revision(revision) => point.revision.cmp(&revision),
            Self::Time(time) => point.time.cmp(&time),
        }
    }

    /// Whether the object has the first change after this target.
    pub(super) fn is_within(self, name: &Name) -> bool {
        self.compare(name.start()).is_le() && self.compare(name.end).is_gt()
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Latest => write!(f, "the newest state"),
            Self::Revision(revision) => write!(f, "revision {revision}"),
            Self::Time(time) => write!(f, "the state at {time}"),
        }
    }
}

/// Consecutive restorable states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range {
    /// The oldest state.
    pub first: Point,
    /// The newest state.
    pub last: Point,
}

impl fmt::Display for Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { first, last } = self;
        write!(f, "revisions {} to {} ({} to {})", first.revision, last.revision, first.time, last.time)
    }
}

/// The archived history of one cluster. A restored cluster has a timeline of its own.
#[derive(Clone, Debug)]
pub struct Timeline {
    id: Id,
    pub(super) names: BTreeSet<Name>,
    /// The pieces, in the order of their ends.
    pub(super) pieces: Vec<Name>,
    /// For each restorable state, the last piece on the shortest way to it, and the base at the start of that way.
    ways: BTreeMap<Link, (Name, Point)>,
    /// The newest state that the timeline is known to have had.
    pub(super) newest: Option<Point>,
    pub(super) head_damage: Option<String>,
    /// Why the objects could not be listed.
    pub(super) listing_error: Option<String>,
}

impl Timeline {
    pub(super) fn from_listing(id: Id, names: &[String]) -> Self {
        Self::new(id, names.iter().filter_map(|name| Name::parse(name)).filter(|name| name.timeline == id).collect())
    }

    pub(super) fn new(id: Id, names: BTreeSet<Name>) -> Self {
        let (mut pieces, mut ways) = (Vec::new(), BTreeMap::<Link, (Name, Point)>::new());
        for &name in &names {
            let base = match name.kind {
                Kind::Segment { start } => ways.get(&start.link()).map(|(_, base)| *base),
                Kind::Gap { .. } | Kind::Step { .. } => None,
                Kind::Part { is_last, .. } => {
                    (is_last && objects_of(name).all(|it| names.contains(&it))).then_some(name.end)
                }
            };
            let Some(base) = base else { continue };
            let way = ways.entry(name.end.link()).or_insert((name, base));
            *way = std::cmp::max_by_key((name, base), *way, |(_, base)| *base);
            pieces.push(name);
        }
        let newest = names.last().map(|name| name.end);
        Self { id, names, pieces, ways, newest, head_damage: None, listing_error: None }
    }

    /// Returns the timeline's name.
    #[must_use]
    pub fn id(&self) -> Id {
        self.id
    }

    /// Returns the states that have a complete base, oldest first.
    pub fn bases(&self) -> impl Iterator<Item = Point> {
        self.pieces.iter().filter(|piece| piece.is_part()).map(|piece| piece.end)
    }

    /// Returns the restorable states, oldest first. There is a gap between each two ranges.
    #[must_use]
    pub fn ranges(&self) -> Vec<Range> {
        let mut ranges =
            Vec::from_iter(self.pieces.iter().map(|piece| Range { first: piece.start(), last: piece.end }));
        // After a fork, a higher index can have a lower revision.
        let order = |point: &Point| (point.revision, *point);
        ranges.sort_by_key(|range| order(&range.first));
        ranges.dedup_by(|next, range| {
            let is_joined = next.first.index <= range.last.index && next.first.revision <= range.last.revision;
            if is_joined {
                range.last = std::cmp::max_by_key(range.last, next.last, order);
            }
            is_joined
        });
        let mut listed = Vec::from_iter(ranges.iter().rev().copied());
        listed.dedup_by(|range, next| self.is_overtaken(range, next.first));
        // Where objects are lost, the operator needs to know every state that remains.
        let gaps = listed.windows(2).map(|pair| (pair[1].last, pair[0].first));
        let losses = Vec::from_iter(gaps.filter(|(before, after)| !self.is_known_gap(*before, *after)));
        let is_in_loss = |index| losses.iter().any(|(before, after)| before.index < index && index < after.index);
        ranges.retain(|range| listed.contains(range) || is_in_loss(range.first.index));
        ranges
    }

    /// Whether the segments that lead to the base `next` pass over all of `range`. That range then belongs to a deposed
    /// leader, whose successor did not see its base. Listing it would show a gap in an undamaged archive.
    fn is_overtaken(&self, range: &Range, next: Point) -> bool {
        let mut past = BTreeSet::from([next.link()]);
        for segment in self.names.iter().rev().take_while(|name| name.end.index > range.first.index) {
            if segment.is_segment() && past.contains(&segment.end.link()) {
                past.insert(segment.start().link());
            }
        }
        range.last.index < next.index && past.first().is_some_and(|(index, _)| *index < range.first.index)
    }

    /// Returns the newest state that was archived, if it is not restorable. Either an object is lost, or the base that
    /// follows a gap is not complete yet.
    #[must_use]
    pub fn lost_end(&self) -> Option<Point> {
        self.newest.filter(|newest| self.base_of(*newest).is_none())
    }

    /// Whether the timeline has only a head.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// Whether writers have marked both ends of the gap between two ranges. Otherwise the storage has lost objects.
    #[must_use]
    pub fn is_known_gap(&self, before: Point, after: Point) -> bool {
        let marks = || self.names.iter().filter(|name| name.is_gap());
        let is_marked = |entry| marks().any(|mark| mark.start().index < entry && entry <= mark.end.index);
        is_marked(before.index.next()) && is_marked(after.index)
    }

    /// Whether another writer has taken over at `point`. If it had restarted, it has dated its first changes too late.
    #[must_use]
    pub fn changes_writer_at(&self, point: Point) -> bool {
        let before = Vec::from_iter(self.pieces.iter().filter(|it| it.end.link() == point.link()).map(|it| it.writer));
        self.pieces.iter().any(|piece| piece.start().link() == point.link() && !before.contains(&piece.writer))
    }

    /// Keeps only the states that `writer` has archived, and their past. This selects one side of a fork.
    #[must_use]
    pub fn branch(&self, writer: Id) -> Self {
        let (mut needed, mut names) = (BTreeSet::new(), BTreeSet::new());
        for name in self.names.iter().rev() {
            if name.writer == writer || needed.contains(&name.end.link()) {
                // The states before a gap may belong to the other side.
                needed.insert(if name.is_segment() { name.start() } else { name.end }.link());
                names.insert(*name);
            }
        }
        // The other side may have marked a step at the last common state.
        let writers = BTreeSet::from_iter(names.iter().filter(|name| !name.is_step()).map(|name| name.writer));
        names.retain(|name| writers.contains(&name.writer));
        self.with_names(names)
    }

    /// Returns the timeline without the objects that `is_removed` selects.
    pub(super) fn without(&self, is_removed: impl Fn(&Name) -> bool) -> Self {
        let names = self.names.iter().copied().filter(|name| !is_removed(name)).collect();
        Self { newest: self.newest, ..self.with_names(names) }
    }

    fn with_names(&self, names: BTreeSet<Name>) -> Self {
        Self { head_damage: self.head_damage.clone(), ..Self::new(self.id, names) }
    }

    /// Returns the newest base from which `point` can be restored.
    pub(super) fn base_of(&self, point: Point) -> Option<Point> {
        self.ways.get(&point.link()).map(|(_, base)| *base)
    }

    /// Returns the piece in which a restore of `target` ends. For a time, see `times.rs`.
    pub(super) fn find(&self, target: Target) -> Option<Name> {
        let last = if let Some(piece) = self.pieces.iter().find(|piece| target.is_within(piece)) {
            return Some(*piece);
        } else if let Target::Revision(revision) = target {
            self.pieces.iter().rfind(|piece| piece.end.revision == revision)?.end
        } else {
            self.newest?
        };
        self.piece_ending_at(last)
    }

    pub(super) fn piece_ending_at(&self, last: Point) -> Option<Name> {
        self.ways.get(&last.link()).map(|(piece, _)| *piece)
    }

    /// Returns the name of a segment that creates `revision`.
    #[must_use]
    pub fn segment_with(&self, revision: Revision) -> Option<String> {
        self.creators(revision).first().map(Name::to_string)
    }

    /// Returns the segments that create `revision`. Two leaders may both have uploaded it.
    pub(super) fn creators(&self, revision: Revision) -> Vec<Name> {
        self.pieces
            .iter()
            .copied()
            .filter(|piece| Target::Revision(Revision(revision.0 - 1)).is_within(piece))
            .collect()
    }

    /// Returns the objects that lead to the end of `piece`: the parts of a base, and then segments.
    pub(super) fn path_to(&self, piece: Name) -> Vec<Name> {
        let previous = |piece: &Name| (!piece.is_part()).then(|| self.ways[&piece.start().link()].0);
        Vec::from_iter(std::iter::successors(Some(piece), previous)).into_iter().rev().flat_map(objects_of).collect()
    }

    /// Returns the pairs of segments in which two writers have uploaded the same indexes, oldest first. It omits those that
    /// lead through the same state, because entries that differ only in their proposers are no fork.
    pub(super) fn overlaps(&self) -> Vec<[Name; 2]> {
        let (segments, mut pairs) = (Vec::from_iter(self.names.iter().filter(|it| it.is_segment())), Vec::new());
        for (position, later) in segments.iter().enumerate() {
            let earlier = segments[..position].iter().rev().take_while(|it| it.end.index > later.start().index);
            pairs.extend(earlier.filter(|it| it.writer != later.writer).map(|it| [**it, **later]));
        }
        let passed =
            BTreeSet::from_iter(segments.iter().flat_map(|it| [it.start(), it.end].map(|end| (it.writer, end.link()))));
        pairs.retain(|[earlier, later]| !passed.contains(&(later.writer, earlier.end.link())));
        pairs
    }

    /// Returns the neighboring objects whose ends cannot both be states of one history, because there an index has only one
    /// revision, and the revision never falls. This shows a fork whose sides have no entry in common.
    pub(super) fn reversals(&self) -> impl Iterator<Item = [Name; 2]> {
        let states = self.names.iter().copied().filter(|name| name.is_segment() || name.is_part());
        let pairs = states.clone().zip(states.skip(1)).map(<[Name; 2]>::from);
        pairs.filter(|[Name { end: earlier, .. }, Name { end: later, .. }]| {
            earlier.revision > later.revision || earlier.index == later.index && earlier.revision != later.revision
        })
    }

    /// Returns the last object of the longest history that includes `piece`.
    pub(super) fn tip_of(&self, piece: Name) -> Name {
        self.successors(piece).filter(|it| !it.is_gap() && it.end.index > piece.end.index).last().unwrap_or(piece)
    }

    /// Whether one writer has both segments in its past. The state hash covers the effects of all earlier entries, so their
    /// entries then differ at most in details such as their proposers. [`Self::branch`] could not separate them.
    pub(super) fn is_one_history(&self, segments: [Name; 2]) -> bool {
        let [one, other] = segments.map(|segment| BTreeSet::from_iter(self.successors(segment).map(|it| it.writer)));
        !one.is_disjoint(&other)
    }

    /// Returns the objects that end in the same state as `piece`, or in one that follows from it, oldest first.
    fn successors(&self, piece: Name) -> impl Iterator<Item = Name> {
        let (mut links, mut writers) = (BTreeSet::from([piece.end.link()]), BTreeSet::from([piece.writer]));
        self.names.iter().copied().filter(move |next| next.end.index >= piece.end.index).filter(move |next| {
            // The state before a gap may belong to the other side of a fork.
            let follows = writers.contains(&next.writer)
                || links.contains(&next.end.link())
                || !next.is_gap() && links.contains(&next.start().link());
            if follows {
                links.insert(next.end.link());
                writers.insert(next.writer);
            }
            follows
        })
    }
}

/// Returns the objects that a piece consists of.
pub(super) fn objects_of(piece: Name) -> impl Iterator<Item = Name> {
    let earlier = if let Kind::Part { number, .. } = piece.kind { number } else { 0 };
    (0..earlier).map(move |number| Name { kind: Kind::Part { number, is_last: false }, ..piece }).chain([piece])
}

#[cfg(test)]
mod tests {
    use quorate_core::LogIndex;

    use super::*;

    #[test]
    fn the_first_base_of_a_deposed_leader_causes_no_gap() {
        let point = |index| Point { index: LogIndex(index), ..Point::default() };
        let name = |writer, kind, end| Name { timeline: Id(0), writer: Id(writer), kind, end: point(end) };
        let segment = |writer, start, end| name(writer, Kind::Segment { start: point(start) }, end);
        let base = |writer, end| name(writer, Kind::Part { number: 0, is_last: true }, end);
        let ranges = |it: &Timeline| Vec::from_iter(it.ranges().iter().map(|it| (it.first.index.0, it.last.index.0)));

        let names = [segment(1, 1, 4), base(1, 4), segment(2, 1, 6), segment(2, 6, 7), base(2, 7), segment(2, 7, 9)];
        let timeline = Timeline::new(Id(0), names.into());
        assert_eq!(ranges(&timeline), [(7, 9)]);
        assert_eq!(ranges(&timeline.without(|it| *it == base(2, 7))), [(4, 4)]);
        assert_eq!(ranges(&timeline.without(|it| *it == segment(2, 6, 7))), [(4, 4), (7, 9)]);

        let older = Timeline::new(Id(0), names.into_iter().chain([base(1, 0), segment(1, 0, 1)]).collect());
        assert_eq!(ranges(&older), [(0, 9)]);
        assert_eq!(ranges(&older.without(|it| *it == segment(1, 0, 1))), [(0, 0), (4, 4), (7, 9)]);
    }

    #[test]
    fn a_revision_that_falls_or_differs_at_one_index_is_a_reversal() {
        let point = |index, at| Point { index: LogIndex(index), revision: Revision(at), ..Point::default() };
        let name = |writer, kind, end| Name { timeline: Id(0), writer: Id(writer), kind, end };
        let segment = name(1, Kind::Segment { start: point(1, 1) }, point(8, 6));
        let reversals = |index, revision| {
            let base = name(2, Kind::Part { number: 0, is_last: true }, point(index, revision));
            Timeline::new(Id(0), [segment, base].into()).reversals().count()
        };
        assert_eq!([reversals(9, 5), reversals(8, 5), reversals(8, 7), reversals(7, 7)], [1; 4]);
        assert_eq!([reversals(9, 6), reversals(9, 7), reversals(8, 6), reversals(7, 5)], [0; 4]);
    }
}
