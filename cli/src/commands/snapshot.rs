//! `snapshot restore` and `snapshot status`. Both work on files and do not contact a server. (etcdutl)

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use quorate_etcd::initial_cluster::InitialCluster;
use quorate_etcd::snapshot::status as read;
use quorate_member::survivor::Survivor;
use quorate_storage::restore::{Restore, RestoreError, restore as make};
use quorate_storage::{conversion, offline};

use crate::commands::offline::{TIMEOUT, open, open_stopped, when_free};
use crate::commands::{Context, Tool};
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::json::{Object, string};
use crate::logging;
use crate::progress::Progress;
use crate::signals::{Noted, end_by};

pub(super) const RESTORE_FLAGS: &[Flag] = &[
    Flag::uint("bump-revision", "0", "amount to add to the latest revision (requires --mark-compacted)"),
    Flag::string("data-dir", "", "data directory to create (<name>.etcd if omitted)"),
    Flag::string("initial-advertise-peer-urls", "http://localhost:2380", "this member's peer URLs"),
    Flag::string(
        "initial-cluster",
        "default=http://localhost:2380",
        "names and peer URLs of all members of the restored cluster",
    ),
    Flag::string(
        "initial-cluster-token",
        "etcd-cluster",
        "token that distinguishes the restored cluster from other clusters",
    ),
    Flag::uint("initial-memory-map-size", "10737418240", "ignored; accepted for compatibility with etcdutl"),
    Flag::bool("mark-compacted", "mark all earlier revisions as compacted (requires --bump-revision)"),
    Flag::string("name", "default", "this member's name in the cluster"),
    Flag::bool("skip-hash-check", "skip the checksum check (needed for a db file copied from etcd's data directory)"),
    TIMEOUT,
    Flag::string("wal-dir", "", "directory to create for the write-ahead log (inside the data directory if omitted)"),
];

pub(super) const STATUS_FLAGS: &[Flag] = &[TIMEOUT];

/// etcd commits its database every 100 ms. Later writes are only in its write-ahead log, which a restore does not read.
const FOLDER_WARNING: &str = "Warning: only the database in this etcd data directory is read, not the write-ahead log. \
If etcd was killed or crashed, its last acknowledged writes are missing. To include them, start etcd again, then stop it \
cleanly or take a snapshot.";

/// `snapshot restore`. Warns if the source is a data directory, because recent writes may then be missing.
pub(super) fn restore(context: &Context) -> Result<()> {
    let file = PathBuf::from(context.only_argument("snapshot restore requires exactly one argument")?);
    let args = &context.args;
    let bump = args.uint("bump-revision");
    if (bump > 0) != args.bool("mark-compacted") {
        return Err(Failure::bad_args("--mark-compacted required if --revision-bump > 0"));
    }
    let name = args.string("name");
    let data_dir = match args.string("data-dir") {
        "" => PathBuf::from(format!("{name}.etcd")),
        given => PathBuf::from(given),
    };
    let wal_dir = Some(args.string("wal-dir")).filter(|given| !given.is_empty()).map(PathBuf::from);
    let initial_cluster = InitialCluster::parse(
        name,
        args.string("initial-cluster"),
        args.string("initial-cluster-token"),
        args.string("initial-advertise-peer-urls"),
    );
    let initial_cluster = initial_cluster.map_err(|refusal| Failure::error(refusal.to_string()))?;
    let skip_hash_check = args.bool("skip-hash-check");
    if offline::data_dir_of_state(&file).is_some() {
        eprintln!("Warning: only the applied state is read, not the write-ahead log, so recent writes may be missing.");
    } else if is_etcd_folder(&file) {
        eprintln!("{FOLDER_WARNING}");
    }
    if conversion::has_v2_data(&file, None) {
        eprintln!(
            "Warning: etcd's v2 data is not restored. To keep it, start quorate on a copy of the directory, with \
             --force-new-cluster."
        );
    }
    // Scripts wait for these lines.
    let is_logged = context.program.tool != Tool::Quoratectl;
    let what = Object::new()
        .string("path", &file.display().to_string())
        .string("wal-dir", &wal_dir.clone().unwrap_or_else(|| data_dir.join("member/wal")).display().to_string())
        .string("data-dir", &data_dir.display().to_string());
    if is_logged {
        logging::info("restoring snapshot", &what);
    }
    let members = initial_cluster.members.clone();
    let options = Restore { file, data_dir, wal_dir, skip_hash_check, bump, initial_cluster };
    let progress = Progress::bytes();
    let noted = Noted::new()?;
    let mut show = |written, total| {
        progress.set_total(total);
        progress.set(written);
        if noted.signal().is_none() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    let done = when_free(context, RestoreError::is_locked, || make(&options, &mut show));
    drop(progress);
    let done = match (done, noted.signal()) {
        (Err(_), Some(signal)) => return Err(end_by(signal)),
        (done, _) => done?,
    };
    if is_logged {
        for member in &members {
            let member = Object::new()
                .string("added-peer-id", &format!("{:x}", member.id.0))
                .list("added-peer-peer-urls", member.peer_urls.iter().map(|url| string(&url.to_string())));
            logging::info("added member", &member);
        }
        logging::info("restored snapshot", &what);
    }
    if done.detached > 0 {
        eprintln!("{} keys referred to a lease that does not exist; they were restored without a lease", done.detached);
    }
    Ok(())
}

fn is_etcd_folder(path: &Path) -> bool {
    path.is_dir() && !offline::is_quorate(path)
}

/// `snapshot status`.
pub(super) fn status(context: &Context) -> Result<()> {
    let path = context.only_argument("snapshot status requires exactly one argument")?;
    let file = if offline::is_quorate(path.as_ref()) {
        let member = open_stopped(context, path, "", false)?;
        let Survivor { index, term, .. } = member.survivor();
        eprintln!(
            "The log ends at entry {index} of term {term}, and the revision includes uncommitted entries. To choose \
             between members, use `quoratectl survivor compare`."
        );
        member.to_file(None).map_err(|error| Failure::error(error.to_string()))?
    } else {
        open(context, path)?
    };
    let status = read(file).map_err(|error| Failure::error(error.to_string()))?;
    context.printer.show(&status)
}
