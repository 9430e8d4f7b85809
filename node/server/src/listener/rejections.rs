//! Logs failed TLS handshakes, with rate limiting.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use quorate_tls::Rejected;
use tracing::{debug, warn};

use super::RemoteAddress;
use crate::lasting::Lasting;

/// How long repeats of the same failure from the same host are suppressed. Many clients retry several times per second.
const REPEAT: Duration = Duration::from_secs(60);
/// The maximum number of remembered pairs of host and reason.
const REMEMBERED_MAX: usize = 1000;
/// A host whose connections keep being reset tries again within this time.
const RESET_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The recent failures of one listener.
#[derive(Default)]
pub(super) struct Rejections {
    /// When each pair of host and reason was last logged.
    logged: Mutex<HashMap<(String, String), Instant>>,
    /// How long the connections of each host have been reset.
    resets: Mutex<HashMap<String, Lasting>>,
}

impl Rejections {
    /// Logs a failed handshake as etcd does. Repeats within [`REPEAT`] are logged at debug level.
    pub(super) fn log(&self, client: &Rejected, local_addr: &str, address: RemoteAddress, endpoint: &str) {
        let Rejected { reason, is_closed, is_reset, server_name, ip_addresses, dns_names, .. } = client;
        let remote_addr = address.to_string();
        // Port probes connect and disconnect constantly, so a closed connection is not worth a warning.
        let now = Instant::now();
        if *is_closed || (*is_reset && !self.keeps_resetting(address, now)) || !self.is_new(address, reason, now) {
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

    /// Records a reset. A single one means only that a process has exited during its handshake.
    fn keeps_resetting(&self, address: RemoteAddress, now: Instant) -> bool {
        let mut resets = self.resets.lock().unwrap_or_else(PoisonError::into_inner);
        if resets.len() >= REMEMBERED_MAX {
            resets.clear();
        }
        let resets = resets.entry(host(address)).or_default();
        resets.observe(now, RESET_PAUSE_MAX);
        resets.has_lasted()
    }

    fn is_new(&self, address: RemoteAddress, reason: &str, now: Instant) -> bool {
        let mut logged = self.logged.lock().unwrap_or_else(PoisonError::into_inner);
        if logged.len() >= REMEMBERED_MAX {
            logged.retain(|_, at| now.duration_since(*at) < REPEAT);
        }
        let key = (host(address), reason.to_owned());
        if logged.get(&key).is_some_and(|at| now.duration_since(*at) < REPEAT) || logged.len() >= REMEMBERED_MAX {
            return false;
        }
        logged.insert(key, now);
        true
    }
}

fn host(address: RemoteAddress) -> String {
    match address {
        RemoteAddress::Tcp(address) => address.ip().to_string(),
        RemoteAddress::Unix => String::new(),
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
        assert!(rejections.logged.lock().unwrap().len() <= REMEMBERED_MAX);
    }

    #[test]
    fn resets_count_only_while_they_keep_coming() {
        let (rejections, start) = (Rejections::default(), Instant::now());
        let from = RemoteAddress::Tcp("10.0.0.1:1".parse().unwrap());
        let counts = |second| rejections.keeps_resetting(from, start + Duration::from_secs(second));
        assert_eq!([0, 4, 8, 9, 10, 11, 20].map(counts), [false, false, false, false, false, true, false]);
    }
}
