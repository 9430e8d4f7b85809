//! The faults that act on the clients' connections and processes.

use std::io;
use std::time::Duration;

use quorate_etcd::go::format_duration;
use tokio::time::{Instant, sleep, timeout};

use super::lease::{NATURAL_TTL_MAX, Revoke};
use super::{FaultError, Injection, find_unhealthy, poll};
use crate::chaos::hits::{Counter, counted};
use crate::chaos::lock;
use crate::chaos::processes::{Process, running_owners};
use crate::chaos::relay::{Effect, Held, Stall};
use crate::chaos::request::Request;
use crate::chaos::schedule::Fault;
use crate::chaos::traffic::AIM_TIMEOUT;

/// How long a random compaction waits for a watcher to miss an event.
const EVENT_TIMEOUT: Duration = Duration::from_secs(2);

impl Injection<'_> {
    /// Stalls the open connections. A random hang begins with a call, preferably one without a deadline, and continues
    /// until the clients have given up their calls.
    pub(super) async fn hang(&self, call: Option<Held>) -> Result<(), FaultError> {
        let has_unlimited = self.relay.traffic().has(|it| it.is_prompt() && it.timeout.is_none());
        let is_target = move |it: &Request| it.is_prompt() && !(has_unlimited && it.timeout.is_some());
        let mut first = self.aim(call, is_target).await?;
        // If `failed-call` takes the same call, no reply is left to wait for.
        if let Some(call) = &first {
            let _ = self.handle.unless_stopped(timeout(AIM_TIMEOUT, call.until_unshared())).await?;
            if self.relay.open_calls(|it| it.rpc == call.request.rpc).is_empty() {
                drop(first);
                first = self.aim(None, is_target).await?;
            }
        }
        let newest = self.relay.newest_connection().ok_or(FaultError::NoConnection)?;
        let (began, _stalled) = (Instant::now(), self.apply(Effect::Stall(Stall::UpTo(newest))));
        let mut calls = self.relay.open_calls(Request::is_prompt);
        let start = first.as_ref().map(|it| format!(", beginning with {}", it.request.introduce())).unwrap_or_default();
        first.into_iter().for_each(|call| call.hit(&self.handle.hits));
        self.record(&format!("Stalled {}{start}.", self.connections(Stall::UpTo(newest))));
        self.last().await;
        calls.extend(self.relay.open_calls(|it| it.is_prompt() && it.timeout.is_none()));
        calls.retain(|call| call.connection <= newest);
        self.outlast(&calls, began, "A call is still waiting for its reply.").await;
        self.record("Delivered the delayed data.");
        Ok(())
    }

    pub(super) async fn add_latency(&self) -> Result<(), FaultError> {
        let _delayed = self.apply(Effect::Delay(self.step.delay));
        self.record(&format!("Added {} of latency in each direction.", format_duration(self.step.delay)));
        self.last().await;
        self.record("Removed the latency.");
        Ok(())
    }

    /// Freezes one process of the command. If it holds a lock that another process can take over soon, a random pause
    /// lasts until the lock's lease has expired.
    pub(super) async fn pause_client(&self) -> Result<(), FaultError> {
        let mut processes = self.processes().await?;
        // A client with short connections can only be found during a call.
        let call = if processes.is_empty() { self.aim(None, |_| true).await? } else { None };
        if call.is_some() {
            processes = self.processes().await?;
        }
        let locks = self.relay.traffic().locks(|_| processes.len() > 1);
        let holders = timeout(AIM_TIMEOUT, self.holders(locks)).await.ok().and_then(Result::ok).unwrap_or_default();
        let holder =
            holders.iter().find_map(|it| Some((processes.iter().find(|process| process.uses(it.lease.id))?, it)));
        let process =
            holder.map(|(process, _)| process).or(self.step.choose(&processes)).ok_or(FaultError::NoProcess)?;
        let name = process.describe();
        let frozen = process.freeze()?;
        process.sockets.iter().for_each(|socket| self.relay.hit(socket, &self.handle.hits));
        lock(&self.handle.hits).has_had_effect = Some(true);
        drop(call);
        let role = holder.map(|(_, it)| format!(", which holds {}", it.lock.describe())).unwrap_or_default();
        self.record(&format!("Paused {name}{role}."));
        if let Some((_, holder)) = holder.filter(|(_, it)| self.handle.is_random && it.lease.ttl() <= NATURAL_TTL_MAX) {
            let expiry = timeout(
                self.step.limit.saturating_sub(self.step.duration),
                self.until_gone(holder.lease, Revoke::Never),
            );
            if let Ok(Ok(Ok(event))) = self.handle.unless_stopped(expiry).await {
                self.record(event);
            }
        }
        self.last().await;
        frozen.resume();
        self.record(&format!("Resumed {name}."));
        Ok(())
    }

    /// Compacts revisions that a watch or a paginated list still needs.
    pub(super) async fn compact(&self) -> Result<(), FaultError> {
        let has_watcher = || self.relay.count(Stall::Watching) > 0;
        if !self.handle.is_random {
            return if has_watcher() { self.compact_under_watches().await } else { Err(FaultError::NoWatcher) };
        }
        let watcher = || async {
            let is_ready = || has_watcher() && self.injector.has_room_for(self.handle);
            poll(is_ready).await;
            self.injector.until_clients_progress(&self.step).await;
            poll(|| {
                is_ready() && (self.step.is_urgent || !self.injector.has_race(|fault, _| fault == Fault::LateEvent))
            })
            .await;
        };
        let page = async {
            loop {
                let page = self.relay.catch(Request::is_pinned_list).await;
                if self.injector.has_room_for(self.handle) {
                    break page;
                }
            }
        };
        let target = async {
            tokio::select! {
                page = page => Some(page),
                () = watcher() => None,
            }
        };
        if let Some(page) = self.await_target("no client was watching", target).await? {
            if self.compact_under_list(page).await? || !has_watcher() {
                return Ok(());
            }
            self.handle.unless_stopped(watcher()).await?;
        }
        self.handle.progress.send_modify(|progress| progress.has_target = true);
        self.compact_under_watches().await?;
        if let Ok(Some(page)) = self.aim(None, Request::is_pinned_list).await {
            self.compact_under_list(page).await?;
        }
        Ok(())
    }

    /// Compacts the revision that `page` is about to read. Returns `false` if it has to release the page instead.
    async fn compact_under_list(&self, page: Held) -> Result<bool, FaultError> {
        let admin = self.handle.unless_stopped(self.admin()).await??;
        let mut revision = self.handle.unless_stopped(admin.revision()).await??;
        let must_advance = revision <= page.request.revision;
        // Another fault could keep the scratch key from being deleted.
        let could_expose_key = self.relay.is_scratch_key_watched() || self.relay.is_obstructed();
        if !self.injector.has_room_for(self.handle) || (must_advance && could_expose_key) {
            self.explain("a watch or another fault kept it from compacting during a list");
            return Ok(false);
        }
        let mut stalled = None;
        if must_advance {
            self.record("Stalled all connections to advance the revision.");
            stalled = Some(self.relay.apply(Effect::Stall(Stall::All), &Counter::default()));
            revision = admin.advance_revision().await?;
        } else {
            self.record(&format!("Held {}.", page.request.introduce()));
        }
        admin.compact(revision).await?;
        // After a probe, a member has deleted the scratch key and applied the compaction.
        find_unhealthy(self.cluster).await;
        page.hit(&self.handle.hits);
        self.record(&format!("Compacted at revision {revision}, just before {}.", page.request.introduce()));
        drop(stalled);
        drop(page);
        // The list must be able to start over before the next compaction.
        self.last().await;
        Ok(true)
    }

    /// Lets the watchers fall behind, compacts the revisions that they have missed, and makes them reconnect.
    async fn compact_under_watches(&self) -> Result<(), FaultError> {
        let admin = self.handle.unless_stopped(self.admin()).await??;
        lock(&self.handle.hits).has_had_effect = Some(false);
        // Other calls continue, because the application may write on the connection on which it watches.
        let _muted = self.apply(Effect::MuteWatches);
        let seen = admin.revision().await?;
        self.record(&format!("Stalled {} with a watch.", self.connections(Stall::Watching)));
        if self.handle.is_random {
            let limit = EVENT_TIMEOUT.min(self.step.limit.saturating_sub(self.step.duration));
            tokio::select! {
                _ = self.handle.unless_stopped(sleep(limit)) => {}
                () = poll(|| self.relay.has_muted_events()) => {}
            }
        }
        self.last().await;
        let admin = self.admin().await?;
        // Stalling all clients keeps them from reading the key that advances the revision.
        let _all = self.relay.apply(Effect::Stall(Stall::All), &Counter::default());
        let mut revision = admin.revision().await?;
        // A watcher resumes at `seen + 1` at most, which fails only if a later revision is compacted.
        if revision <= seen + 1 {
            revision = admin.advance_revision().await?;
        }
        admin.compact(revision).await?;
        // After a probe, a member has applied the compaction. One attempt is enough, because all clients are waiting.
        find_unhealthy(self.cluster).await;
        self.relay.close(Stall::Watching, &self.handle.hits);
        lock(&self.handle.hits).has_had_effect = None;
        self.record(&format!("Compacted at revision {revision}, and closed the watchers' connections."));
        Ok(())
    }

    async fn processes(&self) -> io::Result<Vec<Process>> {
        running_owners(self.relay.sockets()).await
    }

    /// Returns the number of connections that `stall` selects, with its noun.
    fn connections(&self, stall: Stall) -> String {
        counted(self.relay.count(stall), "connection")
    }
}
