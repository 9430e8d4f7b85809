//! The trace of a run: a hash of all events and, optionally, a log with one line per event.

use std::fmt::Write as _;

use crate::devices::name::{Name, Roster};
use crate::devices::time::Nanos;

/// The kind of an event. Its number is part of the hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Kind {
    /// An input of a machine.
    Input = 1,
    /// An output of a machine.
    Output,
    /// The log's disk wrote, synced or lost something.
    Disk,
    /// The backend committed, flushed, recovered.
    Backend,
    /// A message was sent, lost or delivered.
    Network,
    /// A client sent a request or got a response.
    Client,
    /// A fault has hit a member.
    Fault,
    /// A member started, stopped, changed its role.
    Member,
    /// Something has happened to the whole run, such as a fault of the schedule.
    Cluster,
    /// A member has received a call, or works on one.
    Call,
}

/// A running 64-bit hash, cheap enough for every byte that moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Digest(u64);

impl Default for Digest {
    fn default() -> Self {
        Self(0x9E37_79B9_7F4A_7C15)
    }
}

impl Digest {
    /// Folds a number.
    pub(crate) fn number(&mut self, word: u64) -> &mut Self {
        // Multiply and fold, as in wyhash; the sum keeps a zero product from forgetting the past.
        let product = u128::from(self.0 ^ word) * 0xA076_1D64_78BD_642F;
        let (low, high) = (product as u64, (product >> 64) as u64);
        self.0 = (low ^ high).wrapping_add(self.0.rotate_left(23) ^ word);
        self
    }

    /// Folds bytes and their number.
    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.number(bytes.len() as u64);
        let (chunks, rest) = bytes.as_chunks();
        for chunk in chunks {
            self.number(u64::from_le_bytes(*chunk));
        }
        if !rest.is_empty() {
            let mut word = [0; 8];
            word[..rest.len()].copy_from_slice(rest);
            self.number(u64::from_le_bytes(word));
        }
        self
    }

    /// Folds a text.
    pub(crate) fn text(&mut self, text: &str) -> &mut Self {
        self.bytes(text.as_bytes())
    }

    /// The hash over everything so far.
    #[must_use]
    pub(crate) fn get(&self) -> u64 {
        self.0
    }
}

/// A running hash over all events, with their times.
#[derive(Debug)]
pub(crate) struct Trace {
    digest: Digest,
    events: u64,
    log: Option<Vec<String>>,
}

impl Trace {
    /// An empty trace; with `log` it keeps a line for each event.
    #[must_use]
    pub(crate) fn new(log: bool) -> Self {
        Self { digest: Digest::default(), events: 0, log: log.then(Vec::new) }
    }

    /// Adds an event. `place` is the client for [`Kind::Client`], and otherwise the member. `number` and `bytes` distinguish the event from others of its
    /// kind. `text` is called only if a log is kept.
    pub(crate) fn event(
        &mut self,
        now: Nanos,
        kind: Kind,
        place: usize,
        number: u64,
        bytes: &[u8],
        text: impl FnOnce() -> String,
    ) {
        self.events += 1;
        self.digest.number(now ^ ((kind as u64) << 56) ^ ((place as u64) << 48)).number(number).bytes(bytes);
        if let Some(log) = &mut self.log {
            let mut line = String::new();
            let (seconds, nanos) = (now / 1_000_000_000, now % 1_000_000_000);
            let place = match kind {
                Kind::Cluster => String::new(),
                Kind::Client => place.to_string(),
                _ => Name(place).to_string(),
            };
            write!(
                line,
                "{seconds:>4}.{nanos:09} {:<8} {place:>2} {} #{:016x}",
                format!("{kind:?}"),
                text(),
                self.digest.0
            )
            .expect("writing to a string");
            log.push(line);
        }
    }

    /// The hash over everything so far.
    #[must_use]
    pub(crate) fn hash(&self) -> u64 {
        self.digest.0
    }

    /// The number of events so far.
    #[must_use]
    pub(crate) fn events(&self) -> u64 {
        self.events
    }

    /// Whether a log is kept.
    #[must_use]
    pub(crate) fn has_log(&self) -> bool {
        self.log.is_some()
    }

    /// Shows the members in the log by their names.
    pub(crate) fn rename_members(&mut self, roster: &Roster) {
        self.log.iter_mut().flatten().for_each(|line| *line = roster.rename(line));
    }

    /// The log, if one was kept.
    #[must_use]
    pub(crate) fn into_log(self) -> Option<Vec<String>> {
        self.log
    }
}
