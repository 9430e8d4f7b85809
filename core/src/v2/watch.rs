//! Watches. A watch is a position in the event history, so it needs no queue, and a slow client costs no memory.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{EVENTS_FOR_NEW_WATCHES, Event, KeyError, Path, State};

/// A watch on a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watch {
    path: Path,
    is_recursive: bool,
    /// The state's index when the watch was created.
    created: u64,
    /// The lowest index that has not been checked.
    next: u64,
}

impl Watch {
    /// Creates a watch for the events from index `from` on. By default, it begins after the last change.
    ///
    /// # Errors
    /// [`KeyError::HistoryCleared`] if `from` is too old.
    pub fn new(state: &State, path: Path, is_recursive: bool, from: Option<u64>) -> Result<Self, KeyError> {
        let next = from.unwrap_or(state.index() + 1);
        if next < oldest_for_new_watch(state) {
            return Err(KeyError::HistoryCleared { oldest: oldest_for_new_watch(state), wanted: next });
        }
        Ok(Self { path, is_recursive, created: state.index(), next })
    }

    /// Returns the watched path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the next matching event, or `None` if `state` has none.
    ///
    /// # Errors
    /// [`KeyError::HistoryCleared`] if the watch has fallen behind, and may have missed events.
    pub fn poll(&mut self, state: &State) -> Result<Option<Arc<Event>>, KeyError> {
        if self.next <= state.history.cleared {
            return Err(KeyError::HistoryCleared { oldest: oldest_for_new_watch(state), wanted: self.next });
        }
        let event = state.history.since(self.next).find(|event| self.matches(event)).cloned();
        self.next = self.next.max(event.as_ref().map_or(state.index(), |event| event.index()) + 1);
        Ok(event)
    }

    fn matches(&self, event: &Event) -> bool {
        let path = &event.node.path;
        // As in etcd, the events of hidden nodes are withheld unless they happened before the watch was created.
        let is_visible = |rest: &str| event.index() <= self.created || !rest.contains("/_");
        *path == self.path
            || (self.is_recursive && path.below(&self.path).is_some_and(is_visible))
            || (removes_directory(event) && self.path.below(path).is_some())
    }
}

fn oldest_for_new_watch(state: &State) -> u64 {
    state.history.cleared.max(state.index().saturating_sub(EVENTS_FOR_NEW_WATCHES)) + 1
}

fn removes_directory(event: &Event) -> bool {
    event.action.removes() && event.node.is_directory
}

/// A watch's path, whether it is recursive, and its ID.
type Position = (String, bool, u64);

/// The watches of one member that wait for an event. Each event is compared only with the watches on related paths.
///
/// The caller identifies a watch by a unique ID, and stores a `T` with it, such as a channel to its client.
#[derive(Debug)]
pub struct Watchers<T> {
    /// No waiting watch has an event in this state.
    state: State,
    waiting: BTreeMap<Position, (Watch, T)>,
}

impl<T> Default for Watchers<T> {
    fn default() -> Self {
        Self { state: State::default(), waiting: BTreeMap::new() }
    }
}

impl<T> Watchers<T> {
    /// Keeps `watch` until [`Watchers::advance`] returns it. Returns it at once if it has something to report already.
    pub fn wait(&mut self, id: u64, watch: Watch, client: T) -> Option<(Watch, T)> {
        if watch.clone().poll(&self.state) != Ok(None) {
            return Some((watch, client));
        }
        self.waiting.insert((watch.path.as_str().into(), watch.is_recursive, id), (watch, client));
        None
    }

    /// Drops the watch with this path and ID, because its client has gone.
    pub fn cancel(&mut self, path: &Path, id: u64) {
        [false, true]
            .into_iter()
            .for_each(|is_recursive| drop(self.waiting.remove(&(path.as_str().into(), is_recursive, id))));
    }

    /// Moves on to a newer state. Removes and returns the watches that must be [polled](Watch::poll) in it.
    pub fn advance(&mut self, state: &State) -> Vec<(Watch, T)> {
        let from = core::mem::replace(&mut self.state, state.clone()).index() + 1;
        let mut woken = Vec::new();
        if from <= state.history.cleared {
            woken.extend(core::mem::take(&mut self.waiting).into_values().map(|it| resume_at(from, it)));
        }
        for event in state.history.since(from) {
            if self.waiting.is_empty() {
                break;
            }
            let path = &event.node.path;
            for parent in path.parents().chain([Path::default()]) {
                self.wake(event, (parent.as_str().into(), true), format!("{parent}\0"), &mut woken);
            }
            self.wake(event, (path.as_str().into(), false), format!("{path}\0"), &mut woken);
            if removes_directory(event) {
                self.wake(event, (format!("{path}/"), false), format!("{path}0"), &mut woken);
            }
        }
        woken
    }

    /// Moves the watches that match `event` to `woken`, from the position `from` until the path `to`.
    fn wake(&mut self, event: &Event, from: (String, bool), to: String, woken: &mut Vec<(Watch, T)>) {
        let is_due = |watch: &Watch| watch.next <= event.index() && watch.matches(event);
        let due = self.waiting.range((from.0, from.1, 0)..(to, false, 0)).filter(|(_, (watch, _))| is_due(watch));
        for key in due.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            woken.extend(self.waiting.remove(&key).map(|it| resume_at(event.index(), it)));
        }
    }
}

/// Skips the indexes before `index`, which had no event for a waiting watch.
fn resume_at<T>(index: u64, (watch, client): (Watch, T)) -> (Watch, T) {
    (Watch { next: watch.next.max(index), ..watch }, client)
}
