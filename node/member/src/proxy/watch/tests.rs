//! Scenarios with scripted members. The simulator runs the same state machine in front of real members.

use std::time::Duration;

use prost::Message as _;
use quorate_api::etcdserverpb::watch_request::RequestUnion;
use quorate_api::mvccpb;
use quorate_core::error::Error;

use super::*;

/// A proxy whose outputs are recorded.
struct Scenario {
    watches: Watches,
    now: Instant,
    upstreams: BTreeMap<UpstreamId, Connect>,
    /// What clients have got, in short.
    received: Vec<String>,
    unread: u64,
    /// Members accept the leader monitor's streams.
    has_leader: bool,
}

fn response(revision: i64) -> pb::WatchResponse {
    pb::WatchResponse { header: Some(pb::ResponseHeader { revision, ..Default::default() }), ..Default::default() }
}

fn created(revision: i64) -> pb::WatchResponse {
    pb::WatchResponse { created: true, ..response(revision) }
}

fn progress(revision: i64) -> pb::WatchResponse {
    pb::WatchResponse { watch_id: WHOLE_STREAM, ..response(revision) }
}

fn events(revisions: &[i64]) -> pb::WatchResponse {
    let kv = |mod_revision| Some(mvccpb::KeyValue { mod_revision, ..Default::default() });
    let events = revisions.iter().map(|&at| mvccpb::Event { kv: kv(at), ..Default::default() }).collect();
    pb::WatchResponse { events, ..response(*revisions.last().unwrap()) }
}

fn brief(reply: &WatchReply) -> String {
    let revision = |event: &bytes::Bytes| mvccpb::Event::decode(&event[..]).unwrap().kv.unwrap().mod_revision;
    match (reply.created, reply.canceled, reply.header.unwrap().revision) {
        (_, true, _) => format!("canceled {}", reply.compact_revision),
        (true, _, at) => format!("created {at}"),
        (.., at) if reply.events.is_empty() => format!("progress {at}"),
        _ => format!("{:?}", reply.events.iter().map(revision).collect::<Vec<_>>()),
    }
}

impl Scenario {
    /// Clients 1 and 2 have streams with the same token, and client 3 has another one. Client 1 requires a leader.
    fn new() -> Self {
        let config = Config {
            namespace: Namespace::default(),
            fragment_bytes: 1 << 20,
            unread_bytes_max: 2_000,
            holdings: Holdings::of_proxy(u64::MAX),
        };
        let (watches, upstreams) = (Watches::new(config, u64::MAX, Instant(0)), BTreeMap::new());
        let mut it = Self { watches, now: Instant(0), upstreams, received: Vec::new(), unread: 0, has_leader: true };
        for (n, token) in [(1, "a"), (2, "a"), (3, "b")] {
            it.step(Input::Open {
                client: ClientId(n),
                connection: budget::Client::new(n),
                token: Some(token.into()),
                requires_leader: n == 1,
            });
        }
        it
    }

    fn step(&mut self, input: Input) {
        let mut outputs = Vec::new();
        self.watches.step(self.now, input, &mut outputs);
        self.watches.check_deep();
        for output in outputs {
            match output {
                Output::Reply(client, reply) => {
                    self.unread += cost(&reply);
                    self.received.push(format!("{}/{} {}", client.0, reply.watch_id, brief(&reply)));
                }
                Output::End(client, status) => self.received.push(format!("{} ends: {status}", client.0)),
                Output::Connect(id, connect) if connect.token.is_none() => self.step(match self.has_leader {
                    true => Input::Accepted(id),
                    false => Input::Ended(id, Error::NoLeader.into()),
                }),
                Output::Connect(id, connect) => drop(self.upstreams.insert(id, connect)),
                Output::Disconnect(id) => drop(self.upstreams.remove(&id)),
                Output::ReadRequest(_) | Output::RequestProgress(_) | Output::Refused(_) => {}
            }
        }
    }

    fn wait(&mut self, millis: u64) {
        let until = self.now + Duration::from_millis(millis);
        while self.watches.deadline() <= until {
            self.now = self.watches.deadline();
            self.step(Input::Wake);
        }
        self.now = until;
    }

    fn request(&mut self, client: u64, request: RequestUnion) {
        let request = pb::WatchRequest { request_union: Some(request) };
        self.step(Input::Request { client: ClientId(client), request, newest: 0 });
    }

