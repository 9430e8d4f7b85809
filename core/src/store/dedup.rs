//! Deduplicates proposals, so that each is applied at most once however often it is committed.
//!
//! A proposal is identified by its [`Origin`]: a member, a boot (one run of that member's process) and a sequence
//! number. For each boot, the replicated state holds a sliding window of the sequence numbers that were applied.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use bincode::{Decode, Encode};

use super::rows;
use crate::blob::Source;
use crate::command::Origin;
use crate::format::codec;
use crate::rows::RowWrite;
use crate::{BootId, LogIndex, NodeId};

/// The deduplication windows of all members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Dedup {
    members: BTreeMap<NodeId, Boots>,
    /// The boots whose rows the next [`Dedup::take_writes`] must write.
    changed: BTreeSet<(NodeId, BootId)>,
}

/// The recent boots of one member. A late proposal from an earlier boot is checked against that boot's window.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Boots {
    windows: BTreeMap<BootId, Window>,
    retired: Retired,
}

/// The boots whose windows were dropped. Their proposals are no longer applied, and no client waits for the results.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub(super) struct Retired(Vec<BootId>);

/// Records which of one boot's recent proposals were applied.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub(super) struct Window {
    /// The index of the last entry that contained a new proposal from this boot.
    pub(super) heard: LogIndex,
    /// The highest sequence number that was applied.
    highest: u64,
    /// A bitmap. Bit `n % 64` of word `n / 64` is set if sequence number `highest - n` was applied.
    applied: [u64; WINDOW / 64],
}

/// A proposal that is this far behind the highest sequence number is treated as a duplicate. Its client is told that
/// the outcome is unknown, which is correct whether or not it was applied.
const WINDOW: usize = 1024;
/// The maximum number of boots per member that have a window.
const BOOTS_MAX: usize = 8;
/// The maximum number of retired boots that are remembered per member.
const RETIRED_MAX: usize = 256;

impl Dedup {
    pub(super) fn restore(&mut self, member: NodeId, boot: BootId, window: Window) {
        self.members.entry(member).or_default().windows.insert(boot, window);
    }

    pub(super) fn restore_retired(&mut self, member: NodeId, retired: Retired) {
        self.members.entry(member).or_default().retired = retired;
    }

    /// Marks the proposal `origin` in entry `at` as applied. Returns `false` if it is a duplicate.
    pub(super) fn admit(&mut self, origin: Origin, at: LogIndex) -> bool {
        let (admitted, retired) = self.members.entry(origin.member).or_default().admit(origin, at);
        if admitted {
            self.changed.insert((origin.member, origin.boot_id));
        }
        self.changed.extend(retired.map(|boot| (origin.member, boot)));
        admitted
    }

    /// Appends the rows that have changed to `writes`.
    pub(super) fn take_writes(&mut self, writes: &mut Vec<RowWrite>) {
        for (member, boot) in core::mem::take(&mut self.changed) {
            let Boots { windows, retired } = &self.members[&member];
            let row = rows::window(member, boot);
            match windows.get(&boot) {
                Some(window) => writes.push(rows::write(row, codec::encode(window))),
                None => {
                    writes.push(rows::remove(row));
                    writes.push(rows::write(rows::retired(member), codec::encode(retired)));
                }
            }
        }
    }
}

impl Boots {
    /// Returns whether `origin` is new, and the boot that was retired to make room for its window, if any.
    fn admit(&mut self, origin: Origin, at: LogIndex) -> (bool, Option<BootId>) {
        if self.retired.0.contains(&origin.boot_id) {
            return (false, None);
        }
        if let Some(window) = self.windows.get_mut(&origin.boot_id) {
            return (window.admit(origin.sequence, at), None);
        }
        let longest_ago = self.windows.iter().min_by_key(|(_, window)| window.heard).map(|(boot, _)| *boot);
        let retired = longest_ago.filter(|_| self.windows.len() == BOOTS_MAX);
        if let Some(boot) = retired {
            reach!(BootRetired);
            self.windows.remove(&boot);
            self.retired.0.push(boot);
            let dropped = self.retired.0.len().saturating_sub(RETIRED_MAX);
            self.retired.0.drain(..dropped);
        }
        self.windows.insert(origin.boot_id, Window::new(origin.sequence, at));
        (true, retired)
    }
}

