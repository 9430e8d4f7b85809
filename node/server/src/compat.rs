//! Released items that the server itself no longer uses. Each is re-exported at its released path.

pub(crate) mod config;

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

use axum::Router;
use quorate_core::rows::Rows;

use crate::grpc::Server;
use crate::http::{self, HttpOptions};
use crate::listener::Routes;
use crate::runtime::{Member, WatchStream};

/// Returns the routes of a client port that serves both gRPC and plain HTTP.
pub fn client_routes<S: Rows + Send + Sync + 'static>(server: &Arc<Server<S>>, options: &HttpOptions) -> Routes {
    http::with_grpc(server, http::plain_routes(server, options))
}

/// Returns only the plain HTTP routes. (etcd: `--listen-client-http-urls`)
pub fn plain_router<S: Rows + Send + Sync + 'static>(server: &Arc<Server<S>>, options: &HttpOptions) -> Router {
    http::without_grpc(http::plain_routes(server, options))
}

// Release 3284556 had these auto traits, which private fields have since removed.
impl<S> UnwindSafe for Member<S> {}
impl<S> RefUnwindSafe for Member<S> {}
impl<S: Send + Sync> UnwindSafe for WatchStream<S> {}
impl<S: Send + Sync> RefUnwindSafe for WatchStream<S> {}
