//! Reads past events for watchers that are catching up.
//!
//! Their keys and values are copied out of the backend's buffers, because a slow watcher may keep one event long after
//! the others.

use alloc::vec::Vec;
use core::ops::ControlFlow;

use super::range::key_value;
use super::revisions::Rev;
use super::rows::{self, Record};
use super::values::{Values, detach};
use super::{Event, RevisionEvents, View};
use crate::error::Error;
use crate::request::KeyValue;
use crate::rows::Rows;
use crate::{Blob, Revision};

/// The estimated memory overhead of an event, or of its previous key-value pair, in addition to the key and value.
const EVENT_BYTES: u64 = 64;

impl Event {
    /// `previous` is the key's revision before this change, if it existed.
    pub(super) fn of(kv: KeyValue, deleted: bool, sub: u32, previous: Option<Rev>) -> Self {
        let (at, bytes) = (previous.map(|rev| (rev.main(), rev.sub())), previous.map_or(0, Rev::value_bytes));
        Self { kv, deleted, sub, previous: at, previous_bytes: bytes }
    }

    /// Estimates the memory needed to load the previous key-value pair.
    pub(crate) fn previous_cost(&self) -> u64 {
        self.previous.map_or(0, |_| EVENT_BYTES + self.kv.key.len() as u64 + u64::from(self.previous_bytes))
    }
}

impl View {
    /// Reads the events of the revisions `from..=through`, up to the current revision. Returns the events and the last
    /// revision that was covered.
    ///
    /// The result consists of whole revisions, and ends with the revision that takes the total size above `bytes_max`.
    /// If `previous` is true, the sizes of the previous values count towards that limit, although this function does
    /// not read them.
    ///
    /// # Errors
    /// [`Error::Compacted`] if `from` is below the compacted revision.
    ///
    /// # Panics
    /// If a row is missing, which means that the backend is corrupt.
    pub fn history(
        &self,
        rows: &dyn Rows,
        from: Revision,
        through: Revision,
        bytes_max: u64,
        previous: bool,
    ) -> Result<(Vec<RevisionEvents>, Revision), Error> {
        self.history_within(rows, (from, through), (bytes_max, u64::MAX), previous, &|_| true)
    }

    /// Reads events as [`View::history`] does, but omits those whose keys are not wanted, without reading or counting
    /// their values. It stops before a revision that exceeds `revision_bytes_max`, even if that is the first revision.
    ///
    /// # Errors
    /// See [`View::history`].
    ///
    /// # Panics
    /// See [`View::history`].
    pub fn history_within(
        &self,
        rows: &dyn Rows,
        (from, through): (Revision, Revision),
        (bytes_max, revision_bytes_max): (u64, u64),
        previous: bool,
        is_wanted: &dyn Fn(&Blob) -> bool,
    ) -> Result<(Vec<RevisionEvents>, Revision), Error> {
        if from < self.floor {
            return Err(Error::Compacted { oldest: self.floor });
        }
        let through = through.min(self.revision);
        let first = Revision(from.0.max(2)); // The empty store's revision has no changes.
        if through < first {
            return Ok((Vec::new(), through));
        }
        let whole = first.max(self.floor.next());
        let mut found: Vec<RevisionEvents> = Vec::new();
        let (mut bytes, mut earlier_bytes, mut last, mut next_sub) = (0, 0, through, 0);
        let range = [rows::record(self.bank(), first, 0), rows::record(self.bank(), through.next(), 0)];
        rows.scan(&range[0], &range[1], &mut |key, row| {
            let (main, sub, record) = parse(key, row);
            if found.last().is_none_or(|events| events.revision != main) {
                if bytes > bytes_max {
                    last = Revision(main.0 - 1);
                    return ControlFlow::Break(());
                }
                // The floor's own revision may have lost some or all of its changes, depending on which store compacted
                // it.
                let next = found.last().map_or(whole, |events| events.revision.next());
                assert!(main == next || main == self.floor, "a record of revision {next} is missing before {main}");
                found.push(RevisionEvents { revision: main, events: Vec::new() });
                (earlier_bytes, next_sub) = (bytes, 0);
            }
            assert!(sub == next_sub || main == self.floor, "a record of revision {main} is missing");
            next_sub += 1;
            bytes += EVENT_BYTES + record.key.len() as u64;
            if is_wanted(&record.key) {
                bytes += record.put.map_or(0, |put| u64::from(put.value_bytes));
                let event = event(main, sub, Record { key: detach(record.key), ..record });
                // A value below the floor is never returned, even if its rows still exist.
                let event = if main > self.floor { self.with_previous(event) } else { event };
                bytes += if previous { event.previous_cost() } else { 0 };
                found.last_mut().expect("pushed above").events.push(event);
            }
            if bytes - earlier_bytes > revision_bytes_max {
                found.pop();
                last = Revision(main.0 - 1);
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        });
        let seen = found.last().map_or(Revision(whole.0 - 1), |events| events.revision);
        assert!(seen >= last, "records of revisions {}..={last} are missing", seen.next());
        found.retain(|revision| !revision.events.is_empty());
        self.fill_events(rows, found.iter_mut().flat_map(|events| &mut events.events));
        Ok((found, last))
    }

    /// Fills in the values of `events`, which are in revision order. The values are read in key order, as for a list.
    fn fill_events<'a>(&self, rows: &dyn Rows, events: impl Iterator<Item = &'a mut Event>) {
        let puts = Vec::from_iter(events.filter(|event| !event.deleted));
        let reader = Values { detaches_all: true, ..self.values(rows) };
        let values = reader.of(&puts, |event| (event.kv.clone(), event.sub), self.floor);
        puts.into_iter().zip(values).for_each(|(event, value)| event.kv.value = value);
    }

