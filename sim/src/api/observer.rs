//! The hooks through which `Chaos` follows and disturbs the calls on a channel.

use std::sync::Arc;

use madsim::net::Sender;

/// Creates the observer of a new call, given its member and whether it is a stream.
pub(crate) type Observe = Arc<dyn Fn(usize, bool) -> Box<dyn CallObserver> + Send + Sync>;

/// Follows one call. It is dropped when the client has dropped both the request and the response.
pub(crate) trait CallObserver: Send + Sync {
    /// The call has reached the cluster, and sends its inputs through this sender.
    fn connected(&self, _sender: &Arc<Sender>) {}

    /// Returns whether a reply that arrives now on the channel of this client is lost.
    fn loses_reply(&self, _client: usize) -> bool {
        false
    }

    /// The call has asked for a compacted revision.
    fn compacted(&self) {}

    /// The call has ended.
    fn close(&self) {}
}

impl CallObserver for () {}
