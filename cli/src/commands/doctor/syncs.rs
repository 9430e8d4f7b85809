//! Measures the present speed of the disks of members that count their syncs only since their start, as etcd does.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_doctor::reports::members;

use crate::client::Config;
use crate::doctor::Examined;
use crate::web::{self, Page};

/// The time between the two readings of the metrics.
const SAMPLE_TIME: Duration = Duration::from_secs(1);

/// The second page of metrics of each member that needs one, by endpoint.
pub(super) struct LaterPages(BTreeMap<String, Page>);

/// Returns at once if no member needs a second page.
pub(super) async fn collect(config: &Config, examined: &Examined) -> LaterPages {
    let answers = members(examined).filter_map(|(_, member)| member.answer.as_ref().ok());
    let mut fetches = Vec::new();
    for answer in answers.filter(|answer| answer.syncs.is_some_and(|syncs| syncs.needs_sample())) {
        fetches.push(async move {
            tokio::time::sleep(SAMPLE_TIME).await;
            Some((answer.endpoint.clone(), web::get(config, &answer.endpoint, "/metrics").await.ok()?))
        });
    }
    LaterPages(join_all(fetches).await.into_iter().flatten().collect())
}

impl LaterPages {
    /// Adds the syncs between the two readings to the members' answers.
    pub(super) fn add_to(&self, examined: &mut Examined) {
        for member in examined.clusters.iter_mut().flat_map(|cluster| &mut cluster.members) {
            if let Ok(answer) = &mut member.answer
                && let (Some(syncs), Some(page)) = (&mut answer.syncs, self.0.get(&answer.endpoint))
            {
                syncs.sample(page);
            }
        }
    }
}
