//! Copies, removes and restores directories as an operator does.

use std::fs::{self, File};
use std::io::Read as _;
use std::ops::ControlFlow;
use std::os::unix::fs::{FileExt as _, symlink};
use std::path::Path;

use quorate_etcd::initial_cluster::InitialCluster;
use quorate_storage::restore::{Restore, RestoreError, restore};

use crate::process::Node;

/// Copies `from` over `to` like `cp -aT`, and keeps files sparse, because most of a log is reserved space.
pub(crate) fn copy(from: &Path, to: &Path) {
    if let Ok(target) = fs::read_link(from) {
        return symlink(target, to).unwrap();
    }
    if from.is_dir() {
        fs::create_dir_all(to).unwrap();
        let entries = fs::read_dir(from).unwrap().map(Result::unwrap);
        return entries.for_each(|entry| copy(&entry.path(), &to.join(entry.file_name())));
    }
    let (mut source, target) = (File::open(from).unwrap(), File::create(to).unwrap());
    let (mut block, zeros, mut offset) = (vec![0; 1 << 16], vec![0; 1 << 16], 0);
    while let length @ 1.. = source.read(&mut block).unwrap() {
        if block[..length] != zeros[..length] {
            target.write_all_at(&block[..length], offset).unwrap();
        }
        offset += length as u64;
    }
    target.set_len(offset).unwrap();
}

/// Removes `path` like `rm -rf`.
pub(super) fn remove(path: &Path) {
    match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(path).unwrap(),
        Ok(_) => fs::remove_file(path).unwrap(),
        Err(_) => {}
    }
}

/// Restores `backup` for `node` into the new directory `data_dir`, as `quoratectl snapshot restore` does.
pub(super) fn restore_for(node: &Node, backup: &Path, data_dir: &Path) -> Result<(), RestoreError> {
    let members = node.flag_value("--initial-cluster");
    let initial_cluster = InitialCluster::parse(&node.name, &members, "etcd-cluster", &node.peer_url()).unwrap();
    let (file, data_dir) = (backup.to_owned(), data_dir.to_owned());
    let skip_log = backup.ends_with("member/kv");
    let options =
        Restore { file, data_dir, wal_dir: None, skip_hash_check: true, skip_log, bump: Some(0), initial_cluster };
    restore(&options, &mut |_, _| ControlFlow::Continue(()), &mut |_| {}).map(drop)
}
