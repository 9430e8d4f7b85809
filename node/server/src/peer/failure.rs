//! Classifies the reasons why dialling a peer fails.

use super::{CLUSTER_MISMATCH, REMOVED};

/// The kinds of failed connections, each with fragments of its errors. Peers and tonic report these only as text.
const FAILURES: &[(&str, &[&str])] = &[
    ("other-cluster", &[CLUSTER_MISMATCH]),
    ("other-member", &["expects member", "belongs to a different member"]),
    ("refused", &["onnection refused", "No such file"]),
    ("unresolved", &["no such host", "lookup"]),
    ("timeout", &["timed out", "timeout", "unreachable", "No route"]),
    ("tls", &["tls:", "TLS", "ertificate", "fatal alert"]),
];

/// Returns the kind of `error`, as the page `/setup` names it.
pub(crate) fn kind(error: &str) -> &'static str {
    let known = FAILURES.iter().find(|(_, fragments)| fragments.iter().any(|it| error.contains(it)));
    known.map_or("other", |(kind, _)| kind)
}

/// Returns whether a dead process would explain `error`. A proxy in front of such a process causes various errors, so only
/// those with another known cause are ruled out.
pub(super) fn suggests_death(error: &str) -> bool {
    matches!(kind(error), "refused" | "other") && error != REMOVED && !error.contains("Too many open files")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_names_certificates_and_this_process_suggest_no_death() {
        assert_eq!(
            ["Connection refused", "Connection reset by peer", "tls handshake eof"].map(suggests_death),
            [true; 3]
        );
        let others = ["lookup m1: no such host", "tls: failed to verify certificate", "Too many open files", REMOVED];
        assert_eq!(others.map(suggests_death), [false; 4]);
    }
}
