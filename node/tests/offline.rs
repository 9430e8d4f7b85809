//! Tests the offline tools on data directories of released Quorate versions and of real etcd servers.

use std::assert_matches;
use std::fs::{self, File};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use quorate_core::Revision;
use quorate_etcd::initial_cluster::InitialCluster;
use quorate_etcd::snapshot::{EtcdFile, STORAGE_VERSION_MIN, StorageVersion};
use quorate_storage::datadir::{DataDir, DataDirError};
use quorate_storage::offline::{defragment, etcd_database, open, set_storage_version};
use quorate_storage::restore::{Restore, RestoreError, restore};
use rustix::fs::{FlockOperation, flock};

use crate::process::unpack;
use crate::snapshot::go_on;

/// The hash over all keys, its revision and the compacted one.
fn hash(path: &Path, revision: Option<i64>) -> (u32, i64, i64) {
    let file = EtcdFile::open(open(path).unwrap()).unwrap();
    let found = file.hash_kv(revision.map(Revision)).unwrap();
    (found.hash, found.revision.0, found.compacted.0)
}

fn names(path: &Path) -> Vec<String> {
    let mut names: Vec<_> =
        fs::read_dir(path).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

fn unpacked(archive: &str) -> (tempfile::TempDir, PathBuf) {
    let folder = tempfile::tempdir().unwrap();
    unpack(archive, folder.path());
    let data_dir = folder.path().join("m1");
    (folder, data_dir)
}

fn plan(file: &Path, data_dir: &Path, wal_dir: Option<PathBuf>) -> Restore {
    let url = "http://localhost:2380";
    let initial_cluster = InitialCluster::parse("m1", &format!("m1={url}"), "etcd-cluster", url).unwrap();
    let (file, data_dir) = (file.to_owned(), data_dir.to_owned());
    Restore { file, data_dir, wal_dir, skip_hash_check: false, skip_log: false, bump: Some(0), initial_cluster }
}

#[test]
#[ignore = "slow: it runs every offline command"]
fn data_directories_of_quorate_are_read_with_what_is_only_in_their_log() {
    for (archive, expected) in [("one-clean", 4_141_123_786), ("one-killed", 1_101_708_910)] {
        let (folder, data_dir) = unpacked(&format!("released/format-1-92f2cb0/{archive}.tar.xz"));
        let expected = (expected, 764, 25);
        assert_eq!(hash(&data_dir, None), expected);
        defragment(&data_dir).unwrap();
        assert_eq!(hash(&data_dir, None), expected);
        assert_eq!(names(&data_dir), ["member"]);

        let (restored, wal_dir) = (folder.path().join("new/m1"), folder.path().join("log"));
        restore(&plan(&data_dir, &restored, Some(wal_dir.clone())), &mut go_on, &mut |_| {}).unwrap();
        assert_eq!(hash(&restored, None), expected);
        assert_eq!(names(&restored), ["member"]);
        assert!(names(&wal_dir).iter().any(|name| name.ends_with(".wal")), "{:?}", names(&wal_dir));
    }
}

#[test]
fn a_restore_from_a_killed_etcd_has_the_writes_that_are_only_in_its_log() {
    for version in ["3.4.13", "3.7.1"] {
        let (folder, data_dir) = unpacked(&format!("etcd/etcd-{version}.tar.xz"));
        let revision = |source: &Path, target: &str, skip_log| {
            let options =
                Restore { skip_hash_check: true, skip_log, ..plan(source, &folder.path().join(target), None) };
            restore(&options, &mut go_on, &mut |_| {}).map(|done| done.revision.0).map_err(|error| error.to_string())
        };
        assert_eq!(revision(&data_dir, "from-directory", false), Ok(367), "{version}");
        assert_eq!(revision(&etcd_database(&data_dir), "from-database", false), Ok(367), "{version}");
        assert_eq!(hash(&data_dir, None).1, 367);

        fs::remove_dir_all(data_dir.join("member/wal")).unwrap();
        assert!(revision(&data_dir, "refused", false).unwrap_err().contains("--skip-log"));
        assert!(revision(&data_dir, "without-log", true).unwrap() < 367);
        assert_eq!(names(folder.path()).iter().filter(|name| name.starts_with('.')).count(), 0);
    }
}

#[test]
fn etcds_database_is_rewritten_with_the_same_keys() {
    let (_folder, data_dir) = unpacked("etcd/etcd-3.7.1.tar.xz");
    let database = etcd_database(&data_dir);
    // As etcdutl 3.7.1 prints them.
    let expected = [(None, (2_347_609_869, 357, 100)), (Some(200), (1_848_142_543, 200, 100))];
    let check = || expected.map(|(revision, expected)| assert_eq!(hash(&database, revision), expected));
    let version = || EtcdFile::open(open(&database).unwrap()).unwrap().storage_version().unwrap();
    check();
    let before = fs::metadata(&database).unwrap().len();
    defragment(&data_dir).unwrap();
    check();
    assert!(fs::metadata(&database).unwrap().len() < before / 10, "the space is free");
    for target in [StorageVersion { major: 3, minor: 6 }, STORAGE_VERSION_MIN, StorageVersion { major: 3, minor: 7 }] {
        set_storage_version(&database, target).unwrap();
        assert_eq!(version(), Some(target));
        check();
    }

    let running = File::open(&database).unwrap();
    flock(&running, FlockOperation::LockExclusive).unwrap();
    assert!(defragment(&data_dir).unwrap_err().is_locked());
    assert_eq!(names(database.parent().unwrap()).iter().filter(|name| name.starts_with("db")).count(), 1);
}

#[test]
#[ignore = "slow: it restores many times"]
fn a_refused_restore_leaves_nothing_and_changes_nothing() {
    let (folder, data_dir) = unpacked("released/format-1-92f2cb0/one-clean.tar.xz");
    let path = |name: &str| folder.path().join(name);
    fs::write(path("short"), [0; 4096]).unwrap();
    fs::create_dir(path("empty")).unwrap();
    fs::create_dir(path("log")).unwrap();
    let before = names(folder.path());
    for target in ["empty", "new/deep", "new/"] {
        let wal_dir = Some(path("new-log"));
        let options = Restore { skip_hash_check: true, ..plan(&path("short"), &path(target), wal_dir) };
        restore(&options, &mut go_on, &mut |_| {}).unwrap_err();
        assert_eq!(names(folder.path()), before, "{target}");
    }
    let refused = restore(&plan(&data_dir, &path("new"), Some(path("log"))), &mut go_on, &mut |_| {}).unwrap_err();
    assert!(matches!(refused, RestoreError::WalDir(_)), "{refused}");
    let refused = restore(&plan(&data_dir, &data_dir, None), &mut go_on, &mut |_| {}).unwrap_err();
    assert!(matches!(refused, RestoreError::Occupied(_)), "{refused}");
    restore(&plan(&data_dir, &path("new"), None), &mut |_, _| ControlFlow::Break(()), &mut |_| {}).unwrap_err();
    assert_eq!(names(folder.path()), before);
    fs::create_dir_all(path("empty/restoring/member")).unwrap(); // Of a process that was killed.
    assert_matches!(DataDir::open(&path("empty")), Err(DataDirError::Incomplete(_)));
    restore(&plan(&data_dir, &path("empty"), None), &mut go_on, &mut |_| {}).unwrap();
    assert_eq!(names(&path("empty")), ["member"]);
}
