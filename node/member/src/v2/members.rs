//! Requests for `/v2/members` and `/v2/machines`. A change is the same command as in the v3 API.

use quorate_api::etcdserverpb as pb;
use quorate_core::NodeId;
use quorate_core::error::Error;
use quorate_core::replica;
use quorate_core::request::Member;
use serde::{Deserialize, Serialize};

use super::{Reply, Request, json};
use crate::service::{Method as _, ServerState, cluster};
use crate::status::Status;
use crate::url::Url;

/// A request that reads the members.
#[derive(Clone, Copy, Debug)]
pub(super) enum Query {
    Machines,
    All,
    Leader,
}

/// A request that changes the members.
#[derive(Clone, Debug)]
pub(super) enum Change {
    /// `id` is known once the change is [prepared](Change::prepare).
    Add {
        peer_urls: Vec<String>,
        id: Option<NodeId>,
    },
    Update {
        peer_urls: Vec<String>,
        id: NodeId,
    },
    Remove(NodeId),
}

#[derive(Serialize)]
struct Shown {
    id: String,
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(rename = "clientURLs")]
    client_urls: Vec<String>,
}

impl From<Member> for Shown {
    fn from(Member { id, name, peer_urls, client_urls, .. }: Member) -> Self {
        Self { id: format!("{:x}", id.0), name, peer_urls, client_urls }
    }
}

impl Query {
    pub(super) fn reply(self, state: &ServerState<'_>) -> Reply {
        #[derive(Serialize)]
        struct All {
            members: Vec<Shown>,
        }
        let members = cluster::members(state).into_iter();
        match self {
            Self::Machines => {
                let mut urls: Vec<String> = members.flat_map(|member| member.client_urls).collect();
                urls.sort();
                Reply::text(200, urls.join(", "))
            }
            Self::All => Reply::line(200, &All { members: members.map(Shown::from).collect() }),
            Self::Leader => match { members }.find(|member| Some(member.id) == state.status.raft.leader) {
                Some(leader) => Reply::line(200, &Shown::from(leader)),
                None => Reply::error(503, "During election"),
            },
        }
    }
}

impl Change {
    /// Parses a POST, PUT or DELETE. `name` is the part of the path after `/v2/members/`.
    pub(super) fn parse(request: &Request, name: &str) -> Result<Self, Reply> {
        let id = || match u64::from_str_radix(name, 16) {
            _ if name.is_empty() => Err(Reply::method_not_allowed()),
            Ok(id) if !name.starts_with('+') => Ok(NodeId(id)),
            _ => Err(Reply::error(404, &format!("No such member: {name}"))),
        };
        Ok(match &request.method[..] {
            "POST" => Self::Add { peer_urls: peer_urls(request)?, id: None },
            "PUT" => Self::Update { id: id()?, peer_urls: peer_urls(request)? },
            _ => Self::Remove(id()?),
        })
    }

    /// Returns the request for consensus. It has no v3 user, so it fails while v3 authentication is enabled, as in etcd.
    pub(super) fn prepare(&mut self, state: &ServerState<'_>) -> Result<replica::io::Request, Status> {
        let request = match self {
            Self::Add { peer_urls, id } => {
                let (request, added) =
                    pb::MemberAddRequest { peer_ur_ls: peer_urls.clone(), is_learner: false }.begin(state)?;
                *id = Some(added);
                request
            }
            Self::Update { peer_urls, id } => {
                pb::MemberUpdateRequest { id: id.0, peer_ur_ls: peer_urls.clone() }.begin(state)?.0
            }
            Self::Remove(id) => pb::MemberRemoveRequest { id: id.0 }.begin(state)?.0,
        };
        Ok(request.expect("a change goes through consensus"))
    }

    /// Returns the reply for the result of the change.
    pub(super) fn reply(&self, result: Result<(), Status>, state: &ServerState<'_>) -> Reply {
        let (Self::Add { id: Some(id), .. } | Self::Update { id, .. } | Self::Remove(id)) = *self else {
            unreachable!("the change was prepared")
        };
        let is = |error: Error| result.as_ref().err() == Some(&error.into());
        match (self, &result) {
            (Self::Add { peer_urls, .. }, Ok(())) => {
                let (name, peer_urls, client_urls) = (String::new(), peer_urls.clone(), Vec::new());
                Reply::line(201, &Shown::from(Member { id, name, peer_urls, client_urls, is_learner: false }))
            }
            (_, Ok(())) => Reply::empty(204),
            _ if is(Error::MemberExists) => Reply::error(409, "membership: ID exists"),
            _ if is(Error::PeerUrlExists) => Reply::error(409, "membership: peerURL exists"),
            (Self::Remove(_), _) if is(Error::MemberNotFound) && state.view.members().is_removed(id) => {
                Reply::error(410, &format!("Member permanently removed: {:x}", id.0))
            }
            _ if is(Error::MemberNotFound) => Reply::error(404, &format!("No such member: {:x}", id.0)),
            (_, Err(status)) => Reply::error(500, &status.message),
        }
    }
}

/// Returns the sorted peer URLs in the request's body.
fn peer_urls(request: &Request) -> Result<Vec<String>, Reply> {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Given {
        peerurls: Vec<String>,
    }
    let media_type = request.media_type();
    if media_type != "application/json" {
        return Err(Reply::error(415, &format!("Bad Content-Type {media_type}, accept application/json")));
    }
    let Given { peerurls } = json::decode(&request.body).map_err(|error| Reply::error(400, &error.to_string()))?;
    let urls: Result<Vec<Url>, _> = peerurls.iter().map(|url| url.trim().parse()).collect();
    let mut urls = urls.map_err(|error| Reply::error(400, &error.to_string()))?;
    if urls.is_empty() {
        return Err(Reply::error(400, "no valid URLs given"));
    }
    urls.sort();
    Ok(urls.iter().map(Url::to_string).collect())
}
