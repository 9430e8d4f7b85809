//! Runs the watch hub within a budget.

use std::collections::VecDeque;

use quorate_core::request::{KeyRange, KeyValue};
use quorate_core::store::{Event, RevisionEvents};
use quorate_core::watch::{Config, Create, Input, Output, Previous, Response, WatchHub};
use quorate_core::{Revision, StreamId, WatchId};

use super::*;

/// A hub with three streams on one connection. It keeps no ring, so watchers that are behind need a history read.
struct Member {
    budget: Budget,
    client: Client,
    hub: WatchHub,
    history: Vec<RevisionEvents>,
    reading: Option<Output>,
    streams: Vec<Stream>,
}

struct Stream {
    backlog: Backlog,
    unread: VecDeque<(Response, Option<Charge>)>,
    /// The revisions that each watcher has been sent.
    sent: BTreeMap<i64, Vec<i64>>,
}

struct NoPrevious;

impl Previous for NoPrevious {
    fn previous(&self, _: &Event) -> Option<KeyValue> {
        None
    }
}

impl Member {
    /// Creates a member whose lane for large replies has 70,000 bytes.
    fn new(stream_bytes_max: u64) -> Self {
        let budget = Budget::new(Limits { small_bytes: 1_000, free_bytes: 2_000, ..Limits::new(80_000) });
        let (backlogs, client) = (Backlogs::new(budget.clone()), Client::new(1));
        let progress_interval = Duration::from_secs(600);
        let config = Config { progress_interval, stream_bytes_max, ring_bytes_max: 0, history_bytes_max: 1, seed: 0 };
        let mut hub = WatchHub::new(config, Revision(1), Revision(-1));
        hub.limit_by(backlogs.clone());
        let open = |id| Stream {
            backlog: backlogs.open(StreamId(id), &client, 1),
            unread: VecDeque::new(),
            sent: BTreeMap::new(),
        };
        let streams = (0..3).map(open).collect();
        let mut member = Self { budget, client, hub, history: Vec::new(), reading: None, streams };
        (0..3).for_each(|id| member.step(Input::Open(StreamId(id))));
        member
    }

    fn step(&mut self, input: Input) {
        let mut outputs = Vec::new();
        self.hub.step(Instant(0), input, &NoPrevious, &mut outputs);
        self.hub.check_deep();
        for output in outputs {
            let Output::Send(id, response) = output else {
                self.reading = Some(output);
                continue;
            };
            let stream = &mut self.streams[usize::try_from(id.0).unwrap()];
            let charge = stream.backlog.take(&response);
            assert_eq!(charge.is_none(), response.events.is_empty());
            let revisions = response.events.iter().map(|it| it.event.kv.mod_revision.0);
            stream.sent.entry(response.watch.unwrap().0).or_default().extend(revisions);
            stream.unread.push_back((response, charge));
        }
    }

    /// Watches `key` from the first revision.
    fn watch(&mut self, stream: usize, id: i64, key: u8) {
        let create = Create {
            range: Some(KeyRange::Key(vec![key].into())),
            start: Some(Revision(2)),
            id: Some(WatchId(id)),
            progress_notify: false,
            no_put: false,
            no_delete: false,
            prev_kv: false,
            fragment: false,
        };
        self.step(Input::Create(StreamId(stream as u64), create));
    }

    fn put(&mut self, key: u8, bytes: usize) {
        let revision = Revision(self.history.last().map_or(2, |last| last.revision.0 + 1));
        let (key, value) = (vec![key].into(), vec![0; bytes].into());
        let kv = KeyValue { key, create_revision: revision, mod_revision: revision, version: 1, value, lease: None };
        let event = Event { kv, deleted: false, sub: 0, previous: None, previous_bytes: 0 };
        let events = RevisionEvents { revision, events: vec![event] };
        self.history.push(events.clone());
        self.step(Input::Published { revision, compacted: Revision(-1), events: vec![events] });
    }

    fn read(&mut self, stream: usize) {
        let bytes = self.streams[stream].unread.drain(..).map(|(response, _)| response.bytes()).sum();
        if bytes > 0 {
            self.step(Input::Taken(StreamId(stream as u64), bytes));
        }
    }

    fn retry(&mut self, stream: usize) {
        if self.streams[stream].backlog.take_retry(None) {
            self.step(Input::Taken(StreamId(stream as u64), 0));
        }
    }

    /// Answers the history read with one revision.
    fn answer(&mut self) {
        let Some(Output::ReadHistory { job, from, .. }) = self.reading.take() else { return self.step(Input::Wake) };
        let events = self.history.iter().filter(|events| events.revision == from).cloned().collect();
        self.step(Input::History { job, through: from, events });
    }

    /// Lets the client read `streams` for long enough to catch up.
    fn settle(&mut self, streams: &[usize]) {
        for _ in 0..1_000 {
            streams.iter().for_each(|stream| self.read(*stream));
            (0..3).for_each(|stream| self.retry(stream));
            self.answer();
        }
    }

    /// Lets a watcher wait for a share for 30,000 bytes of history. Returns when the share has been granted.
    fn grant_share(&mut self) {
        self.put(0, 30_000);
        self.put(2, 0);
        let held = self.budget.try_charge(&Client::new(2), LANE, 60_000);
        self.watch(0, 0, 0);
        self.answer();
        assert_eq!(self.budget.usage(LANE).waiting, 1);
        drop(held);
        self.retry(0);
    }
}

