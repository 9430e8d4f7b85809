//! Decides whether a client may use a discovered address, which is any address that the user has not given.
//!
//! From this machine, an advertised URL such as `http://127.0.0.1:2379` may lead to another cluster. Every connection
//! to such an address is therefore checked before it carries a password, a token or a call.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard};

use quorate_api::etcdserverpb::kv_client::KvClient;
use quorate_api::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_api::etcdserverpb::{Member, MemberListRequest, ResponseHeader, StatusRequest, TxnRequest};
use tonic::{Code, Status};

use super::{Attempt, Client, address};
use crate::failure::find_source;
use crate::web;

/// The endpoints that the user has given, and the clusters behind them.
pub(super) struct Scope {
    given: Vec<String>,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    clusters: BTreeSet<u64>,
    members: BTreeSet<u64>,
}

impl Scope {
    pub(super) fn new(given: Vec<String>) -> Self {
        Self { given, known: Mutex::default() }
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().expect("nothing panics while it is locked")
    }
}

/// Why a discovered address is not used.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("that URL has no TLS, so the credentials were not sent to it")]
    NoTls,
    #[error("a member of another cluster, {0:x}, responds at that URL")]
    OtherCluster(u64),
    #[error("the server at that URL is not known to be a member, so the credentials were not sent to it")]
    Unidentified,
}

impl Refusal {
    /// Returns the refusal that has caused `status`.
    pub(crate) fn of(status: &Status) -> Option<Self> {
        find_source(status).copied()
    }

    pub(crate) fn advice(self) -> &'static str {
        match self {
            Self::NoTls => "add the member's https address to --endpoints, or to its --advertise-client-urls",
            Self::OtherCluster(_) => {
                "correct that server's --data-dir and --initial-cluster, or the member's --advertise-client-urls"
            }
            Self::Unidentified => "add the member's address to --endpoints",
        }
    }
}

impl From<Refusal> for Status {
    fn from(refusal: Refusal) -> Self {
        let mut status = Self::failed_precondition(refusal.to_string());
        status.set_source(std::sync::Arc::new(refusal));
        status
    }
}

impl Client {
    /// Lists the members, and allows the clients from [`at`](Self::at) to reach them.
    pub(crate) async fn discover(&self, request: MemberListRequest) -> Result<Vec<Member>, Status> {
        let list = self.member_list(request).await?;
        let header = match list.header.filter(|header| header.cluster_id != 0) {
            Some(header) => Some(header),
            // A gRPC proxy lists itself, and names no cluster.
            None => self.status(StatusRequest {}).await.ok().and_then(|status| status.header),
        };
        self.scope.known().clusters.extend(header.map(|header| header.cluster_id));
        self.allow_members(list.members.iter().map(|member| member.id));
        Ok(list.members)
    }

    /// Allows the clients from [`at`](Self::at) to reach the members with these IDs, which a given endpoint has named.
    pub(crate) fn allow_members(&self, ids: impl IntoIterator<Item = u64>) {
        self.scope.known().members.extend(ids);
    }

    /// Returns the client URLs of `member` that are worth trying. If all would be refused for lack of TLS, it returns
    /// them all, so that the caller reports the refusal.
    pub(crate) fn urls_of(&self, member: &Member) -> Vec<String> {
        let allowed = Vec::from_iter(member.client_ur_ls.iter().filter(|url| !self.would_leave_tls(url)).cloned());
        if allowed.is_empty() { member.client_ur_ls.clone() } else { allowed }
    }

    /// Checks a new connection before its first use.
    pub(super) async fn admit(&self, attempt: &Attempt) -> Result<(), Status> {
        let endpoint = &self.config.endpoints[attempt.link().endpoint];
        if self.is_given(endpoint) {
            return Ok(());
        }
        if self.would_leave_tls(endpoint) {
            return Err(Refusal::NoTls.into());
        }
        match self.answered(self.anonymous_header(attempt)).await {
            Ok(header) => Ok(self.check_header(&header)?),
            Err(_) if !self.has_credentials() => Ok(()),
            // With authentication, a learner answers no anonymous call.
            Err(status) => match web::member_id(&self.config, endpoint).await {
                Some(id) if self.scope.known().members.contains(&id) => Ok(()),
                _ if status.code() == Code::Unavailable => Err(status),
                _ => Err(Refusal::Unidentified.into()),
            },
        }
    }

    fn check_header(&self, header: &ResponseHeader) -> Result<(), Refusal> {
        let known = self.scope.known();
        if known.clusters.contains(&header.cluster_id) {
            Ok(())
        } else if !known.clusters.is_empty() {
            Err(Refusal::OtherCluster(header.cluster_id))
        } else if known.members.contains(&header.member_id) || !self.has_credentials() {
            Ok(())
        } else {
            Err(Refusal::Unidentified)
        }
    }

    /// Returns the header of a reply that needs neither a login nor a quorum.
    async fn anonymous_header(&self, attempt: &Attempt) -> Result<ResponseHeader, Status> {
        // `Status` may require a login, but an empty transaction requires no permission.
        if self.has_credentials()
            && let Ok(response) = KvClient::new(attempt.clone()).txn(TxnRequest::default()).await
        {
            return Ok(response.into_inner().header.unwrap_or_default());
        }
        let response = MaintenanceClient::new(attempt.clone()).status(StatusRequest {}).await?;
        Ok(response.into_inner().header.unwrap_or_default())
    }

    fn has_credentials(&self) -> bool {
        self.config.user.is_some() || self.config.token.is_some()
    }

    fn is_given(&self, endpoint: &str) -> bool {
        let parse = |endpoint: &str| address(endpoint, self.config.is_secure).ok();
        self.scope.given.iter().any(|given| parse(given) == parse(endpoint))
    }

    fn would_leave_tls(&self, endpoint: &str) -> bool {
        let uses_tls = |endpoint: &str| super::uses_tls(endpoint, self.config.is_secure);
        self.has_credentials()
            && !uses_tls(endpoint)
            && !self.is_given(endpoint)
            && self.scope.given.iter().any(|given| uses_tls(given))
    }
}
