//! `export`, which writes the keys of one revision as it reads them.

use std::io::{self, Write};
use std::path::Path;

use rustix::fs::{FileType, fstat};

use super::entries::Entries;
use super::output_dir::{self, OutputDir};
use super::write::Writer;
use super::{directory, keys};
use crate::commands::changes;
use crate::commands::export::{STDOUT, check_target};
use crate::failure::{Failure, Result};
use crate::flags::{Args, Flag};
use crate::history::{Filter, Keys};
use crate::line::Context;
use crate::options::snapshot_keys;
use crate::print::stdout_failure;
use crate::signals::{Noted, end_by};
use crate::{atomic_file, confirm, go, progress};

pub(crate) const FLAGS: &[Flag] = &[
    output_dir::DRY_RUN,
    Flag::bool("exact", "export only the key that equals the argument"),
    directory::HIDDEN,
    changes::NAMESPACE,
    Flag::string("output", "-", "file to create, which must not exist yet (- means stdout)").or('o'),
    output_dir::OUTPUT_DIR,
    output_dir::OVERWRITE,
    changes::PATTERN,
    output_dir::PRUNE,
    snapshot_keys::REV,
    snapshot_keys::SKIP_HASH_CHECK,
    snapshot_keys::SNAPSHOT,
    confirm::YES,
];

pub(crate) const NOTES: &str = "\
--output-dir removes the prefix from each key, and follows no links. New files are private.
It writes nothing if a key cannot be a file, such as a beside a/b, or a name like .. or .git.
It omits keys with a lease, because they would never expire once imported from a file.
";

/// Why an export has stopped.
enum Error {
    Read(Failure),
    Write(io::Error),
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        Self::Read(failure)
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::Write(error)
    }
}

/// Where the data goes, which decides the messages that may accompany it.
#[derive(PartialEq, Eq)]
enum Destination {
    File,
    /// Another program, whose password prompt a progress bar would erase.
    Stream,
    /// A terminal, or the target of `2>&1`. Any message would become a part of the data.
    SharedWithStderr,
}

impl Destination {
    fn of_stdout() -> Self {
        match (fstat(io::stdout()), fstat(io::stderr())) {
            (Ok(out), Ok(error)) if (out.st_dev, out.st_ino) == (error.st_dev, error.st_ino) => Self::SharedWithStderr,
            (Ok(out), _) if FileType::from_raw_mode(out.st_mode) == FileType::RegularFile => Self::File,
            _ => Self::Stream,
        }
    }
}

/// `export`. It blocks, so the caller leaves the async runtime with `block_in_place`.
pub(crate) fn export(context: &Context) -> Result<()> {
    let (args, target) = (&context.args, context.args.string("output"));
    let selected = select(args)?;
    context.check_format()?;
    if let Some(directory) = OutputDir::of(args, &selected)? {
        let stored = Entries::open(context, selected)?;
        if let Some(count) = directory.export(&stored)? {
            summarize(args, &stored, count, 0);
        }
        return Ok(());
    }
    if target != STDOUT {
        check_target(target)?;
    }
    let destination = if target == STDOUT { Destination::of_stdout() } else { Destination::File };
    if destination != Destination::File {
        progress::hide();
    }
    let stored = Entries::open(context, selected)?;
    let (count, leased) = match target {
        STDOUT => write(&stored, &mut crate::print::private_stdout(), None).map_err(|error| match error {
            Error::Read(failure) => failure,
            Error::Write(error) => stdout_failure(&error),
        })?,
        path => save(&stored, path)?,
    };
    if destination != Destination::SharedWithStderr {
        summarize(args, &stored, count, leased);
    }
    Ok(())
}

/// Reports that `count` keys were exported, `leased` of them with their lease.
fn summarize(args: &Args, stored: &Entries, count: u64, leased: u64) {
    eprintln!("Exported {} at revision {}.", keys(count), stored.revision());
    if leased > 0 {
        eprintln!(
            "{} {} a lease. import fails if a lease no longer exists, unless you add --leases=grant or \
             --leases=drop.",
            keys(leased),
            if leased == 1 { "has" } else { "have" }
        );
    }
    if count == 0 {
        let hint = stored.keys.hint().filter(|_| stored.keys.filter != Filter::Exact).map(|hint| format!(" {hint}"));
        eprintln!("No keys found.{}{}", snapshot_keys::hint(args, &stored.keys.prefix), hint.unwrap_or_default());
    }
}

fn select(args: &Args) -> Result<Keys> {
    let is_exact = args.bool("exact");
    if is_exact && (args.bool(changes::PATTERN.name) || args.is_given(changes::NAMESPACE.name)) {
        return Err(Failure::bad_args("--exact excludes --pattern and --kubernetes-namespace"));
    }
    let usage = "export takes one prefix, or \"\" for all keys. To name the file, use --output FILE";
    changes::select(args, if is_exact { Filter::Exact } else { Filter::All }, usage)
}

/// Writes the file `path`, and returns the result of [`write()`].
fn save(stored: &Entries, path: &str) -> Result<(u64, u64)> {
    // The partial file must be removed before a signal ends the process.
    let signals = Noted::new()?;
    let (part, mut result) = (format!("{path}.{}.part", std::process::id()), Ok((0, 0)));
    let created = atomic_file::create(Path::new(path), Path::new(&part), |file| {
        result = match write(stored, file, Some(&signals)) {
            Ok(counts) => Ok(counts),
            Err(Error::Read(failure)) => Err(failure),
            Err(Error::Write(error)) => return Err(error),
        };
        if result.is_ok() { Ok(()) } else { Err(io::ErrorKind::Other.into()) }
    });
    if let Some(signal) = signals.signal() {
        return Err(end_by(signal));
    }
    let counts = result?;
    created.map_err(|error| Failure::error(format!("write {path}: {}", go::system_error(&error))))?;
    Ok(counts)
}

/// Returns the number of written keys, and the number of those with a lease. It stops at any of the `signals`.
fn write(stored: &Entries, out: &mut dyn Write, signals: Option<&Noted>) -> std::result::Result<(u64, u64), Error> {
    let mut writer = Writer::new(out);
    writer.header(&stored.keys, stored.revision())?;
    stored.scan(&mut |entry| {
        if signals.and_then(Noted::signal).is_some() {
            return Err(Error::Write(io::ErrorKind::Interrupted.into()));
        }
        Ok(entry.map_or(Ok(()), |entry| writer.entry(&entry))?)
    })?;
    writer.finish()?;
    Ok((writer.keys, writer.leased))
}
