//! A controller that uses the store as a Kubernetes API server does (kube-apiserver's `storage/etcd3/store.go`, and
//! client-go's reflector and pager).
//!
//! It lists all objects page by page at one revision, and then watches them to keep its cache current. Based on the
//! cache, it creates, updates and deletes objects. Each write is conditional on the object's mod revision. If the
//! object has changed, the response contains its current state, and the controller retries with that state.

use quorate_api::etcdserverpb as pb;
use quorate_core::error::Error;
use quorate_core::request::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, KeyRange, KeyValue, PutRequest, RangeRequest,
    RangeResult, RequestOp, ResponseOp, TxnRequest, TxnResult,
};
use quorate_core::rng::Rng;
use quorate_core::{Blob, Revision};
use quorate_jepsen::history::{Op, Response};

use super::cache::Cache;
use super::cache::CacheCounters;
use super::caller::{Caller, pick};
use super::client::ClientRequest;
use super::contender::Outcome;
use super::watch_connection::WatchConnection;
use super::watcher::Notification;
use crate::devices::reseed::reseeded;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::plan::swarm::ControlPlane;

/// The prefix of the objects. It sorts before all keys that other clients use.
const OBJECTS: &str = "/registry/pods/";
/// The end of [`OBJECTS`]' range.
const OBJECTS_END: &str = "/registry/pods0";
/// A guarded write is given up after this many tries.
const TRIES_MAX: u64 = 6;

/// All objects.
#[must_use]
pub(crate) fn objects() -> KeyRange {
    KeyRange::Bounded { start: OBJECTS.into(), end: OBJECTS_END.into() }
}

/// The next step of a controller.
#[derive(Clone, Debug)]
pub(crate) enum Next {
    /// Sends this operation.
    Request(Op),
    /// Opens the watch, or opens it again.
    OpenWatch,
    /// Asks for a progress notification. (Kubernetes: bookmark)
    RequestProgress,
    /// Waits this long.
    Wait(Nanos),
}

/// A cache of all objects, and the watch that keeps it up to date. (client-go: informer)
#[derive(Clone, Debug)]
pub(crate) struct Informer {
    /// The cache.
    pub cache: Cache,
    /// The watch.
    pub watch: WatchConnection,
}

/// A list that is not complete yet.
#[derive(Clone, Debug, Default)]
struct Listing {
    /// The revision of the first page, and so of all.
    revision: Option<Revision>,
    /// The number of objects, as the first page had it.
    count: i64,
    objects: Vec<KeyValue>,
    /// The whole list is requested at once.
    is_whole: bool,
}

/// An operation on an object. `known` is the mod revision in the cache.
#[derive(Clone, Debug)]
enum ObjectOp {
    Create { key: Blob },
    Update { key: Blob, known: Revision, tries: u64 },
    Delete { key: Blob, known: Revision, tries: u64 },
    Get { key: Blob },
}

/// A controller: a cache, and at most one request in flight.
#[derive(Clone, Debug)]
pub(crate) struct Controller {
    rng: Rng,
    number: usize,
    plane: ControlPlane,
    /// The member that it talks to, and its request in flight.
    pub caller: Caller,
    /// The cache and its watch; `None` while it lists.
    pub informer: Option<Informer>,
    /// Earlier caches that have not been checked yet.
    pub past_informers: Vec<Informer>,
    /// The number of the latest timer. Earlier timers are ignored.
    pub timer: u64,
    /// What happened since the counters were last collected.
    pub counters: CacheCounters,
    /// How many notifications of changes it has received.
    pub changes: usize,
    listing: Listing,
    object_op: Option<ObjectOp>,
    connections: u64,
    written: u64,
}

impl Controller {
    /// Creates a client that starts on `member`.
    #[must_use]
    pub(crate) fn new(rng: Rng, number: usize, plane: ControlPlane, member: usize) -> Self {
        Self {
            rng,
            number,
            plane,
            caller: Caller::new(member),
            informer: None,
            past_informers: Vec::new(),
            timer: 0,
            counters: CacheCounters::default(),
            changes: 0,
            listing: Listing::default(),
            object_op: None,
            connections: 0,
            written: 0,
        }
    }

    /// Replaces the random stream.
    pub(crate) fn reseed(&mut self, sample: u64) {
        self.rng = reseeded(&self.rng, sample);
    }

    /// Whether it will change nothing any more, once the final phase has begun.
    #[must_use]
    pub(crate) fn is_done(&self) -> bool {
        self.caller
            .pending
            .as_ref()
            .is_none_or(|pending| matches!(&pending.request, ClientRequest::Op(_, op) if is_page(op)))
    }

    /// Whether it has listed all objects, and its watch is open.
    #[must_use]
    pub(crate) fn is_live(&self) -> bool {
        self.informer.as_ref().is_some_and(|informer| informer.watch.is_live())
    }

    /// The oldest revision that it may still report.
    #[must_use]
    pub(crate) fn oldest_revision(&self) -> Option<Revision> {
        self.informer.as_ref().map(|informer| informer.cache.revision).or(self.listing.revision)
    }

