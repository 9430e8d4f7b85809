//! Creates watchers. For each one, a probe with the client's token asks a member whether the client may watch the keys.
//!
//! The probes of one client overlap, and their answers take effect in the order of the requests.

use std::time::Duration;

use prost::Message as _;
use quorate_api::etcdserverpb as pb;

use super::client::{Client, Watcher};
use super::feed::Range;
use super::timers::Timer;
use super::{ClientId, Connect, NEVER, Output, Purpose, UpstreamId, WHOLE_STREAM, Watches, is_permanent, is_undecided};
use crate::client::backoff;
use crate::memory::{Hold, Holdings};
use crate::service::watch::WatchReply;
use crate::status::{Limit, Status};

/// How long the first probe waits for its member. Each retry waits this much longer.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// If this many probes find their member behind a revision that the proxy has seen, the cluster has gone back, for
/// example to a backup.
const STALE_ANSWERS_MAX: u32 = 8;

/// The probes for one create request: its client, and a number that grows with each request.
pub(super) type ProbeId = (ClientId, u64);

/// A create request that waits for a member, or for an earlier create request.
#[derive(Debug)]
pub(super) struct Creation {
    request: pb::WatchCreateRequest,
    range: Range,
    /// The client may have seen this revision already, so a watcher "from now on" should start after it.
    newest: i64,
    pub(super) upstream: Option<UpstreamId>,
    /// `None` if the proxy has no memory for the watcher.
    memory: Option<Hold>,
    /// The member's decision, once there is one, or the proxy's refusal.
    pub(super) answer: Option<pb::WatchResponse>,
    probes: u32,
    stale_answers: u32,
}

impl Client {
    /// The ID of a new watcher, chosen as members choose it. `None` if the requested ID is in use.
    fn choose_id(&mut self, requested: i64) -> Option<i64> {
        if requested != 0 {
            return (!self.watchers.contains_key(&requested)).then_some(requested);
        }
        // An ID is never chosen twice. Otherwise a late cancel request could remove a newer watcher.
        let id = (self.next_id..).find(|id| !self.watchers.contains_key(id))?;
        self.next_id = id + 1;
        Some(id)
    }
}

impl Watches {
    pub(super) fn begin_creation(&mut self, id: ClientId, request: pb::WatchCreateRequest, newest: i64) {
        self.last_probe += 1;
        let (number, token) = (self.last_probe, self.client(id).token.clone());
        let range = Range::new(&self.config.namespace, &request, token);
        let is_shared = request.start_revision == 0 && self.feeds_by_range.contains_key(&range);
        let add = if is_shared { Holdings::add_watcher } else { Holdings::add_unshared_watcher };
        let admitted = add(&self.config.holdings, &self.clients[&id].connection, request.encoded_len());
        let cancel_reason = admitted.as_ref().err().map(Status::to_go_string);
        let creation = Creation {
            range,
            request,
            newest: newest.max(self.newest.revision),
            upstream: None,
            memory: admitted.ok(),
            answer: None,
            probes: 0,
            stale_answers: 0,
        };
        self.client(id).creations.insert(number, creation);
        let Some(cancel_reason) = cancel_reason else { return self.probe((id, number)) };
        self.out.push(Output::Refused(Limit::Memory));
        let header = Some(self.newest);
        self.decide((id, number), pb::WatchResponse { header, canceled: true, cancel_reason, ..Default::default() });
    }

    fn creation(&mut self, (client, number): ProbeId) -> &mut Creation {
        self.client(client).creations.get_mut(&number).expect("probes end with their creation")
    }

    /// Sends a probe to the next member, and gives up on the previous probe.
    pub(super) fn probe(&mut self, id: ProbeId) {
        let token = self.client(id.0).token.clone();
        let creation = self.creation(id);
        creation.probes += 1;
        // A negative revision is passed on, so that the member refuses it.
        let start = if creation.request.start_revision < 0 { creation.request.start_revision } else { NEVER };
        let (turn, create) = (id.1 + u64::from(creation.probes), creation.range.request(start));
        let (previous, timeout) = (creation.upstream, PROBE_TIMEOUT * creation.probes.min(5));
        self.disconnect(previous);
        let upstream = self.connect(Purpose::Probe(id), Connect { turn, token, requires_leader: false, create });
        self.creation(id).upstream = Some(upstream);
        self.timers.set(Timer::Probe(id), self.now + timeout);
    }

    pub(super) fn probe_ended(&mut self, id: ProbeId, status: Status) {
        if is_permanent(&status) { self.end_client(id.0, status) } else { self.probe_later(id) }
    }

    fn probe_later(&mut self, id: ProbeId) {
        let pause = backoff(self.creation(id).probes);
        self.timers.set(Timer::Probe(id), self.now + pause);
    }

    pub(super) fn probe_answered(&mut self, id: ProbeId, answer: pb::WatchResponse) {
        let upstream = self.creation(id).upstream.take();
        self.disconnect(upstream);
        if is_undecided(&answer) {
            return self.probe_later(id);
        }
        let header = answer.header.unwrap_or_default();
        let creation = self.creation(id);
        if !answer.canceled && creation.request.start_revision == 0 && header.revision < creation.newest {
            creation.stale_answers += 1;
            if creation.stale_answers < STALE_ANSWERS_MAX {
                // The first probes try the other members. Later ones pause, because all of them may lag during an election.
                return if creation.stale_answers < 3 { self.probe(id) } else { self.probe_later(id) };
            }
            self.newest = header;
        }
        self.timers.cancel(Timer::Probe(id));
        self.decide(id, answer);
    }

    /// Records the `answer` to a create request, and finishes the creations that no longer wait for an earlier one.
    fn decide(&mut self, id: ProbeId, answer: pb::WatchResponse) {
        self.creation(id).answer = Some(answer);
        while let Some(first) = self.client(id.0).creations.first_entry().filter(|it| it.get().answer.is_some()) {
            let creation = first.remove();
            self.finish_creation(id.0, creation);
        }
        self.continue_requests(id.0);
    }

    /// Creates or refuses a watcher, as its answer decides.
    fn finish_creation(&mut self, id: ClientId, Creation { request, range, answer, memory, .. }: Creation) {
        let answer = answer.expect("only answered creations are finished");
        let header = answer.header.unwrap_or_default();
        let created = WatchReply { header: Some(header), created: true, ..WatchReply::default() };
        let watch_id = match answer.canceled {
            true => Err(answer.cancel_reason),
            false => (self.client(id).choose_id(request.watch_id))
                .ok_or_else(|| "mvcc: duplicate watch ID provided on the WatchStream".to_owned()),
        };
        match watch_id {
            Ok(watch_id) => {
                self.await_new_watcher((id, watch_id));
                self.reply(id, WatchReply { watch_id, ..created });
                let next = if request.start_revision == 0 { header.revision + 1 } else { request.start_revision };
                let memory = memory.expect("a creation without memory is refused");
                let watcher = Watcher::new(range, &request, next, header.revision, self.now, memory);
                self.client(id).watchers.insert(watch_id, watcher);
                // Only a member knows whether a past revision is compacted.
                if next <= header.revision { self.add_feed((id, watch_id)) } else { self.attach((id, watch_id)) }
            }
            Err(cancel_reason) => {
                self.reply(id, WatchReply { watch_id: WHOLE_STREAM, canceled: true, cancel_reason, ..created });
            }
        }
    }
}
