//! Fetches a Quorate member's own view of a migration from etcd, from `GET /migration` on its client port.

use std::collections::BTreeMap;

pub(crate) use quorate_doctor::migration::{Comparison, DIVERGED, HALTED, Phase, Report, STALEMATE};
use tokio::task::JoinSet;

use crate::client::Config;
use crate::web;

/// Fetches the report of the member at `endpoint`. etcd has none.
pub(crate) async fn fetch_report(config: &Config, endpoint: &str) -> Option<Report> {
    Report::parse(&web::get(config, endpoint, "/migration").await.ok()?.text)
}

/// Fetches the reports at `endpoints` concurrently, and returns them by member ID.
pub(crate) async fn fetch_reports(
    config: &Config,
    endpoints: impl IntoIterator<Item = String>,
) -> BTreeMap<u64, Report> {
    let mut fetches = JoinSet::new();
    for endpoint in endpoints {
        let config = config.clone();
        fetches.spawn(async move { fetch_report(&config, &endpoint).await });
    }
    fetches.join_all().await.into_iter().flatten().map(|report| (report.member, report)).collect()
}
