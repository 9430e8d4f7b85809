//! `export --output-dir`, which writes one file per key.
//!
//! Any client may have chosen a key, so the command checks all keys and all existing paths before its first write. It
//! follows no link below the directory. A file is replaced by a rename, which also spares other hard links to it.

use std::borrow::Cow;
use std::ffi::OsStr;
use std::fs::{self, Metadata, Permissions};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use quorate_system::private;

use super::contents::KeySet;
use super::directory::{self, Links, hides, is_reserved, problem, read_up_to, show};
use super::entries::Entries;
use super::spool::Spool;
use super::{DEPTH_MAX, Entry, Sample, counted, quote};
use crate::failure::{Failure, Result};
use crate::flags::{Args, Flag};
use crate::history::{Filter, Keys};
use crate::print::write_stdout;
use crate::progress::Progress;
use crate::{confirm, escape};

pub(super) const DRY_RUN: Flag = Flag::bool("dry-run", "with --output-dir, list the changes, and write nothing");
pub(super) const OUTPUT_DIR: Flag = Flag::string("output-dir", "", "write one file per key into this directory");
pub(super) const OVERWRITE: Flag = Flag::bool("overwrite", "with --output-dir, replace files that have other contents");
pub(super) const PRUNE: Flag =
    Flag::bool("prune", "make --output-dir equal to the keys: overwrite files, and delete the others");

/// The longest file name on the usual file systems.
const NAME_BYTES_MAX: usize = 255;

pub(super) struct OutputDir<'a> {
    args: &'a Args,
    root: &'a Path,
    /// The length of the prefix that is removed from each key.
    prefix_bytes: usize,
    /// The [`identity`] of each file.
    paths: KeySet,
    /// The [`inode`] of each existing file that a key has reached, perhaps through another spelling of its name.
    inodes: KeySet,
    /// The files to write, with their relative paths as keys.
    changes: Spool<Entry>,
    /// The files that exist with other contents.
    replaced: Sample,
    /// The directories that `--prune` removes, because a file takes their place.
    displaced: Vec<PathBuf>,
}

/// What exists at the path of a file.
enum Found {
    Nothing,
    File(Metadata),
    Directory,
    /// A regular file, at this path, where the file needs a directory.
    FileAbove(PathBuf),
}

