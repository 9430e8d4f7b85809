//! `export`, which writes the keys of one revision as it reads them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::path::Path;

use quorate_api::etcdserverpb::RangeRequest;
use quorate_api::mvccpb::KeyValue;
use quorate_member::status::{COMPACTED, Reason};
use rustix::fs::{FileType, fstat};
use tokio::runtime::Handle;
use tonic::Status;

use super::write::Writer;
use super::{Entry, keys};
use crate::commands::changes;
use crate::commands::export::{STDOUT, check_target};
use crate::failure::{Failure, Result};
use crate::flags::{Args, Flag};
use crate::history::{Filter, History, Keys};
use crate::line::Context;
use crate::options::snapshot_keys::{self, Snapshot};
use crate::print::stdout_failure;
use crate::progress::{self, Progress};
use crate::signals::{Noted, end_by};
use crate::{atomic_file, go};

pub(crate) const FLAGS: &[Flag] = &[
    Flag::bool("exact", "export only the key that equals the argument"),
    changes::NAMESPACE,
    Flag::string("output", "-", "file to create, which must not exist yet (- means stdout)").or('o'),
    changes::PATTERN,
    snapshot_keys::REV,
    snapshot_keys::SKIP_HASH_CHECK,
    snapshot_keys::SNAPSHOT,
];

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

enum Source {
    Cluster(History),
    Snapshot(Box<Snapshot>),
}

struct Export {
    source: Source,
    keys: Keys,
    revision: i64,
    /// Set while a partial file exists, which must be removed before a signal ends the process.
    signals: Option<Noted>,
}

/// `export`. It blocks, so the caller leaves the async runtime with `block_in_place`.
pub(crate) fn export(context: &Context) -> Result<()> {
    let (args, target) = (&context.args, context.args.string("output"));
    let selected = select(args)?;
    context.check_format()?;
    if target != STDOUT {
        check_target(target)?;
    }
    let destination = if target == STDOUT { Destination::of_stdout() } else { Destination::File };
    if destination != Destination::File {
        progress::hide();
    }
    let mut export = Export::open(context, selected)?;
    let (count, leased) = match target {
        STDOUT => export.write(&mut crate::print::private_stdout()).map_err(|error| match error {
            Error::Read(failure) => failure,
            Error::Write(error) => stdout_failure(&error),
        })?,
        path => export.save(path)?,
    };
    if destination == Destination::SharedWithStderr {
        return Ok(());
    }
    eprintln!("Exported {} at revision {}.", keys(count), export.revision);
    if leased > 0 {
        eprintln!(
            "{} {} a lease. import fails if a lease no longer exists, unless you add --leases=grant or \
             --leases=drop.",
            keys(leased),
            if leased == 1 { "has" } else { "have" }
        );
    }
    if count == 0 {
        let hint = export.keys.hint().filter(|_| export.keys.filter != Filter::Exact).map(|hint| format!(" {hint}"));
        eprintln!("No keys found.{}{}", snapshot_keys::hint(args, &export.keys.prefix), hint.unwrap_or_default());
    }
    Ok(())
}

fn select(args: &Args) -> Result<Keys> {
    let is_exact = args.bool("exact");
    if is_exact && (args.bool(changes::PATTERN.name) || args.is_given(changes::NAMESPACE.name)) {
        return Err(Failure::bad_args("--exact excludes --pattern and --kubernetes-namespace"));
    }
    let usage = "export takes one prefix, or \"\" for all keys. To name the file, use --output FILE";
    changes::select(args, if is_exact { Filter::Exact } else { Filter::All }, usage)
}

impl Export {
    fn open(context: &Context, keys: Keys) -> Result<Self> {
        let wanted = snapshot_keys::revision(&context.args)?;
        let (newest, source) = if snapshot_keys::is_wanted(&context.args)? {
            let snapshot = Snapshot::open(&context.args, keys.range(), wanted)?;
            (snapshot.revision, Source::Snapshot(Box::new(snapshot)))
        } else {
            let history = History::new(context.client()?, keys.clone());
            (Handle::current().block_on(history.head_including(wanted))?, Source::Cluster(history))
        };
        Ok(Self { source, keys, revision: if wanted == 0 { newest } else { wanted }, signals: None })
    }

