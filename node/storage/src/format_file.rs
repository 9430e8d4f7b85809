//! Writes the file `member/format`, which keeps a release out of a data directory that it cannot read.

use std::fs;
use std::io;
use std::path::Path;

use crate::file_disk::{sync_dir, write_atomically};

pub(crate) const TITLE: &str = "quorate data directory, format ";

fn text(format: u32) -> String {
    format!("{TITLE}{format}\nfeatures:\n")
}

/// Gives a new directory format 2.
pub(crate) fn create(member: &Path) -> io::Result<()> {
    write_atomically(member, "format", &text(2))
}

/// Durably raises the data directory that contains `kv` to format 2. Does nothing if `kv` is not in a data directory.
pub(crate) fn allow_compression(kv: &Path) -> io::Result<()> {
    let Some(member) = kv.parent() else { return Ok(()) };
    match fs::read(member.join("format")) {
        Ok(found) if found == text(2).as_bytes() => sync_dir(member),
        Ok(found) if found.starts_with(TITLE.as_bytes()) => {
            write_atomically(member, "format", &text(2)).and_then(|()| sync_dir(member))
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
