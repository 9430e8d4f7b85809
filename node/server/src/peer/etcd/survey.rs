//! Inspects a running cluster through its peer URLs, before this member starts.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use quorate_core::ClusterId;
use quorate_core::request::Member;
use quorate_etcd::peer::{Answer, Program, Question, Survey};
use quorate_member::url::{Address, Url};
use quorate_system::net::resolve;
use quorate_tls::Connector;

use super::client::Client;

/// The timeout of [`Question::Downgrade`], for which etcd needs a leader.
const DOWNGRADE_TIMEOUT: Duration = Duration::from_secs(3);
/// The wait for a host name. It allows for the 5 s after which a resolver asks its second name server.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(7);

/// A running etcd, or a Quorate member that follows etcd.
#[derive(Debug)]
pub(crate) struct Witness {
    pub(crate) url: Url,
    pub(crate) program: Program,
    pub(crate) cluster: ClusterId,
    /// The member records that it has applied.
    pub(crate) members: Vec<Member>,
}

impl Witness {
    pub(crate) fn is_etcd(&self) -> bool {
        matches!(self.program, Program::Etcd { .. })
    }
}

/// Asks the members of a cluster that may be running etcd.
pub(crate) struct Surveyor {
    client: Client,
    timeout: Duration,
}

impl Surveyor {
    /// `timeout` limits each request. A member that is starting accepts connections, but does not answer yet.
    pub(crate) fn new(connector: &Connector, timeout: Duration) -> Self {
        Self { client: Client::new(connector), timeout }
    }

    /// Asks all `urls` in parallel, and returns those that answer. Returns none as soon as a Quorate member answers that
    /// does not follow etcd, because the cluster is then Quorate's.
    pub(crate) async fn witnesses(&self, urls: &BTreeSet<Url>) -> Vec<Witness> {
        let mut answers: FuturesUnordered<_> = urls.iter().map(|url| self.ask(url)).collect();
        let mut witnesses = Vec::new();
        while let Some(answer) = answers.next().await {
            match answer {
                Some((Program::Quorate { follows_etcd: false }, _)) => return Vec::new(),
                Some((_, witness)) => witnesses.extend(witness),
                None => {}
            }
        }
        witnesses
    }

    async fn ask(&self, url: &Url) -> Option<(Program, Option<Witness>)> {
        if let Address::Tcp { host, port } = url.address() {
            // A slow name server must not make a running etcd look absent. The request reuses the answer, or fails.
            let _ = tokio::time::timeout(LOOKUP_TIMEOUT, resolve(host, *port)).await;
        }
        let Ok(Answer::Version(program)) = self.client.ask(url, ClusterId(0), Question::Version, self.timeout).await
        else {
            return None;
        };
        if program == (Program::Quorate { follows_etcd: false }) {
            return Some((program, None));
        }
        let witness = self.client.members(url, self.timeout).await;
        Some((program, witness.map(|(cluster, members)| Witness { url: url.clone(), program, cluster, members })))
    }

    /// Collects the facts about the cluster of `witnesses`, whose records are `members`.
    pub(crate) async fn survey(&self, witnesses: &[Witness], members: &[Member]) -> Survey {
        Survey { is_downgrading: self.is_downgrading(witnesses).await, ..survey_without_leader(witnesses, members) }
    }

    /// Returns whether an etcd among `witnesses` reports a downgrade.
    pub(crate) async fn is_downgrading(&self, witnesses: &[Witness]) -> bool {
        let etcds = witnesses.iter().filter(|witness| witness.is_etcd());
        let downgrades = etcds.map(|it| self.client.ask(&it.url, it.cluster, Question::Downgrade, DOWNGRADE_TIMEOUT));
        join_all(downgrades).await.iter().any(|answer| matches!(answer, Ok(Answer::Downgrade(true))))
    }
}

/// Returns the facts of [`Surveyor::survey`] except for a downgrade, which etcd can report only while it has a leader.
pub(crate) fn survey_without_leader(witnesses: &[Witness], members: &[Member]) -> Survey {
    let mut survey = Survey { voters: members.iter().filter(|it| !it.is_learner).count(), ..Survey::default() };
    for witness in witnesses {
        let Program::Etcd { server, cluster } = witness.program else { continue };
        let record = members.iter().find(|member| has_url(member, &witness.url) && !member.name.is_empty());
        survey.etcd_members.push((record.map_or_else(|| witness.url.to_string(), |it| it.name.clone()), server));
        survey.cluster_version = survey.cluster_version.max(cluster);
    }
    survey.etcd_members.sort();
    survey.etcd_members.dedup();
    survey
}

/// Returns whether `url` is one of the peer URLs in a member's record.
pub(crate) fn has_url(member: &Member, url: &Url) -> bool {
    member.peer_urls.iter().any(|text| text.parse().as_ref() == Ok(url))
}
