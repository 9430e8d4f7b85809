//! Tracks the active faults and the copies' open calls, and counts the calls that each kind of fault hits.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::{Arc, Mutex, MutexGuard};

use madsim::net::Sender;
use madsim::task::NodeId;

use super::{Disruption, FaultKind};
use crate::Fault;
use crate::actors::grpc_calls::Input;
use crate::api::cluster::gateway::send_now;
use crate::api::observer::{CallObserver, Observe};
use crate::devices::time::Nanos;

/// The effect that one kind of fault had on the application.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Hits {
    /// The kind of fault.
    pub kind: FaultKind,
    /// The number of faults that were injected.
    pub injected: u64,
    /// The number of faults that hit a call or a stream, stopped a running copy, or changed a time that a copy read.
    pub felt: u64,
    /// The number of the copies' unary calls that these faults hit.
    pub calls: u64,
    /// The number of the copies' streams that these faults hit.
    pub streams: u64,
}

/// Returns a table with the sums for each kind of fault.
pub(super) fn table(hits: &[Hits]) -> String {
    let mut text = "  fault        injected      felt  calls hit  streams hit".to_owned();
    for kind in FaultKind::ALL.iter().filter(|kind| hits.iter().any(|it| it.kind == **kind)) {
        let sum = |count: fn(&Hits) -> u64| hits.iter().filter(|it| it.kind == *kind).map(count).sum::<u64>();
        let (name, injected, felt) = (format!("{kind:?}"), sum(|it| it.injected), sum(|it| it.felt));
        let (calls, streams) = (sum(|it| it.calls), sum(|it| it.streams));
        write!(text, "\n  {name:<11}{injected:>10}{felt:>10}{calls:>11}{streams:>13}").expect("writing to a string");
    }
    text
}

/// A handle to the ledger of one run.
#[derive(Clone, Debug, Default)]
pub(super) struct SharedLedger(Arc<Mutex<Ledger>>);

impl SharedLedger {
    pub(super) fn lock(&self) -> MutexGuard<'_, Ledger> {
        self.0.lock().expect("no holder panics")
    }

    /// Returns the hook that records a channel's calls in this ledger.
    pub(super) fn observe(&self) -> Observe {
        let ledger = self.clone();
        Arc::new(move |member, is_stream| Box::new(ledger.open(member, is_stream)))
    }

    /// Records a call to `member`, if the current node belongs to a copy.
    fn open(&self, member: usize, is_stream: bool) -> Ticket {
        let ledger = &mut *self.lock();
        ledger.last_call += 1;
        if let Some(&copy) = ledger.copies.get(&madsim::plugin::node()) {
            let mut call = Call { copy, member, is_stream, sender: None, hit_by: Vec::new() };
            ledger.active.iter_mut().for_each(|fault| fault.meet(&mut call, &mut ledger.hits));
            ledger.calls.insert(ledger.last_call, call);
        }
        Ticket { ledger: self.clone(), call: ledger.last_call }
    }
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// The copy that each madsim node runs, or ran before it was killed.
    pub(super) copies: BTreeMap<NodeId, usize>,
    /// Whether a call of a copy has reached the cluster.
    pub(super) has_connected: bool,
    /// The counts for the kinds of faults that were injected.
    pub(super) hits: Vec<Hits>,
    active: Vec<Active>,
    /// The latest compaction. Its effect does not end.
    compaction: Option<Active>,
    calls: BTreeMap<u64, Call>,
    last_call: u64,
}

impl Ledger {
    /// Records a fault. `members` is a bit mask of the members whose clients it affects.
    pub(super) fn begin(&mut self, fault: Disruption, until: Nanos, members: u64, stops_a_copy: bool) {
        let kind = fault.kind();
        let row = self.hits.iter().position(|it| it.kind == kind).unwrap_or_else(|| {
            self.hits.push(Hits { kind, injected: 0, felt: 0, calls: 0, streams: 0 });
            self.hits.len() - 1
        });
        self.hits[row].injected += 1;
        let mut active = Active { fault, until, members, row, is_felt: false };
        if stops_a_copy {
            active.feel(&mut self.hits);
        }
        self.calls.values_mut().for_each(|call| active.meet(call, &mut self.hits));
        match kind {
            FaultKind::Compaction => self.compaction = Some(active),
            _ => self.active.push(active),
        }
    }

