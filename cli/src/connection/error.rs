//! Why a connection to an endpoint failed. The messages are grpc-go's, because scripts match them in etcdctl's output.

use std::io;

use quorate_tls::{Alert, HandshakeError};
use tonic::codegen::http::uri::InvalidUri;

use super::root_cause;

/// Why an endpoint's address is invalid. The strings are the address.
#[derive(Debug, thiserror::Error)]
pub enum AddressError {
    #[error("dial tcp: address {0}: unsupported scheme")]
    Scheme(String),
    #[error("dial tcp: address {0}: missing port in address")]
    MissingPort(String),
    #[error("dial tcp: address {0}: invalid port")]
    InvalidPort(String),
    #[error("dial tcp: address {0}: {1}")]
    InvalidUrl(String, InvalidUri),
}

/// Why a connection could not be established.
#[derive(Debug, thiserror::Error)]
#[error("connection error: desc = \"{}: {}\"", self.stage(), self.detail())]
pub enum ConnectError {
    Address(#[from] AddressError),
    /// The dial timeout elapsed.
    TimedOut,
    /// The name lookup, the connection or the TLS handshake failed.
    Dial {
        address: String,
        error: io::Error,
    },
    /// The connection was established, but failed before the server's first HTTP/2 frame arrived.
    Preface {
        reason: String,
        fault: Option<PrefaceFault>,
    },
}

/// A known cause of [`ConnectError::Preface`]. The HTTP/2 library keeps only the text of the socket's error.
#[derive(Clone, Debug)]
pub enum PrefaceFault {
    /// TLS has failed after the handshake.
    Tls(HandshakeError),
    /// The server's first bytes are not HTTP/2.
    OtherProtocol,
}

impl ConnectError {
    fn stage(&self) -> &'static str {
        match self {
            Self::Preface { .. } => "error reading server preface",
            _ => "transport: Error while dialing",
        }
    }

    /// The message without grpc-go's prefixes.
    pub(crate) fn detail(&self) -> String {
        match self {
            Self::Address(error) => error.to_string(),
            Self::TimedOut => "i/o timeout".to_owned(),
            Self::Dial { address, error } if error.raw_os_error().is_some() => {
                format!("dial tcp {address}: connect: {}", root_cause(error))
            }
            Self::Dial { error, .. } => root_cause(error),
            Self::Preface { reason, .. } => reason.clone(),
        }
    }

    /// The TLS alert with which the server closed the connection, if it sent one.
    pub(crate) fn alert(&self) -> Option<Alert> {
        let tls_error = match self {
            Self::Dial { error, .. } => HandshakeError::of(error),
            Self::Preface { fault: Some(PrefaceFault::Tls(error)), .. } => Some(error.clone()),
            Self::Preface { .. } | Self::Address(_) | Self::TimedOut => None,
        };
        if let Some(HandshakeError::Alert(alert)) = tls_error { Some(alert) } else { None }
    }

    /// Whether the server accepted the connection and then dropped it without giving a reason.
    pub(crate) fn is_dropped(&self) -> bool {
        matches!(self, Self::Preface { .. }) && self.alert().is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_match_grpc_go() {
        let error = io::Error::from(rustix::io::Errno::CONNREFUSED);
        let refused = ConnectError::Dial { address: "a:1".to_owned(), error };
        let dropped = ConnectError::Preface { reason: "EOF".to_owned(), fault: None };
        for (error, description) in [
            (refused, "transport: Error while dialing: dial tcp a:1: connect: connection refused"),
            (ConnectError::TimedOut, "transport: Error while dialing: i/o timeout"),
            (dropped, "error reading server preface: EOF"),
        ] {
            assert_eq!(error.to_string(), format!("connection error: desc = \"{description}\""));
        }
    }
}
