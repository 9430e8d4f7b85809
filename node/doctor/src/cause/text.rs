//! Classifies errors that are available only as text, for library users who call [`Cause::of`] or [`Cause::known`].
//! quoratectl itself classifies typed errors.

use super::{Cause, Problem};

impl Cause {
    /// Diagnoses the message of a failed connection or call.
    pub fn of(error: &str) -> Self {
        Self::known(error).unwrap_or_else(|| Self::unknown(innermost(error)))
    }

    /// Diagnoses the message of a failed connection or call. Returns `None` if the message is not recognised.
    pub fn known(error: &str) -> Option<Self> {
        let after = |text: &str| error.split_once(text).map(|(_, rest)| rest.trim_end_matches('"').to_owned());
        let problem = after("has expired or is not yet valid: valid until ")
            .map(Problem::CertificateExpired)
            .or_else(|| after("has expired or is not yet valid: valid from ").map(Problem::CertificateNotYetValid))
            .or_else(|| after("x509: certificate is valid for ").map(Problem::CertificateForOtherHost))
            .or_else(|| Problem::find(MESSAGES, error))
            .or_else(|| Problem::of_reply(error))
            .or_else(|| after("failed to verify certificate: ").map(Problem::CertificateInvalid));
        problem.map(Self::from)
    }
}

/// Fragments of messages, and the problems that they indicate.
const MESSAGES: &[(&[&str], Problem)] = &[
    (&["signed by unknown authority"], Problem::UntrustedCa),
    (
        &["CertificateRequired", "certificate required", "didn't provide a certificate"],
        Problem::ClientCertificateRequired,
    ),
    (&["CertificateExpired", "expired certificate"], Problem::ClientCertificateExpired),
    (
        &["BadCertificate", "bad certificate", "UnknownCA", "unknown certificate authority"],
        Problem::ClientCertificateRejected,
    ),
    (&["does not look like a TLS handshake"], Problem::NoTls),
    (&["onnection refused"], Problem::ConnectionRefused),
    (&["failed to lookup", "no such host"], Problem::UnresolvedHost),
    (&["missing port in address"], Problem::MissingPort),
    (&["i/o timeout"], Problem::TimedOut),
];

/// Strips grpc-go's prefixes and the OS error number from `error`.
fn innermost(error: &str) -> &str {
    let error = error.rsplit_once("desc = ").map_or(error, |(_, text)| text).trim_matches('"');
    let error = ["transport: Error while dialing: ", "error reading server preface: "]
        .into_iter()
        .fold(error, |error, prefix| error.strip_prefix(prefix).unwrap_or(error));
    error.split_once(" (os error ").map_or(error, |(text, _)| text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_connections_have_causes() {
        let dialing =
            |why: &str| Cause::of(&format!("connection error: desc = \"transport: Error while dialing: {why}\""));
        let x509 = |why: &str| dialing(&format!("tls: failed to verify certificate: x509: {why}"));
        let of = |cause: Cause| (cause.kind, cause.problem);
        for (cause, kind, problem) in [
            (dialing("Connection refused (os error 111)"), "unreachable", "refuses connections"),
            (dialing("i/o timeout"), "unreachable", "does not respond"),
            (
                x509("certificate has expired or is not yet valid: valid until 2021-01-01T00:00:00Z"),
                "certificate",
                "has a certificate that expired at 2021-01-01T00:00:00Z",
            ),
            (
                x509("certificate is valid for a.example, not 127.0.0.1"),
                "certificate",
                "has a certificate for a.example, not 127.0.0.1",
            ),
            (dialing("No route to host (os error 113)"), "unreachable", "does not respond: No route to host"),
            (Cause::of("etcdserver: user name is empty"), "access", "has authentication enabled"),
        ] {
            assert_eq!(of(cause), (kind, problem.to_owned()));
        }
    }
}
