//! Counts how often each limit was hit. `docs/reference/limits.md` describes the limits.
//!
//! The counters belong to the process, because its listeners know no member.

use std::sync::LazyLock;

use prometheus::core::{Collector as _, Metric as _};
use prometheus::proto::MetricFamily;
use prometheus::{IntCounterVec, Opts};
use quorate_core::error::Error;
use quorate_member::service::write_reply_too_large;
use quorate_member::status::Status;

/// Declares [`Limit`] and the label of each variant.
macro_rules! limits {
    ($($name:ident = $label:literal,)*) => {
        /// A limit that can refuse a call or a connection.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Limit { $($name,)* }

        const LABELS: &[&str] = &[$($label,)*];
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

static COUNTS: LazyLock<IntCounterVec> = LazyLock::new(|| {
    let help = "Number of calls and connections that were refused, by limit.";
    IntCounterVec::new(Opts::new("quorate_refusals_total", help), &["limit"]).expect("the name is well-formed")
});

/// A part of each limit's error message.
static MESSAGES: LazyLock<Vec<(String, Limit)>> = LazyLock::new(|| {
    vec![
        // This comes first, because the message includes a key.
        (quorate_member::service::overrun::REFUSAL.to_owned(), Limit::PrefixQuota),
        (Error::RequestTooLarge.to_string(), Limit::RequestBytes),
        ("grpc: received message larger than max".to_owned(), Limit::RequestBytes),
        ("Error, decoded message length too large".to_owned(), Limit::RequestBytes),
        ("Error decompressing: size limit".to_owned(), Limit::RequestBytes),
        (quorate_member::memory::REFUSAL.to_owned(), Limit::Memory),
        (Error::TooManyOps.to_string(), Limit::TxnOps),
        ("recursion limit reached".to_owned(), Limit::Nesting),
        ("password length exceeds".to_owned(), Limit::PasswordBytes),
        (Error::LeaseTtlTooLarge.to_string(), Limit::LeaseTtl),
        (Error::TooManyLearners.to_string(), Limit::Learners),
        (Error::NoSpace.to_string(), Limit::Quota),
        (Error::TooManyRequests.to_string(), Limit::TooManyRequests),
        ("the TLS handshake timed out".to_owned(), Limit::FirstRequest),
        (write_reply_too_large().message, Limit::WriteReplyBytes),
        (before_number(quorate_member::service::reply_too_large(2, 1)), Limit::ReplyBytes),
    ]
});

fn before_number(status: Status) -> String {
    status.message.chars().take_while(|character| !character.is_ascii_digit()).collect()
}

impl Limit {
    /// Counts one refusal.
    pub(crate) fn count(self) {
        COUNTS.with_label_values(&[LABELS[self as usize]]).inc();
    }

    /// Counts a refusal if a call or a connection has failed with the error `message` of a limit.
    pub(crate) fn count_error(message: &str) {
        let found = MESSAGES.iter().find(|(part, _)| message.contains(part));
        found.into_iter().for_each(|(_, limit)| limit.count());
    }
}

/// Returns the counter of every limit, in the order of their declaration.
pub(super) fn collect() -> Vec<MetricFamily> {
    let mut families = COUNTS.collect();
    families[0].set_metric(LABELS.iter().map(|label| COUNTS.with_label_values(&[label]).metric()).collect());
    families
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_limit_is_documented() {
        let page = include_str!("../../../../../docs/reference/limits.md");
        for label in super::LABELS {
            assert!(page.contains(&format!("`{label}`")), "{label} is missing");
        }
    }
}
