//! Clients that leak connections, streams, watchers or leases, beside clients that do not.

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::watch_request::RequestUnion;
use quorate_core::command::Command;
use quorate_core::rng::Rng;
use quorate_core::watch::{Input, Response};
use quorate_core::{Instant, LeaseId, StreamId, Term, WatchId};
use quorate_member::budget::Client;
use quorate_member::memory::{Hold, Holdings, Kind, LeaseOwners, Limits};
use quorate_member::service::watch::{Encoder, Stream};
use quorate_member::status::SHORT_OF_MEMORY;
use quorate_member::status::Status;

use crate::components::in_memory::fixtures::{MILLI, SECOND};
use crate::components::standalone::Standalone;
use crate::components::{Outcome, succeeds};
use crate::plan::draw::one_of;

const MEMORY: u64 = 16 << 20;
const KEY_BYTES: usize = 5 << 10;
const LEAKER: &str = "ip:leaker";

/// A process whose true costs differ from the member's estimates.
struct Process {
    holdings: Holdings,
    now: Instant,
    /// The memory that does not belong to clients.
    own_bytes: u64,
    /// The true memory of a connection, a stream and a watcher.
    costs: [u64; 3],
    open: Vec<(Client, Kind, Hold)>,
    connections: u64,
}

impl Process {
    /// Returns the memory in use, with this many bytes for each socket.
    fn used(&self, socket_bytes: u64) -> u64 {
        let cost = |kind: Kind| self.costs[kind as usize] + if kind == Kind::Connection { socket_bytes } else { 0 };
        self.own_bytes + self.open.iter().map(|(_, kind, _)| cost(*kind)).sum::<u64>()
    }

    fn tick(&mut self) -> Outcome {
        self.open.retain(|(client, ..)| !client.is_evicted());
        require!(self.used(4 << 10) < MEMORY, "the member is out of memory");
        self.now = self.now + 10 * MILLI;
        self.holdings.measured(self.now, self.used(0));
        Ok(())
    }

    fn connect(&mut self, address: &str) -> Result<Client, Status> {
        self.connections += 1;
        let client = Client::new(self.connections);
        self.open.push((client.clone(), Kind::Connection, self.holdings.connect(&client, address)?));
        Ok(client)
    }

    fn take(&mut self, client: &Client, kind: Kind) -> Result<(), Status> {
        let hold = match kind {
            Kind::Stream => self.holdings.open_stream(client)?,
            Kind::Watcher => self.holdings.add_watcher(client, KEY_BYTES)?,
            Kind::Connection | Kind::Lease => return self.connect(LEAKER).map(drop),
        };
        self.open.push((client.clone(), kind, hold));
        Ok(())
    }

    /// Connects a program with one watcher.
    fn visit(&mut self, address: &str) -> Outcome<Client> {
        let client = succeeds("a modest connection", self.connect(address))?;
        for kind in [Kind::Stream, Kind::Watcher] {
            succeeds("a modest watch", self.take(&client, kind))?;
        }
        self.tick().map(|()| client)
    }
}

/// One client leaks until it is refused. Then other clients arrive, and the member's own memory grows.
pub(super) fn holdings(rng: &mut Rng) -> Outcome {
    let costs = [30, 15, 12].map(|kib| (kib + rng.below(kib)) << 10);
    // The member may have started with another amount of memory.
    let holdings = Holdings::new(one_of(rng, &[MEMORY / 4, MEMORY, 4 * MEMORY]));
    holdings.resize(MEMORY);
    let own_bytes = rng.below(MEMORY / 3);
    let mut process = Process { holdings, now: Instant(0), own_bytes, costs, open: Vec::new(), connections: 0 };
    let kind = one_of(rng, &[Kind::Connection, Kind::Stream, Kind::Watcher]);
    let mut bystanders = vec![process.visit("ip:other")?, process.visit(LEAKER)?];
    let leaker = process.visit(LEAKER)?;
    let mut refusal = None;
    for _ in 0..1_000 {
        refusal = (0..6).find_map(|_| process.take(&leaker, kind).err());
        process.tick()?;
        if refusal.is_some() {
            break;
        }
    }
    require!(refusal.is_some_and(|it| it.message.contains(LEAKER)), "the leak of {kind:?} gets no clear error");
    require!(process.used(4 << 10) > MEMORY / 100 * 89, "the leak is refused with a tenth of the memory free");
    require!(!leaker.is_evicted(), "the leaking client is disconnected before it is refused");
    same!("the largest holder", process.holdings.largest(1)[0].0.to_string(), LEAKER);

    process.now = process.now + SECOND;
    process.tick()?;
    process.visit(LEAKER)?;
    for number in 0..rng.below(12) {
        bystanders.push(process.visit(&format!("ip:{number}"))?);
    }
    for _ in 0..25 {
        process.own_bytes += MEMORY / 100;
        process.tick()?;
    }
    require!(!bystanders.iter().any(Client::is_evicted), "a modest client is disconnected for a leak of {kind:?}");
    process.open.clear();
    same!("the memory without clients", (process.holdings.usage().0, process.holdings.largest(9).len()), (0, 0));
    Ok(())
}