    /// The newest upstream that is open.
    fn last(&self) -> (UpstreamId, Connect) {
        self.upstreams.last_key_value().map(|(id, connect)| (*id, connect.clone())).unwrap()
    }

    fn send(&mut self, upstream: UpstreamId, response: pb::WatchResponse) {
        self.step(Input::Response(upstream, response));
    }

    fn end(&mut self, upstream: UpstreamId, error: Error) {
        self.upstreams.remove(&upstream);
        self.step(Input::Ended(upstream, error.into()));
    }

    fn ask_to_create(&mut self, client: u64, key: &'static str, start_revision: i64) {
        let create = pb::WatchCreateRequest { key: key.into(), start_revision, ..Default::default() };
        self.request(client, RequestUnion::CreateRequest(create));
    }

    /// Creates a watcher while the store is at `revision`. Returns the newest feed.
    fn create(&mut self, client: u64, key: &'static str, start_revision: i64, revision: i64) -> UpstreamId {
        self.ask_to_create(client, key, start_revision);
        let (probe, _) = self.last();
        self.send(probe, created(revision));
        let (feed, _) = self.last();
        if feed > probe {
            self.send(feed, created(revision));
        }
        self.received.clear();
        feed
    }

    #[track_caller]
    fn expect(&mut self, received: &[&str]) {
        assert_eq!(std::mem::take(&mut self.received), received);
    }
}

#[test]
fn a_watcher_does_not_join_a_feed_that_waits_for_a_future_revision() {
    let mut it = Scenario::new();
    let future = it.create(1, "k", 1_000, 5);
    let present = it.create(2, "k", 0, 5);
    assert_ne!(future, present);
    it.send(present, events(&[6]));
    it.expect(&["2/0 [6]"]);
}

