//! Stores objects as files that only their owner can read. `object_store` cannot set those permissions.

use std::collections::{BTreeSet, BinaryHeap};
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_member::archive::{Action, Reply};
use tempfile::NamedTempFile;

use crate::fault::Fault;
use crate::frame::OBJECT_BYTES_MAX;

/// The subdirectory for files that are being written.
pub(crate) const PARTIAL: &str = ".partial";
/// A partial file of this age was left by a crash. A younger one may belong to another member.
const ABANDONED_AGE: Duration = Duration::from_secs(24 * 3_600);

/// A directory, which the first put creates if necessary.
#[derive(Debug)]
pub(crate) struct Directory {
    /// An absolute path.
    root: PathBuf,
    /// Whether a missing root is an error. A root that vanishes may have been unmounted, so it is not created again.
    must_exist: AtomicBool,
    /// Keeps a put from using a directory that another thread has created but not yet synced.
    creating: Mutex<()>,
    /// The files that are being read. Retries for one that hangs would otherwise use up all threads.
    reading: Mutex<BTreeSet<PathBuf>>,
}

impl Directory {
    pub(crate) fn new(root: PathBuf) -> Self {
        Self { root, must_exist: AtomicBool::new(false), creating: Mutex::default(), reading: Mutex::default() }
    }

    pub(crate) fn require_root(&self) {
        self.must_exist.store(true, Ordering::Release);
    }

    /// Carries out `action`. This blocks for as long as the file system does.
    pub(crate) fn run(&self, action: &Action) -> Result<Reply, Fault> {
        let must_exist = self.must_exist.load(Ordering::Acquire);
        match fs::metadata(self.root.join(".")) {
            Ok(_) => self.require_root(),
            Err(error) if error.kind() == ErrorKind::NotFound && !must_exist => {}
            Err(error) => {
                let file = Some((self.root.clone(), error.kind()));
                return Err(Fault { file, ..format!("{}: {error}", self.root.display()).into() });
            }
        }
        let name = action.name();
        let path = self.root.join(name);
        let (verb, result) = match action {
            Action::Put(_, frame) => ("write", self.put(&path, frame).map(|()| Reply::Done)),
            Action::Get(_) => ("read", if_exists(self.get(&path)).map(Reply::Object)),
            Action::List(_) => ("list", self.list(name, "", usize::MAX).map(Reply::Names)),
            Action::Page { after, limit, .. } => ("list", self.list(name, after, *limit).map(Reply::Names)),
            Action::Delete(_) => ("delete", if_exists(fs::remove_file(&path)).map(|_| Reply::Done)),
        };
        result.map_err(|error| Fault {
            is_permanent: matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::IsADirectory),
            file: Some((path.clone(), error.kind())),
            ..format!("cannot {verb} {}: {error}", path.display()).into()
        })
    }

    fn get(&self, path: &Path) -> io::Result<Bytes> {
        let reading = || self.reading.lock().expect("no holder panics");
        if !reading().insert(path.to_owned()) {
            return Err(io::Error::other("an earlier read of this file has not returned"));
        }
        let result = read(path);
        reading().remove(path);
        result
    }

    fn put(&self, path: &Path, frame: &[u8]) -> io::Result<()> {
        let (partial, parent) = (self.root.join(PARTIAL), path.parent().unwrap_or(&self.root));
        for directory in [&partial, parent] {
            let _creating = self.creating.lock().expect("no holder panics");
            create_directory(directory)?;
        }
        remove_abandoned(&partial);
        let mut file = NamedTempFile::new_in(partial)?;
        file.as_file_mut().write_all(frame)?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        sync_directory(parent)
    }

    /// Returns the first `limit` names that follow `after`, in order, without holding the others in memory.
    fn list(&self, directory: &str, after: &str, limit: usize) -> io::Result<Vec<String>> {
        let (mut names, mut unread) = (BinaryHeap::<String>::new(), vec![PathBuf::from(directory)]);
        while let Some(directory) = unread.pop() {
            for entry in if_exists(fs::read_dir(self.root.join(&directory)))?.into_iter().flatten() {
                let entry = entry?;
                let name = entry.file_name();
                // The root of a volume has directories such as `.snapshot`, which may be huge or unreadable.
                if name.as_encoded_bytes().starts_with(b".") || name == "lost+found" {
                    continue;
                }
                match if_exists(entry.file_type())? {
                    Some(kind) if kind.is_dir() => unread.push(directory.join(name)),
                    Some(_) => {
                        let name = directory.join(name).into_os_string().into_string().ok();
                        let fits = |name: &String| names.len() < limit || Some(name) < names.peek();
                        names.extend(name.filter(|name| name.as_str() > after && fits(name)));
                    }
                    None => {}
                }
                if names.len() > limit {
                    names.pop();
                }
            }
        }
        Ok(names.into_sorted_vec())
    }
}

/// Returns no bytes for a file that is too large to be an object, so that it counts as damaged.
fn read(path: &Path) -> io::Result<Bytes> {
    if fs::metadata(path)?.len() > OBJECT_BYTES_MAX as u64 {
        return Ok(Bytes::new());
    }
    quorate_system::bounded::read(path, (OBJECT_BYTES_MAX >> 20) as u32).map(Bytes::from)
}

/// Durably creates `path` and its missing parents.
fn create_directory(path: &Path) -> io::Result<()> {
    let Some(parent) = path.parent().filter(|_| !path.is_dir()) else { return Ok(()) };
    create_directory(parent)?;
    // In recursive mode, it is not an error if another member has just created the directory.
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    sync_directory(parent)
}

fn sync_directory(path: &Path) -> io::Result<()> {
    match File::open(path)?.sync_all() {
        // Some network file systems cannot sync a directory.
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => Ok(()),
        result => result,
    }
}

/// Ignores errors, because the next put tries again.
fn remove_abandoned(partial: &Path) {
    for entry in fs::read_dir(partial).into_iter().flatten().flatten() {
        let age = entry.metadata().and_then(|it| it.modified()).ok().and_then(|time| time.elapsed().ok());
        if age > Some(ABANDONED_AGE) {
            let _ = fs::remove_file(entry.path());
        }
    }
}

fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
