//! Sends requests for v2 users, roles and keys with all kinds of credentials, and compares every reply with a model that
//! shares no code with the server.

use std::collections::BTreeMap;

use quorate_core::auth::{AuthCommand, Author};
use quorate_core::command::Command;
use quorate_core::request::{Alarm, AlarmKind};
use quorate_core::rng::Rng;
use quorate_member::v2::backup::authorize_backup;
use quorate_member::v2::{Body, Credentials, Request, WatchProgress};
use serde_json::{Value, json};

use crate::components::Outcome;
use crate::components::standalone::{ID, Standalone, hash_of, http};
use crate::plan::draw::one_of;
use crate::plan::swarm::pick;

const USERS: [&str; 3] = ["root", "ann", "bob"];
const ROLES: [&str; 5] = ["root", "guest", "staff", "staff", "other"];
const PASSWORDS: [&str; 2] = ["one", "two"];
const PATTERNS: [&str; 4] = ["/*", "/a", "/a/*", "/b*"];
/// Paths as clients write them, each with the form that permissions apply to.
const PATHS: [(&str, &str); 5] =
    [("/a", "/a"), ("/a/", "/a/"), ("/a/x", "/a/x"), ("/bc", "/bc"), ("/a/%2e%2e/c", "/c")];

/// The status and the JSON of a success, or the status of a refusal.
type Answer = Result<(u16, Value), u16>;

#[derive(Clone, Default)]
struct Model {
    is_enabled: bool,
    /// The password and the list of roles of each user.
    users: BTreeMap<&'static str, (Value, Value)>,
    /// The permissions of each role.
    roles: BTreeMap<&'static str, Value>,
    has_no_space: bool,
}

pub(super) fn exercise(mut member: Standalone, rng: &mut Rng) -> Outcome {
    let mut model = Model { roles: [("root", everything())].into(), ..Model::default() };
    for step in 0..120 {
        if step == 100 {
            member.prepare(Command::RaiseAlarm(Alarm { kind: AlarmKind::NoSpace, member: ID }))?;
            model.has_no_space = true;
        }
        let credentials =
            if rng.chance(3, 4) { Credentials::Certificate("root".into()) } else { draw_credentials(rng) };
        check_administration(&mut member, &mut model, credentials, rng)?;
        if model.is_enabled || rng.chance(1, 10) {
            check_access(&mut member, &model, draw_credentials(rng), rng)?;
        }
    }
    check_with_v3_authentication(&mut member, &model, rng)?;
    if !model.is_enabled {
        check_changed_password(&mut member)?;
    }
    let before = member.store.view().v2().bytes();
    member.store.check_deep(&member.rows);
    member.restore(rng)?;
    same!("the size of the v2 data after a restore", member.store.view().v2().bytes(), before);
    Ok(())
}

/// Enables v3 authentication, which must shut out guests, also from their open watches.
fn check_with_v3_authentication(member: &mut Standalone, model: &Model, rng: &mut Rng) -> Outcome {
    let watch = member.call_v2(http("GET", "/v2/keys/a?wait=true&stream=true", "")).reply.body;
    let add =
        |name: &str| AuthCommand::UserAdd { name: name.into(), password: Some(hash_of("one")), no_password: false };
    let grant = AuthCommand::UserGrantRole { name: "root".into(), role: "root".into() };
    for command in [add("root"), add("ann"), grant, AuthCommand::Enable] {
        same!(
            "whether {command:?} succeeds",
            member.apply(Author::Member, Command::Auth(command.clone())).is_ok(),
            true
        );
    }
    if let Body::Watch(mut watch) = watch {
        let progress = watch.poll(&member.store.view(), 0);
        same!("whether a guest's watch ends: {progress:?}", matches!(progress, WatchProgress::End(_)), true);
    }
    for _ in 0..10 {
        let credentials = draw_credentials(rng);
        let is_allowed = match &credentials {
            _ if model.is_enabled => model.roles_of(&credentials).is_some_and(|roles| {
                let patterns = roles.into_iter().filter_map(|role| model.roles.get(role));
                patterns.flat_map(|it| items(&it["kv"]["read"])).any(|pattern| pattern == "/*")
            }),
            Credentials::Certificate(name) => name == "root",
            Credentials::Basic(name, password) => name == "root" && password == "one",
            Credentials::None | Credentials::Malformed => false,
        };
        let request = Request { credentials, ..http("GET", "/v2/keys/c", "") };
        same!("whether {request:?} is allowed", member.call_v2(request.clone()).reply.status != 401, is_allowed);
    }
    same!("the status of a guest's list of users", member.call_v2(http("GET", "/v2/auth/users", "")).reply.status, 401);
    Ok(())
}