    /// Writes the file `path`, and returns the result of [`write`](Self::write).
    fn save(&mut self, path: &str) -> Result<(u64, u64)> {
        self.signals = Some(Noted::new()?);
        let (part, mut result) = (format!("{path}.{}.part", std::process::id()), Ok((0, 0)));
        let created = atomic_file::create(Path::new(path), Path::new(&part), |file| {
            result = match self.write(file) {
                Ok(counts) => Ok(counts),
                Err(Error::Read(failure)) => Err(failure),
                Err(Error::Write(error)) => return Err(error),
            };
            if result.is_ok() { Ok(()) } else { Err(io::ErrorKind::Other.into()) }
        });
        if let Some(signal) = self.signals.as_ref().and_then(Noted::signal) {
            return Err(end_by(signal));
        }
        let counts = result?;
        created.map_err(|error| Failure::error(format!("write {path}: {}", go::system_error(&error))))?;
        Ok(counts)
    }

    /// Returns the number of written keys, and the number of those with a lease.
    fn write(&self, out: &mut dyn Write) -> std::result::Result<(u64, u64), Error> {
        let (mut writer, mut done) = (Writer::new(out), 0);
        let total = self.count()?;
        let progress = Progress::counting(total, "keys");
        writer.header(&self.keys.prefix, self.revision)?;
        self.each(&mut |entry| {
            if self.signals.as_ref().and_then(Noted::signal).is_some() {
                return Err(Error::Write(io::ErrorKind::Interrupted.into()));
            }
            done += 1;
            progress.set(done);
            Ok(entry.map_or(Ok(()), |entry| writer.entry(&entry))?)
        })?;
        writer.finish()?;
        Ok((writer.keys, writer.leased))
    }

    /// Returns the number of keys in the range, including those that a pattern excludes.
    fn count(&self) -> Result<u64> {
        let (key, range_end) = self.keys.range();
        let request = RangeRequest { key, range_end, revision: self.revision, count_only: true, ..Default::default() };
        Ok(match &self.source {
            Source::Cluster(history) => Handle::current().block_on(history.client.range(request))?.count.unsigned_abs(),
            Source::Snapshot(snapshot) => snapshot.keys().count() as u64,
        })
    }

    /// Calls `visit` for each key in the range. It passes `None` for a key that a pattern excludes.
    fn each(
        &self,
        visit: &mut dyn FnMut(Option<Entry>) -> std::result::Result<(), Error>,
    ) -> std::result::Result<(), Error> {
        let entry = |kv: KeyValue, ttls: &BTreeMap<i64, i64>| {
            let ttl = ttls.get(&kv.lease).copied().unwrap_or(0);
            Entry { key: kv.key, value: kv.value, lease: kv.lease, ttl }
        };
        match &self.source {
            Source::Snapshot(snapshot) => snapshot.keys().try_for_each(|key| {
                let kv = self.keys.contains(key).then(|| snapshot.read(key, true)).transpose()?;
                visit(kv.map(|kv| entry(kv, &snapshot.leases)))
            }),
            Source::Cluster(history) => Handle::current().block_on(async {
                let (mut pages, mut ttls) = (history.pages(self.revision), BTreeMap::from([(0, 0)]));
                while let Some(page) = pages.next().await.map_err(explain_compaction)? {
                    let unknown = page.iter().filter(|kv| !ttls.contains_key(&kv.lease) && self.keys.contains(&kv.key));
                    let unknown = Vec::from_iter(BTreeSet::from_iter(unknown.map(|kv| kv.lease)));
                    let leases = history.client.lease_ttls(unknown).await.map_err(Failure::from)?;
                    ttls.extend(leases.into_iter().map(|(id, lease)| (id, lease.granted_ttl)));
                    for kv in page {
                        visit(self.keys.contains(&kv.key).then(|| entry(kv, &ttls)))?;
                    }
                }
                Ok(())
            }),
        }
    }
}

fn explain_compaction(status: Status) -> Failure {
    if Reason::of(status.message()) != COMPACTED {
        return status.into();
    }
    Failure::error(
        "the export is incomplete, because its revision was compacted before the end. Run it again, or run \
         \"snapshot save FILE\" and export with --snapshot FILE",
    )
}