impl<'a> OutputDir<'a> {
    /// Checks the flags. Returns `None` if the export goes to a file.
    pub(super) fn of(args: &'a Args, selected: &Keys) -> Result<Option<Self>> {
        if !args.is_given(OUTPUT_DIR.name) {
            return match [DRY_RUN, directory::HIDDEN, OVERWRITE, PRUNE].iter().find(|flag| args.bool(flag.name)) {
                Some(flag) => Err(Failure::bad_args(format!("--{} needs --output-dir", flag.name))),
                None => Ok(None),
            };
        }
        let root = args.string(OUTPUT_DIR.name);
        let prefix_bytes = selected.prefix.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1);
        let is_whole_prefix = selected.filter == Filter::All;
        if root.is_empty() || args.is_given("output") {
            return Err(Failure::bad_args("--output-dir needs the name of a directory, and excludes --output"));
        } else if is_whole_prefix && prefix_bytes < selected.prefix.len() {
            let prefix = quote([&selected.prefix[..], b"/"].concat());
            return Err(Failure::bad_args(format!(
                "--output-dir needs a prefix that ends with a slash, as in {prefix}"
            )));
        } else if args.bool(PRUNE.name) && (!is_whole_prefix || prefix_bytes == 0) {
            return Err(Failure::bad_args(
                "--prune needs a prefix that is not empty, and excludes --exact, --pattern and --kubernetes-namespace",
            ));
        }
        Ok(Some(Self {
            args,
            root: Path::new(root),
            prefix_bytes,
            paths: KeySet::default(),
            inodes: KeySet::default(),
            changes: Spool::default(),
            replaced: Sample::default(),
            displaced: Vec::new(),
        }))
    }

    /// Writes the `stored` keys, and returns their number unless this is a dry run.
    pub(super) fn export(mut self, stored: &Entries) -> Result<Option<u64>> {
        let mut count = 0;
        let mut leased = Sample::default();
        stored.each(|entry| {
            if entry.lease != 0 {
                leased.add(&entry.key);
                return Ok(());
            }
            count += 1;
            self.add(&entry).map_err(|reason| refusal(&format!("cannot export {}: {reason}", quote(&entry.key))))
        })?;
        if leased.count > 0 {
            eprintln!("Skipping {} with a lease, which a file cannot hold.", leased.describe("key"));
        }
        let prunes = self.args.bool(PRUNE.name);
        let can_prune = stored.keys.filter == Filter::All && self.prefix_bytes > 0 && count > 0;
        if prunes && !can_prune {
            return Err(refusal("--prune refuses a prefix without keys"));
        } else if self.replaced.count > 0 && !prunes && !self.args.bool(OVERWRITE.name) {
            let files = self.replaced.describe("file");
            return Err(refusal(&format!("the export would replace {files}. To allow that, add --overwrite")));
        }
        let mut stale = if can_prune { self.stale()? } else { Vec::new() };
        let mut sample = Sample::default();
        stale.iter().for_each(|path| sample.add(path));
        if !prunes && sample.count > 0 {
            eprintln!("Warning: keeping {} without a key. To delete such files, add --prune.", sample.describe("file"));
            stale.clear();
        }
        if self.args.bool(DRY_RUN.name) {
            return self.list(&stale).map(|()| None);
        } else if !stale.is_empty() {
            let files = sample.describe("file");
            confirm::ask(
                self.args,
                &format!("--prune deletes {files} from {}, which the export lacks", show(self.root)),
            )?;
        }
        self.apply(&stale).map(|()| Some(count))
    }

    /// Prints the changes. It omits the values, which `import --dry-run` compares.
    fn list(self, stale: &[Vec<u8>]) -> Result<()> {
        let count = self.changes.count();
        for file in self.changes.into_items()? {
            let relative = file?.key;
            let word = if join(self.root, &relative).is_file() { "overwrite" } else { "create" };
            write_stdout(format!("{word:9}  {}\n", escape::name(relative)).as_bytes())?;
        }
        let deleted = String::from_iter(stale.iter().map(|path| format!("delete     {}\n", escape::name(path))));
        let summary = format!("Plan: {count} to write, {} to delete. Nothing was written.\n", stale.len());
        write_stdout((deleted + &summary).as_bytes())
    }

    fn apply(self, stale: &[Vec<u8>]) -> Result<()> {
        private::create_directory(self.root).map_err(|error| Failure::error(problem(self.root, &error)))?;
        // The deletions come first, because they make room for files and directories of the same name.
        stale.iter().try_for_each(|path| remove(self.root, path)).map_err(incomplete)?;
        for path in self.displaced.iter().filter(|path| path.exists()) {
            remove_empty(path).map_err(|error| incomplete(problem(path, &error)))?;
        }
        if !stale.is_empty() {
            eprintln!("Deleted {}.", counted(stale.len() as u64, "file"));
        }
        let progress = Progress::counting(self.changes.count(), "files");
        for (done, file) in (0..).zip(self.changes.into_items()?) {
            progress.set(done);
            write(self.root, &file?).map_err(incomplete)?;
        }
        Ok(())
    }

    /// Checks that `entry` can be a file, and keeps it unless that file exists already. The keys must ascend.
    fn add(&mut self, entry: &Entry) -> std::result::Result<(), String> {
        let relative = entry.key.slice(self.prefix_bytes..);
        check_names(&relative, self.args.bool(directory::HIDDEN.name))?;
        if let Some(file) = parents(&relative).find(|parent| self.paths.contains(&identity(parent))) {
            let key = quote(&entry.key[..self.prefix_bytes + file.len()]);
            return Err(format!("it needs a directory where the key {key} needs a file"));
        } else if !self.paths.insert(&identity(&relative)) {
            return Err("another key differs from it only in case".to_owned());
        }
        let path = join(self.root, &relative);
        let prunes = self.args.bool(PRUNE.name);
        match inspect(self.root, &relative)? {
            Found::File(existing) => {
                self.inodes.insert(&inode(&existing));
                let found = read_up_to(&path, entry.value.len() as u64).map_err(|error| problem(&path, &error))?;
                if found.is_some_and(|bytes| bytes == entry.value) {
                    return Ok(());
                }
                self.replaced.add(&relative);
            }
            Found::Nothing => {}
            Found::FileAbove(_) if prunes => {}
            Found::FileAbove(file) => return Err(format!("{} is not a directory. Add --prune", show(&file))),
            Found::Directory if prunes => {
                let includes_hidden = self.args.bool(directory::HIDDEN.name);
                let skipped = directory::walk(&path, Links::Unfollowed, includes_hidden, &mut |_, _, _| Ok(()))?;
                if skipped.hidden.count > 0 || skipped.has_reserved {
                    return Err(format!("{} is a directory with hidden files. Remove it first", show(&path)));
                }
                self.displaced.push(path);
            }
            Found::Directory => return Err(format!("{} is a directory. Add --prune", show(&path))),
        }
        self.changes.push(&Entry::new(relative, entry.value.clone())).map_err(|error| error.to_string())
    }

    /// Returns the relative paths of the existing files that have no key, except for those that an import would skip.
    fn stale(&self) -> Result<Vec<Vec<u8>>> {
        let mut stale = Vec::new();
        if self.root.is_dir() {
            let includes_hidden = self.args.bool(directory::HIDDEN.name);
            let walked = directory::walk(self.root, Links::Unfollowed, includes_hidden, &mut |path, relative, _| {
                if !self.paths.contains(&identity(relative)) {
                    let found = path.symlink_metadata().map_err(|error| problem(path, &error))?;
                    // A file system may ignore the case of names, or how their accents are encoded.
                    let has_key = found.nlink() == 1 && self.inodes.contains(&inode(&found));
                    stale.extend((!has_key).then(|| relative.to_vec()));
                }
                Ok(())
            });
            walked.map_err(|reason| refusal(&reason))?;
        }
        Ok(stale)
    }
}

