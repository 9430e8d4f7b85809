//! Connects the limits of [`quorate_member::memory`] to the calls, and to measurements of the process.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use quorate_api::quorate::traffic::v1::Holder;
use quorate_core::command::Outcome;
use quorate_core::operation::OperationResult;
use quorate_core::replica::io::{Request, Response};
use quorate_member::memory::{Hold, Holdings, Kind, LeaseOwners, Limits};
use quorate_member::space::CHECK_INTERVAL;
use quorate_member::status::Status;
use quorate_system::heap;
use quorate_system::memory::{Memory, Meter};

use super::{Caller, Server};
use crate::runtime::threads::SideThread;

/// The interval between measurements while the clients or the index hold much of the memory.
const SHORT_INTERVAL: Duration = Duration::from_millis(10);
/// The longest time for which a large reply waits until closed connections have freed their memory.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// The memory that a measurement lacks: the code that runs all the time, and the kernel's tables.
const UNMEASURED_BYTES: u64 = 4 << 20;
/// A reply below one part in this many of the memory does not justify a measurement.
const NEGLIGIBLE_REPLY_PART: u64 = 64;
/// The most clients that `top` receives for their connections, and the most for their leases.
const HOLDERS_MAX: usize = 500;

/// The long-lived uses of the memory of a member or a proxy.
pub(crate) struct MemoryUse {
    limits: Mutex<Limits>,
    pub(crate) holdings: Holdings,
    lease_owners: Mutex<LeaseOwners>,
    meter: Meter,
}

impl MemoryUse {
    pub(crate) fn new(limits: Limits, holdings: Holdings) -> Arc<Self> {
        Arc::new(Self { limits: Mutex::new(limits), holdings, lease_owners: Mutex::default(), meter: Meter::default() })
    }

    pub(crate) fn limits(&self) -> Limits {
        *self.limits.lock().expect("no holder panics")
    }

    /// Adopts the limits that follow from a changed amount of memory.
    pub(crate) fn resize(&self, limits: Limits) {
        *self.limits.lock().expect("no holder panics") = limits;
        self.holdings.resize(limits.memory_bytes);
    }

    fn lease_owners(&self) -> MutexGuard<'_, LeaseOwners> {
        self.lease_owners.lock().expect("no holder panics")
    }

    /// Returns the memory of the process. It reads `/proc`, so it may block the thread.
    fn process_bytes(&self) -> u64 {
        self.meter.anonymous_bytes().unwrap_or(0) + UNMEASURED_BYTES
    }

    /// Returns freed memory to the system if it could matter at `bytes`, because it is no reason to close connections. Returns
    /// whether the process must be measured again.
    fn collect_if_tight(&self, bytes: u64) -> bool {
        let matters = self.limits().is_tight(bytes) && self.holdings.are_large();
        if matters {
            heap::collect_all();
        }
        matters
    }

    /// Returns the memory of the process if it allocates `more_bytes`. This may block the thread.
    fn needed_bytes(&self, more_bytes: u64) -> u64 {
        let bytes = self.process_bytes() + more_bytes;
        if self.collect_if_tight(bytes) { self.process_bytes() + more_bytes } else { bytes }
    }

    /// Measures the process, and adapts the limit of the holdings. Returns the memory of the process.
    async fn measure(self: &Arc<Self>, now: impl Fn() -> quorate_core::Instant) -> u64 {
        static THREAD: SideThread = SideThread::new();
        let read = async || {
            let memory = Arc::clone(self);
            THREAD.run(move || memory.process_bytes()).await.expect("a measurement does not panic")
        };
        // The collection stays on a network thread, because the allocator releases only the caller's pages.
        let mut process_bytes = read().await;
        if self.collect_if_tight(process_bytes) {
            process_bytes = read().await;
        }
        self.holdings.measured(now(), process_bytes);
        process_bytes
    }

    /// Measures a process that has no index. It never returns.
    pub(crate) async fn monitor(self: Arc<Self>) {
        let started = Instant::now();
        loop {
            self.measure(|| quorate_core::Instant(0) + started.elapsed()).await;
            tokio::time::sleep(if self.holdings.are_large() { SHORT_INTERVAL } else { CHECK_INTERVAL }).await;
        }
    }

    /// Returns the clients that hold the most.
    pub(super) fn holders(&self) -> Vec<Holder> {
        let mut clients = BTreeMap::from_iter(self.holdings.largest(HOLDERS_MAX));
        let mut owners = Vec::from_iter(self.lease_owners().clients().clone());
        owners.sort_by_key(|(_, leases)| std::cmp::Reverse(*leases));
        for (name, leases) in owners.into_iter().take(HOLDERS_MAX) {
            clients.entry(name).or_default()[Kind::Lease as usize] = leases;
        }
        let holders = clients.into_iter().map(|(name, [connections, streams, watchers, leases])| Holder {
            name: name.as_bytes().to_vec().into(),
            connections,
            streams,
            watchers,
            leases,
        });
        holders.collect()
    }
}

