//! Puts the log where `--wal-dir` says, and makes `member/wal` a link to that directory.
//!
//! | `member/wal` | `--wal-dir` | result |
//! |---|---|---|
//! | no log | anything | the link is set; [`quorate_member::boot`] checks the log that it finds there |
//! | a log | no log, or identical copies of some or all segments | the missing segments are copied, and the link is set |
//! | an outdated or foreign log | the member's latest log | the link is set |
//! | a log | any other log | refused |
//!
//! A copy that a crash interrupts leaves only whole segments, so the next start completes it. The old files are kept.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader};
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};

use quorate_member::wal::{self, Inspected, WalError};
use tracing::warn;

use quorate_system::private;

use super::choice::{Choice, History};
use super::{DataDir, DataDirError, Lock, names, unused_name};
use crate::file_disk::{FileDisk, sync_dir};

impl DataDir {
    /// Keeps the log in `folder` from now on, and copies it there if it is elsewhere. Later starts find it through the
    /// link `member/wal`. (etcd: `--wal-dir`)
    ///
    /// # Errors
    /// `folder` cannot be used, another member uses it, or it holds a different log than the data directory does.
    pub fn keep_log_in(&mut self, folder: &Path) -> Result<(), DataDirError> {
        let io = |error| DataDirError::Io { path: folder.to_owned(), error };
        let wal = self.member.join("wal");
        private::create_directory(folder).map_err(io)?;
        let target = folder.canonicalize().map_err(io)?;
        let inode = |path: &Path| fs::metadata(path).map(|metadata| (metadata.dev(), metadata.ino()));
        if inode(&wal).ok() == Some(inode(&target).map_err(io)?) {
            self.record_log_owner();
            return Ok(());
        }
        if !wal.is_symlink() && wal.canonicalize().is_ok_and(|wal| target.starts_with(wal)) {
            return Err(DataDirError::refusal(folder, format!("--wal-dir must not be inside {}", wal.display())));
        }
        let lock = lock_private(&target)?;
        let source = self.log_path();
        let has_log = !segments(&source).map_err(io)?.is_empty();
        if has_log {
            if is_copy(&source, &target).map_err(io)? {
                copy_missing(&source, &target).map_err(io)?;
            } else if !self.supersedes(&target, &source).map_err(io)? {
                return Err(two_logs(&source, &target));
            }
        }
        let aside = self.link_log(&target).map_err(io)?;
        self.record_log_owner();
        self.wal_lock = Some(lock);
        if has_log {
            let (wal_dir, previous) = (target.display().to_string(), aside.unwrap_or(source).display().to_string());
            warn!(wal_dir, previous, "moved the write-ahead log to --wal-dir; the previous files are no longer used");
        }
        Ok(())
    }

    /// Whether the log in `new` fits the rest of the data directory, and the log in `old` conflicts with it.
    fn supersedes(&self, new: &Path, old: &Path) -> io::Result<bool> {
        let inventory = self.inventory()?;
        let fits = |folder: &Path| match Inspected::read_abridged(&mut FileDisk::new(folder)?, 0) {
            Ok(Inspected { contents, .. }) => {
                Ok(Some(inventory.check_log(&contents.recovered, contents.sequence).is_ok()))
            }
            Err(WalError::Damage(_)) => Ok(None),
            Err(WalError::Io(error)) => Err(error),
        };
        Ok(fits(new)? == Some(true) && fits(old)? == Some(false))
    }

    /// Makes `member/wal` a link to `target`. If it is a directory with files, returns the name under which it is kept.
    fn link_log(&self, target: &Path) -> io::Result<Option<PathBuf>> {
        let (wal, mut aside) = (self.member.join("wal"), None);
        if wal.is_symlink() {
            fs::remove_file(&wal)?;
        } else if !names(&wal)?.is_empty() {
            fs::rename(&wal, aside.insert(unused_name(&self.member, "wal.moved")))?;
        } else if wal.exists() {
            fs::remove_dir(&wal)?;
        }
        symlink(target, &wal)?;
        sync_dir(&self.member)?;
        Ok(aside)
    }
}

/// The names of the log's files in `folder`, oldest first.
fn segments(folder: &Path) -> io::Result<Vec<String>> {
    let mut names = names(folder)?;
    names.retain(|name| wal::begins_log(name));
    names.sort();
    Ok(names)
}

/// Whether every segment in `target` is identical to the segment of the same name in `source`.
fn is_copy(source: &Path, target: &Path) -> io::Result<bool> {
    let originals = segments(source)?;
    for name in segments(target)? {
        if !originals.contains(&name) || !are_identical(&source.join(&name), &target.join(&name))? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Locks the log's directory outside the data directory, and makes its segments private. The directory keeps its
/// permissions, because it may be a mount point that other programs use too.
pub(super) fn lock_private(folder: &Path) -> Result<Lock, DataDirError> {
    let io = |error| DataDirError::Io { path: folder.to_owned(), error };
    let lock = Lock::take(folder, folder)?;
    for name in segments(folder).map_err(io)? {
        private::restrict_if_possible(File::open(folder.join(name)).map_err(io)?);
    }
    Ok(lock)
}

fn are_identical(a: &Path, b: &Path) -> io::Result<bool> {
    let open = |path| File::open(path).map(|file| BufReader::with_capacity(1 << 20, file));
    let (mut a, mut b) = (open(a)?, open(b)?);
    loop {
        let (left, right) = (a.fill_buf()?, b.fill_buf()?);
        let length = left.len().min(right.len());
        if length == 0 || left[..length] != right[..length] {
            return Ok(left.is_empty() && right.is_empty());
        }
        a.consume(length);
        b.consume(length);
    }
}

/// Copies the segments that `target` lacks, and makes all of them durable there.
fn copy_missing(source: &Path, target: &Path) -> io::Result<()> {
    for name in segments(source)? {
        let (copy, temporary) = (target.join(&name), target.join("copy.tmp"));
        if copy.exists() {
            File::open(&copy)?.sync_all()?; // `cp` does not sync.
        } else {
            io::copy(&mut File::open(source.join(&name))?, &mut private::create(&temporary)?)?;
            File::open(&temporary)?.sync_all()?;
            fs::rename(&temporary, &copy)?;
        }
    }
    sync_dir(target)?;
    sync_dir(target.parent().unwrap_or(target))
}

fn two_logs(stored: &Path, flagged: &Path) -> DataDirError {
    let describe = |folder: &Path| {
        let read = |mut disk| Inspected::read_abridged(&mut disk, 0).map(|it| it.contents.recovered);
        let contents = match FileDisk::new(folder).map_err(Into::into).and_then(read) {
            Ok(log) => {
                let last = log.entries.last().map_or(log.start_index, |entry| entry.index);
                format!("member {:x}, term {}, last entry {last}", log.identity.member.0, log.hard_state.term)
            }
            Err(error) => error.to_string(),
        };
        format!("{} ({contents})", folder.display())
    };
    let conflict = format!(
        "there are two different write-ahead logs: the data directory uses {}, and --wal-dir is {}",
        describe(stored),
        describe(flagged)
    );
    let advice = "Move the *.wal files that you do not want aside, and start again. After a restore, those are the files \
                  from before the restore. Otherwise keep this member's log with the higher last entry";
    let histories = [stored, flagged].map(|folder| History::Log(folder.to_owned())).into();
    Choice { conflict, histories, advice: advice.to_owned() }.at(flagged)
}
