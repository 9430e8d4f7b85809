//! The `auth`, `user` and `role` commands.

use hyper::Method;
use serde_json::{Value, json};

use super::client::Client;
use super::http::{Reply, Request};
use super::keys::canonical;
use super::line::Line;
use super::print::{items, say, text};
use crate::failure::{Failure, Result};
use crate::print::write_stdout;
use crate::prompt;

const ENABLE: &str = "/v2/auth/enable";
const ROLES: &str = "/v2/auth/roles";
const USERS: &str = "/v2/auth/users";

/// `auth enable`.
pub(super) async fn enable(client: &mut Client) -> Result<()> {
    call(client, Request::new(Method::PUT, ENABLE)).await?;
    say("Authentication Enabled")
}

/// `auth disable`.
pub(super) async fn disable(client: &mut Client) -> Result<()> {
    call(client, Request::new(Method::DELETE, ENABLE)).await?;
    say("Authentication Disabled")
}

/// `user list`.
pub(super) async fn list_users(client: &mut Client) -> Result<()> {
    let json = call(client, Request::new(Method::GET, USERS)).await?.json()?;
    items(&json["users"]).iter().try_for_each(|user| say(text(&user["user"])))
}

/// `user add`.
pub(super) async fn add_user(line: &Line, client: &mut Client) -> Result<()> {
    let argument = line.text(0)?;
    let (name, password) = match argument.split_once(':') {
        Some((name, password)) => (name, password.to_owned()),
        None => (argument, prompt::password("New password: ")?),
    };
    call(client, Request::item(Method::PUT, USERS, name)?.json(&json!({ "user": name, "password": password }))).await?;
    say(&format!("User {name} created"))
}

/// `user get`.
pub(super) async fn get_user(line: &Line, client: &mut Client) -> Result<()> {
    let json = call(client, Request::item(Method::GET, USERS, line.text(0)?)?).await?.json()?;
    let roles: Vec<&str> = items(&json["roles"]).iter().map(|role| text(&role["role"])).collect();
    say(&format!("User: {}", text(&json["user"])))?;
    // etcdctl prints one extra space for each role.
    say(&format!("Roles: {}{}", " ".repeat(roles.len()), roles.join(" ")))
}

/// `user remove`.
pub(super) async fn remove_user(line: &Line, client: &mut Client) -> Result<()> {
    let name = line.text(0)?;
    call(client, Request::item(Method::DELETE, USERS, name)?).await?;
    say(&format!("User {name} removed"))
}

/// `user passwd`.
pub(super) async fn change_password(line: &Line, client: &mut Client) -> Result<()> {
    let (name, password) = (line.text(0)?, prompt::password("New password: ")?);
    // Differs from etcd, which creates a missing user and then fails with an empty message.
    call(client, Request::item(Method::GET, USERS, name)?).await?;
    call(client, Request::item(Method::PUT, USERS, name)?.json(&json!({ "user": name, "password": password }))).await?;
    say("Password updated")
}

/// `user grant` and `user revoke`. `verb` is `grant` or `revoke`.
pub(super) async fn change_roles(line: &Line, client: &mut Client, verb: &str) -> Result<()> {
    let (name, roles) = (line.text(0)?, line.flags.strings("roles"));
    if roles.is_empty() {
        return Err(Failure::error("No roles specified; please use `--roles`"));
    }
    call(client, Request::item(Method::PUT, USERS, name)?.json(&json!({ "user": name, verb: roles }))).await?;
    say(&format!("User {name} updated"))
}

/// `role list`.
pub(super) async fn list_roles(client: &mut Client) -> Result<()> {
    let json = client.send(&Request::new(Method::GET, ROLES)).await?.success()?.json()?;
    items(&json["roles"]).iter().try_for_each(|role| say(text(&role["role"])))
}

/// `role add`.
pub(super) async fn add_role(line: &Line, client: &mut Client) -> Result<()> {
    let name = line.text(0)?;
    if fetch_role(client, name).await.is_ok() {
        return Err(Failure::error(format!("Role {name} already exists")));
    }
    call(client, Request::item(Method::PUT, ROLES, name)?.json(&json!({ "role": name }))).await?;
    say(&format!("Role {name} created"))
}

/// `role get`.
pub(super) async fn get_role(line: &Line, client: &mut Client) -> Result<()> {
    let json = fetch_role(client, line.text(0)?).await?;
    say(&format!("Role: {}", text(&json["role"])))?;
    for (title, access) in [("KV Read:", "read"), ("KV Write:", "write")] {
        say(title)?;
        for path in items(&json["permissions"]["kv"][access]) {
            write_stdout(b"\t")?;
            say(text(path))?;
        }
    }
    Ok(())
}

/// `role remove`.
pub(super) async fn remove_role(line: &Line, client: &mut Client) -> Result<()> {
    let name = line.text(0)?;
    call(client, Request::item(Method::DELETE, ROLES, name)?).await?;
    say(&format!("Role {name} removed"))
}

/// `role grant` and `role revoke`. `verb` is `grant` or `revoke`.
pub(super) async fn change_permissions(line: &Line, client: &mut Client, verb: &str) -> Result<()> {
    let (name, flags) = (line.text(0)?, &line.flags);
    let path = flags.string("path");
    let clean = String::from_utf8_lossy(&canonical(path.as_bytes())).into_owned();
    let access = match (flags.bool("read"), flags.bool("write"), flags.bool("readwrite") || flags.bool("rw")) {
        _ if path.is_empty() => return Err(Failure::error("No path specified; please use `--path`")),
        _ if path != clean => return Err(Failure::error(format!("Not canonical path; please use `--path={clean}`"))),
        (true, false, false) => json!({ "read": [path] }),
        (false, true, false) => json!({ "write": [path] }),
        (false, false, true) => json!({ "read": [path], "write": [path] }),
        _ => return Err(Failure::error("Please specify exactly one of --read, --write or --readwrite")),
    };
    let before = fetch_role(client, name).await?;
    let request = Request::item(Method::PUT, ROLES, name)?.json(&json!({ "role": name, verb: { "kv": access } }));
    // etcdctl prints no line break after this note.
    let note = match (call(client, request).await?.json()? == before, verb) {
        (false, _) => "",
        (true, "grant") => "Role unchanged; already granted",
        (true, _) => "Role unchanged; already revoked",
    };
    say(&format!("{note}Role {name} updated"))
}

async fn fetch_role(client: &mut Client, name: &str) -> Result<Value> {
    Ok(call(client, Request::item(Method::GET, ROLES, name)?).await?.json()?)
}

async fn call(client: &mut Client, request: Request) -> Result<Reply> {
    Ok(client.send(&request).await?.success_or_message()?)
}
