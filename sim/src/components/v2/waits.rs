//! The times at which a member proposes v2 ticks, and the events that wake waiting v2 watches.

use std::collections::BTreeMap;

use quorate_core::Instant;
use quorate_core::rng::Rng;
use quorate_core::v2::{Action, Command, Expiry, Method, Path, State, Ticker, Watch, Watchers, Write};

use crate::components::{Outcome, succeeds};
use crate::devices::time::{MILLI, SECOND};
use crate::plan::draw::one_of;

pub(super) fn exercise(rng: &mut Rng) -> Outcome {
    let (mut state, mut watchers, mut waiting) = (State::default(), Watchers::default(), BTreeMap::new());
    for id in 0..60 {
        let from = rng.chance(1, 2).then(|| state.index().max(1) + rng.below(4));
        let watch = succeeds("a watch", Watch::new(&state, path(rng), rng.chance(1, 2), from))?;
        let waits = watchers.wait(id, watch.clone(), id).is_none();
        same!("whether a watch waits", waits, watch.clone().poll(&state) == Ok(None));
        waiting.extend(waits.then_some((id, watch)));
        if let Some((id, watch)) = waiting.remove_entry(&rng.below(id + 1)) {
            watchers.cancel(watch.path(), id);
        }
        for _ in 0..rng.below(3) {
            let write = Write { path: path(rng), ..Write::default() };
            let delete = Write { method: Method::Delete, is_recursive: true, ..write.clone() };
            state.apply(&Command::Write(if rng.chance(1, 3) { delete } else { write }), &mut Vec::new());
        }
        let woken = BTreeMap::from_iter(watchers.advance(&state).into_iter().map(|(mut it, id)| (id, it.poll(&state))));
        let polled = waiting.iter_mut().map(|(id, watch)| (*id, watch.poll(&state)));
        same!("the woken watches", &woken, &polled.filter(|(_, event)| *event != Ok(None)).collect::<BTreeMap<_, _>>());
        waiting.retain(|id, _| !woken.contains_key(id));
    }
    (0..8).try_for_each(|_| check_replay(&state, rng))?;
    check_ticks(rng)
}

/// A watch in the past gets, once each, the events of its path and its subtree, and the removals of its parents.
fn check_replay(state: &State, rng: &mut Rng) -> Outcome {
    let replay = |path, is_recursive| {
        let mut watch = Watch::new(state, path, is_recursive, Some(1)).expect("the history is short");
        Vec::from_iter(std::iter::from_fn(|| watch.poll(state).ok()?).take(200))
    };
    let (mut events, watched, is_recursive) = (replay(Path::default(), true), path(rng), rng.chance(1, 2));
    same!("the number of events", events.len() as u64, state.index() - State::default().index());
    let is_below =
        |path: &Path, parent: &Path| path.as_str().strip_prefix(parent.as_str()).is_some_and(|it| it.starts_with('/'));
    events.retain(|event| {
        let removes_parent =
            event.action == Action::Delete && event.node.is_directory && is_below(&watched, &event.node.path);
        event.node.path == watched || is_recursive && is_below(&event.node.path, &watched) || removes_parent
    });
    same!("the events of a watch", replay(watched, is_recursive), events);
    Ok(())
}

fn path(rng: &mut Rng) -> Path {
    let text: String = (0..=rng.below(3)).map(|_| one_of(rng, &["/a", "/a", "/a0", "/_b"])).collect();
    Path::parse(&text).expect("it is short")
}

/// Follows one key until it expires, while ticks are late, lost and repeated.
fn check_ticks(rng: &mut Rng) -> Outcome {
    let (mut state, mut ticker, ttl) = (State::default(), Ticker::default(), 1 + rng.below(4));
    let expiry = Some(Expiry { expiration: 0, ttl: Some(ttl) });
    state.apply(&Command::Write(Write { path: path(rng), expiry, ..Write::default() }), &mut Vec::new());
    let (mut last, mut due, mut expires) = (0, 50 * MILLI, None);
    same!("the first poll", ticker.poll(Instant(0), 0, true, &state), None);
    while state.has_timers() {
        same!("the time of the next tick", ticker.deadline(true, &state), Instant(due));
        same!("an early tick", ticker.poll(Instant(due - 1), 0, true, &state), None);
        same!("a follower's tick", ticker.poll(Instant(due), 0, false, &state), None);
        let now = due + one_of(rng, &[0, 0, 1, 230 * MILLI]);
        let tick = ticker.poll(Instant(now), 0, true, &state).ok_or("a tick is missing")?;
        same!("the time that a tick counts", tick.elapsed, now - last);
        let (copies, answered) = (rng.below(3), Instant(now + 10 * MILLI));
        (0..copies).for_each(|_| drop(state.apply(&Command::Tick(tick), &mut Vec::new())));
        same!("a second unanswered tick", ticker.poll(answered, 0, true, &state), None);
        ticker.answered(answered, copies > 0);
        due = answered.0 + 500 * MILLI;
        if copies > 0 {
            let expires = *expires.get_or_insert(now + ttl * SECOND);
            same!("whether the key exists", state.has_timers(), now < expires);
            (last, due) = (now, expires.clamp(now + 50 * MILLI, now + 500 * MILLI));
        }
    }
    same!("the next tick without TTLs", ticker.deadline(true, &state), Instant::FAR);
    Ok(())
}
