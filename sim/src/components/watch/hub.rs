//! The watch hub with small limits, clients that read slowly, and a memory budget that refuses responses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quorate_core::command::Command;
use quorate_core::request::{KeyRange, KeyValue};
use quorate_core::rng::Rng;
use quorate_core::store::Event;
use quorate_core::watch::{
    Config, Create, FOLLOW_UP_INTERVAL, FOLLOW_UP_TIME, FOLLOW_UP_WATCHERS_MAX, Input, Output, Previous, Response,
    Room, WatchHub,
};
use quorate_core::{Instant, Revision, StreamId, WatchId};

use crate::components::standalone::{Standalone, put};
use crate::components::{Outcome, succeeds};
use crate::plan::draw::one_of;

const STREAM: StreamId = StreamId(1);
const INTERVAL: Duration = Duration::from_secs(1);
/// The memory of a response without events, and the size of each key with its value.
const UNIT: u64 = 128;
/// The memory of an event.
const EVENT: u64 = 2 * UNIT;
/// The memory of the previous pair of an event.
const PREVIOUS: u64 = 64 + UNIT;

/// The hub's limits, in bytes.
#[derive(Clone, Copy)]
struct Limits {
    /// The responses that the stream's client has not read.
    unread: u64,
    /// The recent events in memory.
    ring: u64,
    /// The events of one pass of a watcher that is catching up.
    pass: u64,
}

/// The stream never fills up, and each past revision needs a history read.
const WITHOUT_RING: Limits = Limits { unread: 1 << 20, ring: 0, pass: 0 };

#[derive(Debug, Default)]
struct Budget {
    refuses: bool,
    /// A response was refused, and the hub has neither obtained its memory nor withdrawn it.
    is_asked: bool,
    reserved: u64,
}

#[derive(Debug, Default)]
struct SharedBudget(Mutex<Budget>);

impl SharedBudget {
    fn get(&self) -> MutexGuard<'_, Budget> {
        self.0.lock().expect("no holder panics")
    }
}

impl Room for SharedBudget {
    fn reserve(&self, _: StreamId, bytes: u64) -> bool {
        let mut budget = self.get();
        budget.is_asked = budget.refuses;
        budget.reserved += if budget.refuses { 0 } else { bytes };
        !budget.refuses
    }

    fn cancel(&self, _: StreamId) {
        self.get().is_asked = false;
    }
}

impl Previous for Standalone {
    fn previous(&self, event: &Event) -> Option<KeyValue> {
        self.store.view().previous(&self.rows, event)
    }
}

struct Watcher {
    create: Create,
    next: i64,
    last_response: Instant,
    /// The time until which the watcher may get follow-ups.
    awaits_until: Instant,
}

/// A hub, and the client of its only stream.
struct Client<'a> {
    member: &'a mut Standalone,
    hub: WatchHub,
    budget: Arc<SharedBudget>,
    now: Instant,
    /// The key that each revision has changed.
    keys: BTreeMap<i64, &'static str>,
    watchers: BTreeMap<WatchId, Watcher>,
    /// The watchers that a compaction has canceled.
    ended: BTreeSet<WatchId>,
    /// The history read in progress.
    read: Option<Output>,
    /// The number of answered progress requests.
    answers: u64,
    unread: u64,
    unread_max: u64,
    is_full: bool,
}

