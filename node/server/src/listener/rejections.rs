//! The log of connections whose TLS handshake failed.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use quorate_tls::Rejected;
use tracing::{debug, warn};

use super::RemoteAddress;

/// A client that fails in the same way again is mentioned again after this time. Many try several times a second.
const REPEAT: Duration = Duration::from_secs(60);
/// So many clients and reasons are remembered.
const REMEMBERED_MAX: usize = 1000;

/// What was logged lately: clients' hosts with the reasons, and when.
#[derive(Default)]
pub(super) struct Rejections(Mutex<HashMap<(String, String), Instant>>);

impl Rejections {
    /// Logs a failed handshake as etcd does, but the same one only once in a while.
    pub(super) fn log(&self, client: &Rejected, local_addr: &str, address: RemoteAddress, endpoint: &str) {
        let Rejected { reason, is_closed, server_name, ip_addresses, dns_names } = client;
        let remote_addr = address.to_string();
        // Checks of the port close connections all the time.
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
