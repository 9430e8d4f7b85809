//! The files on a member's volume.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use quorate_member::wal;
use quorate_storage::datadir::holds_log;
use quorate_storage::file_disk::{FileDisk, sync_dir};

use super::plan::Volume;

/// The file that holds `--initial-cluster-token`, in the data directory in which the cluster was created.
const TOKEN: &str = "cluster-token";

/// Finds out whose data `data_dir` holds, without changing it.
pub(super) fn inspect(data_dir: &Path) -> io::Result<Volume> {
    let log = data_dir.join("member/wal");
    if !holds_log(&log) {
        return Ok(if has_remnants(data_dir)? { Volume::Remnants } else { Volume::Empty });
    }
    let is_founder = data_dir.join(TOKEN).exists();
    let identity = wal::salvage(&mut FileDisk::new(&log)?)?.map(|log| log.identity);
    Ok(identity.map_or(Volume::Unreadable, |it| Volume::Data { cluster: it.cluster, member: it.member, is_founder }))
}

/// Returns whether a volume without a log shows that a cluster has existed. An interrupted first start does not count.
fn has_remnants(data_dir: &Path) -> io::Result<bool> {
    let mut paths = vec![
        data_dir.join("member/log-stamp"),
        aside(data_dir),
        // A backup was restored one level too high, or the volume comes from `statefulset.yaml`.
        data_dir.with_file_name("member"),
    ];
    paths.retain(|path| path != data_dir);
    paths.iter().try_fold(false, |found, path| Ok(found || path.try_exists()?))
}

/// Returns a token for a new cluster. It gives each cluster its own ID, so that the volumes and backups of an earlier
/// cluster with the same name are not mistaken for this cluster's.
pub(super) fn new_token() -> String {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_nanos().to_string()
}

/// Stores the cluster's token, because an interrupted first start must be repeated with the same token.
pub(super) fn write_token(data_dir: &Path, token: &str) -> io::Result<()> {
    fs::create_dir_all(data_dir)?;
    let mut file = File::create(data_dir.join(TOKEN))?;
    file.write_all(token.as_bytes())?;
    file.sync_all()?;
    sync_dir(data_dir)
}

pub(super) fn read_token(data_dir: &Path) -> io::Result<String> {
    fs::read_to_string(data_dir.join(TOKEN))
}

/// Returns the path to which [`move_aside`] moves `data_dir`.
pub(super) fn aside(data_dir: &Path) -> PathBuf {
    let mut name = data_dir.file_name().unwrap_or(OsStr::new("data")).to_owned();
    name.push(".removed");
    data_dir.with_file_name(name)
}

/// Moves a removed member's data directory aside. Only the latest one is kept, so that scaling cannot fill the volume.
pub(super) fn move_aside(data_dir: &Path) -> io::Result<()> {
    let aside = aside(data_dir);
    if aside.exists() {
        fs::remove_dir_all(&aside)?;
    }
    // The server syncs the parent directory before it writes a new log.
    fs::rename(data_dir, aside)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_log_is_not_an_empty_volume() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(inspect(directory.path()).unwrap(), Volume::Empty);
        let log = directory.path().join("member/wal");
        fs::create_dir_all(&log).unwrap();
        fs::write(log.join("0000000000000001.wal"), "damaged").unwrap();
        assert_eq!(inspect(directory.path()).unwrap(), Volume::Unreadable);
    }

    #[test]
    fn a_volume_that_has_held_data_is_not_empty() {
        for path in ["quorate/member/log-stamp", "quorate.removed", "member"] {
            let directory = tempfile::tempdir().unwrap();
            let data_dir = directory.path().join("quorate");
            fs::create_dir(directory.path().join("lost+found")).unwrap();
            write_token(&data_dir, "1").unwrap();
            assert_eq!(inspect(&data_dir).unwrap(), Volume::Empty);
            fs::create_dir_all(directory.path().join(path)).unwrap();
            assert_eq!(inspect(&data_dir).unwrap(), Volume::Remnants, "{path}");
        }
    }

    #[test]
    fn only_the_latest_removed_member_is_kept() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = directory.path().join("quorate");
        for name in ["first", "second"] {
            fs::create_dir_all(data_dir.join(name)).unwrap();
            move_aside(&data_dir).unwrap();
        }
        let kept = directory.path().join("quorate.removed");
        assert!(!data_dir.exists() && !kept.join("first").exists() && kept.join("second").exists());
    }
}
