//! Maps the errors of connections and calls to the known problems.

use std::io;

use quorate_doctor::cause::{Cause, Problem};
use quorate_doctor::kind;
use quorate_system::net::LookupError;
use quorate_tls::{Alert, HandshakeError, Refusal};
use tonic::{Code, Status};

use crate::connection::{AddressError, ConnectError, PrefaceFault};
use crate::failure::find_source;

/// Diagnoses a failed call.
pub(crate) fn of_failed_call(status: &Status) -> Cause {
    let quoted = || Cause {
        kind: kind::UNREACHABLE,
        problem: format!("fails calls: {}", status.message()),
        advice: "look for the reason in the server's log".to_owned(),
    };
    of_status(status).map_or_else(quoted, Cause::from)
}

/// Classifies a failed connection.
pub(super) fn of_connection(error: &ConnectError) -> Option<Problem> {
    match error {
        ConnectError::Address(AddressError::MissingPort(_)) => Some(Problem::MissingPort),
        ConnectError::Address(_) => Some(Problem::InvalidAddress),
        ConnectError::TimedOut => Some(Problem::TimedOut),
        ConnectError::Dial { error, .. } => of_io(error),
        ConnectError::Preface { fault: Some(PrefaceFault::OtherProtocol), .. } => Some(Problem::NotClientPort),
        ConnectError::Preface { .. } => of_alert(error.alert()?),
    }
}

/// Classifies a failed call. For a call that timed out, the error of its latest attempt takes precedence.
fn of_status(status: &Status) -> Option<Problem> {
    find_source(status)
        .and_then(of_connection)
        .or_else(|| find_source(status).and_then(of_status))
        .or_else(|| Problem::of_reply(status.message()))
        .or_else(|| (status.code() == Code::DeadlineExceeded).then_some(Problem::TimedOut))
}

fn of_io(error: &io::Error) -> Option<Problem> {
    match (HandshakeError::of(error), error.kind()) {
        (Some(HandshakeError::Refused(refusal)), _) => Some(of_refusal(&refusal)),
        (Some(HandshakeError::Alert(alert)), _) => of_alert(alert),
        (Some(HandshakeError::NotTls(_)), _) => Some(Problem::NoTls),
        (_, io::ErrorKind::ConnectionRefused) => Some(Problem::ConnectionRefused),
        (_, io::ErrorKind::NotFound) if error.raw_os_error().is_some() => Some(Problem::MissingSocket),
        (_, io::ErrorKind::TimedOut) => Some(Problem::TimedOut),
        _ => error.get_ref()?.is::<LookupError>().then_some(Problem::UnresolvedHost),
    }
}

/// Classifies this client's rejection of the server's certificate.
fn of_refusal(refusal: &Refusal) -> Problem {
    match refusal {
        Refusal::Expired(time) => Problem::CertificateExpired(time.to_string()),
        Refusal::NotYetValid(time) => Problem::CertificateNotYetValid(time.to_string()),
        Refusal::OtherName { names, host } => Problem::CertificateForOtherHost(format!("{names}, not {host}")),
        Refusal::UnknownAuthority { .. } => Problem::UntrustedCa,
        other => Problem::CertificateInvalid(other.to_string()),
    }
}

/// Classifies the server's rejection of this client's certificate.
fn of_alert(alert: Alert) -> Option<Problem> {
    match alert {
        Alert::CertificateRequired => Some(Problem::ClientCertificateRequired),
        Alert::CertificateExpired => Some(Problem::ClientCertificateExpired),
        Alert::BadCertificate | Alert::UnknownCA => Some(Problem::ClientCertificateRejected),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_tls::Timestamp;

    use super::*;

    fn dial(error: impl Into<io::Error>) -> ConnectError {
        ConnectError::Dial { address: "a:1".to_owned(), error: error.into() }
    }

    #[test]
    fn connection_errors_are_classified_by_type() {
        let tls = |error| dial(io::Error::other(error));
        let fault = Some(PrefaceFault::Tls(HandshakeError::Alert(Alert::CertificateRequired)));
        for (error, expected) in [
            (dial(io::ErrorKind::ConnectionRefused), Some(Problem::ConnectionRefused)),
            (dial(io::Error::other("connection refused")), None),
            (AddressError::MissingPort("a".to_owned()).into(), Some(Problem::MissingPort)),
            (tls(HandshakeError::NotTls(String::new())), Some(Problem::NoTls)),
            (
                tls(HandshakeError::Refused(Refusal::Expired(Timestamp(0)))),
                Some(Problem::CertificateExpired("1970-01-01T00:00:00Z".to_owned())),
            ),
            (ConnectError::Preface { reason: String::new(), fault }, Some(Problem::ClientCertificateRequired)),
        ] {
            assert_eq!(of_connection(&error), expected, "{error}");
        }
    }

    #[test]
    fn a_timeout_is_explained_by_the_latest_attempt() {
        let mut status = Status::deadline_exceeded("");
        assert_eq!(of_status(&status), Some(Problem::TimedOut));
        status.set_source(Arc::new(dial(io::ErrorKind::ConnectionRefused)));
        assert_eq!(of_status(&status), Some(Problem::ConnectionRefused));
    }
}
