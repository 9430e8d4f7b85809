//! A Quorate member's report about its flags and its peer connections, from `GET /setup`, and the mistakes that it shows.

use serde_json::Value;

use crate::cause::{Cause, Problem};
use crate::data_loss::DataLoss;
use crate::kind::{self, OTHER_CLUSTER};
use crate::runbook;

/// The parsed page. Texts are empty if the member withholds them because authentication is enabled.
#[derive(Clone, Debug, Default)]
#[allow(missing_docs)]
pub struct Setup {
    pub data_dir: String,
    /// One client URL of each member of the cluster.
    pub client_urls: Vec<String>,
    pub has_unused_client_certificate: bool,
    pub has_unused_peer_certificate: bool,
    /// Whether the member's data makes it a cluster of one, although `--initial-cluster` lists others.
    pub ignores_initial_cluster: bool,
    pub leader_priority: u64,
    /// Whether the member's vote does not count, for example while it recovers from a lost disk.
    pub lacks_vote: bool,
    pub peers: Vec<Peer>,
    pub data_loss: Option<DataLoss>,
    /// Whether the member was restored offline, and waits for others with the same state.
    pub waits_after_restore: bool,
    /// Whether the member's flags give it other peer URLs than the member list.
    pub is_displaced: bool,
}

/// The result of the member's latest attempt to dial another member.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub struct Peer {
    pub id: u64,
    pub name: String,
    /// The kind of failure, or `None` if the connection is open.
    pub failure: Option<String>,
    pub(crate) round_trip_ms: Option<f64>,
    url: String,
    error: String,
}

impl Setup {
    /// Parses the page. The result is empty if `text` is not such a page.
    pub fn parse(text: &str) -> Self {
        let page: Value = serde_json::from_str(text).unwrap_or_default();
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let peer = |peer: &Value| {
            Some(Peer {
                id: u64::from_str_radix(peer["id"].as_str()?, 16).ok()?,
                name: text(&peer["name"]).or_else(|| text(&peer["id"]))?,
                failure: text(&peer["failure"]),
                round_trip_ms: peer["round_trip_ms"].as_f64(),
                url: text(&peer["url"]).unwrap_or_else(|| "its peer URL".to_owned()),
                error: text(&peer["error"]).unwrap_or_else(|| "the member's log has the error".to_owned()),
            })
        };
        let mut peers: Vec<Peer> = page["peers"].as_array().into_iter().flatten().filter_map(peer).collect();
        peers.sort_by(|a, b| a.name.cmp(&b.name));
        Self {
            client_urls: page["client_urls"].as_array().into_iter().flatten().filter_map(text).collect(),
            data_dir: text(&page["data_dir"]).unwrap_or_default(),
            has_unused_client_certificate: page["unused_client_certificate"] == true,
            has_unused_peer_certificate: page["unused_peer_certificate"] == true,
            ignores_initial_cluster: page["ignores_initial_cluster"] == true,
            leader_priority: page["leader_priority"].as_u64().unwrap_or(0),
            lacks_vote: page["lacks_vote"] == true,
            peers,
            data_loss: DataLoss::parse(&page),
            waits_after_restore: page["waits_after_restore"] == true,
            is_displaced: page["is_displaced"] == true,
        }
    }

    /// Describes a `--cert-file` that has no effect.
    pub fn unused_client_certificate(&self) -> Option<Cause> {
        self.has_unused_client_certificate.then(|| {
            Cause::new(
                kind::TLS,
                "does not use TLS for clients: it has --cert-file, but no https:// URL",
                "use https:// in the server's --listen-client-urls and --advertise-client-urls",
            )
        })
    }

    /// Diagnoses a `problem` of this member. If the member lacks a leader, it adds the failed peer connections. If one of
    /// them shows a mistake, its advice replaces the advice to start members.
    pub fn explain(&self, problem: Problem) -> Cause {
        if matches!(problem, Problem::OutOfService(_) | Problem::NoCommit) {
            return problem.into();
        }
        let cause = match (&self.data_loss, problem) {
            (Some(loss), _) if loss.is_quorum_lost() => return loss.cause(),
            (Some(loss), _) => loss.cause(),
            (None, Problem::AwaitingMembers(names)) if self.waits_after_restore => Cause::new(
                kind::STARTING,
                format!("was restored offline, and is waiting for {names} to start from the same backup"),
                format!(
                    "restore that backup for {names} too. A member that is already running has other data, so waiting \
                     for it does not help: see {}",
                    runbook::FORMER_CLUSTER
                ),
            ),
            (None, problem) => problem.into(),
        };
        let failed = || self.peers.iter().filter_map(|peer| Some((peer, peer.cause()?)));
        let problems = Vec::from_iter(failed().map(|(_, cause)| cause.problem)).join(", and ");
        match failed().find(|(peer, _)| !peer.may_be_down()) {
            Some((_, Cause { advice, .. })) => {
                Cause::new(cause.kind, format!("{}. It {problems}", cause.problem), advice)
            }
            None if problems.is_empty() => cause,
            None if self.is_displaced => Cause::new(
                cause.kind,
                format!("{}. Its peer URLs are not those in the member list, and it {problems}", cause.problem),
                format!(
                    "start a majority of the members. If they have new addresses, give each the current URLs of all in \
                     --initial-cluster, and its own in --initial-advertise-peer-urls: see {}",
                    runbook::MOVES
                ),
            ),
            None => {
                let moves = format!("If members have new addresses, see {}", runbook::MOVES);
                Cause { advice: format!("{}. This member {problems}. {moves}", cause.advice), ..cause }
            }
        }
    }
}

impl Peer {
    /// Whether a stopped or hung peer would explain the failure.
    pub(crate) fn may_be_down(&self) -> bool {
        matches!(self.failure.as_deref(), Some("refused" | "timeout" | "other"))
    }

    /// Describes the failure, phrased to follow the name of the member that dials.
    pub fn cause(&self) -> Option<Cause> {
        let Self { name, url, error, .. } = self;
        let (why, advice) = match self.failure.as_deref()? {
            OTHER_CLUSTER => {
                return Some(Cause::new(
                    OTHER_CLUSTER,
                    format!("finds that {name} at {url} belongs to another cluster"),
                    "give all members the same --initial-cluster and --initial-cluster-token, and an added member \
                     --initial-cluster-state=existing. A member keeps the cluster of its existing data, so also move \
                     aside the data directory of the member that has run with other flags. Its keys do not carry over",
                ));
            }
            "other-member" => (
                "a different member answers there",
                format!(
                    "correct {name}'s peer URL. If {name} was removed and added again, move its old data directory aside"
                ),
            ),
            "refused" => ("connection refused", format!("check that {name}'s --listen-peer-urls covers that address")),
            "unresolved" => ("the host name does not resolve", "check the spelling and your DNS records".to_owned()),
            "timeout" => ("no response", "check the firewall and the network between the members".to_owned()),
            "tls" => (
                error.as_str(),
                "check --peer-cert-file, --peer-trusted-ca-file and the scheme of the peer URLs on both members"
                    .to_owned(),
            ),
            "dismissed" => (
                error.as_str(),
                format!(
                    "{name}'s log has the reason. If it refuses the source address, give this member a peer certificate that \
                     covers the address from which it connects"
                ),
            ),
            "misplaced" => (error.as_str(), format!("waiting does not help: see {}", runbook::MOVES)),
            _ => (
                error.as_str(),
                format!("check that {name}'s --listen-peer-urls has that scheme and port, and read its log"),
            ),
        };
        Some(Cause::new(kind::PEER, format!("cannot connect to {name} at {url} ({why})"), advice))
    }
}
