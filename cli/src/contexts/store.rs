//! The directory with the contexts: `contexts/NAME.toml` for each, and `current-context` with one name.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_system::bounded;

use super::ContextError;
use super::file::{self, Settings};
use crate::atomic_file;

/// The variable that names the directory.
pub(super) const VARIABLE: &str = "QUORATECTL_CONFIG_DIR";
const MEBIBYTES_MAX: u32 = 1;
const NAME_BYTES_MAX: usize = 64;
/// How long a change waits for another process's change.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

type Result<T> = std::result::Result<T, ContextError>;

/// The user's configuration directory. It need not exist.
pub(crate) struct Store {
    directory: PathBuf,
    home: Option<PathBuf>,
}

impl Store {
    /// Finds the directory. It depends only on `vars`, so a process without them cannot reach a user's contexts.
    pub(crate) fn find(vars: &BTreeMap<String, String>) -> Result<Self> {
        let path = |name: &str| vars.get(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        let home = path("HOME");
        // The XDG Base Directory Specification calls a relative path invalid.
        let base =
            path("XDG_CONFIG_HOME").filter(|it| it.is_absolute()).or_else(|| Some(home.as_ref()?.join(".config")));
        let directory = path(VARIABLE).or_else(|| Some(base?.join("quorate"))).ok_or(ContextError::NoDirectory)?;
        Ok(Self { directory, home })
    }

    /// Returns the file of the context `name`.
    pub(crate) fn path(&self, name: &str) -> Result<PathBuf> {
        if !is_name(name) {
            return Err(ContextError::Name(name.chars().take(2 * NAME_BYTES_MAX).collect()));
        }
        Ok(self.contexts().join(format!("{name}.toml")))
    }

    fn contexts(&self) -> PathBuf {
        self.directory.join("contexts")
    }

    fn pointer(&self) -> PathBuf {
        self.directory.join("current-context")
    }

    /// Returns the names of all contexts in sorted order.
    pub(crate) fn names(&self) -> Result<Vec<String>> {
        let entries = match fs::read_dir(self.contexts()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.and_then(Iterator::collect::<io::Result<Vec<_>>>),
        };
        let files = entries.map_err(failed("read", &self.contexts()))?.into_iter().map(|entry| entry.file_name());
        let names = files.filter_map(|file| Some(file.to_str()?.strip_suffix(".toml")?.to_owned()));
        let mut names = Vec::from_iter(names.filter(|name| is_name(name)));
        names.sort();
        Ok(names)
    }

    /// Returns the name of the current context.
    pub(crate) fn current(&self) -> Result<Option<String>> {
        // Under `sudo -u`, HOME may be closed to this user. Commands must still work there.
        if self.pointer().symlink_metadata().is_err() {
            return Ok(None);
        }
        Ok(read(&self.pointer())?.map(|text| text.trim().to_owned()).filter(|name| !name.is_empty()))
    }

    /// Reads the context `name`. A relative path in it starts at the context's directory, and `~/` at the home directory.
    pub(crate) fn load(&self, name: &str) -> Result<Settings> {
        let path = self.path(name)?;
        let text = read(&path)?.ok_or_else(|| self.unknown(name))?;
        let mut settings = file::parse(&text).map_err(|error| ContextError::File { path, error })?;
        for (_, value) in settings.iter_mut().filter(|(key, _)| file::PATHS.contains(key)) {
            let in_home = value.strip_prefix("~/").and_then(|rest| Some(self.home.as_ref()?.join(rest)));
            *value = absolute(&in_home.unwrap_or_else(|| self.contexts().join(&value)))?;
        }
        Ok(settings)
    }

    fn unknown(&self, name: &str) -> ContextError {
        ContextError::Unknown { name: name.to_owned(), known: self.names().unwrap_or_default() }
    }

    /// Applies `changes` to the context `name`, and creates it if necessary. An empty value removes a setting. Returns
    /// whether the context is new.
    pub(crate) fn update(&self, name: &str, changes: &Settings) -> Result<bool> {
        let (path, _lock) = (self.path(name)?, self.lock()?);
        let old = read(&path)?;
        write(&path, &edited(&path, old.clone().unwrap_or_default(), changes)?)?;
        Ok(old.is_none())
    }

    /// Checks that [`update`](Self::update) could create the context `name` from `settings`.
    pub(crate) fn check_new(&self, name: &str, settings: &Settings) -> Result<()> {
        edited(&self.path(name)?, String::new(), settings).map(drop)
    }

    /// Makes `name` the current context, provided that it is valid. With `None`, no context is current.
    pub(crate) fn set_current(&self, name: Option<&str>) -> Result<()> {
        let _lock = self.lock()?;
        if let Some(name) = name {
            self.load(name)?;
        }
        write(&self.pointer(), &name.map(|name| format!("{name}\n")).unwrap_or_default())
    }

    /// Deletes the context `name`, even if it is invalid. Returns whether it was the current one.
    pub(crate) fn delete(&self, name: &str) -> Result<bool> {
        let (path, _lock) = (self.path(name)?, self.lock()?);
        let is_current = self.current()?.is_some_and(|current| current == name);
        match fs::remove_file(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && is_current => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(self.unknown(name)),
            removed => removed.map_err(failed("delete", &path))?,
        }
        if is_current {
            write(&self.pointer(), "")?;
        }
        Ok(is_current)
    }

    /// Creates the directory, and keeps other processes from changing it until the result is dropped.
    fn lock(&self) -> Result<File> {
        let directory = self.contexts();
        DirBuilder::new().recursive(true).mode(0o700).create(&directory).map_err(failed("create", &directory))?;
        let file = File::open(&directory).map_err(failed("open", &directory))?;
        let (deadline, mut pause) = (Instant::now() + LOCK_TIMEOUT, Duration::from_millis(1));
        // Some network file systems cannot lock a directory, so other errors are ignored.
        while matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
            if Instant::now() > deadline {
                return Err(ContextError::Locked(directory));
            }
            std::thread::sleep(pause);
            pause = (2 * pause).min(Duration::from_millis(100));
        }
        Ok(file)
    }
}

