//! Finds the operation that a request asks for, and the permission that it needs.

use quorate_core::v2::{Access, AuthChange, PATH_BYTES_MAX};

use super::{Reply, Request, body_bytes_max, form, json, keys, members, users};
use crate::wire::Limits;

/// A page of `/v2/stats`. The caller builds it, because it describes the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Report {
    /// `/v2/stats/self`
    Member,
    /// `/v2/stats/leader`
    Leader,
    /// `/v2/stats/store`
    Store,
}

/// The work that a request asks for.
#[derive(Clone, Debug)]
pub(super) enum Operation {
    Keys(keys::Operation),
    Members(members::Query),
    ChangeMembers(members::Change),
    Users(users::Query),
    ChangeUsers(AuthChange),
    Report(Report),
    /// The request is invalid, and gets this reply if the client has the permission.
    Refuse(Reply),
}

/// The permission that a request needs while v2 authentication is enabled.
#[derive(Clone, Debug)]
pub(super) enum Need {
    Nothing,
    Root,
    Keys(Access),
}

/// A parsed request.
#[derive(Clone, Debug)]
pub(super) struct Route {
    pub(super) operation: Operation,
    pub(super) need: Need,
    /// Whether the reply has the header `X-Etcd-Cluster-ID`, unless the client lacks the role `root`.
    pub(super) names_cluster: bool,
}

#[derive(Clone, Copy)]
enum Resource<'a> {
    /// The rest of the path, including its first slash.
    Keys(&'a str),
    Members(&'a str),
    Users(&'a str),
    Roles(&'a str),
    Machines,
    Enable,
    Report(Report),
}

impl<'a> Resource<'a> {
    fn of(path: &'a str) -> Option<Self> {
        let below = |prefix| path.strip_prefix(prefix).filter(|rest: &&str| rest.is_empty() || rest.starts_with('/'));
        match path {
            "/v2/machines" => Some(Self::Machines),
            "/v2/auth/enable" => Some(Self::Enable),
            "/v2/stats/self" => Some(Self::Report(Report::Member)),
            "/v2/stats/leader" => Some(Self::Report(Report::Leader)),
            "/v2/stats/store" => Some(Self::Report(Report::Store)),
            _ => (below("/v2/keys").map(Self::Keys))
                .or_else(|| below("/v2/members").map(|rest| Self::Members(rest.trim_start_matches('/'))))
                .or_else(|| below("/v2/auth/users").map(|rest| Self::Users(rest.trim_matches('/'))))
                .or_else(|| below("/v2/auth/roles").map(|rest| Self::Roles(rest.trim_matches('/')))),
        }
    }

    /// Returns the methods, as the `Allow` header lists them.
    fn methods(self) -> &'static str {
        match self {
            Self::Keys(_) => "HEAD,GET,PUT,POST,DELETE",
            Self::Members(_) => "GET,POST,DELETE,PUT",
            Self::Machines => "GET,HEAD",
            Self::Users("") | Self::Roles("") | Self::Report(_) => "GET",
            Self::Users(_) | Self::Roles(_) | Self::Enable => "GET,PUT,DELETE",
        }
    }
}

/// Returns whether the v2 API has a handler for this percent-encoded path.
#[must_use]
pub fn is_route(path: &str) -> bool {
    Resource::of(path).is_some()
}

impl Route {
    pub(super) fn of(request: &Request, limits: &Limits) -> Self {
        let open = |operation| Self { operation, need: Need::Nothing, names_cluster: false };
        let path = form::decode_path(&request.path).unwrap_or_default();
        let Some(resource) = Resource::of(&path) else {
            return open(Operation::Refuse(Reply::text(400, "400 Bad Request")));
        };
        if let Resource::Users(name) | Resource::Roles(name) = resource
            && (name.contains('/') || name.len() > PATH_BYTES_MAX)
        {
            return open(Operation::Refuse(Reply::error(400, "Invalid path")));
        }
        let method = &request.method[..];
        if !resource.methods().split(',').any(|allowed| allowed == method) {
            return open(Operation::Refuse(Reply::method_not_allowed().with("allow", resource.methods())));
        }
        let put = |parse: fn(&str, &[u8]) -> Result<AuthChange, &'static str>, name| {
            parse(name, &request.body)
                .map_or_else(|it| Operation::Refuse(Reply::error(400, it)), Operation::ChangeUsers)
        };
        let mut need = Need::Root;
        let operation = match (resource, method) {
            (Resource::Machines, _) => return open(Operation::Members(members::Query::Machines)),
            (Resource::Report(report), _) => return open(Operation::Report(report)),
            (Resource::Keys(path), _) => {
                let (operation, need) = match keys::parse(request, path, limits) {
                    Ok((operation, access)) => (Operation::Keys(operation), Need::Keys(access)),
                    Err(failure) => (Operation::Refuse(failure.into()), Need::Nothing),
                };
                return Self { operation, need, names_cluster: true };
            }
            _ if request.body.len() > body_bytes_max(limits) || json::has_too_many_values(&request.body) => {
                Operation::Refuse(Reply::error(400, "the body is too large"))
            }
            (Resource::Members(name), "GET") => {
                need = Need::Nothing;
                match name {
                    "" => Operation::Members(members::Query::All),
                    "leader" => Operation::Members(members::Query::Leader),
                    _ => Operation::Refuse(Reply::error(404, "Not found")),
                }
            }
            (Resource::Members(name), _) => {
                members::Change::parse(request, name).map_or_else(Operation::Refuse, Operation::ChangeMembers)
            }
            (Resource::Enable, "GET") => {
                need = Need::Nothing;
                Operation::Users(users::Query::Enabled)
            }
            (Resource::Enable, "PUT") => Operation::ChangeUsers(AuthChange::Enable),
            (Resource::Enable, _) => Operation::ChangeUsers(AuthChange::Disable),
            (Resource::Users(""), _) => Operation::Users(users::Query::Users),
            (Resource::Users(name), "GET") => Operation::Users(users::Query::User(name.to_owned())),
            (Resource::Users(name), "PUT") => put(users::put_user, name),
            (Resource::Users(name), _) => Operation::ChangeUsers(AuthChange::DeleteUser(name.to_owned())),
            (Resource::Roles(""), _) => Operation::Users(users::Query::Roles),
            (Resource::Roles(name), "GET") => Operation::Users(users::Query::Role(name.to_owned())),
            (Resource::Roles(name), "PUT") => put(users::put_role, name),
            (Resource::Roles(name), _) => Operation::ChangeUsers(AuthChange::DeleteRole(name.to_owned())),
        };
        Self { operation, need, names_cluster: true }
    }
}