/// The v3 user `root` opens a watch, which must end when that user gets another password.
fn check_changed_password(member: &mut Standalone) -> Outcome {
    let credentials = Credentials::Basic("root".into(), "one".into());
    let request = Request { credentials, ..http("GET", "/v2/keys/a?wait=true&stream=true", "") };
    let Body::Watch(mut watch) = member.call_v2(request).reply.body else { return Err("root cannot watch".into()) };
    let progress = watch.poll(&member.store.view(), 0);
    require!(!matches!(progress, WatchProgress::End(_)), "a permitted watch ends: {progress:?}");
    let change = AuthCommand::UserChangePassword { name: "root".into(), password: Some(hash_of("two")) };
    require!(member.apply(Author::Member, Command::Auth(change)).is_ok(), "the password cannot be changed");
    let progress = watch.poll(&member.store.view(), 0);
    require!(matches!(progress, WatchProgress::End(_)), "a watch outlives its password: {progress:?}");
    Ok(())
}

fn draw_credentials(rng: &mut Rng) -> Credentials {
    match rng.below(8) {
        0 => Credentials::Malformed,
        1 | 2 => Credentials::None,
        3 | 4 => Credentials::Certificate(one_of(rng, &USERS).into()),
        _ => Credentials::Basic(one_of(rng, &USERS).into(), one_of(rng, &PASSWORDS).into()),
    }
}

/// Draws null, or a list of up to two of `choices`.
fn draw_list(rng: &mut Rng, choices: &[&str]) -> Value {
    let length = pick(rng, &[(5, None), (1, Some(0)), (3, Some(1)), (1, Some(2))]);
    length.map_or(Value::Null, |length| (0..length).map(|_| one_of(rng, choices)).collect())
}

fn draw_permissions(rng: &mut Rng) -> Value {
    if rng.chance(1, 3) { Value::Null } else { permissions(draw_list(rng, &PATTERNS), draw_list(rng, &PATTERNS)) }
}

fn check_administration(
    member: &mut Standalone,
    model: &mut Model,
    credentials: Credentials,
    rng: &mut Rng,
) -> Outcome {
    let (method, mut after) = (pick(rng, &[(2, "GET"), (7, "PUT"), (1, "DELETE")]), model.clone());
    let (user, role) = (one_of(rng, &USERS), one_of(rng, &ROLES));
    let (path, body, mut expected) = match rng.below(12) {
        0 | 1 => ("enable".into(), Value::Null, after.enable(method)),
        2 | 3 if method == "GET" => {
            let users = Vec::from_iter(model.users.keys().map(|name| model.shown_user(name)));
            ("users".into(), Value::Null, Ok((200, json!({"users": (!users.is_empty()).then_some(users)}))))
        }
        7 | 8 if method == "GET" => {
            let roles = Vec::from_iter(model.roles.keys().map(|name| model.shown_role(name)));
            ("roles/".into(), Value::Null, Ok((200, json!({"roles": roles}))))
        }
        2..7 => {
            let [roles, grant, revoke] = [(); 3].map(|()| draw_list(rng, &ROLES));
            let password = if rng.chance(3, 4) { one_of(rng, &PASSWORDS) } else { "" };
            let body = json!({"User": user, "password": password, "roles": roles, "grant": grant, "revoke": revoke});
            let expected = after.user(method, user, &body);
            (format!("users/{user}"), body, expected)
        }
        _ => {
            let [all, grant, revoke] = [(); 3].map(|()| draw_permissions(rng));
            let body = json!({"role": role, "permissions": all, "grant": grant, "revoke": revoke});
            let expected = after.role(method, role, &body);
            (format!("roles/{role}"), body, expected)
        }
    };
    if !model.is_administrator(&credentials) && (method, &path[..]) != ("GET", "enable") {
        expected = Err(401);
    }
    let request = Request { credentials, ..http(method, &format!("/v2/auth/{path}"), body.to_string()) };
    let page = member.call_v2(request.clone());
    let found = if page.reply.status < 300 { Ok((page.reply.status, page.json())) } else { Err(page.reply.status) };
    same!("{request:?}, answered with {page:?}", &found, &expected);
    same!("whether a reply names the cluster", page.reply.header("x-etcd-cluster-id").is_some(), found != Err(401));
    if expected.is_ok() {
        *model = after;
    }
    Ok(())
}

