//! `cluster-health`.

use std::time::Duration;

use hyper::Method;

use super::client::{Client, Member};
use super::error::Error;
use super::http::{self, Request};
use super::line::Line;
use super::print::say;
use super::settings::Settings;
use super::watch::until_interrupted;
use crate::failure::{Failure, Result};

/// etcdctl's exit code if a member is not healthy.
const NOT_HEALTHY: u8 = 5;

/// `cluster-health`.
pub(super) async fn cluster_health(line: &Line, client: &mut Client) -> Result<()> {
    let members = match client.members().await {
        Ok(members) => members,
        Err(error) => return say("cluster may be unhealthy: failed to list members").and(Err(error.failure())),
    };
    // A member without a quorum may need longer than `--timeout` to report that it is unhealthy.
    client.settings.header_timeout = Duration::MAX;
    let settings = &client.settings;
    if !line.flags.bool("forever") {
        return if check_cluster(settings, &members).await? { Ok(()) } else { Err(Failure::silent(NOT_HEALTHY)) };
    }
    until_interrupted(async {
        loop {
            check_cluster(settings, &members).await?;
            ["", "next check after 10 second...", ""].into_iter().try_for_each(say)?;
            tokio::time::sleep(Duration::from_secs(10)).await;
        }
    })
    .await
}

/// Prints the health of each member and of the cluster. Returns whether all members are healthy.
async fn check_cluster(settings: &Settings, members: &[Member]) -> Result<bool> {
    let mut healthy = 0;
    for member in members {
        healthy += usize::from(check_member(settings, member).await?);
    }
    say(match healthy {
        _ if healthy == members.len() => "cluster is healthy",
        0 => "cluster is unavailable",
        _ => "cluster is degraded",
    })?;
    Ok(healthy == members.len())
}

/// Prints the result from the first client URL that responds. Returns whether the member is healthy.
async fn check_member(settings: &Settings, Member { id, client_urls, .. }: &Member) -> Result<bool> {
    for url in client_urls {
        match is_healthy(settings, url).await {
            Ok(is_healthy) => {
                let state = if is_healthy { "healthy" } else { "unhealthy" };
                say(&format!("member {id} is {state}: got {state} result from {url}"))?;
                return Ok(is_healthy);
            }
            Err(error) => {
                say(&format!("failed to check the health of member {id} on {url}: Get \"{url}/health\": {error}"))?
            }
        }
    }
    say(&match client_urls.as_slice() {
        [] => format!("member {id} is unreachable: no available published client urls"),
        urls => format!("member {id} is unreachable: [{}] are all unreachable", urls.join(" ")),
    })?;
    Ok(false)
}

async fn is_healthy(settings: &Settings, url: &str) -> std::result::Result<bool, Error> {
    // The page needs no login, and an advertised URL may lack TLS or lead to another cluster.
    let settings = &Settings { credentials: None, ..settings.clone() };
    let request = Request::new(Method::GET, "/health");
    let reply = tokio::time::timeout(settings.total_timeout, http::send(settings, url, &request)).await;
    let json = reply
        .map_err(|_| Error::TimedOut { endpoints: url.to_owned() })?
        .map_err(|error| Error::Other(error.text))?
        .json()?;
    Ok(json["health"] == "true" || json["health"] == true)
}
