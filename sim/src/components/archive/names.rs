//! The ranges and forks that a reader finds from the names of the objects alone.

use quorate_core::rng::Rng;
use quorate_member::archive::{Timeline, forks, read_timelines};

use crate::components::Outcome;
use crate::devices::bucket::Objects;

const TIMELINE: &str = "0000000000000001";

/// An index and its revision.
type State = (u64, u64);

pub(crate) fn run(_: &mut Rng) -> Outcome {
    overtaken_base()?;
    falling_revision()
}

/// Writer 1 is deposed, and writer 2 does not see its base at index 5. That base is listed only if it lies within a loss.
fn overtaken_base() -> Outcome {
    let common = [
        segment(1, (3, 3), (5, 5)),
        base(1, (5, 5)),
        segment(2, (3, 3), (7, 7)),
        segment(2, (7, 7), (8, 8)),
        base(2, (8, 8)),
        segment(2, (8, 8), (10, 10)),
    ];
    same!("the ranges of an undamaged archive", ranges(&common)?, [(8, 10)]);
    let with_base = |base: String| Vec::from_iter(common.iter().cloned().chain([base]));
    same!("the ranges with a loss around the base", ranges(&with_base(base(1, (2, 2))))?, [(2, 2), (5, 5), (8, 10)]);
    same!("the ranges with a later loss", ranges(&with_base(base(2, (12, 12))))?, [(8, 10), (12, 12)]);
    Ok(())
}

/// Two copies of a cluster share no entry. Only a lower revision at a higher index shows their fork.
fn falling_revision() -> Outcome {
    let (start, changes) = (base(2, (6, 3)), segment(2, (6, 3), (12, 4)));
    for (revision, expected) in [(4, 0), (9, 1)] {
        let (timeline, mut objects) = list(&[start.clone(), changes.clone(), base(1, (9, revision))])?;
        same!("the forks with revision {revision} at index 9", forks(&timeline, &mut objects)?.len(), expected);
    }
    // The segment of writer 1 begins before the range of writer 2, but does not pass over all of it.
    let names = [start, changes, segment(1, (2, 2), (9, 9)), base(1, (9, 9))];
    same!("the ranges of both sides", ranges(&names)?, [(6, 12), (9, 9)]);
    Ok(())
}

/// The index also serves as the time, and the revision as the hash.
fn point((index, revision): State) -> String {
    format!("{index:020}.{revision}.{index}.{revision:016x}")
}

fn segment(writer: u64, start: State, end: State) -> String {
    format!("{TIMELINE}/log/{}-{}-{writer:016x}", point(start), point(end))
}

fn base(writer: u64, end: State) -> String {
    format!("{TIMELINE}/base/{}-{writer:016x}-000000-last", point(end))
}

fn list(names: &[String]) -> Outcome<(Timeline, Objects)> {
    let mut objects = Objects::default();
    for name in names {
        objects.0.insert(name.clone(), "unread".into());
    }
    let timeline = read_timelines(&mut objects)?.pop().ok_or("no name is recognized")?;
    Ok((timeline, objects))
}

/// Returns the first and the last index of each range.
fn ranges(names: &[String]) -> Outcome<Vec<(u64, u64)>> {
    let (timeline, _) = list(names)?;
    Ok(timeline.ranges().iter().map(|range| (range.first.index.0, range.last.index.0)).collect())
}
