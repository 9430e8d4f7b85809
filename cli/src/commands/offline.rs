//! etcdutl's commands for the files of a stopped member: `defrag --data-dir`, `hashkv` and `migrate`.

use std::path::Path;
use std::time::{Duration, Instant};

use quorate_core::Revision;
use quorate_etcd::snapshot::{EtcdFile, STORAGE_VERSION_MAX, STORAGE_VERSION_MIN, StorageVersion};
use quorate_storage::offline::{self, OfflineError, Reading, Stopped};
use quorate_storage::snapshot_file::DiskFile;

use crate::commands::endpoint::{self, CLUSTER};
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::json::object;
use crate::line::Context;
use crate::tool::Tool;
use crate::{go, logging};

/// How long to wait for a lock.
pub(super) const TIMEOUT: Flag = Flag::duration(
    "timeout",
    "10s",
    "how long to wait for another process to release the file lock (0 waits indefinitely)",
);

/// The flags of every command of etcdutl.
pub(super) const GLOBAL_FLAGS: &[Flag] =
    &[TIMEOUT, Flag::string("write-out", "simple", "output format: fields, json, protobuf, simple or table").or('w')];

const DATA_DIR: Flag = Flag::string("data-dir", "", "data directory of a stopped member");

pub(super) const WAL_DIR: Flag =
    Flag::string("wal-dir", "", "directory of the member's write-ahead log, if it was copied or moved");

pub(super) const DEFRAG_FLAGS: &[Flag] = &[DATA_DIR, TIMEOUT];
/// The `defrag` flags of etcdctl and quoratectl, which work both online and offline, as in etcdctl 3.5.
pub(super) const DEFRAG_ANYWHERE_FLAGS: &[Flag] = &[CLUSTER, DATA_DIR, TIMEOUT];
pub(super) const HASH_FLAGS: &[Flag] =
    &[Flag::int("rev", "0", "highest revision to hash (0 means the latest)"), TIMEOUT];
pub(super) const MIGRATE_FLAGS: &[Flag] = &[
    DATA_DIR,
    Flag::bool("force", "set the storage version even if the migration is not supported"),
    Flag::string("target-version", "", "etcd version to migrate to, such as 3.6"),
    TIMEOUT,
];

/// Runs `work`, and retries for up to `--timeout` while another process has the files locked.
pub(super) fn when_free<T, E: std::fmt::Display>(
    context: &Context,
    is_locked: impl Fn(&E) -> bool,
    mut work: impl FnMut() -> std::result::Result<T, E>,
) -> Result<T> {
    const PAUSE: Duration = Duration::from_millis(50);
    let (begun, timeout) = (Instant::now(), context.args.duration("timeout"));
    loop {
        match work() {
            Err(error) if is_locked(&error) && (timeout.is_zero() || begun.elapsed() < timeout) => {
                std::thread::sleep(PAUSE);
            }
            done => return done.map_err(|error| Failure::error(error.to_string())),
        }
    }
}

/// Opens a snapshot file or a data directory.
pub(super) fn open(context: &Context, path: &str) -> Result<DiskFile> {
    exists(Path::new(path))?;
    when_free(context, OfflineError::is_locked, || offline::open(path.as_ref()))
}

/// Reads the data of a stopped Quorate member. `wal_dir` is empty unless it overrides the log's location.
pub(super) fn open_stopped(context: &Context, path: &str, wal_dir: &str, salvages: bool) -> Result<Stopped> {
    exists(Path::new(path))?;
    let reading = Reading { wal_dir: (!wal_dir.is_empty()).then_some(Path::new(wal_dir)), salvages };
    when_free(context, OfflineError::is_locked, || Stopped::open(path.as_ref(), reading))
}

fn exists(path: &Path) -> Result<()> {
    match path.metadata() {
        Ok(_) => Ok(()),
        Err(error) => Err(Failure::error(format!("stat {}: {}", path.display(), go::system_error(&error)))),
    }
}

/// `defrag` of etcdctl and quoratectl, which works offline if `--data-dir` is given.
pub(super) async fn defrag_anywhere(context: &Context) -> Result<()> {
    if context.program.tool == Tool::Quoratectl && context.args.is_given("data-dir") && context.args.bool(CLUSTER.name)
    {
        return Err(Failure::bad_args("--data-dir defragments one stopped member, so it excludes --cluster"));
    }
    if context.args.is_given("data-dir") { defrag(context) } else { endpoint::defrag(context).await }
}