/// Checks whether a client may access a key, and whether it may take a backup.
fn check_access(member: &mut Standalone, model: &Model, credentials: Credentials, rng: &mut Rng) -> Outcome {
    let view = member.store.view();
    let backup = authorize_backup(credentials.clone(), &view);
    let may_back_up = backup.is_ok_and(|check| check.is_none_or(|it| it.hash == hash_of(&it.password)));
    same!("whether {credentials:?} gets a backup", may_back_up, model.is_administrator(&credentials));
    let (method, right) = one_of(rng, &[("GET", "read"), ("HEAD", "read"), ("PUT", "write"), ("DELETE", "write")]);
    let ((written, path), is_recursive) = (one_of(rng, &PATHS), rng.chance(1, 3));
    let grants = |role: &str, needs_prefix: bool| {
        let patterns = model.roles.get(role).map(|it| items(&it["kv"][right])).unwrap_or_default();
        let has_prefix = (0..=path.len()).any(|end| patterns.contains(&&*format!("{}*", &path[..end])));
        has_prefix || (!needs_prefix && patterns.contains(&path))
    };
    let is_allowed = match model.roles_of(&credentials) {
        _ if !model.is_enabled => true,
        Some(roles) => roles.iter().any(|role| grants(role, is_recursive)),
        None => matches!(credentials, Credentials::None | Credentials::Certificate(_)) && grants("guest", false),
    };
    let request = Request { credentials, ..http(method, &format!("/v2/keys{written}?recursive={is_recursive}"), "") };
    let page = member.call_v2(request.clone());
    let found = (page.reply.status == 401, page.json()["errorCode"] == 110);
    same!("whether {request:?} is denied", found, (!is_allowed, !is_allowed));
    Ok(())
}

impl Model {
    /// Returns the roles of the user whom `credentials` identify.
    fn roles_of(&self, credentials: &Credentials) -> Option<Vec<&str>> {
        let user = match credentials {
            Credentials::Certificate(name) => self.users.get(&name[..]),
            Credentials::Basic(name, password) => self.users.get(&name[..]).filter(|user| user.0 == *password),
            Credentials::None | Credentials::Malformed => None,
        };
        user.map(|(_, roles)| items(roles))
    }

    fn is_administrator(&self, credentials: &Credentials) -> bool {
        !self.is_enabled || self.roles_of(credentials).is_some_and(|roles| roles.contains(&"root"))
    }

    fn enable(&mut self, method: &str) -> Answer {
        if method == "GET" {
            return Ok((200, json!({"enabled": self.is_enabled})));
        }
        refuse(self.is_enabled == (method == "PUT") || !self.users.contains_key("root"), 409)?;
        self.is_enabled = method == "PUT";
        if self.is_enabled {
            self.roles.entry("guest").or_insert_with(everything);
        }
        Ok((200, Value::Null))
    }

