//! The gRPC proxy of a run: whether there is one, its settings, and how often it fails.

use super::{Setup, Stream, pick, stream};

/// The settings of a simulated proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProxySetup {
    /// Bit `n % 64` is set if the client on link `n` uses the proxy.
    pub clients: u64,
    /// Bit `n % 64` is set if the watch streams on link `n` require a leader.
    pub leader_required: u64,
    /// Bytes of unread replies at which a client's watchers are paused.
    pub unread_bytes_max: u64,
    /// Serializable reads never go back.
    pub is_ordered: bool,
    /// How often the connection to a member breaks, per 1000 seconds.
    pub breaks: u64,
    /// How often the proxy restarts, per 1000 seconds.
    pub restarts: u64,
}

/// The number of the proxy's random stream. Its first draw decides whether a seed has a proxy.
const STREAM: usize = 1_000;

/// Returns whether `seed` has a proxy. A quarter of the seeds do.
pub(super) fn is_drawn(seed: u64) -> bool {
    stream(seed, Stream::Proxy, STREAM).chance(1, 5) || super::is_crowded_with(seed, "proxy")
}

impl Setup {
    /// Draws the settings of the proxy.
    pub(super) fn draw_proxy(&self) -> ProxySetup {
        let rng = &mut stream(self.seed, Stream::Proxy, STREAM);
        let _is_drawn = rng.chance(1, 5);
        ProxySetup {
            clients: rng.next_u64() | rng.next_u64() | pick(rng, &[(1, 0), (1, u64::MAX)]),
            leader_required: rng.next_u64(),
            unread_bytes_max: pick(rng, &[(1, 1_000), (1, 20_000), (2, 4 << 20)]),
            is_ordered: rng.chance(1, 4),
            breaks: pick(rng, &[(1, 0), (2, 100), (1, 2_000)]),
            restarts: pick(rng, &[(2, 0), (2, 30), (1, 200)]),
        }
    }
}
