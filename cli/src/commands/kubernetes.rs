//! The `kubernetes` commands, for the Helm chart in `node/deploy/helm`.
//!
//! `start` is the command of each member's container. It chooses the server's bootstrap flags, and then replaces itself
//! with the server. `scale` runs in a pod of its own. It changes the membership, and it alone sets the StatefulSet's
//! number of pods, so that a pod is deleted only after its member has left the cluster.
//!
//! Both commands observe the cluster, ask [`plan`] for a decision, and carry it out. They keep no state between rounds,
//! so they can be interrupted at any time.

mod api;
mod download;
mod mounted;
mod pace;
mod plan;
mod scale;
mod start;
mod volume;

use std::io;
use std::path::Path;

use quorate_api::etcdserverpb::{MemberListRequest, MemberListResponse};
use quorate_core::error::Error;
use quorate_core::{ClusterId, NodeId};
use quorate_member::status::Reason;
use tonic::Status;

pub(super) use self::download::download;
pub(super) use self::scale::{FLAGS as SCALE_FLAGS, scale};
pub(super) use self::start::{FLAGS as START_FLAGS, start};

use self::plan::{Member, Membership, Ordinal, PODS_MAX};
use crate::client::{Client, Config};
use crate::failure::{Failure, Result, status_text};
use crate::flags::Flag;
use crate::line::Context;

const DOMAIN: Flag = Flag::string("domain", "", "DNS name of the StatefulSet's headless Service");

/// The names and URLs of a StatefulSet's pods.
#[derive(Clone, Debug)]
struct Pods {
    set: String,
    domain: String,
}

impl Pods {
    fn new(context: &Context, set: &str) -> Result<Pods> {
        context.require(&["domain"])?;
        let domain = context.args.string("domain");
        let is_valid = |name: &str| {
            !name.is_empty() && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.'))
        };
        match [set, domain].into_iter().find(|name| !is_valid(name)) {
            Some(name) => Err(Failure::bad_args(format!("{name:?} is not a lowercase DNS name"))),
            None => Ok(Pods { set: set.to_owned(), domain: domain.to_owned() }),
        }
    }

    fn name(&self, pod: Ordinal) -> String {
        format!("{}-{pod}", self.set)
    }

    fn client_url(&self, pod: Ordinal) -> String {
        format!("https://{}.{}:2379", self.name(pod), self.domain)
    }

    fn peer_url(&self, pod: Ordinal) -> String {
        format!("https://{}.{}:2380", self.name(pod), self.domain)
    }

    /// The name of the ConfigMap that holds the [`plan::Record`].
    fn record_name(&self) -> String {
        format!("{}-cluster", self.set)
    }

    /// The name of the ConfigMap that holds the [`plan::Bootstrap`] state.
    fn bootstrap_name(&self) -> String {
        format!("{}-bootstrap", self.set)
    }

    /// Creates a client for these pods, with the TLS files and the login from the global flags.
    fn client(&self, config: &Config, pods: impl IntoIterator<Item = Ordinal>) -> Client {
        let endpoints = pods.into_iter().map(|pod| self.client_url(pod)).collect();
        Client::create(Config { endpoints, ..config.clone() }).expect("callers name at least one pod").silent()
    }

    /// Matches the members in `list` to pods by their peer URLs.
    fn membership(&self, list: &MemberListResponse) -> Membership {
        let members = list.members.iter().map(|member| Member {
            id: NodeId(member.id),
            pod: (0..PODS_MAX).find(|pod| member.peer_ur_ls == [self.peer_url(*pod)]),
            is_learner: member.is_learner,
        });
        let cluster = ClusterId(list.header.as_ref().map_or(0, |header| header.cluster_id));
        Membership { cluster, members: members.collect() }
    }
}

/// Reads the member list through a quorum. A lagging member's list could make a current member look removed.
async fn list_members(client: &Client) -> std::result::Result<MemberListResponse, Status> {
    client.member_list(MemberListRequest { linearizable: true }).await.inspect_err(|_| client.disconnect())
}

/// Fails if `status` shows that the cluster needs a different login. The command must then exit, because a container
/// reads the Secret with the login only when it starts.
fn check_login(status: &Status) -> Result<()> {
    // A call without a token counts as the user that its certificate names, who may not exist.
    let refusals =
        [Error::UserEmpty, Error::UserNotFound, Error::PermissionDenied, Error::AuthFailed, Error::NoPasswordUser];
    if refusals.map(Reason::Error).contains(&Reason::within(status.message())) {
        let advice = "Put root:PASSWORD under the key `user` in the Secret that the chart's auth.secretName names";
        return Err(Failure::error(format!("the cluster refused the login ({}). {advice}", status_text(status))));
    }
    Ok(())
}

fn failure_at(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::error(format!("{}: {error}", path.display()))
}

/// Logs to stderr, and skips a message that repeats the previous one.
#[derive(Debug, Default)]
struct Log {
    last: String,
}

impl Log {
    fn write(&mut self, message: String) {
        if message != self.last {
            eprintln!("{} {message}", crate::logging::timestamp());
            self.last = message;
        }
    }
}
