//! Fetches the members' flags, for `doctor` and `config show`.

use std::sync::Arc;

use futures_util::future::join_all;
use quorate_api::quorate::flags::v1::Flag;
use quorate_doctor::flags::{Listings, Unlisted};

use super::examine::client_for_learners;
use crate::client::Client;
use crate::doctor::{Answer, Cluster};
use crate::failure::status_text;

/// Fetches the flags of the members of `clusters` that respond.
pub(crate) async fn fetch_flags(client: &Arc<Client>, clusters: &[Cluster]) -> Listings {
    let of_cluster = async |cluster: &Cluster| {
        let for_learners = client_for_learners(client, cluster).await;
        let mut fetches = Vec::new();
        for member in &cluster.members {
            let Ok(answer) = &member.answer else { continue };
            let key = (cluster.id, member.id);
            let client = if member.is_learner { &for_learners } else { client };
            fetches.push(async move { (key, fetch(client, answer).await) });
        }
        join_all(fetches).await
    };
    Listings(join_all(clusters.iter().map(of_cluster)).await.into_iter().flatten().collect())
}

async fn fetch(client: &Client, answer: &Answer) -> Result<Vec<Flag>, Unlisted> {
    if !answer.runs_quorate() {
        return Err(Unlisted::Etcd);
    }
    match client.at(&answer.endpoint).silent().list_flags().await {
        Ok(reply) => Ok(reply.flags),
        Err(status) => Err(Unlisted::of_error(status.code().into(), &status_text(&status))),
    }
}