    /// Its state in words.
    #[must_use]
    pub(crate) fn describe(&self) -> String {
        let Self { number, caller: Caller { member, pending, .. }, informer, listing, .. } = self;
        let has = informer.as_ref().map_or_else(
            || format!("lists at {:?}, {} of {} so far", listing.revision, listing.objects.len(), listing.count),
            |Informer { cache, watch }| format!("has all objects at revision {}, watches by {watch:?}", cache.revision),
        );
        format!("controller {number} {has}, asks {member} {pending:?}")
    }

    /// Draws the next step. With `is_last` the final phase has begun, and it changes nothing any more.
    pub(crate) fn next(&mut self, is_last: bool) -> Next {
        let Some(informer) = &self.informer else { return Next::Request(self.next_page()) };
        let is_connected = informer.watch.connected;
        match if is_last { u64::MAX } else { self.rng.below(300) } {
            // The controller restarts, and so do its list and its watch.
            0..2 => {
                self.relist(false);
                return Next::Request(self.next_page());
            }
            2..8 => return Next::OpenWatch,
            8..25 if is_connected => return Next::RequestProgress,
            _ if !is_connected => return Next::OpenWatch,
            u64::MAX => return Next::Wait(50 * MILLI + self.rng.below(SECOND / 2)),
            _ => {}
        }
        let object_op = self.object_op.take().unwrap_or_else(|| self.draw_object_op());
        let op = self.encode_op(&object_op);
        self.object_op = Some(object_op);
        Next::Request(op)
    }

    /// Lists again. The present cache is checked later.
    fn relist(&mut self, is_whole: bool) {
        self.past_informers.extend(self.informer.take());
        self.listing = Listing { is_whole, ..Listing::default() };
        self.object_op = None;
    }

    /// The request for the next page of the list.
    fn next_page(&self) -> Op {
        let Listing { revision, objects, is_whole, .. } = &self.listing;
        let start = objects.last().map_or(OBJECTS.into(), |last| Blob::from([&last.key[..], &[0]].concat()));
        let limit = if *is_whole { 0 } else { self.plane.page };
        let range = KeyRange::Bounded { start, end: OBJECTS_END.into() };
        Op::Range(RangeRequest { limit, revision: *revision, ..RangeRequest::new(range) })
    }

    /// Adds a page to the list.
    fn add_page(&mut self, page: RangeResult) -> Result<(), String> {
        self.counters.pages += 1;
        let listing = &mut self.listing;
        let revision = *listing.revision.get_or_insert(page.revision);
        if listing.objects.is_empty() {
            listing.count = page.count;
        }
        listing.objects.extend(page.kvs);
        let (has, count) = (listing.objects.len() as i64, listing.count);
        if page.more && has < count {
            return Ok(());
        }
        if page.more || has != count {
            return Err(format!("a list at {revision} ends with {has} objects of {count}"));
        }
        self.counters.lists += 1;
        let cache = Cache::listed(std::mem::take(&mut self.listing).objects, revision);
        self.connections += 1;
        self.informer =
            Some(Informer { cache, watch: WatchConnection::checked(objects(), revision.next(), self.connections) });
        Ok(())
    }

    /// Draws an operation on one of the objects, as the cache has it.
    fn draw_object_op(&mut self) -> ObjectOp {
        let name = self.rng.below(self.plane.objects);
        let key = Blob::from(format!("{OBJECTS}p{name:03}").into_bytes());
        let choice = self.rng.below(20);
        let known = self.informer.as_ref().and_then(|it| it.cache.objects.get(&key)).map(|kv| kv.mod_revision);
        match (known, choice) {
            (_, 0..2) => ObjectOp::Get { key },
            (None, _) => ObjectOp::Create { key },
            (Some(known), 2..14) => ObjectOp::Update { key, known, tries: 1 },
            (Some(known), _) => ObjectOp::Delete { key, known, tries: 1 },
        }
    }

    /// The request for an operation on an object.
    fn encode_op(&mut self, object_op: &ObjectOp) -> Op {
        let get = |key: &Blob| RangeRequest::new(KeyRange::Key(key.clone()));
        let (key, known, then, or_else) = match object_op {
            ObjectOp::Get { key } => return Op::Range(get(key)),
            ObjectOp::Create { key } => (key, Revision(0), RequestOp::Put(self.write(key)), vec![]),
            ObjectOp::Update { key, known, .. } => {
                (key, *known, RequestOp::Put(self.write(key)), vec![RequestOp::Range(get(key))])
            }
            ObjectOp::Delete { key, known, .. } => {
                let delete = DeleteRangeRequest { range: KeyRange::Key(key.clone()), prev_kv: false };
                (key, *known, RequestOp::DeleteRange(delete), vec![RequestOp::Range(get(key))])
            }
        };
        let (range, target) = (KeyRange::Key(key.clone()), CompareTarget::Mod(known));
        let guard = Compare { range, result: CompareResult::Equal, target };
        Op::Txn(TxnRequest { compare: vec![guard], success: vec![then], failure: or_else })
    }

