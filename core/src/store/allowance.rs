//! Limits on the memory and the work that building a reply may take.
//!
//! The index knows the size of every key and value, so a reply is measured before its values are read. If it does not
//! fit, the caller learns how much it needs, and can wait for that much memory or refuse the request.

use crate::knob::Knob;

/// The memory that a key-value pair takes while its reply is built, in addition to its key and value. It is more than
/// the pair's framing in the encoded reply.
pub const PAIR_BYTES: u64 = 200;

/// The number of keys or operations that an [inline](Allowance::inline) attempt may look at.
const INLINE_STEPS: u64 = 128;

/// The resources for one attempt to build a reply, and a record of how much of them the reply has needed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Allowance {
    limit: u64,
    ceiling: u64,
    /// The bytes that the reply has needed so far. Once this is above `limit`, the rest of the reply is only measured.
    used: u64,
    /// The bytes that the reply may need in addition to `used`, for parts that could not be measured exactly.
    uncertain: u64,
    /// The lower and the upper bound of the highest need during a [reservation](Allowance::reserve).
    peak: (u64, u64),
    /// The steps that an inline attempt has left, or `None` if the attempt may block.
    steps: Option<u64>,
    would_block: bool,
}

/// The reason why a reply was not built within its [`Allowance`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortfall {
    /// The next attempt should have this many bytes, which is more than this attempt had. The number is above the
    /// [ceiling](Allowance::up_to) only if the reply needs at least that much.
    Bytes(u64),
    /// The reply needs the disk or much work, so an [inline](Allowance::inline) attempt cannot build it.
    WouldBlock,
}

impl Allowance {
    /// Allows a reply of `bytes` bytes, and any amount of work. The attempt may wait for the disk.
    #[must_use]
    pub fn new(bytes: u64) -> Self {
        Self { limit: bytes, ceiling: u64::MAX, used: 0, uncertain: 0, peak: (0, 0), steps: None, would_block: false }
    }

    /// Allows a reply of `bytes` bytes that needs little work and only [resident](crate::rows::Rows::get_resident)
    /// rows. Such an attempt may run on a network thread.
    #[must_use]
    pub fn inline(bytes: u64) -> Self {
        Self { steps: Some(Knob::InlineSteps.or(INLINE_STEPS)), ..Self::new(bytes) }
    }

    /// Allows any reply.
    #[must_use]
    pub fn unlimited() -> Self {
        Self::new(u64::MAX)
    }

    /// Sets the most bytes that any later attempt could get. A reply is not measured beyond that size.
    #[must_use]
    pub fn up_to(self, ceiling: u64) -> Self {
        Self { ceiling: ceiling.max(self.limit), ..self }
    }

    /// Lowers the allowance and its ceiling to `bytes`, if they are higher.
    #[must_use]
    pub fn at_most(self, bytes: u64) -> Self {
        Self { limit: self.limit.min(bytes), ceiling: self.ceiling.min(bytes), ..self }
    }

    /// Returns the bytes that this attempt may use.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.limit
    }

    /// Returns the most bytes that any attempt could get. See [`Allowance::up_to`].
    #[must_use]
    pub fn ceiling(&self) -> u64 {
        self.ceiling
    }

    /// Returns the bytes that the reply has needed so far.
    #[must_use]
    pub fn used(&self) -> u64 {
        self.used
    }

    /// Returns the reason why the reply cannot be built in this attempt, if there is one.
    #[must_use]
    pub fn shortfall(&self) -> Option<Shortfall> {
        if self.would_block {
            return Some(Shortfall::WouldBlock);
        }
        let least = self.least();
        (least > self.limit).then(|| {
            let most = self.peak.1.max(self.used.saturating_add(self.uncertain));
            Shortfall::Bytes(least.max(most.min(self.ceiling)))
        })
    }

    /// Counts `bytes` towards the reply. Returns whether the reply can still be built.
    pub fn take(&mut self, bytes: u64) -> bool {
        self.used = self.used.saturating_add(bytes);
        self.shortfall().is_none()
    }

    /// Counts `steps` units of work, each about as costly as looking at one key. Returns whether it is worth continuing
    /// to build or measure the reply.
    pub fn work(&mut self, steps: u64) -> bool {
        if let Some(left) = &mut self.steps {
            self.would_block |= steps > *left;
            *left = left.saturating_sub(steps);
        }
        !self.would_block && self.least() <= self.ceiling
    }

    /// Announces work that is unbounded or may wait for the disk. Returns whether this attempt may do it.
    pub fn block(&mut self) -> bool {
        self.work(u64::MAX)
    }

    /// Counts a list whose items take `sizes` bytes.
    pub fn take_each(&mut self, sizes: impl Iterator<Item = u64>) {
        for bytes in sizes {
            if !self.work(1) {
                return;
            }
            self.take(bytes);
        }
    }

    pub(super) fn is_inline(&self) -> bool {
        self.steps.is_some()
    }

    /// Whether `bytes` more bytes would fit.
    pub(super) fn has_room(&self, bytes: u64) -> bool {
        self.used.saturating_add(bytes) <= self.limit
    }

    /// Counts `bytes` that are needed only until the next part of the reply is built. Returns whether it can be built.
    pub(super) fn reserve(&mut self, bytes: u64) -> bool {
        let least = self.used.saturating_add(bytes);
        self.peak = (self.peak.0.max(least), self.peak.1.max(least.saturating_add(self.uncertain)));
        self.shortfall().is_none()
    }

    /// Counts a part that was not built, and that would have between `least` and `most` bytes.
    pub(super) fn take_between(&mut self, least: u64, most: u64) {
        self.take(least);
        self.uncertain = self.uncertain.saturating_add(most - least);
    }

    /// Returns the bytes that the reply is certain to need.
    fn least(&self) -> u64 {
        self.used.max(self.peak.0)
    }

    /// Returns `reply`, unless the allowance fell short while it was built, which leaves it incomplete.
    pub(super) fn check<T>(&self, reply: T) -> Result<T, Shortfall> {
        self.shortfall().map_or(Ok(reply), Err)
    }
}

/// Limits on the key-value pairs in the replies to writes: previous values, and the ranges of txns. Sizes are counted
/// as in an [`Allowance`]. See [`Store::limit_replies`](super::Store::limit_replies).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplyLimits {
    /// A reply of up to this many bytes is always built.
    pub each: u64,
    /// A larger reply is built only if it fits in this many bytes together with the earlier replies of its batch.
    pub batch: u64,
    /// A reply of up to this many bytes may also use `reserve`. It should be enough for the largest key-value pair.
    pub pair: u64,
    /// The bytes beyond `batch` that huge replies cannot take, so that they do not make ordinary writes fail.
    pub reserve: u64,
}

impl ReplyLimits {
    /// No limits.
    pub const NONE: Self = Self { each: u64::MAX, batch: u64::MAX, pair: 0, reserve: 0 };

    /// Returns the allowance for the next reply of a batch whose earlier replies hold `used` bytes.
    pub(super) fn allowance(self, used: u64) -> Allowance {
        let reserved = self.pair.min(self.batch.saturating_add(self.reserve).saturating_sub(used));
        let bytes = self.each.max(self.batch.saturating_sub(used)).max(reserved);
        Allowance::new(bytes).up_to(bytes)
    }
}
