//! Describes a request for the audit log and for traffic statistics, without its values and passwords.

use quorate_core::v2::{AuthChange, Method, Path, Permissions};
use serde_json::Value;

use super::members::Change;
use super::route::Operation;
use super::{keys, users};

type Details = Vec<(&'static str, Value)>;

/// The parts of a request that may be logged.
#[derive(Debug)]
pub struct Summary {
    /// The name of the operation, such as `Put` or `MemberAdd`.
    pub method: &'static str,
    /// The normalized path of a request for keys.
    pub key: Option<String>,
    /// The other arguments. Each is a string, a boolean or a list of strings.
    pub details: Details,
}

pub(super) fn of(operation: &Operation) -> Summary {
    let (method, mut details) = match operation {
        Operation::Keys(operation) => return of_keys(operation),
        Operation::ChangeUsers(change) => of_users(change),
        Operation::ChangeMembers(Change::Add { peer_urls, .. }) => {
            ("MemberAdd", vec![("peer_urls", peer_urls.clone().into())])
        }
        Operation::ChangeMembers(Change::Update { peer_urls, id }) => {
            ("MemberUpdate", vec![("target", format!("{:x}", id.0).into()), ("peer_urls", peer_urls.clone().into())])
        }
        Operation::ChangeMembers(Change::Remove(id)) => {
            ("MemberRemove", vec![("target", format!("{:x}", id.0).into())])
        }
        Operation::Members(_) => ("MemberList", vec![]),
        Operation::Users(users::Query::Enabled) => ("AuthStatus", vec![]),
        Operation::Users(_) => ("AuthGet", vec![]),
        Operation::Report(_) => ("Stats", vec![]),
        Operation::Refuse(_) => ("Invalid", vec![]),
    };
    details.retain(|(_, value)| !value.is_null() && !value.as_array().is_some_and(Vec::is_empty));
    Summary { method, key: None, details }
}

fn of_keys(operation: &keys::Operation) -> Summary {
    let (method, path, is_recursive): (_, &Path, _) = match operation {
        keys::Operation::Read { path, is_recursive, .. } => ("Get", path, *is_recursive),
        keys::Operation::Watch { path, is_recursive, .. } => ("Watch", path, *is_recursive),
        keys::Operation::Write { write, .. } => match write.method {
            Method::Put => ("Put", &write.path, false),
            Method::Post => ("Post", &write.path, false),
            Method::Delete => ("Delete", &write.path, write.is_recursive),
        },
    };
    // The path of the root is empty.
    let key = format!("/{}", path.to_string().trim_start_matches('/'));
    Summary { method, key: Some(key), details: Vec::from_iter(is_recursive.then(|| ("recursive", true.into()))) }
}

fn of_users(change: &AuthChange) -> (&'static str, Details) {
    let role = |name: &str, grant: Option<&Permissions>, revoke: Option<&Permissions>| {
        vec![
            ("role", name.into()),
            ("grant_read", grant.and_then(|it| it.read.clone()).into()),
            ("grant_write", grant.and_then(|it| it.write.clone()).into()),
            ("revoke_read", revoke.and_then(|it| it.read.clone()).into()),
            ("revoke_write", revoke.and_then(|it| it.write.clone()).into()),
        ]
    };
    match change {
        AuthChange::Enable => ("AuthEnable", vec![]),
        AuthChange::Disable => ("AuthDisable", vec![]),
        AuthChange::PutUser { name, password, roles, grant, revoke } => {
            let details = vec![
                ("user", name.as_str().into()),
                ("sets_password", password.is_some().into()),
                ("grant", roles.iter().flatten().chain(grant).cloned().collect()),
                ("revoke", revoke.clone().into()),
            ];
            ("UserPut", details)
        }
        AuthChange::DeleteUser(name) => ("UserDelete", vec![("user", name.as_str().into())]),
        AuthChange::CreateRole(name, permissions) => ("RoleAdd", role(name, Some(permissions), None)),
        AuthChange::UpdateRole { name, grant, revoke } => ("RoleUpdate", role(name, grant.as_ref(), revoke.as_ref())),
        AuthChange::DeleteRole(name) => ("RoleDelete", role(name, None, None)),
    }
}