/// `defrag --data-dir`.
pub(super) fn defrag(context: &Context) -> Result<()> {
    context.require(&["data-dir"])?;
    let data_dir = context.args.string("data-dir");
    let done = has_data(data_dir.as_ref())
        .and_then(|()| when_free(context, OfflineError::is_locked, || offline::defragment(data_dir.as_ref())));
    done.map_err(|failure| {
        let why = failure.message.unwrap_or_default();
        Failure::error(format!("Failed to defragment etcd data[{data_dir}] ({why})"))
    })?;
    if context.program.tool != Tool::Quoratectl {
        // Scripts wait for this line.
        logging::info("finished defragmenting directory", &object! { path?: data_dir });
    }
    Ok(())
}

fn has_data(data_dir: &Path) -> Result<()> {
    if offline::is_quorate(data_dir) { Ok(()) } else { exists(&offline::etcd_database(data_dir)) }
}

/// `hashkv`.
pub(super) fn hash(context: &Context) -> Result<()> {
    let [path] = context.args.positional() else {
        return Err(context.misuse(&format!("accepts 1 arg(s), received {}", context.args.positional().len())));
    };
    let revision = Some(context.args.int("rev")).filter(|revision| *revision != 0).map(Revision);
    let file = EtcdFile::open(open(context, path)?).map_err(|error| Failure::error(error.to_string()))?;
    context.printer.show(&file.hash_kv(revision).map_err(|error| Failure::error(error.to_string()))?)
}

/// `migrate`.
pub(super) fn migrate(context: &Context) -> Result<()> {
    context.require(&["data-dir", "target-version"])?;
    let (args, error) = (&context.args, |error: &dyn std::fmt::Display| Failure::error(error.to_string()));
    let (target, force) = (parse_version(args.string("target-version"))?, args.bool("force"));
    let data_dir = Path::new(args.string("data-dir"));
    if offline::is_quorate(data_dir) {
        eprintln!(
            "{} is a Quorate data directory. Its format does not depend on the etcd version, so there is nothing to do. \
             To move back to etcd, save a snapshot.",
            data_dir.display()
        );
        return Ok(());
    }
    let path = offline::etcd_database(data_dir);
    exists(&path)?;
    let file = when_free(context, OfflineError::is_locked, || offline::open(&path))?;
    let current = EtcdFile::open(file).and_then(|file| file.storage_version()).map_err(|it| error(&it))?;
    if current == Some(target) {
        return Ok(());
    }
    let refusal = match current {
        None => {
            Some("cannot detect the storage version of data from etcd 3.4 or older: start etcd 3.5 on it first".into())
        }
        Some(current) if current.major != target.major => {
            Some("cannot create migration plan: changing major storage version is not supported".to_owned())
        }
        Some(current) => (current.max(target) > STORAGE_VERSION_MAX)
            .then(|| format!("cannot create migration plan: version \"{}.0\" is not supported", current.max(target))),
    };
    if let Some(refusal) = refusal.filter(|_| !force) {
        return Err(Failure::error(refusal));
    }
    when_free(context, OfflineError::is_locked, || offline::set_storage_version(&path, target))
}

/// Parses a version of the form `X.Y`, and rejects versions that are too old.
fn parse_version(text: &str) -> Result<StorageVersion> {
    let Some((major, minor)) = text.split_once('.').filter(|(_, minor)| !minor.contains('.')) else {
        let text = go::quote(text.as_bytes());
        return Err(Failure::bad_args(format!("wrong target version format, expected \"X.Y\", got {text}")));
    };
    let number = |text: &str| {
        let number = go::parse_int(text, 10);
        number.map_err(|error| Failure::bad_args(format!("failed to parse target version: {error}")))
    };
    let version = StorageVersion { major: number(major)?, minor: number(minor)? };
    if version < STORAGE_VERSION_MIN {
        let text = format!("target version \"{version}\" not supported. Minimal \"{STORAGE_VERSION_MIN}\"");
        return Err(Failure::bad_args(text));
    }
    Ok(version)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_versions_have_two_numbers() {
        assert_eq!(parse_version("3.6").unwrap(), StorageVersion { major: 3, minor: 6 });
        for text in ["", "3", "3.5.1", "v3.6", "3.x", "3.4", "2.9", "3.-1"] {
            assert_eq!(parse_version(text).unwrap_err().code(), 128, "{text}");
        }
    }
}
