//! `kubernetes restore`: turns a backup into the volume of pod 0, from which the cluster grows again.
//!
//! `snapshot restore` is not enough for that. This command also derives the pod's name and URL, and stores a new cluster
//! token where `kubernetes start` finds it.

use std::fs;
use std::io::ErrorKind;
use std::ops::ControlFlow;
use std::path::Path;

use quorate_etcd::initial_cluster::InitialCluster;
use quorate_storage::file_disk::sync_dir;
use quorate_storage::restore::{Restore, restore as restore_snapshot};

use super::volume::{new_token, sibling, write_token};
use super::{DOMAIN, Log, Pods, failure_at};
use crate::commands::Context;
use crate::failure::{Failure, Result};
use crate::flags::Flag;

pub(in crate::commands) const FLAGS: &[Flag] = &[
    Flag::uint("bump-revision", "0", "amount to add to the latest revision; earlier revisions are marked as compacted"),
    Flag::string("data-dir", "/data/quorate", "data directory to create on the volume of the first pod"),
    DOMAIN,
];

/// `kubernetes restore`.
pub(in crate::commands) fn restore(context: &Context) -> Result<()> {
    let [set, file] = context.args.positional() else {
        return Err(Failure::bad_args("kubernetes restore expects <statefulset> <filename>"));
    };
    let pods = Pods::new(context, set)?;
    let data_dir = Path::new(context.args.string("data-dir"));
    create(&pods, Path::new(file), data_dir, context.args.uint("bump-revision"))?;
    Log::default().write(format!("Restored {file} as the data of {}", pods.name(0)));
    Ok(())
}

/// Creates `data_dir` under another name and then renames it, so that it never exists without its token.
fn create(pods: &Pods, file: &Path, data_dir: &Path, bump: u64) -> Result<()> {
    let is_empty = match fs::read_dir(data_dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => true,
        entries => entries.map_err(failure_at(data_dir))?.next().is_none(),
    };
    if !is_empty {
        return Err(Failure::error(format!("{} already has data: restore into a new volume", data_dir.display())));
    }
    let staged = sibling(data_dir, ".restoring");
    if staged.exists() {
        fs::remove_dir_all(&staged).map_err(failure_at(&staged))?;
    }
    let (name, url, token) = (pods.name(0), pods.peer_url(0), new_token());
    let initial_cluster = InitialCluster::parse(&name, &format!("{name}={url}"), &token, &url)
        .map_err(|error| Failure::error(error.to_string()))?;
    let options = Restore {
        file: file.to_owned(),
        data_dir: staged.clone(),
        wal_dir: None,
        skip_hash_check: false,
        bump,
        initial_cluster,
    };
    restore_snapshot(&options, &mut |_, _| ControlFlow::Continue(()))
        .map_err(|error| Failure::error(error.to_string()))?;
    write_token(&staged, &token).map_err(failure_at(&staged))?;
    fs::rename(&staged, data_dir).and_then(|()| sync_dir(&data_dir.join(".."))).map_err(failure_at(data_dir))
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
        assert!(create(&pods, &file, &data_dir, 0).is_err());
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);

        fs::create_dir_all(data_dir.join("member")).unwrap();
        let failure = create(&pods, &file, &data_dir, 0).unwrap_err();
        assert!(format!("{failure:?}").contains("already has data"), "{failure:?}");
        assert!(data_dir.join("member").exists());
    }
}
