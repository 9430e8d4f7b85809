//! Classifies the reasons why dialling a peer fails.

use std::error::Error;
use std::io::{self, ErrorKind};

use quorate_core::NodeId;
use quorate_member::peer::{CLUSTER_MISMATCH, OTHER_MEMBER};
use quorate_member::status::Reason;
use quorate_system::net::{LookupError, is_out_of_files};
use quorate_tls::{HandshakeError, Refusal as CertificateRefusal};
use tonic::{Code, Status};

use super::dial::chain;
use super::silence::TIMED_OUT;
use super::{HelloError, REMOVED, Refusal, objector};

/// Why a stream that this member has dialled did not open, or has ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum DialError {
    #[error("{}", chain(.0))]
    Connect(#[from] tonic::transport::Error),
    #[error("{}", .0.message())]
    Call(#[from] Status),
    #[error(transparent)]
    Hello(#[from] HelloError),
    #[error(transparent)]
    Refusal(#[from] Refusal),
    #[error("the URL belongs to a different member, {:x}", (.0).0)]
    OtherMember(NodeId),
    #[error("{TIMED_OUT}")]
    Silent,
    #[error("the peer closed the stream")]
    Closed,
    /// The peer has ended the connection with an alert after this side had finished the handshake, as in TLS 1.3.
    #[error(transparent)]
    Alert(HandshakeError),
    #[error("the peer closed the connection right after the TLS handshake")]
    Dismissed,
}

/// The kind of a [`DialError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    OtherCluster,
    OtherMember,
    Refused,
    Unresolved,
    Timeout,
    Tls,
    /// See [`DialError::Dismissed`]. A member does that if the certificate does not cover the source address.
    Dismissed,
    /// One of the two processes does not count as its member for the other.
    Misplaced,
    /// The peer reports that this member was removed.
    Removed,
    /// This process has no file descriptor left.
    OutOfFiles,
    Other,
}

impl DialError {
    pub(super) fn kind(&self) -> Failure {
        match self {
            Self::Connect(error) => of_causes(error),
            Self::Alert(_) => Failure::Tls,
            Self::Dismissed => Failure::Dismissed,
            Self::Refusal(Refusal::Misplaced { .. }) => Failure::Misplaced,
            Self::Call(status) if objector(status).is_some() => Failure::Misplaced,
            Self::Call(status) if status.code() == Code::FailedPrecondition => of_refusal(status.message()),
            Self::Call(status) if status.code() == Code::DeadlineExceeded => Failure::Timeout,
            Self::Call(status) if status.source().is_none() && Reason::of(status.message()) == Reason::RelayTimeout => {
                Failure::Timeout
            }
            Self::Call(status) => of_causes(status),
            Self::Hello(HelloError::Cluster { .. }) => Failure::OtherCluster,
            Self::Hello(HelloError::Member { .. }) | Self::OtherMember(_) => Failure::OtherMember,
            Self::Silent => Failure::Timeout,
            Self::Hello(HelloError::Missing | HelloError::Protocol { .. }) | Self::Refusal(_) | Self::Closed => {
                Failure::Other
            }
        }
    }

    /// Returns the reason without any name or address, if it has such a form.
    pub(super) fn public_reason(&self) -> Option<String> {
        let handshake = match self {
            Self::Alert(alert) => alert.clone(),
            Self::Connect(error) => handshake_error(error)?,
            _ => return matches!(self.kind(), Failure::Dismissed | Failure::Misplaced).then(|| self.to_string()),
        };
        let problem = match &handshake {
            HandshakeError::Refused(CertificateRefusal::UnknownAuthority { .. }) => "is signed by an unknown authority",
            HandshakeError::Refused(CertificateRefusal::OtherName { .. }) => "does not cover the host in its peer URL",
            HandshakeError::Refused(CertificateRefusal::Expired(_)) => "has expired",
            HandshakeError::Refused(CertificateRefusal::NotYetValid(_)) => "is not valid yet",
            HandshakeError::Refused(_) => "is refused; the member's log has the reason",
            _ => return Some(handshake.to_string()),
        };
        Some(format!("the peer's certificate {problem}"))
    }
}

impl Failure {
    /// Returns the name on the page `/setup`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::OtherCluster => "other-cluster",
            Self::OtherMember => "other-member",
            Self::Refused => "refused",
            Self::Unresolved => "unresolved",
            Self::Timeout => "timeout",
            Self::Tls => "tls",
            Self::Dismissed => "dismissed",
            Self::Misplaced => "misplaced",
            Self::Removed | Self::OutOfFiles | Self::Other => "other",
        }
    }

    /// Returns whether a dead process would explain the failure. A proxy in front of such a process causes various errors, so
    /// only those with another known cause are ruled out.
    pub(super) fn suggests_death(self) -> bool {
        matches!(self, Self::Refused | Self::Dismissed | Self::Other)
    }

    /// Returns whether one of the two members has turned the other down.
    pub(super) fn is_rejection(self) -> bool {
        matches!(self, Self::Tls | Self::Dismissed | Self::Misplaced)
    }
}