pub(super) fn exercise(mut member: Standalone, rng: &mut Rng) -> Outcome {
    check_compaction(&mut member, rng)?;
    check_postponement(&mut member, rng)?;
    check_starvation(&mut member, rng)?;
    check_follow_ups(&mut member, rng)?;
    let limits = Limits { unread: UNIT * (4 + rng.below(30)), ring: EVENT * rng.below(8), pass: EVENT * rng.below(3) };
    let mut client = Client::new(&mut member, limits)?;
    let first = client.revision() + 1;
    for _ in 0..150 {
        let (key, id) = (one_of(rng, &["a", "a", "b", "c"]), WatchId(rng.below(8).cast_signed()));
        let near = first.max(client.revision() + 3 - rng.below(12).cast_signed());
        match rng.below(16) {
            0..3 => client.write(key, 1 + rng.below(3), rng.chance(1, 5))?,
            3..6 if !client.watchers.contains_key(&id) => {
                let (prev_kv, progress_notify) = (rng.chance(1, 3), rng.chance(1, 2));
                let id = rng.chance(7, 8).then_some(id);
                client.step(Input::Create(STREAM, Create { id, prev_kv, progress_notify, ..watch(key, near) }))?;
            }
            3..6 => client.step(Input::Cancel(STREAM, id))?,
            6..8 => client.budget.get().refuses = rng.chance(2, 3),
            8..11 => client.take(one_of(rng, &[0, client.unread_max / 2, client.unread_max / 2 + 1]))?,
            11 => client.step(Input::Progress(STREAM))?,
            12 if near <= client.revision() && near > client.member.model.compacted().0 => {
                client.member.prepare(Command::Compact { revision: Revision(near) })?;
                client.write(key, 0, rng.chance(1, 2))?;
            }
            13 => client.check_idle()?,
            14 => {
                client.now = client.now + INTERVAL / 4;
                client.step(Input::Wake)?;
            }
            _ => client.advance()?,
        }
    }
    for (start, end, is_valid) in [(-1, "c", false), (0, "a", false), (0, "b", false), (0, "c", true)] {
        let (range, mut outputs) = (Some(KeyRange::Bounded { start: "b".into(), end: end.into() }), Vec::new());
        let create = Input::Create(STREAM, Create { range, ..watch("", start) });
        client.hub.step(client.now, create, client.member, &mut outputs);
        let is_created = matches!(outputs.first(), Some(Output::Send(_, it)) if it.created && !it.canceled);
        same!("whether a watcher of b..{end} from {start} is created", is_created, is_valid);
    }
    client.budget.get().reserved = 0;
    client.step(Input::Close(STREAM))?;
    // These inputs were queued when the stream ended.
    client.step(Input::Taken(STREAM, 1))?;
    client.step(Input::Create(STREAM, watch("a", first)))?;
    same!("a hub without streams", (client.hub.counts(), client.hub.deadline()), (Default::default(), Instant::FAR));
    Ok(())
}

/// A compaction overtakes a history read. It cancels only the watchers that need a compacted revision, and does so at once.
fn check_compaction(member: &mut Standalone, rng: &mut Rng) -> Outcome {
    let mut client = Client::new(member, WITHOUT_RING)?;
    let first = client.revision() + 1;
    client.write("a", 6, false)?;
    [0, 2, 3].iter().try_for_each(|offset| client.step(Input::Create(STREAM, watch("a", first + offset))))?;
    client.advance()?;
    client.member.prepare(Command::Compact { revision: Revision(first + 3) })?;
    match rng.below(3) {
        0 => client.advance()?,
        way => client.write("a", 0, way == 1)?,
    }
    same!("the watchers after a compaction", Vec::from_iter(client.watchers.keys()), vec![&WatchId(2)]);
    (0..2).try_for_each(|_| client.step(Input::Cancel(STREAM, WatchId(0))))?;
    same!("the watchers whose cancel request is unanswered", Vec::from_iter(&client.ended), vec![&WatchId(1)]);
    client.check_idle()
}

/// An event postpones a watcher's progress notification until a whole interval has passed.
fn check_postponement(member: &mut Standalone, rng: &mut Rng) -> Outcome {
    let mut client = Client::new(member, WITHOUT_RING)?;
    client.step(Input::Create(STREAM, Create { progress_notify: true, ..watch("a", client.revision() + 1) }))?;
    client.now = client.now + INTERVAL / 2;
    client.write("a", 1, false)?;
    let early = rng.below(2);
    client.now = client.now + (INTERVAL - Duration::from_nanos(early));
    client.step(Input::Wake)?;
    same!("whether a watcher is notified", client.watchers[&WatchId(0)].last_response == client.now, early == 0);
    // That also holds for an event that arrives when the watcher's timer is due.
    client.now = client.now + 2 * INTERVAL;
    client.write("a", 1, false)
}

/// After a progress request, a cache hears of each new revision soon, but not too often, and only for a while.
fn check_follow_ups(member: &mut Standalone, rng: &mut Rng) -> Outcome {
    let mut client = Client::new(member, WITHOUT_RING)?;
    let count = one_of(rng, &[2, FOLLOW_UP_WATCHERS_MAX, FOLLOW_UP_WATCHERS_MAX + 1]);
    for number in 0..count {
        client.step(Input::Create(STREAM, Create { progress_notify: number == 0, ..watch("a", 0) }))?;
    }
    client.step(Input::Progress(STREAM))?;
    let is_cache = count <= FOLLOW_UP_WATCHERS_MAX;
    let (nano, end) = (Duration::from_nanos(1), client.now + FOLLOW_UP_TIME);
    let second = client.now + nano + FOLLOW_UP_INTERVAL;
    for (now, key, is_notified) in [
        (client.now + nano, Some("b"), true),
        (client.now + FOLLOW_UP_INTERVAL, Some("b"), false),
        (second, None, true),
        (second + FOLLOW_UP_INTERVAL, None, false),
        (end, Some("b"), false),
    ] {
        client.take(0)?;
        if key.is_none() && is_cache {
            same!("whether the hub wakes up for a follow-up", client.hub.deadline() == now, is_notified);
        }
        client.now = now;
        match key {
            Some(key) => client.write(key, 1, false)?,
            None => client.step(Input::Wake)?,
        }
        let has_response = client.watchers[&WatchId(0)].last_response == now;
        same!("whether there is a follow-up at {now:?}", has_response, is_notified && is_cache);
    }
    Ok(())
}

