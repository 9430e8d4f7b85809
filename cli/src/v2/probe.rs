//! Probes endpoints for the v2 client. It uses `/health`, because etcd checks the permission for a v2 read before it asks
//! a quorum.

use std::time::Duration;

use hyper::Method;
use quorate_client::{Boxed, Transport};
use quorate_member::client::Report;

use super::http::{self, Request};
use super::settings::Settings;

/// A transport whose connections are only the endpoints' URLs, because each v2 request opens a connection of its own.
pub(super) struct Prober {
    settings: Settings,
    endpoints: Vec<String>,
}

impl Prober {
    pub(super) fn new(settings: &Settings, endpoints: Vec<String>) -> Self {
        // A probe has a timeout of its own. During an election, `--timeout` would make every member look unreachable.
        let settings = Settings { credentials: None, debug: false, header_timeout: Duration::MAX, ..settings.clone() };
        Self { settings, endpoints }
    }
}

impl Transport<String> for Prober {
    fn connect(&self, endpoint: usize) -> Boxed<'_, Option<String>> {
        Box::pin(std::future::ready(Some(self.endpoints[endpoint].clone())))
    }

    fn probe(&self, url: String) -> Boxed<'_, Report> {
        Box::pin(async move {
            // A cluster that is out of space still serves reads and deletions.
            let request = Request::new(Method::GET, "/health").query("exclude", "NOSPACE");
            match http::send(&self.settings, &url, &request).await {
                Ok(reply) if reply.status.is_server_error() => Report::Unavailable,
                Ok(_) => Report::Current,
                Err(_) => Report::Broken,
            }
        })
    }
}