    fn user(&mut self, method: &str, name: &'static str, body: &Value) -> Answer {
        let old = self.users.remove(name).ok_or(404_u16);
        if method == "DELETE" {
            return refuse(name == "root" && self.is_enabled, 403).and(old).map(|_| (200, Value::Null));
        }
        if method == "GET" {
            self.users.insert(name, old?);
            refuse(items(&self.users[name].1).iter().any(|role| !self.roles.contains_key(role)), 404)?;
            return Ok((200, self.shown_user(name)));
        }
        let [has_roles, grants, revokes] = ["roles", "grant", "revoke"].map(|field| !items(&body[field]).is_empty());
        refuse(has_roles && (grants || revokes), 400)?;
        refuse(self.has_no_space && (grants || !revokes), 500)?;
        // The user root always has the role root, although the reply to a revocation does not show it.
        let completed = |roles: &Value| match items(roles) {
            roles if name == "root" && !roles.contains(&name) => json!([roles, vec![name]].concat()),
            _ => roles.clone(),
        };
        let password = Some(body["password"].clone()).filter(|password| password != "");
        let (status, (password, roles)) = if grants || revokes || (old.is_ok() && !has_roles) {
            let old = old?;
            let new = (password.unwrap_or(old.0.clone()), edited(&old.1, &body["grant"], &body["revoke"], true)?);
            refuse(new == old, 400)?;
            (200, new)
        } else {
            let password = password.ok_or(400_u16)?;
            refuse(old.is_ok(), 409)?;
            (if has_roles { 200 } else { 201 }, (password, completed(&body["roles"])))
        };
        self.users.insert(name, (password, completed(&roles)));
        Ok((status, json!({"user": name, "roles": roles})))
    }

    fn role(&mut self, method: &str, name: &'static str, body: &Value) -> Answer {
        if method == "GET" {
            return self.shown_role(name).map(|role| (200, role)).ok_or(404);
        }
        let old = self.roles.remove(name).ok_or(404_u16);
        if method == "DELETE" {
            return refuse(name == "root", 403).and(old).map(|_| (200, Value::Null));
        }
        let [has_all, grants, revokes] = ["permissions", "grant", "revoke"].map(|field| has_patterns(&body[field]));
        refuse(has_all && (grants || revokes), 400)?;
        refuse(self.has_no_space && (grants || !revokes), 500)?;
        refuse(name == "root", 403)?;
        let (status, new) = if grants || revokes {
            let old = old?;
            let list =
                |right| edited(&old["kv"][right], &body["grant"]["kv"][right], &body["revoke"]["kv"][right], false);
            let new = permissions(list("read")?, list("write")?);
            refuse(new == old, 400)?;
            (200, new)
        } else {
            refuse(old.is_ok(), 409)?;
            let given = &body["permissions"]["kv"];
            (201, permissions(given["read"].clone(), given["write"].clone()))
        };
        self.roles.insert(name, new);
        Ok((status, json!(self.shown_role(name))))
    }

    fn shown_role(&self, name: &str) -> Option<Value> {
        self.roles.get(name).map(|permissions| json!({"role": name, "permissions": permissions}))
    }

    fn shown_user(&self, name: &str) -> Value {
        let roles: Vec<Value> = items(&self.users[name].1).iter().filter_map(|role| self.shown_role(role)).collect();
        if roles.is_empty() { json!({"user": name}) } else { json!({"user": name, "roles": roles}) }
    }
}

fn refuse(is_refused: bool, status: u16) -> Result<(), u16> {
    if is_refused { Err(status) } else { Ok(()) }
}

fn items(list: &Value) -> Vec<&str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).collect()
}

/// Returns the sorted list after a grant and a revocation. If `is_strict`, only items of the list may be revoked.
fn edited(list: &Value, grant: &Value, revoke: &Value, is_strict: bool) -> Result<Value, u16> {
    let mut list = items(list);
    for item in items(grant) {
        refuse(list.contains(&item), 409)?;
        list.push(item);
    }
    for item in items(revoke) {
        refuse(is_strict && !list.contains(&item), 409)?;
        list.retain(|other| *other != item);
    }
    list.sort_unstable();
    list.dedup();
    Ok(list.into())
}

fn permissions(read: Value, write: Value) -> Value {
    json!({"kv": {"read": read, "write": write}})
}

fn everything() -> Value {
    permissions(json!(["/*"]), json!(["/*"]))
}

fn has_patterns(permissions: &Value) -> bool {
    ["read", "write"].iter().any(|right| !items(&permissions["kv"][right]).is_empty())
}
