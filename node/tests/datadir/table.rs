//! Every part of a data directory with every kind of damage, with and without `--wal-dir`, on one and three members, and
//! with a whole or a compacted log.
//!
//! By default a few rows run. `QUORATE_DATADIR_ROWS=all` runs the whole table, and any other value runs the rows whose
//! names contain it, such as `Log-Older`.

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::{fs, panic, thread};

use super::files::{copy, remove, restore_for};
use super::{Outcome, keys, put, start};
use crate::process::{Node, cluster, start_all, try_http_get, unpack, wait_for};

const DEFAULT_ROWS: [&str; 8] = [
    "Log-Missing-3-inside-compacted",
    "Log-Empty-1-waldir-whole",
    "Log-Older-1-inside-whole",
    "Log-Foreign-1-waldir-compacted",
    "State-Missing-1-inside-compacted",
    "Member-Missing-1-inside-whole",
    "Directory-Foreign-3-inside-whole",
    "Directory-Overlaid-1-inside-whole",
];

/// Rows that run at the same time. Most of a row's time is spent waiting for elections.
const THREADS: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    /// `member/wal`, or the directory of `--wal-dir`.
    Log,
    /// `member/kv`
    State,
    /// `member/format`
    Format,
    /// `member/log-stamp`
    Stamp,
    /// `member`, next to a `member.etcd`.
    Member,
    /// The data directory, without the directory of `--wal-dir`.
    Directory,
    /// `member.etcd`
    Original,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Damage {
    Missing,
    Empty,
    /// Replaced by a copy from before the last start.
    Older,
    /// Replaced by that of another member, or of another cluster if there is only one member.
    Foreign,
    /// That of a restored backup is copied over it.
    Overlaid,
}

#[derive(Clone, Copy, Debug)]
struct Row {
    part: Part,
    damage: Damage,
    size: usize,
    has_wal_dir: bool,
    is_compacted: bool,
}

impl Row {
    fn all() -> Vec<Self> {
        use {Damage::*, Part::*};
        let mut rows = Vec::new();
        for part in [Log, State, Format, Stamp, Member, Directory, Original] {
            for damage in [Missing, Empty, Older, Foreign, Overlaid] {
                for (size, has_wal_dir) in [(1, false), (1, true), (3, false), (3, true)] {
                    // Compaction matters only if the log has to make up for the state, or the other way round.
                    let is_compactable = !matches!(part, Format | Stamp | Original);
                    let compactions = [false, true].into_iter().filter(|is_compacted| is_compactable || !is_compacted);
                    rows.extend(compactions.map(|is_compacted| Self { part, damage, size, has_wal_dir, is_compacted }));
                }
            }
        }
        // A restored directory has no stamp.
        rows.retain(|row| row.is_decidable() && (row.part, row.damage) != (Stamp, Overlaid));
        rows
    }

    fn name(self) -> String {
        let log = if self.has_wal_dir { "waldir" } else { "inside" };
        let length = if self.is_compacted { "compacted" } else { "whole" };
        format!("{:?}-{:?}-{}-{log}-{length}", self.part, self.damage, self.size)
    }

    /// Whether any trace of the replaced data is left, on disk or on another member.
    fn is_decidable(self) -> bool {
        let leaves_nothing = match self.part {
            Part::Directory => self.damage != Damage::Overlaid,
            Part::Member => matches!(self.damage, Damage::Older | Damage::Foreign),
            _ => false,
        };
        self.size > 1 || self.has_wal_dir || !leaves_nothing
    }

    /// Whether the member has all that it needs, or the others can supply it, so that a refusal is a needless outage.
    fn must_serve(self) -> bool {
        let is_lost = matches!(self.damage, Damage::Missing | Damage::Empty | Damage::Older);
        match self.part {
            Part::Stamp | Part::Original => true,
            Part::Format => !matches!(self.damage, Damage::Missing | Damage::Empty),
            Part::Log => is_lost && self.size > 1,
            Part::State | Part::Member | Part::Directory => {
                is_lost && (self.size > 1 || !self.is_compacted && self.keeps_log())
            }
        }
    }

    fn keeps_log(self) -> bool {
        self.part == Part::State || self.has_wal_dir
    }
}

