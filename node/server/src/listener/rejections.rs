//! Logs failed TLS handshakes, with rate limiting.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use quorate_tls::Rejected;
use tracing::{debug, warn};

use super::RemoteAddress;

/// How long repeats of the same failure from the same host are suppressed. Many clients retry several times per second.
const REPEAT: Duration = Duration::from_secs(60);
/// The maximum number of remembered pairs of host and reason.
const REMEMBERED_MAX: usize = 1000;

/// When each pair of host and reason was last logged.
#[derive(Default)]
pub(super) struct Rejections(Mutex<HashMap<(String, String), Instant>>);

impl Rejections {
    /// Logs a failed handshake as etcd does. Repeats within [`REPEAT`] are logged at debug level.
    pub(super) fn log(&self, client: &Rejected, local_addr: &str, address: RemoteAddress, endpoint: &str) {
        let Rejected { reason, is_closed, server_name, ip_addresses, dns_names, .. } = client;
        let remote_addr = address.to_string();
        // Port probes connect and disconnect constantly, so a closed connection is not worth a warning.
        if *is_closed || !self.is_new(address, reason, Instant::now()) {
            debug!(local_addr, remote_addr, server_name, error = reason, "rejected connection on {endpoint} endpoint");
            return;
        }
        warn!(
            local_addr,
            remote_addr,
            server_name,
            ?ip_addresses,
            ?dns_names,
            error = reason,
            "rejected connection on {endpoint} endpoint"
        );
    }

    fn is_new(&self, address: RemoteAddress, reason: &str, now: Instant) -> bool {
        let host = match address {
            RemoteAddress::Tcp(address) => address.ip().to_string(),
            RemoteAddress::Unix => String::new(),
        };
        let mut logged = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if logged.len() >= REMEMBERED_MAX {
            logged.retain(|_, at| now.duration_since(*at) < REPEAT);
        }
        let key = (host, reason.to_owned());
        if logged.get(&key).is_some_and(|at| now.duration_since(*at) < REPEAT) || logged.len() >= REMEMBERED_MAX {
            return false;
        }
        logged.insert(key, now);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_failure_is_logged_once_in_a_while() {
        let rejections = Rejections::default();
        let from = |text: &str| RemoteAddress::Tcp(text.parse().unwrap());
        let now = Instant::now();
        assert!(rejections.is_new(from("10.0.0.1:1"), "expired", now));
        assert!(!rejections.is_new(from("10.0.0.1:2"), "expired", now));
        assert!(rejections.is_new(from("10.0.0.1:3"), "unknown", now));
        assert!(rejections.is_new(from("10.0.0.2:4"), "expired", now));
        assert!(rejections.is_new(from("10.0.0.1:5"), "expired", now + REPEAT));
        for n in 0..2 * REMEMBERED_MAX {
            rejections.is_new(from("10.0.0.1:6"), &n.to_string(), now);
        }
        assert!(rejections.0.lock().unwrap().len() <= REMEMBERED_MAX);
    }
}
