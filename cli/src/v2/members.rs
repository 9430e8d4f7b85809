//! The `member` commands.

use hyper::{Method, StatusCode};
use serde_json::{Value, json};

use super::client::{Client, MEMBERS_PATH, Member};
use super::http::Request;
use super::line::Line;
use super::print::{say, text};
use crate::failure::{Failure, Result};
use crate::go;
use crate::line::Program;
use crate::peer_urls::parse_peer_urls;
use crate::tool::Tool;

/// `member list`.
pub(super) async fn list(client: &mut Client) -> Result<()> {
    let members = client.members().await?;
    let leader = client.send(&Request::new(Method::GET, format!("{MEMBERS_PATH}/leader"))).await;
    let leader = leader.and_then(|reply| reply.success()?.json());
    let leader = leader.map_err(|error| Failure::error(format!("Failed to get leader:  {error}")))?;
    for Member { id, name, peer_urls, client_urls } in members {
        let (peers, clients, is_leader) = (peer_urls.join(","), client_urls.join(","), leader["id"] == id);
        say(&match name.as_str() {
            "" => format!("{id}[unstarted]: peerURLs={peers}"),
            _ => format!("{id}: name={name} peerURLs={peers} clientURLs={clients} isLeader={is_leader}"),
        })?;
    }
    Ok(())
}

/// `member add`.
pub(super) async fn add(line: &Line, client: &mut Client) -> Result<()> {
    let name = line.text(0)?;
    let request =
        Request::new(Method::POST, MEMBERS_PATH).json(&json!({ "peerURLs": parse_peer_urls(line.text(1)?)? }));
    let added = change(client, &request).await?;
    let id = text(&added["id"]);
    say(&format!("Added member named {name} with ID {id} to cluster"))?;
    let mut cluster = Vec::new();
    for member in client.members().await? {
        let name = if member.id == id { name } else { &member.name };
        cluster.extend(member.peer_urls.iter().map(|url| format!("{name}={url}")));
    }
    say("")?;
    say(&format!("ETCD_NAME={}", go::quote(name.as_bytes())))?;
    say(&format!("ETCD_INITIAL_CLUSTER={}", go::quote(cluster.join(",").as_bytes())))?;
    say("ETCD_INITIAL_CLUSTER_STATE=\"existing\"")
}

/// `member update`.
pub(super) async fn update(line: &Line, client: &mut Client) -> Result<()> {
    let id = line.text(0)?;
    let body = json!({ "peerURLs": parse_peer_urls(line.text(1)?)? });
    change(client, &Request::item(Method::PUT, MEMBERS_PATH, id)?.json(&body)).await?;
    say(&format!("Updated member with ID {id} in cluster"))
}

/// Adds or updates a member, and returns the body of the reply if it has one.
async fn change(client: &mut Client, request: &Request) -> Result<Value> {
    let reply = client.send(request).await?;
    let is_explained = matches!(reply.status, StatusCode::NOT_FOUND | StatusCode::CONFLICT);
    let reply = if is_explained { reply.success_or_message() } else { reply.success() }?;
    Ok(if reply.status == StatusCode::NO_CONTENT { Value::Null } else { reply.json()? })
}

/// `member remove`.
pub(super) async fn remove(program: &Program, line: &Line, client: &mut Client) -> Result<()> {
    let id = line.text(0)?;
    let members = client.members().await;
    let members =
        members.map_err(|error| Failure::error(format!("Error while verifying ID against known members: {error}")))?;
    for member in members.iter().filter(|member| member.name == id) {
        // etcdctl prints a command that lacks the endpoints, so it would act on the default cluster.
        let example = match program.tool {
            Tool::Quoratectl => member.id.to_string(),
            Tool::Etcdctl | Tool::Etcdutl => format!("{} member remove {}", program.name, member.id),
        };
        eprintln!("Found a member named {id}; if this is correct, please use its ID, eg:\n\t{example}");
    }
    if !members.iter().any(|member| member.id == id) {
        return Err(Failure::error(format!("Couldn't find a member in the cluster with an ID of {id}.")));
    }
    let reply = client.send(&Request::new(Method::DELETE, format!("{MEMBERS_PATH}/{id}"))).await;
    reply
        .and_then(|reply| if reply.status == StatusCode::GONE { Ok(reply) } else { reply.success() })
        .map_err(|error| Failure::error(format!("Received an error trying to remove member {id}: {error}")))?;
    say(&format!("Removed member {id} from cluster"))
}
