//! Fetches the members' own reports, for `doctor` and `status`.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_doctor::reports::{Reported, Setups, broken_links, members};

use crate::cause::setup;
use crate::client::Config;
use crate::doctor::{Cluster, Examined};
use crate::web;

/// A member dials a peer that has just started within this time.
const REDIAL: Duration = Duration::from_millis(600);

/// Fetches the reports of the Quorate members that respond.
pub(crate) async fn fetch_setups(config: &Config, examined: &Examined) -> Setups {
    let fetches = members(examined).filter_map(|(cluster, member)| {
        let answer = member.answer.as_ref().ok().filter(|answer| answer.quorate.is_some())?;
        Some(async move { ((cluster.id, member.id), fetch(config, cluster, &answer.endpoint).await) })
    });
    Setups(join_all(fetches).await.into_iter().collect())
}

async fn fetch(config: &Config, cluster: &Cluster, endpoint: &str) -> Reported {
    let setup = async {
        let setup = setup::fetch(config, endpoint).await;
        if broken_links(cluster, &setup).next().is_none() {
            return setup;
        }
        tokio::time::sleep(REDIAL).await;
        setup::fetch(config, endpoint).await
    };
    let (setup, metrics) = tokio::join!(setup, web::get(config, endpoint, "/metrics"));
    Reported::new(setup, metrics.ok().as_ref())
}
