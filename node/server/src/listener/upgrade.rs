//! Connections that switch from HTTP/1.1 to another protocol.
//!
//! The new protocol runs in the connection's own task. So the connection still counts towards the listener's limit, its writes
//! are still flushed, and it is closed with the listener.

use std::sync::{Arc, Mutex};

use crate::task;

/// The future that continues a connection after its last HTTP response. It is in the extensions of requests with an `Upgrade`
/// header.
#[derive(Clone, Default)]
pub(crate) struct Successor(Arc<Mutex<Option<task::Boxed>>>);

impl Successor {
    /// Runs `session` once hyper has handed the connection over.
    pub(crate) fn set(&self, session: task::Boxed) {
        *self.0.lock().expect("no holder panics") = Some(session);
    }

    /// Runs the session, if a request has set one. Call this after hyper has finished with the connection.
    pub(super) async fn run(self) {
        let session = self.0.lock().expect("no holder panics").take();
        if let Some(session) = session {
            session.await;
        }
    }
}
