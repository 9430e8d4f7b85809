//! Makes gRPC clients reconnect at once while a load balancer still sends them to a member that is out of room.
//!
//! A balancer skips a closed port, but needs a few health checks to notice such a member. If the member just closed the
//! connection, the client would back off for a second. After a handshake and a GOAWAY, the client reconnects without a pause,
//! and the balancer picks another member. A client that comes straight back has no balancer, and needs the connection error
//! to try its other endpoints.

use std::io;
use std::time::{Duration, Instant};

use quorate_tls::Stream;
use tokio::io::AsyncWriteExt as _;

use super::frame::{GOAWAY, SETTINGS, frame};

/// Clients are redirected for this long after the first one, by when health checks have usually failed.
const PERIOD: Duration = Duration::from_secs(10);
/// A connection that arrives this soon after a redirect may be from the same client.
const RETURN_TIME: Duration = Duration::from_millis(200);

/// The redirects of one listener since its member has stepped aside.
#[derive(Debug, Default)]
pub(super) struct Redirects {
    first: Option<Instant>,
    /// The first redirect of the latest group of clients that were waiting at the same time.
    latest: Option<Instant>,
}

impl Redirects {
    /// Returns whether to redirect a client now that has connected at `arrived`.
    pub(super) fn admit(&mut self, arrived: Instant, now: Instant) -> bool {
        let may_have_returned = self.latest.is_some_and(|latest| (latest..latest + RETURN_TIME).contains(&arrived));
        let is_admitted = now < *self.first.get_or_insert(now) + PERIOD && !may_have_returned;
        if is_admitted && self.latest <= Some(arrived) {
            self.latest = Some(now);
        }
        is_admitted
    }
}

/// Completes the handshake of HTTP/2, and announces that no request will be processed. Returns when the client has left.
pub(super) async fn redirect(stream: &mut Stream) -> io::Result<()> {
    /// The last processed stream is 0, and the error code is NO_ERROR.
    const NOTHING_PROCESSED: [u8; 8] = [0; 8];
    stream.write_all(&[frame(SETTINGS, 0, 0, &[]), frame(GOAWAY, 0, 0, &NOTHING_PROCESSED)].concat()).await?;
    stream.flush().await?;
    // Closing a socket with unread input resets the connection, which can discard the frames.
    tokio::io::copy(stream, &mut tokio::io::sink()).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_redirected_unless_they_come_straight_back_or_the_period_is_over() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let mut redirects = Redirects::default();
        let admitted = [0, 50, 101, 151, 1_000, 10_000].map(|arrived| redirects.admit(at(arrived), at(arrived + 100)));
        assert_eq!(admitted, [true, true, false, false, true, false]);
    }
}
