//! Fetches a Quorate member's report about its flags and its peer connections.

use quorate_doctor::setup::Setup;

use crate::client_config::Config;
use crate::web;

/// Fetches the report of the member at `endpoint`. It is empty for etcd.
pub(crate) async fn fetch(config: &Config, endpoint: &str) -> Setup {
    web::get(config, endpoint, "/setup").await.map(|page| Setup::parse(&page.text)).unwrap_or_default()
}
