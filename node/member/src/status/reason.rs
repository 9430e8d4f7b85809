//! Recognizes the messages of failed calls. etcd's protocol distinguishes most errors only by their text, and this is
//! the only place that reads the message of a gRPC status.

use std::sync::LazyLock;

use quorate_core::Revision;
use quorate_core::error::Error;

use super::{Code, ERRORS, Status};

/// The error for a compacted revision as a client knows it, because the message does not name the oldest revision.
pub const COMPACTED: Error = Error::Compacted { oldest: Revision(0) };

/// The message with which a proxy reports that it has not sent a request to any member. etcd's clients also repeat a
/// write after this error.
pub const UNREACHABLE: &str = "there is no connection available";
/// The beginning of the message of every refusal for lack of memory.
pub const SHORT_OF_MEMORY: &str = "this member is short of memory";
/// The beginning of the message with which the gRPC proxy refuses for lack of memory.
pub(crate) const PROXY_SHORT_OF_MEMORY: &str = "this proxy is short of memory";
/// The beginning of the message for a write that exceeds a prefix quota.
pub const PREFIX_QUOTA: &str = "prefix quota exceeded";
/// The beginning of the message for a stream whose client has lost its access.
pub(crate) const ACCESS_ENDED: &str = "users or roles have changed, and the watch must be authorized again";
/// The error for a caller who may not read the v2 data. The call is refused instead of leaving that data out, because an
/// incomplete backup would go unnoticed until it is restored.
pub(crate) const BACKUP_DENIED: &str = "the snapshot contains data that v2 authentication \
    protects; pass a v2 user with the role root to `quoratectl snapshot save --user`, or enable v3 authentication";

/// The beginning of the messages of etcd's own errors.
const ETCD_PREFIX: &str = "etcdserver: ";

static MESSAGES: LazyLock<Vec<String>> = LazyLock::new(|| ERRORS.iter().map(Error::to_string).collect());

/// Why a server has failed a call, according to its message. Compare it with an [`Error`] to test for that error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reason {
    /// One of the errors with a fixed message.
    Error(Error),
    /// A proxy or a stopping member has not accepted the request.
    Unreachable,
    /// The member or the proxy is short of memory, and the client already holds its share.
    ShortOfMemory,
    /// The write exceeds a prefix quota.
    PrefixQuota,
    /// Users or roles have changed, so a watch must be authorized again.
    AccessEnded,
    /// A backup needs the password of a v2 user.
    BackupDenied,
    /// A request or a response exceeds gRPC's size limit.
    MessageTooLarge,
    /// The timeout that the client sent with the request has expired in the server's gRPC library.
    Expired,
    /// An HTTP server without gRPC has responded.
    NotGrpc,
    /// A proxy of another maker, such as a service mesh, reports a timeout or a missing route.
    RelayTimeout,
    /// The message is not recognized.
    Other,
}

impl Reason {
    /// Classifies the message of a gRPC status.
    #[must_use]
    pub fn of(message: &str) -> Self {
        match message {
            _ if let Some(error) = find(|known| known == message) => Self::Error(error),
            UNREACHABLE => Self::Unreachable,
            BACKUP_DENIED => Self::BackupDenied,
            "Timeout expired" => Self::Expired,
            _ if message.starts_with(PREFIX_QUOTA) => Self::PrefixQuota,
            _ if message.starts_with(ACCESS_ENDED) => Self::AccessEnded,
            // A client library quotes this text from the frame that closes the connection.
            _ if message.contains(SHORT_OF_MEMORY) || message.contains(PROXY_SHORT_OF_MEMORY) => Self::ShortOfMemory,
            _ if message.contains("message larger than max") => Self::MessageTooLarge,
            _ if message.contains("404 Not Found") || message.contains("HTTP status code 404") => Self::NotGrpc,
            _ if ["timed out", "timeout", "unreachable", "No route"].iter().any(|it| message.contains(it)) => {
                Self::RelayTimeout
            }
            _ => Self::Other,
        }
    }

