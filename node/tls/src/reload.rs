//! Rebuilds a TLS configuration when its files change.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, Once, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tracing::{info, warn};

use crate::TlsError;
use crate::files::Contents;
use crate::pki::{InUse, in_use};

/// The minimum interval between checks of the files. A check costs less than a handshake.
const FRESH: Duration = Duration::from_millis(250);
/// A changed file may be half written, so it is read again at this interval until two reads agree.
const SETTLE: Duration = Duration::from_millis(50);
/// The maximum number of repeated reads. After that, the latest contents are used.
const SETTLE_TIMES: u32 = 20;
/// How long a caller waits for a check. The files may be on a disk that hangs.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval between checks for the sake of open connections.
const POLL: Duration = Duration::from_millis(500);

/// Builds a configuration from the contents of its files.
type Make<T> = dyn Fn(&Contents) -> Result<T, TlsError> + Send + Sync;

/// A configuration that is rebuilt when its files change. While the files are invalid, the previous configuration stays
/// in use.
///
/// Changes are detected by comparing contents rather than by watching the files. This works regardless of how a file
/// was replaced, which symlinks lead to it, and what its timestamps are.
pub(crate) struct Reloading<T> {
    paths: Vec<Option<PathBuf>>,
    make: Box<Make<T>>,
    state: Mutex<State>,
    /// The current configuration.
    value: watch::Sender<Arc<T>>,
    polling: Once,
}

struct State {
    contents: Arc<Contents>,
    certificates: Arc<[InUse]>,
    read_at: Instant,
    /// Whether a thread is reading the files.
    is_checking: bool,
    /// The last reload error that was logged, so that the same error is not logged again.
    problem: Option<String>,
}