/// The directories of a member, or copies of them.
struct Directories {
    data: PathBuf,
    wal: Option<PathBuf>,
}

impl Directories {
    fn path(&self, part: Part) -> PathBuf {
        match part {
            Part::Log => self.wal.clone().unwrap_or_else(|| self.data.join("member/wal")),
            Part::State => self.data.join("member/kv"),
            Part::Format => self.data.join("member/format"),
            Part::Stamp => self.data.join("member/log-stamp"),
            Part::Member => self.data.join("member"),
            Part::Directory => self.data.clone(),
            Part::Original => self.data.join("member.etcd"),
        }
    }

    fn copy_to(&self, folder: &Path) -> Self {
        let copies = Self { data: folder.join("data"), wal: self.wal.as_ref().map(|_| folder.join("wal")) };
        copy(&self.data, &copies.data);
        self.wal.iter().zip(&copies.wal).for_each(|(from, to)| copy(from, to));
        copies
    }
}

/// Starts a cluster in `folder`, and returns its members and their directories.
fn started(folder: &Path, row: Row) -> (Vec<Node>, Vec<Directories>) {
    fs::create_dir_all(folder).unwrap();
    let mut nodes = cluster(folder, row.size);
    let configure = |node: &mut Node| {
        let wal = row.has_wal_dir.then(|| node.data_dir().with_extension("wal"));
        wal.iter().for_each(|wal| node.flag("--wal-dir", wal.to_str().unwrap()));
        if row.is_compacted {
            node.add_flags(&["--snapshot-count", "1", "--snapshot-catchup-entries", "1"]);
        }
        Directories { data: node.data_dir(), wal }
    };
    let directories = nodes.iter_mut().map(configure).collect();
    start_all(&mut nodes);
    (nodes, directories)
}

/// Writes keys that begin with `prefix`, and waits until every member has them.
async fn write(nodes: &[Node], row: Row, prefix: &str) -> Vec<String> {
    let written: Vec<String> = (0..6).map(|n| format!("{prefix}{n}")).collect();
    for (n, key) in written.iter().enumerate() {
        put(&nodes[0], key).await;
        for node in nodes {
            keys(node).await;
            // A member compacts its log when it applies the entries after a flush.
            if row.is_compacted && n == 3 {
                node.flush().await;
            }
        }
    }
    written
}

/// Returns the directories from which `row` takes the replacement. The members are stopped.
async fn replacement(folder: &Path, row: Row, nodes: &[Node], directories: &[Directories]) -> Option<Directories> {
    let target = folder.join("replacement");
    match row.damage {
        Damage::Missing | Damage::Empty => None,
        Damage::Older => Some(directories[0].copy_to(&target)),
        Damage::Foreign if row.size > 1 => Some(directories[1].copy_to(&target)),
        Damage::Foreign => {
            let (others, mut directories) = started(&target, row);
            write(&others, row, "foreign").await;
            directories.pop()
        }
        Damage::Overlaid => {
            restore_for(&nodes[0], &directories[0].data, &target).unwrap();
            Some(Directories { data: target, wal: None })
        }
    }
}

