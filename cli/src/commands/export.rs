//! `snapshot export`, which writes a snapshot file from the data of a stopped member.

use std::io::{self, IsTerminal as _, Write};
use std::path::Path;

use quorate_member::survivor::{Condition, Survivor};

use crate::commands::offline::{TIMEOUT, WAL_DIR, open_stopped};
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::line::Context;
use crate::{atomic_file, go};

pub(super) const FLAGS: &[Flag] = &[
    Flag::bool("salvage", "use the readable part of damaged or incomplete data, which may lack acknowledged writes"),
    TIMEOUT,
    WAL_DIR,
];

/// The file name that stands for stdout.
pub(super) const STDOUT: &str = "-";

/// Writes the bytes of a snapshot.
type Contents<'a> = &'a dyn Fn(&mut dyn Write) -> io::Result<()>;

/// `snapshot export`. The file name `-` means stdout, so all messages go to stderr.
pub(super) fn export(context: &Context) -> Result<()> {
    let [source, target] = context.args.positional() else {
        return Err(Failure::bad_args("snapshot export requires a data directory and a file name"));
    };
    check_target(target)?;
    let salvages = context.args.bool("salvage");
    let member = open_stopped(context, source, context.args.string("wal-dir"), salvages)?;
    member.check_restorable(salvages).map_err(|error| Failure::error(error.to_string()))?;
    write_to(target, format!("{target}.{}.part", std::process::id()).as_ref(), &|out| member.export(out))?;
    let Survivor { condition, revision, keys, .. } = member.survivor();
    eprintln!("Exported revision {revision} with {keys} keys");
    if condition != Condition::Intact {
        eprintln!("Warning: the data is incomplete. Later writes, including changes to users, may be missing.");
    }
    Ok(())
}

/// Checks that a snapshot may be written to `target`.
pub(super) fn check_target(target: &str) -> Result<()> {
    if target == STDOUT && io::stdout().is_terminal() {
        return Err(Failure::bad_args("a snapshot is binary: redirect stdout, or give a file name"));
    }
    if target != STDOUT && Path::new(target).symlink_metadata().is_ok() {
        return Err(Failure::error(format!("{target} already exists: choose another file name")));
    }
    if target.is_empty() || target.ends_with('/') {
        return Err(Failure::error(format!("{target:?} is not a file name")));
    }
    Ok(())
}

/// Writes a snapshot to `target`. A file has the name `part` at first, so that `target` is either complete or missing.
pub(super) fn write_to(target: &str, part: &Path, contents: Contents<'_>) -> Result<()> {
    let written = match target {
        STDOUT => contents(&mut crate::print::private_stdout()),
        file => atomic_file::create(Path::new(file), part, |file| contents(file)),
    };
    written.map_err(|error| Failure::error(format!("write {target}: {}", go::system_error(&error))))
}