    /// Returns a unique value.
    fn write(&mut self, key: &Blob) -> PutRequest {
        self.written += 1;
        let mut value = format!("controller {} {}", self.number, self.written).into_bytes();
        if self.rng.chance(1, 10) {
            let padding = self.rng.below(600);
            value.resize(value.len() + usize::try_from(padding).expect("small values"), b'.');
        }
        let (value, ignore_value, ignore_lease) = (Blob::from(value), false, false);
        PutRequest { key: key.clone(), value, lease: None, prev_kv: false, ignore_value, ignore_lease }
    }

    /// Handles the outcome of its request.
    ///
    /// # Errors
    /// No correct store gives this answer.
    pub(crate) fn handle_outcome(&mut self, op: &Op, outcome: Outcome) -> Result<(), String> {
        match outcome {
            Outcome::Answered(Response::Range(page)) if is_page(op) => self.add_page(page),
            Outcome::Refused(Error::Compacted { .. }) if is_page(op) => {
                // The continue token has expired. The controller requests the whole list at once, or its first page
                // again.
                self.counters.lists_expired += 1;
                let is_whole = self.rng.chance(1, 2);
                self.relist(is_whole);
                Ok(())
            }
            Outcome::Answered(Response::Txn(result)) => self.write_answered(&result),
            // It tries again.
            Outcome::NotReceived => Ok(()),
            _ => {
                self.object_op = None;
                Ok(())
            }
        }
    }

    /// A guarded write was answered.
    fn write_answered(&mut self, result: &TxnResult) -> Result<(), String> {
        let Some(object_op) = self.object_op.take() else { return Ok(()) };
        let (ObjectOp::Update { key, known, tries } | ObjectOp::Delete { key, known, tries }) = &object_op else {
            return Ok(());
        };
        if result.succeeded {
            self.counters.writes_won += 1;
            return Ok(());
        }
        self.counters.writes_lost += 1;
        let [ResponseOp::Range(found)] = &result.responses[..] else {
            return Err(format!("a guarded write of {key:?} was answered with {result:?}"));
        };
        let Some(now) = found.kvs.first() else { return Ok(()) };
        if now.key != *key || now.mod_revision == *known {
            return Err(format!("a write of {key:?} guarded by {known} was refused for {now:?}"));
        }
        let (key, known, tries) = (key.clone(), now.mod_revision, tries + 1);
        self.object_op = (tries <= TRIES_MAX).then_some(match object_op {
            ObjectOp::Delete { .. } => ObjectOp::Delete { key, known, tries },
            _ => ObjectOp::Update { key, known, tries },
        });
        Ok(())
    }

    /// Opens the watch on a member. Returns the number of the stream, and the request to send.
    pub(crate) fn open_watch(&mut self, member: usize) -> Option<(u64, pb::WatchRequest)> {
        self.connections += 1;
        let connection = self.connections;
        Some((connection, self.informer.as_mut()?.watch.connect(member, connection)))
    }

    /// Handles what the watch received. Returns whether the controller must list again.
    pub(crate) fn handle_notifications(&mut self, notifications: Vec<Notification>) -> bool {
        for notification in notifications {
            let Some(Informer { cache, .. }) = &mut self.informer else { break };
            match notification {
                Notification::Created { .. } => {}
                Notification::Progress(revision) => cache.reach(revision),
                Notification::Events { events, .. } => {
                    self.changes += 1;
                    cache.apply(events);
                }
                Notification::Compacted(_) => {
                    self.counters.watches_expired += 1;
                    return true;
                }
            }
        }
        false
    }

    /// The watch cannot continue, since the next revision is compacted: lists again.
    pub(crate) fn watch_expired(&mut self) {
        self.relist(false);
    }

    /// Draws how long to wait for an answer.
    pub(crate) fn request_timeout(&mut self) -> Nanos {
        match self.rng.below(10) {
            0 => 10 * MILLI + self.rng.below(200 * MILLI),
            _ => 300 * MILLI + self.rng.below(4 * SECOND),
        }
    }

    /// Draws the pause before the next step.
    pub(crate) fn think_time(&mut self) -> Nanos {
        MILLI + self.rng.below(2 * self.plane.pause)
    }

    /// Draws how long reading a message takes: mostly no time.
    pub(crate) fn read_delay(&mut self) -> Nanos {
        if self.rng.chance(1, 100) { self.rng.below(3 * SECOND) } else { 0 }
    }

    /// Draws one of these members.
    pub(crate) fn pick(&mut self, members: &[usize]) -> usize {
        pick(&mut self.rng, members)
    }

    /// Chooses one of these members; it may be the same one.
    pub(crate) fn switch_member(&mut self, members: &[usize]) {
        self.caller.switch_member(&mut self.rng, members);
    }

    /// Whether to talk to another member, at random.
    pub(crate) fn wants_to_switch(&mut self) -> bool {
        self.rng.chance(1, 20)
    }
}

/// Whether this is the request for a page of a list.
fn is_page(op: &Op) -> bool {
    matches!(op, Op::Range(RangeRequest { range: KeyRange::Bounded { .. }, .. }))
}
