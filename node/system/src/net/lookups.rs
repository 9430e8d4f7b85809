//! Runs blocking lookups on threads of their own.
//!
//! A lookup cannot be cancelled, and takes a minute or more if the name servers are down. On tokio's blocking pool, it
//! would occupy a thread that reads need, and would delay the runtime's shutdown.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use tokio::sync::{Semaphore, watch};

/// The maximum number of concurrent lookups of one kind. Further lookups wait.
const THREADS_MAX: usize = 64;
/// The longest time for which an answer is reused.
const REUSE_MAX: Duration = Duration::from_secs(10);

/// The running and recent lookups of one kind. Callers with the same key share one lookup.
///
/// An answer is reused for as long as the lookup took. A caller that has timed out therefore gets the answer when it
/// retries, but the answers of a fast name server are never stale. Errors are not reused.
pub(super) struct Lookups<K, V> {
    by_key: Mutex<BTreeMap<K, Lookup<V>>>,
    threads: Semaphore,
}

/// Holds `None` while the lookup runs.
type Lookup<V> = watch::Receiver<Option<Finished<V>>>;

struct Finished<V> {
    result: io::Result<V>,
    expires: Instant,
}

impl<K: Ord + Clone + Send, V: Clone + Send + Sync> Lookups<K, V> {
    pub(super) const fn new() -> Self {
        Self { by_key: Mutex::new(BTreeMap::new()), threads: Semaphore::const_new(THREADS_MAX) }
    }

    /// Returns the result of `look_up(key)`. The lookup continues if this future is dropped.
    pub(super) async fn get(&'static self, key: K, look_up: fn(K) -> io::Result<V>) -> io::Result<V> {
        let known = self.current().get(&key).cloned();
        let mut lookup = match known {
            Some(lookup) => lookup,
            None => self.start(key, look_up).await?,
        };
        let finished = lookup.wait_for(Option::is_some).await.map_err(io::Error::other)?;
        finished.as_ref().expect("just awaited").result.as_ref().cloned().map_err(copy)
    }

    async fn start(&'static self, key: K, look_up: fn(K) -> io::Result<V>) -> io::Result<Lookup<V>> {
        let permit = self.threads.acquire().await.expect("the semaphore is never closed");
        let mut current = self.current();
        if let Some(started_meanwhile) = current.get(&key) {
            return Ok(started_meanwhile.clone());
        }
        let ((sender, lookup), argument) = (watch::channel(None), key.clone());
        std::thread::Builder::new().name("lookup".to_owned()).spawn(move || {
            let began = Instant::now();
            let result = look_up(argument);
            let expires = if result.is_ok() { Instant::now() + began.elapsed().min(REUSE_MAX) } else { began };
            sender.send_replace(Some(Finished { result, expires }));
            drop(permit);
        })?;
        current.insert(key, lookup.clone());
        Ok(lookup)
    }

    /// Removes the expired lookups, and returns the rest.
    fn current(&self) -> MutexGuard<'_, BTreeMap<K, Lookup<V>>> {
        let mut by_key = self.by_key.lock().expect("no holder panics");
        let now = Instant::now();
        by_key.retain(|_, lookup| lookup.borrow().as_ref().is_none_or(|finished| now < finished.expires));
        by_key
    }
}

fn copy(error: &io::Error) -> io::Error {
    error.raw_os_error().map_or_else(|| io::Error::new(error.kind(), error.to_string()), io::Error::from_raw_os_error)
}

#[cfg(test)]
mod tests {
    use std::sync::OnceLock;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn abandoned_lookups_are_shared_and_limited() {
        static LOOKUPS: Lookups<usize, usize> = Lookups::new();
        static RELEASED: OnceLock<()> = OnceLock::new();
        let hang = |key| {
            RELEASED.wait();
            Ok(key)
        };
        let abandon = async |key| tokio::time::timeout(Duration::ZERO, LOOKUPS.get(key, hang)).await.unwrap_err();
        for _ in 0..10 {
            abandon(0).await;
        }
        assert_eq!(LOOKUPS.threads.available_permits(), THREADS_MAX - 1);
        for key in 0..2 * THREADS_MAX {
            abandon(key).await;
        }
        assert_eq!(LOOKUPS.current().len(), THREADS_MAX);
        RELEASED.set(()).unwrap();
        assert_eq!(LOOKUPS.get(1000, hang).await.unwrap(), 1000);
    }

    #[tokio::test]
    async fn an_error_is_not_reused() {
        static LOOKUPS: Lookups<(), ()> = Lookups::new();
        static CALLS: AtomicUsize = AtomicUsize::new(0);
        let fail = |()| {
            std::thread::sleep(Duration::from_millis(20));
            Err(io::Error::other(CALLS.fetch_add(1, Ordering::Relaxed).to_string()))
        };
        assert_eq!(LOOKUPS.get((), fail).await.unwrap_err().to_string(), "0");
        assert_eq!(LOOKUPS.get((), fail).await.unwrap_err().to_string(), "1");
    }
}
