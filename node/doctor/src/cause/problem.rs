//! The known reasons why an endpoint cannot be used, how errors map to them, and the advice for each.

use quorate_core::error::Error;
use quorate_member::status::Reason;

use super::{Cause, DISK_SPACE, SHORT_OF_DISK, SHORT_OF_MEMORY, STALLED};
use crate::{kind, runbook};

/// A known reason why an endpoint cannot be used. The strings are details that appear in the message.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Problem {
    ConnectionRefused,
    UnresolvedHost,
    MissingSocket,
    MissingPort,
    InvalidAddress,
    NotClientPort,
    TimedOut,
    Hung,
    NoLeader,
    ShortOfDisk(String),
    OutOfService(String),
    NoCommit,
    PutsRefused,
    AwaitsRestore,
    PausedForRestore,
    LoginTimedOut,
    Starting,
    AwaitingMembers(String),
    NoTls,
    TlsRequired,
    PlainScheme,
    UntrustedCa,
    CertificateExpired(String),
    CertificateNotYetValid(String),
    CertificateForOtherHost(String),
    CertificateInvalid(String),
    ClientCertificateRequired,
    ClientCertificateExpired,
    ClientCertificateRejected,
    DroppedAfterHandshake,
    LoginRequired,
    WrongPassword,
    PermissionDenied,
    InvalidToken,
}

/// Fragments of the errors in a member's status that describe the whole cluster.
const WRITE_FAILURES: &[(&[&str], Problem)] = &[
    (&["writes do not commit"], Problem::NoCommit),
    (&["puts are refused"], Problem::PutsRefused),
    (&["awaits a restore"], Problem::AwaitsRestore),
    (&["paused for a restore"], Problem::PausedForRestore),
];

impl Problem {
    /// Classifies the message of a gRPC status.
    pub fn of_reply(message: &str) -> Option<Self> {
        Some(match Reason::within(message) {
            Reason::Error(Error::UserEmpty) => Self::LoginRequired,
            Reason::Error(Error::AuthFailed) => Self::WrongPassword,
            Reason::Error(Error::PermissionDenied) => Self::PermissionDenied,
            Reason::Error(Error::InvalidAuthToken) => Self::InvalidToken,
            Reason::Error(Error::NoLeader) => Self::NoLeader,
            Reason::Error(
                Error::Timeout | Error::TimeoutLeaderFailed | Error::TimeoutConnectionLost | Error::TimeoutWaitApplied,
            )
            | Reason::Expired => Self::TimedOut,
            Reason::NotGrpc => Self::NotClientPort,
            _ => return None,
        })
    }

    /// Classifies a member's report that the cluster's writes fail.
    pub(super) fn of_writes(report: &str) -> Option<Self> {
        Self::find(WRITE_FAILURES, report)
    }

    /// The first problem in `table` that has a fragment in `message`.
    fn find(table: &[(&[&str], Self)], message: &str) -> Option<Self> {
        let row = table.iter().find(|(fragments, _)| fragments.iter().any(|fragment| message.contains(fragment)));
        row.map(|(_, problem)| problem.clone())
    }

    /// Classifies the text of a failed `/health`, if the reason is a stall, or the lack of a leader, of commits or of room.
    pub fn of_health(text: &str) -> Option<Self> {
        let page: serde_json::Value = serde_json::from_str(text).ok()?;
        let reason = page["reason"].as_str()?;
        if let Some(at) = [SHORT_OF_DISK, SHORT_OF_MEMORY, STALLED].iter().find_map(|cause| reason.find(cause)) {
            return Some(Self::OutOfService(reason[at..].to_owned()));
        }
        if Self::of_writes(reason) == Some(Self::NoCommit) {
            return Some(Self::NoCommit);
        }
        match reason.split_once("waiting for initial members to start: ") {
            Some((_, names)) => Some(Self::AwaitingMembers(names.to_owned())),
            None => reason.contains("RAFT NO LEADER").then_some(Self::NoLeader),
        }
    }
}

