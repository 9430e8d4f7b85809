//! Counts how often each limit was hit. `docs/reference/limits.md` describes the limits.
//!
//! The counters belong to the process, because its listeners know no member.

use std::fmt::Write as _;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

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

static COUNTS: [AtomicU64; LABELS.len()] = [const { AtomicU64::new(0) }; LABELS.len()];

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
        COUNTS[self as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a refusal if a call or a connection has failed with the error `message` of a limit.
    pub(crate) fn count_error(message: &str) {
        let found = MESSAGES.iter().find(|(part, _)| message.contains(part));
        found.into_iter().for_each(|(_, limit)| limit.count());
    }
}

/// Renders the counters in Prometheus text format.
pub(crate) fn render() -> String {
    let mut text = "# HELP quorate_refusals_total Number of calls and connections that were refused, by limit.\n\
                    # TYPE quorate_refusals_total counter\n"
        .to_owned();
    for (label, count) in LABELS.iter().zip(&COUNTS) {
        let count = count.load(Ordering::Relaxed);
        writeln!(text, "quorate_refusals_total{{limit=\"{label}\"}} {count}").expect("writing to memory cannot fail");
    }
    text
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
