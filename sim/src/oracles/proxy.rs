//! `proxy`: the promises that only a gRPC proxy can break. Its clients are also checked by all other oracles.
//! - Creations of watchers are answered in order, and a watcher is created only after a member has allowed it for the
//!   client's own token.
//! - A stream ends only if it requires a leader and no member has been serving, or if a member has refused its token.
//! - Once the cluster is healed, creations and progress requests are answered.
//! - The cache serves only what [`CacheChecker`] allows.

mod cache;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::watch_request::RequestUnion;
use quorate_core::Revision;
use quorate_core::error::Error;
use quorate_member::proxy::watch::{ClientId, Connect};
use quorate_member::service::watch::WatchReply;
use quorate_member::status::Status;

pub(crate) use self::cache::CacheChecker;
use super::{Oracle, Verdict};
use crate::devices::time::{Nanos, SECOND};
pub(crate) use crate::env::totals::ProxyCounters as Counters;
use crate::plan::workload::Token;

/// A proxy finds a member that has been serving for this long, even if all other members hang.
const SEARCH_TIME_MAX: Nanos = 10 * SECOND;

/// A proxy in front of a healed and idle cluster answers a request within this time.
const ANSWER_TIME_MAX: Nanos = 2 * SECOND;

/// At the end of a run the cluster has been healed and idle for at least this long.
const IDLE_TIME_MIN: Nanos = 5 * SECOND;

/// Checks the watch streams between clients and the proxy.
#[derive(Debug, Default)]
pub(crate) struct StreamChecker {
    streams: BTreeMap<ClientId, Stream>,
    /// When a member last allowed a token to watch a key and range end.
    allowed: BTreeMap<(Option<Token>, Bytes, Bytes), Nanos>,
    /// The tokens with which a member has refused a watch.
    refused: BTreeSet<Option<Token>>,
    /// The tokens with which a member has refused a whole stream, each with that stream's status.
    refused_streams: Vec<(Option<Token>, Status)>,
    /// When a member last ended a stream of the proxy because of a restore.
    paused_at: Option<Nanos>,
    /// Since when the member on each machine has been serving with a leader.
    serving_since: BTreeMap<usize, Nanos>,
}

#[derive(Debug, Default)]
struct Stream {
    token: Option<Token>,
    requires_leader: bool,
    /// Unanswered create requests, each with the time of its arrival.
    creations: VecDeque<(Nanos, pb::WatchCreateRequest)>,
    /// The start revision of each watcher.
    starts: BTreeMap<i64, i64>,
    /// The arrival of each progress request since the last answer, if a member would have answered it.
    progress_requests: Vec<Nanos>,
}

fn violation(text: String) -> Verdict {
    Err(Oracle::Proxy.violation(text))
}

fn suspicion(text: String) -> Verdict {
    Err(Oracle::Proxy.suspicion(text))
}

impl StreamChecker {
    /// Records whether the member on a machine could serve the proxy now.
    pub(crate) fn observe_member(&mut self, now: Nanos, member: usize, is_serving: bool) {
        if is_serving {
            self.serving_since.entry(member).or_insert(now);
        } else {
            self.serving_since.remove(&member);
        }
    }

    /// A member has sent `response` on the stream that `connect` opened.
    pub(crate) fn observe_member_response(&mut self, now: Nanos, connect: &Connect, response: &pb::WatchResponse) {
        let Connect { token, create, .. } = connect;
        if response.created && response.canceled {
            self.refused.insert(token.clone());
        } else if response.created {
            self.allowed.insert((token.clone(), create.key.clone(), create.range_end.clone()), now);
        }
    }

    /// A member has refused the stream that `connect` opened.
    pub(crate) fn observe_refused_stream(&mut self, connect: &Connect, status: &Status) {
        self.refused_streams.push((connect.token.clone(), status.clone()));
    }

    /// A member has ended a stream of the proxy, because a restore has paused the cluster.
    pub(crate) fn observe_pause(&mut self, now: Nanos) {
        self.paused_at = Some(now);
    }

