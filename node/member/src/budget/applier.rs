//! The limits that the budget sets for the applier.

use quorate_core::store::ReplyLimits;

use super::Limits;
use crate::applier::{Applier, FLUSH_BYTES};
use crate::backend::Backends;

impl<B: Backends> Applier<B> {
    /// Limits the replies to writes, and the commands that stay unflushed, as the server does. A request has at most
    /// `message_bytes_max` bytes, and `scale` is the function that `limits` were [scaled](Limits::scaled) with.
    #[doc(hidden)]
    pub fn fit_budget(&mut self, limits: &Limits, message_bytes_max: u64, scale: impl Fn(u64) -> u64) {
        /// A reply and its plain encoding are in memory at the same time.
        const COPIES: u64 = 2;
        let replies = ReplyLimits {
            each: limits.small_bytes,
            batch: limits.reply_bytes_max(COPIES),
            pair: message_bytes_max,
            reserve: limits.request_bytes.max(message_bytes_max),
        };
        self.flush_after(scale(FLUSH_BYTES));
        self.limit_replies(replies);
    }
}
