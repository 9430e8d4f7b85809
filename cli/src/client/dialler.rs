//! Opens and probes the connections of a [`Client`](super::Client).

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quorate_client::{Boxed, Transport, grpc};
use quorate_member::client::Report;
use tokio::time::timeout;

use super::Config;
use crate::connection::{Channel, ConnectError, Pings};
use crate::json::{self, object};

/// The shortest ping interval, as in grpc-go. etcd closes a connection that pings more often than every five seconds.
const MIN_KEEPALIVE: Duration = Duration::from_secs(10);

pub(super) struct Dialler {
    config: Config,
    last_error: Mutex<Option<Arc<ConnectError>>>,
}

impl Dialler {
    pub(super) fn new(config: Config) -> Self {
        Self { config, last_error: Mutex::default() }
    }

    /// Why the latest connection attempt failed, or `None` if it succeeded.
    pub(super) fn last_error(&self) -> MutexGuard<'_, Option<Arc<ConnectError>>> {
        self.last_error.lock().expect("nothing panics while it is locked")
    }

    async fn dial(&self, endpoint: usize) -> Result<Channel, ConnectError> {
        let config = &self.config;
        let pings = Pings { interval: config.keepalive_time.max(MIN_KEEPALIVE), timeout: config.keepalive_timeout };
        let (url, connector) = config.target(&config.endpoints[endpoint])?;
        timeout(config.dial_timeout, Channel::connect(connector, url, pings))
            .await
            .map_err(|_| ConnectError::TimedOut)?
    }
}

impl Transport<Channel> for Dialler {
    fn connect(&self, endpoint: usize) -> Boxed<'_, Option<Channel>> {
        Box::pin(async move {
            let dialled = self.dial(endpoint).await.map_err(Arc::new);
            let earlier = std::mem::replace(&mut *self.last_error(), dialled.as_ref().err().cloned());
            if let (Err(error), None) = (&dialled, earlier) {
                debug(&error.to_string());
            }
            dialled.ok()
        })
    }

    fn probe(&self, channel: Channel) -> Boxed<'_, Report> {
        Box::pin(grpc::probe(channel))
    }

    fn changed(&self, endpoint: usize, is_behind: bool) {
        if is_behind {
            debug(&format!("endpoint {} does not answer linearizable reads", self.config.endpoints[endpoint]));
        }
    }
}

fn debug(text: &str) {
    if crate::logging::debug_enabled() {
        eprintln!("{}", json::text(&object! { level: "debug", msg: text }));
    }
}
