//! The limits that can refuse a client. `docs/reference/limits.md` describes them.

use quorate_core::error::Error;

/// Declares [`Limit`] and the label of each variant.
macro_rules! limits {
    ($($name:ident = $label:literal,)*) => {
        /// A limit that can refuse a call or a connection.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[allow(missing_docs)]
        pub enum Limit { $($name,)* }

        impl Limit {
            /// The label of each limit in the metrics, in the order of the variants.
            pub const LABELS: &[&str] = &[$($label,)*];
        }
    };
}

limits! {
    RequestBytes = "request_bytes",
    TxnOps = "txn_ops",
    Nesting = "nesting",
    PasswordBytes = "password_bytes",
    LeaseTtl = "lease_ttl",
    Learners = "learners",
    Quota = "quota",
    PrefixQuota = "prefix_quota",
    TooManyRequests = "too_many_requests",
    ReplyBytes = "reply_bytes",
    WriteReplyBytes = "write_reply_bytes",
    WatchResponseBytes = "watch_response_bytes",
    UnreadReplies = "unread_replies",
    Memory = "memory",
    Connections = "connections",
    FirstRequest = "first_request",
    HeaderBytes = "header_bytes",
    Streams = "streams",
    Frames = "frames",
    Pings = "pings",
}

impl Limit {
    /// Returns the limit that `error` reports, if any.
    pub(super) fn of(error: &Error) -> Option<Self> {
        Some(match error {
            Error::RequestTooLarge => Self::RequestBytes,
            Error::TooManyOps => Self::TxnOps,
            Error::LeaseTtlTooLarge => Self::LeaseTtl,
            Error::TooManyLearners => Self::Learners,
            Error::NoSpace => Self::Quota,
            Error::TooManyRequests => Self::TooManyRequests,
            _ => return None,
        })
    }
}