impl Window {
    fn new(sequence: u64, heard: LogIndex) -> Self {
        let mut applied = [0; WINDOW / 64];
        applied[0] = 1;
        Self { heard, highest: sequence, applied }
    }

    fn admit(&mut self, sequence: u64, at: LogIndex) -> bool {
        if sequence > self.highest {
            self.shift(sequence - self.highest);
            self.highest = sequence;
        }
        let behind = usize::try_from(self.highest - sequence).unwrap_or(usize::MAX);
        let Some(word) = self.applied.get_mut(behind / 64) else { return false };
        let bit = 1 << (behind % 64);
        let first = *word & bit == 0;
        *word |= bit;
        if first {
            self.heard = at;
        }
        first
    }

    /// Slides the window forward by `by` sequence numbers.
    fn shift(&mut self, by: u64) {
        let by = usize::try_from(by).unwrap_or(usize::MAX);
        let (words, bits) = (by / 64, by % 64);
        for at in (0..self.applied.len()).rev() {
            let word = |back: usize| at.checked_sub(back).map_or(0, |from| self.applied[from]);
            let carried = if bits == 0 { 0 } else { word(words.saturating_add(1)) >> (64 - bits) };
            self.applied[at] = word(words) << bits | carried;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::rng::Rng;

    fn origin(boot: u64, sequence: u64) -> Origin {
        Origin { member: NodeId(1), boot_id: BootId(boot), sequence }
    }

    #[test]
    fn a_sequence_is_admitted_once_within_the_window_and_never_behind_it() {
        let mut rng = Rng::new(1);
        let (mut dedup, mut seen, mut highest) = (Dedup::default(), BTreeSet::new(), 1 << 40);
        assert!(dedup.admit(origin(1, highest), LogIndex(1)));
        seen.insert(highest);
        for index in 2..100_000 {
            let sequence = match rng.below(20) {
                0 => highest + rng.below(3000),
                1..8 => highest + rng.below(70),
                _ => highest - rng.below(1100),
            };
            let first = sequence + WINDOW as u64 > highest && seen.insert(sequence);
            assert_eq!(dedup.admit(origin(1, sequence), LogIndex(index)), first, "{sequence} of {highest}");
            highest = highest.max(sequence);
        }
    }

    #[test]
    fn each_boot_has_its_own_window_until_it_is_retired() {
        let mut index = LogIndex(0);
        let mut dedup = Dedup::default();
        let mut admit = |boot, sequence| {
            index = index.next();
            dedup.admit(origin(boot, sequence), index)
        };
        for boot in 0..BOOTS_MAX as u64 {
            assert!(admit(boot, 5));
        }
        assert!(!admit(0, 5), "a duplicate of the oldest boot");
        assert!(admit(0, 4), "a late first delivery of the oldest boot; it is the latest heard of now");
        assert!(!admit(1, 5), "a duplicate does not count as being heard of");
        assert!(admit(100, 5), "one boot too many");
        assert!(!admit(1, 6), "boot 1 was heard of longest ago");
        assert!(admit(0, 6) && admit(2, 6));

        let mut writes = Vec::new();
        dedup.take_writes(&mut writes);
        let removed: Vec<_> = writes.iter().filter(|write| write.value.is_none()).map(|write| &write.key).collect();
        assert_eq!(removed, [&rows::window(NodeId(1), BootId(1))]);
        assert_eq!(writes.len(), BOOTS_MAX + 2, "a row for each boot, one gone, one of those retired");
        assert!(dedup.admit(origin(0, 7), LogIndex(99)));
        writes.clear();
        dedup.take_writes(&mut writes);
        assert_eq!(writes.len(), 1, "later only what has changed");
    }
}
