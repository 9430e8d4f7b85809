//! Turns the argument of `restore` into a snapshot: a file, a pipe or a state from an archive.

use std::fs::{self, File};
use std::io::{self, IsTerminal as _};
use std::path::Path;

use quorate_member::archive::Target;
use quorate_system::private;
use tokio::task::block_in_place;

use super::snapshot::Snapshot;
use crate::client::Client;
use crate::commands::archive::{self, Archive, Rebuilt, Workspace};
use crate::download::is_stream;
use crate::failure::{Failure, Result};
use crate::flags::Args;
use crate::go::system_error;
use crate::progress::Progress;

/// The name that stands for stdin.
const STDIN: &str = "-";

/// Where the data of a restore comes from.
pub(super) enum Source<'a> {
    File(&'a str),
    Pipe(&'a str),
    Archive(&'a str, Target),
}

/// Whether the backup called `name` can be read only once, and only from its start.
pub(super) fn is_piped(name: &str) -> bool {
    name == STDIN || is_stream(name.as_ref())
}

impl<'a> Source<'a> {
    /// Classifies `name`, and checks that the flags suit it. It reads no data.
    pub(super) fn of(name: &'a str, args: &Args) -> Result<Self> {
        let path = Path::new(name);
        if name.contains("://") || path.is_dir() {
            check_directory(path)?;
            return Ok(Self::Archive(name, archive::target(args)?));
        }
        if name == STDIN && io::stdin().is_terminal() {
            return Err(Failure::bad_args("a backup is binary: redirect stdin, or give a file name"));
        }
        if name != STDIN {
            path.metadata().map_err(|error| Failure::error(format!("open {name}: {}", system_error(&error))))?;
        }
        if let Some(flag) = archive::EXPORT_FLAGS.iter().find(|flag| args.is_given(flag.name)) {
            return Err(Failure::bad_args(format!("--{} is for an archive, but {name} is a file", flag.name)));
        }
        Ok(if is_piped(name) { Self::Pipe(name) } else { Self::File(name) })
    }

    /// Reads and verifies the data. A pipe or an archive is first written to a temporary file.
    pub(super) async fn open(self, args: &Args, client: &Client, is_awaiting: bool) -> Result<Snapshot> {
        match self {
            Self::File(name) => block_in_place(|| Snapshot::open(name.as_ref(), name)),
            Self::Pipe(name) => block_in_place(|| read_pipe(name)),
            Self::Archive(url, target) => {
                // The newest state of the cluster's own timeline is its present state, which nobody wants to restore.
                let is_past = target != Target::Latest && !is_awaiting;
                let own = if is_past { archive::own_timeline(client).await } else { None };
                block_in_place(|| read_archive(Archive::open(url, args)?.preferring(own), target))
            }
        }
    }
}

/// Refuses the directories that are easily mistaken for an archive.
fn check_directory(path: &Path) -> Result<()> {
    let name = path.display();
    if path.join("member").is_dir() {
        return Err(Failure::bad_args(format!(
            "{name} is a data directory. Write it to a file with \"snapshot export\", and restore that file"
        )));
    }
    let files = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
    match files.filter(|file| file.extension().is_some_and(|it| it == "db")).max() {
        Some(file) if !path.join("heads").is_dir() => {
            Err(Failure::bad_args(format!("{name} is a directory of backups. Name one, such as {}", file.display())))
        }
        _ => Ok(()),
    }
}

fn read_pipe(name: &str) -> Result<Snapshot> {
    let label = if name == STDIN { "stdin" } else { name };
    with_temporary_file(&Workspace::new(None)?, label, |file| {
        let _progress = Progress::endless(format!("reading {label}"));
        if name == STDIN { io::copy(&mut io::stdin(), file) } else { io::copy(&mut File::open(name)?, file) }.map(drop)
    })
}

fn read_archive(archive: Archive, target: Target) -> Result<Snapshot> {
    let workspace = Workspace::new(None)?;
    let rebuilt = Rebuilt::new(archive, target, &workspace)?;
    rebuilt.print_notes();
    let (time, newest) = (rebuilt.point().time, rebuilt.newest);
    let mut snapshot = with_temporary_file(&workspace, "the archived state", move |file| rebuilt.write(file))?;
    (snapshot.time, snapshot.newest) = (Some(time.to_string()), newest);
    Ok(snapshot)
}

/// Opens the snapshot that `write` produces. The open file outlives `workspace`, so a killed command leaves no copy.
fn with_temporary_file(
    workspace: &Workspace,
    label: &str,
    write: impl FnOnce(&mut File) -> io::Result<()>,
) -> Result<Snapshot> {
    let path = workspace.path().join("backup.db");
    private::create(&path).and_then(|mut file| write(&mut file)).map_err(|error| {
        let (directory, why) = (workspace.path().display(), system_error(&error));
        Failure::error(format!("cannot copy {label} to {directory}: {why}. To use another directory, set TMPDIR"))
    })?;
    let mut snapshot = Snapshot::open(&path, label)?;
    snapshot.exit_on_signal = Some(workspace.exit_on_signal());
    Ok(snapshot)
}
