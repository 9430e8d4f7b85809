//! Holds the connections of a [`Balancer`], and performs its actions.

use std::sync::{Arc, Mutex, MutexGuard};

use quorate_core::Instant;
use quorate_member::client::{Action, Balancer, Call, Link, Mode, PROBE_TIMEOUT, Report};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::{Boxed, now, sleep_until};

/// The I/O of a [`Pool`] with connections of type `C`.
pub trait Transport<C>: Send + Sync {
    /// Opens a connection within the transport's own timeout. The transport records or logs the reason for a failure.
    fn connect(&self, endpoint: usize) -> Boxed<'_, Option<C>>;

    /// Checks whether the member's state is current.
    fn probe(&self, connection: C) -> Boxed<'_, Report>;

    /// Whether `connection` is known to be closed.
    fn is_closed(&self, _connection: &C) -> bool {
        false
    }

    /// Called when an endpoint falls behind, and when it no longer is.
    fn changed(&self, _endpoint: usize, _is_behind: bool) {}
}

/// The connections to a list of endpoints. Its tasks end when the pool and all of its attempts have been dropped.
pub struct Pool<C> {
    transport: Arc<dyn Transport<C>>,
    state: Mutex<State<C>>,
    /// Marked as changed after each report.
    reported: watch::Sender<()>,
    /// Since when each endpoint has been behind.
    behind: Vec<watch::Sender<Option<Instant>>>,
}

struct State<C> {
    balancer: Balancer,
    connections: Vec<Option<C>>,
    /// The latest action of each endpoint.
    actions: Vec<Option<Task>>,
    timer: Option<(Instant, Task)>,
}

/// A task that is aborted on drop.
struct Task(JoinHandle<()>);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl<C> Pool<C> {
    fn state(&self) -> MutexGuard<'_, State<C>> {
        self.state.lock().expect("no holder panics")
    }
}