#[test]
fn a_waiting_stream_evicts_a_paused_stream_of_a_busy_connection_but_not_a_slow_reader() {
    let (budget, [busy, slow, waiting]) = (Budget::new(Limits::new(32 << 20)), [1, 2, 3].map(Client::new));
    let _held = [&busy, &slow].map(|client| exposed(&budget, &client.streams(), 10 << 20));
    let _ticket = budget.queue(&waiting.streams(), LANE, 20 << 20).unwrap();
    for second in 0..=30 {
        assert!(!busy.is_evicted());
        busy.sent(1 << 20);
        slow.sent(100 << 10);
        budget.tick(at(second));
    }
    assert!(busy.is_evicted() && !slow.is_evicted());
}

#[test]
fn a_watcher_is_not_stalled_while_the_server_encodes_its_events() {
    let mut member = Member::new(u64::MAX);
    member.watch(0, 0, 0);
    member.put(0, 30_000);
    let _ticket = member.budget.queue(&Client::new(2), LANE, 70_000).unwrap();
    let delay = member.client.delay();
    (0..=60).for_each(|second| member.budget.tick(at(second)));
    drop(delay);
    member.budget.tick(at(62));
    assert!(!member.client.is_evicted());
    member.budget.tick(at(63));
    assert!(member.client.is_evicted());
}

#[test]
fn a_paused_stream_delays_neither_the_calls_nor_the_other_streams_of_its_connection() {
    for bytes in [300, 5_000] {
        let mut member = Member::new(u64::MAX);
        (0..2).for_each(|stream| member.watch(stream, 0, 0));
        (0..40).for_each(|_| member.put(0, bytes));
        member.settle(&[1]);
        assert!(member.streams[0].sent[&0].len() < 40);
        assert_eq!(member.streams[1].sent[&0].len(), 40);
        let Member { budget, client, .. } = member;
        assert!(budget.has_free_bytes(&client));
        assert!(budget.try_charge(&client, Lane::Replies, 1_000).is_some());
        assert!(budget.try_charge(&client, LANE, 10_000).is_some());
    }
}

#[test]
fn a_connection_whose_paused_streams_starve_another_is_evicted() {
    let mut member = Member::new(u64::MAX);
    (0..3).for_each(|stream| member.watch(stream, 0, 0));
    member.put(0, 20_000);
    (0..30).for_each(|second| member.budget.tick(at(second)));
    assert!(member.streams[2].sent[&0].is_empty() && !member.client.is_evicted());
    member.budget.tick(at(30));
    assert!(member.client.is_evicted());
}

#[test]
fn a_watcher_that_waits_for_the_hub_is_not_stalled() {
    let mut member = Member::new(u64::MAX);
    member.grant_share();
    let _ticket = member.budget.queue(&Client::new(2), LANE, 70_000).unwrap();
    (0..9).for_each(|second| member.budget.tick(at(second)));
    assert!(!member.client.is_evicted());
}

#[test]
fn a_busy_watcher_cannot_take_the_share_of_a_watcher_that_is_behind() {
    let mut member = Member::new(u64::MAX);
    member.watch(0, 1, 1);
    member.grant_share();
    // Another call now blocks the lane, so the share could not be charged again.
    let ticket = member.budget.queue(&Client::new(2), LANE, 70_000).unwrap();
    member.put(1, 10);
    member.answer();
    assert_eq!(member.streams[0].sent[&0], [2]);
    drop(ticket);
    member.settle(&[0]);
    assert_eq!(member.streams[0].sent[&1], [4]);
}

#[test]
fn a_watcher_that_searches_a_long_history_does_not_stop_its_stream() {
    let mut member = Member::new(u64::MAX);
    member.watch(0, 0, 0);
    (0..100).for_each(|_| member.put(2, 0));
    member.watch(0, 1, 1);
    let held = member.budget.try_charge(&Client::new(2), LANE, 60_000);
    member.put(0, 30_000);
    (0..2).for_each(|_| member.answer());
    drop(held);
    member.retry(0);
    (0..5).for_each(|_| member.answer());
    assert_eq!(member.streams[0].sent[&0], [102]);
}

#[test]
fn the_share_of_a_canceled_watcher_is_released_although_its_client_does_not_read() {
    let mut member = Member::new(u64::MAX);
    member.grant_share();
    member.step(Input::Cancel(StreamId(0), WatchId(0)));
    assert_eq!(member.budget.usage(LANE), Usage::default());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn every_watcher_gets_its_events_and_no_charge_remains(
        stream_bytes_max in prop_oneof![Just(u64::MAX), 200..30_000_u64],
        actions in prop::collection::vec((0..9_u8, 0..3_usize, 0..3_u8, prop_oneof![0..900_usize, 0..80_000_usize]), 1..80),
    ) {
        let (mut member, mut watchers) = (Member::new(stream_bytes_max), Vec::new());
        for ((action, stream, key, bytes), id) in actions.into_iter().zip(0..) {
            match action {
                0 => {
                    member.watch(stream, id, key);
                    watchers.push((stream, id, key));
                }
                1 if key == 0 && !watchers.is_empty() => {
                    let (stream, id, _) = watchers.remove(bytes % watchers.len());
                    member.step(Input::Cancel(StreamId(stream as u64), WatchId(id)));
                }
                2 | 3 => member.put(key, bytes),
                4 => member.read(stream),
                5 | 6 => member.retry(stream),
                _ => member.answer(),
            }
        }
        member.settle(&[0, 1, 2]);
        for (stream, id, key) in watchers {
            let expected = member.history.iter().filter(|it| it.events[0].kv.key[..] == [key]).map(|it| it.revision.0);
            prop_assert_eq!(&member.streams[stream].sent[&id], &expected.collect::<Vec<_>>());
        }
        prop_assert!(member.budget.with(|state| state.tickets.is_empty() && state.pools.iter().all(Pool::is_empty)));
    }
}
