//! `search --merge`: checks the results of all shards of a search together.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

use super::directory::{self, Directory};
use super::verdict;
use crate::cli::arguments::RunArguments;
use crate::cli::results::{Problem, Results};
use crate::cli::shard::Shard;
use crate::plan::text_file;

/// The largest results of a shard, which hold about a million seeds.
const FILE_BYTES_MAX: u64 = 256 << 20;
/// The most missing shards that are named.
const MISSING_MAX: usize = 10;

/// Merges the results, and returns whether the whole search has passed.
pub(crate) fn run(arguments: &RunArguments, out: &mut impl Write) -> anyhow::Result<bool> {
    let (paths, target) = (&arguments.search.merge, &arguments.search.out);
    anyhow::ensure!(
        !paths.iter().any(|path| directory::is_same(path, target)),
        "the merged results would replace those in {}; change --out",
        target.display()
    );
    let directory = Directory::create(arguments)?;
    super::publish(&merge(paths), &directory, arguments.verbose, out)
}

fn read(directory: &Path) -> anyhow::Result<Results> {
    let path = directory.join(directory::JSON);
    let text = File::open(&path).and_then(|file| text_file::read(file, FILE_BYTES_MAX));
    let text = text.with_context(|| format!("reading {}", path.display()))?;
    serde_json::from_str(&text).with_context(|| format!("{} does not have the results of this version", path.display()))
}

/// Returns the sum of the results. A shard that is absent, unfinished or foreign is a failure, because the job must not pass.
fn merge(paths: &[PathBuf]) -> Results {
    let (mut merged, mut problems, mut found) = (Results::default(), Vec::new(), BTreeMap::new());
    // The first readable directory, with which the others must agree, and its number of shards.
    let mut first: Option<(&Path, u64)> = None;
    for path in paths {
        let (name, results) = match read(path) {
            Ok(results) => (path.display(), results),
            Err(error) => {
                problems.push(format!("{error:#}"));
                continue;
            }
        };
        let (reference, count) = *first.get_or_insert_with(|| {
            (merged.commit, merged.settings) = (results.commit.clone(), results.settings.clone());
            (merged.scheduler, merged.requirements) = (results.scheduler.clone(), results.requirements);
            (path, results.shard.count)
        });
        if let Some((own, expected)) = difference(&results, &merged, count) {
            problems.push(format!("{name} has {own}, but {} has {expected}", reference.display()));
        } else if let Some(other) = found.insert(results.shard.index, path) {
            problems.push(format!("{} and {name} are both shard {}", other.display(), results.shard));
        } else {
            if let Some(problem) = &results.failure {
                problems.push(format!("{name} has failed: {}", problem.message.replace('\n', ": ")));
            }
            merged.seeds.extend(results.seeds);
            merged.seeds_left = merged.seeds_left.saturating_add(results.seeds_left);
            merged.repeat.extend(results.repeat);
            merged.remaining.extend(results.remaining);
            merged.coverage.merge(results.coverage);
        }
    }
    let count = first.map_or(0, |(_, count)| count);
    let missing = (0..count).filter(|index| !found.contains_key(index)).take(MISSING_MAX);
    problems.extend(missing.map(|index| format!("shard {} is missing", Shard { index, count })));

    merged.seeds.sort_by_key(|result| result.seed);
    let message = format!("the directories are not the complete shards of one search\n{}", problems.join("\n"));
    merged.failure = (!problems.is_empty()).then(|| Problem::new("shards", message));
    verdict::decide(&mut merged);
    merged
}

/// Describes the first property in which `shard` differs from a search with `count` shards, as each of them has it.
fn difference(shard: &Results, search: &Results, count: u64) -> Option<(String, String)> {
    let properties = |results: &Results, count: u64| {
        [
            format!("commit {}", results.commit),
            format!("the settings `{}`", results.settings),
            format!("one of {count} shards"),
        ]
    };
    properties(shard, shard.shard.count).into_iter().zip(properties(search, count)).find(|(own, other)| own != other)
}