/// Decodes the peer's [`Refusal`], for which the peer protocol has only the status's message.
fn of_refusal(message: &str) -> Failure {
    match message {
        REMOVED => Failure::Removed,
        _ if message.starts_with(CLUSTER_MISMATCH) => Failure::OtherCluster,
        _ if message.starts_with(OTHER_MEMBER) => Failure::OtherMember,
        _ => Failure::Other,
    }
}

/// Classifies an error of tonic by the I/O error or the unanswered ping that has caused it.
fn of_causes(error: &(dyn Error + 'static)) -> Failure {
    if let Some(error) = error.downcast_ref() {
        of_io(error)
    } else if error.downcast_ref().is_some_and(hyper::Error::is_timeout) {
        Failure::Timeout
    } else {
        error.source().map_or(Failure::Other, of_causes)
    }
}

/// Finds the failed TLS handshake that has caused an error of tonic.
fn handshake_error(error: &(dyn Error + 'static)) -> Option<HandshakeError> {
    error.downcast_ref().map_or_else(|| handshake_error(error.source()?), HandshakeError::of)
}

fn of_io(error: &io::Error) -> Failure {
    match error.kind() {
        _ if error.get_ref().is_some_and(|inner| inner.is::<LookupError>()) => Failure::Unresolved,
        _ if HandshakeError::of(error).is_some() => Failure::Tls,
        _ if is_out_of_files(error) => Failure::OutOfFiles,
        ErrorKind::ConnectionRefused | ErrorKind::NotFound => Failure::Refused,
        ErrorKind::TimedOut | ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable => Failure::Timeout,
        // The `h2` crate keeps only the kind of a TLS alert, and the connector refuses a URL for which it cannot use TLS.
        ErrorKind::InvalidData | ErrorKind::InvalidInput if error.raw_os_error().is_none() => Failure::Tls,
        _ => Failure::Other,
    }
}

#[cfg(test)]
mod tests {
    use quorate_member::peer::seat::{Objection, ProcessId};
    use quorate_tls::{Connector, Files, Options, Trust};
    use rustix::io::Errno;
    use tokio::io::AsyncWriteExt as _;

    use super::super::dial::open_channel;
    use super::*;

    async fn dial(url: &str, connector: &Connector) -> Failure {
        DialError::from(open_channel(&url.parse().unwrap(), connector).await.unwrap_err()).kind()
    }

    #[tokio::test]
    async fn the_cause_of_a_failed_connection_is_found_inside_the_error_of_tonic() {
        let listener = quorate_system::net::listen("127.0.0.1", 0, false).await.unwrap();
        let address = listener.local_addr().unwrap();
        let secure = Connector::new(&Files::default(), Trust::Anyone, Options::default()).unwrap();
        let answer_without_tls = async {
            let (mut stream, _) = quorate_system::net::accept(&listener).await;
            stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
            stream
        };
        let url = format!("https://{address}");
        assert_eq!(tokio::join!(dial(&url, &secure), answer_without_tls).0, Failure::Tls);
        assert_eq!(dial(&url, &Connector::plain()).await, Failure::Tls);
        drop(listener);
        assert_eq!(dial(&url, &secure).await, Failure::Refused);
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(dial(&format!("unix://{}/absent", directory.path().display()), &secure).await, Failure::Refused);
    }

    #[test]
    fn errors_of_the_network_and_of_this_process_suggest_no_death() {
        let suggests_death = |errno: Errno| of_io(&errno.into()).suggests_death();
        assert_eq!([Errno::CONNREFUSED, Errno::CONNRESET].map(suggests_death), [true; 2]);
        assert_eq!([Errno::TIMEDOUT, Errno::HOSTUNREACH, Errno::MFILE, Errno::NFILE].map(suggests_death), [false; 4]);
    }

    #[test]
    fn the_timeout_of_a_service_mesh_suggests_no_death() {
        let kind = |reason| DialError::from(Status::unavailable(format!("upstream connect error: {reason}"))).kind();
        assert_eq!(["connection timeout", "connection failure"].map(kind), [Failure::Timeout, Failure::Other]);
    }

    #[test]
    fn a_refusal_keeps_its_kind_on_the_wire() {
        for (refusal, expected) in [
            (Refusal::Removed, Failure::Removed),
            (HelloError::Cluster { theirs: 1, ours: 2 }.into(), Failure::OtherCluster),
            (HelloError::Member { wanted: 1, ours: 2 }.into(), Failure::OtherMember),
            (HelloError::Missing.into(), Failure::Other),
            (Refusal::Misplaced { member: NodeId(1), why: Objection::Copy, by: ProcessId(None) }, Failure::Misplaced),
        ] {
            assert_eq!(DialError::from(Status::from(refusal)).kind(), expected);
        }
    }
}