/// Damages the first member, starts it and checks the rule. Returns how the start ended.
async fn run(row: Row) -> Outcome {
    let temporary = tempfile::tempdir().unwrap();
    let folder = temporary.path();
    let (mut nodes, directories) = started(folder, row);
    let mut expected = write(&nodes, row, "early").await;
    nodes.iter_mut().for_each(|node| _ = node.terminate());
    if matches!(row.part, Part::Member | Part::Original) {
        unpack("etcd/etcd-3.7.1.tar.xz", &folder.join("etcd"));
        fs::write(folder.join("etcd/m1/member/taken-over"), "").unwrap();
        directories.iter().for_each(|it| copy(&folder.join("etcd/m1/member"), &it.path(Part::Original)));
    }
    let replacement = replacement(folder, row, &nodes, &directories).await;
    start_all(&mut nodes);
    expected.extend(write(&nodes, row, "late").await);
    nodes[0].kill();

    let (path, intact) = (directories[0].path(row.part), folder.join("intact"));
    copy(&path, &intact);
    // A copy over the data directory follows the link `member/wal`, and so changes the directory of `--wal-dir` too.
    let overlaid_log = directories[0].wal.as_ref().filter(|_| row.damage == Damage::Overlaid);
    overlaid_log.into_iter().for_each(|wal| copy(wal, &folder.join("intact-log")));
    if row.damage != Damage::Overlaid {
        remove(&path);
    }
    // A restored directory has no `member.etcd`, so its `member` is copied there.
    let source = if (row.part, row.damage) == (Part::Original, Damage::Overlaid) { Part::Member } else { row.part };
    match replacement.map(|it| it.path(source)) {
        Some(source) if source.exists() => copy(&source, &path),
        None if row.damage == Damage::Empty && intact.is_dir() => fs::create_dir(&path).unwrap(),
        None if row.damage == Damage::Empty => fs::write(&path, "").unwrap(),
        _ => {}
    }

    let outcome = start(&mut nodes[0]);
    if let Outcome::Refuses(line) = &outcome {
        assert!(!row.must_serve(), "needless refusal: {line}");
        check_message(line, folder);
        assert!(matches!(start(&mut nodes[0]), Outcome::Refuses(_)), "a second attempt gets past the refusal");
        remove(&path);
        copy(&intact, &path);
        if let Some(wal) = overlaid_log {
            // The backup's segment has a name of its own if the member's first segment was compacted away.
            remove(wal);
            copy(&folder.join("intact-log"), wal);
        }
        assert_eq!(start(&mut nodes[0]), Outcome::Serves, "the refused start has destroyed something");
    }
    assert_eq!(keys(&nodes[0]).await, expected, "{}", nodes[0].log());
    if row.size > 1 {
        // The member must count again, and as itself.
        wait_until_counted(&nodes).await;
        nodes[2].kill();
    }
    put(&nodes[0], "new").await;
    outcome
}

/// Waits until the first member votes and no alarm is about to exclude it.
async fn wait_until_counted(nodes: &[Node]) {
    wait_for("it does not count", &nodes[0], async || {
        put(&nodes[1], "new").await;
        keys(&nodes[0]).await;
        let log = nodes[0].log();
        let state = log.lines().rfind(|line| line.contains("recovery state changed") || line.contains("starts over"));
        let health = try_http_get(nodes[1].client_port, "/health");
        state.is_some_and(|line| line.contains("Normal")) && health.is_ok_and(|it| it.contains(r#""health":"true""#))
    })
    .await;
}

/// Checks that a refusal names a path and a way out, and that the way out is not to delete anything.
fn check_message(line: &str, folder: &Path) {
    let text = line.to_lowercase();
    assert!(line.contains(folder.to_str().unwrap()), "no path is named: {line}");
    assert!(["put ", "move ", "mount ", "restore a"].iter().any(|verb| text.contains(verb)), "no way out: {line}");
    assert!(!["remove ", "delete "].iter().any(|verb| text.contains(verb)), "it advises deleting data: {line}");
}

#[test]
#[ignore = "slow: it starts members for each kind of damage"]
fn a_damaged_data_directory_is_served_whole_or_recovered_or_refused() {
    let mut rows = Row::all();
    match std::env::var("QUORATE_DATADIR_ROWS").as_deref() {
        Ok("all") => {}
        Ok(pattern) => rows.retain(|row| row.name().contains(pattern)),
        Err(_) => {
            rows.retain(|row| DEFAULT_ROWS.contains(&row.name().as_str()));
            assert_eq!(rows.len(), DEFAULT_ROWS.len());
        }
    }
    assert!(!rows.is_empty(), "QUORATE_DATADIR_ROWS matches no row");
    let (queue, failed) = (Mutex::new(rows.into_iter()), Mutex::new(Vec::new()));
    let next = || queue.lock().unwrap().next();
    thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                while let Some(row) = next() {
                    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
                    match panic::catch_unwind(|| runtime().block_on(run(row))) {
                        Ok(outcome) => eprintln!("{}: {outcome:?}", row.name()),
                        Err(_) => {
                            eprintln!("{}: FAILED", row.name());
                            failed.lock().unwrap().push(row.name());
                        }
                    }
                }
            });
        }
    });
    assert_eq!(failed.into_inner().unwrap(), [""; 0], "these rows break the rule");
}