#[test]
fn progress_waits_for_a_new_watcher_and_holds_back_later_events() {
    let mut it = Scenario::new();
    let a = it.create(1, "a", 0, 5);
    it.request(1, RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
    let b = it.create(1, "b", 2, 5);
    it.send(a, progress(7));
    it.send(b, events(&[2, 3]));
    it.send(b, progress(5));
    it.send(a, events(&[8]));
    it.expect(&["1/1 [2, 3]"]);
    it.send(b, events(&[6, 9]));
    it.expect(&["1/1 [6]", "1/-1 progress 7", "1/0 [8]", "1/1 [9]"]);
}

#[test]
fn held_events_are_sent_if_another_feed_stalls() {
    let mut it = Scenario::new();
    let (a, b) = (it.create(1, "a", 0, 5), it.create(1, "b", 0, 5));
    it.request(1, RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
    it.send(a, progress(7));
    it.send(b, progress(5));
    it.send(a, events(&[8]));
    it.expect(&[]);
    it.wait(250);
    it.expect(&["1/0 [8]"]);
}

#[test]
fn a_feed_resumes_after_its_last_progress_and_cancels_only_watchers_that_have_lost_events() {
    let mut it = Scenario::new();
    let feed = it.create(1, "k", 0, 5);
    it.create(2, "k", 60, 5);
    it.send(feed, progress(50));
    it.end(feed, Error::Stopped);
    it.wait(10);
    assert_eq!(it.last().1.create.start_revision, 50);
    it.send(it.last().0, pb::WatchResponse { canceled: true, compact_revision: 51, ..response(0) });
    it.expect(&[]);
    assert_eq!(it.last().1.create.start_revision, 51);
    it.send(it.last().0, pb::WatchResponse { canceled: true, compact_revision: 55, ..response(0) });
    it.send(it.last().0, events(&[59, 60]));
    it.expect(&["1/0 canceled 55", "2/0 [60]"]);
}

#[test]
fn feeds_and_probes_leave_a_member_that_hangs() {
    let mut it = Scenario::new();
    it.create(1, "k", 0, 5);
    let first = it.last().1;
    it.wait(5_000);
    assert_eq!((it.upstreams.len(), it.last().1), (1, Connect { turn: first.turn + 1, ..first }));
    it.ask_to_create(2, "x", 0);
    let first = it.last().1;
    it.wait(2_000);
    assert_eq!((it.upstreams.len(), it.last().1), (2, Connect { turn: first.turn + 1, ..first }));
    it.expect(&[]);
}

#[test]
fn a_feed_prefers_members_with_a_leader_but_does_not_need_one() {
    let mut it = Scenario::new();
    it.create(2, "k", 0, 5);
    for _ in 0..4 {
        assert!(it.last().1.requires_leader);
        it.end(it.last().0, Error::NoLeader);
        it.wait(100);
    }
    let (stopgap, connect) = it.last();
    assert!(!connect.requires_leader);
    it.send(stopgap, created(5));
    for _ in 0..5 {
        it.wait(1_000);
        it.send(stopgap, progress(5));
    }
    assert!(it.last().1.requires_leader);
}

#[test]
fn a_refused_token_ends_only_the_streams_that_have_it() {
    let mut it = Scenario::new();
    let allowed = it.create(1, "k", 0, 5);
    let feed = it.create(3, "k", 0, 5);
    it.end(feed, Error::Stopped);
    it.send(allowed, events(&[6]));
    for _ in 0..3 {
        it.wait(100);
        it.send(it.last().0, pb::WatchResponse { canceled: true, cancel_reason: "expired".into(), ..created(5) });
    }
    it.send(allowed, events(&[7]));
    it.expect(&["1/0 [6]", "3 ends: expired", "1/0 [7]"]);
}

#[test]
fn streams_that_require_a_leader_survive_an_election_but_not_a_lost_quorum() {
    let mut it = Scenario::new();
    it.has_leader = false;
    it.wait(2_500);
    it.has_leader = true;
    it.wait(1_000);
    it.expect(&[]);
    it.has_leader = false;
    it.wait(8_000);
    it.expect(&["1 ends: etcdserver: no leader"]);
}

#[test]
fn a_slow_client_is_paused_without_holding_up_the_others_and_then_catches_up() {
    let mut it = Scenario::new();
    let feed = it.create(1, "k", 0, 5);
    let mut revision = 5;
    while it.unread < 2_000 {
        revision += 1;
        it.send(feed, events(&[revision]));
    }
    let unread = it.unread;
    it.create(2, "k", 0, revision);
    it.send(feed, events(&[revision + 1]));
    it.expect(&[&format!("2/0 [{}]", revision + 1)]);
    it.step(Input::Taken(ClientId(1), unread));
    it.send(it.last().0, events(&[revision, revision + 1]));
    it.expect(&[&format!("1/0 [{}]", revision + 1)]);
    assert_eq!((it.upstreams.len(), it.watches.savings().watchers), (1, 1));
}

#[test]
fn the_watchers_of_a_slow_client_resume_only_as_fast_as_it_reads() {
    let mut it = Scenario::new();
    let feeds = ["a", "b", "c", "d", "e", "f", "g"].map(|key| it.create(1, key, 0, 5));
    let fill = |it: &mut Scenario, feed| (6..60).for_each(|revision| it.send(feed, events(&[revision])));
    let read = |it: &mut Scenario| it.step(Input::Taken(ClientId(1), it.watches.unread));
    feeds.into_iter().for_each(|feed| fill(&mut it, feed));
    read(&mut it);
    let open = |it: &Scenario| String::from_iter(it.upstreams.values().map(|it| char::from(it.create.key[0])));
    assert_eq!(open(&it), "a");
    let (feed, _) = it.last();
    fill(&mut it, feed);
    read(&mut it);
    assert_eq!(open(&it), "");
    it.wait(100);
    assert_eq!(open(&it), "b", "the member has not answered");
    it.send(it.last().0, created(5));
    it.wait(20);
    assert_eq!(open(&it), "bcd");
    it.wait(500);
    assert_eq!(open(&it), "bcdefga");
}

#[test]
fn clients_are_paused_early_while_memory_is_short() {
    let mut it = Scenario::new();
    it.watches.unread_max = 500;
    let feed = it.create(1, "k", 0, 5);
    (6..50).for_each(|revision| it.send(feed, events(&[revision])));
    let unread = it.unread;
    assert!((500..700).contains(&unread), "{unread} bytes are unread");
    it.step(Input::Taken(ClientId(1), unread));
    assert_eq!(it.watches.unread, 0);
    it.received.clear();
    let (feed, Connect { create, .. }) = it.last();
    it.send(feed, created(50));
    it.send(feed, events(&[create.start_revision, create.start_revision + 1]));
    it.expect(&[&format!("1/0 [{}]", create.start_revision + 1)]);
}

#[test]
fn a_watcher_from_now_on_starts_at_the_newest_revision_unless_the_cluster_was_restored() {
    let mut it = Scenario::new();
    it.create(1, "k", 0, 100);
    it.ask_to_create(2, "k", 0);
    it.send(it.last().0, created(99));
    it.send(it.last().0, created(100));
    it.expect(&["2/0 created 100"]);
    it.ask_to_create(2, "k", 0);
    for _ in 0..3 {
        it.send(it.last().0, created(5));
    }
    it.expect(&[]);
    while it.received.is_empty() {
        it.wait(700);
        it.send(it.last().0, created(5));
    }
    it.send(it.last().0, events(&[6]));
    it.expect(&["2/1 created 5", "2/1 [6]"]);
}

#[test]
fn a_watcher_whose_filter_drops_all_events_still_gets_progress_notifications() {
    let mut it = Scenario::new();
    let feed = it.create(1, "k", 0, 5);
    let filters = vec![pb::watch_create_request::FilterType::Noput as i32];
    let create = pb::WatchCreateRequest { key: "k".into(), filters, progress_notify: true, ..Default::default() };
    it.request(2, RequestUnion::CreateRequest(create));
    it.send(it.last().0, created(5));
    it.step(Input::Close(ClientId(1)));
    for revision in 6..12 {
        it.wait(1_000);
        it.send(feed, events(&[revision]));
    }
    it.expect(&["2/0 created 5", "2/0 progress 10"]);
}

#[test]
fn a_probe_or_feed_is_retried_if_the_member_could_not_check_the_permissions() {
    let cancel_reason = Status::new(Code::Unavailable, "no leader").to_go_string();
    let undecided = pb::WatchResponse { canceled: true, cancel_reason, ..created(5) };
    let mut it = Scenario::new();
    it.ask_to_create(2, "a", 0);
    let probe = it.last().0;
    it.send(probe, undecided.clone());
    it.wait(1000);
    it.expect(&[]);
    assert!(it.last().0 > probe);

    let mut it = Scenario::new();
    let feed = it.create(2, "a", 0, 5);
    it.send(feed, undecided);
    it.wait(1000);
    it.expect(&[]);
    assert!(it.last().0 > feed);
}

#[test]
fn a_client_is_ended_after_its_feed_was_refused_three_times() {
    let mut it = Scenario::new();
    it.create(2, "a", 0, 5);
    for _ in 0..3 {
        it.expect(&[]);
        it.end(it.last().0, Error::PermissionDenied);
        it.wait(1000);
    }
    it.expect(&["2 ends: etcdserver: permission denied"]);
}

#[test]
fn unknown_watchers_and_upstreams_are_ignored() {
    let mut it = Scenario::new();
    let feed = it.create(2, "a", 0, 5);
    it.request(2, RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 99 }));
    it.end(UpstreamId(999), Error::NoLeader);
    it.send(feed, events(&[6]));
    it.expect(&["2/0 [6]"]);
}