fn inode(file: &Metadata) -> Vec<u8> {
    [file.dev(), file.ino()].map(u64::to_ne_bytes).concat()
}

/// Fails unless `relative` names a file below the directory that an import would read.
fn check_names(relative: &[u8], includes_hidden: bool) -> std::result::Result<(), String> {
    for (level, name) in relative.split(|byte| *byte == b'/').enumerate() {
        if name.is_empty() {
            return Err("a slash at its start, at its end or after another slash leaves an empty name".to_owned());
        } else if name == b"." || is_reserved(name) {
            return Err(format!("the name {} is reserved", quote(name)));
        } else if name.contains(&0) {
            return Err("a file name cannot contain a zero byte".to_owned());
        } else if name.len() > NAME_BYTES_MAX {
            return Err(format!("a file name cannot have more than {NAME_BYTES_MAX} bytes"));
        } else if level == DEPTH_MAX {
            return Err(format!("it has more than {DEPTH_MAX} levels"));
        } else if cfg!(target_os = "macos") && str::from_utf8(name).is_err() {
            return Err("a file name must be UTF-8 on macOS".to_owned());
        }
    }
    if hides(relative, includes_hidden) {
        return Err("its file would be hidden. To write such files, add --hidden".to_owned());
    }
    Ok(())
}

/// Returns the same bytes for two paths that name the same file. macOS ignores the case of names.
fn identity(path: &[u8]) -> Cow<'_, [u8]> {
    match cfg!(target_os = "macos") {
        true => String::from_utf8_lossy(path).to_lowercase().into_bytes().into(),
        false => path.into(),
    }
}

/// Returns the directories of a relative path, starting with the outermost.
fn parents(relative: &[u8]) -> impl Iterator<Item = &[u8]> {
    (0..relative.len()).filter(|at| relative[*at] == b'/').map(|at| &relative[..at])
}

fn join(root: &Path, relative: &[u8]) -> PathBuf {
    root.join(OsStr::from_bytes(relative))
}

/// Returns what exists at the path `relative`. Fails if a link or a special file is in the way.
fn inspect(root: &Path, relative: &[u8]) -> std::result::Result<Found, String> {
    for part in parents(relative).chain([relative]) {
        let path = join(root, part);
        match path.symlink_metadata() {
            Ok(found) if found.is_dir() => {}
            Ok(found) if found.is_file() && part == relative => return Ok(Found::File(found)),
            Ok(found) if found.is_file() => return Ok(Found::FileAbove(path)),
            Ok(found) if found.is_symlink() => {
                return Err(format!("{} is a link, which export does not follow", show(&path)));
            }
            Ok(_) => return Err(format!("{} is neither a regular file nor a directory", show(&path))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Found::Nothing),
            Err(error) => return Err(problem(&path, &error)),
        }
    }
    Ok(Found::Directory)
}

/// Writes one file, so that it is never incomplete. A new file is private, and an existing one keeps its permissions.
fn write(root: &Path, file: &Entry) -> std::result::Result<(), String> {
    // The directory may have changed while the user was asked.
    let existing = inspect(root, &file.key)?;
    let path = join(root, &file.key);
    let parent = path.parent().unwrap_or(root);
    let written = private::create_directory(parent).and_then(|()| {
        // The name is reserved, so an import skips the file if this process is killed.
        let mut part = tempfile::Builder::new().prefix("..part").tempfile_in(parent)?;
        part.write_all(&file.value)?;
        if let Found::File(existing) = existing {
            // Only root can keep another owner. The set-user-ID bit must not pass to contents from the cluster.
            let _ = fchown(part.as_file(), Some(existing.uid()), Some(existing.gid()));
            part.as_file().set_permissions(Permissions::from_mode(existing.mode() & 0o777))?;
        }
        part.persist(&path)?;
        Ok(())
    });
    written.map_err(|error| problem(&path, &error))
}

/// Deletes a file, and the directories that this leaves empty.
fn remove(root: &Path, relative: &[u8]) -> std::result::Result<(), String> {
    // A directory may have become a link while the user was asked.
    if let Some(parent) = parents(relative).last() {
        inspect(root, parent)?;
    }
    let path = join(root, relative);
    fs::remove_file(&path).map_err(|error| problem(&path, &error))?;
    for directory in path.ancestors().skip(1).take_while(|it| *it != root) {
        if fs::remove_dir(directory).is_err() {
            break;
        }
    }
    Ok(())
}

/// Deletes a directory that contains only directories.
fn remove_empty(directory: &Path) -> io::Result<()> {
    if directory.symlink_metadata()?.is_dir() {
        fs::read_dir(directory)?.try_for_each(|child| remove_empty(&child?.path()))?;
    }
    fs::remove_dir(directory)
}

fn refusal(reason: &str) -> Failure {
    Failure::error(format!("{reason}. Nothing was written."))
}

fn incomplete(reason: String) -> Failure {
    Failure::error(reason).and("The export is incomplete. Fix the cause, then run the same command again.")
}
