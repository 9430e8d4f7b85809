//! Reads a directory as one key per file.

use std::fs::{self, File, FileType};
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use super::contents::Contents;
use super::{DEPTH_MAX, Entry, Sample};
use crate::flags::Flag;
use crate::progress::Progress;
use crate::{escape, go};

pub(super) const HIDDEN: Flag =
    Flag::bool("hidden", "include files and directories whose names start with a dot, except for .git and ..*");

/// The most links to directories that are followed. Otherwise a few dozen links could form billions of paths.
const DIRECTORY_LINKS_MAX: usize = 10_000;

/// Whether a name is never read or written. Kubernetes keeps the versions of a mounted ConfigMap in `..data` and the like.
pub(super) fn is_reserved(name: &[u8]) -> bool {
    is_git(name) || name.starts_with(b"..")
}

/// macOS ignores the case of names.
fn is_git(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b".git")
}

/// Whether a walk skips the relative `path`, or one of its directories.
pub(super) fn hides(path: &[u8], includes_hidden: bool) -> bool {
    path.split(|byte| *byte == b'/').any(|name| is_reserved(name) || !includes_hidden && name.starts_with(b"."))
}

/// Adds each file below `root` to `contents`, with its relative path as the key.
pub(super) fn read(root: &Path, includes_hidden: bool, contents: &mut Contents<'_>) -> Result<(), String> {
    let progress = Progress::endless("reading the directory");
    let boundary = root.canonicalize().map_err(|error| go::system_error(&error))?;
    let bytes_max = contents.selection.request_bytes_max as u64;
    let Skipped { hidden, .. } = walk(root, Links::Within(boundary), includes_hidden, &mut |path, key, kind| {
        // Opening a named pipe would wait forever.
        if !kind.is_file() {
            return Err(format!("{} is neither a regular file nor a directory", show(path)));
        }
        let value = read_up_to(path, bytes_max).map_err(|error| problem(path, &error))?;
        let value = value.ok_or_else(|| format!("{} is larger than --max-request-bytes={bytes_max}", show(path)))?;
        contents.add(Entry::new(key.to_vec(), value), Some(b""))
    })?;
    if hidden.count > 0 {
        progress.note(&format!("Skipping {}. To import them, add --hidden.", hidden.describe("hidden name")));
    }
    Ok(())
}

/// Returns the bytes of a file, or `None` if it has more than `bytes_max`.
pub(super) fn read_up_to(path: &Path, bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
    let file = File::open(path)?;
    let length = file.metadata()?.len();
    if length > bytes_max {
        return Ok(None);
    }
    let mut bytes = Vec::with_capacity(length as usize);
    // The file may grow meanwhile.
    file.take(bytes_max.saturating_add(1)).read_to_end(&mut bytes)?;
    Ok(Some(bytes).filter(|bytes| bytes.len() as u64 <= bytes_max))
}

/// How a walk treats symbolic links.
pub(super) enum Links {
    /// A link is followed, but must lead into this canonical directory. Otherwise a commit to a repository could copy
    /// any file of the machine that imports it.
    Within(PathBuf),
    /// A link is visited like a file.
    Unfollowed,
}

/// Receives the path of a file, that path relative to the root, and the file's type.
type Visit<'a> = &'a mut dyn FnMut(&Path, &[u8], FileType) -> Result<(), String>;

/// The paths that a walk has skipped.
#[derive(Default)]
pub(super) struct Skipped {
    /// The paths that `--hidden` would add.
    pub(super) hidden: Sample,
    pub(super) has_reserved: bool,
}

/// Visits everything below `root` except directories, sorted by name.
pub(super) fn walk(root: &Path, links: Links, includes_hidden: bool, visit: Visit<'_>) -> Result<Skipped, String> {
    let mut walk = Walk { links, includes_hidden, visit, skipped: Skipped::default(), directory_links: 0 };
    walk.descend(root, b"", 1)?;
    Ok(walk.skipped)
}

struct Walk<'a> {
    links: Links,
    includes_hidden: bool,
    visit: Visit<'a>,
    skipped: Skipped,
    directory_links: usize,
}

impl Walk<'_> {
    /// Visits the contents of `directory`, which are `depth` levels below the root and have this `prefix`.
    fn descend(&mut self, directory: &Path, prefix: &[u8], depth: usize) -> Result<(), String> {
        if depth > DEPTH_MAX {
            return Err(format!(
                "{} has more than {DEPTH_MAX} levels, or a link in it forms a loop",
                escape::name(prefix)
            ));
        }
        let list = fs::read_dir(directory).and_then(|children| {
            children.map(|child| child.and_then(|it| Ok((it.file_name(), it.file_type()?)))).collect::<io::Result<_>>()
        });
        let mut children: Vec<_> = list.map_err(|error| problem(directory, &error))?;
        children.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        for (name, kind) in children {
            let relative = [prefix, name.as_bytes()].concat();
            if hides(name.as_bytes(), self.includes_hidden) {
                if is_reserved(name.as_bytes()) {
                    self.skipped.has_reserved = true;
                } else {
                    self.skipped.hidden.add(&relative);
                }
                continue;
            }
            let path = directory.join(name);
            let kind = self.resolve(&path, kind)?;
            if kind.is_dir() {
                self.descend(&path, &[&relative[..], b"/"].concat(), depth + 1)?;
            } else {
                (self.visit)(&path, &relative, kind)?;
            }
        }
        Ok(())
    }

    /// Returns the type of the target if `path` is a link to follow, and otherwise its own `kind`.
    fn resolve(&mut self, path: &Path, kind: FileType) -> Result<FileType, String> {
        let (Links::Within(boundary), true) = (&self.links, kind.is_symlink()) else { return Ok(kind) };
        let broken = |error: io::Error| format!("cannot follow the link {}", problem(path, &error));
        let target = path.canonicalize().map_err(broken)?;
        if !target.strip_prefix(boundary).is_ok_and(|inside| inside.iter().all(|name| !is_git(name.as_bytes()))) {
            return Err(format!(
                "the link {} leads out of the directory, or into .git. If you trust it, import a copy from \"cp -RL\"",
                show(path)
            ));
        }
        let kind = target.metadata().map_err(broken)?.file_type();
        self.directory_links += usize::from(kind.is_dir());
        if self.directory_links > DIRECTORY_LINKS_MAX {
            return Err(format!("it has more than {DIRECTORY_LINKS_MAX} paths through links to directories"));
        }
        Ok(kind)
    }
}

pub(super) fn show(path: &Path) -> String {
    escape::name(path.as_os_str().as_bytes())
}

/// Describes a failed access to `path`.
pub(super) fn problem(path: &Path, error: &io::Error) -> String {
    format!("{}: {}", show(path), go::system_error(error))
}