    /// Calls `visit` with each stored event of `revision` and the size of its value. The events have neither a value nor a
    /// previous revision.
    pub(crate) fn outline(&self, rows: &dyn Rows, revision: Revision, visit: &mut dyn FnMut(Event, u32)) {
        let mut count = 0;
        rows.scan(
            &rows::record(self.bank(), revision, 0),
            &rows::record(self.bank(), revision.next(), 0),
            &mut |key, row| {
                let (main, sub, record) = parse(key, row);
                assert!(sub == count || main == self.floor, "a record of revision {main} is missing");
                count += 1;
                let value_bytes = record.put.map_or(0, |put| put.value_bytes);
                visit(event(main, sub, record), value_bytes);
                ControlFlow::Continue(())
            },
        );
    }

    /// Returns the wanted events of `revision`, whose rows must not have been compacted physically. `is_wanted` sees each
    /// event without its value and its previous revision.
    ///
    /// # Panics
    /// If a row is missing, which means that the backend is corrupt.
    pub fn events_of(&self, rows: &dyn Rows, revision: Revision, is_wanted: &dyn Fn(&Event) -> bool) -> Vec<Event> {
        let mut events = Vec::new();
        self.outline(rows, revision, &mut |mut event, _| {
            if is_wanted(&event) {
                event.kv.key = detach(event.kv.key);
                events.push(self.with_previous(event));
            }
        });
        self.fill_events(rows, events.iter_mut());
        events
    }

    /// Adds the key's previous revision to an event.
    pub(crate) fn with_previous(&self, Event { kv, deleted, sub, .. }: Event) -> Event {
        let previous = self.index.get(&kv.key).and_then(|versions| versions.before(kv.mod_revision, sub));
        Event::of(kv, deleted, sub, previous)
    }

    /// Returns the key-value pair as it was before `event`. Returns `None` if the event created the key, or if the
    /// previous value is compacted.
    ///
    /// # Panics
    /// If a row is missing, which means that the backend is corrupt.
    #[must_use]
    pub fn previous(&self, rows: &dyn Rows, event: &Event) -> Option<KeyValue> {
        let (main, sub) = event.previous?;
        if event.kv.mod_revision <= self.floor {
            return None;
        }
        let (key, values) = (&event.kv.key, self.values(rows));
        let known = self.index.get(key).and_then(|versions| versions.former_meta(main, sub));
        let meta = known.unwrap_or_else(|| values.meta(key, main, sub));
        let value = values.replaced_value(key, main, sub);
        let rev = Rev::put(main, sub, value.len());
        Some(KeyValue { value, ..key_value(key.clone(), rev, meta) })
    }

    /// Whether [`View::previous`] needs only [resident](Rows::get_resident) rows.
    pub(crate) fn is_previous_resident(&self, rows: &dyn Rows, event: &Event) -> bool {
        let Some((main, sub)) = event.previous else { return true };
        let key = &event.kv.key;
        let has_meta = self.index.get(key).and_then(|versions| versions.former_meta(main, sub)).is_some();
        (has_meta || rows.get_resident(&rows::record(self.bank(), main, sub)).is_some())
            && rows.get_resident(&rows::value(self.bank(), key, main, sub)).is_some()
    }
}

/// Returns the main revision, the sub revision and the record in a row.
fn parse(key: &[u8], row: Blob) -> (Revision, u32, Record) {
    let (main, sub) = rows::parse_record(key).unwrap_or_else(|| panic!("row key {key:?} is damaged"));
    (main, sub, Record::decode(row).unwrap_or_else(|| panic!("the record of {main}.{sub} is damaged")))
}

/// Builds the event for a record, without the value and the previous revision.
fn event(main: Revision, sub: u32, Record { key, put, .. }: Record) -> Event {
    let kv = match put {
        Some(put) => key_value(key, Rev::put(main, sub, put.value_bytes as usize), put.meta),
        None => super::tombstone(key, main),
    };
    Event::of(kv, put.is_none(), sub, None)
}