    /// Ends the faults whose time is over.
    pub(super) fn expire(&mut self, now: Nanos) {
        self.active.retain(|fault| fault.until > now);
    }

    pub(super) fn is_quiet(&self) -> bool {
        self.active.is_empty()
    }

    /// Whether `copy` has an active fault of this kind.
    pub(super) fn has(&self, copy: usize, kind: FaultKind) -> bool {
        self.active.iter().any(|fault| fault.is(copy, kind))
    }

    /// Returns the error of a copy's wall clock, in milliseconds. Of several skews, the latest one applies.
    pub(super) fn read_skew(&mut self, copy: usize) -> i64 {
        if let Some(active) = self.active.iter_mut().rfind(|fault| fault.is(copy, FaultKind::ClockSkew))
            && let Disruption::ClockSkew { millis, .. } = active.fault
        {
            active.feel(&mut self.hits);
            return millis;
        }
        0
    }

    /// Closes the connections of a copy to the cluster, as the kernel does for a dead process.
    pub(super) fn disconnect(&mut self, copy: usize) {
        let senders = self.calls.values().filter(|call| call.copy == copy).filter_map(|call| call.sender.as_ref());
        senders.for_each(|sender| send_now(sender, Input::Cancel));
        self.calls.retain(|_, call| call.copy != copy);
    }
}

#[derive(Debug)]
struct Call {
    copy: usize,
    member: usize,
    is_stream: bool,
    /// `None` while the call is connecting.
    sender: Option<Arc<Sender>>,
    hit_by: Vec<FaultKind>,
}

#[derive(Debug)]
struct Active {
    fault: Disruption,
    until: Nanos,
    members: u64,
    /// The index of the fault's kind in [`Ledger::hits`].
    row: usize,
    is_felt: bool,
}

impl Active {
    fn is(&self, copy: usize, kind: FaultKind) -> bool {
        self.fault.copy() == Some(copy) && self.fault.kind() == kind
    }

    /// Counts a call that is open during this fault, if the fault affects either end of its connection.
    fn meet(&mut self, call: &mut Call, hits: &mut [Hits]) {
        let kinds = [FaultKind::Kill, FaultKind::Pause, FaultKind::Partition];
        // These faults only delay writes, which an idle stream cannot notice.
        let spares_streams =
            matches!(self.fault, Disruption::Cluster(Fault::DiskStall { .. } | Fault::Transfer { .. }));
        let affects_member = (self.members >> call.member) & 1 == 1 && !(spares_streams && call.is_stream);
        if affects_member || kinds.into_iter().any(|kind| self.is(call.copy, kind)) {
            self.hit(call, hits);
        }
    }

    fn hit(&mut self, call: &mut Call, hits: &mut [Hits]) {
        self.feel(hits);
        let Hits { kind, calls, streams, .. } = &mut hits[self.row];
        if !call.hit_by.contains(kind) {
            call.hit_by.push(*kind);
            *(if call.is_stream { streams } else { calls }) += 1;
        }
    }

    fn feel(&mut self, hits: &mut [Hits]) {
        hits[self.row].felt += u64::from(!self.is_felt);
        self.is_felt = true;
    }
}

/// The entry of one call in the ledger. Dropping it ends the call.
struct Ticket {
    ledger: SharedLedger,
    call: u64,
}

impl CallObserver for Ticket {
    fn connected(&self, sender: &Arc<Sender>) {
        let ledger = &mut *self.ledger.lock();
        if let Some(call) = ledger.calls.get_mut(&self.call) {
            (call.sender, ledger.has_connected) = (Some(sender.clone()), true);
        }
    }

    fn loses_reply(&self, client: usize) -> bool {
        let Ledger { active, calls, hits, .. } = &mut *self.ledger.lock();
        let Some(fault) = active.iter_mut().find(|fault| fault.is(client, FaultKind::LostReplies)) else {
            return false;
        };
        if let Some(call) = calls.get_mut(&self.call) {
            fault.hit(call, hits);
        }
        true
    }

    fn compacted(&self) {
        let Ledger { compaction, calls, hits, .. } = &mut *self.ledger.lock();
        if let (Some(fault), Some(call)) = (compaction, calls.get_mut(&self.call)) {
            fault.hit(call, hits);
        }
    }

    fn close(&self) {
        self.ledger.lock().calls.remove(&self.call);
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.close();
    }
}
