//! A single watch on its own stream. If the stream breaks, the watch resumes where it stopped.

use bytes::Bytes;
use quorate_api::etcdserverpb as pb;
use quorate_core::Revision;
use quorate_core::request::KeyRange;

use super::watcher::{Notification, WatchOptions, Watcher};
use crate::devices::time::Nanos;
use crate::plan::wire;

/// Whether `message` refuses the creation of a watcher.
pub(crate) fn is_refusal(message: &Bytes) -> bool {
    let response: pb::WatchResponse = wire::message(message.clone());
    response.created && response.canceled
}

/// A watch over all its connections.
#[derive(Clone, Debug)]
pub(crate) struct WatchConnection {
    /// The options of the watch, and what it has received.
    pub watcher: Watcher,
    /// The watch checker looks at what the watch received.
    is_checked: bool,
    /// The member that it is connected to.
    pub member: usize,
    /// The number of the stream.
    pub connection: u64,
    /// The stream is open.
    pub connected: bool,
}

impl WatchConnection {
    /// A watch of `range` from revision `next` on, not connected yet.
    #[must_use]
    pub(crate) fn new(range: KeyRange, next: Revision, connection: u64) -> Self {
        let options = WatchOptions { range, no_put: false, no_delete: false, prev_kv: false, progress_notify: false };
        let mut watcher = Watcher::of(options, Vec::new());
        watcher.next = Some(next);
        Self { watcher, is_checked: false, member: 0, connection, connected: false }
    }

    /// A watch that also asks for `prev_kv` and progress notifications, and is checked by what it receives.
    #[must_use]
    pub(crate) fn checked(range: KeyRange, next: Revision, connection: u64) -> Self {
        let mut watch = Self::new(range, next, connection);
        (watch.watcher.options.prev_kv, watch.watcher.options.progress_notify, watch.is_checked) = (true, true, true);
        watch
    }

    /// Opens a stream, from where the last one broke. Returns the request to send.
    pub(crate) fn connect(&mut self, member: usize, connection: u64) -> pb::WatchRequest {
        (self.member, self.connection, self.connected) = (member, connection, true);
        let create = pb::watch_request::RequestUnion::CreateRequest(self.watcher.reconnect(member));
        pb::WatchRequest { request_union: Some(create) }
    }

    /// The member and the number of the stream, if it is open.
    #[must_use]
    pub(crate) fn stream(&self) -> Option<(usize, u64)> {
        self.connected.then_some((self.member, self.connection))
    }

    /// Whether the watch has been created on an open stream.
    #[must_use]
    pub(crate) fn is_live(&self) -> bool {
        self.connected && self.watcher.is_live()
    }

    /// Handles a message. Returns its revision, and the notifications that it completes.
    ///
    /// # Errors
    /// The message breaks the protocol.
    pub(crate) fn receive(&mut self, now: Nanos, message: Bytes) -> Result<(Revision, Vec<Notification>), String> {
        let response: pb::WatchResponse = wire::message(message);
        let header = Revision(response.header.as_ref().map_or(0, |header| header.revision));
        let known = self.watcher.notifications.len();
        let is_progress = !response.created && !response.canceled && response.events.is_empty();
        match response.watch_id {
            0 => {
                self.watcher.last_message_at = now;
                self.watcher.receive(response, header)?;
            }
            -1 if self.is_checked && is_progress => {
                if self.is_live() {
                    self.watcher.progress(header)?;
                }
            }
            _ => return Err(format!("a message for a watcher that is not on the stream: {response:?}")),
        }
        let notifications = &mut self.watcher.notifications;
        Ok((header, if self.is_checked { notifications[known..].to_vec() } else { std::mem::take(notifications) }))
    }
}
