//! `kubernetes restore`: turns a backup into the volume of pod 0, from which the cluster grows again.
//!
//! `snapshot restore` is not enough for that. This command also derives the pod's name and URL, and stores a new cluster
//! token where `kubernetes start` finds it.
//!
//! With `--replace`, it keeps the volume's previous data, and prints the record for the restored cluster. Once the
//! operator has applied that record, the other pods no longer start on their data, so the former cluster cannot return.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, IsTerminal as _};
use std::ops::ControlFlow;
use std::path::Path;

use quorate_core::ClusterId;
use quorate_etcd::initial_cluster::InitialCluster;
use quorate_storage::file_disk::sync_dir;
use quorate_storage::restore::{self, Restore};

use super::api::record_manifest;
use super::mounted::RESTORED;
use super::plan::Record;
use super::volume::{keep_replaced, new_token, staged, write_token};
use super::{DOMAIN, Log, Pods, failure_at};
use crate::commands::Context;
use crate::commands::snapshot::warn_of_shortage;
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::print::write_stdout;

pub(in crate::commands) const FLAGS: &[Flag] = &[
    Flag::uint(
        "bump-revision",
        "0",
        "amount to add to the revision, which is then marked as compacted (chosen if omitted)",
    ),
    Flag::string("data-dir", "/data/quorate", "data directory to create on the volume of the first pod"),
    DOMAIN,
    Flag::bool("replace", "move existing data aside, and print the ConfigMap that makes the other pods join"),
];

/// The file name that stands for the standard input.
const STDIN: &str = "-";

/// `kubernetes restore`.
pub(in crate::commands) fn restore(context: &Context) -> Result<()> {
    let [set, file] = context.args.positional() else {
        return Err(Failure::bad_args("kubernetes restore expects <statefulset> <filename>"));
    };
    restore_file(context, set, file).inspect_err(|_| {
        // With containerd, `kubectl exec --stdin` hangs if the command exits before it has read a large input.
        if file == STDIN && !io::stdin().is_terminal() {
            let _ = io::copy(&mut io::stdin(), &mut io::sink());
        }
    })
}

fn restore_file(context: &Context, set: &str, file: &str) -> Result<()> {
    let pods = Pods::new(context, set)?;
    let data_dir = Path::new(context.args.string("data-dir"));
    let source = Path::new(file);
    let bump = context.args.is_given("bump-revision").then(|| context.args.uint("bump-revision"));
    if context.args.bool("replace") {
        require_stopped(data_dir)?;
        let cluster = create(&pods, source, data_dir, bump)?;
        let mut manifest = record_manifest(&pods, Record { cluster, pods: 1 });
        manifest["data"][RESTORED] = "true".into();
        write_stdout(format!("{manifest}\n").as_bytes())?;
    } else {
        require_empty(data_dir)?;
        create(&pods, source, data_dir, bump)?;
    }
    let source = if file == STDIN { "the standard input" } else { file };
    Log::default().write(format!("Restored {source} as the data of {}", pods.name(0)));
    Ok(())
}

fn is_empty(data_dir: &Path) -> Result<bool> {
    match fs::read_dir(data_dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
        entries => Ok(entries.map_err(failure_at(data_dir))?.next().is_none()),
    }
}

fn require_empty(data_dir: &Path) -> Result<()> {
    if is_empty(data_dir)? {
        return Ok(());
    }
    Err(Failure::error(format!(
        "{} already has data: restore into a new volume, or pass --replace",
        data_dir.display()
    )))
}

/// Fails if a server has locked `data_dir`. It does not read the data, which may be damaged.
fn require_stopped(data_dir: &Path) -> Result<()> {
    let path = data_dir.join("member");
    let directory = match File::open(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        directory => directory.map_err(failure_at(&path))?,
    };
    match directory.try_lock() {
        Ok(()) => Ok(()),
        Err(TryLockError::Error(error)) => Err(failure_at(&path)(error)),
        Err(TryLockError::WouldBlock) => Err(Failure::error(format!(
            "{} is in use: set the chart's value `maintenance` to true, and delete the members' pods",
            data_dir.display()
        ))),
    }
}

/// Creates `data_dir` under another name and then renames it, so that it never exists without its token. Existing data
/// is moved aside only when its replacement is complete. Returns the new cluster's ID.
fn create(pods: &Pods, file: &Path, data_dir: &Path, bump: Option<u64>) -> Result<ClusterId> {
    let staged = staged(data_dir);
    if staged.exists() {
        fs::remove_dir_all(&staged).map_err(failure_at(&staged))?;
    }
    let cluster = if file == Path::new(STDIN) {
        // A snapshot is not read sequentially, and the volume is the only writable place in the container.
        let copy = staged.with_extension("stdin");
        let copied = quorate_system::private::create(&copy).and_then(|mut copy| io::copy(&mut io::stdin(), &mut copy));
        let cluster = copied.map_err(failure_at(&copy)).and_then(|_| stage(pods, &copy, &staged, bump));
        // The next restore overwrites a copy that is left behind.
        let _ = fs::remove_file(&copy);
        cluster?
    } else {
        stage(pods, file, &staged, bump)?
    };
    if !is_empty(data_dir)? {
        let kept = keep_replaced(data_dir).map_err(failure_at(data_dir))?;
        Log::default().write(format!("Moved the previous data to {}", kept.display()));
    }
    fs::rename(&staged, data_dir).and_then(|()| sync_dir(&data_dir.join(".."))).map_err(failure_at(data_dir))?;
    Ok(cluster)
}

/// Restores `file` into `staged` with a new token, and returns the new cluster's ID.
fn stage(pods: &Pods, file: &Path, staged: &Path, bump: Option<u64>) -> Result<ClusterId> {
    let (name, url, token) = (pods.name(0), pods.peer_url(0), new_token());
    let initial_cluster = InitialCluster::parse(&name, &format!("{name}={url}"), &token, &url)
        .map_err(|error| Failure::error(error.to_string()))?;
    let options = Restore {
        file: file.to_owned(),
        data_dir: staged.to_owned(),
        wal_dir: None,
        skip_hash_check: false,
        skip_log: false,
        bump,
        initial_cluster,
    };
    restore::restore(&options, &mut |_, _| ControlFlow::Continue(()), &mut warn_of_shortage)
        .map_err(|error| Failure::error(error.to_string()))?;
    write_token(staged, &token).map_err(failure_at(staged))?;
    Ok(options.initial_cluster.cluster)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_restore_leaves_the_volume_as_it_was() {
        let directory = tempfile::tempdir().unwrap();
        let (file, data_dir) = (directory.path().join("backup.db"), directory.path().join("quorate"));
        let pods = Pods { set: "quorate".to_owned(), domain: "quorate-members.default.svc".to_owned() };
        fs::write(&file, "not a backup").unwrap();
        assert!(create(&pods, &file, &data_dir, None).is_err());
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);

        fs::create_dir_all(data_dir.join("member")).unwrap();
        assert!(create(&pods, &file, &data_dir, None).is_err());
        let failure = require_empty(&data_dir).unwrap_err();
        assert!(format!("{failure:?}").contains("already has data"), "{failure:?}");
        assert!(data_dir.join("member").exists());
    }
}