/// Returns `path` in a form that does not depend on the working directory.
pub(crate) fn absolute(path: &Path) -> Result<String> {
    let path = std::path::absolute(path).map_err(failed("find", path))?;
    path.into_os_string().into_string().map_err(|path| ContextError::NotUtf8(path.into()))
}

fn is_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_.@".contains(letter))
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> ContextError + use<> {
    let path = path.to_owned();
    move |error| ContextError::Io { action, path, error }
}

/// Returns the text of the file at `path`, or `None` if there is no such file.
fn read(path: &Path) -> Result<Option<String>> {
    let bytes = match bounded::read(path, MEBIBYTES_MAX) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        bytes => bytes.map_err(failed("read", path))?,
    };
    file::decode(&bytes).map(Some).map_err(|error| ContextError::File { path: path.to_owned(), error })
}

/// Returns `text` with `changes`, if the result is a valid context.
fn edited(path: &Path, mut text: String, changes: &Settings) -> Result<String> {
    for flag in file::flags() {
        if let Some(value) = changes.get(flag.name) {
            file::edit(&mut text, flag, value).map_err(|error| ContextError::File { path: path.to_owned(), error })?;
        }
    }
    file::parse(&text).map_err(|error| ContextError::Unsaved(error.problem))?;
    Ok(text)
}

/// Replaces the file at `path` atomically, so that only its owner can read it. A link to the file stays valid.
fn write(path: &Path, text: &str) -> Result<()> {
    let target = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    if target.metadata().is_ok_and(|found| !found.is_file()) {
        return Err(failed("write", path)(io::Error::other("not a regular file")));
    }
    let part = atomic_file::part_of(&target);
    let _ = fs::remove_file(&part); // A killed process may have left it.
    atomic_file::create(&target, &part, |file| file.write_all(text.as_bytes())).map_err(failed("write", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_directory_comes_from_the_first_usable_variable() {
        let directory = |vars: &[(&str, &str)]| {
            let vars = vars.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
            Store::find(&vars).ok().map(|store| store.directory.display().to_string())
        };
        assert_eq!(directory(&[("HOME", "/h"), ("XDG_CONFIG_HOME", "/x"), (VARIABLE, "d")]).unwrap(), "d");
        assert_eq!(directory(&[("HOME", "/h"), ("XDG_CONFIG_HOME", "/x"), (VARIABLE, "")]).unwrap(), "/x/quorate");
        assert_eq!(directory(&[("HOME", "/h"), ("XDG_CONFIG_HOME", "x")]).unwrap(), "/h/.config/quorate");
        assert_eq!(directory(&[("HOME", "")]), None);
    }
}
