//! Generates watchers that start at past, current and future revisions, on a few streams.

use quorate_api::etcdserverpb::{self as pb, watch_request::RequestUnion};

use super::Generator;
use crate::differential::op::Op;

/// The generator's knowledge of an open stream.
#[derive(Debug, Default)]
pub(super) struct Stream {
    /// How many watchers were requested so far.
    created: i64,
    /// Whether a watcher starts at a revision that does not exist yet, or may never have been created.
    waiting: bool,
    /// Whether a watcher has `progress_notify`. After a progress request, it would get follow-ups that depend on timing.
    notified: bool,
}

/// The maximum number of open streams.
const STREAMS: usize = 3;
/// The maximum number of watchers on one stream, including cancelled ones, because each watcher slows down every later
/// event.
const WATCHERS: i64 = 12;

impl Generator {
    pub(super) fn watch(&mut self, invalid: bool) {
        let number = self.below(STREAMS);
        let Some(stream) = self.streams.get(&number) else {
            self.streams.insert(number, Stream::default());
            self.next.push_back(Op::WatchOpen { stream: number, user: self.user, member: self.member });
            return;
        };
        let Stream { created, waiting, notified } = *stream;
        match self.below(10) {
            _ if created == 0 => self.create(number, invalid),
            _ if created >= WATCHERS => self.close(number),
            0 => self.close(number),
            1 | 2 => self.cancel(number, created, invalid),
            3 if !waiting && !notified => self.progress(number),
            _ => self.create(number, invalid),
        }
    }

    pub(super) fn watch_sync(&mut self, _: bool) {
        self.sync();
    }

    /// Waits for the watchers, if there are any.
    pub(super) fn sync(&mut self) {
        if !self.streams.is_empty() {
            self.next.push_back(Op::WatchSync);
        }
    }

    fn create(&mut self, number: usize, invalid: bool) {
        let key = self.key();
        let range_end = match self.below(4) {
            0 => self.range_end(&key),
            1 => vec![0],
            2 => super::draw::prefix_end(&key[..1]),
            _ => vec![],
        };
        let mut create = pb::WatchCreateRequest {
            key: key.into(),
            range_end: range_end.into(),
            prev_kv: self.chance(1, 3),
            progress_notify: self.chance(1, 8),
            fragment: self.chance(1, 4),
            ..Default::default()
        };
        if self.chance(1, 4) {
            create.filters = self.pick(&[vec![0], vec![1], vec![0, 1], vec![1, 1]]);
        }
        if self.chance(1, 5) {
            create.watch_id = self.between(1, 9);
        }
        match self.below(4) {
            0 => create.start_revision = self.past(),
            1 => create.start_revision = self.revision + self.between(0, 3),
            _ => {}
        }
        if invalid {
            match self.below(5) {
                0 if !self.enabled => (create.key, create.range_end) = (vec![b'b'].into(), vec![b'a'].into()),
                1 => create.watch_id = self.pick(&[-1, -5, i64::MAX]),
                2 => create.filters = vec![7, -1],
                3 if self.floor > 1 => {
                    create.start_revision = self.between(1, self.floor - 1);
                    return self.too_late(create);
                }
                _ => create.key = vec![].into(),
            }
        }
        let stream = self.streams.entry(number).or_default();
        stream.created += 1;
        stream.notified |= create.progress_notify;
        stream.waiting |= create.start_revision > self.revision;
        self.send(number, RequestUnion::CreateRequest(create));
    }

    /// A watcher that starts at a compacted revision, on a stream of its own: see "dead-watchers" in justified.rs.
    fn too_late(&mut self, create: pb::WatchCreateRequest) {
        let (stream, watch_id) = (STREAMS, create.watch_id);
        self.sync();
        self.next.push_back(Op::WatchOpen { stream, user: self.user, member: self.member });
        self.send(stream, RequestUnion::CreateRequest(create));
        self.send(stream, RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id }));
        self.next.push_back(Op::WatchSync);
        self.next.push_back(Op::WatchClose { stream });
    }

    /// Cancels a watcher. It waits for pending events first, because timing would decide whether they are still
    /// delivered.
    fn cancel(&mut self, number: usize, created: i64, invalid: bool) {
        self.sync();
        let watch_id = if invalid { self.pick(&[-1, -5, 777]) } else { self.between(0, created) };
        self.send(number, RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id }));
        self.sync();
    }

    fn progress(&mut self, number: usize) {
        self.sync();
        self.send(number, RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
        self.sync();
    }

    pub(super) fn close_streams(&mut self) {
        while let Some(&number) = self.streams.keys().next() {
            self.close(number);
        }
    }

    fn close(&mut self, number: usize) {
        self.sync();
        self.streams.remove(&number);
        self.next.push_back(Op::WatchClose { stream: number });
    }

    fn send(&mut self, stream: usize, request: RequestUnion) {
        let request = pb::WatchRequest { request_union: Some(request) };
        self.next.push_back(Op::WatchSend { stream, request });
    }
}