/// A watcher that is behind advances, although a busy watcher fills the stream whenever the client has read it.
fn check_starvation(member: &mut Standalone, rng: &mut Rng) -> Outcome {
    let mut client = Client::new(member, Limits { unread: UNIT, ring: 1 << 20, pass: 0 })?;
    let first = client.revision() + 1;
    client.write("a", 2, rng.chance(1, 2))?;
    client.step(Input::Create(STREAM, watch("b", first + 2)))?;
    client.step(Input::Create(STREAM, watch("a", first)))?;
    for _ in 0..6 {
        client.write("b", 1, false)?;
        client.take(0)?;
        client.advance()?;
    }
    same!(
        "the revisions that a busy watcher holds up",
        client.pending(&client.watchers[&WatchId(1)]),
        Vec::<i64>::new()
    );
    Ok(())
}

fn watch(key: &'static str, start: i64) -> Create {
    let (range, start) = (Some(KeyRange::Key(key.into())), Some(Revision(start)));
    let (id, progress_notify, no_put, no_delete, prev_kv, fragment) = Default::default();
    Create { range, start, id, progress_notify, no_put, no_delete, prev_kv, fragment }
}

impl<'a> Client<'a> {
    fn new(member: &'a mut Standalone, limits: Limits) -> Outcome<Self> {
        let Limits { unread: unread_max, ring: ring_bytes_max, pass: history_bytes_max } = limits;
        let (progress_interval, stream_bytes_max) = (INTERVAL, unread_max);
        let config =
            Config { progress_interval, stream_bytes_max, ring_bytes_max, history_bytes_max, seed: unread_max };
        let hub = WatchHub::new(config, member.model.revision(), member.model.compacted());
        let (budget, now, keys, watchers, ended, read, answers, unread, is_full) = Default::default();
        let mut client =
            Self { member, hub, budget, now, keys, watchers, ended, read, answers, unread, unread_max, is_full };
        client.hub.limit_by(client.budget.clone());
        client.step(Input::Open(STREAM)).map(|()| client)
    }

    fn revision(&self) -> i64 {
        self.member.model.revision().0
    }

    /// Puts `key` this many times. The hub gets one batch, or a snapshot that skips the events.
    fn write(&mut self, key: &'static str, times: u64, is_snapshot: bool) -> Outcome {
        let from = Revision(self.revision() + 1);
        for _ in 0..times {
            self.member.prepare(Command::Put(put(key, [0; UNIT as usize - 1])))?;
            self.keys.insert(self.revision(), key);
        }
        let view = self.member.store.view();
        let (revision, compacted) = (view.revision(), view.compacted());
        if is_snapshot {
            return self.step(Input::Restored { revision, compacted });
        }
        let (events, _) = succeeds("reading events", view.history(&self.member.rows, from, revision, u64::MAX, false))?;
        self.step(Input::Published { revision, compacted, events })
    }

    /// Reads responses until at most `left` bytes are unread.
    fn take(&mut self, left: u64) -> Outcome {
        let bytes = self.unread.saturating_sub(left);
        self.unread -= bytes;
        self.is_full &= self.unread > self.unread_max / 2;
        self.step(Input::Taken(STREAM, bytes))
    }

    /// Completes the history read, or wakes the hub if there is none.
    fn advance(&mut self) -> Outcome {
        let Some(Output::ReadHistory { job, from, through, bytes_max, previous }) = self.read.take() else {
            return self.step(Input::Wake);
        };
        let (view, keys) = (self.member.store.view(), self.hub.history_keys());
        match view.history_within(&self.member.rows, (from, through), (bytes_max, u64::MAX), previous, &|key| {
            keys.contains(key)
        }) {
            Ok((events, through)) => self.step(Input::History { job, through, events }),
            Err(_) => self.step(Input::HistoryCompacted { job, compacted: view.compacted() }),
        }
    }