impl Server {
    /// Measures the process and the index. It never returns.
    pub(crate) async fn monitor_memory(self: Arc<Self>) {
        let (memory, mut swept, mut reported) = (&self.memory, Instant::now(), None);
        loop {
            let process_bytes = memory.measure(|| self.member.now()).await;
            let index = memory.limits().index_usage(&self.member.published().view);
            if reported.replace(index) != Some(index) {
                self.member.index_measured(index);
            }
            if swept.elapsed() >= CHECK_INTERVAL {
                swept = Instant::now();
                // The lock is taken before the view, so the view includes every recorded grant.
                memory.lease_owners().sweep(&self.member.published().view);
                if memory.limits().is_tight(process_bytes) {
                    heap::collect();
                }
            }
            // The allocator's options are fixed at the start. With ample memory, it keeps freed memory for a second.
            let is_allocator_slow = Memory::of_process().is_tight() && !Memory::at_start().is_tight();
            if is_allocator_slow {
                heap::collect_all();
            }
            let is_tight = memory.holdings.are_large() || index.bytes > index.limit_bytes / 2;
            tokio::time::sleep(if is_tight || is_allocator_slow { SHORT_INTERVAL } else { CHECK_INTERVAL }).await;
        }
    }

    /// Frees memory for a reply of `bytes` if clients hold it, because such a reply can be built between two measurements.
    /// This may block the thread.
    pub(super) fn make_room(&self, bytes: u64) {
        let limits = self.memory.limits();
        let holdings = &self.memory.holdings;
        if bytes < limits.memory_bytes / NEGLIGIBLE_REPLY_PART {
            return;
        }
        let needed = || self.memory.needed_bytes(bytes);
        if holdings.are_large() && holdings.measured(self.member.now(), needed()) {
            let began = Instant::now();
            while limits.is_tight(needed()) && began.elapsed() < RELEASE_TIMEOUT {
                std::thread::sleep(SHORT_INTERVAL);
            }
        }
    }

    /// Admits a stream of `caller`, and attributes its connection to that caller.
    pub(crate) fn hold_stream(&self, caller: &Caller) -> Result<Hold, Status> {
        if !caller.is_anonymous() {
            self.memory.holdings.identify(self.client(caller), &self.identity(caller));
        }
        self.memory.holdings.open_stream(self.client(caller))
    }

    /// Proposes the grant of a lease, unless `caller` holds too many.
    pub(super) async fn grant(&self, caller: &Caller, request: Request, bytes: usize) -> Result<Response, Status> {
        let (name, handle) = (self.identity(caller), self.client(caller));
        self.memory.lease_owners().admit(&name, handle, &self.member.published().view, self.memory.limits())?;
        let answer = self.propose(caller, request, bytes).await;
        if let Ok(Response::Outcome(OperationResult::V3(Outcome::LeaseGrant(lease, _)))) = &answer {
            self.memory.lease_owners().granted(lease.id, &name, handle);
        }
        answer
    }
}
