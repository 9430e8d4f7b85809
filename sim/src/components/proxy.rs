//! Tests of the gRPC proxy.

use super::Body::{OnStore, Plain};
use super::Test;

mod bench;
mod cache;
mod endpoint;
mod feeds;
mod namespace;
mod share;
mod streams;

pub(super) const TESTS: &[Test] = tests! {
    /// Watchers share a stream to a member as soon as neither would wait for the other's history. Only lasting
    /// failures of those streams end a client's stream.
    "front/feeds": policy => Plain(feeds::run),
    /// A client's progress requests are answered in order with its events, only large responses are split, its
    /// watchers fit in the memory, and no lagging member creates one.
    "front/streams" => Plain(streams::run),
    /// A client behind a namespace sees a store of its own, and changes no other keys.
    "exercise/namespace" => OnStore(namespace::exercise),
    /// The cache stays within its size, keeps the newer of two replies, and forgets all of them after a restore.
    "proxy/cache" => Plain(cache::run),
    /// A single endpoint gets calls as soon as it is connected, and is never probed.
    "proxy/endpoint": policy => Plain(endpoint::run),
    /// Without memory for its reply, a proxied read is abandoned and repeated, but a write keeps its reply.
    "proxy/share": policy => Plain(share::run),
};