/// One client is granted leases on one connection, or on a new one each time.
pub(super) fn leases(mut member: Standalone, rng: &mut Rng) -> Outcome {
    let (limits, reconnects) =
        (Limits { memory_bytes: MEMORY, index_bytes: 50_000 + rng.below(50_000) }, rng.chance(1, 2));
    let (mut owners, mut granted) = (LeaseOwners::default(), 0);
    let connection = |number: i64| Client::new(if reconnects { number.unsigned_abs() } else { 0 });
    while owners.admit(LEAKER, &connection(granted), &member.store.view(), limits).is_ok() {
        granted += 1;
        succeeds("a grant", member.call(pb::LeaseGrantRequest { id: granted, ttl: 60 }))?;
        owners.granted(LeaseId(granted), LEAKER, &connection(granted));
        require!(member.store.view().index_bytes() < limits.index_bytes, "leases fill the index");
    }
    let (view, other) = (member.store.view(), Client::new(u64::MAX));
    require!(view.index_bytes() > limits.index_bytes / 5 * 4, "a grant is refused early");
    succeeds("another client's grant", owners.admit("ip:other", &other, &view, limits))?;
    same!("whether another connection is refused", owners.admit(LEAKER, &other, &view, limits).is_err(), reconnects);
    for id in 11..=granted {
        succeeds("a revoke", member.apply(Default::default(), Command::LeaseRevoke(LeaseId(id))))?;
    }
    owners.sweep(&member.store.view());
    same!("the remaining leases", owners.clients()[LEAKER], 10);
    succeeds("a grant after the leak", owners.admit(LEAKER, &connection(0), &member.store.view(), limits))
}

/// Creates watchers with long keys on one stream until one is refused, and cancels them.
pub(super) fn watchers(rng: &mut Rng) -> Outcome {
    let (holdings, client, mut stream) = (Holdings::new(MEMORY), Client::new(1), Stream::new(StreamId(1)));
    let connection = succeeds("connecting", holdings.connect(&client, "ip:other"))?;
    holdings.identify(&client, LEAKER);
    same!("the name of the holder", holdings.largest(1)[0].0.to_string(), LEAKER);
    for tasks in [1_000, 0] {
        connection.report_tasks(tasks);
        same!("whether {tasks} unary calls hold much memory", holdings.are_large(), tasks > 0);
    }
    let mut encoder = Encoder::new(Standalone::new().settings.responder, u64::MAX);
    let mut respond = |stream: &mut Stream, id, created, canceled| {
        let (revision, compact_revision, cancel_reason, events, fragment) = Default::default();
        let response = Response {
            watch: Some(WatchId(id)),
            created,
            canceled,
            revision,
            compact_revision,
            cancel_reason,
            events,
            fragment,
        };
        stream.fill(&mut encoder, Term(1), std::iter::once(response));
        stream.next_reply().expect("each response has a reply").0.cancel_reason
    };
    let create = pb::WatchCreateRequest { key: vec![1; one_of(rng, &[1 << 19, 1 << 20])].into(), ..Default::default() };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let held = || holdings.largest(1)[0].1[Kind::Watcher as usize];
    for id in 0..32 {
        let input = stream.admit(request.clone(), |bytes| Ok(Box::new(holdings.add_watcher(&client, bytes)?)));
        let is_refused = matches!(input, Some(Input::Create(_, create)) if create.range.is_none());
        same!(
            "whether the reply is a refusal",
            respond(&mut stream, id, true, is_refused).contains(SHORT_OF_MEMORY),
            is_refused
        );
        if is_refused {
            require!(connection.revocation().is_none(), "a refusal closes the connection");
            same!("the open watchers", held(), id.unsigned_abs());
            (0..id).for_each(|id| drop(respond(&mut stream, id, false, true)));
            same!("the watchers after their cancellation", held(), 0);
            return Ok(());
        }
    }
    Err("the keys of the watchers exceed the memory".into())
}
