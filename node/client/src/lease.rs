//! Renews a lease on its schedule.

use std::time::Duration;

use quorate_api::etcdserverpb::LeaseKeepAliveResponse;
use quorate_member::client::Lease;

use crate::{now, sleep_until};

/// Waits until `lease` is due, and then calls `renew` until it succeeds. Returns `None` if the lease no longer exists, or
/// if it may have expired `overtime` ago. A new leader restarts all TTLs, so a late renewal can still succeed, but the holder
/// of a lock must not rely on that.
pub async fn renew_when_due<E, F: Future<Output = Result<LeaseKeepAliveResponse, E>>>(
    lease: &mut Lease,
    overtime: Duration,
    renew: impl Fn() -> F,
) -> Option<LeaseKeepAliveResponse> {
    let limit = (lease.expires() + overtime).since(now());
    let renewed = async {
        loop {
            sleep_until(lease.due()).await;
            let sent = now();
            match renew().await {
                Ok(response) => {
                    *lease = Lease::new(sent, response.ttl);
                    return response;
                }
                Err(_) => lease.failed(now()),
            }
        }
    };
    tokio::time::timeout(limit, renewed).await.ok().filter(|response| response.ttl > 0)
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    const TTL: Duration = Duration::from_secs(1);
    type Answer = Result<LeaseKeepAliveResponse, ()>;

    /// Returns how long a lease counts as held if no renewal succeeds.
    async fn held<F: Future<Output = Answer>>(renew: impl Fn() -> F) -> Duration {
        let began = now();
        assert_eq!(renew_when_due(&mut Lease::new(began, 1), Duration::ZERO, renew).await, None);
        now().since(began)
    }

    #[tokio::test]
    async fn a_lease_is_lost_when_its_ttl_has_passed_whatever_the_server_does() {
        let gone = || ready(Ok(LeaseKeepAliveResponse::default()));
        let (silent, refusing, gone) = tokio::join!(held(pending), held(|| ready(Err(()))), held(gone));
        assert!((TTL..2 * TTL).contains(&silent), "{silent:?}");
        assert!((TTL..2 * TTL).contains(&refusing), "{refusing:?}");
        assert!(gone < TTL, "{gone:?}");
    }

    #[tokio::test]
    async fn a_lease_lasts_from_when_its_renewal_was_sent() {
        let mut lease = Lease::new(now(), 1);
        let slow = || async {
            tokio::time::sleep(TTL / 3).await;
            Answer::Ok(LeaseKeepAliveResponse { ttl: 1, ..Default::default() })
        };
        renew_when_due(&mut lease, 60 * TTL, slow).await.unwrap();
        assert!(lease.expires() + TTL / 3 <= now() + TTL);
    }
}
