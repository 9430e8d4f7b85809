//! `snapshot export`, which writes a snapshot file from the data of a stopped member.

use std::fs::{self, File};
use std::io::{self, IsTerminal as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use quorate_member::survivor::{Condition, Survivor};
use quorate_storage::file_disk::sync_dir;
use quorate_storage::offline::Stopped;

use crate::commands::Context;
use crate::commands::offline::{TIMEOUT, WAL_DIR, open_stopped};
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::go;

pub(super) const FLAGS: &[Flag] = &[
    Flag::bool("salvage", "use the readable part of damaged or incomplete data, which may lack acknowledged writes"),
    TIMEOUT,
    WAL_DIR,
];

/// `snapshot export`. The file name `-` means stdout, so all messages go to stderr.
pub(super) fn export(context: &Context) -> Result<()> {
    let [source, target] = context.args.positional() else {
        return Err(Failure::bad_args("snapshot export requires a data directory and a file name"));
    };
    let is_stdout = target == "-";
    if is_stdout && io::stdout().is_terminal() {
        return Err(Failure::bad_args("a snapshot is binary: redirect stdout, or give a file name"));
    }
    if !is_stdout && Path::new(target).symlink_metadata().is_ok() {
        return Err(Failure::error(format!("{target} already exists: choose another file name")));
    }
    let salvages = context.args.bool("salvage");
    let member = open_stopped(context, source, context.args.string("wal-dir"), salvages)?;
    member.check_restorable(salvages).map_err(|error| Failure::error(error.to_string()))?;
    let written = if is_stdout { member.export(&mut io::stdout().lock()) } else { save(&member, target) };
    written.map_err(|error| Failure::error(format!("write {target}: {}", go::system_error(&error))))?;
    let Survivor { condition, revision, keys, .. } = member.survivor();
    eprintln!("Exported revision {revision} with {keys} keys");
    if condition != Condition::Intact {
        eprintln!("Warning: the data is incomplete. Later writes, including changes to users, may be missing.");
    }
    Ok(())
}

/// Writes the file under a temporary name, so that `target` is either complete or missing.
fn save(member: &Stopped, target: &str) -> io::Result<()> {
    let part = format!("{target}.{}.part", std::process::id());
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(&part)?;
    let saved = member.export(&mut file).and_then(|()| file.sync_all()).and_then(|()| fs::rename(&part, target));
    saved.inspect_err(|_| drop(fs::remove_file(&part)))?;
    sync_dir(Path::new(target).parent().unwrap_or(Path::new(".")))
}