#[test]
fn the_creations_of_a_client_overlap_and_take_effect_in_order() {
    let mut it = Scenario::new();
    let [a, b, c] = ["a", "b", "c"].map(|key| {
        it.ask_to_create(2, key, 0);
        it.last().0
    });
    it.request(2, RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 1 }));
    it.send(c, created(7));
    it.send(b, pb::WatchResponse { canceled: true, cancel_reason: "denied".into(), ..created(5) });
    it.expect(&[]);
    it.send(a, created(6));
    it.expect(&["2/0 created 6", "2/-1 canceled 0", "2/1 created 7", "2/1 canceled 0"]);
    it.ask_to_create(2, "d", 0);
    it.ask_to_create(2, "e", 0);
    it.step(Input::Close(ClientId(2)));
    it.wait(10_000);
    assert_eq!(it.upstreams.len(), 0);
}

#[test]
fn idle_feeds_share_their_wake_ups() {
    let mut it = Scenario::new();
    for key in ["a", "b", "c"] {
        it.wait(100);
        it.create(2, key, 0, 5);
    }
    it.wait(700);
    assert_eq!(it.watches.deadline(), Instant(0) + Duration::from_secs(2));
}

#[test]
fn the_pause_of_a_restore_ends_every_stream() {
    let mut it = Scenario::new();
    let feed = it.create(1, "k", 0, 5);
    it.end(feed, Error::PausedForRestore);
    let status = Status::from(Error::PausedForRestore);
    assert_eq!(it.received, [1, 2, 3].map(|client| format!("{client} ends: {status}")));
    it.wait(10_000);
    assert!(it.upstreams.is_empty());
}