impl<T: Send + Sync + 'static> Reloading<T> {
    /// Reads `paths` and builds the first configuration. `make` receives the contents in the order of `paths`.
    pub(crate) fn new(
        paths: Vec<Option<PathBuf>>,
        make: impl Fn(&Contents) -> Result<T, TlsError> + Send + Sync + 'static,
    ) -> Result<Arc<Self>, TlsError> {
        let contents = Contents::read(&paths)?;
        let value = watch::Sender::new(Arc::new(make(&contents)?));
        let (certificates, contents) = (in_use::loaded(&paths, &contents), Arc::new(contents));
        let state = State { contents, certificates, read_at: Instant::now(), is_checking: false, problem: None };
        Ok(Arc::new(Self { paths, make: Box::new(make), state: Mutex::new(state), value, polling: Once::new() }))
    }

    /// Returns the current configuration. When a check is due, the first caller waits for it on a blocking thread, and
    /// concurrent callers get the previous configuration.
    pub(crate) async fn current(self: &Arc<Self>) -> Arc<T> {
        {
            let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
            if state.is_checking || state.read_at.elapsed() < FRESH || self.paths.iter().all(Option::is_none) {
                return Arc::clone(&self.value.borrow());
            }
            (state.read_at, state.is_checking) = (Instant::now(), true);
        }
        let this = Arc::clone(self);
        // After a timeout, the check continues in the background.
        let _ = tokio::time::timeout(CHECK_TIMEOUT, tokio::task::spawn_blocking(move || this.refresh())).await;
        Arc::clone(&self.value.borrow())
    }

    /// Returns the certificates of the current configuration.
    pub(crate) async fn certificates(self: &Arc<Self>) -> Arc<[InUse]> {
        self.current().await;
        Arc::clone(&self.state.lock().unwrap_or_else(PoisonError::into_inner).certificates)
    }

    /// Subscribes to later configurations. From then on, the files are checked even if no new connection needs them.
    ///
    /// Call this before [`Reloading::current`], so that a change during the handshake is not missed.
    pub(crate) fn changes(self: &Arc<Self>) -> watch::Receiver<Arc<T>> {
        self.polling.call_once(|| {
            let this = Arc::downgrade(self);
            tokio::spawn(async move {
                while let Some(this) = this.upgrade() {
                    this.current().await;
                    drop(this);
                    tokio::time::sleep(POLL).await;
                }
            });
        });
        self.value.subscribe()
    }

    fn refresh(&self) {
        let known = Arc::clone(&self.state.lock().unwrap_or_else(PoisonError::into_inner).contents);
        let mut found = Contents::read(&self.paths);
        for _ in 0..SETTLE_TIMES {
            if found.as_ref().is_ok_and(|found| *found == *known) {
                break;
            }
            std::thread::sleep(SETTLE);
            let again = Contents::read(&self.paths);
            let is_settled = found.as_ref().ok() == again.as_ref().ok();
            found = again;
            if is_settled {
                break;
            }
        }
        let made = match found {
            Ok(found) if found == *known => Ok(None),
            Ok(found) => {
                (self.make)(&found).map(|value| Some((value, in_use::loaded(&self.paths, &found), Arc::new(found))))
            }
            Err(error) => Err(error),
        };
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.is_checking = false;
        match made {
            Ok(None) => state.problem = None,
            Ok(Some((value, certificates, contents))) => {
                state.certificates = certificates;
                (state.contents, state.problem) = (contents, None);
                self.value.send_replace(Arc::new(value));
                info!(files = self.files(), "reloaded certificates");
            }
            Err(error) => {
                let problem = Some(error.to_string());
                if state.problem != problem {
                    let error = problem.clone();
                    warn!(error, "cannot reload certificates: the previous certificates remain in use");
                    state.problem = problem;
                }
            }
        }
    }

    fn files(&self) -> String {
        let names = self.paths.iter().flatten().map(|path| path.display().to_string());
        names.collect::<Vec<_>>().join(", ")
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// The first file's text, which must not be empty.
    fn follow(path: &std::path::Path) -> Arc<Reloading<String>> {
        let make = |contents: &Contents| {
            let text = String::from_utf8_lossy(contents.get(0).unwrap()).into_owned();
            if text.is_empty() { Err(TlsError::System("empty".to_owned())) } else { Ok(text) }
        };
        Reloading::new(vec![Some(path.to_owned())], make).unwrap()
    }

    async fn wait_for(following: &Arc<Reloading<String>>, expected: &str) {
        while *following.current().await != expected {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    #[tokio::test]
    async fn a_change_is_noticed_however_it_was_made() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("file");
        fs::write(&path, "one").unwrap();
        let following = follow(&path);
        assert_eq!(*following.current().await, "one");
        // Of the same length, with the same time.
        let time = fs::metadata(&path).unwrap().modified().unwrap();
        fs::write(&path, "two").unwrap();
        fs::File::options().write(true).open(&path).unwrap().set_modified(time).unwrap();
        wait_for(&following, "two").await;
        // As Kubernetes mounts secrets: the folder behind a link is exchanged.
        for name in ["three", "four"] {
            fs::create_dir(folder.path().join(name)).unwrap();
            fs::write(folder.path().join(name).join("file"), name).unwrap();
        }
        let (link, next) = (folder.path().join("..data"), folder.path().join("..next"));
        std::os::unix::fs::symlink("three", &link).unwrap();
        fs::remove_file(&path).unwrap();
        std::os::unix::fs::symlink("..data/file", &path).unwrap();
        wait_for(&following, "three").await;
        std::os::unix::fs::symlink("four", &next).unwrap();
        fs::rename(&next, &link).unwrap();
        wait_for(&following, "four").await;
    }

    #[tokio::test]
    async fn a_check_that_hangs_blocks_no_caller_and_is_not_repeated() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let (release, released) = std::sync::mpsc::channel::<()>();
        let released = Mutex::new(released);
        let make =
            move |contents: &Contents| Ok(contents.get(0) != Some(b"") && released.lock().unwrap().recv().is_err());
        let reloading = Reloading::new(vec![Some(file.path().to_owned())], make).unwrap();
        fs::write(&file, "changed").unwrap();
        for _ in 0..3 {
            tokio::time::sleep(FRESH).await;
            assert!(!*reloading.current().await);
        }
        assert_eq!(Arc::strong_count(&reloading), 2, "each check holds one reference");
        drop(release);
    }

    #[tokio::test]
    async fn what_was_good_stays_until_the_files_are_good_again() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("file");
        fs::write(&path, "good").unwrap();
        let following = follow(&path);
        for is_there in [true, false] {
            if is_there {
                fs::write(&path, "").unwrap()
            } else {
                fs::remove_file(&path).unwrap()
            }
            while following.state.lock().unwrap().problem.is_none() {
                assert_eq!(*following.current().await, "good");
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            following.state.lock().unwrap().problem = None;
        }
        fs::write(&path, "better").unwrap();
        wait_for(&following, "better").await;
        assert!(following.state.lock().unwrap().problem.is_none());
    }
}