impl<C: Clone + Send + Sync + 'static> Pool<C> {
    /// Creates a pool. With [`Mode::RoundRobin`] it starts to connect at once, which needs a tokio runtime.
    pub fn new(mode: Mode, endpoints: usize, transport: Arc<dyn Transport<C>>) -> Arc<Self> {
        let state = State {
            balancer: Balancer::new(mode, endpoints),
            connections: vec![None; endpoints],
            actions: (0..endpoints).map(|_| None).collect(),
            timer: None,
        };
        let behind = (0..endpoints).map(|_| watch::Sender::new(None)).collect();
        let pool = Arc::new(Self { transport, state: Mutex::new(state), reported: watch::Sender::new(()), behind });
        pool.poll(&mut pool.state());
        pool
    }

    /// Waits until the balancer has chosen a connection for `call`. The caller limits the wait.
    pub async fn attempt(self: &Arc<Self>, call: Call, turn: Option<u64>) -> Attempt<C> {
        let mut reported = self.reported.subscribe();
        loop {
            match self.choose(call, turn) {
                Ok(attempt) if self.transport.is_closed(attempt.connection()) => self.discard(attempt.link()),
                Ok(attempt) => return attempt,
                Err(again) => drop(timeout(again.since(now()), reported.changed()).await),
            }
        }
    }

    fn choose(self: &Arc<Self>, call: Call, turn: Option<u64>) -> Result<Attempt<C>, Instant> {
        let state = &mut *self.state();
        let chosen = state.balancer.choose(now(), &call, turn);
        self.poll(state);
        let link = chosen?;
        let connection = state.connections[link.endpoint].clone().expect("only connected endpoints are chosen");
        Ok(Attempt { chosen: Arc::new(Chosen { pool: Arc::clone(self), link, connection }), call })
    }

    /// Stops using a connection for new attempts. The attempts in flight on it continue.
    pub fn discard(self: &Arc<Self>, link: Link) {
        self.report(link, Report::Broken, None);
    }

    /// Whether `endpoint` is behind another endpoint.
    pub fn is_behind(&self, endpoint: usize) -> bool {
        self.behind[endpoint].borrow().is_some()
    }

    /// Waits until a connection to every endpoint has failed.
    pub async fn unreachable(&self) {
        let mut reported = self.reported.subscribe();
        while !self.state().balancer.is_unreachable() {
            reported.changed().await.expect("self has the sender");
        }
    }

    /// Waits until an attempt at `call` on `endpoint`, which is active now, must be abandoned.
    pub async fn abandoned(&self, endpoint: usize, call: Call) {
        let (active, mut behind) = (now(), self.behind[endpoint].subscribe());
        loop {
            let deadline = call.abandon_at(active, *behind.borrow_and_update());
            tokio::select! {
                biased;
                changed = behind.changed() => changed.expect("self has the sender"),
                () = sleep_until(deadline) => return,
            }
        }
    }

    fn report(self: &Arc<Self>, link: Link, report: Report, opened: Option<C>) {
        let state = &mut *self.state();
        if !state.balancer.report(now(), link, report) {
            return;
        }
        if matches!(report, Report::Connected | Report::Broken) {
            state.connections[link.endpoint] = opened;
        }
        self.poll(state);
        self.reported.send_replace(());
    }

    fn poll(self: &Arc<Self>, state: &mut State<C>) {
        // A connection may be discarded outside a runtime. The next attempt then polls instead.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let mut actions = Vec::new();
        let wake = state.balancer.poll(now(), &mut actions);
        for action in actions {
            let (Action::Connect(link) | Action::Probe(link)) = action;
            let work = self.perform(action, state.connections[link.endpoint].clone());
            state.actions[link.endpoint] = Some(Task(runtime.spawn(work)));
        }
        for (endpoint, published) in self.behind.iter().enumerate() {
            let since = state.balancer.behind_since(endpoint);
            if published.send_if_modified(|old| std::mem::replace(old, since) != since) {
                self.transport.changed(endpoint, since.is_some());
            }
        }
        if wake < state.timer.as_ref().map_or(Instant::FAR, |(time, _)| *time) {
            state.timer = Some((wake, Task(runtime.spawn(self.poll_at(wake)))));
        }
    }

    fn poll_at(self: &Arc<Self>, time: Instant) -> Boxed<'static, ()> {
        let pool = Arc::downgrade(self);
        Box::pin(async move {
            sleep_until(time).await;
            if let Some(pool) = pool.upgrade() {
                let state = &mut *pool.state();
                state.timer = None;
                pool.poll(state);
            }
        })
    }

    fn perform(self: &Arc<Self>, action: Action, connection: Option<C>) -> Boxed<'static, ()> {
        let (pool, transport) = (Arc::downgrade(self), Arc::clone(&self.transport));
        Box::pin(async move {
            let (link, report, opened) = match action {
                Action::Connect(link) => {
                    let opened = transport.connect(link.endpoint).await;
                    (link, if opened.is_some() { Report::Connected } else { Report::Broken }, opened)
                }
                Action::Probe(link) => {
                    let probe = transport.probe(connection.expect("only connected endpoints are probed"));
                    (link, timeout(PROBE_TIMEOUT, probe).await.unwrap_or(Report::Broken), None)
                }
            };
            if let Some(pool) = pool.upgrade() {
                pool.report(link, report, opened);
            }
        })
    }
}

/// One attempt at a call. Its endpoint is probed until the last clone is dropped.
#[derive(Clone)]
pub struct Attempt<C> {
    chosen: Arc<Chosen<C>>,
    call: Call,
}

struct Chosen<C> {
    pool: Arc<Pool<C>>,
    link: Link,
    connection: C,
}

impl<C> Drop for Chosen<C> {
    fn drop(&mut self) {
        self.pool.state().balancer.release(self.link);
    }
}

impl<C: Clone + Send + Sync + 'static> Attempt<C> {
    /// The balancer's name for the connection.
    pub fn link(&self) -> Link {
        self.chosen.link
    }

    /// The connection. Calls that are made directly on it are never abandoned.
    pub fn connection(&self) -> &C {
        &self.chosen.connection
    }

    /// Returns an attempt at another call on the same connection.
    #[must_use]
    pub fn for_call(&self, call: Call) -> Self {
        Self { chosen: Arc::clone(&self.chosen), call }
    }

    /// Stops using the connection for new attempts.
    pub fn discard(&self) {
        self.chosen.pool.discard(self.link());
    }

    /// Waits until the attempt must be abandoned.
    pub fn abandoned(&self) -> Boxed<'static, ()> {
        let attempt = self.clone();
        Box::pin(async move {
            let Chosen { pool, link, .. } = &*attempt.chosen;
            pool.abandoned(link.endpoint, attempt.call).await;
            // Repeated timeouts are the only sign of a dead connection that is not probed. The connection of an endpoint that
            // is behind is kept, because its overdue probe also decides on the other attempts that use it.
            if attempt.call.failures() > 0 && !pool.is_behind(link.endpoint) {
                attempt.discard();
            }
        })
    }
}