    /// Classifies `text` as [`Reason::of`] does, but also finds an error that `text` quotes at its end, or that lacks etcd's
    /// prefix. The reason of a canceled watch has these forms, and so have some errors of older etcd versions.
    ///
    /// A quoted error may come from one of several steps, so do not conclude from it that a request has had no effect.
    #[must_use]
    pub fn within(text: &str) -> Self {
        let innermost = without_prefix(text);
        find(|known| without_prefix(known) == innermost).map_or_else(|| Self::of(text), Self::Error)
    }
}

impl PartialEq<Error> for Reason {
    fn eq(&self, other: &Error) -> bool {
        matches!(self, Self::Error(error) if error == other)
    }
}

/// Whether `message` is one of etcd's own errors, known or not, as opposed to an error of the transport.
#[must_use]
pub fn is_etcd_error(message: &str) -> bool {
    message.starts_with(ETCD_PREFIX)
}

/// Whether `text` is the result of [`Status::to_go_string`] for a status with this `code`.
#[must_use]
pub fn is_go_string(text: &str, code: Code) -> bool {
    text.starts_with(&Status::new(code, "").to_go_string())
}

/// Translates tonic's error for an oversized message into grpc-go's. tonic has no type for that error.
#[must_use]
pub fn too_large_as_in_go(message: &str) -> Option<String> {
    let sizes = message.strip_prefix("Error, decoded message length too large: found ")?.strip_suffix(" bytes")?;
    let (found, limit) = sizes.split_once(" bytes, the limit is: ")?;
    Some(format!("grpc: received message larger than max ({found} vs. {limit})"))
}

fn find(is_match: impl Fn(&str) -> bool) -> Option<Error> {
    MESSAGES.iter().position(|known| is_match(known)).map(|index| ERRORS[index].clone())
}

/// Returns the text after the prefix of etcd's server, or after that of its auth package.
fn without_prefix(text: &str) -> &str {
    text.rsplit_once(ETCD_PREFIX).or_else(|| text.rsplit_once("auth: ")).map_or(text, |(_, rest)| rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_error_is_recognized_by_its_message() {
        for error in ERRORS {
            let status = Status::from(error.clone());
            assert_eq!(Reason::of(&status.message), *error);
            assert_eq!(Reason::within(&status.message), *error);
        }
    }

    #[test]
    fn other_messages_are_recognized() {
        for (message, reason) in [
            (UNREACHABLE, Reason::Unreachable),
            (BACKUP_DENIED, Reason::BackupDenied),
            ("Timeout expired", Reason::Expired),
            ("prefix quota exceeded: \"a/\" uses 9 live bytes", Reason::PrefixQuota),
            ("error reading from server: this member is short of memory", Reason::ShortOfMemory),
            ("grpc: received message larger than max (9 vs. 8)", Reason::MessageTooLarge),
            ("grpc-status header missing, mapped from HTTP status code 404", Reason::NotGrpc),
        ] {
            assert_eq!(Reason::of(message), reason);
        }
    }

    #[test]
    fn only_within_finds_a_quoted_or_unprefixed_error() {
        for (text, error) in [
            ("rpc error: code = PermissionDenied desc = etcdserver: permission denied", Error::PermissionDenied),
            ("auth: permission denied", Error::PermissionDenied),
            ("mvcc: required revision has been compacted", COMPACTED),
        ] {
            assert_eq!((Reason::of(text), Reason::within(text)), (Reason::Other, Reason::Error(error)));
        }
        let ended = format!("{ACCESS_ENDED}: {}", Error::InvalidAuthToken);
        assert_eq!(Reason::of(&ended), Reason::AccessEnded);
        assert_eq!(Reason::within(&ended), Error::InvalidAuthToken);
        assert_eq!(Reason::within("open /a/b: permission denied"), Reason::Other);
    }
}
