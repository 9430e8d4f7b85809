//! Sends the events of v2 watches.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use axum::body::Body;
use futures_util::stream;
use quorate_core::error::Error;
use quorate_core::v2::{State, Watch, Watchers};
use quorate_member::lifecycle::StreamKind;
use quorate_member::v2::{WatchBody, WatchProgress};
use tokio::sync::oneshot;

use super::recorded::Meter;
use super::{V2, wall_clock};

/// The most v2 watches that a member serves at once.
const WATCHES_MAX: usize = 100_000;

/// The v2 watches of this member.
pub(super) struct Watches {
    waiting: Mutex<Watchers<oneshot::Sender<Watch>>>,
    /// The number of open watches, which the applier reads too.
    open: Arc<AtomicUsize>,
    next_id: AtomicU64,
}

impl Watches {
    pub(super) fn new(open: Arc<AtomicUsize>) -> Self {
        Self { waiting: Mutex::default(), open, next_id: AtomicU64::new(0) }
    }

    /// Returns the number of open watches.
    pub(super) fn count(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }

    /// Wakes the watches that have something to send in `state`.
    pub(super) fn advance(&self, state: &State) {
        let woken = self.waiting().advance(state);
        woken.into_iter().for_each(wake);
    }

    fn waiting(&self) -> MutexGuard<'_, Watchers<oneshot::Sender<Watch>>> {
        self.waiting.lock().expect("no holder panics")
    }
}

fn wake((watch, client): (Watch, oneshot::Sender<Watch>)) {
    let _ = client.send(watch); // The client may have gone.
}

/// An open watch. Dropping it cancels the watch.
struct Open {
    api: Arc<V2>,
    id: u64,
    body: WatchBody,
    meter: Meter,
}

impl Open {
    /// Returns the next text, and whether more may follow.
    ///
    /// Fails if the member stops serving. The body is then aborted, because clients take a complete body for a success,
    /// and would not try another member.
    async fn next(&mut self) -> Result<(String, bool), Error> {
        let V2 { server, watches, .. } = &*self.api;
        while server.catch_up.gate().interruption(StreamKind::Endless, false).is_none() {
            match self.body.poll(&server.member.published().view, wall_clock()) {
                WatchProgress::Send(line) => return Ok((line, true)),
                WatchProgress::End(text) => return Ok((text, false)),
                WatchProgress::Wait => {}
            }
            let (client, woken) = oneshot::channel();
            watches.waiting().wait(self.id, self.body.watch.clone(), client).into_iter().for_each(wake);
            tokio::select! {
                Ok(watch) = woken => self.body.watch = watch,
                _ = server.interrupted(StreamKind::Endless, false) => break,
            }
        }
        Err(Error::Stopped)
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.api.watches.waiting().cancel(self.body.watch.path(), self.id);
        self.api.watches.open.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Returns the HTTP body of a watch, or `None` if the member has too many watches.
pub(super) fn body(api: Arc<V2>, body: WatchBody, meter: Meter) -> Option<Body> {
    let watches = &api.watches;
    watches
        .open
        .try_update(Ordering::Relaxed, Ordering::Relaxed, |open| (open < WATCHES_MAX).then_some(open + 1))
        .ok()?;
    let id = watches.next_id.fetch_add(1, Ordering::Relaxed);
    let open = Open { api, id, body, meter };
    Some(Body::from_stream(stream::unfold(Some(open), async |open: Option<Open>| {
        let mut open = open?;
        match open.next().await.inspect(|(text, _)| open.meter.count(text)) {
            Ok((text, continues)) => (!text.is_empty()).then(|| (Ok(text), continues.then_some(open))),
            Err(error) => Some((Err(error), None)),
        }
    })))
}