    /// Runs the hub for the longest progress interval. Unless the stream is full, no watcher may be left waiting.
    fn check_idle(&mut self) -> Outcome {
        self.budget.get().refuses = false;
        self.take(self.unread)?;
        let (start, end) = (self.now, self.now + INTERVAL + INTERVAL / 10);
        for steps in 0.. {
            require!(steps < 5_000, "the hub never becomes idle");
            match self.read {
                None if self.hub.deadline() > end => break,
                None => self.now = self.now.max(self.hub.deadline()),
                Some(_) => {}
            }
            self.advance()?;
        }
        require!(!self.budget.get().is_asked, "an idle hub leaves a request for memory behind");
        if self.is_full {
            return Ok(());
        }
        same!("the number of lagging watchers", self.hub.counts().lagging, 0);
        let mut is_answered = !self.watchers.is_empty();
        for watcher in self.watchers.values() {
            same!("the revisions that an idle hub withholds", self.pending(watcher), Vec::<i64>::new());
            let is_due = watcher.create.progress_notify && self.is_current(watcher);
            same!("whether an idle watcher is notified", watcher.last_response > start, is_due);
            is_answered &= self.is_current(watcher);
        }
        let before = self.answers;
        self.step(Input::Progress(STREAM))?;
        same!("whether a progress request is answered", self.answers > before, is_answered);
        Ok(())
    }

    /// Returns the revisions that `watcher` has yet to receive.
    fn pending(&self, watcher: &Watcher) -> Vec<i64> {
        let is_watched = |key: &str| watcher.create.range.iter().any(|range| range.contains(key.as_bytes()));
        self.keys.range(watcher.next..).filter(|(_, key)| is_watched(key)).map(|(revision, _)| *revision).collect()
    }

    fn is_current(&self, watcher: &Watcher) -> bool {
        watcher.create.start <= Some(Revision(self.revision())) && self.pending(watcher).is_empty()
    }

    fn step(&mut self, input: Input) -> Outcome {
        let (mut outputs, mut event_bytes) = (Vec::new(), 0);
        if input == Input::Progress(STREAM) && self.watchers.len() <= FOLLOW_UP_WATCHERS_MAX {
            self.watchers.values_mut().for_each(|watcher| watcher.awaits_until = self.now + FOLLOW_UP_TIME);
        }
        self.hub.step(self.now, input.clone(), self.member, &mut outputs);
        self.hub.check_deep();
        for output in outputs {
            let Output::Send(_, response) = output else {
                same!("the history read in progress", self.read.replace(output), None);
                continue;
            };
            self.receive(&input, &response).map_err(|text| format!("{text}, in {response:?}"))?;
            let events: u64 =
                response.events.iter().map(|it| EVENT + it.prev_kv.as_ref().map_or(0, |_| PREVIOUS)).sum();
            same!("the memory of a response", response.bytes(), UNIT + events);
            event_bytes += if events > 0 { UNIT + events } else { 0 };
            self.unread += UNIT + events;
            self.is_full |= self.unread >= self.unread_max;
        }
        same!("the reserved memory", std::mem::take(&mut self.budget.get().reserved), event_bytes);
        Ok(())
    }

    fn receive(&mut self, input: &Input, response: &Response) -> Outcome {
        let Some(id) = response.watch else {
            require!(self.watchers.values().all(|it| self.is_current(it)), "progress overtakes a watcher");
            self.answers += 1;
            return Ok(());
        };
        if let (Input::Create(_, create), true) = (input, response.created) {
            let next = create.start.map_or(0, |start| start.0);
            let twin = self.watchers.insert(
                id,
                Watcher { create: create.clone(), next, last_response: self.now, awaits_until: Instant(0) },
            );
            require!(twin.is_none(), "a watch ID is assigned twice");
            return Ok(());
        }
        if *input == Input::Cancel(STREAM, id) && self.ended.remove(&id) && !self.watchers.contains_key(&id) {
            require!(response.canceled, "a canceled watcher gets a response");
            return Ok(());
        }
        let mut watcher = self.watchers.remove(&id).ok_or("an unknown watcher gets a response")?;
        if response.canceled {
            self.ended.extend(response.compact_revision.map(|_| id));
            let is_compacted = watcher.next < self.member.model.compacted().0;
            require!(is_compacted || *input == Input::Cancel(STREAM, id), "a watcher is canceled");
            return Ok(());
        }
        require!(!self.is_full, "a full stream gets a response");
        let revisions = Vec::from_iter(response.events.iter().map(|it| it.event.kv.mod_revision.0));
        if let Some(last) = revisions.last() {
            require!(self.pending(&watcher).starts_with(&revisions), "events are skipped or repeated");
            watcher.next = last + 1;
        } else {
            require!(self.is_current(&watcher), "progress overtakes the revisions {:?}", self.pending(&watcher));
            let (last, now) = (watcher.last_response, self.now);
            let is_due = last + INTERVAL <= now || now < watcher.awaits_until;
            require!(is_due, "progress comes at {now:?}, too soon after the response at {last:?}");
            require!(watcher.create.progress_notify, "progress comes although the watcher has not asked for it");
        }
        self.watchers.insert(id, Watcher { last_response: self.now, ..watcher });
        Ok(())
    }
}