    /// A client has opened a stream.
    pub(crate) fn observe_open(&mut self, client: ClientId, token: Option<Token>, requires_leader: bool) {
        self.streams.insert(client, Stream { token, requires_leader, ..Stream::default() });
    }

    /// A client's stream has ended.
    pub(crate) fn observe_close(&mut self, client: ClientId) {
        self.streams.remove(&client);
    }

    /// A request has arrived at the proxy while the store is at `revision`.
    pub(crate) fn observe_request(
        &mut self,
        now: Nanos,
        client: ClientId,
        request: &pb::WatchRequest,
        revision: Revision,
    ) {
        let Some(stream) = self.streams.get_mut(&client) else { return };
        match &request.request_union {
            Some(RequestUnion::CreateRequest(create)) => stream.creations.push_back((now, create.clone())),
            Some(RequestUnion::ProgressRequest(_)) => {
                let have_begun = stream.starts.values().max().is_some_and(|start| *start <= revision.0);
                stream.progress_requests.extend((have_begun && stream.creations.is_empty()).then_some(now));
            }
            Some(RequestUnion::CancelRequest(_)) | None => {}
        }
    }

    /// Checks a reply that the proxy sends to a client.
    ///
    /// # Errors
    /// The reply answers the wrong creation, or creates a watcher that no member has allowed.
    pub(crate) fn check_reply(&mut self, client: ClientId, reply: &WatchReply, counters: &mut Counters) -> Verdict {
        let stream = self.streams.get_mut(&client).expect("replies go to open streams");
        if !reply.created {
            if reply.canceled {
                stream.starts.remove(&reply.watch_id);
            }
            if reply.canceled || reply.watch_id == -1 {
                stream.progress_requests.clear();
                counters.progress_answers += u64::from(!reply.canceled);
            }
            return Ok(());
        }
        let Some((arrived, create)) = stream.creations.pop_front() else {
            return violation(format!("{client:?} has not asked for {reply:?}"));
        };
        if reply.canceled {
            return Ok(());
        }
        counters.watchers_created += 1;
        stream.starts.insert(reply.watch_id, create.start_revision);
        let key = if create.key.is_empty() { Bytes::from_static(&[0]) } else { create.key.clone() };
        let allowed = self.allowed.get(&(stream.token.clone(), key, create.range_end.clone()));
        if allowed.is_none_or(|at| *at < arrived) || create.start_revision < 0 {
            return violation(format!("no member has allowed {create:?} for token {:?}", stream.token));
        }
        Ok(())
    }

    /// Checks that the proxy had a reason to end a client's stream.
    ///
    /// # Errors
    /// The stream could have continued.
    pub(crate) fn check_end(&self, now: Nanos, client: ClientId, status: &Status) -> Verdict {
        let stream = &self.streams[&client];
        let serving = self.serving_since.iter().find(|(_, since)| **since + SEARCH_TIME_MAX <= now);
        let is_justified = if *status == Error::NoLeader.into() {
            stream.requires_leader && serving.is_none()
        } else if *status == Error::PausedForRestore.into() {
            self.paused_at == Some(now)
        } else {
            self.refused.contains(&stream.token)
                || self.refused_streams.contains(&(stream.token.clone(), status.clone()))
        };
        if is_justified {
            return Ok(());
        }
        suspicion(format!("the stream of {client:?} ends with \"{status}\"; serving (member, since): {serving:?}"))
    }

    /// Checks at the end of a run that no request waits for its answer.
    ///
    /// # Errors
    /// A creation or a progress request was not answered.
    pub(crate) fn check_answered(&self, now: Nanos) -> Verdict {
        for (client, stream) in &self.streams {
            if let Some((_, create)) = stream.creations.front().filter(|(at, _)| at + IDLE_TIME_MIN < now) {
                return suspicion(format!("{client:?} has received no answer to {create:?}"));
            }
            let is_overdue = |at: &&Nanos| (ANSWER_TIME_MAX..IDLE_TIME_MIN).contains(&(now - **at));
            if let Some(at) = stream.progress_requests.iter().find(is_overdue) {
                return suspicion(format!("{client:?} has received no answer to its progress request at {at} ns"));
            }
        }
        Ok(())
    }
}