impl From<Problem> for Cause {
    fn from(problem: Problem) -> Self {
        let unreachable = |problem: &str, advice| Self::new(kind::UNREACHABLE, problem, advice);
        let tls = |problem: &str, advice| Self::new(kind::TLS, problem, advice);
        let certificate = |problem: &str, advice| Self::new(kind::CERTIFICATE, problem, advice);
        let access = |problem: &str, advice| Self::new(kind::ACCESS, problem, advice);
        match problem {
            Problem::ConnectionRefused => {
                unreachable("refuses connections", "start the server, or correct the address")
            }
            Problem::UnresolvedHost => {
                unreachable("has a host name that does not resolve", "check the spelling and your DNS records")
            }
            Problem::MissingPort => unreachable("has no port number", "add the client port, which is usually 2379"),
            Problem::NotClientPort => unreachable(
                "is not an etcd client port",
                "use the port from --listen-client-urls, which is usually 2379",
            ),
            Problem::TimedOut => unreachable("does not respond", "check the address and the network connection"),
            Problem::MissingSocket => unreachable("has no socket file", "start the server, or correct the path"),
            Problem::InvalidAddress => {
                unreachable("is not a valid address", "write it as http://HOST:PORT or https://HOST:PORT")
            }
            Problem::Hung => unreachable(
                "accepts connections, but does not respond",
                "check whether the process is paused, overloaded, blocked on its disk or still starting",
            ),
            Problem::ShortOfDisk(shortage) => Self::new(
                DISK_SPACE,
                format!("is {shortage}"),
                "free that much space on the disk, or enlarge it; the member then resumes by itself",
            ),
            Problem::OutOfService(shortage) => {
                let cause = Self::of_own_error(&shortage);
                Self { problem: format!("serves no clients, because it {}", cause.problem), ..cause }
            }
            Problem::NoCommit => Self::new(
                kind::NO_COMMIT,
                "cannot commit any writes, because too few voters store new entries",
                "start the members that are down, and check whether the others' disks are full or hang",
            ),
            Problem::PutsRefused => Self::new(
                kind::PUTS_REFUSED,
                "refuses puts, because no quorum of reachable voters has room",
                "start the members that are down, make room on the others, or delete keys and compact",
            ),
            Problem::AwaitsRestore => Self::new(
                kind::AWAITS_RESTORE,
                "awaits a restore, and serves no keys until then",
                "run quoratectl restore with a backup file or the archive's URL",
            ),
            Problem::PausedForRestore => Self::new(
                kind::PAUSED_FOR_RESTORE,
                "is paused for a restore, and serves no keys until that ends",
                "wait; if the restore's command has died, the pause ends by itself within 15 seconds",
            ),
            Problem::NoLeader => Self::new(
                kind::NO_LEADER,
                "has no leader, so it cannot accept logins or writes",
                format!(
                    "start a majority of the members, and check the network between them. If a majority is lost for good, \
                     see {}",
                    runbook::LOST_QUORUM
                ),
            ),
            Problem::LoginTimedOut => unreachable(
                "accepts connections, but does not complete a login",
                "check that a majority of the members responds, or raise --command-timeout",
            ),
            Problem::PlainScheme => tls(
                "requires TLS, but the certificate flags have no effect without an https:// URL",
                "use https:// in --endpoints",
            ),
            Problem::Starting => Self::new(
                kind::STARTING,
                "is starting and has not caught up with a leader yet",
                format!(
                    "wait, or start the other members if no majority is running; the member's log shows what it is waiting \
                     for. If a majority is lost for good, see {}",
                    runbook::LOST_QUORUM
                ),
            ),
            Problem::AwaitingMembers(names) => Self::new(
                kind::STARTING,
                format!("is running, but its new cluster is waiting for {names}"),
                format!(
                    "start {names}; if that is done, check that the members have the same --initial-cluster and can \
                     reach each other's peer URLs. With TLS, each peer certificate must also cover the address from \
                     which its member connects"
                ),
            ),
            Problem::NoTls => tls("does not use TLS", "use http:// and remove the certificate flags"),
            Problem::TlsRequired => tls("requires TLS", "use https:// and pass the CA certificate with --cacert"),
            Problem::UntrustedCa => certificate(
                "has a certificate from an untrusted certificate authority (CA)",
                "pass the CA certificate with --cacert",
            ),
            Problem::CertificateExpired(time) => {
                certificate(&format!("has a certificate that expired at {time}"), "renew the certificate")
            }
            Problem::CertificateNotYetValid(time) => certificate(
                &format!("has a certificate that is not valid before {time}"),
                "check the clocks on this machine and on the machine that issued the certificate",
            ),
            Problem::CertificateForOtherHost(names) => certificate(
                &format!("has a certificate for {names}"),
                "use an address that the certificate covers, or issue a certificate for this address",
            ),
            Problem::CertificateInvalid(why) => {
                certificate(&format!("has an invalid certificate: {why}"), "replace the certificate")
            }
            Problem::ClientCertificateRequired => {
                access("requires a client certificate", "pass one with --cert and --key")
            }
            Problem::ClientCertificateExpired => {
                access("rejects the client certificate because it has expired", "renew the certificate in --cert")
            }
            Problem::ClientCertificateRejected => access(
                "rejects the client certificate, or requires one",
                "use --cert and --key to pass a certificate from a CA that the server trusts",
            ),
            Problem::DroppedAfterHandshake => access(
                "closes connections immediately, possibly because it rejects the client certificate",
                "check --cert and --key, and look for the reason in the server's log",
            ),
            Problem::LoginRequired => access("has authentication enabled", "log in with --user NAME"),
            Problem::WrongPassword => access("rejects the user name or password", "check --user and --password"),
            Problem::PermissionDenied => access("denies permission to this user", "retry with --user root"),
            Problem::InvalidToken => access("rejects the auth token", "pass a new token with --auth-jwt-token"),
        }
    }
}
