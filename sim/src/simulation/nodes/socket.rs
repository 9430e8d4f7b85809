//! A member's endpoint in madsim's network.

use std::future::poll_fn;
use std::mem;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::{LocalBoxFuture, Shared};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use madsim::buggify;
use madsim::net::{Config, Endpoint, NetSim};
use madsim::time::TimeHandle;

use crate::devices::time::{MICRO, MILLI, Nanos};
use crate::env::event::FrameInFlight;

/// The time of a call that sends or receives. madsim sleeps for a millisecond in each, and the rest allows for its polls.
const CALL_TIME: Nanos = MILLI + 25 * MICRO;

/// The least delay of a frame.
pub(super) const DELAY_MIN: Nanos = 2 * CALL_TIME;

/// The tag of all messages.
const TAG: u64 = 0;

/// The result of a call.
pub(super) enum Transfer {
    Bound,
    Sent {
        to: usize,
    },
    /// The link was clogged, or has lost the frame that would have arrived at the time `at`.
    Dropped {
        to: usize,
        at: Nanos,
    },
    Received(FrameInFlight),
}

/// An endpoint and its open calls. Each frame has its own calls, because one call after another would limit a member to
/// 1,000 frames per second.
pub(super) struct Socket {
    endpoint: Shared<LocalBoxFuture<'static, Rc<Endpoint>>>,
    calls: FuturesUnordered<LocalBoxFuture<'static, Transfer>>,
}

impl Socket {
    /// Creates a socket, which is bound on the node that polls it.
    pub(super) fn bind(address: SocketAddr) -> Self {
        let endpoint = Endpoint::bind(address).map(|bound| Rc::new(bound.expect("a kill frees the node's ports")));
        let endpoint = endpoint.boxed_local().shared();
        let calls = FuturesUnordered::from_iter([endpoint.clone().map(|_| Transfer::Bound).boxed_local()]);
        Self { endpoint, calls }
    }

    /// Sends a frame, so that it is received by madsim's time `arrival`, or lost with the probability `loss_rate`.
    pub(super) fn send(&mut self, frame: FrameInFlight, address: SocketAddr, arrival: Duration, loss_rate: f64) {
        let endpoint = self.endpoint.clone();
        self.calls.push(Box::pin(async move {
            let (endpoint, net, time) = (endpoint.await, NetSim::current(), TimeHandle::current());
            let FrameInFlight { to, at, .. } = frame;
            let mut call = pin!(endpoint.send_to_raw(address, TAG, Box::new(frame)));
            poll_fn(|context| {
                let latency = arrival.saturating_sub(time.elapsed() + Duration::from_nanos(CALL_TIME));
                // Only madsim's statistics show whether it has dropped a message.
                let count = net.stat().msg_count;
                let result = on_link(&net, latency, loss_rate, || call.as_mut().poll(context));
                result.map(|_| {
                    if net.stat().msg_count > count { Transfer::Sent { to } } else { Transfer::Dropped { to, at } }
                })
            })
            .await
        }));
    }

    /// Starts the call that receives one more frame.
    pub(super) fn receive(&mut self) {
        let Some(endpoint) = self.endpoint.peek().cloned() else { return };
        self.calls.push(Box::pin(async move {
            let (frame, _) = endpoint.recv_from_raw(TAG).await.expect("the endpoint is open");
            Transfer::Received(*frame.downcast().expect("only members know this address"))
        }));
    }

    /// Returns the result of a call that has ended, if there is one.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Option<Transfer> {
        if self.calls.is_empty() {
            return None;
        }
        // With buggify, madsim would delay a fifth of the frames by seconds, and no leader would last.
        let is_buggified = buggify::is_enabled();
        is_buggified.then(buggify::disable);
        let result = self.calls.poll_next_unpin(context);
        is_buggified.then(buggify::enable);
        match result {
            Poll::Ready(transfer) => transfer,
            Poll::Pending => None,
        }
    }
}

/// Calls `send` with the latency and loss of one link, because madsim has only one setting for the whole network. A loss
/// rate that the user has set applies too.
fn on_link<T>(net: &NetSim, latency: Duration, loss_rate: f64, send: impl FnOnce() -> T) -> T {
    let mut usual = Config::default();
    net.update_config(|config| {
        let packet_loss_rate = 1.0 - (1.0 - loss_rate) * (1.0 - config.packet_loss_rate);
        usual =
            mem::replace(config, Config { packet_loss_rate, send_latency: latency..latency + Duration::from_nanos(1) });
    });
    let result = send();
    net.update_config(|config| *config = usual);
    result
}
