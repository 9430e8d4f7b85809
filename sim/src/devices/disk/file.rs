//! A file on the simulated disk. It tracks both the visible and the durable contents, and decides which unsynced writes
//! survive a power cut.

use std::collections::BTreeSet;

use quorate_core::rng::Rng;

pub(super) const PAGE: usize = 4_096;
pub(super) const SECTOR: usize = 512;

/// A change of a file that is not synced yet.
#[derive(Clone, Debug)]
pub(super) enum Change {
    Write {
        offset: usize,
        bytes: Vec<u8>,
    },
    /// Cut or extended with zeros.
    Resize(usize),
}

#[derive(Clone, Debug, Default)]
pub(super) struct File {
    /// What programs read: `durable` after the changes in `pending`.
    pub(super) current: Vec<u8>,
    /// What every power cut leaves.
    pub(super) durable: Vec<u8>,
    pub(super) pending: Vec<Change>,
    /// Bytes up to here were written and synced.
    pub(super) synced: usize,
    /// The value of `synced` when something was last written behind it: a loss of bytes before this can be proven.
    pub(super) followed: usize,
    /// The frames up to here are in the [`DurableLog`]. A start writes the last ones again.
    pub(super) logged: usize,
    /// The bits that have rotted, as offset and mask.
    flipped: BTreeSet<(usize, u8)>,
}

impl File {
    fn write(image: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
        if image.len() < offset + bytes.len() {
            image.resize(offset + bytes.len(), 0);
        }
        image[offset..offset + bytes.len()].copy_from_slice(bytes);
    }

    fn apply(image: &mut Vec<u8>, change: &Change) {
        match change {
            Change::Write { offset, bytes } => Self::write(image, *offset, bytes),
            Change::Resize(len) => image.resize(*len, 0),
        }
    }

    pub(super) fn change(&mut self, change: Change) {
        Self::apply(&mut self.current, &change);
        self.pending.push(change);
    }

    pub(super) fn sync(&mut self) {
        for change in self.pending.drain(..) {
            if let Change::Write { offset, bytes } = &change {
                self.synced = self.synced.max(offset + bytes.len());
            }
            Self::apply(&mut self.durable, &change);
        }
    }

    /// Flips this bit, or the next one of its byte that has not been flipped yet: a second flip would repair the first.
    pub(super) fn flip(&mut self, offset: usize, bit: u8) {
        let unflipped = (0..u8::BITS).map(|by| bit.rotate_left(by)).find(|bit| self.flipped.insert((offset, *bit)));
        self.current[offset] ^= unflipped.unwrap_or(bit);
    }

    /// A sync fails. Any pages may be durable, and the system does not write the others again by itself.
    pub(super) fn fail_sync(&mut self, rng: &mut Rng) {
        let mode = rng.below(3);
        let image = self.current.clone();
        self.durable.resize(image.len(), 0);
        for from in (0..image.len()).step_by(PAGE) {
            let to = (from + PAGE).min(image.len());
            if mode == 1 || (mode == 2 && rng.chance(1, 2)) {
                self.durable[from..to].copy_from_slice(&image[from..to]);
            }
        }
        self.pending.clear();
    }

    /// Bytes `from..to` as they were after the first `count` pending changes, with zeros beyond the end of the file.
    fn version(&self, from: usize, to: usize, count: usize) -> Vec<u8> {
        let mut image = vec![0; to - from];
        let durable = self.durable.get(from..).unwrap_or_default();
        let kept = durable.len().min(to - from);
        image[..kept].copy_from_slice(&durable[..kept]);
        for change in &self.pending[..count] {
            match change {
                Change::Write { offset, bytes } => {
                    let (start, end) = ((*offset).max(from), (offset + bytes.len()).min(to));
                    if start < end {
                        image[start - from..end - from].copy_from_slice(&bytes[start - offset..end - offset]);
                    }
                }
                Change::Resize(len) if *len < to => image[len.saturating_sub(from)..].fill(0),
                Change::Resize(_) => {}
            }
        }
        image
    }

    /// The power fails. Each page keeps any of its versions since the last sync, and may be torn. Returns the number of
    /// bytes that differ from what programs could read before.
    pub(super) fn power_cut(&mut self, rng: &mut Rng) -> u64 {
        // After a failed sync the two may differ although no change is pending.
        if self.pending.is_empty() && self.current == self.durable {
            return 0;
        }
        let versions = self.pending.len() as u64 + 1;
        let mode = rng.below(4);
        let draw_version = |rng: &mut Rng| match mode {
            0 => 0,
            1 => usize::try_from(versions - 1).expect("few changes"),
            _ => usize::try_from(rng.below(versions)).expect("few changes"),
        };
        let mut lens = vec![self.durable.len()];
        for change in &self.pending {
            let last = lens[lens.len() - 1];
            lens.push(match change {
                Change::Write { offset, bytes } => last.max(offset + bytes.len()),
                Change::Resize(len) => *len,
            });
        }
        let len = lens[draw_version(rng)];
        let mut image = Vec::with_capacity(len);
        while image.len() < len {
            let (from, to) = (image.len(), (image.len() + PAGE).min(len));
            if !self.touched(from, from + PAGE) {
                image.extend(self.version(from, to, 0));
            } else if mode == 3 && rng.chance(1, 3) {
                for start in (from..to).step_by(SECTOR) {
                    image.extend(self.version(start, (start + SECTOR).min(to), draw_version(rng)));
                }
            } else {
                image.extend(self.version(from, to, draw_version(rng)));
            }
        }
        let pages = self.current.chunks(PAGE).zip(image.chunks(PAGE)).filter(|(before, after)| before != after);
        let bytes =
            pages.flat_map(|(before, after)| before.iter().zip(after)).filter(|(before, after)| before != after);
        let lost = self.current.len().abs_diff(image.len()) + bytes.count();
        // The last write may be lost, and with it the proof that the bytes before it had been synced: `followed` is 0.
        let Self { synced, logged, .. } = *self;
        *self = Self { current: image.clone(), durable: image, synced, logged, ..Self::default() };
        lost as u64
    }

    fn touched(&self, from: usize, to: usize) -> bool {
        self.pending.iter().any(|change| match change {
            Change::Write { offset, bytes } => *offset < to && from < offset + bytes.len(),
            Change::Resize(len) => *len < to,
        })
    }
}
